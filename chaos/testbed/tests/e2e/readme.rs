//! Runs the manual's setup and operations instructions as written, in order, on a new cluster. After every code block,
//! the cluster must be able to receive a payment.

use crate::readme_support::{
    document::{BlockContent, BlockLocation, CodeBlock, blocks},
    lnd,
    machine::{DocCommandRunner, poll_until},
};
use crate::support::cluster_permit;
use muxd_front_node::{
    NodeKind,
    join::{JoinEndpoint, JoinFile},
};
use muxd_lightning::keys::Network;
use std::{
    path::Path,
    time::{Duration, Instant},
};

const DEMO: &str = env!("CARGO_BIN_EXE_demo");

/// The pages to run, in order, each with its sections that contain instructions. The last section destroys the original
/// cluster.
const PAGES: [(&str, &[&str]); 5] = [
    (
        "manual-setup.md",
        &[
            "1. Start each LND",
            "2. Bake a macaroon",
            "3. Start a proxy next to each LND",
            "4. Create the cluster's files",
            "5. Configure your LND nodes",
            "6. Start the replicas",
            "7. Receive a payment",
        ],
    ),
    ("configuration.md", &["Validate the configuration", "Cluster settings"]),
    ("replicas.md", &["Declare the desired members"]),
    (
        "operations.md",
        &[
            "Check the status",
            "Add a replica",
            "Remove a replica",
            "Replace a replica",
            "Move a replica",
            "Graceful shutdown and rolling restart",
            "Upgrade",
            "Add a front node",
            "Restart an LND",
            "Remove a front node",
            "Renew a replica's certificates",
        ],
    ),
    ("backup-and-restore.md", &["Back up", "Restore"]),
];

/// Timeout for a certificate reload. Replicas poll the files every 10 s.
const RELOADED_MAX: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_commands_in_the_manual_succeed_as_written() {
    let _permit = cluster_permit().await;
    let began = Instant::now();
    let mut machine = DocCommandRunner::new(Path::new(DEMO), &["alice", "bob", "carol"]).await;
    let mut flags = 0;
    for (page, sections) in PAGES {
        let all = blocks(&read(page)).unwrap();
        let mut found: Vec<&str> = all.iter().map(|block| block.section.as_str()).collect();
        found.dedup();
        assert_eq!(found, sections, "{page}");

        let mut section = "";
        for block in &all {
            println!("{:6.1} s  {page}:{}: {}", began.elapsed().as_secs_f64(), block.line, block.section);
            if block.section != section {
                before(&mut machine, &block.section).await;
                section = &block.section;
            }
            let outcome = machine.carry_out(block).await;
            outcome.unwrap_or_else(|why| failed(&machine, page, block, &why));
            flags += usize::from(block.what == BlockContent::Flags);
            if let Err(why) = after(&mut machine, block).await {
                failed(&machine, page, block, &why);
            }
        }
    }
    assert_eq!(flags, 1, "only the block with LND's flags is skipped");
}

fn read(page: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(page)).unwrap()
}

fn failed(machine: &DocCommandRunner, page: &str, block: &CodeBlock, why: &str) -> ! {
    for id in machine.running() {
        let log = machine.log(id);
        let last: Vec<_> = log.lines().rev().take(30).collect();
        println!("--- replica {id}, newest first:\n{}", last.join("\n"));
    }
    panic!("docs/{page}:{} ({}): {why}", block.line, block.section)
}

/// Sets up the situation that a section of the manual assumes.
async fn before(machine: &mut DocCommandRunner, section: &str) {
    match section {
        "Replace a replica" => {
            machine.lose(2).await;
            std::fs::remove_dir_all(machine.replica_dir(2)).unwrap();
        }
        "Add a front node" => {
            let carol = machine.lnds.last().unwrap();
            let tls_cert = std::fs::read_to_string(carol.dir.join("tls.cert")).unwrap();
            let file = JoinFile {
                network: Network::Mainnet,
                kind: NodeKind::Lnd,
                pubkey: carol.pubkey.parse().unwrap(),
                alias: carol.alias.clone(),
                endpoints: vec![JoinEndpoint {
                    address: carol.proxy.as_ref().unwrap().address.clone(),
                    tls_cert,
                }],
                macaroon: std::fs::read(carol.dir.join("mux.macaroon")).unwrap(),
                paying_macaroon: None,
                ports: Vec::new(),
            };
            std::fs::write(machine.replica_dir(1).join("carol.join"), file.to_toml()).unwrap();
        }
        "Restore" => {
            for id in machine.running() {
                machine.lose(id).await;
            }
        }
        _ => {}
    }
}

/// Checks the expected result of a code block.
async fn after(machine: &mut DocCommandRunner, block: &CodeBlock) -> Result<(), String> {
    match (block.section.as_str(), &block.what) {
        ("Remove a replica", _) => machine.ended_well(4).await?,
        ("Graceful shutdown and rolling restart", BlockContent::Console(commands))
            if commands.iter().any(|line| line.contains(" drain ")) =>
        {
            machine.ended_well(3).await?;
        }
        ("Renew a replica's certificates", _) => {
            let line = "reloaded: new connections use it what=\"raft\"";
            poll_until(line, RELOADED_MAX, async || machine.log(1).contains(line).then_some(())).await?;
        }
        _ => {}
    }
    if machine.running().is_empty() { Ok(()) } else { machine.is_paid().await }
}

#[tokio::test]
async fn the_manual_check_rejects_failing_commands_and_wrong_macaroon_permissions() {
    let mut machine = DocCommandRunner::new(Path::new(DEMO), &[]).await;
    let block = |line: &str| CodeBlock {
        section: "Add a replica".into(),
        line: 1,
        place: BlockLocation::In("".into()),
        what: BlockContent::Console(vec![line.into()]),
    };
    machine.carry_out(&block("muxd init --dir mux-cluster")).await.unwrap();
    for wrong in [
        "muxd init --dir mux-cluster",
        "muxd adopt",
        "muxcli --config mux-cluster/replica-1/muxd.toml status",
        "muxd run --config mux-cluster/replica-4/muxd.toml",
        "muxcli --config mux-cluster/replica-1/muxd.toml invoice watch",
    ] {
        assert!(machine.carry_out(&block(wrong)).await.is_err(), "{wrong}");
    }
    std::fs::write(machine.base().join("admin.macaroon"), "a macaroon").unwrap();
    let exact: Vec<_> = lnd::calls().into_iter().collect();
    let bake =
        |calls: &[String]| block(&format!("lncli bakemacaroon --save_to mux.macaroon {}", calls.join(" ")));
    machine.carry_out(&bake(&exact)).await.unwrap();
    for at in 0..exact.len() {
        let mut too_few = exact.clone();
        let missing = too_few.remove(at);
        let why = machine.carry_out(&bake(&too_few)).await.unwrap_err();
        assert!(why.contains(&format!("< {missing}")), "{why}");
    }
    let too_many = [&exact[..], &["uri:/lnrpc.Lightning/SendCoins".to_owned()]].concat();
    let why = machine.carry_out(&bake(&too_many)).await.unwrap_err();
    assert!(why.contains("> uri:/lnrpc.Lightning/SendCoins"), "{why}");
    for unclear in
        ["## Operations\n```python\n```", "<!-- test: somewhere -->", "<!-- test: on each host -->\nx"]
    {
        assert!(blocks(unclear).is_err(), "{unclear}");
    }
}
