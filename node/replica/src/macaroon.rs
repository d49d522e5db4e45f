//! LND-compatible macaroons, which LND's clients, including `lncli`, can read, print and constrain.
//!
//! A macaroon lists its permissions ([`Permission`]) and conditions (caveats), and is signed with a root key. Root keys
//! are derived from the cluster seed and a numeric ID, so no replica stores them and every replica accepts the same
//! macaroons. A revocation records the root key's ID in the Raft log ([`RootKeys`]). A rotation of the credential key
//! changes all root keys.
//!
//! * `identifier`: the encoding of the permissions and the root key ID.
//! * `caveat`: the checks of the caveats.
//! * [`Bakery`]: bakes and verifies macaroons. `muxd_access::macaroon` admits API calls with it.

mod admin_token;
mod bakery;
mod caveat;
mod identifier;
mod permission;
mod refusal;

pub use admin_token::{AdminToken, METADATA_KEY};
pub use bakery::{Bakery, Credential, Grant, KeyPurpose, Nonce, RootKeys};
pub use caveat::{Caller, expiry_caveat, ip_caveat};
pub(crate) use identifier::permissions_of;
use muxd_common::macaroon as format;
pub use muxd_common::macaroon::{Macaroon, Malformed};
pub use permission::{Permission, Standard, URI};
pub use refusal::{ErrorStyle, Refusal};

#[cfg(test)]
mod tests;
