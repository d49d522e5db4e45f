//! Follows docs/getting-started.md word for word, with the LND nodes alice and carol, and the CLN node bob.
//!
//! The nodes run next to their chain and their payer. Their directories and LND's gRPC port appear on their machines at the
//! usual places. `jobs` goes on with the routine jobs, in which bob can also be an LND. `three_machines` and `lnmux`
//! follow other guides on the same machines.

mod jobs;
mod lnmux;
mod machines;
mod page;
mod shell;
mod systemd;
mod three_machines;

use super::{
    Backend, CAPACITY, Cln, Lnd, Network, PAYER, PERMISSIONS, SendPayment, TIMEOUT, rpc, wait_until,
};
use machines::Machines;
use mux_proto::lnrpc::ListInvoiceResponse;
use page::{Command, Page};
use serde_json::Value;
use std::{
    fs,
    os::unix::fs::symlink,
    time::{Duration, Instant},
};

const GUIDE: &str = "getting-started.md";
const ONE_MACHINE: &str = "On one machine";
const SEPARATE_MACHINES: &str = "On separate machines";
const CHECK: &str = "Check the cluster";
const SEND: &str = "Send payments";
const ADD: &str = "Add a front node";
const UPGRADE: &str = "After an upgrade";

/// The first replica's machine, which is the only one in a trial.
const FIRST: &str = "zone-a";
const MACHINES: [&str; 6] = [FIRST, "zone-b", "zone-c", "alice", "bob", "carol"];
const MUXCLI: &str = "muxcli --config mux-cluster/replica-1/muxd.toml";
const SENT_SAT: i64 = 1_000;

#[test]
fn the_first_payment_takes_at_most_ten_commands_and_no_edited_file() {
    let page = Page::read(GUIDE);
    assert_eq!(
        page.sections(),
        ["Prepare the nodes", ONE_MACHINE, SEPARATE_MACHINES, CHECK, SEND, ADD, UPGRADE]
    );
    assert_eq!(page.commands(ONE_MACHINE).len(), 7);
    assert_eq!(page.commands(SEPARATE_MACHINES).len(), 10);
}

scenario!(cln: the_getting_started_guide_succeeds_on_one_machine);
async fn the_getting_started_guide_succeeds_on_one_machine(backend: Backend) {
    Box::pin(follow_guide(backend, ONE_MACHINE)).await;
}

scenario!(cln: the_getting_started_guide_succeeds_on_separate_machines);
async fn the_getting_started_guide_succeeds_on_separate_machines(backend: Backend) {
    Box::pin(follow_guide(backend, SEPARATE_MACHINES)).await;
}

async fn follow_guide(backend: Backend, section: &str) {
    let page = Page::read(GUIDE);
    assert!(page.commands(section).len() <= 10);
    let network = Box::pin(start_nodes(backend, "")).await;
    let mut reader = Reader::new(network, page, section == ONE_MACHINE).await;

    // The first command for sending comes before all others.
    let mut sending = reader.page.commands(SEND);
    let report = reader.enter(sending.remove(0)).await;
    let mut invoice = String::new();
    for command in reader.page.commands(section) {
        let starts_proxy = command.line.starts_with("muxd setup --alias alice ");
        invoice = Box::pin(reader.enter(command)).await;
        if starts_proxy {
            Box::pin(restart_once(&mut reader, &report)).await;
        }
    }
    reader.pay(&invoice, "alice").await;
    reader.receive_through("bob").await;

    let link = reader.follow(CHECK).await;
    assert!(link.contains("https://") && link.contains("/console/"), "{link}");

    for command in sending {
        reader.enter(command).await;
    }
    reader.wait_sent(1).await;

    reader.follow(ADD).await;
    reader.wait_healthy(3).await;
    reader.receive_through("carol").await;

    // An earlier version baked fewer permissions.
    reader.network.bake_to("mux-proxy/link.macaroon", reader.lnd("alice"), PERMISSIONS).await;
    let join_file = reader.machines.home(FIRST).join("alice.join");
    let before = fs::read(&join_file).unwrap();
    reader.follow(UPGRADE).await;
    let is_renewed = fs::read(&join_file).unwrap() != before;
    assert!(is_renewed, "the join file must have a new macaroon");
    reader.wait_healthy(3).await;
    reader.receive_through("alice").await;
    let pay = reader.page.commands(SEND).pop().unwrap();
    reader.enter(pay).await;
    reader.wait_sent(2).await;
    reader.follow(CHECK).await;

    Box::pin(reader.end()).await;
}

