//! The cluster's BOLT 12 offers, from feature level 12 on.
//!
//! No rule for HTLCs depends on an offer, so its invoices stay payable if it is disabled, evicted or lost in a restore.

pub use crate::machine::model::{NOTE_BYTES_MAX, OfferPayment};
pub use crate::types::OfferId;

use super::Applications;
use crate::machine::model::CopyOnWrite;
use crate::machine::model::reply::{Reason, Rejection, Reply};
use crate::types::{ApplicationId, LogTimeMs, Msat, NodePubkey};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of offers. At the limit, a new offer evicts the oldest inactive one.
pub const OFFERS_MAX: usize = 10_000;
/// The maximum number of one application's offers. At the limit, a new offer evicts its oldest inactive one.
pub const OFFERS_PER_APPLICATION_MAX: usize = 1_000;
/// The maximum length of an offer's description.
pub const DESCRIPTION_BYTES_MAX: usize = 500;
/// The maximum number of an offer's front nodes.
pub const PATHS_MAX: usize = 4;
/// The maximum length of an offer's TLV stream. Keeps an entry below the log store's 7 KB limit.
pub const ENCODED_BYTES_MAX: usize = 4_000;

/// The terms of an offer, which never change. The proposing replica has checked that they match `encoded`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfferRecord {
    /// The SHA-256 hash of `encoded`.
    pub id: OfferId,
    /// Identifies the call that created the offer, among those of its owner.
    pub nonce: [u8; 12],
    /// The application that owns the offer and its invoices.
    pub owner: Option<ApplicationId>,
    /// The TLV stream.
    pub encoded: Vec<u8>,
    /// The amount per item. Zero lets the payer choose the amount.
    pub amount_msat: Msat,
    /// The description, which also becomes that of each invoice.
    pub description: String,
    /// The date from which requests are refused.
    pub expires_at_ms: Option<LogTimeMs>,
    /// The maximum number of items in one payment, if the offer has a quantity.
    pub quantity_max: Option<u64>,
    /// The front nodes to which payers send their requests.
    pub front_nodes: Vec<NodePubkey>,
}

impl OfferRecord {
    fn check(&self) -> Result<(), Rejection> {
        let why = if self.description.len() > DESCRIPTION_BYTES_MAX {
            Reason::OfferDescriptionTooLong(DESCRIPTION_BYTES_MAX)
        } else if self.description.contains('\0') {
            Reason::OfferDescriptionHasNul
        } else if !(1..=PATHS_MAX).contains(&self.front_nodes.len()) {
            Reason::OfferPathCount(PATHS_MAX)
        } else if self.encoded.len() > ENCODED_BYTES_MAX {
            Reason::OfferTooLong(ENCODED_BYTES_MAX)
        } else {
            return Ok(());
        };
        Err(Rejection::Invalid(why))
    }
}

/// An offer in the state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredOffer {
    /// The terms.
    pub record: OfferRecord,
    /// The position in the order of creation, from 1.
    pub number: u64,
    /// The date of creation.
    pub created_at_ms: LogTimeMs,
    /// Whether a call or the removal of its owner has disabled the offer.
    pub is_disabled: bool,
}

impl StoredOffer {
    /// Returns whether requests for the offer are answered at this date.
    #[must_use]
    pub fn is_active(&self, now_ms: LogTimeMs) -> bool {
        !self.is_disabled && self.record.expires_at_ms.is_none_or(|at_ms| now_ms < at_ms)
    }
}

/// The snapshot section of offers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OfferBook {
    by_number: BTreeMap<u64, CopyOnWrite<StoredOffer>>,
    numbers: BTreeMap<OfferId, u64>,
    nonces: BTreeMap<(Option<ApplicationId>, [u8; 12]), OfferId>,
    revision: u64,
    /// See [`Applications::last_offer_event`].
    pub(crate) last_event: Option<u64>,
}

impl OfferBook {
    pub(crate) fn get(&self, id: &OfferId) -> Option<&StoredOffer> {
        self.by_number.get(self.numbers.get(id)?).map(|offer| &**offer)
    }

    fn all(&self) -> impl DoubleEndedIterator<Item = &StoredOffer> {
        self.by_number.values().map(|offer| &**offer)
    }

    fn owned_by(&self, owner: Option<ApplicationId>) -> impl Iterator<Item = &StoredOffer> {
        self.all().filter(move |offer| offer.record.owner == owner)
    }

    fn with_nonce(&self, owner: Option<ApplicationId>, nonce: &[u8; 12]) -> Option<&StoredOffer> {
        self.get(self.nonces.get(&(owner, *nonce))?)
    }

    /// Returns the reply to adding an offer that exists already, or that exceeds a limit.
    pub(crate) fn reply_without_effect(&self, record: &OfferRecord, now_ms: LogTimeMs) -> Option<Reply> {
        if self.with_nonce(record.owner, &record.nonce).is_some() {
            return Some(Reply::Done);
        }
        self.evictable(record.owner, now_ms).err().map(Reply::Rejected)
    }

