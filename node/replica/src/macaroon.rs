//! Macaroons as LND bakes and judges them, so that its clients, `lncli` among them, read, print and constrain ours.
//!
//! A macaroon says what it permits ([`Permission`]) and under which conditions (caveats), and is signed with a root key. Root
//! keys have numbers and follow from the cluster's seed: no replica stores one, and a macaroon of any replica opens all of them.
//! To revoke is to note a root key's number in the log ([`RootKeys`]).
//!
//! * `format`: the bytes, and the chain of signatures. `identifier`: what is in the part that LND's library calls so.
//! * [`methods`]: what each call needs. `caveat`: the conditions.
//! * [`Bakery`]: makes macaroons and judges them; knows nothing of connections.
//! * [`Admission`]: the layer before all services. [`calls`]: LND's calls that are about macaroons.
//! * `revocations`: keeps a replica that is behind from accepting a revoked macaroon.

mod admin_token;
mod admission;
mod bakery;
pub mod calls;
mod caveat;
mod format;
mod identifier;
pub mod methods;
mod permission;
mod refusal;
mod revocations;

pub use admin_token::{AdminToken, METADATA_KEY};
pub use admission::{Admission, CallerAddress};
pub use bakery::{Bakery, Nonce, RootKeys};
pub use caveat::{Caller, expiry_caveat, ip_caveat};
pub use format::{Macaroon, Malformed};
pub use permission::{Permission, Standard};
pub use refusal::Refusal;
pub(crate) use revocations::{REVOCATION_LEASE, Revocations, check_revocation};

#[cfg(test)]
mod tests;
