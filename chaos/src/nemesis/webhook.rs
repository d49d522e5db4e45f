//! Tests webhook delivery. A webhook is registered as soon as the cluster supports it, with a receiver in this process
//! that is occasionally busy or slow. By the end of the run, the receiver must have every change that the event
//! subscribers saw.

use super::{
    RecordToFalsify,
    clients::{
        hook::{self, RegisteredWebhook},
        roster::ReplicaList,
        watcher::EventSubscriber,
    },
    faults::FaultEngine,
    verdict::RunResults,
};
use crate::{
    check::{
        events::ReceivedEvent,
        webhooks::{self, InvoiceChanges},
    },
    cluster::{WaitError, until},
    ledger::check::Violation,
    progress::ProgressLog,
    receiver::{DeliveryFault, Receiver},
};
use rand::{SeedableRng as _, rngs::StdRng};
use serde::Serialize;
use std::{
    fmt,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::{sync::watch, time::timeout};
use tokio_util::task::AbortOnDropHandle;

/// Timeout for registering a webhook in a healthy cluster without old replicas.
const REGISTER_MAX: Duration = Duration::from_secs(30);

/// Timeout for the remaining events to reach the receiver or a subscriber at the end of the run.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) struct WebhookCheck {
    roster: ReplicaList,
    receiver: Arc<Receiver>,
    /// When set, the receiver stops rejecting and delaying deliveries.
    is_calm: Arc<AtomicBool>,
    registered: watch::Receiver<Option<RegisteredWebhook>>,
    _registering: AbortOnDropHandle<()>,
}

/// Results of the webhook check.
#[derive(Debug, Default, Serialize)]
pub(super) struct DeliveryStats {
    /// Number of invoice changes delivered to the receiver.
    told: usize,
    /// Number of duplicate deliveries.
    repeated: u64,
    /// Number of deliveries that the receiver deliberately rejected.
    turned_away: u64,
    /// Number of deliveries that the receiver deliberately delayed.
    kept_waiting: u64,
}

impl fmt::Display for DeliveryStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "The webhook receiver got {} invoice changes and {} duplicates; it rejected {} deliveries \
                 and delayed {}.",
            self.told, self.repeated, self.turned_away, self.kept_waiting
        )
    }
}

impl WebhookCheck {
    /// Starts the receiver on `ip`, and registers the webhook in the background.
    pub(super) async fn start(
        ip: IpAddr,
        roster: ReplicaList,
        progress: ProgressLog,
        seed: u64,
    ) -> std::io::Result<Self> {
        let is_calm = Arc::new(AtomicBool::new(false));
        let calm = Arc::clone(&is_calm);
        let faults = move |sequence, before| {
            if calm.load(Ordering::Relaxed) {
                DeliveryFault::None
            } else {
                hook::delivery_fault(seed, sequence, before)
            }
        };
        let receiver = Arc::new(Receiver::start(ip, Box::new(faults)).await?);
        let (sender, registered) = watch::channel(None);
        let (asks, expects) = (roster.clone(), Arc::clone(&receiver));
        let registering = AbortOnDropHandle::new(tokio::spawn(async move {
            let registered = hook::register(&asks, &expects, StdRng::seed_from_u64(seed)).await;
            progress.say(format!("A webhook is registered for all events after event {}.", registered.after));
            sender.send_replace(Some(registered));
        }));
        Ok(Self { roster, receiver, is_calm, registered, _registering: registering })
    }

    /// Waits for the registration in a cluster without old replicas. [`WebhookCheck::judge`] reports a timeout.
    pub(super) async fn wait_registered(&self) {
        let mut registered = self.registered.clone();
        let _ = timeout(REGISTER_MAX, registered.wait_for(Option::is_some)).await;
    }

    /// Waits for all deliveries and compares them with the event stream. `verdict.changes` holds the invoice changes up
    /// to the event `last`.
    pub(super) async fn judge(
        &self,
        engine: &mut FaultEngine,
        last: Option<ReceivedEvent>,
        doctor: &[RecordToFalsify],
        verdict: &mut RunResults,
    ) {
        self.wait_registered().await;
        let Some(registered) = *self.registered.borrow() else {
            let evidence = format!("could not register a webhook within {REGISTER_MAX:?}");
            verdict.violations.push(Violation { rule: "webhook_not_registered", evidence });
            return;
        };
        self.is_calm.store(true, Ordering::Relaxed);
        let newest = engine.cluster.statuses().await.iter().map(|status| status.event_sequence).max();
        let judged = match newest {
            Some(newest) => {
                let compared = self.compare(registered, newest, last, doctor, verdict).await;
                compared.map_err(|late| late.to_string())
            }
            None => Err("no replica reported its last event sequence number".into()),
        };
        if let Err(evidence) = judged {
            verdict.violations.push(Violation { rule: "webhook_unchecked", evidence });
        }
    }

    async fn compare(
        &self,
        registered: RegisteredWebhook,
        newest: u64,
        last: Option<ReceivedEvent>,
        doctor: &[RecordToFalsify],
        verdict: &mut RunResults,
    ) -> Result<(), WaitError> {
        let mut happened = std::mem::take(&mut verdict.changes);
        // Collect the events that occurred after the last round.
        let (watcher, _) = EventSubscriber::start("the last subscriber", self.roster.clone(), last, newest);
        see(&watcher, newest).await?;
        record(&mut happened, &watcher);
        // Wait only for the last invoice change, because other events are not delivered to webhooks.
        let due = happened.range(..=newest).next_back().map_or(0, |(sequence, _)| *sequence);
        if let Err(late) = self.delivered(registered.id, due).await {
            verdict.violations.push(Violation { rule: "webhook_late", evidence: late.to_string() });
        }
        let mut notes = self.receiver.notes();
        if doctor.contains(&RecordToFalsify::Webhooks) && !notes.told.is_empty() {
            notes.told.remove(notes.told.len() / 2);
        }
        // Invoices keep changing, so the receiver may be ahead of the subscriber.
        see(&watcher, notes.told.iter().map(|change| change.sequence).max().unwrap_or(0)).await?;
        record(&mut happened, &watcher);
        let faults = webhooks::check(&happened, (registered.after, newest), &notes.told);
        let faults = faults.iter().map(ToString::to_string).chain(notes.wrong);
        verdict.violations.extend(faults.map(|evidence| Violation { rule: "webhook", evidence }));
        verdict.webhooks = DeliveryStats {
            told: notes.told.len(),
            repeated: notes.repeated,
            turned_away: notes.turned_away,
            kept_waiting: notes.kept_waiting,
        };
        Ok(())
    }

    /// Waits until the cluster reports that all events up to `due` are delivered.
    async fn delivered(&self, id: u64, due: u64) -> Result<(), WaitError> {
        until(&format!("event {due} is delivered to webhook {id}"), DELIVERY_TIMEOUT, || async {
            for (_, client) in self.roster.all() {
                if let Ok(all) = client.list_webhooks().await {
                    let mut all = all.iter();
                    return all.any(|one| one.id == id && one.delivered_sequence >= due).then_some(());
                }
            }
            None
        })
        .await
    }
}

fn record(happened: &mut InvoiceChanges, watcher: &EventSubscriber) {
    happened.extend(watcher.changes().into_iter().map(|change| (change.sequence, change)));
}

async fn see(watcher: &EventSubscriber, sequence: u64) -> Result<(), WaitError> {
    let seen = || std::future::ready((watcher.last() >= sequence).then_some(()));
    until(&format!("{} has seen event {sequence}", watcher.name()), DELIVERY_TIMEOUT, seen).await
}
