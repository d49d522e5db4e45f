//! A running cluster with a payer and a ledger, for the end-to-end tests.

#![allow(dead_code, unreachable_pub)] // shared test code

pub mod payments;
mod permit;
mod steps;

pub use permit::cluster_permit;

use mux_proto::{
    lndsim::v1::{HtlcEntry, MineBlocksRequest, SetStageLimitRequest, Stage},
    mux::v1::{Invoice, InvoiceState, MemberInfo},
};
use mux_raft::types::PaymentHash;
use mux_testbed::{
    cluster::{Cluster, ClusterOptions, CommandOutput, Executable, until},
    demo::LoadGenerator,
    ledger::{
        ExpectedOutcome, Ledger, LndView, PaymentOutcome, PaymentRecord,
        check::{Violation, check},
    },
    payer::{PaymentPlan, RetryPolicy},
};
use std::{sync::Arc, time::Duration};
use tokio::{sync::SemaphorePermit, task::JoinHandle};

/// Default timeout when waiting for a condition.
pub const SOON: Duration = Duration::from_secs(20);

/// Exit code of `muxcli` when the cluster was unavailable and nothing was changed.
pub const UNAVAILABLE: Option<i32> = Some(4);

/// Maximum lag, in log entries, of a replica that counts as caught up.
const LAG_MAX: u64 = 200;

/// Index of the first LND node.
pub const ALICE: usize = 0;
/// Index of the second LND node.
pub const BOB: usize = 1;

/// Lengthens the election timeouts, so that the leader stays in place on a busy machine.
pub fn slow_elections(options: &mut ClusterOptions) {
    let timeouts = [("raft.election_min_ms", "1200"), ("raft.election_max_ms", "1500")];
    options.settings.extend(timeouts.map(|(key, value)| (key.to_owned(), value.to_owned())));
}

/// A running cluster, with a payer and the ledger of its payments.
pub struct TestCluster {
    pub cluster: Cluster,
    pub load: LoadGenerator,
    pub ledger: Arc<Ledger>,
    began: std::time::Instant,
    _permit: SemaphorePermit<'static>,
}

impl TestCluster {
    pub fn backup_key(&self) -> mux_raft::types::BackupKey {
        let seed =
            muxd_lightning::keys::ClusterSeed::load(&self.cluster.replicas[0].dir.join("seed")).unwrap();
        muxd_lightning::keys::ClusterKeys::derive(&seed).journal().for_backups()
    }

    pub async fn start(change: impl FnOnce(&mut ClusterOptions)) -> Self {
        let permit = cluster_permit().await;
        let began = std::time::Instant::now();
        let mut options = ClusterOptions::new(Executable::at(env!("CARGO_BIN_EXE_demo")));
        change(&mut options);
        let (is_old, hold) = (options.start_as.is_old(), options.start_as.level_hold);
        let mut cluster = Cluster::start(options).await.unwrap();
        if !is_old {
            // Wait now, because the feature level cannot rise once a test has stopped a replica.
            cluster
                .wait_level(hold.unwrap_or(mux_raft::machine::command::COMMAND_FORMAT), SOON)
                .await
                .unwrap();
        }
        let ledger = Arc::new(Ledger::default());
        let load = LoadGenerator::new(&cluster, ledger.clone(), RetryPolicy::default(), 1).await.unwrap();
        Self { cluster, load, ledger, began, _permit: permit }
    }

    /// Reconnects the load generator to the current set of replicas.
    pub async fn reload(&mut self) {
        self.load =
            LoadGenerator::new(&self.cluster, self.ledger.clone(), RetryPolicy::default(), 2).await.unwrap();
    }

    /// Prints the next step of the test, to show where a failure happened.
    pub fn step(&self, rule: &str) {
        println!("{:6.1} s  {rule}", self.began.elapsed().as_secs_f64());
    }

    /// Returns the log output of a replica.
    pub fn log(&self, at: usize) -> String {
        String::from_utf8_lossy(&std::fs::read(self.cluster.replicas[at].process.log()).unwrap()).into_owned()
    }