    /// Returns the offer that must give way to a new one, if a limit is reached.
    fn evictable(
        &self,
        owner: Option<ApplicationId>,
        now_ms: LogTimeMs,
    ) -> Result<Option<&StoredOffer>, Rejection> {
        let is_inactive = |offer: &&StoredOffer| !offer.is_active(now_ms);
        let is_owner_full = owner.is_some() && self.owned_by(owner).count() >= OFFERS_PER_APPLICATION_MAX;
        let (oldest, holder, limit) = if is_owner_full {
            (self.owned_by(owner).find(is_inactive), "application", OFFERS_PER_APPLICATION_MAX)
        } else if self.by_number.len() >= OFFERS_MAX {
            (self.all().find(is_inactive), "cluster", OFFERS_MAX)
        } else {
            return Ok(None);
        };
        let why = || Reason::TooManyOffers(holder.to_owned(), limit);
        oldest.map(Some).ok_or_else(|| Rejection::LimitReached(why()))
    }

    fn make_room(&mut self, owner: Option<ApplicationId>, now_ms: LogTimeMs) -> Result<(), Rejection> {
        let Some(StoredOffer { number, record, .. }) = self.evictable(owner, now_ms)?.cloned() else {
            return Ok(());
        };
        self.by_number.remove(&number);
        self.numbers.remove(&record.id);
        self.nonces.remove(&(record.owner, record.nonce));
        Ok(())
    }

    /// Disables the expired offers before the date goes back, so that none becomes active again.
    pub(crate) fn disable_expired(&mut self, date_ms: u64) {
        for offer in
            self.by_number.values_mut().filter(|offer| !offer.is_disabled && !offer.is_active(date_ms))
        {
            offer.make_mut().is_disabled = true;
            self.revision = self.revision.saturating_add(1);
        }
    }

    pub(super) fn disable_all_of(&mut self, owner: ApplicationId) {
        for offer in self.by_number.values_mut() {
            if offer.record.owner == Some(owner) && !offer.is_disabled {
                offer.make_mut().is_disabled = true;
                self.revision = self.revision.saturating_add(1);
            }
        }
    }
}

impl Applications {
    /// Returns an offer, whether or not it is active.
    #[must_use]
    pub fn offer(&self, id: &OfferId) -> Option<&StoredOffer> {
        self.offers.get(id)
    }

    /// Returns the offer that this owner created with this nonce.
    #[must_use]
    pub fn offer_with_nonce(&self, owner: Option<ApplicationId>, nonce: &[u8; 12]) -> Option<&StoredOffer> {
        self.offers.with_nonce(owner, nonce)
    }

    /// Returns all offers, oldest first.
    pub fn offers(&self) -> impl DoubleEndedIterator<Item = &StoredOffer> {
        self.offers.all()
    }

    /// Returns a number that rises whenever an offer is added, disabled or enabled, but not when one expires.
    #[must_use]
    pub fn offers_revision(&self) -> u64 {
        self.offers.revision
    }

    /// Returns a sequence number after which no event is about an offer's invoice, so that readers need not look.
    #[must_use]
    pub fn last_offer_event(&self) -> u64 {
        self.offers.last_event.unwrap_or(0)
    }

    pub(crate) fn put_offer(&mut self, record: &OfferRecord, now_ms: LogTimeMs) -> Result<Reply, Rejection> {
        record.check()?;
        if let Some(owner) = record.owner {
            self.active(owner)?;
        }
        if self.offers.with_nonce(record.owner, &record.nonce).is_some() {
            return Ok(Reply::Done);
        }
        if self.offers.numbers.contains_key(&record.id) {
            return Err(Rejection::InUse(Reason::OfferExists(record.id)));
        }
        let number = self.offers.all().next_back().map_or(1, |last| last.number.saturating_add(1));
        self.offers.make_room(record.owner, now_ms)?;
        let offer = StoredOffer { record: record.clone(), number, created_at_ms: now_ms, is_disabled: false };
        self.offers.by_number.insert(number, CopyOnWrite::new(offer));
        self.offers.numbers.insert(record.id, number);
        self.offers.nonces.insert((record.owner, record.nonce), record.id);
        self.offers.revision = self.offers.revision.saturating_add(1);
        Ok(Reply::Done)
    }

    pub(crate) fn set_offer_disabled(&mut self, id: &OfferId, disabled: bool) -> Result<Reply, Rejection> {
        let offer = self.offers.get(id).ok_or(Rejection::Invalid(Reason::UnknownOffer(*id)))?;
        if offer.is_disabled == disabled {
            return Ok(Reply::Done);
        }
        if let Some(owner) = offer.record.owner {
            self.active(owner)?;
        }
        self.offers.by_number.entry(offer.number).and_modify(|offer| offer.make_mut().is_disabled = disabled);
        self.offers.revision = self.offers.revision.saturating_add(1);
        Ok(Reply::Done)
    }
}
