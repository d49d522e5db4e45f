//! Reads X.509 certificates, and checks who signed them.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use mux_raft::machine::restore::TlsIssuers;
use mux_raft::text_file;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use sha2::{Digest as _, Sha256};
use std::net::IpAddr;
use std::path::Path;
use x509_parser::extensions::GeneralName;
use x509_parser::x509::X509Name;

/// The beginning of the common name of every API CA that this program creates.
pub(crate) const API_CA_PREFIX: &str = "muxd API CA ";

/// The end of the common name of a cluster's first Raft CA, and the beginning of those of its successors.
pub(crate) const FIRST_RAFT_CA_SUFFIX: &str = " replicas";
pub(crate) const RAFT_CA_PREFIX: &str = "muxd Raft CA ";

/// The number of bytes in a PEM line of 64 characters.
const PEM_LINE_BYTES: usize = 48;

/// A parsed certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    der: Vec<u8>,
    /// The subject's common name.
    pub(crate) name: String,
    /// The issuer's common name.
    pub(crate) issuer_name: String,
    /// The DNS names and IP addresses.
    pub(crate) hosts: Vec<String>,
    /// The DER-encoded SubjectPublicKeyInfo.
    pub(crate) key_info: Vec<u8>,
    /// The public key without its algorithm.
    key: Vec<u8>,
    pub(crate) is_ca: bool,
    pub(crate) expires_at_ms: u64,
}

impl Certificate {
    /// Returns the valid certificates of a PEM text. Other blocks, such as private keys, are left out.
    #[must_use]
    pub fn all_in(pem: &[u8]) -> Vec<Self> {
        let pem = text_file::pem(pem);
        CertificateDer::pem_slice_iter(&pem)
            .map_while(Result::ok)
            .filter_map(|der| Self::parse(&der))
            .collect()
    }

    /// Returns the certificates like [`Self::all_in`], but with the API CA first if it issued the first one. Some clients
    /// read only one certificate, and an `lndconnect` URI has room for no more.
    #[must_use]
    pub fn for_clients(pem: &[u8]) -> Vec<Self> {
        let mut all = Self::all_in(pem);
        let issuer_of = |first: &Self| all.iter().position(|ca| ca.is_api_ca() && first.is_issued_by(ca));
        if let Some(at) = all.first().and_then(issuer_of) {
            all[..=at].rotate_right(1);
        }
        all
    }

    pub(crate) fn first_in(pem: &str) -> Option<Self> {
        Self::all_in(pem.as_bytes()).into_iter().next()
    }

    /// Returns the certificates of a file, or none if it cannot be read. Blocks.
    pub(crate) fn all_in_file(path: &Path) -> Vec<Self> {
        Self::all_in(&std::fs::read(path).unwrap_or_default())
    }

    pub(crate) fn first_in_file(path: &Path) -> Option<Self> {
        Self::all_in_file(path).into_iter().next()
    }

    fn parse(der: &[u8]) -> Option<Self> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der).ok()?;
        let names = parsed.subject_alternative_name().ok().flatten();
        let expires_at = u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0);
        Some(Self {
            der: der.to_vec(),
            name: common_name(parsed.subject()),
            issuer_name: common_name(parsed.issuer()),
            hosts: names.iter().flat_map(|names| &names.value.general_names).filter_map(host).collect(),
            key_info: parsed.public_key().raw.to_vec(),
            key: parsed.public_key().subject_public_key.data.to_vec(),
            is_ca: parsed.is_ca(),
            expires_at_ms: expires_at.saturating_mul(1_000),
        })
    }

    /// Returns the DER encoding.
    #[must_use]
    pub fn der(&self) -> &[u8] {
        &self.der
    }

    /// Returns whether the certificate is valid for this DNS name or IP address.
    #[must_use]
    pub fn lists(&self, host: &str) -> bool {
        self.hosts.iter().any(|listed| listed == host)
    }

    /// Returns whether this is the certificate of an API CA that this program created.
    #[must_use]
    pub fn is_api_ca(&self) -> bool {
        self.is_ca && self.name.starts_with(API_CA_PREFIX)
    }

    /// Returns whether the key of `issuer` signed this certificate. Dates and constraints are not checked.
    pub(crate) fn is_issued_by(&self, issuer: &Self) -> bool {
        x509_parser::parse_x509_certificate(&self.der).is_ok_and(|(_, parsed)| {
            issuer.verifies(parsed.tbs_certificate.as_ref(), &parsed.signature_value.data)
        })
    }

    /// Returns whether this certificate's key made the signature.
    pub(super) fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        let algorithms = mux_raft_io::crypto_provider().signature_verification_algorithms.all;
        algorithms.iter().any(|algorithm| algorithm.verify_signature(&self.key, message, signature).is_ok())
    }

    pub(crate) fn pem(&self) -> String {
        let lines: Vec<_> =
            self.der.chunks(PEM_LINE_BYTES).map(|line| BASE64_STANDARD.encode(line)).collect();
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
    }
}

/// Encodes certificates as a PEM text.
#[must_use]
pub fn to_pem(certificates: &[Certificate]) -> String {
    certificates.iter().map(Certificate::pem).collect()
}

/// Identifies the CAs of a replica's Raft and API certificates, from their PEM texts. All CAs that this program did not create
/// count as one, because their keys are not in a recovery file.
pub(crate) fn issuers_of(raft: &[u8], api: &[u8]) -> TlsIssuers {
    let is_own = |name: &String| {
        name.starts_with(API_CA_PREFIX)
            || name.starts_with(RAFT_CA_PREFIX)
            || name.ends_with(FIRST_RAFT_CA_SUFFIX)
    };
    TlsIssuers([raft, api].map(|pem| {
        let name = Certificate::all_in(pem).into_iter().next().map(|leaf| leaf.issuer_name).filter(is_own);
        let digest = Sha256::digest(name.unwrap_or_default());
        std::array::from_fn(|at| digest[at])
    }))
}

fn common_name(name: &X509Name<'_>) -> String {
    name.iter_common_name().find_map(|name| name.as_str().ok()).unwrap_or_default().to_owned()
}

fn host(name: &GeneralName<'_>) -> Option<String> {
    match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
            v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)).ok().map(|ip| ip.to_string())
        }
        _ => None,
    }
}
