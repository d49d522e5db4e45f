//! Finds out whether certificates keep this replica from connecting to a peer.
//!
//! The error of an ordinary call cannot tell. In TLS 1.3, the peer refuses a client's certificate after the client has
//! started to write, so that error is often only a broken pipe. This test writes nothing, and so receives the alert.

use super::TlsMaterial;
use crate::consensus::HandshakeFailure;
use crate::types::ReplicaId;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{AlertDescription, CertificateError, ClientConfig, Error, RootCertStore};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use x509_parser::time::ASN1Time;

/// The time for the whole test. A peer that accepts the handshake stays silent, and so uses all of it.
const TEST_TIMEOUT: Duration = Duration::from_millis(500);

/// The two ends of a handshake.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HandshakeParties {
    pub(crate) own: ReplicaId,
    pub(crate) peer: ReplicaId,
    /// The member slot that the peer's certificate names.
    pub(crate) peer_slot: ReplicaId,
    /// A replica with a quorum has a clock that the others' certificates fit.
    pub(crate) has_quorum: bool,
}

impl TlsMaterial {
    /// Returns `None` if the handshake succeeds, or fails for another reason.
    pub(crate) async fn test_handshake(
        &self,
        parties: HandshakeParties,
        address: &str,
    ) -> Option<HandshakeFailure> {
        let connector = TlsConnector::from(Arc::new(self.client_config()?));
        let name = ServerName::try_from(self.paths.name_of(parties.peer_slot)).ok()?;
        let attempt = Box::pin(async move {
            let socket = mux_raft_io::connect::connect(address).await?;
            let mut stream = connector.connect(name, socket).await?;
            stream.read_u8().await
        });
        let error = timeout(TEST_TIMEOUT, attempt).await.ok()?.err()?;
        classify(error.get_ref()?.downcast_ref::<Error>()?, parties, self.own_dates(parties.own))
    }

    fn client_config(&self) -> Option<ClientConfig> {
        let pem = self.current.read();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem.ca).map_while(Result::ok));
        let chain = CertificateDer::pem_slice_iter(&pem.cert).map_while(Result::ok).collect();
        let key = PrivateKeyDer::from_pem_slice(&pem.key).ok()?;
        let builder = ClientConfig::builder_with_provider(Arc::new(mux_raft_io::crypto_provider()));
        let builder = builder.with_safe_default_protocol_versions().ok()?.with_root_certificates(roots);
        builder.with_client_auth_cert(chain, key).ok()
    }

    /// Returns what is wrong with the dates of this replica's certificate, by its own clock.
    fn own_dates(&self, own: ReplicaId) -> Option<HandshakeFailure> {
        let files = self.current.read();
        let (_, pem) = x509_parser::pem::parse_x509_pem(&files.cert).ok()?;
        let (certificate, now) = (pem.parse_x509().ok()?, ASN1Time::now());
        if now > certificate.validity().not_after {
            return Some(HandshakeFailure::Expired(own));
        }
        (now < certificate.validity().not_before).then_some(HandshakeFailure::NotValidYet(own))
    }
}

fn classify(
    error: &Error,
    parties: HandshakeParties,
    own_dates: Option<HandshakeFailure>,
) -> Option<HandshakeFailure> {
    let HandshakeParties { own, peer, has_quorum, .. } = parties;
    Some(match error {
        Error::InvalidCertificate(CertificateError::ExpiredContext { .. }) => HandshakeFailure::Expired(peer),
        Error::InvalidCertificate(CertificateError::NotValidYetContext { .. }) => {
            if has_quorum {
                HandshakeFailure::NotValidYet(peer)
            } else {
                HandshakeFailure::WrongClock(own)
            }
        }
        // TLS has one alert for both dates.
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            own_dates.unwrap_or(HandshakeFailure::WrongClock(peer))
        }
        Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)
        | Error::AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError) => {
            HandshakeFailure::OtherCa
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft_io::{ConnectionLimiter, TlsPaths, tls_incoming};
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
    use tokio::net::TcpListener;

    const PARTIES: HandshakeParties = HandshakeParties { own: 1, peer: 2, peer_slot: 2, has_quorum: false };

    /// Returns replicas 1 and 2 with certificates from one CA, which are valid between these years.
    fn replicas(years: [(i32, i32); 2]) -> [TlsMaterial; 2] {
        let (dir, ca_key) = (tempfile::tempdir().unwrap(), KeyPair::generate().unwrap());
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let [ca, cert, key] = ["ca.pem", "raft.pem", "raft.key"].map(|name| dir.path().join(name));
        let paths = TlsPaths { ca, cert, key, domain: TlsPaths::DEFAULT_DOMAIN.into() };
        std::fs::write(&paths.ca, params.self_signed(&ca_key).unwrap().pem()).unwrap();
        let issuer = Issuer::new(params, ca_key);
        [(1, years[0]), (2, years[1])].map(|(id, (from, to))| {
            let key = KeyPair::generate().unwrap();
            let mut own = CertificateParams::new(vec![paths.name_of(id)]).unwrap();
            (own.not_before, own.not_after) = (date_time_ymd(from, 1, 1), date_time_ymd(to, 1, 1));
            std::fs::write(&paths.cert, own.signed_by(&key, &issuer).unwrap().pem()).unwrap();
            std::fs::write(&paths.key, key.serialize_pem()).unwrap();
            TlsMaterial::load(&paths, id).unwrap()
        })
    }

    #[tokio::test]
    async fn a_handshake_that_fails_on_a_date_names_the_certificate_or_the_clock() {
        let (valid, expired, future) = ((2000, 3000), (2000, 2001), (2999, 3000));
        for (years, has_quorum, expected) in [
            ([valid, valid], true, None),
            ([expired, expired], false, Some(HandshakeFailure::Expired(2))),
            ([expired, valid], false, Some(HandshakeFailure::Expired(1))),
            ([future, valid], false, Some(HandshakeFailure::NotValidYet(1))),
            ([valid, future], true, Some(HandshakeFailure::NotValidYet(2))),
            ([future, future], false, Some(HandshakeFailure::WrongClock(1))),
        ] {
            let [own, peer] = replicas(years);
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let (address, patience) = (listener.local_addr().unwrap().to_string(), Duration::from_secs(20));
            let limiter = ConnectionLimiter::new("test", 8, patience);
            let _incoming = tls_incoming(listener, peer.server(), limiter, patience);
            let test = || own.test_handshake(HandshakeParties { has_quorum, ..PARTIES }, &address);
            // On a busy machine, a test can time out.
            let found = async {
                loop {
                    let found = test().await;
                    if found.is_some() || expected.is_none() {
                        return found;
                    }
                }
            };
            assert_eq!(timeout(patience, found).await.unwrap(), expected, "{years:?}");
        }
    }

    #[test]
    fn a_peer_that_refuses_the_dates_of_a_valid_certificate_has_a_wrong_clock() {
        let alert = Error::AlertReceived(AlertDescription::CertificateExpired);
        assert_eq!(classify(&alert, PARTIES, None), Some(HandshakeFailure::WrongClock(2)));
    }
}
