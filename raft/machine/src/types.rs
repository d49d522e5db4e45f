//! Basic domain types: hashes, keys, amounts and ids.
//!
//! Secrets ([`Preimage`], [`PaymentSecret`]) print as `…` and compare in constant time. Amounts support only checked
//! arithmetic.

mod amount;
mod application;
mod circuit_key;
mod hash;
mod secret;

pub use amount::Msat;
pub use application::{ApplicationId, Scope};
pub use circuit_key::CircuitKey;
pub use hash::{NodePubkey, OfferId, ParseHexError, PaymentHash, SetId, StoreId, WrongLength};
pub use secret::{BackupKey, PaymentSecret, Preimage};

/// A replica's id, which is never reused within a cluster. A replica whose disk was wiped rejoins under a new id.
pub type ReplicaId = u64;

/// A block height.
pub type BlockHeight = u32;

/// Log time: milliseconds since the Unix epoch, as stamped on Raft log entries by the leader. It never goes backwards.
pub type LogTimeMs = u64;

/// The number of a session: one uninterrupted interceptor stream. Counted per front node, starting at 1.
pub type SessionId = u64;

/// Index of an entry in the Raft log.
pub type LogIndex = u64;

/// The number of leading bytes of a cluster id that fingerprint the seed. The rest is derived from the name and
/// network.
const SEED_FINGERPRINT_BYTES: usize = 8;

/// Returns whether two cluster ids differ but have the same seed, which means that the name or the network differs.
#[must_use]
pub fn differ_in_name_only(one: &[u8], other: &[u8]) -> bool {
    one != other && one.get(..SEED_FINGERPRINT_BYTES) == other.get(..SEED_FINGERPRINT_BYTES)
}
