//! Bakes and verifies macaroons.

use super::caveat::{self, Caller};
use super::format::{Macaroon, keyed};
use super::identifier::{self, RootKeyId};
use super::permission::URI;
use super::{Permission, Refusal, Standard};
use crate::credentials::ValidKeys;
use crate::macaroon::AdminToken;
use mux_raft::types::ApplicationId;
use muxd_console::token::TokenKey;
use muxd_lightning::keys::ClusterKeys;
use std::fmt;
use zeroize::Zeroizing;

/// The location field of our macaroons, the same as in LND's.
const LOCATION: &str = "lnd";

/// Random bytes that make each macaroon unique. They are not secret.
pub type Nonce = [u8; 16];

/// The revocation status of root keys and of the admin token.
pub trait RootKeys: Send + Sync {
    /// Returns whether the root key is revoked, which invalidates every macaroon that it signed.
    fn is_revoked(&self, id: u64) -> bool;

    /// Returns whether the admin token is refused.
    fn is_admin_token_revoked(&self) -> bool {
        false
    }
}

impl<F: Fn(u64) -> bool + Send + Sync> RootKeys for F {
    fn is_revoked(&self, id: u64) -> bool {
        self(id)
    }
}

/// Bakes and verifies a cluster's macaroons. Its `Debug` output is redacted.
#[derive(Clone)]
pub struct Bakery {
    root: Zeroizing<[u8; 32]>,
    token: AdminToken,
}

/// The credential that a caller sent. It is a request extension once the call is admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credential {
    None,
    /// Something that this cluster did not issue.
    Invalid,
    AdminToken,
    /// A macaroon with a valid signature of this root key.
    Macaroon(u64),
    /// An application's macaroon with a valid signature of this root key.
    Application(ApplicationId, u64),
}

impl Credential {
    pub fn kind(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Invalid => "invalid",
            Self::AdminToken => "admin_token",
            Self::Macaroon(_) | Self::Application(..) => "macaroon",
        }
    }

    pub fn root_key(self) -> Option<u64> {
        if let Self::Macaroon(id) | Self::Application(_, id) = self { Some(id) } else { None }
    }

    pub fn application(self) -> Option<ApplicationId> {
        if let Self::Application(id, _) = self { Some(id) } else { None }
    }
}

/// The purpose of a root key. Each purpose derives its own keys, so `BakeMacaroon` cannot create a macaroon that spends
/// or grants budgets, whatever ID and permissions it is given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyPurpose {
    Ordinary,
    Spending,
    BudgetAdmin,
    /// A version without applications cannot derive these keys, and so refuses their macaroons.
    Application(ApplicationId),
    PayingApplication(ApplicationId),
}

impl KeyPurpose {
    fn application(self) -> Option<ApplicationId> {
        if let Self::Application(id) | Self::PayingApplication(id) = self { Some(id) } else { None }
    }

    pub fn credential(self, root_key: u64) -> Credential {
        self.application().map_or(Credential::Macaroon(root_key), |id| Credential::Application(id, root_key))
    }
}

/// The permissions of a client whose credential has been verified.
#[derive(Debug, PartialEq, Eq)]
pub enum Grant {
    /// The client sent the admin token.
    Everything,
    These {
        root_key: u64,
        purpose: KeyPurpose,
        permissions: Vec<Permission>,
    },
}

impl Bakery {
    /// Creates the bakery for a cluster's keys.
    #[must_use]
    pub fn new(keys: &ClusterKeys) -> Self {
        Self { root: Zeroizing::new(*keys.macaroon_root()), token: AdminToken::derive(keys) }
    }

    /// Creates the bakery of the valid keys that issued a macaroon, or else that of the current ones.
    #[must_use]
    pub fn for_macaroon(keys: &ValidKeys, macaroon: &[u8]) -> Self {
        let other = keys.other.as_ref().map(|other| Self::new(&other.keys));
        other.filter(|other| other.has_issued(macaroon)).unwrap_or_else(|| Self::new(&keys.current.keys))
    }

    /// Bakes a macaroon that grants `permissions`, which must not be empty.
    #[must_use]
    pub fn bake(&self, root_key_id: u64, permissions: &[Permission], nonce: &Nonce) -> Macaroon {
        self.bake_for(KeyPurpose::Ordinary, root_key_id, permissions, nonce)
    }

    /// Bakes a macaroon that pays from its root key's budget. It can also read everything and manage invoices.
    #[must_use]
    pub fn bake_spending(&self, root_key_id: u64, nonce: &Nonce) -> Macaroon {
        self.bake_for(KeyPurpose::Spending, root_key_id, &Permission::of_spending(), nonce)
    }

    /// Bakes a macaroon that grants budgets, resolves outgoing payments and revokes root keys. It cannot pay.
    #[must_use]
    pub fn bake_budget_admin(&self, root_key_id: u64, nonce: &Nonce) -> Macaroon {
        let writes = ["budget", "macaroon"].map(|entity| Permission::of(entity, "write"));
        let permissions = [Standard::ReadOnly.permissions(), writes.into()].concat();
        self.bake_for(KeyPurpose::BudgetAdmin, root_key_id, &permissions, nonce)
    }

    /// Bakes a macaroon that sees only one application's data. It is valid while the root key is one of that
    /// application's. It cannot pay, whatever its permissions.
    ///
    /// [`Permission::of_application`] returns the usual permissions.
    #[must_use]
    pub fn bake_application(
        &self,
        application: ApplicationId,
        root_key_id: u64,
        permissions: &[Permission],
        nonce: &Nonce,
    ) -> Macaroon {
        self.bake_for(KeyPurpose::Application(application), root_key_id, permissions, nonce)
    }

