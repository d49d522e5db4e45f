//! The sends that were declined without a record, from feature level 13 on.
//!
//! Tracking reports such a hash as FAILED, because LNbits and Nutshell keep their user's funds locked after NOT_FOUND.
//! Other hashes must stay NOT_FOUND: those clients refund after FAILED, and their send may still be in transit.

use super::{Sending, SendingHandler};
use crate::machine::model::reply::Reply;
use crate::types::PaymentHash;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The most hashes that are kept for one budget.
pub const DECLINED_MAX: usize = 10_000;

/// The first bytes of a payment hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HashPrefix([u8; 4]);

impl From<&PaymentHash> for HashPrefix {
    fn from(hash: &PaymentHash) -> Self {
        Self(hash.0.first_chunk().copied().unwrap_or_default())
    }
}

impl SendingHandler<'_> {
    pub(super) fn note_declined(&mut self, root_key: u64, hashes: &BTreeSet<HashPrefix>) -> Reply {
        // The budget may have been withdrawn, while its macaroon is still valid.
        let declined = self.sending.declined.entry(root_key).or_default();
        declined.extend(hashes);
        declined.drain(..declined.len().saturating_sub(DECLINED_MAX));
        Reply::Done
    }
}

impl Sending {
    /// Returns whether this budget has sent the hash, and was declined without a record.
    #[must_use]
    pub fn was_declined(&self, root_key: u64, hash: &PaymentHash) -> bool {
        self.declined.get(&root_key).is_some_and(|declined| declined.contains(&hash.into()))
    }
}
