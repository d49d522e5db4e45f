//! Proposes validated HTLCs to the Raft log in batches, and handles the state machine's replies.

use super::intercepted::LOOK_AGAIN_MS;
use super::session::is_channel_known;
use super::stream::HtlcStage;
use super::{HtlcId, LinkCore, MonotonicMs, PendingProposal, REJECTED_RETRY_MS};
use mux_raft::machine::command::{HTLCS_PER_ENTRY_MAX, ProposedHtlc};
use mux_raft::machine::model::Htlc;
use mux_raft::machine::model::parts::{PayerNotes, RECORD_BYTES_PER_ENTRY_MAX};
use mux_raft::machine::model::reply::HtlcReply;
use mux_raft::machine::{Command, Reply, State};
use mux_raft::types::{CircuitKey, Msat};
use muxd_lightning::htlc::HtlcRequest;
use muxd_lightning::screen::is_on_chain;

/// Maximum number of `OfferHtlcs` proposals in flight. Several can be in flight safely, because they are idempotent and
/// may commit in any order. An HTLC's resolution is proposed only after its `OfferHtlcs` proposal completes.
pub(super) const HTLC_BATCHES_MAX: usize = 4;

/// Maximum number of HTLCs in all `OfferHtlcs` proposals in flight.
pub(super) const HTLCS_IN_FLIGHT_MAX: usize = HTLC_BATCHES_MAX * HTLCS_PER_ENTRY_MAX;

impl LinkCore {
    pub(super) fn pump_htlcs(&mut self, state: &State, now: MonotonicMs) {
        while self.htlc_batches() < HTLC_BATCHES_MAX {
            if !self.may_propose_htlcs(state) {
                return;
            }
            let (id, node) = (self.fresh_id(), self.config.node);
            let can_judge = state.sets().can_judge(&node);
            let (reported, active) = (self.reported_inactive(state), self.active_channels.as_ref());
            let Some(stream) = &mut self.stream else { return };
            let Some(up) = stream.up else { return };
            let (mut batch, mut spans) = (Vec::new(), Vec::new());
            let (mut later, mut records) = (Vec::new(), Vec::<PayerNotes>::new());
            while batch.len() < HTLCS_PER_ENTRY_MAX {
                let Some(htlc) = stream.queue.pop_front() else { break };
                let Some(entry) = stream.outstanding.get_mut(&htlc) else { continue };
                if entry.stage != HtlcStage::Queued {
                    continue;
                }
                let Some(proposal) = entry.proposal.as_deref() else { continue };
                // An HTLC on an inactive channel also waits until a link report has recorded the channel as inactive
                // (`is_channel_known` below). Otherwise the cluster could settle as if the channel were active.
                let waits = now < entry.retry_at || stream.unverified.contains_key(&htlc);
                // Without a usable block height, the state machine would reject the HTLC, and it would be retried in a
                // loop.
                let key = CircuitKey { node, chan_id: htlc.chan_id, htlc_id: htlc.htlc_id };
                let lacks_height = !can_judge && !entry.on_chain && state.receiving.htlc(&key).is_none();
                if waits || lacks_height || !is_channel_known(active, reported, htlc.chan_id) {
                    later.push(htlc);
                    continue;
                }
                let record_bytes: usize = records.iter().chain([&entry.records]).map(PayerNotes::size).sum();
                if record_bytes > RECORD_BYTES_PER_ENTRY_MAX {
                    later.push(htlc);
                    break;
                }
                batch.push((htlc, proposal.clone()));
                records.push(entry.records.clone());
                if !entry.span.is_disabled() {
                    spans.push(entry.span.clone());
                }
                entry.stage = HtlcStage::Proposed(id);
                entry.proposed = true;
            }
            for htlc in later.into_iter().rev() {
                stream.queue.push_front(htlc);
            }
            let number = stream.number;
            if batch.is_empty() {
                return;
            }
            let (htlcs, proposals) = batch.into_iter().unzip();
            let pending = PendingProposal::Htlcs { stream: number, htlcs };
            let command = Command::for_htlcs(node, up.session, proposals, records);
            self.propose_as(id, spans, pending, command);
        }
    }

