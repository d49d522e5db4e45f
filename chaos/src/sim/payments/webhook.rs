//! The simulated cluster's webhook and its receiver.

use crate::check::webhooks::{self, InvoiceChanges};
use crate::nemesis::clients::hook::{self, RegisteredWebhook};
use crate::nemesis::clients::roster::ReplicaList;
use crate::receiver::{DeliveryFault, Receiver};
use crate::sim::net::NetEndpoint;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio::sync::watch;
use tonic::service::Routes;

/// The receiver's address in the simulated network.
pub const RECEIVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 80)), 80);

/// The webhook receiver and its registration. Clones share both.
#[derive(Clone)]
pub(super) struct WebhookReceiver {
    receiver: Arc<Receiver>,
    registered: Arc<Mutex<Option<RegisteredWebhook>>>,
}

impl WebhookReceiver {
    /// Creates a receiver that misbehaves at random until the fault phase is over.
    pub(super) fn new(seed: u64, over: watch::Receiver<bool>) -> Self {
        let faults = move |sequence, before| {
            if *over.borrow() { DeliveryFault::None } else { hook::delivery_fault(seed, sequence, before) }
        };
        let receiver = Arc::new(Receiver::at(RECEIVER, Box::new(faults)));
        Self { receiver, registered: Arc::default() }
    }

    /// Starts listening and registers the webhook, retrying until that succeeds.
    pub(super) async fn run(self, port: NetEndpoint, roster: ReplicaList, rng: StdRng) {
        port.listen(&RECEIVER.to_string(), Routes::from(self.receiver.router()), Arc::new(|_, _| ()));
        let registered = hook::register(&roster, &self.receiver, rng).await;
        *self.registered.lock() = Some(registered);
    }

    pub(super) fn repeated(&self) -> u64 {
        self.receiver.notes().repeated
    }

    /// Returns the missing and invalid deliveries up to event `newest`. The list is empty until the webhook is
    /// registered.
    pub(super) fn faults(&self, happened: &InvoiceChanges, newest: u64) -> Vec<String> {
        let Some(registered) = *self.registered.lock() else { return Vec::new() };
        let mut notes = self.receiver.notes();
        // The receiver may get a change before the subscribers do.
        notes.told.retain(|change| change.sequence <= newest);
        let faults = webhooks::check(happened, (registered.after, newest), &notes.told);
        faults.iter().map(ToString::to_string).chain(notes.wrong).collect()
    }

    pub(super) fn is_registered(&self) -> bool {
        self.registered.lock().is_some()
    }
}
