//! The console's login tickets that were used, and its sessions that were ended. Requires feature level 15.

use super::Applications;
use crate::machine::model::reply::{Reason, Rejection, Reply};
use crate::types::LogTimeMs;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of spent tokens of one owner.
pub const SPENT_TOKENS_MAX: usize = 1_000;

/// A token that must no longer be accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SpentToken {
    /// The root key of the token's macaroon, or the budget key of its application. `None` for the admin token.
    pub owner: Option<u64>,
    /// The token's random id, which is no secret.
    pub id: [u8; 12],
    /// The time within which the token expires by itself.
    pub keep_ms: LogTimeMs,
}

/// When each spent token has certainly expired, by owner and id.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SpentTokens(BTreeMap<Option<u64>, BTreeMap<[u8; 12], LogTimeMs>>);

impl SpentTokens {
    pub(crate) fn spend(&mut self, token: &SpentToken, time_ms: LogTimeMs) -> Result<Reply, Rejection> {
        self.0.retain(|_, own| own.values().any(|until_ms| *until_ms > time_ms));
        let own = self.0.entry(token.owner).or_default();
        own.retain(|_, until_ms| *until_ms > time_ms);
        if own.contains_key(&token.id) {
            return Err(Rejection::InUse(Reason::TokenSpent));
        }
        if own.len() >= SPENT_TOKENS_MAX {
            let why = Reason::TooManySpentTokens;
            return Err(Rejection::LimitReached(why));
        }
        own.insert(token.id, time_ms.saturating_add(token.keep_ms));
        Ok(Reply::Done)
    }
}

impl Applications {
    /// Returns whether a ticket of the console was used, or a session was ended.
    #[must_use]
    pub fn is_token_spent(&self, token: &SpentToken) -> bool {
        self.spent_tokens.0.get(&token.owner).is_some_and(|own| own.contains_key(&token.id))
    }
}
