//! Polls for the two changes that CLN announces before they happen, and not again afterwards.
//!
//! * `connect` precedes the re-establishment of the peer's channels (`peer_connected_hook_final` in
//!   lightningd/peer_control.c).
//! * `forward_event` reports a failure when the outgoing peer has signed it, but CLN fails the incoming HTLC only after
//!   that peer's revocation (`peer_failed_our_htlc` and `remove_htlc_out` in lightningd/peer_htlcs.c). A peer that
//!   withholds it must not free its place in the firewall's limits.

use super::session::Session;
use crate::rpc::{ListedHtlc, PeerChannel};
use mux_proto::routerrpc::{ForwardFailEvent, htlc_event::Event};
use muxd_lightning::htlc::HtlcId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

/// The bounds of the polling interval. It is a quarter of the time waited so far, because a peer may never respond.
const INTERVAL_MIN: Duration = Duration::from_millis(25);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AwaitedChanges {
    /// The channels that a client has seen as inactive only because they were not re-established yet.
    reconnects: BTreeSet<u64>,
    /// The incoming HTLCs of failing forwards, each with its outgoing channel.
    failures: BTreeMap<HtlcId, u64>,
}

impl AwaitedChanges {
    fn channels(&self) -> BTreeSet<u64> {
        self.failures.keys().map(|htlc| htlc.chan_id).chain(self.reconnects.iter().copied()).collect()
    }

    /// Returns the changes that a later list shows.
    fn shown_in(mut self, channels: &BTreeMap<u64, PeerChannel>) -> Self {
        self.reconnects.retain(|id| !channels.get(id).is_some_and(PeerChannel::is_reconnecting));
        let listed = |htlc: &HtlcId| channels.get(&htlc.chan_id)?.incoming(htlc.htlc_id);
        self.failures.retain(|htlc, _| !listed(htlc).is_some_and(ListedHtlc::is_unanswered));
        self
    }
}

impl Session {
    /// Reports a forward's failure once CLN has failed its incoming HTLC.
    pub(super) fn watch_failure(&self, htlc: HtlcId, outgoing: u64) {
        self.awaited.lock().failures.insert(htlc, outgoing);
        self.needs_polling.notify_one();
    }

    /// Returns the forwards whose failure is not reported yet.
    pub(super) fn failing_forwards(&self) -> BTreeSet<HtlcId> {
        self.awaited.lock().failures.keys().copied().collect()
    }

    /// Starts polling the channels of this list that are about to become active.
    pub(super) fn watch_reconnects(&self, channels: &BTreeMap<u64, PeerChannel>) {
        for (id, _) in channels.iter().filter(|(_, channel)| channel.is_reconnecting()) {
            if self.awaited.lock().reconnects.insert(*id) {
                self.needs_polling.notify_one();
            }
        }
    }

    pub(super) async fn keep_polling(&self) -> Result<!, Status> {
        loop {
            self.needs_polling.notified().await;
            let (mut since, mut took) = (Instant::now(), Duration::ZERO);
            while !self.awaited.lock().channels().is_empty() {
                // CLN handles calls and HTLCs in one thread.
                sleep(INTERVAL_MIN.max(took.saturating_mul(4))).await;
                let backoff = (since.elapsed() / 4).min(INTERVAL_MAX).saturating_sub(INTERVAL_MIN);
                if timeout(backoff, self.needs_polling.notified()).await.is_ok() {
                    since = Instant::now();
                }
                let started = Instant::now();
                self.poll().await?;
                took = started.elapsed();
            }
        }
    }

    async fn poll(&self) -> Result<(), Status> {
        let awaited = self.awaited.lock().clone();
        let channels = self.list_peers_of(&awaited.channels()).await?;
        let AwaitedChanges { reconnects, failures } = awaited.shown_in(&channels);
        for (htlc, outgoing) in failures {
            self.awaited.lock().failures.remove(&htlc);
            self.publish(htlc, outgoing, Event::ForwardFailEvent(ForwardFailEvent {}));
        }
        if !reconnects.is_empty() {
            self.awaited.lock().reconnects.retain(|id| !reconnects.contains(id));
            self.channels_changed();
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forward_is_reported_as_failed_only_after_its_incoming_htlc_has_failed() {
        let failures = |ids: &[u64]| AwaitedChanges {
            failures: ids.iter().map(|id| (HtlcId { chan_id: 1, htlc_id: *id }, 2)).collect(),
            ..AwaitedChanges::default()
        };
        let channel = PeerChannel::with_htlcs("in", &["RCVD_ADD_ACK_REVOCATION", "SENT_REMOVE_HTLC"]);
        assert_eq!(failures(&[0, 1, 2]).shown_in(&[(1, channel)].into()), failures(&[1, 2]));
    }
}