/// Restarts alice with the lines in the report of `muxd setup`, and asserts that the node needs no second restart.
async fn restart_once(reader: &mut Reader, report: &str) {
    reader.network.step("alice restarts next to its running proxy");
    assert!(!reader.lnd("alice").info().await.require_htlc_interceptor);
    let from_first = report.lines().skip_while(|line| line.trim() != "[Application Options]");
    let lines: Vec<_> = from_first.map_while(|line| line.strip_prefix("     ")).collect();
    for line in reader.page.lnd_conf().lines().filter(|line| !line.is_empty()) {
        assert!(lines.contains(&line), "{line} is missing:\n{report}");
    }
    fs::write(reader.network.dir.0.path().join("alice/lnd.conf"), lines.join("\n") + "\n").unwrap();
    let at = reader.index_of("alice");
    reader.network.fronts[at].restart().await;
    reader.network.wait_channels().await;

    let again = Command { machine: "alice".to_owned(), line: "muxd setup --lnd-dir ~/.lnd".to_owned() };
    let report = Box::pin(reader.enter(again)).await;
    assert!(report.contains("all files are up to date"), "{report}");
    assert!(!report.contains("=true") && !report.contains("num-restricted-slots"), "{report}");
}

/// Starts the nodes, each with a channel from the payer that has liquidity in both directions. `lnd_conf` is for alice and bob.
async fn start_nodes(backend: Backend, lnd_conf: &str) -> Network {
    let of_lnd = backend.of_peers();
    let mut network = Network::without_channels(of_lnd, (&["payer"], PAYER), (&["carol"], &[])).await;
    // The guide creates its own cluster.
    for mut replica in std::mem::take(&mut network.cluster.replicas) {
        replica.process.kill().await.unwrap();
    }
    let (dir, demo) = (network.dir.0.path().to_owned(), network.cluster.options().executable.clone());
    for name in ["alice", "bob"] {
        if name == "bob" && backend.is_cln() {
            let cln = Cln::start(backend, &dir, name, &network.fronts_chain, Some(&demo), &[]).await;
            network.cln_fronts.push(cln);
        } else {
            fs::create_dir(dir.join(name)).unwrap();
            fs::write(dir.join(name).join("lnd.conf"), lnd_conf).unwrap();
            let lnd = Lnd::start(of_lnd, &dir, name, &network.fronts_chain, &[]).await;
            network.fronts.push(lnd);
        }
    }
    network.fund().await;
    for front in network.front_nodes() {
        let open =
            rpc::OpenChannel { push_sat: CAPACITY / 4, ..rpc::OpenChannel::to(&front.pubkey, CAPACITY) };
        network.open_channel(&network.payers[0], front, open).await;
    }
    network.mine(6).await;
    network.wait_channels().await;
    network
}

/// A reader of the guide, with their machines and nodes.
struct Reader {
    machines: Machines,
    network: Network,
    page: Page,
    has_one_machine: bool,
}

impl Reader {
    async fn new(network: Network, page: Page, has_one_machine: bool) -> Self {
        let dir = network.dir.0.path().to_owned();
        let names = if has_one_machine { &MACHINES[..1] } else { &MACHINES[..] };
        let mut machines =
            Machines::start(dir.join("machines"), names, &network.cluster.options().executable).await;
        let machine_of = |node: &'static str| if has_one_machine { FIRST } else { node };
        for cln in &network.cln_fronts {
            symlink(dir.join(cln.name), machines.home(machine_of(cln.name)).join(".lightning")).unwrap();
        }
        for lnd in &network.fronts {
            let (name, port) = if has_one_machine && lnd.name == "carol" {
                fs::write(dir.join("carol/lnd.conf"), "[Application Options]\nrpclisten=localhost:10050\n")
                    .unwrap();
                (".lnd-carol", 10_050)
            } else {
                (".lnd", 10_009)
            };
            symlink(dir.join(lnd.name), machines.home(machine_of(lnd.name)).join(name)).unwrap();
            machines.forward(machine_of(lnd.name), port, lnd.grpc.port()).await;
            // `muxcli doctor` makes the proxy connect to the port for peers.
            machines.forward(machine_of(lnd.name), lnd.listener.port(), lnd.listener.port()).await;
        }
        Self { machines, network, page, has_one_machine }
    }

    async fn end(self) {
        let Self { mut machines, network, .. } = self;
        machines.assert_running();
        drop(machines);
        network.end().await;
    }

    /// Enters a section's commands, and returns the output of the last one.
    async fn follow(&mut self, section: &str) -> String {
        let mut output = String::new();
        for command in self.page.commands(section) {
            output = Box::pin(self.enter(command)).await;
        }
        output
    }

    /// Enters a command once, after the short waits that a person's typing would cover.
    async fn enter(&mut self, Command { mut machine, mut line }: Command) -> String {
        // The guide says how to adapt its later sections to one machine.
        if self.has_one_machine {
            if !machine.is_empty() && line.starts_with("scp ") {
                return String::new();
            }
            FIRST.clone_into(&mut machine);
            line = line.replace("--host carol.example", "--lnd-dir ~/.lnd-carol");
        }
        self.network.step(&format!("{machine}$ {line}"));
        if line.ends_with(" --run") || line.starts_with("muxd run ") {
            self.machines.keep_running(&machine, &line, " INFO ").await;
            return String::new();
        }
        if line.contains(" invoice add ") {
            self.wait_healthy(2).await;
        } else if line.ends_with(" doctor") {
            self.wait_for("doctor", |_| true).await;
        } else if line.contains("lnbc…") {
            self.wait_for("payment status", |status| status["largest_payment_msat"].as_u64() > Some(0)).await;
            let invoice = rpc::Invoice { value: SENT_SAT, ..Default::default() };
            let created = self.network.payers[0].client.call("/lnrpc.Lightning/AddInvoice", invoice).await;
            let rpc::CreatedInvoice { payment_request, .. } = created.unwrap();
            line = line.replace("lnbc…", &payment_request);
        }
        let output = self.machines.shell(&machine).output(&line).await;
        println!("{output}");
        output
    }