    fn htlc_batches(&self) -> usize {
        self.proposals.values().filter(|pending| matches!(pending, PendingProposal::Htlcs { .. })).count()
    }

    /// Handles the state machine's reply to the `OfferHtlcs` proposal `id`, which was made from stream `number`.
    pub(super) fn htlcs_committed(
        &mut self,
        id: u64,
        number: u64,
        htlcs: &[HtlcId],
        reply: &Reply,
        state: &State,
        now: MonotonicMs,
    ) {
        let Some(stream) = self.stream.as_mut().filter(|stream| stream.number == number) else { return };
        let Reply::Offers(replies) = reply else {
            let reply =
                if let Reply::Rejected(why) = reply { why.to_string() } else { "unexpected".to_owned() };
            tracing::warn!(front_node = %self.config.node.short(), reply, "the state machine rejected a batch of intercepted HTLCs");
            self.requeue_htlcs(id, number, htlcs, false, now.saturating_add(REJECTED_RETRY_MS));
            return;
        };
        for (htlc, reply) in htlcs.iter().zip(replies) {
            let Some(entry) = stream.outstanding.get_mut(htlc) else { continue };
            if entry.stage != HtlcStage::Proposed(id) {
                continue;
            }
            match reply {
                HtlcReply::Held | HtlcReply::Decided(_) => entry.stage = HtlcStage::Held,
                HtlcReply::Stale => {
                    // After a restore, the state machine can defer an HTLC for as long as another one is undetermined.
                    let pause_ms =
                        (now.saturating_sub(entry.since) / 20).clamp(super::RETRY_MS, LOOK_AGAIN_MS);
                    entry.retry_at = now.saturating_add(pause_ms);
                    stream.enqueue(*htlc);
                }
            }
        }
        for htlc in htlcs {
            self.advance(*htlc, state, now);
        }
    }

    /// Requeues the HTLCs of a failed proposal. They are retried until they are decided or the stream ends.
    pub(super) fn requeue_htlcs(
        &mut self,
        id: u64,
        number: u64,
        htlcs: &[HtlcId],
        maybe: bool,
        retry_at: MonotonicMs,
    ) {
        if maybe {
            self.finals.may_commit_late(htlcs);
        }
        let Some(stream) = self.stream.as_mut().filter(|stream| stream.number == number) else { return };
        for htlc in htlcs.iter().rev() {
            let Some(entry) = stream.outstanding.get_mut(htlc) else { continue };
            if entry.stage == HtlcStage::Proposed(id) {
                entry.stage = HtlcStage::Queued;
                entry.retry_at = retry_at;
                stream.queue.push_front(*htlc);
            }
        }
    }

    /// Returns whether the HTLC is part of a proposal in flight.
    pub(super) fn is_being_proposed(&self, htlc: HtlcId) -> bool {
        self.proposals
            .values()
            .any(|pending| matches!(pending, PendingProposal::Htlcs { htlcs, .. } if htlcs.contains(&htlc)))
    }
}

/// Builds the `OfferHtlcs` item for a replayed HTLC from its record in the state, without validating it again.
pub(super) fn recorded_proposal(known: &Htlc, request: &HtlcRequest, state: &State) -> Option<ProposedHtlc> {
    let invoice = state.receiving.invoice(&known.hash)?;
    let set = state.receiving.sets_of(&known.hash).find(|set| set.parts.contains(&known.key))?;
    Some(ProposedHtlc {
        chan_id: known.key.chan_id,
        htlc_id: known.key.htlc_id,
        hash: known.hash,
        secret: invoice.secret.clone(),
        terms: invoice.terms,
        total_msat: set.total_msat,
        outgoing_amount_msat: known.outgoing_amount_msat,
        incoming_amount_msat: Msat(request.incoming_amount_msat),
        outgoing_expiry: request.outgoing_expiry,
        incoming_expiry: request.incoming_expiry,
        auto_fail_height: u32::try_from(request.auto_fail_height).unwrap_or(0),
        on_chain: is_on_chain(request.auto_fail_height, request.incoming_expiry),
    })
}
