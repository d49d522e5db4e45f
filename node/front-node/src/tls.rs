//! TLS to LND: the certificate in the file is accepted, or what the authority in the file has issued.
//!
//! LND's self-signed certificate says that it is a CA, which the usual verification refuses for a server.
//! Pinning its DER is stricter anyway. The peer still has to prove, by the handshake's signature, that it
//! has the certificate's key. Names and validity are not looked at then: the pin is the trust.
//!
//! Who has certificates from an authority of his own can give that one's instead: then a renewal needs nothing here. Names and
//! validity count, as everywhere. Nobody but the node itself can issue in the name of its self-signed certificate. A file with a
//! server's certificate in it is a pin and nothing else: a chain that ends at a public authority must not let in whoever gets a
//! certificate there.

use mux_raft::text_file;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::sync::Arc;

/// Why no TLS can be set up from a certificate file.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// It cannot be read.
    #[error("{0}")]
    Read(#[from] std::io::Error),
    /// It holds no certificate.
    #[error("holds no PEM certificate")]
    NoCertificate,
    /// The TLS library refuses the setup.
    #[error("{0}")]
    Setup(#[from] rustls::Error),
}

/// Accepts the certificates of one file, those that they issued if all of them are authorities, and nothing else.
#[derive(Debug)]
pub struct PinnedCertificates {
    pins: Vec<CertificateDer<'static>>,
    /// `None`: one of them is no authority.
    issued: Option<Arc<WebPkiServerVerifier>>,
    provider: Arc<CryptoProvider>,
}

impl PinnedCertificates {
    /// Pins every certificate of this PEM text, in whichever encoding it was saved.
    ///
    /// # Errors
    /// [`TlsError::NoCertificate`].
    pub fn from_pem(pem: &[u8]) -> Result<Self, TlsError> {
        let pins: Vec<_> = CertificateDer::pem_slice_iter(&text_file::pem(pem))
            .collect::<Result<_, _>>()
            .map_err(|_| TlsError::NoCertificate)?;
        if pins.is_empty() {
            return Err(TlsError::NoCertificate);
        }
        let provider = Arc::new(ring::default_provider());
        let issued = if pins.iter().all(is_authority) {
            let mut roots = RootCertStore::empty();
            roots.add_parsable_certificates(pins.iter().cloned());
            // It can only fail for want of roots: then nothing was issued by them.
            WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider)).build().ok()
        } else {
            None
        };
        Ok(Self { pins, issued, provider })
    }

    /// A client configuration that talks HTTP/2 to the holder of a pinned certificate.
    ///
    /// # Errors
    /// [`TlsError::Setup`].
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

impl ServerCertVerifier for PinnedCertificates {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if self.pins.iter().any(|pin| pin == end_entity) {
            return Ok(ServerCertVerified::assertion());
        }
        let unknown = rustls::Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure);
        let issued = self.issued.as_ref().ok_or(unknown)?;
        issued.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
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
mod tests {
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

    fn authority(name: &str) -> (String, Issuer<'static, KeyPair>) {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        (params.self_signed(&key).unwrap().pem(), Issuer::new(params, key))
    }

    fn issued(by: &Issuer<'static, KeyPair>, host: &str) -> (String, CertificateDer<'static>) {
        let params = CertificateParams::new(vec![host.to_owned()]).unwrap();
        let certificate = params.signed_by(&KeyPair::generate().unwrap(), by).unwrap();
        (certificate.pem(), certificate.der().clone())
    }

    fn takes(file: &str, shown: &CertificateDer<'_>) -> bool {
        let name = ServerName::try_from("alice.example").unwrap();
        let pins = PinnedCertificates::from_pem(file.as_bytes()).unwrap();
        pins.verify_server_cert(shown, &[], &name, &[], UnixTime::now()).is_ok()
    }

    #[test]
    fn an_authority_vouches_for_what_it_issued_to_this_host() {
        let (ca, issuer) = authority("own");
        let (_, first) = issued(&issuer, "alice.example");
        let (_, renewed) = issued(&issuer, "alice.example");
        assert!(takes(&ca, &first) && takes(&ca, &renewed), "a renewal needs nothing");
        assert!(!takes(&ca, &issued(&issuer, "bob.example").1), "another host's");
        assert!(!takes(&ca, &issued(&authority("own").1, "alice.example").1), "another authority's");
    }

    #[test]
    fn beside_a_servers_certificate_an_authority_vouches_for_nothing() {
        let (ca, issuer) = authority("public");
        let (own, shown) = issued(&issuer, "alice.example");
        let chain = format!("{own}{ca}");
        assert!(takes(&chain, &shown));
        assert!(!takes(&chain, &issued(&issuer, "alice.example").1), "somebody else got it there");
    }
}
