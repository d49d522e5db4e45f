//! Makes macaroons, and says whether one permits something.

use super::caveat::{self, Caller};
use super::format::{Macaroon, keyed};
use super::identifier::{self, RootKeyId};
use super::permission::URI;
use super::{Permission, Refusal, Standard};
use crate::macaroon::AdminToken;
use muxd_lightning::keys::ClusterKeys;
use std::fmt;
use zeroize::Zeroizing;

/// What macaroons say of where they are from.
const LOCATION: &str = "lnd";

/// Makes every macaroon another one. Not secret.
pub type Nonce = [u8; 16];

/// What the log knows of root keys.
pub trait RootKeys: Send + Sync {
    /// Whether nothing that this key signed holds any more.
    fn is_revoked(&self, id: u64) -> bool;
}

impl<F: Fn(u64) -> bool + Send + Sync> RootKeys for F {
    fn is_revoked(&self, id: u64) -> bool {
        self(id)
    }
}

/// Makes and judges the macaroons of a cluster. Never printed.
#[derive(Clone)]
pub struct Bakery {
    root: Zeroizing<[u8; 32]>,
    token: AdminToken,
}

/// What somebody may do whose macaroon is genuine and holds.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Permitted {
    /// He sent the cluster's token.
    Everything,
    These {
        root_key: u64,
        permissions: Vec<Permission>,
    },
}

impl Bakery {
    /// The cluster's.
    #[must_use]
    pub fn new(keys: &ClusterKeys) -> Self {
        Self { root: Zeroizing::new(*keys.macaroon_root()), token: AdminToken::derive(keys) }
    }

    /// A macaroon that permits these; there must be one at least.
    #[must_use]
    pub fn bake(&self, root_key_id: u64, permissions: &[Permission], nonce: &Nonce) -> Macaroon {
        let identifier = identifier::encode(root_key_id, nonce, permissions);
        Macaroon::new(&self.root_key(root_key_id), LOCATION, identifier)
    }

    /// One of those that LND writes at its first start.
    #[must_use]
    pub fn bake_standard(&self, which: Standard, nonce: &Nonce) -> Macaroon {
        self.bake(which.root_key_id(), &which.permissions(), nonce)
    }

    /// The same on every replica, for ever.
    fn root_key(&self, id: u64) -> Zeroizing<[u8; 32]> {
        keyed(self.root.as_slice(), format!("macaroon root key {id}").as_bytes())
    }

    /// What a macaroon, or the cluster's token, permits this caller.
    pub(super) fn verify(
        &self,
        bytes: &[u8],
        caller: &Caller,
        keys: &dyn RootKeys,
    ) -> Result<Permitted, Refusal> {
        if self.token.is(bytes) {
            return Ok(Permitted::Everything);
        }
        let macaroon = Macaroon::parse(bytes)?;
        let identifier = identifier::decode(macaroon.identifier())?;
        let id = match identifier.root_key {
            RootKeyId::Number(id) => id,
            RootKeyId::Other(name) => {
                return Err(Refusal::UnknownKey(String::from_utf8_lossy(&name).into_owned()));
            }
        };
        // Before anything that it says is believed.
        if !macaroon.is_signed_with(&self.root_key(id)) {
            return Err(Refusal::Foreign);
        }
        if keys.is_revoked(id) {
            return Err(Refusal::Revoked(id));
        }
        for caveat in macaroon.caveats() {
            if caveat.is_third_party() {
                return Err(Refusal::Caveat(format!(
                    "verification failed: cannot find discharge macaroon for caveat {}",
                    hex::encode(&caveat.condition)
                )));
            }
            caveat::check(&caveat.condition, caller).map_err(|wrong| {
                if wrong.is_expired { Refusal::Expired(wrong.text) } else { Refusal::Caveat(wrong.text) }
            })?;
        }
        Ok(Permitted::These { root_key: id, permissions: identifier.permissions })
    }
}

impl Permitted {
    /// Whether all these are permitted, or else the call itself.
    pub(super) fn check<'a>(
        &self,
        needs: impl IntoIterator<Item = (&'a str, &'a str)>,
        call: &str,
    ) -> Result<(), Refusal> {
        let Self::These { permissions, .. } = self else { return Ok(()) };
        let has = |need: (&str, &str)| permissions.iter().any(|permission| permission.is(need));
        let missing: Vec<String> = needs
            .into_iter()
            .filter(|need| !has(*need))
            .map(|(entity, action)| format!("{entity}:{action}"))
            .collect();
        if missing.is_empty() || has((URI, call)) {
            return Ok(());
        }
        Err(Refusal::Insufficient(missing.join(" ")))
    }
}

impl fmt::Debug for Bakery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Bakery(…)")
    }
}
