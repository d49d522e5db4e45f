//! One round: start the clients, inject faults, recover, and check the clients' observations.

use super::{
    RecordToFalsify,
    clients::{
        ClientContext, PreimageLeaks, application, cases, probe, roster::ReplicaList,
        watcher::EventSubscriber,
    },
    faults::{FaultEngine, FaultSchedule},
    recovery,
    verdict::{self, RoundResults},
    waits,
    webhook::WebhookCheck,
};
use crate::{
    check::{events::ReceivedEvent, history::History},
    demo::{LoadGenerator, LoadMix, LoadPaymentKind},
    ledger::Ledger,
    payer::RetryPolicy,
    progress::ProgressLog,
};
use anyhow::Result;
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{sync::watch, task::JoinSet};
use tokio_util::task::AbortOnDropHandle;

/// Number of invoice scenarios that run concurrently. Their calls are checked for linearizability.
const CASES: u64 = 4;

/// Number of concurrent background payments.
const PAYERS: usize = 3;

/// Number of simulated payers. A payer's mission control avoids a route after a failure, so many payers are needed to
/// keep the load going.
const PEOPLE: usize = 30;

/// Delay between two payments of one background task. It keeps two cores busy without overloading them.
const PAUSE: Duration = Duration::from_millis(60);

/// One in this many payments is a forward that is not addressed to the cluster.
const FORWARD_EVERY: usize = 7;

/// Number of event subscribers. The first one passes accepted HTLC sets to the merchant application.
const WATCHERS: u64 = 3;

/// How long after the end of a round's faults its first payments may still be pending.
const AFTER_ROUND: Duration = Duration::from_secs(120);

/// State shared by all rounds.
pub(super) struct RunContext {
    pub(super) roster: ReplicaList,
    pub(super) ledger: Arc<Ledger>,
    pub(super) progress: ProgressLog,
    pub(super) seed: u64,
    /// `None` if the replicas run an external binary, which may not support webhooks.
    pub(super) webhook: WebhookCheck,
}

pub(super) struct RoundPlan {
    /// Number of the round, starting at 0.
    pub(super) number: u64,
    pub(super) auto_settle: bool,
    /// Whether faults are injected one at a time, each after payments have recovered.
    pub(super) alone: bool,
    pub(super) duration: Duration,
    /// Observations to falsify before they are checked.
    pub(super) doctor: Vec<RecordToFalsify>,
}

impl RoundPlan {
    fn seed(&self, world: &RunContext, who: u64) -> u64 {
        world.seed.wrapping_add(self.number << 16).wrapping_add(who)
    }
}

/// Returns the payers' limits for a round of this duration. An HTLC that goes on chain can stay pending for the whole
/// round, because the blocks up to its expiry are mined only afterwards.
fn patience(round: Duration) -> RetryPolicy {
    let usual = RetryPolicy::default();
    RetryPolicy { give_up_after: usual.give_up_after.max(round.saturating_add(AFTER_ROUND)), ..usual }
}

