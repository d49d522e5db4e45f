//! Certificate generation: the Raft CA for mutual TLS between replicas, and the API CA that clients trust.
//!
//! A CA's key file can also have its certificate, so that one rename replaces the CA. That of a Raft CA then continues with
//! the *cross-certificates* in which each earlier CA certified its successor. A replica presents them with its own, so
//! peers and proxies that still trust an earlier CA accept it. rustls applies no path length limit to a trusted CA.

use super::InitError;
use crate::certificates::{
    API_CA_PREFIX, Certificate, FIRST_RAFT_CA_SUFFIX, PREDECESSORS_MAX, RAFT_CA_PREFIX, new_key, to_pem,
};
use mux_raft::replica::TlsPaths;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, Error, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData as _, SerialNumber, SubjectPublicKeyInfo,
};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use zeroize::Zeroizing;

/// The API CA's files in a cluster directory.
pub(super) const API_CA_CERT: &str = "api-ca.pem";
pub(super) const API_CA_KEY: &str = "api-ca.key";

/// The common name of the certificates that an API CA issues. OpenSSL can reject a self-signed certificate if a bundle
/// has another one with its subject, so this differs from the name in [`self_signed_api_certificate`].
const API_NAME: &str = "API of a muxd cluster";

const DAY: Duration = Duration::from_secs(24 * 3_600);
/// Validity of a CA certificate, in days. It can be long because the CA signs only one cluster's replicas and its key
/// is stored separately.
const AUTHORITY_DAYS: u32 = 20 * 365;
/// Validity of a leaf certificate in days, except for those of an API CA. `mux_certificate_expiry_timestamp_seconds`
/// exposes the expiry.
const LEAF_DAYS: u32 = 5 * 365;

pub(super) struct PemKeyPair {
    pub(super) cert: String,
    pub(super) key: String,
}

pub(super) struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    pub(super) own: Certificate,
    /// The cross-certificates, newest first.
    pub(super) chain: Vec<Certificate>,
    /// The CA file, which can also list other CAs.
    cert: String,
    key: Zeroizing<String>,
    /// Whether a new certificate's validity begins shortly before the present.
    has_start: bool,
}

impl CertificateAuthority {
    /// Creates the first Raft CA of a cluster.
    pub(super) fn new(cluster: &str) -> Result<Self, InitError> {
        let key = new_key()?;
        let cert = authority_params(&format!("{cluster}{FIRST_RAFT_CA_SUFFIX}"))?.self_signed(&key)?.pem();
        Self::load(&cert, &Zeroizing::new(key.serialize_pem()))
    }

    /// Creates an API CA.
    pub(super) fn for_api() -> Result<Self, InitError> {
        let key = new_key()?;
        let cert = authority_params(&unique_name(API_CA_PREFIX))?.self_signed(&key)?.pem();
        Self::load("", &Zeroizing::new([key.serialize_pem(), cert].concat()))
    }

    /// Creates the next Raft CA. Its CA file also lists the CAs of this one's.
    pub(super) fn successor(&self) -> Result<Self, InitError> {
        let (key, mut params) = (new_key()?, authority_params(&unique_name(RAFT_CA_PREFIX))?);
        let cert = params.self_signed(&key)?.pem();
        // The cross-certificates of later CAs come below this one.
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let cross = params.signed_by(&key, &self.issuer)?.pem();
        let earlier: String = self.chain.iter().take(PREDECESSORS_MAX - 1).map(Certificate::pem).collect();
        let trusted = format!("{}{cert}", to_pem(&self.listed()));
        Self::load(&trusted, &Zeroizing::new([key.serialize_pem(), cert, cross, earlier].concat()))
    }

    /// Loads a CA from the texts of its files. It keeps its subject name even if a restore has renamed the cluster.
    pub(super) fn load(cert: &str, key: &str) -> Result<Self, InitError> {
        let pair = KeyPair::from_pem(key)?;
        let (mut chain, listed) = (Certificate::all_in(key.as_bytes()), Certificate::all_in(cert.as_bytes()));
        let key_info = pair.subject_public_key_info();
        let own =
            chain.iter().chain(&listed).find(|one| one.key_info == key_info).cloned().ok_or_else(|| {
                InitError::Plan("the CA's key does not belong to its certificate: restore both files".into())
            })?;
        chain.retain(|one| *one != own);
        let issuer = Issuer::from_ca_cert_pem(&own.pem(), pair)?;
        let cert = if listed.contains(&own) { cert.to_owned() } else { own.pem() };
        Ok(Self { issuer, own, chain, cert, key: Zeroizing::new(key.to_owned()), has_start: true })
    }

    /// Issues certificates that are valid at any earlier time. In a disaster, nobody has checked this machine's clock.
    pub(super) fn without_start(self) -> Self {
        Self { has_start: false, ..self }
    }

    pub(super) fn cert_pem(&self) -> &str {
        &self.cert
    }

    pub(super) fn key_pem(&self) -> &str {
        &self.key
    }

    /// Returns the CAs in the CA file.
    pub(super) fn listed(&self) -> Vec<Certificate> {
        Certificate::all_in(self.cert.as_bytes())
    }

    /// Returns whether this CA has replaced `ca`.
    pub(super) fn succeeds(&self, ca: &Certificate) -> bool {
        self.chain.iter().any(|cross| cross.is_issued_by(ca))
    }

