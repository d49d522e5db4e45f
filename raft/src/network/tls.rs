mod handshake;

pub(crate) use handshake::HandshakeParties;

use crate::text_file::read_pem;
use crate::types::ReplicaId;
use anyhow::anyhow;
use mux_raft_io::ConnectionLimiter;
use mux_raft_io::ServerTls;
use mux_raft_io::TlsPaths;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tonic::transport::{Certificate, ClientTlsConfig, Identity};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer as _, X509Certificate};

pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of inbound Raft connections. Each member uses two; the rest are for replicas that are joining.
const CONNECTIONS_MAX: usize = 128;

/// Idle timeout of an inbound connection. A live peer responds to keepalive pings much sooner.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// This replica's certificate and key, and the CA that it trusts. They can be reloaded while in use.
// `Debug` omits the private key.
#[derive(derive_more::Debug)]
#[debug("TlsMaterial {{ paths: {:?}, .. }}", self.paths)]
pub(crate) struct TlsMaterial {
    paths: TlsPaths,
    id: ReplicaId,
    current: RwLock<PemFiles>,
    /// Number of times that `current` was replaced.
    generation: AtomicU64,
    server: ServerTls,
    /// The connections that `server` has accepted.
    pub(crate) inbound: ConnectionLimiter,
    /// The last verified certificate of each replica. Every message comes with a certificate, and this avoids parsing
    /// it again.
    named: Mutex<BTreeMap<ReplicaId, Vec<u8>>>,
}

#[derive(PartialEq, Eq)]
struct PemFiles {
    ca: Vec<u8>,
    cert: Vec<u8>,
    key: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error("cannot read {path}: {source}")]
    Read { path: PathBuf, source: std::io::Error },
    #[error("certificate {path}: {reason}")]
    Certificate { path: PathBuf, reason: String },
}

impl TlsMaterial {
    /// Reads the files and checks that the certificate has this replica's DNS name. Blocks.
    pub(crate) fn load(paths: &TlsPaths, id: ReplicaId) -> Result<Self, TlsError> {
        let pem = PemFiles::read(paths)?;
        check_own_name(paths, &pem, id)?;
        let server = ServerTls::new(&pem.cert, &pem.key, Some(&pem.ca))
            .map_err(|reason| TlsError::Certificate { path: paths.cert.clone(), reason })?;
        let (current, generation) = (RwLock::new(pem), AtomicU64::new(0));
        let inbound = ConnectionLimiter::new("raft", CONNECTIONS_MAX, SILENCE_MAX);
        Ok(Self { paths: paths.clone(), id, current, generation, server, inbound, named: Mutex::default() })
    }

    /// Reloads the files for use by new connections. Returns `false` if they have not changed. Blocks.
    ///
    /// # Errors
    /// The files cannot be used. The previous certificates stay in use.
    pub(crate) fn reload(&self) -> Result<bool, TlsError> {
        self.reload_from(&self.paths)
    }

    /// Like [`Self::reload`], but reads other files.
    pub(crate) fn reload_from(&self, paths: &TlsPaths) -> Result<bool, TlsError> {
        let pem = PemFiles::read(paths)?;
        if *self.current.read() == pem {
            return Ok(false);
        }
        check_own_name(paths, &pem, self.id)?;
        self.server
            .replace(&pem.cert, &pem.key, Some(&pem.ca))
            .map_err(|reason| TlsError::Certificate { path: paths.cert.clone(), reason })?;
        *self.current.write() = pem;
        self.generation.fetch_add(1, Ordering::Release);
        Ok(true)
    }

    /// Returns a counter that changes on every reload, after which channels must be recreated.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    pub(crate) fn server(&self) -> ServerTls {
        self.server.clone()
    }

    /// Returns the client TLS configuration for `target`, which accepts only a certificate with that replica's DNS
    /// name.
    pub(crate) fn client(&self, target: ReplicaId) -> ClientTlsConfig {
        let pem = self.current.read();
        ClientTlsConfig::new()
            .identity(Identity::from_pem(&pem.cert, &pem.key))
            .ca_certificate(Certificate::from_pem(&pem.ca))
            .domain_name(self.paths.name_of(target))
            .timeout(HANDSHAKE_TIMEOUT)
    }

    /// Checks that a certificate (DER, already verified against the CA) has the DNS name of replica `id`.
    pub(crate) fn check_name(&self, der: &[u8], id: ReplicaId) -> anyhow::Result<()> {
        if self.named.lock().get(&id).is_some_and(|known| known == der) {
            return Ok(());
        }
        check_name(&self.paths, der, id)?;
        self.named.lock().insert(id, der.to_vec());
        Ok(())
    }
}

impl PemFiles {
    fn read(paths: &TlsPaths) -> Result<Self, TlsError> {
        let read = |path: &Path| {
            read_pem(path).map_err(|source| TlsError::Read { path: path.to_path_buf(), source })
        };
        Ok(Self { ca: read(&paths.ca)?, cert: read(&paths.cert)?, key: read(&paths.key)? })
    }
}

fn check_own_name(paths: &TlsPaths, pem: &PemFiles, id: ReplicaId) -> Result<(), TlsError> {
    let wrong = |reason: String| TlsError::Certificate { path: paths.cert.clone(), reason };
    let (_, pem) = x509_parser::pem::parse_x509_pem(&pem.cert)
        .map_err(|error| wrong(format!("not a PEM certificate: {error}")))?;
    check_name(paths, &pem.contents, id).map_err(|error| wrong(format!("{error:#}")))
}

fn check_name(paths: &TlsPaths, der: &[u8], id: ReplicaId) -> anyhow::Result<()> {
    let (_, certificate) =
        X509Certificate::from_der(der).map_err(|error| anyhow!("malformed certificate: {error}"))?;
    let names =
        certificate.subject_alternative_name().map_err(|error| anyhow!("malformed certificate: {error}"))?;
    let names: Vec<&str> = names
        .iter()
        .flat_map(|extension| &extension.value.general_names)
        .filter_map(|name| match name {
            GeneralName::DNSName(name) => Some(*name),
            _ => None,
        })
        .collect();
    let wanted = paths.name_of(id);
    if names.iter().any(|name| name.eq_ignore_ascii_case(&wanted)) {
        Ok(())
    } else {
        Err(anyhow!("the certificate must have the DNS name {wanted:?}, but has {names:?}"))
    }
}

#[cfg(test)]
pub(super) mod test_files {
    use mux_raft_io::TlsPaths;
    use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
    use std::path::Path;

    /// Writes a certificate for replica 1, issued by a newly generated CA.
    pub(in crate::network) fn write(dir: &Path) -> TlsPaths {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let ca_key = KeyPair::generate().unwrap();
        let ca = params.self_signed(&ca_key).unwrap().pem();
        let key = KeyPair::generate().unwrap();
        let own = CertificateParams::new(vec!["replica-1.mux".to_owned()]).unwrap();
        let own = own.signed_by(&key, &Issuer::new(params, ca_key)).unwrap().pem();
        for (name, content) in [("ca.pem", ca), ("raft.pem", own), ("raft.key", key.serialize_pem())] {
            std::fs::write(dir.join(name), content).unwrap();
        }
        let (ca, cert, key) = (dir.join("ca.pem"), dir.join("raft.pem"), dir.join("raft.key"));
        TlsPaths { ca, cert, key, domain: TlsPaths::DEFAULT_DOMAIN.into() }
    }
}
