//! The credential key: a second secret from which, together with the seed, all credentials are derived after a rotation.
//!
//! The Raft log says which key is in force, and each replica reads the key from a file. A replica never sends it anywhere.
//!
//! * `file`: the file `credential-keys`.
//! * `keyring`: combines a replica's files with the Raft log.
//! * `handover`: finds a leader that has the key.

mod file;
mod handover;
mod keyring;
#[cfg(test)]
mod tests;

pub use file::{KEY_FILE, KeyFile};
pub use keyring::{KEY_REMEDY, Keyring, MissingKey, NumberedKeys, ValidKeys};
