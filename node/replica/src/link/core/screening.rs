//! Starts the archive lookup and stateless validation of an intercepted HTLC, and handles the result.

use super::discounts::is_fee_waived;
use super::intercepted::LOOK_AGAIN_MS;
use super::stream::HtlcStage;
use super::{HtlcId, LinkCore, LinkOutput, MonotonicMs, ResponseAction};
use mux_raft::machine::State;
use mux_raft::machine::command::ProposedHtlc;
use mux_raft::machine::model::Verdict;
use mux_raft::machine::model::archive::ArchivedInvoice;
use mux_raft::machine::model::parts::{PayerNotes, RECORD_BYTES_PER_ENTRY_MAX};
use muxd_lightning::screen::{ScreenContext, Screened};
use std::sync::Arc;

/// The result of the archive lookup and stateless validation of an HTLC.
#[derive(Debug)]
pub(crate) enum ScreenResult {
    /// The HTLC paid a finished invoice, so its recorded decision applies.
    Archived(Box<ArchivedInvoice>),
    /// The HTLC is not in the archive, and was validated with this result. The records are the payer's.
    Screened(Screened, PayerNotes),
    /// The HTLC is for a hold invoice, which this front node cannot carry.
    Barred,
    /// The HTLC is valid, because its channel's inbound discount covers the missing part of the hint's fee.
    Discounted(Box<ProposedHtlc>, PayerNotes),
    /// The HTLC lacks a part of the hint's fee, and LND did not return its channel's policy in time.
    DiscountUnknown,
}

impl LinkCore {
    pub(super) fn screen(&mut self, htlc: HtlcId, state: &State, now: MonotonicMs) {
        let (number, key) = (self.fresh_id(), self.key(htlc));
        let Some(entry) = self.stream.as_mut().and_then(|stream| stream.outstanding.get_mut(&htlc)) else {
            return;
        };
        let front = state.cluster.front_node(&self.config.node);
        let policy = front.and_then(|front| front.policy_of(entry.request.outgoing_requested_chan_id));
        let Some(policy) = policy else {
            // The scid is in the virtual range, but this cluster never announced it for this node.
            self.not_ours(htlc, state, now);
            return;
        };
        // Validation needs the block height, and so does the failure message of a rejection.
        let height = state.nodes().height_for(&self.config.node);
        if height.is_none() && !entry.on_chain {
            entry.stage = HtlcStage::Waiting;
            return;
        }
        let context = ScreenContext { policy: *policy, height };
        let context = if is_fee_waived(&key, entry, state) { context.without_fee() } else { context };
        entry.stage = HtlcStage::Screening(number);
        let (request, span) = (Arc::clone(&entry.request), entry.span.clone());
        self.outputs.push_back(LinkOutput::Screen { number, htlc, request, context, span });
    }

    /// Handles a batch of validation results. HTLCs that were validated together are proposed together.
    pub(crate) fn screened(
        &mut self,
        done: Vec<(u64, HtlcId, ScreenResult)>,
        state: &State,
        now: MonotonicMs,
    ) {
        for (number, htlc, result) in done {
            self.judge(number, htlc, result, state, now);
        }
        self.pump(state, now);
    }

