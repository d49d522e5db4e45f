//! Derives the final resolution of each HTLC with a virtual scid. The ledger does no I/O.
//!
//! CLN does not record whether an HTLC was settled, and an answer does not prove it: CLN may crash before it reads the
//! answer, and fail the HTLC at its next start. Two facts together do:
//!
//! * An HTLC has ended when its channel no longer lists it.
//! * CLN records a coin movement for a settled HTLC in the transaction that ends it. The movement names the channel,
//!   the payment hash and the amount, but not the HTLC. Each movement therefore counts for one of the equal HTLCs:
//!   first for those that the proxy settled, and for a refused one only on chain.

use crate::rpc::{ListedHtlc, PeerChannel};
use mux_machine::types::PaymentHash;
use muxd_lightning::htlc::HtlcId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The first byte of a stored ledger. The encoding of the types below must never change within one format.
const FORMAT: u8 = 1;

/// The channel id and the index of an HTLC.
type Key = (u64, u64);

const fn key(id: HtlcId) -> Key {
    (id.chan_id, id.htlc_id)
}

const fn id((chan_id, htlc_id): Key) -> HtlcId {
    HtlcId { chan_id, htlc_id }
}

/// An HTLC's final resolution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Outcome {
    Failed,
    Settled,
    /// CLN's claim has confirmed.
    SettledOnChain,
    FailedOnChain,
}

impl Outcome {
    pub(super) const fn is_settled(self) -> bool {
        matches!(self, Self::Settled | Self::SettledOnChain)
    }

    pub(super) const fn is_off_chain(self) -> bool {
        matches!(self, Self::Settled | Self::Failed)
    }
}

/// What the proxy told CLN to do with an HTLC. Settled HTLCs sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum IntendedResolution {
    Settle,
    /// There was no answer, or a crash lost the note of a settle. A refusal is saved before it is sent.
    Unknown,
    Refuse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OpenHtlc {
    pub(super) hash: PaymentHash,
    pub(super) amount_msat: u64,
    intent: IntendedResolution,
    /// Whether the channel went on chain while the HTLC was in every commitment, so only a claim can settle it.
    needs_claim: bool,
}

impl OpenHtlc {
    /// Orders equal HTLCs by their claim to a movement. One that needs no claim may have been paid by the commitment.
    const fn rank(&self) -> (IntendedResolution, bool) {
        (self.intent, !self.needs_claim)
    }
}

/// A coin movement that may belong to an open HTLC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Credit {
    pub(super) chan_id: u64,
    pub(super) hash: PaymentHash,
    pub(super) amount_msat: u64,
    pub(super) is_on_chain: bool,
}

impl Credit {
    fn fits(&self, (chan_id, _): Key, htlc: &OpenHtlc) -> bool {
        // An output has whole satoshis.
        let amount_msat = if self.is_on_chain { htlc.amount_msat / 1_000 * 1_000 } else { htlc.amount_msat };
        (self.chan_id, self.hash, self.amount_msat) == (chan_id, htlc.hash, amount_msat)
            && (self.is_on_chain || !htlc.needs_claim)
    }
}

/// The `created_index` of the last movement that the ledger has seen in each of CLN's two lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursors {
    pub(super) channel_moves: u64,
    pub(super) chain_moves: u64,
}

/// The number of a change to the ledger within one session.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LedgerRevision(u64);

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Ledger {
    pub(super) cursors: Cursors,
    open: BTreeMap<Key, OpenHtlc>,
    credits: Vec<Credit>,
    /// The outcomes that have not moved to the store's pages yet.
    ended: BTreeMap<Key, Outcome>,
    #[serde(skip)]
    revision: LedgerRevision,
}

