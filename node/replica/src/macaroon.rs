//! LND-compatible macaroons, which LND's clients, including `lncli`, can read, print and constrain.
//!
//! A macaroon lists its permissions ([`Permission`]) and conditions (caveats), and is signed with a root key. Root keys
//! are derived from the cluster seed and a numeric ID, so no replica stores them and every replica accepts the same
//! macaroons. A revocation records the root key's ID in the Raft log ([`RootKeys`]). A rotation of the credential key
//! changes all root keys.
//!
//! * `identifier`: the encoding of the permissions and the root key ID.
//! * `caveat`: the checks of the caveats.
//! * [`methods`]: the permissions that each RPC requires.
//! * [`Bakery`]: bakes and verifies macaroons.
//! * [`Admission`]: the authorization layer in front of all services.
//! * `applications`: the calls that an application may make, and how many.
//! * [`calls`]: LND's macaroon RPCs.
//! * `revocations`: keeps a lagging replica from accepting a revoked macaroon, and ends the macaroon's open calls.
//! * `revoked`: combines the revocations of the Raft log and of the configuration.

mod admin_token;
mod admission;
mod applications;
mod bakery;
pub mod calls;
mod caveat;
mod identifier;
pub mod methods;
mod permission;
mod refusal;
mod revocations;
mod revoked;

pub use admin_token::{AdminToken, METADATA_KEY};
pub use admission::{Admission, CallerAddress};
pub use admission::{AdmissionKeys, AdmittedCaller, PaymentCaller};
pub use applications::{ApplicationCaller, ApplicationGate};
pub use bakery::{Bakery, Nonce, RootKeys};
pub use caveat::{Caller, expiry_caveat, ip_caveat};
pub(crate) use identifier::permissions_of;
use muxd_common::macaroon as format;
pub use muxd_common::macaroon::{Macaroon, Malformed};
pub use permission::{Permission, Standard};
pub use refusal::Refusal;
pub use revocations::{
    REVOCATION_LEASE, ROTATION_LEASE, RevocableKey, Revocations, check_revocation, credential_key_of,
};
pub use revoked::RevokedCredentials;

#[cfg(test)]
mod tests;
