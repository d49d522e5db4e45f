//! Raises the alarms for decided HTLCs that do not become final off chain, and starts [the force-close](muxd_front_node::rescue).
//! A proxy does the same from its own record, and the second attempt has no effect.

use super::{LinkCore, LinkOutput, MonotonicMs, PendingProposal};
use crate::link::RescueConfig;
use mux_raft::machine::command::{HTLCS_PER_ENTRY_MAX, ProposedHtlc};
use mux_raft::machine::model::{FinalState, Htlc, Verdict};
use mux_raft::machine::{Command, State};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::{BlockHeight, CircuitKey, PaymentHash, PaymentSecret, Preimage};
use muxd_front_node::rescue::{self, CloseAttempts, DUST_LIMIT, Danger, PendingSettle};
use std::collections::{BTreeMap, BTreeSet};

/// The pause between two proposals that report the same on-chain HTLCs.
const REPORT_RETRY_MS: MonotonicMs = 1_000;

/// The alarms and force-close attempts of one link.
#[derive(Debug, Default)]
pub(super) struct RescueState {
    alarmed: BTreeMap<CircuitKey, BlockHeight>,
    /// Whether the applied state may show HTLCs that have long been final.
    is_catching_up: bool,
    /// Undecided on-chain HTLCs for which a log message has already been written.
    held_on_chain: BTreeSet<CircuitKey>,
    /// HTLCs that were settled on chain but are not yet recorded as on-chain in the Raft log. They are kept here
    /// because LND does not deliver them again.
    unreported: BTreeMap<CircuitKey, ProposedHtlc>,
    report_at: MonotonicMs,
    attempts: CloseAttempts,
    /// Whether the macaroon lacks the permission for `CloseChannel`.
    forbidden: bool,
}

/// A decided HTLC that needs a force-close, with the data needed to obtain its preimage.
#[derive(Debug)]
pub(crate) struct EndangeredHtlc {
    pub(crate) htlc_id: u64,
    pub(crate) hash: PaymentHash,
    pub(crate) secret: PaymentSecret,
    pub(crate) preimage: Option<Preimage>,
}

/// The action that can still collect an endangered HTLC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RescueRemedy {
    /// Only the peer can settle the HTLC: it is dust, so a force-close would lose it.
    Peer,
    /// LND must claim the HTLC, which is already on chain.
    Claim,
    /// This replica force-closes the channel.
    Close,
    /// The link owner, which is another replica, force-closes the channel if its macaroon permits it.
    Owner,
    /// An operator must force-close the channel, because `links.rescue` is off or the macaroon does not permit it.
    Operator,
    /// Core Lightning force-closes the channel and claims the HTLC by itself.
    Node,
}

impl RescueRemedy {
    /// Returns the advice that ends the alarm message.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::Peer => {
                "the HTLC is dust, so a force-close would lose it; get the peer to reconnect and settle it off chain"
            }
            Self::Claim => {
                "LND must claim it on chain before it expires: check that its wallet can pay the fee, and restart LND \
                 if the HTLC is unspent and `lncli wallet pendingsweeps` does not list it"
            }
            Self::Close => {
                "this replica is force-closing the channel so that LND can claim the HTLC on chain"
            }
            Self::Owner => "the link owner force-closes the channel if its macaroon permits it",
            Self::Operator => "force-close its channel",
            Self::Node => {
                "Core Lightning force-closes the channel and claims the HTLC by itself: check that it runs, and that \
                 its wallet can pay the fee"
            }
        }
    }
}

impl LinkCore {
    /// Delays the alarms, but no force-close, while this replica catches up with the Raft log.
    pub(crate) fn set_catching_up(&mut self, is_catching_up: bool) {
        self.rescue.is_catching_up = is_catching_up;
    }

    /// Raises an alarm for each endangered HTLC, once per block, and force-closes its channel if that can collect it.
    pub(super) fn check_rescue(&mut self, state: &State, now: MonotonicMs) {
        self.log_holds_on_chain(state);
        self.report_on_chain(state, now);
        let node = self.config.node;
        // Also consider the node's own tip: LND fails replayed HTLCs based on its own block height, and the height in
        // the Raft log does not advance without a quorum.
        let Some(height) = state.nodes().height_for(&node).max(self.tip.map(|tip| tip.height)) else {
            return;
        };
        let endangered: Vec<_> = state
            .receiving
            .unresolved_htlcs(&node)
            .filter(|htlc| self.is_endangered(htlc, height, state))
            .collect();
        // `endangered` is sorted by circuit key.
        self.rescue.alarmed.retain(|key, _| endangered.binary_search_by(|htlc| htlc.key.cmp(key)).is_ok());
        let mut to_close = Vec::new();
        for htlc in endangered {
            let Htlc { key, hash, incoming_expiry, .. } = *htlc;
            let remedy = self.remedy_for(htlc);
            if !self.rescue.is_catching_up && self.rescue.alarmed.insert(key, height) != Some(height) {
                self.outputs.push_back(LinkOutput::Alarm { key, hash, incoming_expiry, height, remedy });
            }
            if remedy == RescueRemedy::Close
                && let Some(invoice) = state.receiving.invoice(&hash)
            {
                let (secret, preimage) = (invoice.secret.clone(), invoice.preimage.clone());
                let htlc = EndangeredHtlc { htlc_id: key.htlc_id, hash, secret, preimage };
                to_close.push((key.chan_id, htlc));
            }
        }
        for (chan_id, htlcs) in self.rescue.attempts.begin(to_close, height, now) {
            self.outputs.push_back(LinkOutput::ForceClose { chan_id, htlcs });
        }
    }

