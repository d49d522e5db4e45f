//! A run in which all replicas are lost while payments are in flight, and an operator restores an earlier backup.
//!
//! It uses the hosts of [`super::World`], but not its checks, which assume a single Raft log.
//!
//! * `shop`, `subscriber`: the applications and their payers.
//! * `faults`: the faults around the disaster, and the gaps that they may cause.
//! * `operator`: backups and restores. `old_cluster`: what the lost cluster had, and the return of its majority.
//! * `rollback`: volumes from a snapshot, before the replicas are lost. `outage`: replicas that return after all expiries.
//! * `restart`: a restart of everything, after which the cluster must serve by itself.
//! * `internal`: the applications that pay each other, and the keyed payouts.
//! * `audit`: the end of a run, which collects the records for [`crate::check::disaster`].

mod audit;
mod faults;
mod internal;
mod old_cluster;
mod operator;
mod outage;
mod restart;
mod rollback;
mod shop;
mod subscriber;

use super::front_nodes::{self, FrontNodeConfig};
use super::load::ProposalRecord;
use super::replica_host::{ReplicaHost, RunningReplica, SharedReplicaConfig, api_of};
use super::{CHECK_INTERVAL, PaymentCounts, RunOutcome};
use crate::sim::coverage::Coverage;
use crate::sim::host::{CrashKind, Host, HostId};
use crate::sim::lnd::{LndHost, SimChain};
use crate::sim::net::{NetConditions, NetEndpoint, Network};
use crate::sim::sending::{KeyedPayouts, OwnPayments, SendingWorkload};
use crate::sim::swarm::{FaultKind, RunConfig};
use crate::sim::time::SimTime;
use crate::sim::trace::{self, Trace};
use crate::sim::{panics, payments, random};
use faults::FaultPlan;
use futures::FutureExt as _;
use mux_raft::machine::restore::RestoreGap;
use mux_raft::types::ReplicaId;
use old_cluster::OldCluster;
use operator::Backup;
use rand::RngExt as _;
use rand::rngs::StdRng;
use shop::MerchantWorkload;
use std::fmt::Arguments;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const FIRST_MEMBERS: [ReplicaId; 3] = [1, 2, 3];

/// The time limit for everything that must succeed while there are no faults.
const TIMEOUT: Duration = Duration::from_secs(120);

/// One in this many seeds restores the oldest backup, and then the newest.
const WRONG_BACKUP_EVERY: u64 = 8;

/// One in this many seeds keeps fewer than [`LONG_LOG`] entries, and one in the next also restores a running cluster.
const SHORT_LOG_EVERY: u64 = 5;
const LONG_LOG: u64 = 10_000;
const MISTAKE_EVERY: u64 = 7;

/// One in this many seeds loses the first node's journal, and one in the next has its proxy down during the restore. Both
/// restore without a replay and without `--void-open`.
const LOST_JOURNAL_EVERY: u64 = 11;
const LATE_JOURNAL_EVERY: u64 = 13;

/// The time without payments before that newest backup.
const QUIET_PERIOD: Duration = Duration::from_secs(4);

/// A simulated cluster that loses all its replicas.
pub struct Disaster {
    config: RunConfig,
    dir: PathBuf,
    now: SimTime,
    rng: StdRng,
    network: Network,
    trace: Trace,
    coverage: Coverage,
    fronts: Arc<FrontNodeConfig>,
    hosts: Vec<ReplicaHost>,
    /// How many of the first hosts belong to the cluster. It is 0 between a disaster and the restore.
    members: usize,
    lnds: Vec<LndHost>,
    chain: SimChain,
    /// The host of the applications, the payers and the operator.
    clients: Host,
    port: NetEndpoint,
    shop: MerchantWorkload,
    /// Both are `None` in a run without internal payments.
    sending: Option<SendingWorkload>,
    own: Option<OwnPayments>,
    /// `None` in a run without keyed payouts. Only runs with internal payments have them.
    keyed: Option<KeyedPayouts>,
    faults: FaultPlan,
    backups: Vec<Backup>,
    /// The gaps that have been logged.
    gaps: Vec<RestoreGap>,
    old: OldCluster,
    rollback: Option<rollback::Rollback>,
}

/// Returns the configuration of an ordinary run, without its faults and background load, and with proxies.
fn configuration(seed: u64) -> RunConfig {
    // Slower heartbeats make a run much cheaper.
    let mut config = RunConfig { faults: Vec::new(), pace: 3, ..RunConfig::draw_with(seed, |_| Vec::new()) };
    config.network = NetConditions { delay_ms: 10..=20, ..NetConditions::default() };
    config.load.clients = 0;
    // The other seeds purge the Raft log so early that its copies have holes.
    if !seed.is_multiple_of(SHORT_LOG_EVERY) {
        config.keep_logs = LONG_LOG;
    }
    (config.lnds.proxies, config.lnds.standbys) = (true, false);
    // This fault only turns sending on here.
    if !config.lnds.cln
        && !Disaster::outlasts_expiry(seed)
        && random::stream(seed, "internal").random_ratio(1, 3)
    {
        config.faults.push((FaultKind::DisturbPaying, 0));
    }
    config
}

