//! Checks that the files in a configuration exist, are readable, have the right format and match each other.

use super::problem::Problem;
use crate::input::credential;
use crate::input::encoded;
use crate::input::mask;
use crate::input::mounted::{self, closing, is_open};
use mux_raft_io::TlsPaths;
use mux_raft_io::text_file;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, RootCertStore};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// A certificate that expires within this many seconds causes a warning.
const ENDS_SOON_S: i64 = 30 * 86_400;

const DAY_S: i64 = 86_400;

/// The suggested fix for a path that contains an unexpanded `~` (see [`is_in_tilde`]).
pub const TILDE_REMEDY: &str = "write the full path: only a shell expands ~ to the home directory";

/// Returns whether `path` contains an unexpanded `~`, which was probably meant as the home directory.
pub fn is_in_tilde(path: &Path) -> bool {
    path.iter().any(|part| part == "~")
}

/// Checks files and collects the errors and warnings.
#[derive(Default)]
pub struct FileChecker {
    /// The errors found so far.
    pub problems: Vec<Problem>,
    /// The warnings found so far.
    pub warnings: Vec<Problem>,
}

/// A certificate chain, starting with the end-entity certificate.
pub type CertificateChain = Vec<CertificateDer<'static>>;

impl FileChecker {
    fn problem(&mut self, key: &str, wrong: impl Into<String>, remedy: impl Into<String>) {
        self.problems.push(Problem::new(key, wrong, remedy));
    }

    fn read(&mut self, key: &str, path: &Path) -> Option<Vec<u8>> {
        match credential::read(path) {
            Ok(bytes) => Some(bytes),
            Err(error) => {
                let remedy = match error.kind() {
                    ErrorKind::IsADirectory => mounted::NO_FILE_REMEDY,
                    _ if is_in_tilde(path) => TILDE_REMEDY,
                    _ => "correct the path, or make the file readable by this user",
                };
                let is_missing = error.kind() == ErrorKind::NotFound;
                let problem = Problem::new(key, format!("{}: {error}", mask::path(path)), remedy);
                self.problems.push(Problem { is_missing, ..problem });
                None
            }
        }
    }

    /// Reads a PEM file of certificates, and checks that each one can be parsed.
    pub fn certificates(&mut self, key: &str, path: &Path) -> Option<CertificateChain> {
        let bytes = self.read(key, path)?;
        let chain: Result<CertificateChain, _> =
            CertificateDer::pem_slice_iter(&text_file::pem(&bytes)).collect();
        let wrong = match chain {
            Ok(chain) if chain.is_empty() => "the file contains no certificate".to_owned(),
            Ok(chain) => match chain.iter().find_map(|der| ends_at(der).err()) {
                None => return Some(chain),
                Some(why) => format!("cannot parse a certificate in the file: {why:#}"),
            },
            Err(error) => text_file::why_no_pem(&error).to_owned(),
        };
        let remedy = "provide the certificate in PEM format (-----BEGIN CERTIFICATE-----)";
        self.problem(key, format!("{}: {wrong}", mask::path(path)), remedy);
        None
    }

    /// Reads a certificate and its private key, and checks that they match. `cert` and `key` each hold the name of a
    /// setting and the file path that it is set to.
    pub fn key_pair(&mut self, cert: (&str, &PathBuf), key: (&str, &PathBuf)) -> Option<CertificateChain> {
        let chain = self.certificates(cert.0, cert.1);
        let secret = self.secret(key.0, key.1);
        let chain = chain?;
        self.warn_of_end(cert.0, &chain);
        let der = match PrivateKeyDer::from_pem_slice(&text_file::pem(&secret?)) {
            Ok(der) => der,
            Err(error) => {
                let remedy = "provide the private key in PEM format (-----BEGIN PRIVATE KEY-----)";
                let wrong = text_file::why_no_pem(&error);
                self.problem(key.0, format!("{}: {wrong}", mask::path(key.1)), remedy);
                return None;
            }
        };
        match CertifiedKey::from_der(chain.clone(), der, &mux_raft_io::crypto_provider()) {
            Ok(_) => Some(chain),
            Err(rustls::Error::InconsistentKeys(_)) => {
                let wrong =
                    format!("{} does not match the certificate {}", mask::path(key.1), cert.1.display());
                self.problem(key.0, wrong, format!("use the private key of the certificate in {}", cert.0));
                None
            }
            Err(error) => {
                let remedy = "use an ECDSA (P-256, P-384), Ed25519 or RSA key";
                self.problem(key.0, format!("{}: {error}", mask::path(key.1)), remedy);
                None
            }
        }
    }

