//! Admits API calls by their macaroons, which [`muxd_replica::macaroon`] bakes and verifies.
//!
//! * [`methods`]: the permissions that each RPC requires.
//! * [`Admission`]: the authorization layer in front of all services.
//! * `applications`: the calls that an application may make, and how many.
//! * [`calls`]: LND's macaroon RPCs.
//! * `revocations`: keeps a lagging replica from accepting a revoked macaroon, and ends the macaroon's open calls.
//! * `revoked`: combines the revocations of the Raft log and of the configuration.

mod admission;
mod applications;
pub mod calls;
pub mod methods;
mod revocations;
mod revoked;

pub use admission::{Admission, AdmissionKeys, AdmittedCaller, CallerAddress, PaymentCaller};
pub use applications::{ApplicationCaller, ApplicationGate};
pub use revocations::{
    REVOCATION_LEASE, ROTATION_LEASE, RevocableKey, Revocations, check_revocation, credential_key_of,
};
pub use revoked::RevokedCredentials;

#[cfg(test)]
mod tests;