    /// Asserts that no replica or proxy has logged a value in Rust's `Debug` format at level info or above.
    pub fn assert_readable_logs(&self) {
        let replicas = self.cluster.replicas.iter().map(|replica| &replica.process);
        let proxies = self.cluster.lnds.iter().filter_map(|lnd| Some(&lnd.proxy.as_ref()?.process));
        let is_debug =
            |line: &&str| ["Some(", "=None", "Ok(", "Err(", " { "].iter().any(|mark| line.contains(mark));
        let is_shown = |line: &&str| !line.contains(" DEBUG ") && !line.contains(" TRACE ");
        for process in replicas.chain(proxies) {
            let log = std::fs::read(process.log()).unwrap();
            let log = String::from_utf8_lossy(&log);
            let found: Vec<_> = log.lines().filter(is_shown).filter(is_debug).collect();
            assert!(found.is_empty(), "Rust values in the log output: {found:#?}");
        }
    }

    /// Creates a stored invoice and returns its payment request and hash.
    pub async fn invoice(&self, amount_msat: u64) -> (String, PaymentHash) {
        let invoice = self.load.invoice(amount_msat, true, 0).await.unwrap();
        (invoice.payment_request, PaymentHash::try_from(invoice.hash.as_ref()).unwrap())
    }

    pub async fn pay(&self, plan: PaymentPlan) -> PaymentRecord {
        let id = self.load.payer().pay(&plan).await.unwrap();
        self.ledger.payment(id)
    }