impl Disaster {
    /// Creates the hosts. Snapshots and backups are stored under `dir`, and the last `keep` trace lines are kept.
    #[must_use]
    pub fn new(seed: u64, dir: &Path, keep: usize) -> Self {
        let (config, mut rng) = (configuration(seed), random::stream(seed, "disaster"));
        let mut columns = FIRST_MEMBERS.map(|id| format!("replica {id}")).to_vec();
        columns.extend(front_nodes::aliases(&config).chain(["payers"]).map(str::to_owned));
        let clients = HostId(columns.len());
        columns.extend(FIRST_MEMBERS[..old_cluster::MAJORITY].iter().map(|id| format!("old replica {id}")));
        let (first_proxy, trace) = (columns.len() + 1, Trace::new(columns, keep));
        let network = Network::new(seed, front_nodes::of_lnds(&config), trace.clone());
        let chain = SimChain::at(front_nodes::HEIGHT);
        let mut lnds = front_nodes::nodes(&config, FIRST_MEMBERS.len() + 1, &chain, &network);
        let faults = FaultPlan::draw(&mut lnds, seed, &mut rng);
        for (lnd, proxy) in lnds.iter_mut().zip(first_proxy..) {
            lnd.separate_proxy(HostId(proxy), &network, &front_nodes::of_sidecars(&config));
        }
        let fronts = Arc::new(FrontNodeConfig::new(&config, &lnds));
        let coverage = Coverage::default();
        let sending =
            config.sends().then(|| SendingWorkload::new(seed, Arc::clone(&fronts.keys), coverage.clone()));
        let cluster =
            SharedReplicaConfig::new(&FIRST_MEMBERS, dir, &config, Arc::clone(&fronts), sending.clone());
        let hosts = FIRST_MEMBERS.map(|id| ReplicaHost::new(id, &cluster, &network, &config)).into();
        let mut clients = Host::new(clients, network.clone());
        clients.start(SimTime::ZERO, 0, |_, _| async {});
        let port = clients.port().expect("the host was just started").clone();
        let replicas = FIRST_MEMBERS.map(|id| payments::client(&port, &api_of(id)));
        let channels = || FIRST_MEMBERS.map(|id| payments::channel(&port, &api_of(id))).into();
        let own = sending.clone().map(|sending| OwnPayments::new(sending, channels(), &lnds, trace.clone()));
        let keyed = sending.clone().filter(|_| config.pays_by_key());
        let keyed = keyed.map(|sending| KeyedPayouts::new(sending, channels(), trace.clone()));
        let shop = MerchantWorkload::new(
            &clients,
            replicas.into(),
            &lnds,
            payments::BlindedIssuer::new(&fronts.keys, &lnds, &chain),
            trace.clone(),
            coverage.clone(),
            rng.random(),
        );
        Self {
            config,
            dir: dir.to_owned(),
            now: SimTime::ZERO,
            rng,
            network,
            trace,
            coverage,
            fronts,
            hosts,
            members: FIRST_MEMBERS.len(),
            lnds,
            chain,
            clients,
            port,
            shop,
            sending,
            own,
            keyed,
            faults,
            backups: Vec::new(),
            gaps: Vec::new(),
            old: OldCluster::default(),
            rollback: None,
        }
    }

    /// Returns whether the restores of this seed lack payments, and only their gaps protect those invoices.
    pub(crate) const fn loses_journal(seed: u64) -> bool {
        seed.is_multiple_of(LOST_JOURNAL_EVERY)
    }

    /// Returns whether the first restore of this seed lacks payments until a journal turns up.
    pub(crate) const fn delays_journal(seed: u64) -> bool {
        seed.is_multiple_of(LATE_JOURNAL_EVERY)
    }

    /// Returns whether the runs of this seed have internal payments.
    pub(crate) fn pays_internally(seed: u64) -> bool {
        configuration(seed).pays_internally()
    }

    /// Returns whether the runs of this seed have keyed payouts.
    pub(crate) fn pays_by_key(seed: u64) -> bool {
        configuration(seed).pays_by_key()
    }

    /// Loses all replicas once or twice, each time after at most `time` with payments and faults.
    #[must_use]
    pub fn run(mut self, time: Duration) -> (RunOutcome, Trace) {
        let violations = self.play(time).unwrap_or_else(|problem| vec![format!("{}: {problem}", self.now)]);
        let outcome = RunOutcome {
            seed: self.config.seed,
            trace_hash: hex::encode(self.trace.hash()),
            events: self.trace.events(),
            simulated_ms: self.now.as_ms(),
            payments: PaymentCounts::of_ledger(self.shop.ledger()),
            traffic: self.network.traffic(),
            coverage: self.coverage.counts(),
            violations,
            ..RunOutcome::default()
        };
        (outcome, self.trace)
    }