    /// Like [`Self::bake_application`], but with `offchain:write` the macaroon pays from the application's budget.
    #[must_use]
    pub fn bake_paying_application(
        &self,
        application: ApplicationId,
        root_key_id: u64,
        permissions: &[Permission],
        nonce: &Nonce,
    ) -> Macaroon {
        self.bake_for(KeyPurpose::PayingApplication(application), root_key_id, permissions, nonce)
    }

    fn bake_for(&self, purpose: KeyPurpose, id: u64, permissions: &[Permission], nonce: &Nonce) -> Macaroon {
        let identifier = identifier::encode(id, purpose.application(), nonce, permissions);
        Macaroon::new(&self.root_key(purpose, id), LOCATION, identifier)
    }

    /// Bakes one of the standard macaroons that LND writes at its first start.
    #[must_use]
    pub fn bake_standard(&self, which: Standard, nonce: &Nonce) -> Macaroon {
        self.bake(which.root_key_id(), &which.permissions(), nonce)
    }

    pub fn token_key(&self) -> TokenKey {
        TokenKey::derive(self.root.as_slice())
    }

    /// Derives a root key. The result is the same on every replica and must never change.
    fn root_key(&self, purpose: KeyPurpose, id: u64) -> Zeroizing<[u8; 32]> {
        let purpose: &str = match purpose {
            KeyPurpose::Ordinary => "macaroon",
            KeyPurpose::Spending => "spending",
            KeyPurpose::BudgetAdmin => "budget admin",
            KeyPurpose::Application(application) => &format!("application {application}"),
            KeyPurpose::PayingApplication(application) => &format!("paying application {application}"),
        };
        keyed(self.root.as_slice(), format!("{purpose} root key {id}").as_bytes())
    }

    /// Returns the purpose of the key that signed a macaroon, or `None` if the signature is invalid.
    fn purpose_of(&self, macaroon: &Macaroon, id: u64, owner: Option<ApplicationId>) -> Option<KeyPurpose> {
        let has_signed = |purpose: &KeyPurpose| macaroon.is_signed_with(&self.root_key(*purpose, id));
        match owner {
            Some(owner) => [KeyPurpose::Application(owner), KeyPurpose::PayingApplication(owner)]
                .into_iter()
                .find(has_signed),
            None => [KeyPurpose::Ordinary, KeyPurpose::Spending, KeyPurpose::BudgetAdmin]
                .into_iter()
                .find(has_signed),
        }
    }

    /// Returns the root key of a macaroon with a valid signature, even if it is revoked or has expired.
    fn signer(&self, bytes: &[u8]) -> Option<(u64, KeyPurpose)> {
        let macaroon = Macaroon::parse(bytes).ok()?;
        let identifier = identifier::decode(macaroon.identifier()).ok()?;
        let RootKeyId::Number(id) = identifier.root_key else {
            return None;
        };
        Some((id, self.purpose_of(&macaroon, id, identifier.application)?))
    }

    /// Returns whether the bytes are a macaroon or the admin token of this cluster.
    pub fn has_issued(&self, bytes: &[u8]) -> bool {
        self.identify(bytes) != Credential::Invalid
    }

    /// Identifies a credential by its signature alone, even if it is revoked or has expired.
    pub fn identify(&self, bytes: &[u8]) -> Credential {
        if self.token.is(bytes) {
            return Credential::AdminToken;
        }
        self.signer(bytes).map_or(Credential::Invalid, |(id, purpose)| purpose.credential(id))
    }

    /// Verifies a macaroon or the admin token for this caller, and returns the permissions that it grants.
    pub fn verify(&self, bytes: &[u8], caller: &Caller, keys: &dyn RootKeys) -> Result<Grant, Refusal> {
        if self.token.is(bytes) {
            return if keys.is_admin_token_revoked() {
                Err(Refusal::ADMIN_TOKEN)
            } else {
                Ok(Grant::Everything)
            };
        }
        let macaroon = Macaroon::parse(bytes)?;
        let identifier = identifier::decode(macaroon.identifier())?;
        let id = match identifier.root_key {
            RootKeyId::Number(id) => id,
            RootKeyId::Other(name) => {
                return Err(Refusal::UnknownKey(String::from_utf8_lossy(&name).into_owned()));
            }
        };
        // Check the signature before trusting the macaroon's contents.
        let purpose = self.purpose_of(&macaroon, id, identifier.application).ok_or(Refusal::Foreign)?;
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
            caveat::check(&caveat.condition, caller)?;
        }
        Ok(Grant::These { root_key: id, purpose, permissions: identifier.permissions })
    }
}

impl Grant {
    /// Returns the application to which the credential is restricted.
    pub fn application(&self) -> Option<ApplicationId> {
        if let Self::These { purpose, .. } = self { purpose.application() } else { None }
    }

    /// Returns the key of the budget from which the credential pays. A `uri` permission never allows paying.
    pub fn spending_key(&self) -> Option<u64> {
        match self {
            Self::These { root_key, purpose: KeyPurpose::Spending, .. } => Some(*root_key),
            Self::These { purpose: KeyPurpose::PayingApplication(id), permissions, .. } => permissions
                .iter()
                .any(|permission| permission.is(("offchain", "write")))
                .then(|| id.budget_key()),
            _ => None,
        }
    }

    /// Checks that the client has all permissions in `needs`, or the `uri` permission for `call`.
    pub fn check<'a>(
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
