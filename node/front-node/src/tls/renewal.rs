//! Decides whether a certificate from a chain's CA belongs to the same server as the chain's own certificate.
//!
//! The dialled address alone cannot decide it: a certificate often lacks it, and a machine's other services share it.

use rustls::RootCertStore;
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use std::collections::BTreeSet;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

/// Why a certificate from the file's CA is refused. Each text continues "the certificate, which".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RefusedRenewal {
    /// An attacker on the network path can obtain a public CA's certificate for the same names.
    #[error("has a new key, from a CA that is public or whose root is not in the file")]
    PublicCa,
    #[error(
        "is from the file's CA, but has a new key and is not for the same subject, DNS names and address"
    )]
    OtherNames,
    #[error("has a new key, and no DNS name that tells it from the CA's other servers")]
    NoOwnName,
    /// The file may have been replaced because the earlier key leaked.
    #[error("is older than the one in the file (LND loads a new one only when it starts)")]
    Older,
}

/// Checks a certificate that one of `authorities` has issued. They are the CAs among `pins`.
pub(super) fn check(
    pins: &[CertificateDer<'static>],
    authorities: &RootCertStore,
    presented: &CertificateDer<'_>,
    host: &ServerName<'_>,
) -> Result<(), RefusedRenewal> {
    let (cas, mut servers): (Vec<_>, Vec<_>) =
        pins.iter().filter_map(|pin| parse(pin)).partition(|pin| pin.is_ca());
    let new = parse(presented).ok_or(RefusedRenewal::OtherNames)?;
    if servers.iter().any(|old| old.public_key().raw == new.public_key().raw) {
        return Ok(());
    }
    let has_roots =
        cas.iter().all(|ca| cas.iter().any(|root| root.subject().as_raw() == ca.issuer().as_raw()));
    let is_public =
        |subject: &[u8]| webpki_roots::TLS_SERVER_ROOTS.iter().any(|root| *root.subject == *subject);
    if !has_roots || authorities.roots.iter().any(|ca| is_public(&ca.subject)) {
        return Err(RefusedRenewal::PublicCa);
    }
    // A certificate with further names may be that of another service on the same machine.
    let names = dns_names(&new);
    servers.retain(|old| old.subject().as_raw() == new.subject().as_raw() && dns_names(old) == names);
    let has_lost_host = !is_for(presented, host) && pins.iter().any(|pin| is_for(pin, host));
    match servers.iter().map(|old| old.validity().not_before).min() {
        None => Err(RefusedRenewal::OtherNames),
        Some(_) if has_lost_host => Err(RefusedRenewal::OtherNames),
        Some(_) if names.iter().all(|name| name.starts_with('*')) => Err(RefusedRenewal::NoOwnName),
        Some(issued) if new.validity().not_before < issued => Err(RefusedRenewal::Older),
        Some(_) => Ok(()),
    }
}

fn is_for(certificate: &CertificateDer<'_>, host: &ServerName<'_>) -> bool {
    ParsedCertificate::try_from(certificate).is_ok_and(|parsed| verify_server_name(&parsed, host).is_ok())
}

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    x509_parser::parse_x509_certificate(der).ok().map(|(_, certificate)| certificate)
}

/// Omits `localhost`, which any server may have.
fn dns_names(certificate: &X509Certificate<'_>) -> BTreeSet<String> {
    let Ok(Some(extension)) = certificate.subject_alternative_name() else { return BTreeSet::new() };
    let names = extension.value.general_names.iter().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
        _ => None,
    });
    names.filter(|name| name != "localhost").collect()
}
