//! The steps of the demo: pay without faults, kill the leader, kill a link owner, and check the ledger.

use super::{
    DemoError, DemoOptions, DemoResult,
    failover::{ReplicaKill, failover_ms},
    load::{LoadGenerator, LoadMix, LoadPaymentKind},
};
use crate::{
    cluster::Cluster,
    ledger::{Ledger, check::check, unix_ms},
    payer::RetryPolicy,
    progress::ProgressLog,
};
use mux_raft::types::NodePubkey;
use std::{sync::Arc, time::Duration};
use tokio::{sync::Semaphore, task::JoinSet};

const CONCURRENT: usize = 8;

/// Delay between starting two payments, so that the load outlasts a failover.
const SPACING: Duration = Duration::from_millis(25);

/// Amount of the payments that wait at a front node during a failover.
const WAITING_MSAT: u64 = 100_000;

const READY_DEADLINE: Duration = Duration::from_secs(60);

const REST_DEADLINE: Duration = Duration::from_secs(60);

pub(super) async fn run(
    cluster: &mut Cluster,
    options: &DemoOptions,
    progress: &ProgressLog,
) -> Result<DemoResult, DemoError> {
    print_roles(cluster, progress).await;
    let ledger = Arc::new(Ledger::default());
    let load = LoadGenerator::new(cluster, ledger.clone(), RetryPolicy::default(), options.seed).await?;
    let mut scenario = DemoScenario { cluster, load, ledger, progress, next: 0, kills: Vec::new() };
    if options.payments > 0 {
        let third = options.payments / 3;
        progress.say("Paying stored and stateless invoices in one to four parts through all nodes. Some payments are deliberately invalid.");
        scenario.pay_without_faults(third).await?;
        scenario.pay_during_kill(KillTarget::Leader, third).await?;
        scenario.pay_during_kill(KillTarget::LinkOwner, options.payments - 2 * third).await?;
    }
    scenario.check_ledger().await
}

async fn print_roles(cluster: &mut Cluster, progress: &ProgressLog) {
    let leader =
        cluster.leader().await.map_or_else(|| "unknown".into(), |at| cluster.replicas[at].name.clone());
    let mut links = Vec::new();
    let nodes: Vec<_> = cluster.lnds.iter().map(|lnd| (lnd.alias.clone(), lnd.node)).collect();
    for (alias, node) in nodes {
        let owner = cluster.owner_of(node).await;
        let owner = owner.map_or_else(|| "unknown".into(), |at| cluster.replicas[at].name.clone());
        links.push(format!("{alias}'s HTLCs go to {owner}"));
    }
    progress.say(format!("Ready: the leader is {leader}, {}.", links.join(", ")));
    let metrics: Vec<_> =
        cluster.replicas.iter().map(|replica| format!("http://{}/metrics", replica.metrics)).collect();
    progress.say(format!(
        "Data and logs are in {}, metrics at {}.",
        cluster.dir().display(),
        metrics.join(" ")
    ));
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KillTarget {
    Leader,
    LinkOwner,
}

struct DemoScenario<'a> {
    cluster: &'a mut Cluster,
    load: LoadGenerator,
    ledger: Arc<Ledger>,
    progress: &'a ProgressLog,
    next: usize,
    kills: Vec<ReplicaKill>,
}