    /// Reads a secret file, and reports an error if all users can access it.
    fn secret(&mut self, key: &str, path: &Path) -> Option<zeroize::Zeroizing<Vec<u8>>> {
        let bytes = self.read(key, path)?.into();
        if is_open(path) {
            self.problem(key, format!("{} is accessible to all users", path.display()), closing(path));
        }
        Some(bytes)
    }

    /// Checks that a file looks like an LND macaroon. Only LND can verify that the macaroon is valid.
    pub fn macaroon(&mut self, key: &str, path: &Path) {
        let Some(bytes) = self.read(key, path) else { return };
        let remedy = "create a macaroon with `lncli bakemacaroon --save_to` (see docs/manual-setup.md)";
        if bytes.is_empty() {
            self.problem(key, format!("{} is empty", path.display()), remedy);
        } else if !encoded::is_of_lnd(&encoded::macaroon(&bytes)) {
            let wrong = format!("{} does not look like an LND macaroon", path.display());
            self.warnings.push(Problem::new(key, wrong, remedy));
        }
        let (path, _) = credential::split(path);
        if is_open(path) {
            let wrong = format!("{} is accessible to all users", path.display());
            self.warnings.push(Problem::new(key, wrong, closing(path)));
        }
    }

    /// Warns if a certificate in `chain` has expired or expires soon.
    pub fn warn_of_end(&mut self, key: &str, chain: &CertificateChain) {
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
            let remedy = "replace the certificate; a running replica reloads it without a restart";
            self.warnings.push(Problem::new(key, wrong, remedy));
        }
    }
}

/// Returns the expiry time of a certificate, in seconds since the Unix epoch.
fn ends_at(der: &CertificateDer<'_>) -> anyhow::Result<i64> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).map_err(anyhow::Error::msg)?;
    Ok(certificate.validity().not_after.timestamp())
}

/// Returns the reason why other replicas would reject this replica's certificate, if any. Expiry is checked separately.
pub fn wrong_issuer(ca: &CertificateChain, own: &CertificateChain, id: u64) -> Option<Problem> {
    let mut roots = RootCertStore::empty();
    for certificate in ca {
        roots.add(certificate.clone()).ok()?;
    }
    let provider = Arc::new(mux_raft_io::crypto_provider());
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build().ok()?;
    let name = format!("replica-{id}.{}", TlsPaths::DEFAULT_DOMAIN);
    let server = ServerName::try_from(name.clone()).ok()?;
    let (end_entity, intermediates) = own.split_first()?;
    let wrong =
        verifier.verify_server_cert(end_entity, intermediates, &server, &[], UnixTime::now()).err()?;
    let rustls::Error::InvalidCertificate(error) = wrong else { return None };
    match error {
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            let wrong = format!("the certificate was not issued for replica {id}");
            let remedy = format!("use this replica's certificate, which must contain the DNS name {name}");
            Some(Problem::new("raft.tls_cert", wrong, remedy))
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            let wrong = "the certificate was not issued by the CA in raft.tls_ca";
            let remedy = "use a certificate and a CA from the same run of `muxd init`";
            Some(Problem::new("raft.tls_cert", wrong, remedy))
        }
        // An expired or not yet valid certificate is not an error here, because the clock may be wrong. Expiry causes a
        // warning.
        _ => None,
    }
}