    fn is_endangered(&self, htlc: &Htlc, height: BlockHeight, state: &State) -> bool {
        if htlc.verdict != Some(Verdict::Settle) {
            return false;
        }
        let margin = RescueConfig::margin(self.config.rescue_margin, state, &htlc.key);
        let is_connected = self.active_channels.as_ref().is_some_and(|all| all.contains(&htlc.key.chan_id));
        let decided_at_ms = state.receiving.invoice(&htlc.hash).map_or(0, |invoice| invoice.decided_at_ms);
        let settle = PendingSettle {
            close_height: Some(rescue::close_height(htlc.incoming_expiry, margin)),
            expiry: htlc.incoming_expiry,
            is_on_chain: htlc.on_chain,
            is_unconfirmed: htlc.final_state == FinalState::Unconfirmed,
            // Without a quorum, log time stalls and the decision would look recent forever.
            waited_ms: (is_connected && self.quorum).then(|| state.time_ms().saturating_sub(decided_at_ms)),
        };
        settle.danger(height) != Danger::None
    }

    fn log_holds_on_chain(&mut self, state: &State) {
        if self.session().is_none() {
            return;
        }
        let logged = std::mem::take(&mut self.rescue.held_on_chain);
        let is_held_on_chain =
            |htlc: &&Htlc| htlc.on_chain && htlc.verdict.is_none() && state.sets().is_committed(&htlc.hash);
        for htlc in state.receiving.unresolved_htlcs(&self.config.node).filter(is_held_on_chain) {
            self.rescue.held_on_chain.insert(htlc.key);
            if !logged.contains(&htlc.key) {
                tracing::warn!(
                    circuit_key = %htlc.key, payment_hash = %htlc.hash,
                    "a part of an accepted hold invoice is on chain: LND will claim the HTLC on chain if the invoice is settled"
                );
            }
        }
    }

    fn remedy_for(&self, htlc: &Htlc) -> RescueRemedy {
        let is_owner = self.stream.as_ref().is_some_and(|stream| stream.up.is_some() || stream.degraded);
        if self.backend.closes_for_settled {
            RescueRemedy::Node
        } else if htlc.on_chain {
            RescueRemedy::Claim
        } else if htlc.incoming_amount_msat < DUST_LIMIT {
            RescueRemedy::Peer
        } else if !self.config.force_close {
            RescueRemedy::Operator
        } else if !is_owner && !planted(Mutant::AllClose) {
            // Only the stream's holder may close the channel, because it must settle the HTLC that LND then delivers
            // from the chain.
            RescueRemedy::Owner
        } else if self.rescue.forbidden {
            RescueRemedy::Operator
        } else {
            RescueRemedy::Close
        }
    }

    /// Records that a decided HTLC was settled on chain. Once the Raft log has that fact, the attempts to close the
    /// channel stop and the search for the spend starts.
    pub(super) fn settled_on_chain(
        &mut self,
        key: CircuitKey,
        proposal: ProposedHtlc,
        state: &State,
        now: MonotonicMs,
    ) {
        self.rescue.unreported.insert(key, proposal);
        self.report_on_chain(state, now);
    }

    /// Returns whether this stream has yet to record in the Raft log that the HTLC is on chain.
    pub(super) fn is_reporting_on_chain(&self, key: &CircuitKey) -> bool {
        self.stream.is_some() && self.rescue.unreported.contains_key(key)
    }

    fn report_on_chain(&mut self, state: &State, now: MonotonicMs) {
        let is_unreported = |htlc: &Htlc| !htlc.on_chain && !htlc.final_state.is_final();
        self.rescue.unreported.retain(|key, _| state.receiving.htlc(key).is_some_and(is_unreported));
        let Some(stream) = &self.stream else { return };
        let Some(up) = stream.up else { return };
        if self.rescue.unreported.is_empty() || !self.quorum || now < self.rescue.report_at {
            return;
        }
        self.rescue.report_at = now.saturating_add(REPORT_RETRY_MS);
        let pending = PendingProposal::Htlcs { stream: stream.number, htlcs: Vec::new() };
        let htlcs = self.rescue.unreported.values().take(HTLCS_PER_ENTRY_MAX).cloned().collect();
        let command = Command::OfferHtlcs { node: self.config.node, session: up.session, offers: htlcs };
        self.propose(pending, command);
    }

    /// Records the end of a force-close attempt, successful or not.
    pub(crate) fn force_close_ended(&mut self, chan_id: u64, now: MonotonicMs) {
        self.rescue.attempts.end(chan_id, now);
    }

    /// Records whether the macaroon permits closing channels, and returns whether that changed. The initial assumption
    /// is that it does.
    pub(crate) fn closing_permitted(&mut self, permitted: bool) -> bool {
        std::mem::replace(&mut self.rescue.forbidden, !permitted) == permitted
    }
}
