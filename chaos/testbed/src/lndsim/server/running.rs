use std::{
    fmt::Display,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use mux_proto::lndsim::v1::{self as ctl, Power};
use serde::{Deserialize, Serialize};
use tokio::{
    net::{TcpListener, UnixListener},
    sync::mpsc,
    task::JoinSet,
    time::Instant,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::TcpIncoming;

use super::{
    super::core::{Command, Rejected},
    cln,
    config::Config,
    identity,
    in_process::InProcessNode,
    listener, macaroon, peers,
    tls::TlsIdentity,
};

const READY_FILE: &str = "ready.json";
/// Maximum number of connections queued between the TLS handshake and the HTTP/2 server.
const ACCEPT_CAPACITY: usize = 64;
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a simulated node failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A file or directory could not be accessed.
    #[error("file system error: {0}")]
    Disk(io::Error),
    /// A port could not be bound.
    #[error("cannot listen on {0}: {1}")]
    Listen(SocketAddr, io::Error),
    /// The certificate could not be created or read.
    #[error("cannot create or load the TLS certificate: {0}")]
    Certificate(String),
    /// `node.key` does not contain a valid key.
    #[error("node.key is not a secret key in hexadecimal")]
    BadKey,
    /// The journal was written by another version.
    #[error("{0} has a record that this version cannot decode; delete the file to start with an empty node")]
    BadJournal(PathBuf),
    /// An initial channel could not be opened.
    #[error(transparent)]
    Rejected(#[from] Rejected),
}

impl StartError {
    pub(super) fn certificate(error: impl Display) -> Self {
        Self::Certificate(error.to_string())
    }
}

/// The contents of `ready.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ReadyInfo {
    /// The address of LND's services.
    pub grpc: SocketAddr,
    /// The address of the control API.
    pub control: SocketAddr,
    /// The address at which a simulated LND accepts Lightning peers.
    #[serde(default = "no_address")]
    pub peer_address: SocketAddr,
    /// The node's public key, in hex.
    pub identity_pubkey: String,
    /// The TLS certificate that clients pin.
    pub tls_cert: PathBuf,
    /// The admin macaroon.
    pub macaroon: PathBuf,
    /// The macaroon that permits outgoing payments.
    #[serde(default)]
    pub paying_macaroon: PathBuf,
    /// The process ID.
    pub pid: u32,
}

/// Stands for an address that an earlier version did not write.
fn no_address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 0))
}

/// Starts simulated nodes.
pub struct Server;

impl Server {
    /// Starts a node, and returns once it is serving.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start(config: Config) -> Result<RunningNode, StartError> {
        let temporary = match &config.dir {
            Some(_) => None,
            None => Some(tempfile::tempdir().map_err(StartError::Disk)?),
        };
        let dir = config.dir.clone().or_else(|| temporary.as_ref().map(|dir| dir.path().to_owned()));
        let dir = dir.expect("a configured or temporary directory should be set");
        std::fs::create_dir_all(&dir).map_err(StartError::Disk)?;
        let before = std::fs::read(dir.join(READY_FILE)).ok();
        let before: Option<ReadyInfo> = before.and_then(|bytes| serde_json::from_slice(&bytes).ok());

        let tls = Arc::new(TlsIdentity::load_or_create(&dir, &config.alias)?);
        let unix = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let started = (Instant::now(), u64::try_from(unix.as_micros()).unwrap_or(u64::MAX));
        let node = InProcessNode::in_dir(&config, &dir, Arc::clone(&tls), started)?;
        let listener = bind(config.listen, before.as_ref().map(|ready| ready.grpc)).await?;
        let control = bind(config.control, before.as_ref().map(|ready| ready.control)).await?;
        let any_port = SocketAddr::new(config.listen.ip(), 0);
        let for_peers = bind(any_port, before.as_ref().map(|ready| ready.peer_address)).await?;
        let ready = ReadyInfo {
            grpc: listener.local_addr().map_err(StartError::Disk)?,
            control: control.local_addr().map_err(StartError::Disk)?,
            peer_address: for_peers.local_addr().map_err(StartError::Disk)?,
            identity_pubkey: node.identity_pubkey().to_owned(),
            tls_cert: dir.join("tls.cert"),
            macaroon: dir.join(macaroon::ADMIN_FILE),
            paying_macaroon: dir.join(macaroon::PAYING_FILE),
            pid: std::process::id(),
        };
        let mut tasks = spawn(&node, &config, listener, &tls, control);
        if config.is_cln {
            let path = dir.join(&config.plugin_socket);
            drop(std::fs::remove_file(&path));
            tasks.spawn(cln::accept(
                Arc::clone(&node.node),
                UnixListener::bind(path).map_err(StartError::Disk)?,
            ));
        } else {
            node.node.uri.get_or_init(|| format!("{}@{}", ready.identity_pubkey, ready.peer_address));
            tasks.spawn(peers::serve(Arc::clone(&node.node), identity::load(&dir)?, for_peers));
        }
        node.turn_on(&config)?;
        let text = serde_json::to_vec(&ready).map_err(|error| StartError::Disk(error.into()))?;
        let new = dir.join("ready.tmp");
        std::fs::write(&new, text).map_err(StartError::Disk)?;
        std::fs::rename(&new, dir.join(READY_FILE)).map_err(StartError::Disk)?;
        Ok(RunningNode { node, ready, dir, tls, tasks, _temporary: temporary })
    }
}