    /// Repeats a `muxcli` command until it succeeds and its JSON fits, and returns that JSON.
    async fn wait_for(&mut self, arguments: &str, fits: impl Fn(&Value) -> bool) -> Value {
        let began = Instant::now();
        loop {
            self.machines.assert_running();
            let result = self.machines.run(FIRST, &format!("{MUXCLI} --json {arguments}")).await;
            if let Some(found) = result.as_deref().ok().and_then(json_in).filter(&fits) {
                return found;
            }
            let (Ok(output) | Err(output)) = result;
            assert!(began.elapsed() < TIMEOUT, "unexpected result of `muxcli {arguments}`:\n{output}");
            tokio::time::sleep(Duration::from_millis(250)).await;
        }
    }

    async fn wait_healthy(&mut self, count: usize) {
        let is_healthy = |node: &Value| node["healthy"] == true && node["session_confirmed"] == true;
        self.wait_for("status", |status| {
            status["front_nodes"]
                .as_array()
                .is_some_and(|all| all.len() == count && all.iter().all(is_healthy))
        })
        .await;
    }

    /// Creates an invoice, has it paid through one front node, and returns the settled invoice.
    async fn receive_through(&mut self, node: &str) -> Value {
        let invoice = self.invoice_through(node).await;
        Box::pin(self.pay(&invoice, node)).await
    }

    /// Creates an invoice that has a route hint for this front node.
    async fn invoice_through(&mut self, node: &str) -> String {
        let pubkey = self.network.front(self.index_of(node)).pubkey.clone();
        let names_node = |created: &Value| {
            let invoice: lightning_invoice::Bolt11Invoice =
                created["payment_request"].as_str().unwrap().parse().unwrap();
            invoice
                .route_hints()
                .iter()
                .flat_map(|hint| &hint.0)
                .any(|hop| hop.src_node_id.to_string() == pubkey)
        };
        let created = self.wait_for("invoice add 2500sat", names_node).await;
        created["payment_request"].as_str().unwrap().to_owned()
    }

    /// Pays the invoice in a command's output through one front node, and returns it once the cluster has the money.
    async fn pay(&mut self, output: &str, node: &str) -> Value {
        self.network.step(&format!("the payer pays through {node}"));
        let invoice = invoice_in(output);
        let amount_msat =
            invoice.parse::<lightning_invoice::Bolt11Invoice>().unwrap().amount_milli_satoshis();
        // The payer forgets a failure at this node, and prefers it from now on.
        let payer = &self.network.payers[0].client;
        payer.call::<_, ()>("/routerrpc.Router/ResetMissionControl", ()).await.unwrap();
        let outgoing_chan_ids = vec![self.network.channel_to(self.index_of(node)).await];
        let request = SendPayment { outgoing_chan_ids, ..SendPayment::for_request(invoice.to_owned()) };
        let payment = tokio::time::timeout(TIMEOUT, payer.pay(request)).await.unwrap().unwrap();
        assert!(payment.succeeded(), "{payment:?}");
        let is_settled = |invoice: &Value| {
            invoice["state"] == "settled" && invoice["amount_received_msat"].as_u64() == amount_msat
        };
        self.wait_for(&format!("invoice show {}", payment.payment_hash), is_settled).await
    }

    /// Waits until the payer's node has received this many payments from the cluster.
    async fn wait_sent(&self, count: i64) {
        let has_received = || async {
            let listed = self.network.payers[0].client.call("/lnrpc.Lightning/ListInvoices", ()).await;
            let ListInvoiceResponse { invoices, .. } = listed.unwrap();
            let received: i64 = invoices.iter().map(|invoice| invoice.amt_paid_sat).sum();
            (received == count * SENT_SAT).then_some(())
        };
        wait_until("the payee has the money", has_received).await;
    }

    fn index_of(&self, node: &str) -> usize {
        self.network.front_nodes().position(|front| front.name == node).unwrap()
    }

    fn lnd(&self, node: &str) -> &Lnd {
        &self.network.fronts[self.index_of(node)]
    }
}

/// Returns the payment request in a command's output.
fn invoice_in(output: &str) -> &str {
    let found = output.split_whitespace().find(|word| word.starts_with("lnbcrt") || word.starts_with("lnsb"));
    found.unwrap_or_else(|| panic!("this output has no invoice:\n{output}"))
}

/// Returns the JSON object in a command's output, which may also have warnings.
fn json_in(output: &str) -> Option<Value> {
    serde_json::from_str(output.get(output.find('{')?..=output.rfind('}')?)?).ok()
}
