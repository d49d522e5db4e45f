//! Resolves the addresses, certificates and macaroon of a connection from the flags and a replica's configuration.

use crate::muxcli::args::ConnectionArgs;
use crate::muxcli::endpoint::{CertificateTrust, ClientCertificate};
use crate::muxcli::failure::Failure;
use mux_raft::text_file;
use muxd_api::handlers::AdminToken;
use muxd_common::config::FileChecker;
use muxd_common::input::{encoded, mask};
use muxd_lightning::keys::ClusterKeys;
use muxd_replica::config::Security;
use muxd_replica::macaroon::{Bakery, Standard};
use muxd_setup::certificates::Certificate;
use muxd_setup::config::{ApiAuth, Config};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tonic::metadata::{Ascii, MetadataValue};
use zeroize::Zeroizing;

/// The root keys of the macaroons that `--config` derives for one command. The audit log shows them as 13 digits.
pub(super) const ONE_TIME_ROOT_KEYS: std::ops::Range<u64> = 9_000_000_000_000..10_000_000_000_000;

/// The resolved connection settings: addresses, trusted certificates and macaroon.
pub(super) struct ConnectionSettings {
    pub(super) rpc: Vec<String>,
    pub(super) trust: CertificateTrust,
    pub(super) certificate_file: PathBuf,
    pub(super) own: Option<ClientCertificate>,
    pub(super) macaroon: Option<MetadataValue<Ascii>>,
    /// Present if the macaroon is derived from the seed.
    pub(super) bakery: Option<Bakery>,
}

impl ConnectionSettings {
    /// Resolves the settings. Flags and environment variables take precedence over `--config`.
    pub(super) fn of(target: &ConnectionArgs) -> Result<Self, Failure> {
        let parts = target.config.as_ref().map(|path| Config::parse_parts(path, &[])).transpose();
        let (config, security) = parts.map_err(|error| Failure::Usage(error.to_string()))?.unzip();
        let (config, security) =
            (config.map(Config::with_renewed_certificates), security.unwrap_or_default());
        let own = client_certificate(target, config.as_ref().filter(|_| security.client_ca.is_some()))?;
        let rpc = if target.rpc.is_empty() {
            config
                .as_ref()
                .map(|config| vec![local_address(config).to_string()])
                .ok_or_else(|| missing("--rpc"))?
        } else {
            target.rpc.clone()
        };
        let (trust, certificate_file) = match (&target.tls_cert, &config) {
            (Some(path), _) => (CertificateTrust::Issuers(certificate(path)?), path.clone()),
            (None, Some(config)) => {
                let local = target.rpc.is_empty().then(|| local_address(config));
                (own_certificate(&config.api.tls_cert, local)?, config.api.tls_cert.clone())
            }
            (None, None) => return Err(missing("--tls-cert")),
        };
        let (macaroon, bakery) = match (&target.macaroon, &config) {
            (Some(path), _) => (Some(metadata(&encoded::macaroon(&read("--macaroon", path)?))?), None),
            (None, Some(config)) if config.api.auth != ApiAuth::None => {
                let (macaroon, bakery) = derived(config, &security)?;
                (Some(macaroon), Some(bakery))
            }
            // Send no macaroon. Only a cluster with api.auth = "none" accepts such a call.
            (None, _) => (None, None),
        };
        Ok(Self { rpc, trust, certificate_file, own, macaroon, bakery })
    }
}

