//! Login tickets and session tokens.
//!
//! A token is a macaroon, encrypted together with a purpose and an expiry time. The server stores only the ids of spent
//! tokens, so every holder of the key accepts the others. It verifies the macaroon inside at every call, so permissions,
//! caveats and revocations apply as they do to the macaroon itself.
//!
//! The encoding is `PREFIX ‖ nonce ‖ ChaCha20-Poly1305(purpose ‖ expiry ‖ macaroon)`.

use parking_lot::Mutex;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce};
use ring::hkdf::{HKDF_SHA256, Salt};
use std::collections::BTreeMap;
use std::fmt;
use zeroize::Zeroizing;

/// The first bytes of a token. A macaroon starts with the byte 2.
const PREFIX: &[u8] = b"console1";

/// The maximum number of one owner's tokens in [`SpentHere`].
const SPENT_MAX: usize = 1_000;

/// What a token permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Only a login. A link contains such a ticket, and can end up in a terminal's or a browser's history.
    Ticket = 1,
    /// The console's calls, but no further login.
    Session = 2,
}

impl Purpose {
    /// Returns how long a spent token must be remembered. The clock that issued it may have been ahead.
    #[must_use]
    pub const fn keep_ms(self) -> u64 {
        self.lifetime_ms() + 3_600_000
    }

    const fn lifetime_ms(self) -> u64 {
        match self {
            Self::Ticket => 5 * 60_000,
            Self::Session => 12 * 3_600_000,
        }
    }
}

/// Why a token was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The token was modified, or sealed with another key.
    #[error("the login is not from this server: log in again")]
    Foreign,
    /// The ticket is too old.
    #[error("the login link has expired: run `muxcli console` again")]
    TicketExpired,
    /// The session is too old.
    #[error("the session has expired: log in again")]
    SessionExpired,
    /// The ticket was used, or the session was ended.
    #[error("the login link was already used, or the session has ended: run `muxcli console` again")]
    Spent,
    /// No more tokens can be spent.
    #[error("too many logins have ended recently: log in with a macaroon, and revoke it to end its sessions")]
    TooMany,
}

/// A token's nonce.
pub type TokenId = [u8; NONCE_LEN];

/// Returns the id of a credential that is a token.
#[must_use]
pub fn id_of(sent: &[u8]) -> Option<TokenId> {
    sent.strip_prefix(PREFIX)?.first_chunk().copied()
}

/// The spent tokens that only this process knows of, each with its owner and the time until which it is kept.
#[derive(Default)]
pub struct SpentHere(Mutex<BTreeMap<TokenId, (Option<u64>, u64)>>);

impl SpentHere {
    /// Remembers a token for `keep_ms`.
    ///
    /// # Errors
    /// The token is spent already, or the list is full.
    pub fn insert(
        &self,
        id: TokenId,
        owner: Option<u64>,
        now_ms: u64,
        keep_ms: u64,
    ) -> Result<(), TokenError> {
        let mut all = self.0.lock();
        all.retain(|_, (_, until_ms)| *until_ms > now_ms);
        if all.values().filter(|(other, _)| *other == owner).count() >= SPENT_MAX {
            return Err(TokenError::TooMany);
        }
        all.insert(id, (owner, now_ms.saturating_add(keep_ms))).map_or(Ok(()), |_| Err(TokenError::Spent))
    }

    /// Returns whether a token is spent.
    #[must_use]
    pub fn contains(&self, id: &TokenId) -> bool {
        self.0.lock().contains_key(id)
    }

    /// Forgets a token.
    pub fn remove(&self, id: &TokenId) {
        self.0.lock().remove(id);
    }
}

/// A new token.
pub struct Token {
    /// The token in hexadecimal, as clients send it.
    pub text: String,
    /// The expiry, in milliseconds since the Unix epoch.
    pub expires_at_ms: u64,
}

/// The key that seals and opens tokens. Its `Debug` output is redacted.
#[derive(Clone)]
pub struct TokenKey(LessSafeKey);

impl TokenKey {
    /// Derives the key from a secret.
    #[must_use]
    pub fn derive(secret: &[u8]) -> Self {
        let extracted = Salt::new(HKDF_SHA256, b"console token v1").extract(secret);
        let key = extracted.expand(&[], &CHACHA20_POLY1305).expect("HKDF should be able to produce 32 bytes");
        Self(LessSafeKey::new(key.into()))
    }

