//! A replica's side of `muxcli certificates renew`. `init::renewal` is the side that has the CA keys.
//!
//! The two sides trust neither the API nor a relaying replica. A replica signs its report with its Raft key, and carries
//! out only an order that the Raft CA has signed. No private key leaves the replica. An order can deliver the API's
//! shared key or the credential keys, encrypted to a one-time key from the report.
//!
//! * `x509`: reads certificates. `signature`: signs reports and orders.
//! * `store`: the renewed files in the data directory. `installer`: reports, and carries out orders.
//! * `expiry`: warns of certificates that expire soon.

mod expiry;
mod installer;
pub(crate) mod signature;
mod store;
mod x509;

pub use expiry::{CertificateFile, ExpiryMonitor};
pub use installer::{CertificateInstaller, Listeners};
pub use store::{CertificateStore, TlsFiles};
pub(crate) use x509::{API_CA_PREFIX, FIRST_RAFT_CA_SUFFIX, RAFT_CA_PREFIX, issuers_of};
pub use x509::{Certificate, to_pem};

/// The most predecessors that a Raft CA stays linked to. rustls accepts six intermediate certificates.
pub(crate) const PREDECESSORS_MAX: usize = 5;

/// Generates a key on P-256, the curve of LND's own certificate, which its clients therefore support.
pub(crate) fn new_key() -> Result<rcgen::KeyPair, rcgen::Error> {
    rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
}