    /// Returns whether this CA expires within the validity of a new Raft certificate.
    pub(super) fn expires_soon(&self) -> bool {
        self.expiry() < SystemTime::now() + DAY * LEAF_DAYS
    }

    /// Returns whether this CA has replaced another in the last `days` days.
    pub(super) fn is_successor_within(&self, days: u32) -> bool {
        !self.chain.is_empty() && self.expiry() + DAY * days > SystemTime::now() + DAY * AUTHORITY_DAYS
    }

    fn expiry(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.own.expires_at_ms)
    }

    /// Issues a replica's certificate for both client and server use between replicas. Peers authenticate a replica
    /// only by its name ([`TlsPaths::name_of`]); `hosts` are included for other tools.
    pub(super) fn replica_certificate(&self, id: u64, hosts: Vec<String>) -> Result<PemKeyPair, Error> {
        let name = format!("replica-{id}");
        let mut names = vec![name.clone(), format!("{name}.{}", TlsPaths::DEFAULT_DOMAIN)];
        names.extend(hosts);
        self.issue_with_new_key(&name, names)
    }

    /// Issues a certificate from the API CA.
    pub(super) fn api_certificate(&self, hosts: Vec<String>) -> Result<PemKeyPair, Error> {
        self.issue_with_new_key(API_NAME, hosts)
    }

    /// Like [`Self::api_certificate`], for a key that exists. `key_info` is a DER-encoded SubjectPublicKeyInfo.
    pub(super) fn api_chain(&self, hosts: Vec<String>, key_info: &[u8]) -> Result<String, Error> {
        self.issue(API_NAME, hosts, key_info)
    }

    /// Issues a Raft certificate with the names of `old`.
    pub(super) fn renew(&self, old: &Certificate, key_info: &[u8]) -> Result<String, Error> {
        self.issue(&old.name, old.hosts.clone(), key_info)
    }

    fn issue_with_new_key(&self, name: &str, hosts: Vec<String>) -> Result<PemKeyPair, Error> {
        let key = new_key()?;
        Ok(PemKeyPair {
            cert: self.issue(name, hosts, &key.subject_public_key_info())?,
            key: key.serialize_pem(),
        })
    }

    /// Returns the chain that a replica presents.
    fn issue(&self, name: &str, hosts: Vec<String>, key_info: &[u8]) -> Result<String, Error> {
        let mut params = leaf_params(name, hosts)?;
        params.use_authority_key_identifier_extension = true;
        if !self.has_start {
            params.not_before = UNIX_EPOCH.into();
        }
        let rest = if self.own.is_api_ca() {
            // Some clients pin this certificate, so it lasts as long as its CA. Only the first one's expiry is monitored.
            params.not_after = self.expiry().into();
            // Apple's verifier refuses a CA's server certificate of over 825 days, unless it begins before July 2019.
            params.not_before = rcgen::date_time_ymd(2019, 6, 1);
            self.own.pem()
        } else {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
            to_pem(&self.chain)
        };
        let leaf = params.signed_by(&SubjectPublicKeyInfo::from_der(key_info)?, &self.issuer)?;
        Ok([leaf.pem(), rest].concat())
    }
}

/// Creates an API certificate for a cluster without an API CA. It is *not* a CA certificate, which rustls would reject.
pub(super) fn self_signed_api_certificate(cluster: &str, hosts: Vec<String>) -> Result<PemKeyPair, Error> {
    let key = new_key()?;
    let cert = leaf_params(&format!("{cluster} API"), hosts)?.self_signed(&key)?;
    Ok(PemKeyPair { cert: cert.pem(), key: key.serialize_pem() })
}

/// Returns whether a certificate lists all `hosts` as subject alternative names.
pub(super) fn covers(cert: &str, hosts: &[String]) -> bool {
    let names = hosts_of(cert);
    hosts.iter().all(|host| names.contains(host))
}

/// Returns the subject alternative names of a certificate.
pub(super) fn hosts_of(cert: &str) -> Vec<String> {
    Certificate::first_in(cert).map(|first| first.hosts).unwrap_or_default()
}

/// Returns a name that no other CA in a bundle has.
fn unique_name(prefix: &str) -> String {
    format!("{prefix}{:08x}", rand::random::<u32>())
}

fn authority_params(name: &str) -> Result<CertificateParams, Error> {
    let mut params = params(name, Vec::new(), AUTHORITY_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn leaf_params(name: &str, hosts: Vec<String>) -> Result<CertificateParams, Error> {
    let mut params = params(name, hosts, LEAF_DAYS)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    // The default is derived from the key, and browsers reject two certificates with one issuer and serial number.
    params.serial_number = Some(SerialNumber::from_slice(&rand::random::<[u8; 16]>()));
    Ok(params)
}

fn params(common_name: &str, mut names: Vec<String>, days: u32) -> Result<CertificateParams, Error> {
    names.sort();
    names.dedup();
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.remove(DnType::CommonName);
    params.distinguished_name.push(DnType::CommonName, common_name);
    let now = SystemTime::now();
    // Backdate by a day, in case another machine's clock is behind.
    params.not_before = (now - DAY).into();
    params.not_after = (now + DAY * days).into();
    Ok(params)
}