    fn judge(&mut self, number: u64, htlc: HtlcId, result: ScreenResult, state: &State, now: MonotonicMs) {
        // A replay of an HTLC that the state has is accepted work.
        let is_below_floor = !state.takes_new_work() && state.receiving.htlc(&self.key(htlc)).is_none();
        let Some(stream) = &mut self.stream else { return };
        let Some(entry) = stream.outstanding.get_mut(&htlc) else { return };
        if entry.stage != HtlcStage::Screening(number) {
            return;
        }
        if entry.is_gone && !matches!(result, ScreenResult::Archived(_)) {
            (entry.stage, entry.retry_at) = (HtlcStage::Held, now.saturating_add(LOOK_AGAIN_MS));
            return self.answer(htlc, ResponseAction::FailStale, state, now);
        }
        if is_below_floor && !matches!(result, ScreenResult::Archived(_)) {
            (entry.stage, entry.retry_at) = (HtlcStage::Held, now.saturating_add(LOOK_AGAIN_MS));
            return;
        }
        let is_discounted = matches!(result, ScreenResult::Discounted(..));
        let (screened, records) = match result {
            ScreenResult::Archived(archived) => return self.answer_archived(htlc, &archived, state, now),
            ScreenResult::Screened(screened, records) => (screened, records),
            ScreenResult::Discounted(proposal, records) => (Screened::Offer(proposal), records),
            ScreenResult::DiscountUnknown => {
                entry.stage = HtlcStage::DiscountUnknown;
                return self.advance(htlc, state, now);
            }
            ScreenResult::Barred if entry.on_chain => return self.forget(htlc),
            ScreenResult::Barred => {
                tracing::warn!(payment_hash = %entry.hash, "refusing a part of a hold invoice at a Core Lightning node");
                entry.stage = HtlcStage::Barred;
                return;
            }
        };
        match screened {
            Screened::Foreign | Screened::Silent => self.not_ours(htlc, state, now),
            Screened::Reject { failure, cause } => {
                entry.stage = HtlcStage::Rejected { failure, cause };
                self.advance(htlc, state, now);
            }
            Screened::Offer(proposal) => {
                entry.proposal = Some(Box::new(ProposedHtlc { on_chain: entry.on_chain, ..*proposal }));
                // The limit is only a safeguard, because an onion cannot hold that much.
                if records.size() <= RECORD_BYTES_PER_ENTRY_MAX {
                    entry.records = records;
                }
                if is_discounted {
                    entry.stage = HtlcStage::Discounted;
                    self.advance(htlc, state, now);
                } else {
                    self.admit(htlc, state);
                }
            }
        }
    }

    /// Responds to an HTLC that paid a finished invoice. The cluster's decision is final, but LND may not have applied
    /// it yet.
    fn answer_archived(&mut self, htlc: HtlcId, archived: &ArchivedInvoice, state: &State, now: MonotonicMs) {
        let key = self.key(htlc);
        let known = archived.htlcs.iter().find(|known| known.key == key);
        let undetermined = self.is_unverified(htlc);
        let Some(stream) = &mut self.stream else { return };
        let Some(entry) = stream.outstanding.get_mut(&htlc) else { return };
        if undetermined {
            // Check again later, when LND has confirmed whether the HTLC is pending.
            (entry.stage, entry.retry_at) = (HtlcStage::Held, now.saturating_add(LOOK_AGAIN_MS));
            return;
        }
        let invoice = &archived.invoice;
        if invoice.hash != entry.hash {
            tracing::error!(
                circuit_key = %key, payment_hash = %entry.hash, known_payment_hash = %invoice.hash,
                "ignoring an HTLC whose circuit key is recorded with a different payment hash"
            );
            return self.forget(htlc);
        }
        match known.and_then(|known| known.verdict) {
            Some(Verdict::Settle) => {
                let (secret, preimage) = (invoice.secret.clone(), invoice.preimage.clone());
                self.answer(
                    htlc,
                    ResponseAction::Settle { hash: invoice.hash, secret, preimage },
                    state,
                    now,
                );
            }
            // The archive holds only HTLCs that the cluster decided to settle. This record is unexpected, so do not
            // respond.
            Some(Verdict::Fail(_)) | None => {
                tracing::error!(circuit_key = %key, "ignoring an HTLC that is archived without a decision to settle");
            }
        }
    }

    fn not_ours(&mut self, htlc: HtlcId, state: &State, now: MonotonicMs) {
        let known = state.receiving.htlc(&self.key(htlc)).is_some();
        let Some(stream) = &mut self.stream else { return };
        let Some(entry) = stream.outstanding.get_mut(&htlc) else { return };
        let (request, is_first) = (Arc::clone(&entry.request), entry.is_first);
        if known || entry.proposed {
            // The HTLC is in the Raft log or may still get there, so wait for its decision.
            entry.stage = HtlcStage::Held;
        } else if entry.on_chain {
            // LND closes the interceptor stream if an on-chain HTLC is resumed, so send no response.
            self.forget(htlc);
        } else if let Some(unverified) = stream.unverified.get_mut(&htlc) {
            unverified.mark_as_forward(request);
            stream.outstanding.remove(&htlc);
        } else {
            self.answer(htlc, self.resume_action(htlc, is_first), state, now);
        }
    }
}
