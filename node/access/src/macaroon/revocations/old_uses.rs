//! Remembers which credentials of the previous credential key are still in use.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The number of root keys that are remembered. The one that was unused for longest gives way.
const REMEMBERED_MAX: usize = 1_000;

/// The last use of each credential, by the number of its credential key and its root key.
#[derive(Default)]
pub(super) struct OldUses(Mutex<BTreeMap<(u32, Option<u64>), Instant>>);

impl OldUses {
    pub(super) fn note(&self, credential_key: u32, root_key: Option<u64>) {
        let mut uses = self.0.lock();
        uses.insert((credential_key, root_key), Instant::now());
        if uses.len() > REMEMBERED_MAX {
            let oldest = uses.iter().min_by_key(|(_, at)| **at).map(|(key, _)| *key);
            uses.retain(|key, _| Some(*key) != oldest);
        }
    }

    /// Returns the root keys of one credential key with the time since their last use, the latest first.
    pub(super) fn of(&self, credential_key: u32) -> Vec<(Option<u64>, Duration)> {
        let uses = self.0.lock();
        let own = uses.iter().filter(|(key, _)| key.0 == credential_key);
        let mut found: Vec<_> = own.map(|(key, at)| (key.1, at.elapsed())).collect();
        found.sort_by_key(|(_, idle)| *idle);
        found
    }
}