    /// Wraps a macaroon in a token.
    #[must_use]
    pub fn seal(&self, purpose: Purpose, macaroon: &[u8], now_ms: u64) -> Token {
        let expires_at_ms = now_ms.saturating_add(purpose.lifetime_ms());
        let nonce: [u8; NONCE_LEN] = rand::random();
        let mut body = [&[purpose as u8][..], &expires_at_ms.to_be_bytes(), macaroon].concat();
        let tag =
            self.0.seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut body);
        let tag = tag.expect("a macaroon should be far below the cipher's size limit");
        Token { text: hex::encode([PREFIX, &nonce, &body, tag.as_ref()].concat()), expires_at_ms }
    }

    /// Returns the macaroon in a client's credential, and the token's purpose. A credential that is not a token is
    /// returned unchanged, without a purpose.
    ///
    /// # Errors
    /// The credential is a token, but is not valid.
    pub fn open(
        &self,
        sent: &[u8],
        now_ms: u64,
    ) -> Result<(Zeroizing<Vec<u8>>, Option<Purpose>), TokenError> {
        let Some(token) = sent.strip_prefix(PREFIX) else { return Ok((sent.to_vec().into(), None)) };
        let (nonce, sealed) = token.split_first_chunk().ok_or(TokenError::Foreign)?;
        let mut sealed = Zeroizing::new(sealed.to_vec());
        let body = self.0.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut sealed);
        let (purpose, expired, rest) = match &*body.map_err(|_| TokenError::Foreign)? {
            [1, rest @ ..] => (Purpose::Ticket, TokenError::TicketExpired, rest),
            [2, rest @ ..] => (Purpose::Session, TokenError::SessionExpired, rest),
            _ => return Err(TokenError::Foreign),
        };
        let (expiry, macaroon) = rest.split_first_chunk().ok_or(TokenError::Foreign)?;
        if now_ms >= u64::from_be_bytes(*expiry) {
            return Err(expired);
        }
        Ok((macaroon.to_vec().into(), Some(purpose)))
    }
}

impl fmt::Debug for TokenKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenKey(…)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACAROON: &[u8] = b"\x02the macaroon";

    #[test]
    fn a_token_is_valid_until_it_expires_and_does_not_reveal_its_macaroon() {
        for (purpose, expired) in
            [(Purpose::Ticket, TokenError::TicketExpired), (Purpose::Session, TokenError::SessionExpired)]
        {
            let token = TokenKey::derive(b"seed").seal(purpose, MACAROON, 1_000);
            assert!(!token.text.contains(&hex::encode(MACAROON)));
            let (key, sent) = (TokenKey::derive(b"seed"), hex::decode(token.text).unwrap());
            assert_eq!(
                key.open(&sent, token.expires_at_ms - 1),
                Ok((MACAROON.to_vec().into(), Some(purpose)))
            );
            assert_eq!(key.open(&sent, token.expires_at_ms), Err(expired));
        }
    }

    #[test]
    fn the_spent_tokens_of_one_owner_do_not_keep_another_from_logging_out() {
        let id = |number: usize| std::array::from_fn(|at| number.to_le_bytes().get(at).copied().unwrap_or(0));
        let spent = SpentHere::default();
        (0..SPENT_MAX).for_each(|number| spent.insert(id(number), Some(7), 0, 10).unwrap());
        assert_eq!(spent.insert(id(SPENT_MAX), Some(7), 9, 10), Err(TokenError::TooMany));
        assert_eq!(spent.insert(id(SPENT_MAX), None, 9, 10), Ok(()));
        assert_eq!(spent.insert(id(SPENT_MAX + 1), Some(7), 10, 10), Ok(()));
    }

    #[test]
    fn a_changed_truncated_or_foreign_token_is_refused() {
        let key = TokenKey::derive(b"seed");
        let sent = hex::decode(key.seal(Purpose::Ticket, MACAROON, 0).text).unwrap();
        assert_eq!(TokenKey::derive(b"other").open(&sent, 0), Err(TokenError::Foreign));
        for at in PREFIX.len()..sent.len() {
            let mut changed = sent.clone();
            changed[at] ^= 3;
            assert_eq!(key.open(&changed, 0), Err(TokenError::Foreign));
            assert_eq!(key.open(&sent[..at], 0), Err(TokenError::Foreign));
        }
        assert_eq!(key.open(MACAROON, 0), Ok((MACAROON.to_vec().into(), None)));
    }
}
