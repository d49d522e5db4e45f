//! What holds for the router between any two events.

use super::{ClientId, ClientRole, HeldHtlc, HtlcRouter, HtlcStage, REVOKED_MAX};
use muxd_lightning::keys::is_virtual_scid;

impl HtlcRouter {
    /// Panics if an invariant is broken.
    pub(super) fn check_invariants(&self) {
        let is_alone = |at| self.clients_as(ClientRole::Interceptor(at)) <= 1;
        assert!((0..self.interceptors.len()).all(is_alone), "an interceptor has at most one stream");
        assert!(self.fenced.keys().all(|client| self.is_of_cluster(*client)), "only replicas are fenced");
        assert!(self.revoked.len() <= REVOKED_MAX, "the withdrawn HTLCs are bounded");
        for (key, htlc) in &self.htlcs {
            assert!(self.fits_stage(htlc), "{key:?} cannot be in the stage {:?}", htlc.stage);
            let is_failed_back = self.failed_back.contains_key(key) && !htlc.is_on_chain;
            assert!(!is_failed_back, "{key:?} was failed back, so no replica may get it");
        }
    }

    /// Returns whether an HTLC belongs in its stage, and does not wait for a client that will never answer.
    fn fits_stage(&self, htlc: &HeldHtlc) -> bool {
        match &htlc.stage {
            HtlcStage::Cluster { is_unseen } => {
                let is_ours = self.has_cluster && is_virtual_scid(htlc.request.outgoing_requested_chan_id);
                is_ours && !(*is_unseen && self.served().is_some() && self.decisions.withheld.is_none())
            }
            HtlcStage::Unverified | HtlcStage::Queued(_) => !htlc.is_on_chain,
            HtlcStage::Interceptors(chain) => {
                let current =
                    self.clients.iter().find(|(_, role)| **role == ClientRole::Interceptor(chain.at));
                // All interceptors have an on-chain HTLC at the same time.
                let expected = current.filter(|_| !htlc.is_on_chain).map(|(client, _)| *client);
                chain.asked.map(|(client, _)| client) == expected
            }
        }
    }

    pub(crate) fn client_ids(&self) -> impl Iterator<Item = &ClientId> {
        self.clients.keys()
    }

    pub(crate) fn held_htlcs(&self) -> usize {
        self.htlcs.len()
    }
}