    fn play(&mut self, time: Duration) -> Result<Vec<String>, String> {
        self.log(format_args!("{:?}", self.faults));
        self.heal()?;
        self.call("the first payment", self.shop.clone().open())?;
        if Self::outlasts_expiry(self.config.seed) {
            return self.outlast_expiry();
        }
        if let Some(own) = self.own.clone() {
            self.call("the set-up of internal payments", own.prepare())??;
        }
        self.start_keyed_payouts();
        self.take_backup()?;
        if self.config.seed.is_multiple_of(MISTAKE_EVERY) {
            self.restore_by_mistake()?;
        }
        if self.config.seed.is_multiple_of(WRONG_BACKUP_EVERY) {
            self.restore_wrong_backup_first(time)?;
        } else {
            self.restore_random_backups(time)?;
        }
        self.audit()
    }

    /// The newest backup is later than every receipt, so the first restored cluster knows nothing of its log time.
    fn restore_wrong_backup_first(&mut self, time: Duration) -> Result<(), String> {
        self.run_with_faults(time / 2)?;
        self.shop.set_closed(true);
        self.heal()?;
        self.run_until(4 * QUIET_PERIOD, |run| run.shop.in_flight() == 0)?;
        self.run_for(QUIET_PERIOD)?;
        self.take_backup()?;
        for backup in [0, self.backups.len() - 1] {
            self.lose_all_replicas()?;
            self.shop.set_closed(false);
            self.restore(backup)?;
            self.run_with_faults(time / 2)?;
        }
        Ok(())
    }

    fn restore_random_backups(&mut self, time: Duration) -> Result<(), String> {
        let mut share = self.rng.random_range(0.3..1.0);
        for _ in 0..self.rng.random_range(1..=2) {
            self.run_with_faults(time.mul_f64(share))?;
            if Self::restarts_everything(self.config.seed) {
                self.await_fencing()?;
                self.restart_everything()?;
            }
            if Self::rolls_back(self.config.seed) {
                self.await_fencing()?;
                self.roll_back(time.mul_f64(share))?;
            }
            self.lose_all_replicas()?;
            let backup = self.choose_backup()?;
            self.restore(backup)?;
            // Short times matter most, because the restored cluster is then still reconciling.
            share = self.rng.random::<f64>().powi(2) / 2.0;
        }
        self.run_with_faults(time.mul_f64(share).max(self.old_majority_stays()))?;
        self.await_fencing()
    }

    fn tick(&mut self) -> Result<(), String> {
        let (now, until) = (self.now, self.now + self.config.tick());
        self.network.tick(now, until);
        self.lnds.iter_mut().for_each(|lnd| lnd.step(now, until));
        self.sending.iter().for_each(|sending| sending.set_time(now));
        if now.is_multiple_of(OwnPayments::INTERVAL) {
            self.start_own_order();
        }
        self.clients.step(now, until);
        for at in 0..self.hosts.len() {
            self.hosts[at].step(now, until);
            self.hosts[at].seen();
            if let Some(reason) = self.hosts[at].take_stopped() {
                if !self.is_told_of_old_volume(at, &reason) {
                    return Err(format!("replica {} stopped unexpectedly: {reason}", self.hosts[at].id()));
                }
                self.hosts[at].end(CrashKind::Killed);
            }
        }
        self.check_suspensions()?;
        self.step_old_majority(now, until)?;
        self.now = until;
        self.note_states();
        if until.is_multiple_of(CHECK_INTERVAL) {
            self.track_health();
            self.resume_after_wipe();
            self.note_gaps()?;
        }
        panics::take().map_or(Ok(()), Err)
    }

    /// Runs until the condition holds or the time has passed, and returns whether it holds.
    fn run_until(&mut self, time: Duration, mut holds: impl FnMut(&Self) -> bool) -> Result<bool, String> {
        let deadline = self.now + time;
        while self.now < deadline {
            if holds(self) {
                return Ok(true);
            }
            self.tick()?;
        }
        Ok(false)
    }

    fn run_for(&mut self, time: Duration) -> Result<(), String> {
        self.run_until(time, |_| false).map(drop)
    }

    fn wait_for(&mut self, what: &str, holds: impl FnMut(&Self) -> bool) -> Result<(), String> {
        self.run_until(TIMEOUT, holds)?.then_some(()).ok_or_else(|| format!("timed out waiting for {what}"))
    }

    /// Runs a task on the clients' host, and waits for its result.
    fn call<T: Send + 'static>(
        &mut self,
        what: &str,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, String> {
        let task = self.clients.spawn(task).expect("the clients' host never crashes");
        self.wait_for(what, |_| task.is_finished())?;
        task.now_or_never().and_then(Result::ok).ok_or_else(|| format!("the task for {what} panicked"))
    }

    fn start_replica(&mut self, at: usize) {
        self.trace.event(self.now, self.hosts[at].column(), format_args!("starts"));
        let no_load = ProposalRecord::new(self.config.seed, self.config.load.clone());
        self.hosts[at].start(self.now, &no_load, &self.coverage);
    }

    fn leader(&self) -> Option<&RunningReplica> {
        self.hosts.iter().find(|host| host.leads())?.replica()
    }

    fn log(&self, text: Arguments<'_>) {
        self.trace.event(self.now, trace::WORLD, text);
    }
}
