//! Certificate generation: a CA for mutual TLS between replicas, and one API certificate for clients to trust.
//!
//! The API certificate is self-signed and *not* a CA certificate, so any client can use it as its only trust anchor.
//! That includes OpenSSL, Go and rustls, which rejects a CA certificate as a server certificate.

use mux_raft::replica::TlsPaths;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, Error, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use std::net::IpAddr;
use std::time::{Duration, SystemTime};

const DAY: Duration = Duration::from_secs(24 * 3_600);
/// Validity of the CA certificate, in days. It can be long because the CA signs only one cluster's replicas and its key
/// is stored separately.
const AUTHORITY_DAYS: u32 = 20 * 365;
/// Validity of a leaf certificate in days, chosen to outlast the hardware. `mux_certificate_expiry_timestamp_seconds`
/// exposes the expiry.
const LEAF_DAYS: u32 = 5 * 365;

pub(super) struct PemKeyPair {
    pub(super) cert: String,
    pub(super) key: String,
}

pub(super) struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    cert: String,
}

impl CertificateAuthority {
    pub(super) fn new(cluster: &str) -> Result<Self, Error> {
        let params = authority_params(cluster)?;
        let key = KeyPair::generate()?;
        let cert = params.self_signed(&key)?.pem();
        Ok(Self { issuer: Issuer::new(params, key), cert })
    }

    /// Loads a CA that [`Self::new`] created. The CA keeps its original subject name even if the cluster was renamed by
    /// a restore.
    pub(super) fn load(cert: &str, key: &str) -> Result<Self, Error> {
        let issuer = Issuer::from_ca_cert_pem(cert, KeyPair::from_pem(key)?)?;
        Ok(Self { issuer, cert: cert.to_owned() })
    }

    /// Loads a CA like [`Self::load`], if the key belongs to the certificate.
    pub(super) fn load_matching(cert: &str, key: &str) -> Option<Self> {
        let (_, pem) = x509_parser::pem::parse_x509_pem(cert.as_bytes()).ok()?;
        let is_own = pem.parse_x509().ok()?.public_key().subject_public_key.data
            == KeyPair::from_pem(key).ok()?.public_key_raw();
        Self::load(cert, key).ok().filter(|_| is_own)
    }

    pub(super) fn cert_pem(&self) -> &str {
        &self.cert
    }

    pub(super) fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues a replica's certificate for both client and server use between replicas. Peers authenticate a replica
    /// only by its name ([`TlsPaths::name_of`]); `hosts` are included for other tools.
    pub(super) fn replica_certificate(&self, id: u64, hosts: Vec<String>) -> Result<PemKeyPair, Error> {
        let name = format!("replica-{id}");
        let mut names = vec![name.clone(), format!("{name}.{}", TlsPaths::DEFAULT_DOMAIN)];
        names.extend(hosts);
        let mut params = params(&name, names, LEAF_DAYS)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate()?;
        let cert = params.signed_by(&key, &self.issuer)?;
        Ok(PemKeyPair { cert: cert.pem(), key: key.serialize_pem() })
    }
}

/// Creates the self-signed API certificate that the replicas share.
pub(super) fn api_certificate(cluster: &str, hosts: Vec<String>) -> Result<PemKeyPair, Error> {
    let mut params = params(&format!("{cluster} API"), hosts, LEAF_DAYS)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = KeyPair::generate()?;
    let cert = params.self_signed(&key)?;
    Ok(PemKeyPair { cert: cert.pem(), key: key.serialize_pem() })
}

/// Returns whether a certificate lists all `hosts` as subject alternative names.
pub(super) fn covers(cert: &str, hosts: &[String]) -> bool {
    let names = hosts_of(cert);
    hosts.iter().all(|host| names.contains(host))
}

/// Returns the subject alternative names of a certificate.
pub(super) fn hosts_of(cert: &str) -> Vec<String> {
    use x509_parser::extensions::GeneralName;
    let Ok((_, pem)) = x509_parser::pem::parse_x509_pem(cert.as_bytes()) else { return Vec::new() };
    let Ok(parsed) = pem.parse_x509() else { return Vec::new() };
    let Ok(Some(names)) = parsed.subject_alternative_name() else { return Vec::new() };
    let host = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => ip(bytes).map(|ip| ip.to_string()),
        _ => None,
    };
    names.value.general_names.iter().filter_map(host).collect()
}

fn ip(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

fn authority_params(cluster: &str) -> Result<CertificateParams, Error> {
    let mut params = params(&format!("{cluster} replicas"), Vec::new(), AUTHORITY_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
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
