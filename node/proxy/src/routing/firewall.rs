//! Applies the firewall to new forwards, after the interceptors: an HTLC that one of them settles is not a forward.

use super::{HtlcId, HtlcRouter, HtlcStage};
use mux_machine::invariants::precondition;
use mux_machine::types::NodePubkey;
use muxd_firewall::{Decision, Firewall, ForwardRequest, Release};
use muxd_front_node::ForwardRefusal;
use muxd_lightning::htlc::{HtlcAction, HtlcChanges, Resolution};
use std::time::Duration;

impl HtlcRouter {
    pub(in super::super) const fn firewall(&self) -> &Firewall {
        &self.firewall
    }

    /// Calls the firewall, and then answers the queued forwards that it released.
    pub(in super::super) fn with_firewall<T>(
        &mut self,
        now: Duration,
        call: impl FnOnce(&mut Firewall) -> T,
    ) -> T {
        let result = call(&mut self.firewall);
        for release in self.firewall.take_releases() {
            self.release(now, release);
        }
        result
    }

    /// Resumes, queues or fails an HTLC that is certainly new.
    pub(super) fn forward(&mut self, now: Duration, key: HtlcId, changes: HtlcChanges) {
        precondition!(self.is_new(key), "{key:?} may be a replay, which LND would forward again");
        let Some(htlc) = self.htlcs.get_mut(&key) else { return };
        let request = &htlc.request;
        let forward = ForwardRequest {
            id: key,
            incoming_msat: request.incoming_amount_msat,
            outgoing_msat: if changes.out_amount_msat == 0 {
                request.outgoing_amount_msat
            } else {
                changes.out_amount_msat
            },
            outgoing_scid: request.outgoing_requested_chan_id,
            outgoing_node: NodePubkey::try_from(&*request.outgoing_requested_node_id).ok(),
        };
        match self.firewall.decide(now, forward) {
            Decision::Forward => self.end(key, Some(Resolution::new(key, HtlcAction::Resume(changes)))),
            Decision::Queue => htlc.stage = HtlcStage::Queued(changes),
            Decision::Refuse => self.reject(now, key),
        }
    }

    fn release(&mut self, now: Duration, Release { id: key, is_allowed }: Release) {
        let Some(htlc) = self.htlcs.get(&key).filter(|htlc| !self.is_late(htlc)) else { return };
        let HtlcStage::Queued(changes) = &htlc.stage else { return };
        if is_allowed {
            self.end(key, Some(Resolution::new(key, HtlcAction::Resume(changes.clone()))));
        } else {
            self.reject(now, key);
        }
    }

    /// Fails a forward back. On LND, a FAIL ends the stream for all clients if the channel is not in LND's graph, as happens
    /// while it opens or closes. If that is likely, a guarded resume makes LND fail the HTLC instead.
    fn reject(&mut self, now: Duration, key: HtlcId) {
        let can_fail = match self.backend.refusal {
            ForwardRefusal::Fail => true,
            ForwardRefusal::FailWhileActive => {
                self.firewall.is_active(key.chan_id)
                    && !self.failure_guard.is_channel_suspected(now, key.chan_id)
            }
        };
        if can_fail {
            self.refuse(now, key, Resolution::new(key, HtlcAction::Fail(None)));
        } else {
            self.resume_replay(key);
        }
    }
}
