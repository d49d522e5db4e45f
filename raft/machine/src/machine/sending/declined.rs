//! The sends that were declined without a record, from feature level 13 on.
//!
//! Tracking reports such a hash as FAILED, because LNbits and Nutshell keep their user's funds locked after NOT_FOUND.
//! Both answers mean that nothing was paid and follow the same checks, so a false match costs nothing.

use super::SendingHandler;
use crate::machine::reply::Reply;
use crate::machine::state::State;
use crate::types::{LogTimeMs, PaymentHash};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The most hashes that are kept for one budget. One more still fits into an entry of 7 KB.
pub const DECLINED_MAX: usize = 1_500;

/// How long every hash matches after a budget has exceeded [`DECLINED_MAX`].
const ALL_MATCH_MS: LogTimeMs = 86_400_000;

/// The start of that period, in which further sends need no entry.
const NO_ENTRY_MS: LogTimeMs = 3_600_000;

/// The first bytes of a payment hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HashPrefix([u8; 4]);

impl From<&PaymentHash> for HashPrefix {
    fn from(hash: &PaymentHash) -> Self {
        Self(hash.0.first_chunk().copied().unwrap_or_default())
    }
}

/// The declined sends of one budget.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::machine) struct DeclinedSends {
    hashes: BTreeSet<HashPrefix>,
    /// When `hashes` was last emptied because it was full.
    overflowed_at_ms: Option<LogTimeMs>,
}

impl SendingHandler<'_> {
    pub(super) fn note_declined(&mut self, root_key: u64, hashes: &BTreeSet<HashPrefix>) -> Reply {
        // The budget may have been withdrawn, while its macaroon is still valid.
        let declined = self.declined.entry(root_key).or_default();
        declined.hashes.extend(hashes);
        if declined.hashes.len() > DECLINED_MAX {
            *declined = DeclinedSends { hashes: BTreeSet::new(), overflowed_at_ms: Some(self.time_ms) };
        }
        Reply::Done
    }
}

impl State {
    /// Returns whether this budget may have sent the hash, and was declined without a record.
    #[doc(hidden)]
    #[must_use]
    pub fn may_have_declined(&self, root_key: u64, hash: &PaymentHash) -> bool {
        self.matches_declined(root_key, hash, ALL_MATCH_MS)
    }

    /// Returns whether a send that is declined now must be noted in the Raft log.
    #[doc(hidden)]
    #[must_use]
    pub fn needs_declined_note(&self, root_key: u64, hash: &PaymentHash) -> bool {
        !self.matches_declined(root_key, hash, NO_ENTRY_MS)
    }

    fn matches_declined(&self, root_key: u64, hash: &PaymentHash, all_match_ms: LogTimeMs) -> bool {
        self.shares.declined.get(&root_key).is_some_and(|declined| {
            declined.hashes.contains(&hash.into())
                || declined
                    .overflowed_at_ms
                    .is_some_and(|at_ms| self.time_ms().saturating_sub(at_ms) < all_match_ms)
        })
    }
}