impl DemoScenario<'_> {
    async fn pay_without_faults(&mut self, payments: usize) -> Result<(), DemoError> {
        let mut running = JoinSet::new();
        self.begin(payments, &mut running).await;
        finish(&mut running).await?;
        self.print_totals();
        Ok(())
    }

    /// Sends a batch of payments, kills a replica after the first quarter, and restarts it at the end.
    async fn pay_during_kill(&mut self, victim: KillTarget, payments: usize) -> Result<(), DemoError> {
        let Some((at, kill)) = self.choose(victim).await else {
            return Err(DemoError::StepFailed(format!(
                "cannot kill a replica: none has the role {victim:?}"
            )));
        };
        let mut running = JoinSet::new();
        // One payment will wait at each affected front node. Create the invoices before the kill.
        let waiting = kill.concerned.len().min(payments);
        let mut invoices = Vec::new();
        for front in kill.concerned.iter().take(waiting) {
            invoices.push((*front, self.load.invoice(WAITING_MSAT, true, 0).await?));
        }
        let before = (payments - waiting) / 4;
        self.begin(before, &mut running).await;
        self.progress.say(format!(
            "Killing {} ({}) with {} payments in flight.",
            kill.replica,
            kill.role,
            running.len()
        ));
        // Measure failover only at front nodes where a payment is waiting. At other nodes the result would be the next
        // payment's arrival time, not the recovery time.
        let concerned = invoices.iter().map(|(front, _)| *front).collect();
        let kill = ReplicaKill { unix_ms: unix_ms(), concerned, ..kill };
        self.cluster.replicas[at].process.kill().await.map_err(crate::cluster::ClusterError::from)?;
        for (front, invoice) in invoices {
            let load = self.load.clone();
            running.spawn(async move { load.insist(invoice, front).await });
        }
        self.begin(payments - waiting - before, &mut running).await;
        finish(&mut running).await?;
        self.print_failover(&kill).await?;
        self.kills.push(kill);
        self.cluster.restart_replica(at)?;
        self.cluster.wait_ready(READY_DEADLINE).await.map_err(crate::cluster::ClusterError::from)?;
        let leader = self.cluster.leader().await;
        let leader = leader.map_or_else(|| "unknown".into(), |at| self.cluster.replicas[at].name.clone());
        self.progress.say(format!(
            "{} has restarted and caught up. The leader is {leader}.",
            self.cluster.replicas[at].name
        ));
        self.print_totals();
        Ok(())
    }

    /// Starts the next payments, a few at a time, and returns once the last one has started.
    async fn begin(&mut self, payments: usize, running: &mut JoinSet<Result<(), DemoError>>) {
        let slots = Arc::new(Semaphore::new(CONCURRENT.saturating_sub(running.len()).max(1)));
        let mut left = payments;
        while left > 0 {
            let job = LoadMix { honest: false }.job(self.next);
            // Paying an invoice twice counts as two payments.
            let cost =
                if job == LoadPaymentKind::Cheat(crate::payer::PaymentDefect::AlreadyPaid) { 2 } else { 1 };
            let job = if cost > left { LoadMix { honest: true }.job(self.next) } else { job };
            left -= cost.min(left);
            if self.next.is_multiple_of(5) {
                let load = self.load.clone();
                running.spawn(async move { load.run(LoadPaymentKind::Forward).await });
            }
            self.next += 1;
            let load = self.load.clone();
            let slots = slots.clone();
            let slot = slots.acquire_owned().await;
            running.spawn(async move {
                let _slot = slot;
                load.run(job).await
            });
            tokio::time::sleep(SPACING).await;
        }
    }

    async fn choose(&mut self, victim: KillTarget) -> Option<(usize, ReplicaKill)> {
        let leader = self.cluster.leader().await?;
        let nodes: Vec<(String, NodePubkey)> =
            self.cluster.lnds.iter().map(|lnd| (lnd.alias.clone(), lnd.node)).collect();
        let mut owned: Vec<Vec<(String, NodePubkey)>> = vec![Vec::new(); self.cluster.replicas.len()];
        for node in &nodes {
            if let Some(owner) = self.cluster.owner_of(node.1).await {
                owned[owner].push(node.clone());
            }
        }
        let at = match victim {
            KillTarget::Leader => leader,
            // Prefer a follower, to measure the loss of a link without an election.
            KillTarget::LinkOwner => {
                let owners = || (0..owned.len()).filter(|at| !owned[*at].is_empty());
                owners().find(|at| *at != leader).or_else(|| owners().next())?
            }
        };
        let mut roles = Vec::new();
        if at == leader {
            roles.push("the leader".to_owned());
        }
        roles.extend(owned[at].iter().map(|(alias, _)| format!("handles {alias}'s HTLCs")));
        // Losing the leader blocks payments at every front node. Losing a link owner blocks only its own nodes.
        let concerned = if at == leader { &nodes } else { &owned[at] };
        let kill = ReplicaKill {
            replica: self.cluster.replicas[at].name.clone(),
            role: roles.join(", "),
            unix_ms: 0,
            concerned: concerned.iter().map(|(_, node)| *node).collect(),
        };
        Some((at, kill))
    }

    fn print_totals(&self) {
        let totals = self.ledger.totals();
        let mut text = format!(
            "{} payments so far: {} settled, {} failed as expected",
            totals.payments,
            totals.settled,
            totals.failed - totals.failed_unintended
        );
        for (count, what) in [
            (totals.failed_unintended, "failed unexpectedly"),
            (totals.partial, "partially paid"),
            (totals.undecided, "unresolved"),
        ] {
            if count > 0 {
                text.push_str(&format!(", {count} {what}"));
            }
        }
        self.progress.say(text + ".");
    }

    async fn print_failover(&self, kill: &ReplicaKill) -> Result<(), DemoError> {
        let mut delays = Vec::new();
        for lnd in &self.cluster.lnds {
            if kill.concerned.contains(&lnd.node)
                && let Some(ms) = failover_ms(kill, &lnd.books().await?)
            {
                delays.push(format!("after {ms} ms through {}", lnd.alias));
            }
        }
        if !delays.is_empty() {
            self.progress.say(format!("Payments resumed without {}: {}.", kill.replica, delays.join(", ")));
        }
        Ok(())
    }

    async fn check_ledger(self) -> Result<DemoResult, DemoError> {
        self.progress.say(
            "Checking the ledger: comparing the records of the payers, the LND nodes and every replica.",
        );
        let payments = self.ledger.snapshot();
        let file = self.cluster.dir().join("payments.json");
        std::fs::write(file, serde_json::to_vec_pretty(&payments).map_err(std::io::Error::from)?)?;
        let view = self.cluster.take_books(&payments, REST_DEADLINE).await?;
        let mut times = Vec::new();
        for kill in &self.kills {
            let concerned = view.lnds.iter().filter(|lnd| kill.concerned.contains(&lnd.node));
            times.extend(concerned.filter_map(|lnd| failover_ms(kill, lnd)));
        }
        times.sort_unstable();
        let htlcs = view.lnds.iter().flat_map(|lnd| &lnd.htlcs);
        let refused = htlcs.filter(|htlc| htlc.unheld_ms.is_some()).count();
        let mut violations = check(&payments, &view);
        violations.extend(self.cluster.look_for_leaks().await?.violations);
        Ok(DemoResult {
            totals: self.ledger.totals(),
            kills: self.kills,
            failover_ms: times,
            refused,
            violations,
        })
    }
}

/// Waits for all payments. Returns the first error that prevented a payment from being sent.
async fn finish(running: &mut JoinSet<Result<(), DemoError>>) -> Result<(), DemoError> {
    while let Some(ended) = running.join_next().await {
        ended.map_err(|error| DemoError::StepFailed(format!("a payment task failed: {error}")))??;
    }
    Ok(())
}
