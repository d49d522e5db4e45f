//! Signs messages with the keys of TLS certificates.

use super::x509::Certificate;
use anyhow::{Context as _, anyhow};
use mux_raft::text_file::why_no_pem;
use rustls::crypto::ring;
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;

/// What a signature is for. It is part of the signed bytes, so the signature is valid in no handshake or certificate.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Report,
    Order,
}

impl Purpose {
    /// Signs a message with the private key in a PEM text.
    pub(crate) fn sign(self, key: &[u8], message: &[u8]) -> anyhow::Result<Vec<u8>> {
        let key = PrivateKeyDer::from_pem_slice(key).map_err(|error| anyhow!(why_no_pem(&error)))?;
        let key = ring::sign::any_supported_type(&key)?;
        let schemes = mux_raft_io::crypto_provider().signature_verification_algorithms.supported_schemes();
        let signer = key.choose_scheme(&schemes).context("the type of the key is not supported")?;
        Ok(signer.sign(&self.signed_bytes(message))?)
    }

    pub(crate) fn is_signed_by(self, signer: &Certificate, message: &[u8], signature: &[u8]) -> bool {
        signer.verifies(&self.signed_bytes(message), signature)
    }

    fn signed_bytes(self, message: &[u8]) -> Vec<u8> {
        let label = match self {
            Self::Report => "muxd: a report on the certificates of a replica\n",
            Self::Order => "muxd: an order to install the certificates of a replica\n",
        };
        [label.as_bytes(), message].concat()
    }
}