/// Returns the client certificate from the flags. The default is the Raft certificate of `replica`.
fn client_certificate(
    target: &ConnectionArgs,
    replica: Option<&Config>,
) -> Result<Option<ClientCertificate>, Failure> {
    let (cert, key) = match (&target.tls_client_cert, &target.tls_client_key, replica) {
        (Some(cert), Some(key), _) => (("--tls-client-cert", cert), ("--tls-client-key", key)),
        (None, None, Some(Config { raft, .. })) => {
            (("raft.tls_cert", &raft.tls_cert), ("raft.tls_key", &raft.tls_key))
        }
        (None, None, None) => return Ok(None),
        _ => {
            return Err(Failure::Usage(
                "pass both --tls-client-cert and --tls-client-key, or neither".into(),
            ));
        }
    };
    let mut files = FileChecker::default();
    files.key_pair(cert, key);
    match files.problems.first() {
        Some(problem) => {
            Err(Failure::Usage(format!("{}: {}: {}", problem.key, problem.wrong, problem.remedy)))
        }
        None => Ok(Some(ClientCertificate { cert: cert.1.clone(), key: key.1.clone() })),
    }
}

pub(in crate::muxcli) fn certificate(path: &Path) -> Result<Vec<u8>, Failure> {
    Ok(text_file::pem(&read("--tls-cert", path)?).into_owned())
}

/// Returns how to verify the local replica's TLS certificate. A certificate from another issuer than the cluster's
/// API CA is pinned, because that issuer may have other customers and the certificate may not cover the local address.
/// So is one that lacks `local`, because an added replica shares the certificate of the others.
fn own_certificate(path: &Path, local: Option<SocketAddr>) -> Result<CertificateTrust, Failure> {
    let pem = certificate(path)?;
    let issued = x509_parser::pem::parse_x509_pem(&pem).is_ok_and(|(_, first)| {
        first.parse_x509().is_ok_and(|certificate| certificate.issuer() != certificate.subject())
    });
    let chain = Certificate::all_in(&pem);
    let is_unlisted =
        local.zip(chain.first()).is_some_and(|(local, own)| !own.lists(&local.ip().to_string()));
    let is_pinned = is_unlisted || (issued && !chain.iter().any(Certificate::is_api_ca));
    Ok(if is_pinned { CertificateTrust::Exactly(path.to_owned()) } else { CertificateTrust::Issuers(pem) })
}

fn local_address(config: &Config) -> SocketAddr {
    let listen = config.api.listen;
    if listen.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, listen.port()).into() } else { listen }
}

/// Derives an operator's credential from the seed and the replica's newest credential key.
fn derived(config: &Config, security: &Security) -> Result<(MetadataValue<Ascii>, Bakery), Failure> {
    let seed = config
        .seed(security)
        .map_err(|error| Failure::Usage(format!("{error}; alternatively, pass --macaroon")))?;
    let keys = config.keyring(Arc::new(ClusterKeys::derive(&seed))).newest_keys();
    let bakery = Bakery::new(&keys);
    let macaroon = if security.admin_token {
        AdminToken::derive(&keys).to_file_bytes()
    } else {
        under_new_root_key(&bakery).1
    };
    Ok((metadata(&macaroon)?, bakery))
}

/// Bakes an administrator's macaroon. A new root key cannot have been revoked, so the seed always gives access.
pub(super) fn under_new_root_key(bakery: &Bakery) -> (u64, Zeroizing<Vec<u8>>) {
    let root_key = rand::random_range(ONE_TIME_ROOT_KEYS);
    (root_key, bakery.bake(root_key, &Standard::Admin.permissions(), &rand::random()).to_bytes())
}

/// Encodes a macaroon as gRPC metadata, marked as sensitive so that it is never printed.
pub(super) fn metadata(macaroon: &[u8]) -> Result<MetadataValue<Ascii>, Failure> {
    let mut value: MetadataValue<Ascii> = hex::encode(macaroon)
        .parse()
        .map_err(|_| Failure::Usage("--macaroon: cannot encode the file as gRPC metadata".into()))?;
    value.set_sensitive(true);
    Ok(value)
}

fn read(flag: &str, path: &Path) -> Result<Vec<u8>, Failure> {
    std::fs::read(path).map_err(|error| Failure::Usage(format!("{flag} {}: {error}", mask::path(path))))
}

fn missing(flag: &str) -> Failure {
    Failure::Usage(format!(
        "{flag} is missing: pass --rpc and --tls-cert (and --macaroon), or --config muxd.toml"
    ))
}
