//! The files that a configuration names: there, readable, of the right kind, and fitting together.

use super::problem::Problem;
use crate::input::encoded;
use crate::input::mask;
use crate::input::mounted::{self, closing, is_open};
use mux_raft::replica::TlsPaths;
use mux_raft::text_file;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, RootCertStore};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// A certificate that ends sooner is warned of.
const ENDS_SOON_S: i64 = 30 * 86_400;

const DAY_S: i64 = 86_400;

/// What to do about [`is_in_tilde`].
pub const TILDE_REMEDY: &str = "write the whole path: only a shell makes a home directory of ~";

/// Whether somebody probably meant a home directory.
pub fn is_in_tilde(path: &Path) -> bool {
    path.iter().any(|part| part == "~")
}

/// Looks at files and gathers what is wrong with them.
#[derive(Default)]
pub struct Files {
    pub problems: Vec<Problem>,
    pub warnings: Vec<Problem>,
}

/// PEM certificates, the end entity's first.
pub type Chain = Vec<CertificateDer<'static>>;

impl Files {
    fn problem(&mut self, key: &str, wrong: impl Into<String>, remedy: impl Into<String>) {
        self.problems.push(Problem::new(key, wrong, remedy));
    }

    fn read(&mut self, key: &str, path: &Path) -> Option<Vec<u8>> {
        match std::fs::read(path) {
            Ok(bytes) => Some(bytes),
            Err(error) => {
                let remedy = match error.kind() {
                    ErrorKind::IsADirectory => mounted::NO_FILE_REMEDY,
                    _ if is_in_tilde(path) => TILDE_REMEDY,
                    _ => "correct the path, or make the file readable for this user",
                };
                let is_missing = error.kind() == ErrorKind::NotFound;
                let problem = Problem::new(key, format!("{}: {error}", mask::path(path)), remedy);
                self.problems.push(Problem { is_missing, ..problem });
                None
            }
        }
    }

    /// A file of certificates, each of which can be read.
    pub fn certificates(&mut self, key: &str, path: &Path) -> Option<Chain> {
        let bytes = self.read(key, path)?;
        let chain: Result<Chain, _> = CertificateDer::pem_slice_iter(&text_file::pem(&bytes)).collect();
        let wrong = match chain {
            Ok(chain) if chain.is_empty() => "it holds no certificate".to_owned(),
            Ok(chain) => match chain.iter().find_map(|der| ends_at(der).err()) {
                None => return Some(chain),
                Some(why) => format!("a certificate in it cannot be read: {why}"),
            },
            Err(error) => text_file::why_no_pem(&error).to_owned(),
        };
        let remedy = "put the certificate there in PEM (-----BEGIN CERTIFICATE-----)";
        self.problem(key, format!("{}: {wrong}", mask::path(path)), remedy);
        None
    }

    /// A certificate and its private key.
    pub fn key_pair(&mut self, cert: (&str, &PathBuf), key: (&str, &PathBuf)) -> Option<Chain> {
        let chain = self.certificates(cert.0, cert.1);
        let secret = self.secret(key.0, key.1);
        let chain = chain?;
        self.warn_of_end(cert.0, &chain);
        let der = match PrivateKeyDer::from_pem_slice(&text_file::pem(&secret?)) {
            Ok(der) => der,
            Err(error) => {
                let remedy = "put the private key there in PEM (-----BEGIN PRIVATE KEY-----)";
                let wrong = text_file::why_no_pem(&error);
                self.problem(key.0, format!("{}: {wrong}", mask::path(key.1)), remedy);
                return None;
            }
        };
        match CertifiedKey::from_der(chain.clone(), der, &ring::default_provider()) {
            Ok(_) => Some(chain),
            Err(rustls::Error::InconsistentKeys(_)) => {
                let wrong = format!("{} does not belong to {}", mask::path(key.1), cert.1.display());
                self.problem(key.0, wrong, format!("use the key that {} was made for", cert.0));
                None
            }
            Err(error) => {
                let remedy = "use an ECDSA (P-256, P-384), Ed25519 or RSA key";
                self.problem(key.0, format!("{}: {error}", mask::path(key.1)), remedy);
                None
            }
        }
    }

    /// A file that only its owner may read.
    fn secret(&mut self, key: &str, path: &Path) -> Option<zeroize::Zeroizing<Vec<u8>>> {
        let bytes = self.read(key, path)?.into();
        if is_open(path) {
            self.problem(key, format!("{} is open to every user", path.display()), closing(path));
        }
        Some(bytes)
    }

    /// An LND's macaroon. Whether it takes it only LND can say.
    pub fn macaroon(&mut self, key: &str, path: &Path) {
        let Some(bytes) = self.read(key, path) else { return };
        let remedy = "bake one, see docs/getting-started.md: `lncli bakemacaroon --save_to`";
        if bytes.is_empty() {
            self.problem(key, format!("{} is empty", path.display()), remedy);
        } else if !encoded::is_of_lnd(&encoded::macaroon(&bytes)) {
            let wrong = format!("{} does not look like a macaroon of LND", path.display());
            self.warnings.push(Problem::new(key, wrong, remedy));
        }
        if is_open(path) {
            let wrong = format!("{} is open to every user", path.display());
            self.warnings.push(Problem::new(key, wrong, closing(path)));
        }
    }

    /// Warns if a certificate has ended, or does so soon.
    pub fn warn_of_end(&mut self, key: &str, chain: &Chain) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_secs());
        let now = i64::try_from(now).unwrap_or(i64::MAX);
        let Some(end) = chain.iter().filter_map(|der| ends_at(der).ok()).min() else { return };
        let left = end.saturating_sub(now);
        if left < ENDS_SOON_S {
            let wrong = if left < 0 {
                "the certificate has expired".to_owned()
            } else {
                format!("the certificate expires in {} days", left / DAY_S)
            };
            let remedy = "put a new one in its place; a running replica takes it without a restart";
            self.warnings.push(Problem::new(key, wrong, remedy));
        }
    }
}

/// Seconds since the Unix epoch.
fn ends_at(der: &CertificateDer<'_>) -> Result<i64, String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).map_err(|error| error.to_string())?;
    Ok(certificate.validity().not_after.timestamp())
}

/// What the other replicas would refuse in this replica's certificate. That it has expired is warned of elsewhere.
pub fn wrong_issuer(ca: &Chain, own: &Chain, id: u64) -> Option<Problem> {
    let mut roots = RootCertStore::empty();
    for certificate in ca {
        roots.add(certificate.clone()).ok()?;
    }
    let provider = Arc::new(ring::default_provider());
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build().ok()?;
    let name = format!("replica-{id}.{}", TlsPaths::DEFAULT_DOMAIN);
    let server = ServerName::try_from(name.clone()).ok()?;
    let (end_entity, intermediates) = own.split_first()?;
    let wrong =
        verifier.verify_server_cert(end_entity, intermediates, &server, &[], UnixTime::now()).err()?;
    match wrong {
        rustls::Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => {
            let remedy = format!("use the certificate of this replica: it must carry the DNS name {name}");
            Some(Problem::new("raft.tls_cert", format!("it is not replica {id}'s certificate"), remedy))
        }
        rustls::Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => {
            let remedy = "use the certificate and the authority of the same `muxd init`";
            Some(Problem::new("raft.tls_cert", "it was not issued by the authority in raft.tls_ca", remedy))
        }
        // Expired, or not valid yet: there is a warning, and clocks can be wrong.
        _ => None,
    }
}
