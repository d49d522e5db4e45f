//! The protective force-close: collects decided HTLCs that do not become final off chain.
//!
//! An off-chain SETTLE does not make LND defend the HTLC. If the peer stays offline or stops signing, or LND no longer
//! replays the HTLC, the peer takes the money back. The link owner therefore has the channel force-closed, and settles the
//! HTLC when LND delivers it from the chain.

use super::{LinkCore, LinkOutput, MonotonicMs, PendingProposal};
use mux_raft::machine::command::{HTLCS_PER_ENTRY_MAX, ProposedHtlc};
use mux_raft::machine::model::{FinalState, Htlc, LND_INTERCEPT_DELTA, Verdict};
use mux_raft::machine::{Command, State};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::{BlockHeight, CircuitKey, LogTimeMs, Msat, PaymentHash, PaymentSecret, Preimage};
use muxd_front_node::deltas::{LND_BROADCAST_DELTA, RESCUE_MARGIN_MIN};
use std::collections::{BTreeMap, BTreeSet};

/// Grace period before a force-close, if the settle decision comes late and the peer is online to settle off chain.
const OFF_CHAIN_GRACE_MS: LogTimeMs = 10_000;

/// LND's default dust limit. A smaller HTLC has no on-chain output, so it can only be paid off chain, and a force-close
/// loses it. On a channel without anchors, the effective limit is higher by the fee of the claim.
const DUST_LIMIT: Msat = Msat(354_000);

/// The pause between two attempts to force-close a channel at the same block height.
const CLOSE_RETRY_MS: MonotonicMs = 10_000;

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
    attempts: BTreeMap<u64, CloseAttempt>,
    /// Whether the macaroon lacks the permission for `CloseChannel`.
    forbidden: bool,
}

/// The last attempt to close a channel. An attempt can have no effect without failing (LND may not list the channel), so
/// attempts are repeated until the HTLCs are on chain or final.
#[derive(Clone, Copy, Debug)]
struct CloseAttempt {
    height: BlockHeight,
    /// Time at which the attempt ended, or `None` while it is in flight.
    ended_at: Option<MonotonicMs>,
}

impl CloseAttempt {
    fn may_repeat(self, height: BlockHeight, now: MonotonicMs) -> bool {
        self.ended_at.is_some_and(|at| height > self.height || now >= at.saturating_add(CLOSE_RETRY_MS))
    }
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
        let Some(height) = state.height_for(&node).max(self.tip.map(|tip| tip.height)) else { return };
        let endangered: Vec<_> =
            state.unresolved_htlcs(&node).filter(|htlc| self.is_endangered(htlc, height, state)).collect();
        // `endangered` is sorted by circuit key.
        self.rescue.alarmed.retain(|key, _| endangered.binary_search_by(|htlc| htlc.key.cmp(key)).is_ok());
        self.rescue.attempts.retain(|_, attempt| !attempt.may_repeat(height, now));
        let mut to_close: BTreeMap<u64, Vec<EndangeredHtlc>> = BTreeMap::new();
        for htlc in endangered {
            let Htlc { key, hash, incoming_expiry, .. } = *htlc;
            let remedy = self.remedy_for(htlc);
            if !self.rescue.is_catching_up && self.rescue.alarmed.insert(key, height) != Some(height) {
                self.outputs.push_back(LinkOutput::Alarm { key, hash, incoming_expiry, height, remedy });
            }
            if remedy == RescueRemedy::Close
                && !self.rescue.attempts.contains_key(&key.chan_id)
                && let Some(invoice) = state.invoice(&hash)
            {
                let (secret, preimage) = (invoice.secret.clone(), invoice.preimage.clone());
                let htlc = EndangeredHtlc { htlc_id: key.htlc_id, hash, secret, preimage };
                to_close.entry(key.chan_id).or_default().push(htlc);
            }
        }
        for (chan_id, htlcs) in to_close {
            self.rescue.attempts.insert(chan_id, CloseAttempt { height, ended_at: None });
            self.outputs.push_back(LinkOutput::ForceClose { chan_id, htlcs });
        }
    }

    fn is_endangered(&self, htlc: &Htlc, height: BlockHeight, state: &State) -> bool {
        let margin = self.config.rescue_margin.max(RESCUE_MARGIN_MIN);
        let margin = if planted(Mutant::ClosesTooLate) { 4 } else { margin };
        let blocks_left = htlc.incoming_expiry.saturating_sub(height);
        if htlc.verdict != Some(Verdict::Settle) || blocks_left > LND_BROADCAST_DELTA.saturating_add(margin) {
            return false;
        }
        if htlc.final_state == FinalState::Unconfirmed && (htlc.on_chain || blocks_left == 0) {
            // The HTLC is on chain or expired, so a force-close cannot help; a separate alarm covers it. Other
            // UNCONFIRMED HTLCs stay endangered: their channel may still be open if the front node was removed and
            // added again, and `ListChannels` cannot rule that out, because it omits borked channels.
            return false;
        }
        if htlc.on_chain {
            // Once the HTLC has expired, an operator can no longer help LND to claim it on chain.
            return blocks_left > 0;
        }
        let is_connected = self.active_channels.as_ref().is_some_and(|all| all.contains(&htlc.key.chan_id));
        let decided_at_ms = state.invoice(&htlc.hash).map_or(0, |invoice| invoice.decided_at_ms);
        // Without a quorum, log time stalls and the decision would look recent forever.
        let is_recent = self.quorum && state.time_ms().saturating_sub(decided_at_ms) < OFF_CHAIN_GRACE_MS;
        !(is_connected && is_recent && blocks_left > LND_INTERCEPT_DELTA)
    }

    fn log_holds_on_chain(&mut self, state: &State) {
        if self.session().is_none() {
            return;
        }
        let logged = std::mem::take(&mut self.rescue.held_on_chain);
        let is_held_on_chain =
            |htlc: &&Htlc| htlc.on_chain && htlc.verdict.is_none() && state.is_committed(&htlc.hash);
        for htlc in state.unresolved_htlcs(&self.config.node).filter(is_held_on_chain) {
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
        self.rescue.unreported.retain(|key, _| state.htlc(key).is_some_and(is_unreported));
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
        if let Some(attempt) = self.rescue.attempts.get_mut(&chan_id) {
            attempt.ended_at = Some(now);
        }
    }

    /// Records whether the macaroon permits closing channels, and returns whether that changed. The initial assumption
    /// is that it does.
    pub(crate) fn closing_permitted(&mut self, permitted: bool) -> bool {
        std::mem::replace(&mut self.rescue.forbidden, !permitted) == permitted
    }
}
