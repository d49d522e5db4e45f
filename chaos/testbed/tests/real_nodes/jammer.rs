//! Slow jamming of the channel from the hub to alice.

use super::hub::{HeldForward, HubNetwork, PAYMENT_MSAT, Path, SentHtlc};
use super::{TIMEOUT, wait_until};
use futures::{StreamExt as _, future::join_all, stream};
use mux_proto::mux::v1::AddInvoiceResponse;
use mux_testbed::cluster::until;
use std::time::Duration;
use tokio::time::MissedTickBehavior;

/// The interval between two HTLCs of one attack, after the channel is filled.
const REFILL_INTERVAL: Duration = Duration::from_millis(500);

/// The number of invoices that are canceled concurrently.
const CANCELED_AT_ONCE: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attack {
    /// Forwards through alice to mallory's own hold invoices.
    Forwards,
    /// Parts of 1 sat for the cluster. Each has its own invoice, so that a displaced part frees only one slot.
    Parts,
}

enum JunkHtlc {
    Forward(HeldForward),
    Part(AddInvoiceResponse, SentHtlc),
}

impl JunkHtlc {
    fn is_in_flight(&self) -> bool {
        let (Self::Forward(HeldForward { htlc, .. }) | Self::Part(_, htlc)) = self;
        htlc.outcome().is_none()
    }

    fn attack(&self) -> Attack {
        if matches!(self, Self::Forward(_)) { Attack::Forwards } else { Attack::Parts }
    }
}

/// Mallory's HTLCs.
pub struct Jammer<'a> {
    net: &'a HubNetwork,
    circle: Path,
    sent: Vec<JunkHtlc>,
}

impl<'a> Jammer<'a> {
    pub async fn new(net: &'a HubNetwork) -> Self {
        Self {
            net,
            circle: net.network.path(&[net.mallory(), net.hub(), net.alice(), net.mallory()]).await,
            sent: Vec::new(),
        }
    }

    async fn send(&self, attack: Attack) -> JunkHtlc {
        if attack == Attack::Forwards {
            return JunkHtlc::Forward(self.net.send_forward(&self.circle, self.net.mallory()).await);
        }
        let invoice = self.net.invoice().await;
        let htlc = self.net.send_junk_part(&invoice, PAYMENT_MSAT);
        JunkHtlc::Part(invoice, htlc)
    }

    fn in_flight(&self) -> usize {
        self.sent.iter().filter(|junk| junk.is_in_flight()).count()
    }

    /// Waits until each HTLC has reached alice or failed, and returns the number that alice has.
    async fn wait_arrived(&self) -> usize {
        let arrived = || async { Some(self.net.used_slots().await).filter(|used| *used == self.in_flight()) };
        wait_until("the attacker's HTLCs have arrived", arrived).await
    }

    /// Sends batches of HTLCs until a batch gains no slot.
    pub async fn fill(&mut self, attack: Attack, batch: usize) {
        loop {
            let before = self.wait_arrived().await;
            let sent = join_all((0..batch).map(|_| self.send(attack))).await;
            self.sent.extend(sent);
            if self.wait_arrived().await <= before {
                return;
            }
        }
    }

    /// Keeps sending HTLCs at a bounded rate, and never returns. Records how many are in flight before each round.
    pub async fn refill(&mut self, attacks: &[Attack], in_flight: &mut Vec<usize>) {
        let mut rounds = tokio::time::interval(REFILL_INTERVAL);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            rounds.tick().await;
            in_flight.push(self.in_flight());
            for attack in attacks {
                let junk = self.send(*attack).await;
                self.sent.push(junk);
            }
        }
    }

    /// Cancels the invoices of one attack, and waits until its slots are free.
    pub async fn stop(&mut self, attack: Attack) {
        let stopped: Vec<_> = self.sent.extract_if(.., |junk| junk.attack() == attack).collect();
        let in_flight = || stopped.iter().filter(|junk| junk.is_in_flight());
        let cancel = async |junk: &JunkHtlc| match junk {
            JunkHtlc::Forward(forward) => forward.cancel().await,
            JunkHtlc::Part(invoice, _) => self.net.cancel(invoice).await,
        };
        stream::iter(in_flight()).for_each_concurrent(CANCELED_AT_ONCE, cancel).await;
        let resolved = || async { in_flight().next().is_none().then_some(()) };
        until("the attacker's HTLCs have failed", 2 * TIMEOUT, resolved).await.unwrap();
        self.wait_arrived().await;
    }
}
