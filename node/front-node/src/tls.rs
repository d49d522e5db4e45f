//! Verifies LND's TLS certificate against a file that contains either that certificate or its CA.
//!
//! LND's self-signed certificate is marked as a CA, which standard verification rejects for a server. Pinning its DER
//! encoding is stricter anyway. The server must still prove with the handshake signature that it has the certificate's
//! key. Host names and validity dates are not checked for a pinned certificate.
//!
//! If the file contains only CA certificates, the certificates that they issued are accepted too, so a renewal needs no
//! change here. Host names and validity dates are checked for those. Only the node itself can issue certificates under
//! its self-signed one.
//!
//! A file with a server certificate and its CA is a chain, and `renewal` decides which of that CA's other certificates
//! belong to the same server.

mod renewal;

use mux_raft_io::text_file;
use renewal::RefusedRenewal;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, OtherError, RootCertStore, SignatureScheme,
};
use std::sync::Arc;

/// An error in building a TLS configuration from a certificate file.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The file cannot be read.
    #[error("{0}")]
    Read(#[from] std::io::Error),
    /// The file contains no valid PEM certificate.
    #[error("the file contains no PEM certificate")]
    NoCertificate,
    /// The TLS library rejected the configuration.
    #[error("{0}")]
    Setup(#[from] rustls::Error),
}

/// A verifier that accepts the certificates in one file. If all of them are CAs, it also accepts the certificates that
/// they issued. Otherwise it also accepts the renewals of the file's server certificates.
#[derive(Debug)]
pub struct PinnedCertificates {
    pins: Vec<CertificateDer<'static>>,
    /// The CAs among `pins`.
    authorities: RootCertStore,
    provider: Arc<CryptoProvider>,
}

impl PinnedCertificates {
    /// Pins every certificate in this PEM text. The text encoding is detected automatically.
    pub fn from_pem(pem: &[u8]) -> Result<Self, TlsError> {
        let pins: Vec<_> = CertificateDer::pem_slice_iter(&text_file::pem(pem))
            .collect::<Result<_, _>>()
            .map_err(|_| TlsError::NoCertificate)?;
        if pins.is_empty() {
            return Err(TlsError::NoCertificate);
        }
        let mut authorities = RootCertStore::empty();
        authorities.add_parsable_certificates(pins.iter().filter(|pin| is_authority(pin)).cloned());
        Ok(Self { pins, authorities, provider: Arc::new(mux_raft_io::crypto_provider()) })
    }

    /// Builds an HTTP/2 client configuration that uses this verifier.
    pub fn client_config(self) -> Result<ClientConfig, TlsError> {
        let mut config = ClientConfig::builder_with_provider(self.provider.clone())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self))
            .with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(config)
    }
}

fn is_authority(certificate: &CertificateDer<'static>) -> bool {
    x509_parser::parse_x509_certificate(certificate).is_ok_and(|(_, certificate)| certificate.is_ca())
}

/// Describes a refused certificate, unless the cause is that no CA in the file issued it as a server certificate.
pub(crate) fn describe_refused(error: &CertificateError) -> Option<String> {
    let text = match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "has expired, or its CA has",
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet by this machine's clock"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "is from the file's CA, but for another host"
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. } => {
            "has an unsupported kind of signature"
        }
        CertificateError::Other(OtherError(other)) => {
            return other.downcast_ref::<RefusedRenewal>().map(ToString::to_string);
        }
        _ => return None,
    };
    Some(text.to_owned())
}

impl ServerCertVerifier for PinnedCertificates {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.pins.iter().any(|pin| pin == end_entity) {
            return Ok(ServerCertVerified::assertion());
        }
        if self.authorities.is_empty() {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        verify_server_cert_signed_by_trust_anchor(
            &parsed,
            &self.authorities,
            intermediates,
            now,
            algorithms,
        )?;
        if self.pins.iter().all(is_authority) {
            verify_server_name(&parsed, server_name)?;
        } else if let Err(refused) = renewal::check(&self.pins, &self.authorities, end_entity, server_name) {
            return Err(CertificateError::Other(OtherError(Arc::new(refused))).into());
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests;
