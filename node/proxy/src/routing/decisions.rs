//! Finishes the cluster's decided settles without a replica, and remembers the HTLCs that the proxy has failed back.
//!
//! A decision is kept until LND no longer has its HTLC. It never changes, so it beats every later response.

use super::{HeldHtlc, HtlcId, HtlcRouter, HtlcStage, SharedRequest};
use mux_machine::mutant::{Mutant, planted};
use mux_machine::types::Preimage;
use mux_proto::mux::proxy::v1::Decision;
use muxd_front_node::ChannelSnapshot;
use muxd_front_node::rescue::{CloseAttempts, CloseFindings, Danger, PendingSettle};
use muxd_lightning::htlc::{HtlcAction, Resolution};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long after its expiry a decision is kept. A claim can win until the peer has spent the output.
const KEPT_BLOCKS: u32 = 144;

/// How long HTLCs wait for the journal's decisions. A sick disk must not stop payments.
const LOAD_WAIT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Decisions {
    /// Whether there is a journal. Without one, the proxy keeps no decisions.
    pub(super) is_enabled: bool,
    kept: BTreeMap<HtlcId, KeptDecision>,
    /// While the journal is being read, the HTLCs that no replica may see yet.
    pub(super) withheld: Option<BTreeSet<HtlcId>>,
    attempts: CloseAttempts,
    /// The start of LND's stream, after which a peer needs a moment to reconnect.
    stream_since: Duration,
    /// The responses that must wait for the journal, each with a decision that is not in it yet.
    responses: Vec<(Option<Decision>, Resolution)>,
}

#[derive(Debug)]
struct KeptDecision {
    record: Decision,
    /// `None` for an HTLC that the proxy has failed back.
    preimage: Option<Preimage>,
    since: Duration,
    /// Since when a channel list is needed to show whether the HTLC is still pending.
    needs_list_since: Option<Duration>,
    is_on_chain: bool,
}

