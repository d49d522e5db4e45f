//! The cluster's secrets, on disk and in memory.
//!
//! All replicas share one 32-byte [`ClusterSeed`], the secret to protect and back up. Every other key
//! ([`ClusterKeys`]) is derived from it with HKDF-SHA256 under a separate label, so a sub-key reveals nothing about the
//! seed or another sub-key. The sub-keys cover the virtual node's identity, invoice preimages, encryption and
//! authentication of payment secrets, virtual short channel ids, the receipt journals, the privileged records of the
//! Raft log, and the macaroon root key. After a rotation, the keys of credentials also depend on a second secret.
//!
//! Invariants: secrets never appear in `Debug` output. Derivation depends only on the seed and must never change,
//! because a changed label would invalidate every issued invoice.

mod cluster;
mod definition;
mod journal;
mod network;
mod one_time;
mod scid;
mod seed;

pub use cluster::{ClusterKeys, Fingerprint};
pub use definition::DefinitionKey;
pub use journal::JournalKey;
pub use network::{Network, UnknownNetwork};
pub use one_time::OneTimeKey;
pub use scid::{SCID_BLOCK_MAX, SCID_BLOCK_MIN, is_virtual_scid, policy_version};
pub use seed::{ClusterSeed, SeedError};
