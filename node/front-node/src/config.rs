use mux_machine::machine::model::FrontNodePolicy;
use mux_machine::types::NodePubkey;
use mux_raft_io::text_file;
use muxd_common::input::credential;
use std::fmt;
use std::path::PathBuf;

/// What messages show instead of a path for a certificate from the Raft log.
pub(crate) const LOGGED_CERTIFICATE: &str = "the file given to `muxcli front-node add` or `join`";

/// The configuration of one front node: its Lightning identity and how to reach it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FrontNodeConfig {
    /// The public key that every endpoint must report.
    pub node: NodePubkey,
    /// The node's name in messages and metric labels.
    pub alias: String,
    /// The node's gRPC endpoints. With LND's own leader election there are several, and the active one is used.
    pub endpoints: Vec<EndpointConfig>,
    /// The macaroon file. All endpoints accept the same macaroon, because its root key is in LND's database.
    pub macaroon: PathBuf,
    /// The node's availability zone, or empty. The leader prefers to assign the node's link to a replica in that zone.
    pub zone: String,
    /// The initial virtual scid and fees. The leader uses them when it first adds the node to the Raft log.
    pub policy: FrontNodePolicy,
}

/// One gRPC endpoint of a front node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointConfig {
    /// The `host:port` of the gRPC listener.
    pub address: String,
    /// The pinned `tls.cert` of the listener.
    pub tls_cert: CertificateSource,
}

/// Where an endpoint's TLS certificate is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertificateSource {
    /// A file, which is read again for every connection.
    File(PathBuf),
    /// PEM text from the Raft log.
    Log(String),
}

impl From<PathBuf> for CertificateSource {
    fn from(path: PathBuf) -> Self {
        Self::File(path)
    }
}

impl CertificateSource {
    /// Returns the certificate as PEM text.
    pub fn read(&self) -> std::io::Result<Vec<u8>> {
        match self {
            Self::File(path) => credential::read(path).map(|file| text_file::pem(&file).into_owned()),
            Self::Log(pem) => Ok(pem.clone().into_bytes()),
        }
    }
}

impl fmt::Display for CertificateSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.display().fmt(f),
            Self::Log(_) => f.write_str(LOGGED_CERTIFICATE),
        }
    }
}