pub(crate) const fn id_of(decision: &Decision) -> HtlcId {
    HtlcId { chan_id: decision.chan_id, htlc_id: decision.htlc_id }
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl Decisions {
    /// Returns the key and the preimage if this HTLC is to be settled. After a restart, LND can report an on-chain HTLC
    /// without its channel.
    fn settle_of(&self, key: HtlcId, htlc: &HeldHtlc) -> Option<(HtlcId, Preimage)> {
        let lacks_channel = htlc.is_on_chain && key.chan_id == 0;
        let mut candidates = if lacks_channel { self.kept.range(..) } else { self.kept.range(key..=key) };
        candidates.find_map(|(id, kept)| {
            let preimage = kept.preimage.as_ref().filter(|_| id.htlc_id == key.htlc_id)?;
            (preimage.payment_hash().0[..] == htlc.request.payment_hash).then(|| (*id, preimage.clone()))
        })
    }

    pub(super) fn need_list(&self) -> bool {
        self.kept.values().any(|kept| kept.needs_list_since.is_some())
    }

    /// Drops the expired decisions, and has the others checked, in case LND's event for one was missed.
    pub(super) fn block(&mut self, height: u32) {
        self.kept.retain(|_, kept| height < kept.record.expiry.saturating_add(KEPT_BLOCKS));
        for kept in self.kept.values_mut() {
            kept.needs_list_since.get_or_insert(kept.since);
        }
    }
}

impl HtlcRouter {
    pub(crate) const fn enable_decisions(&mut self) {
        self.decisions.is_enabled = true;
    }

    /// Shows the replicas no HTLC until [`Self::loaded`], because the journal may have its decision.
    pub(crate) fn await_journal(&mut self) {
        self.decisions.withheld = Some(BTreeSet::new());
    }

    pub(crate) fn loaded(&mut self, now: Duration, records: Vec<Decision>) {
        for record in records {
            self.keep(now, record, true);
        }
        for key in self.decisions.withheld.take().unwrap_or_default() {
            self.served().into_iter().for_each(|replica| self.show(replica, key));
        }
    }

    pub(super) fn limit_journal_wait(&mut self, now: Duration) {
        let is_late = |key| self.htlcs.get(key).is_some_and(|htlc: &HeldHtlc| now >= htlc.since + LOAD_WAIT);
        if self.decisions.withheld.iter().flatten().any(is_late) {
            self.loaded(now, Vec::new());
        }
    }

    pub(crate) const fn stream_began(&mut self, now: Duration) {
        self.decisions.stream_since = now;
    }

    /// Keeps a decision, and returns whether it is news. A settle replaces the proxy's own failure, which LND may have lost.
    /// `may_be_over` has it compared with a channel list.
    pub(crate) fn keep(&mut self, now: Duration, record: Decision, may_be_over: bool) -> bool {
        let (key, preimage) = (id_of(&record), record.preimage.as_ref().try_into().ok().map(Preimage));
        if let Some(kept) =
            self.decisions.kept.get_mut(&key).filter(|kept| kept.preimage.is_some() || preimage.is_none())
        {
            // The margin or `links.rescue` may have changed.
            return preimage.is_some()
                && std::mem::replace(&mut kept.record.close_height, record.close_height)
                    != record.close_height;
        }
        let needs_list_since = may_be_over.then_some(now);
        self.decisions
            .kept
            .insert(key, KeptDecision { record, preimage, since: now, needs_list_since, is_on_chain: false });
        self.finish_decided(now, key);
        true
    }

    /// Forgets the decision for an HTLC that is final.
    pub(crate) fn forget(&mut self, key: HtlcId) {
        self.decisions.kept.remove(&key);
    }

    pub(crate) fn kept_decisions(&self) -> impl Iterator<Item = &Decision> {
        self.decisions.kept.values().map(|kept| &kept.record)
    }

    pub(crate) fn is_settled_on_chain(&self, key: HtlcId) -> bool {
        self.decisions.kept.get(&key).is_some_and(|kept| kept.is_on_chain)
    }

    pub(crate) fn take_durable_responses(&mut self) -> Vec<(Option<Decision>, Resolution)> {
        std::mem::take(&mut self.decisions.responses)
    }

    pub(super) fn is_decided(&self, key: HtlcId) -> bool {
        self.htlcs.get(&key).is_some_and(|htlc| self.decisions.settle_of(key, htlc).is_some())
    }

    /// Marks the replay of an HTLC whose FAIL may still reach the peer, so that the cluster does not count it.
    pub(super) fn marked(&self, key: HtlcId, mut request: SharedRequest) -> SharedRequest {
        if self.decisions.kept.get(&key).is_some_and(|kept| kept.preimage.is_none())
            && !planted(Mutant::ProxyForgetsFailure)
        {
            SharedRequest::make_mut(&mut request).was_failed_back = true;
        }
        request
    }

    /// Fails an HTLC back once the journal has that fact.
    pub(super) fn fail_durably(&mut self, now: Duration, key: HtlcId, expiry: u32) {
        let record = Decision { chan_id: key.chan_id, htlc_id: key.htlc_id, expiry, ..Decision::default() };
        self.keep(now, record.clone(), false);
        self.decisions.responses.push((Some(record), Resolution::new(key, HtlcAction::Fail(None))));
    }

    /// Settles a held HTLC that has a decision. A replay may be stale, so it waits until LND lists it as pending.
    pub(super) fn finish_decided(&mut self, now: Duration, key: HtlcId) {
        if self.htlcs.get(&key).is_some_and(|htlc| htlc.is_on_chain || self.is_new(key)) {
            self.settle_decided(key);
        } else if self.htlcs.contains_key(&key) {
            self.decisions.kept.get_mut(&key).into_iter().for_each(|kept| kept.needs_list_since = Some(now));
        }
    }

    fn settle_decided(&mut self, key: HtlcId) {
        let Some(htlc) = self.htlcs.get(&key).filter(|htlc| matches!(htlc.stage, HtlcStage::Cluster { .. }))
        else {
            return;
        };
        let Some((id, preimage)) =
            self.decisions.settle_of(key, htlc).filter(|_| !planted(Mutant::ProxyKeepsNoDecision))
        else {
            return;
        };
        self.decisions.kept.get_mut(&id).into_iter().for_each(|kept| kept.is_on_chain |= htlc.is_on_chain);
        self.decisions.responses.push((None, Resolution::new(key, HtlcAction::Settle(preimage))));
        self.end(key, None);
    }

    /// Compares the decisions with a channel list that was requested at `asked`. A closing channel is not listed.
    pub(super) fn check_decisions(&mut self, asked: Duration, listing: &ChannelSnapshot) {
        let mut pending = Vec::new();
        self.decisions.kept.retain(|key, kept| {
            if kept.needs_list_since.take_if(|since| *since <= asked).is_some() && listing.contains(key) {
                pending.push(*key);
            }
            let commitment = listing.commitments.get(&key.chan_id).filter(|_| kept.since <= asked);
            listing.contains(key)
                || commitment.is_none_or(|commitment| commitment.incoming.contains(&key.htlc_id))
        });
        pending.into_iter().for_each(|key| self.settle_decided(key));
    }

    /// Returns the channels to force-close now, each with the indexes and preimages of its endangered HTLCs.
    pub(crate) fn begin_closes(&mut self, now: Duration) -> BTreeMap<u64, Vec<(u64, Option<Preimage>)>> {
        let Decisions { kept, attempts, stream_since, .. } = &mut self.decisions;
        let is_due = |(_, kept): &(&HtlcId, &KeptDecision)| {
            let Decision { close_height, expiry, .. } = kept.record;
            let settle = PendingSettle {
                close_height: (close_height > 0).then_some(close_height),
                expiry,
                is_on_chain: kept.is_on_chain,
                is_unconfirmed: false,
                waited_ms: Some(ms(now.saturating_sub(kept.since.max(*stream_since)))),
            };
            settle.danger(self.height) == Danger::NeedsClose
        };
        let due = kept.iter().filter(|_| !self.backend.closes_for_settled).filter(is_due);
        attempts.begin(
            due.map(|(key, kept)| (key.chan_id, (key.htlc_id, kept.preimage.clone()))),
            self.height,
            ms(now),
        )
    }

    /// Records the end of a force-close, and what it found.
    pub(crate) fn end_close(&mut self, now: Duration, chan_id: u64, found: &CloseFindings) {
        self.decisions.attempts.end(chan_id, ms(now));
        found.resolved.iter().for_each(|htlc_id| self.forget(HtlcId { chan_id, htlc_id: *htlc_id }));
        let of_channel = HtlcId { chan_id, htlc_id: 0 }..=HtlcId { chan_id, htlc_id: u64::MAX };
        self.decisions.kept.range_mut(of_channel).for_each(|(_, kept)| kept.is_on_chain |= found.is_on_chain);
    }
}
