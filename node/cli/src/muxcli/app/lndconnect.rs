//! Encodes the API's certificates for an application: as PEM, and in an `lndconnect` URI.

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine as _};
use x509_parser::pem::Pem;

/// The number of bytes in a PEM line of 64 characters.
const PEM_LINE_BYTES: usize = 48;

/// The DER certificates of a PEM file, without any private key that the file also contains.
pub(super) struct ApiCertificates(Vec<Vec<u8>>);

impl ApiCertificates {
    pub(super) fn parse(pem: &[u8]) -> Self {
        let blocks = Pem::iter_from_buffer(pem).map_while(Result::ok);
        Self(blocks.filter(|block| block.label == "CERTIFICATE").map(|block| block.contents).collect())
    }

    pub(super) fn to_pem(&self) -> String {
        let mut text = String::new();
        for der in &self.0 {
            let lines: Vec<_> = der.chunks(PEM_LINE_BYTES).map(|line| BASE64_STANDARD.encode(line)).collect();
            text +=
                &format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"));
        }
        text
    }

    /// Returns an `lndconnect` URI, which has room for only the first certificate.
    pub(super) fn uri(&self, address: &str, macaroon: &[u8]) -> String {
        let cert = self.0.first().map(|der| format!("cert={}&", BASE64_URL_SAFE_NO_PAD.encode(der)));
        let macaroon = BASE64_URL_SAFE_NO_PAD.encode(macaroon);
        format!("lndconnect://{address}?{}macaroon={macaroon}", cert.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
