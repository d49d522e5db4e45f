//! Macaroon root keys and their notes. A key belongs to an application if its note says so, and never changes its owner.

use super::{ApplicationHandler, Applications, NAME_BYTES_MAX};
use crate::machine::level::{Rules, SINCE};
use crate::machine::model::reply::{Reason, Rejection, Reply, invalid};
use crate::types::{ApplicationId, LogTimeMs};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The number of root keys, including revoked ones, from which an application gets another only by a rotation.
pub const KEYS_PER_APPLICATION_MAX: usize = 200;
/// The maximum total length of the permissions in a command or a note.
pub const PERMISSION_BYTES_MAX: usize = 2_000;

/// The maximum number of root key ids. Normal use needs far fewer, and the list takes memory on every replica.
pub const ROOT_KEYS_MAX: usize = 10_000;

/// The status of a macaroon root key. The key itself is derived from the cluster's seed and the key id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootKey {
    /// Whether the key is permanently revoked, which invalidates its macaroons.
    pub revoked: bool,
}

/// A root key with which a macaroon is about to be baked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewRootKey {
    /// The root key's id.
    pub id: u64,
    /// The key's owner. Only a key that has never been used can get one.
    pub application: Option<ApplicationId>,
    /// A name for display. An empty name keeps the former one.
    pub name: String,
    /// The macaroon's permissions, for display.
    pub permissions: BTreeSet<String>,
    /// Whether to revoke the application's other keys. It has no effect if this key is already registered.
    pub revoke_others: bool,
}

/// What the cluster knows about a root key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootKeyNote {
    /// A name for display, which may be empty.
    pub name: String,
    /// The application whose macaroons the key signs.
    pub application: Option<ApplicationId>,
    /// The log time of the first note.
    pub noted_at_ms: LogTimeMs,
    /// The permissions of all noted macaroons.
    pub permissions: BTreeSet<String>,
    /// Whether permissions were left out, because they would exceed [`PERMISSION_BYTES_MAX`].
    pub is_truncated: bool,
}

impl RootKeyNote {
    fn merge(&mut self, key: &NewRootKey) {
        if !key.name.is_empty() {
            self.name.clone_from(&key.name);
        }
        if fits(self.permissions.union(&key.permissions)) {
            self.permissions.extend(key.permissions.iter().cloned());
        } else {
            self.is_truncated = true;
        }
    }
}

fn fits<'a>(permissions: impl Iterator<Item = &'a String>) -> bool {
    permissions.map(String::len).sum::<usize>() <= PERMISSION_BYTES_MAX
}

impl Applications {
    fn keys_of(&self, id: ApplicationId) -> impl Iterator<Item = u64> {
        self.key_notes.iter().filter(move |(_, note)| note.application == Some(id)).map(|(key, _)| *key)
    }

    /// Returns the note about a root key, even if the key is revoked.
    #[must_use]
    pub fn root_key_note(&self, root_key: u64) -> Option<&RootKeyNote> {
        self.key_notes.get(&root_key)
    }

    /// Returns whether this root key belongs to the application and is not revoked.
    #[must_use]
    pub fn is_application_key(&self, id: ApplicationId, root_key: u64) -> bool {
        self.root_key_note(root_key).is_some_and(|note| note.application == Some(id))
            && self.root_keys().get(&root_key).is_some_and(|key| !key.revoked)
    }

    /// Returns the application's root keys that are not revoked, in ascending order.
    pub fn application_keys(&self, id: ApplicationId) -> impl Iterator<Item = u64> {
        self.keys_of(id).filter(move |key| self.is_application_key(id, *key))
    }

    /// Returns the root keys that were used to bake macaroons or were revoked, by id.
    #[must_use]
    pub fn root_keys(&self) -> &BTreeMap<u64, RootKey> {
        &self.root_keys
    }

    /// Registers or revokes a root key. A revocation cannot be undone.
    pub(crate) fn set_root_key(&mut self, id: u64, revoked: bool) -> Reply {
        let keys = &mut self.root_keys;
        if !keys.contains_key(&id) && keys.len() >= ROOT_KEYS_MAX {
            return invalid(Reason::TooManyRootKeys(ROOT_KEYS_MAX));
        }
        let key = keys.entry(id).or_default();
        if key.revoked && !revoked {
            return invalid(Reason::RootKeyRevoked(id));
        }
        key.revoked = revoked;
        Reply::Done
    }

    /// Rejects the budget key of any application, even an unknown one, as a new root key.
    pub(crate) fn check_unreserved(&self, rules: &Rules, id: u64) -> Result<(), Rejection> {
        let is_reserved = rules.applications && !self.root_keys.contains_key(&id);
        match ApplicationId::of_budget_key(id) {
            Some(owner) if is_reserved => Err(Rejection::Invalid(Reason::RootKeyReserved(id, owner))),
            _ => Ok(()),
        }
    }
}

impl ApplicationHandler<'_> {
    pub(crate) fn put_root_key(&mut self, key: &NewRootKey) -> Result<Reply, Rejection> {
        // The default root key exists without being registered.
        let is_new = key.id != 0 && !self.applications.root_keys.contains_key(&key.id);
        self.check_root_key(key, is_new)?;
        if key.id != 0
            && let Reply::Rejected(rejection) = self.applications.set_root_key(key.id, false)
        {
            return Err(rejection);
        }
        if let Some(owner) = key.application.filter(|_| is_new && key.revoke_others) {
            self.revoke_keys_of(owner);
        }
        let first = RootKeyNote {
            application: key.application,
            noted_at_ms: self.now.time_ms,
            ..RootKeyNote::default()
        };
        self.applications.key_notes.entry(key.id).or_insert(first).merge(key);
        Ok(Reply::Done)
    }

    fn check_root_key(&self, key: &NewRootKey, is_new: bool) -> Result<(), Rejection> {
        if key.name.len() > NAME_BYTES_MAX || !fits(key.permissions.iter()) {
            return Err(Rejection::Invalid(Reason::RootKeyTooLong(NAME_BYTES_MAX, PERMISSION_BYTES_MAX)));
        }
        self.applications.check_unreserved(&Rules::at(SINCE.applications), key.id)?;
        let known_owner = self.applications.key_notes.get(&key.id).and_then(|note| note.application);
        if !is_new && known_owner != key.application {
            return Err(Rejection::InUse(Reason::RootKeyInUse(key.id)));
        }
        let Some(owner) = key.application else { return Ok(()) };
        self.applications.active(owner)?;
        if is_new
            && !key.revoke_others
            && self.applications.keys_of(owner).count() >= KEYS_PER_APPLICATION_MAX
        {
            return Err(Rejection::LimitReached(Reason::TooManyOwnKeys(KEYS_PER_APPLICATION_MAX)));
        }
        Ok(())
    }

    pub(super) fn revoke_keys_of(&mut self, id: ApplicationId) {
        for key in Vec::from_iter(self.applications.keys_of(id)) {
            self.applications.root_keys.entry(key).or_default().revoked = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revoked_root_key_stays_revoked() {
        let mut applications = Applications::default();
        assert_eq!(applications.set_root_key(7, false), Reply::Done);
        assert_eq!(applications.set_root_key(7, false), Reply::Done);
        assert_eq!(applications.set_root_key(7, true), Reply::Done);
        assert_eq!(applications.set_root_key(7, true), Reply::Done);
        assert!(matches!(applications.set_root_key(7, false), Reply::Rejected(Rejection::Invalid(_))));
        assert_eq!(applications.root_keys(), &BTreeMap::from([(7, RootKey { revoked: true })]));
    }
}