impl Ledger {
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        postcard::to_vec(&(FORMAT, self)).expect("the ledger should be serializable")
    }

    pub(super) const fn revision(&self) -> LedgerRevision {
        self.revision
    }

    pub(super) fn open(&self) -> impl Iterator<Item = (HtlcId, &OpenHtlc)> {
        self.open.iter().map(|(key, htlc)| (id(*key), htlc))
    }

    pub(super) fn ended(&self) -> impl ExactSizeIterator<Item = (HtlcId, Outcome)> {
        self.ended.iter().map(|(key, outcome)| (id(*key), *outcome))
    }

    pub(super) fn outcome(&self, htlc: HtlcId) -> Option<Outcome> {
        self.ended.get(&key(htlc)).copied()
    }

    /// Drops outcomes that the store's pages now have.
    pub(super) fn forget(&mut self, htlcs: impl Iterator<Item = HtlcId>) {
        htlcs.for_each(|htlc| _ = self.ended.remove(&key(htlc)));
    }

    /// Records an HTLC that the plugin holds, so no earlier answer took effect. Returns the revision that must be saved
    /// before the HTLC is settled.
    pub(super) fn hold(&mut self, htlc: HtlcId, hash: PaymentHash, amount_msat: u64) -> LedgerRevision {
        self.open.insert(
            key(htlc),
            OpenHtlc { hash, amount_msat, intent: IntendedResolution::Unknown, needs_claim: false },
        );
        self.change()
    }

    /// Records an answer, and returns the revision that contains it.
    pub(super) fn answer(&mut self, htlc: HtlcId, intent: IntendedResolution) -> LedgerRevision {
        self.open.entry(key(htlc)).and_modify(|open| open.intent = intent);
        self.change()
    }

    /// Records the movements up to `cursors`.
    pub(super) fn credit(&mut self, credits: impl IntoIterator<Item = Credit>, cursors: Cursors) {
        self.credits.extend(credits);
        self.cursors = cursors;
        self.drop_unused_credits();
    }

    /// Ends the HTLCs whose outcome is certain, and returns them.
    ///
    /// `htlcs` were open before CLN listed `channels`, which lacks a channel only if CLN has forgotten it. The ledger
    /// must have all movements up to a time after that list.
    pub(super) fn conclude(
        &mut self,
        htlcs: &[HtlcId],
        channels: &BTreeMap<u64, PeerChannel>,
    ) -> Vec<(HtlcId, Outcome)> {
        for key in htlcs.iter().copied().map(key) {
            let listed = channels
                .get(&key.0)
                .filter(|channel| channel.is_on_chain())
                .and_then(|channel| channel.incoming(key.1));
            if listed.is_some_and(ListedHtlc::is_in_every_commitment)
                && self.open.get_mut(&key).is_some_and(|htlc| !std::mem::replace(&mut htlc.needs_claim, true))
            {
                self.change();
            }
        }
        let open = htlcs.iter().filter_map(|htlc| Some((self.open.get(&key(*htlc))?.rank(), key(*htlc))));
        let mut open: Vec<_> = open.collect();
        open.sort_unstable();
        let mut ended = Vec::new();
        for (_, key) in open {
            let channel = channels.get(&key.0);
            let outcome = match channel.map(|channel| (channel, channel.incoming(key.1))) {
                Some((channel, Some(listed))) if channel.is_on_chain() => {
                    self.conclude_on_chain(key, channel, listed)
                }
                Some((_, Some(_))) => None,
                Some((_, None)) => self.conclude_removed(key),
                None => self.conclude_forgotten(key),
            };
            if outcome.is_some() || channel.is_none() {
                self.open.remove(&key);
                self.ended.extend(outcome.map(|outcome| (key, outcome)));
                ended.extend(outcome.map(|outcome| (id(key), outcome)));
                self.change();
            }
        }
        self.drop_unused_credits();
        ended
    }

    /// A movement that an equal HTLC may need leaves the outcome open until that HTLC has ended.
    fn conclude_removed(&mut self, key: Key) -> Option<Outcome> {
        if self.take_credit(key, false) {
            return Some(Outcome::Settled);
        }
        let htlc = self.open.get(&key)?;
        let is_contested = self.credits.iter().any(|credit| !credit.is_on_chain && credit.fits(key, htlc));
        (htlc.intent == IntendedResolution::Refuse || !is_contested).then_some(Outcome::Failed)
    }

    fn conclude_on_chain(&mut self, key: Key, channel: &PeerChannel, listed: &ListedHtlc) -> Option<Outcome> {
        if self.take_credit(key, true) {
            return Some(Outcome::SettledOnChain);
        }
        // With a preimage, CLN claims all outputs of that payment hash, including those of refused HTLCs.
        let is_refused = |other: &ListedHtlc| match self.open.get(&(key.0, other.id)) {
            Some(open) => open.intent == IntendedResolution::Refuse,
            None => self.ended.get(&(key.0, other.id)) == Some(&Outcome::FailedOnChain),
        };
        let mut parts = channel
            .htlcs
            .iter()
            .filter(|other| other.is_incoming() && other.payment_hash == listed.payment_hash);
        (parts.all(is_refused) && !listed.is_unanswered()).then_some(Outcome::FailedOnChain)
    }

    /// CLN forgets a channel 100 blocks after all its outputs are resolved. The outcome stays unknown if a commitment
    /// without the HTLC may have confirmed.
    fn conclude_forgotten(&mut self, key: Key) -> Option<Outcome> {
        if self.take_credit(key, false) {
            return Some(Outcome::Settled);
        }
        if self.take_credit(key, true) {
            return Some(Outcome::SettledOnChain);
        }
        let htlc = self.open.get(&key)?;
        (htlc.needs_claim || htlc.intent == IntendedResolution::Refuse).then_some(Outcome::FailedOnChain)
    }

    /// Uses up a movement for this HTLC, if there is one that no HTLC with a better claim needs.
    fn take_credit(&mut self, key: Key, is_on_chain: bool) -> bool {
        let Some(htlc) =
            self.open.get(&key).filter(|htlc| is_on_chain || htlc.intent != IntendedResolution::Refuse)
        else {
            return false;
        };
        let fits = |credit: &Credit| credit.is_on_chain == is_on_chain && credit.fits(key, htlc);
        let Some(at) = self.credits.iter().position(fits) else { return false };
        let rivals = self
            .open_on(key.0)
            .filter(|(other, rival)| rival.rank() < htlc.rank() && self.credits[at].fits(**other, rival));
        let is_spare = self.credits.iter().filter(|credit| fits(credit)).count() > rivals.count();
        if is_spare {
            self.credits.swap_remove(at);
        }
        is_spare
    }

    fn drop_unused_credits(&mut self) {
        let mut credits = std::mem::take(&mut self.credits);
        credits.retain(|credit| self.open_on(credit.chan_id).any(|(key, htlc)| credit.fits(*key, htlc)));
        self.credits = credits;
    }

    fn open_on(&self, chan_id: u64) -> impl Iterator<Item = (&Key, &OpenHtlc)> {
        self.open.range((chan_id, 0)..=(chan_id, u64::MAX))
    }

    const fn change(&mut self) -> LedgerRevision {
        self.revision.0 += 1;
        self.revision
    }
}

#[cfg(test)]
mod tests;
