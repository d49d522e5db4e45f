//! Encodes the API's certificates for an application: as PEM, and in an `lndconnect` URI.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use muxd_setup::certificates::{Certificate, to_pem};
use std::net::IpAddr;
use x509_parser::extensions::GeneralName;

/// The certificates of a PEM file, without any private key that the file also contains.
pub(super) struct ApiCertificates(Vec<Certificate>);

impl ApiCertificates {
    pub(super) fn parse(pem: &[u8]) -> Self {
        Self(Certificate::for_clients(pem))
    }

    pub(super) fn to_pem(&self) -> String {
        to_pem(&self.0)
    }

    /// Returns false if every certificate names only other hosts. A CA's certificate names none, and may cover any, but
    /// the cluster's API CA comes with the certificates that it issued.
    pub(super) fn may_cover(&self, host: &str) -> bool {
        self.0.iter().filter(|one| self.0.len() == 1 || !one.is_api_ca()).any(|one| {
            let Ok((_, parsed)) = x509_parser::parse_x509_certificate(one.der()) else { return true };
            let Ok(Some(names)) = parsed.subject_alternative_name() else { return true };
            names.value.general_names.iter().any(|name| matches_host(name, host))
        })
    }

    /// Returns an `lndconnect` URI, which has room for only the first certificate.
    pub(super) fn uri(&self, address: &str, macaroon: &[u8]) -> String {
        let cert =
            self.0.first().map(|first| format!("cert={}&", BASE64_URL_SAFE_NO_PAD.encode(first.der())));
        let macaroon = BASE64_URL_SAFE_NO_PAD.encode(macaroon);
        format!("lndconnect://{address}?{}macaroon={macaroon}", cert.unwrap_or_default())
    }
}

fn matches_host(name: &GeneralName<'_>, host: &str) -> bool {
    match (name, host.parse::<IpAddr>().ok()) {
        (GeneralName::IPAddress(bytes), Some(IpAddr::V4(ip))) => *bytes == ip.octets().as_slice(),
        (GeneralName::IPAddress(bytes), Some(IpAddr::V6(ip))) => *bytes == ip.octets().as_slice(),
        (GeneralName::DNSName(name), None) => match (name.strip_prefix("*."), host.split_once('.')) {
            (Some(domain), Some((_, parent))) => domain.eq_ignore_ascii_case(parent),
            _ => name.eq_ignore_ascii_case(host),
        },
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_covers_its_names_addresses_and_wildcards() {
        let names = ["localhost", "*.mux.example", "127.0.0.1", "::1"].map(str::to_owned);
        let made = rcgen::generate_simple_self_signed(names).unwrap();
        let certificates = ApiCertificates::parse(made.cert.pem().as_bytes());
        for host in ["LocalHost", "a.mux.example", "127.0.0.1", "::1"] {
            assert!(certificates.may_cover(host), "{host}");
        }
        for host in ["mux.example", "a.b.mux.example", "0.0.0.0"] {
            assert!(!certificates.may_cover(host), "{host}");
        }
    }

    #[test]
    fn the_uri_of_a_replicas_chain_has_the_api_ca_and_its_names_are_still_checked() {
        let authority = |name: &str| {
            let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
            params.distinguished_name.push(rcgen::DnType::CommonName, name);
            params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            rcgen::CertifiedIssuer::self_signed(params, rcgen::KeyPair::generate().unwrap()).unwrap()
        };
        for (name, is_own) in [("muxd API CA 1", true), ("a public CA", false)] {
            let (ca, key) = (authority(name), rcgen::KeyPair::generate().unwrap());
            let params = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
            let leaf = params.signed_by(&key, &ca).unwrap();
            let certificates = ApiCertificates::parse([leaf.pem(), ca.pem()].concat().as_bytes());
            let first = BASE64_URL_SAFE_NO_PAD.encode(if is_own { ca.der() } else { leaf.der() });
            assert!(certificates.uri("a:1", &[]).contains(&first), "{name}");
            assert_eq!(certificates.may_cover("mux.example"), !is_own);
        }
    }

    #[test]
    fn only_the_certificate_of_a_combined_file_is_passed_on() {
        let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let combined = format!("{}{}", made.signing_key.serialize_pem(), made.cert.pem());
        let certificates = ApiCertificates::parse(combined.as_bytes());
        assert_eq!(certificates.to_pem(), made.cert.pem());
        let der = BASE64_URL_SAFE_NO_PAD.encode(made.cert.der());
        assert_eq!(
            certificates.uri("[::1]:7", &[0xfb, 0xff]),
            format!("lndconnect://[::1]:7?cert={der}&macaroon=-_8")
        );
    }
}