/// Binds `wanted`. For port 0, prefers the previously used port if it is free.
async fn bind(wanted: SocketAddr, before: Option<SocketAddr>) -> Result<TcpListener, StartError> {
    if wanted.port() == 0
        && let Some(before) = before.filter(|before| before.ip() == wanted.ip())
        && let Ok(listener) = TcpListener::bind(before).await
    {
        return Ok(listener);
    }
    TcpListener::bind(wanted).await.map_err(|error| StartError::Listen(wanted, error))
}

fn spawn(
    hosted: &InProcessNode,
    config: &Config,
    listener: TcpListener,
    tls: &Arc<TlsIdentity>,
    control: TcpListener,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    let (sender, connections) = mpsc::channel(ACCEPT_CAPACITY);
    tasks.spawn(listener::accept(Arc::clone(&hosted.node), Arc::clone(tls), listener, sender));
    let stop = || hosted.node.stop.clone().cancelled_owned();
    let lnd = tonic::transport::Server::builder()
        .initial_stream_window_size(config.stream_window_bytes)
        .http2_keepalive_interval(Some(config.ping_interval))
        .http2_keepalive_timeout(Some(config.ping_timeout))
        .add_routes(hosted.services())
        .serve_with_incoming_shutdown(ReceiverStream::new(connections), stop());
    let controls = tonic::transport::Server::builder()
        .add_routes(hosted.control_routes())
        .serve_with_incoming_shutdown(TcpIncoming::from(control).with_nodelay(Some(true)), stop());
    for (name, server) in [("LND", Box::pin(lnd) as ServerFuture), ("control", Box::pin(controls))] {
        tasks.spawn(async move {
            if let Err(error) = server.await {
                tracing::error!(%error, name, "the gRPC server stopped with an error");
            }
        });
    }
    tasks
}

type ServerFuture = std::pin::Pin<Box<dyn Future<Output = Result<(), tonic::transport::Error>> + Send>>;

/// A node that serves on real ports. Dropping it kills it like [`Self::kill`]; the journal survives.
#[derive(derive_more::Deref)]
pub struct RunningNode {
    #[deref]
    node: InProcessNode,
    ready: ReadyInfo,
    dir: PathBuf,
    tls: Arc<TlsIdentity>,
    tasks: JoinSet<()>,
    _temporary: Option<tempfile::TempDir>,
}

impl RunningNode {
    /// Returns the node's addresses, public key and file paths.
    #[must_use]
    pub fn ready(&self) -> &ReadyInfo {
        &self.ready
    }

    /// Returns the TLS address of LND's services.
    #[must_use]
    pub fn grpc_addr(&self) -> SocketAddr {
        self.ready.grpc
    }

    /// Returns the `http://…` URL of the control API.
    #[must_use]
    pub fn control_url(&self) -> String {
        format!("http://{}", self.ready.control)
    }

    /// Returns the current certificate.
    #[must_use]
    pub fn tls_cert_pem(&self) -> String {
        self.tls.pem()
    }

    /// Returns the node's data directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns how many calls of the RPC with this URI have passed the macaroon check.
    #[must_use]
    pub fn admitted_calls(&self, uri: &str) -> u64 {
        self.node.node.admitted_calls.lock().get(uri).copied().unwrap_or(0)
    }

    /// Refuses the admin macaroon with `error` in all later calls whose URI starts with `uri_prefix`.
    pub fn refuse_admin_macaroon(&self, uri_prefix: &'static str, error: &'static str) {
        *self.node.node.macaroons.admin_refusal.lock() = Some((uri_prefix, error));
    }

    /// Waits until the server stops on its own because its journal cannot be written.
    pub async fn failed(&self) {
        self.node.node.stop.cancelled().await;
    }

    /// Kills the node, as SIGKILL would. Its ports are free when this returns.
    pub async fn kill(mut self) {
        self.node.kill();
        self.tasks.shutdown().await;
    }

    /// Stops the node gracefully: closes streams with an error, then stops the servers.
    pub async fn stop(mut self) {
        let down = ctl::restart_request::Phase { power: Power::Down.into(), duration_ms: u64::MAX };
        let stop = ctl::RestartRequest { phases: vec![down], graceful: true, peers_stay_offline: false };
        drop(self.command(Command::Restart(stop)));
        self.node.node.stop.cancel();
        let ended = async { while self.tasks.join_next().await.is_some() {} };
        // Dropping `self` resets any connections that remain.
        drop(tokio::time::timeout(STOP_TIMEOUT, ended).await);
    }
}