/// Runs one round. `watched` holds each subscriber's last event from the previous rounds.
pub(super) async fn run(
    engine: &mut FaultEngine,
    schedule: &mut FaultSchedule,
    world: &RunContext,
    plan: &RoundPlan,
    watched: &mut Vec<Option<ReceivedEvent>>,
) -> Result<RoundResults> {
    let who = if plan.auto_settle { "auto-settle is on" } else { "an application settles" };
    let how = if plan.alone { "isolated faults" } else { "overlapping faults" };
    world.progress.say(format!("Round {}: {:?} of {how}; {who}.", plan.number + 1, plan.duration));
    recovery::set_auto_settle(&world.roster, plan.auto_settle).await?;
    let (over, is_over) = watch::channel(false);
    let clients = ClientContext {
        roster: world.roster.clone(),
        history: History::default(),
        known: Arc::default(),
        preimages: Arc::default(),
        auto_settle: plan.auto_settle,
        ignore_rate: 0.0,
        shown: PreimageLeaks::default(),
        over: is_over,
    };
    let seed = |who| plan.seed(world, who);
    let load =
        LoadGenerator::new(&engine.cluster, world.ledger.clone(), patience(plan.duration), seed(1)).await?;
    let load = load.remembering(PEOPLE);
    let (watchers, application) = watch_events(&clients, watched, seed(2));
    let mut work = JoinSet::new();
    let doubles = cases::IdempotencyViolations::default();
    for case in 0..CASES {
        let payer = load.payer().clone();
        work.spawn(cases::run(clients.clone(), payer, doubles.clone(), seed(100 + case)));
    }
    let next = Arc::new(AtomicUsize::new(usize::try_from(seed(3) % 1_000).unwrap_or(0)));
    for _ in 0..PAYERS {
        work.spawn(pay(clients.clone(), load.clone(), next.clone()));
    }
    let mut settle_times = Vec::new();
    // Run the probe payers only with auto-settle, because the application's delays would distort the downtime
    // measurement.
    for (lnd, who) in engine.cluster.lnds.iter().zip(200..).filter(|_| plan.auto_settle) {
        let own = probe::SettlementTimes::default();
        settle_times.push(own.clone());
        let payer = (load.payer().clone(), patience(plan.duration));
        work.spawn(probe::run(clients.clone(), payer, lnd.node, own, seed(who)));
    }

    let so_far = engine.happened.len();
    if plan.alone {
        engine.inject_isolated(schedule, plan.duration, &settle_times).await?;
    } else {
        engine.inject(schedule, plan.duration).await?;
    }
    engine.finish().await?;
    let healed = recovery::heal(engine, world, load.payer()).await;
    over.send_replace(true);
    let mut results = RoundResults::default();
    match healed {
        Ok(ms) => results.healed_ms = Some(ms),
        Err(violation) => results.violations.push(violation),
    }
    results.violations.extend(recovery::wait_until_idle(engine, work).await);
    results.violations.append(&mut engine.violations);
    let settle_times: Vec<_> = settle_times.iter().map(|settle_times| settle_times.lock().clone()).collect();
    results.waits_ms = waits::attribute(&engine.happened[so_far..], &settle_times);
    verdict::check_events(engine, &watchers, &plan.doctor, &mut results).await;
    drop(application);
    *watched = watchers.iter().map(|watcher| watcher.seen().last().cloned()).collect();
    // The first subscriber of the next round resumes where this one stopped.
    results.changes = watchers.first().map(EventSubscriber::changes).unwrap_or_default();
    verdict::check_history(&clients, &doubles, plan, &mut results).await;
    world.progress.say(results.summary());
    Ok(results)
}

fn watch_events(
    clients: &ClientContext,
    watched: &[Option<ReceivedEvent>],
    seed: u64,
) -> (Vec<EventSubscriber>, AbortOnDropHandle<()>) {
    let mut watchers = Vec::new();
    let mut accepted = Vec::new();
    for (number, at) in (1..=WATCHERS).zip(0..) {
        let before = watched.get(at).cloned().flatten();
        let roster = clients.roster.clone();
        let (watcher, receiver) =
            EventSubscriber::start(&format!("subscriber {number}"), roster, before, seed + 10 * number);
        watchers.push(watcher);
        accepted.push(receiver);
    }
    // Only the first subscriber passes accepted HTLC sets to the application. The other subscribers' channels are
    // dropped.
    let application = application::run(clients.clone(), accepted.swap_remove(0), seed);
    (watchers, AbortOnDropHandle::new(tokio::spawn(application)))
}

/// Makes background payments sequentially, including dishonest ones that violate the invoice's terms.
async fn pay(clients: ClientContext, load: LoadGenerator, next: Arc<AtomicUsize>) {
    while !clients.is_over() {
        let number = next.fetch_add(1, Ordering::Relaxed);
        let job = if number.is_multiple_of(FORWARD_EVERY) {
            LoadPaymentKind::Forward
        } else {
            LoadMix { honest: false }.job(number)
        };
        // Invoice creation can fail while the cluster has no quorum. That does not count as a payment.
        let _ = load.run(job).await;
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_payers_of_a_long_round_wait_until_its_on_chain_htlcs_can_expire() {
        let seconds = |round| patience(Duration::from_secs(round)).give_up_after.as_secs();
        assert_eq!([30, 60, 150].map(seconds), [180, 180, 270]);
    }
}