    /// Runs `muxcli --config <the replica's muxd.toml> <arguments>` and returns its standard output. Retries while the
    /// cluster is unavailable, and panics on any other failure.
    pub async fn cli(&self, at: usize, arguments: &[&str]) -> String {
        let began = std::time::Instant::now();
        loop {
            let said = self.try_cli(at, arguments).await;
            if said.code == UNAVAILABLE && began.elapsed() < SOON {
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
            assert!(said.done(), "{arguments:?}: {said:?}");
            return said.out;
        }
    }

    /// Drains a replica, retrying until the other replicas have a quorum without it.
    pub async fn drain(&self, at: usize) {
        wait_until("the replica is drained", || async {
            let said = self.try_cli(at, &["drain"]).await;
            // On a busy machine, a healthy replica can briefly appear unreachable.
            let not_yet = said.code == UNAVAILABLE || said.err.contains("has no quorum");
            assert!(said.done() || not_yet, "{said:?}");
            said.done().then_some(())
        })
        .await;
    }

    /// Runs `muxcli` once against a replica, and returns its output and exit code even if it fails.
    pub async fn try_cli(&self, at: usize, arguments: &[&str]) -> CommandOutput {
        self.cluster.muxcli(at, arguments).await.unwrap()
    }

    /// Runs [`Self::cli`] with `--json` and parses the output.
    pub async fn json(&self, at: usize, arguments: &[&str]) -> serde_json::Value {
        let out = self.cli(at, &[arguments, &["--json"]].concat()).await;
        serde_json::from_str(&out).unwrap_or_else(|error| panic!("{error}: {out}"))
    }

    /// Waits until a replica lists `count` voters that are reachable and caught up.
    pub async fn wait_members(&self, at: usize, count: usize) {
        let client = &self.cluster.replicas[at].client;
        let is_healthy = |member: &MemberInfo| {
            member.reachable
                && !member.leaving
                && member.voter
                && member.lag_entries.is_some_and(|lag| lag <= LAG_MAX)
        };
        let healthy = until("all members are healthy", SOON, || async {
            client.members().await.ok().filter(|all| all.len() == count && all.iter().all(is_healthy))
        });
        assert!(healthy.await.is_ok(), "expected {count} healthy members: {:#?}", client.members().await);
    }

    /// Returns the index of the replica that owns the link to an LND node.
    pub async fn owner(&mut self, lnd: usize) -> usize {
        let node = self.cluster.lnds[lnd].node;
        self.cluster.owner_of(node).await.unwrap()
    }

    /// Returns the index of a running replica.
    pub fn any(&mut self) -> usize {
        self.cluster.replicas.iter_mut().position(mux_testbed::cluster::Replica::is_up).unwrap()
    }

    /// Makes a payment and asserts that it settles.
    pub async fn pay_settled(&self, plan: PaymentPlan) -> PaymentRecord {
        let record = self.pay(plan).await;
        assert_eq!(record.ends, [PaymentOutcome::Settled], "{record:?}");
        record
    }

    /// Pays a new invoice, waits until it is settled, and returns its hash.
    pub async fn settle_new(&mut self, label: &str, amount_msat: u64, parts: usize) -> PaymentHash {
        let (text, hash) = self.invoice(amount_msat).await;
        self.pay_settled(PaymentPlan::new(label, text, parts)).await;
        self.wait_state(hash, InvoiceState::Settled).await;
        hash
    }

    /// Starts a payment in the background.
    pub fn begin(&self, plan: PaymentPlan) -> JoinHandle<PaymentRecord> {
        let (payer, ledger) = (self.load.payer().clone(), self.ledger.clone());
        tokio::spawn(async move {
            let id = payer.pay(&plan).await.unwrap();
            ledger.payment(id)
        })
    }

    /// Waits until a running replica reports the invoice in the given state.
    pub async fn wait_state(&mut self, hash: PaymentHash, state: InvoiceState) -> Invoice {
        let up = self
            .cluster
            .replicas
            .iter_mut()
            .filter_map(|replica| replica.is_up().then(|| replica.client.clone()));
        let up: Vec<_> = up.collect();
        wait_until(&format!("{hash} is {state:?}"), || async {
            for client in &up {
                if let Ok(Some(invoice)) = client.invoice(hash).await
                    && invoice.state() == state
                {
                    return Some(invoice);
                }
            }
            None
        })
        .await
    }

    /// Returns the HTLCs with this payment hash that an LND node has recorded.
    pub async fn htlcs(&self, lnd: usize, hash: PaymentHash) -> Vec<HtlcEntry> {
        let LndView { htlcs, .. } = self.cluster.lnds[lnd].books().await.unwrap();
        htlcs.into_iter().filter(|htlc| htlc.payment_hash.as_ref() == hash.0).collect()
    }

    /// Waits until an LND node has an HTLC with this payment hash that satisfies `fits`.
    pub async fn wait_htlc(
        &self,
        lnd: usize,
        hash: PaymentHash,
        fits: impl Fn(&HtlcEntry) -> bool,
    ) -> HtlcEntry {
        wait_until("the HTLC reaches the expected state", || async {
            self.htlcs(lnd, hash).await.into_iter().find(|htlc| fits(htlc))
        })
        .await
    }

    /// Stops an LND node from processing HTLC resolutions beyond the stage `limit`.
    pub async fn limit(&self, lnd: usize, limit: Stage) {
        let request = SetStageLimitRequest { chan_id: 0, limit: limit.into(), release_after_ms: 0 };
        self.cluster.lnds[lnd].control().set_stage_limit(request).await.unwrap();
    }

    /// Mines blocks on every LND node.
    pub async fn mine(&self, blocks: u32) {
        for lnd in &self.cluster.lnds {
            lnd.control().mine_blocks(MineBlocksRequest { blocks }).await.unwrap();
        }
    }

    /// Waits for all payments to resolve, then checks that the payer, the LND nodes and the replicas agree on each one.
    pub async fn check_ledger(self) {
        self.check_ledger_except(|_| false).await;
    }

    /// Runs [`Self::check_ledger`], ignoring the violations for which `excused` returns true.
    pub async fn check_ledger_except(mut self, excused: impl Fn(&Violation) -> bool) {
        let payments = self.ledger.snapshot();
        let books = self.cluster.take_books(&payments, Duration::from_secs(60)).await.unwrap();
        let mut violations = check(&payments, &books);
        violations.retain(|violation| !excused(violation));
        if !violations.is_empty() {
            self.cluster.keep_files();
            panic!("files in {}: {violations:#?}", self.cluster.dir().display());
        }
        for payment in &payments {
            let settled = payment.ends == [PaymentOutcome::Settled];
            assert!(payment.order.expect != ExpectedOutcome::Settle || settled, "{payment:?}");
        }
    }
}

/// Polls `look` until it returns a value, and panics after [`SOON`].
pub async fn wait_until<T, F: Future<Output = Option<T>>>(what: &str, look: impl FnMut() -> F) -> T {
    until(what, SOON, look).await.unwrap()
}
