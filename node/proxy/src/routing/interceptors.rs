//! Passes a forward through the interceptors in configuration order.

use super::{
    ClientId, ClientRole, HeldHtlc, HtlcRouter, HtlcStage, InterceptorChainProgress, RouterOutput, WaitPolicy,
};
use mux_machine::mutant::{Mutant, planted};
use muxd_front_node::guarded_resume;
use muxd_lightning::htlc::{HtlcAction, HtlcChanges, HtlcId, Resolution};
use std::sync::Arc;
use std::time::Duration;

impl HtlcRouter {
    pub(super) fn serve_interceptor(&mut self, now: Duration, client: ClientId, place: usize) {
        let mut turns = Vec::new();
        for (key, htlc) in &self.htlcs {
            match &htlc.stage {
                // Deliver an on-chain HTLC to every interceptor, because any of them may have the preimage.
                _ if htlc.is_on_chain => {
                    self.outputs.push(RouterOutput::Deliver(client, Arc::clone(&htlc.request)));
                }
                HtlcStage::Interceptors(InterceptorChainProgress { at, asked: None, .. }) if *at == place => {
                    turns.push(*key)
                }
                _ => {}
            }
        }
        for key in turns {
            self.ask_next(now, key);
        }
    }

    /// Returns the HTLCs that this interceptor has not answered yet.
    pub(super) fn asked_of(&self, client: ClientId) -> Vec<HtlcId> {
        let has = |htlc: &HeldHtlc| match &htlc.stage {
            HtlcStage::Interceptors(InterceptorChainProgress { asked: Some((asked, _)), .. }) => {
                *asked == client
            }
            _ => false,
        };
        self.htlcs.iter().filter(|(_, htlc)| has(htlc)).map(|(key, _)| *key).collect()
    }

    pub(super) fn connected_interceptors(&self) -> Vec<ClientId> {
        let interceptors = self.clients.iter().filter(|(_, role)| matches!(role, ClientRole::Interceptor(_)));
        interceptors.map(|(client, _)| *client).collect()
    }

    /// Routes an HTLC that is not for the virtual node. A possible replay first waits for LND's channel list.
    pub(super) fn pass_to_interceptors(&mut self, now: Duration, key: HtlcId) {
        let Some(htlc) = self.htlcs.get_mut(&key) else { return };
        (htlc.stage, htlc.since) = (HtlcStage::Unverified, now);
        if htlc.is_on_chain || self.is_new(key) {
            self.start_chain(now, key);
        }
    }

    pub(super) fn start_chain(&mut self, now: Duration, key: HtlcId) {
        let may_be_replay = !self.is_new(key);
        let Some(htlc) = self.htlcs.get_mut(&key) else { return };
        htlc.stage = HtlcStage::Interceptors(InterceptorChainProgress {
            at: 0,
            asked: None,
            may_be_replay,
            changes: HtlcChanges::default(),
        });
        self.ask_next(now, key);
    }

    /// Delivers an HTLC to the current interceptor, or resumes it if no interceptor is left.
    pub(super) fn ask_next(&mut self, now: Duration, key: HtlcId) {
        let is_late = self.htlcs.get(&key).is_some_and(|htlc| self.is_late(htlc));
        let Some(htlc) = self.htlcs.get_mut(&key) else { return };
        let HtlcStage::Interceptors(chain) = &mut htlc.stage else { return };
        if htlc.is_on_chain {
            return;
        }
        chain.asked = None;
        while let Some(policy) = self.interceptors.get(chain.at) {
            let role = ClientRole::Interceptor(chain.at);
            let client = self.clients.iter().find(|(_, other)| **other == role).map(|(client, _)| *client);
            match (client, policy) {
                (Some(client), _) => {
                    chain.asked = Some((client, now));
                    self.outputs.push(RouterOutput::Deliver(client, chain.changes.applied_to(&htlc.request)));
                    return;
                }
                (None, WaitPolicy::Required) => return,
                (None, WaitPolicy::Optional(_)) => chain.at = chain.at.saturating_add(1),
            }
        }
        let changes = std::mem::take(&mut chain.changes);
        if chain.may_be_replay {
            self.resume_replay(key);
        } else if !is_late {
            self.forward(now, key, changes);
        }
    }

    /// Advances an HTLC past the current interceptor, and merges that interceptor's changes.
    pub(super) fn advance(&mut self, now: Duration, key: HtlcId, changes: HtlcChanges) {
        if let Some(HeldHtlc { stage: HtlcStage::Interceptors(chain), .. }) = self.htlcs.get_mut(&key) {
            chain.changes.merge(changes);
            chain.at = chain.at.saturating_add(1);
            self.ask_next(now, key);
        }
    }

    /// Sends LND a guarded resume for a possible replay. The interceptors' changes to the HTLC are discarded, because
    /// they could make LND forward it a second time.
    pub(super) fn resume_replay(&mut self, key: HtlcId) {
        let Some(htlc) = self.htlcs.get(&key) else { return };
        let action = if planted(Mutant::ProxyResumesReplay) {
            HtlcAction::Resume(HtlcChanges::default())
        } else {
            guarded_resume(&htlc.request)
        };
        self.end(key, Some(Resolution::new(key, action)));
    }
}
