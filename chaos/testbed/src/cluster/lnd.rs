//! One simulated LND node: its process, its addresses, its control port.

use super::{ClusterError, ClusterOptions, Host, LndEndpoint, Process, ProxyProcess, ports, until};
use crate::{
    ledger::LndView,
    lndsim::server::ReadyInfo,
    payer::{FrontPeer as _, LndPeer, PeerError, lnd::connect_control},
};
use mux_proto::lndsim::v1::{
    GetLedgerRequest, GetPayoutsRequest, GetPayoutsResponse, GetStateRequest, GetStateResponse,
    OpenChannelRequest, control_client::ControlClient,
};
use mux_raft::{network::PeerChannel, types::NodePubkey};
use muxd_common::macaroon::Macaroon;
use muxd_front_node::{
    NodeKind,
    join::{JoinEndpoint, JoinFile},
};
use muxd_lightning::keys::Network;
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tonic::Status;

const START_DEADLINE: Duration = Duration::from_secs(20);

/// The balance of a paying node.
const FUNDS_SAT: i64 = 100_000_000;

/// A running simulated LND.
pub struct Lnd {
    /// The name used in output and metric labels.
    pub alias: String,
    /// The node's public key.
    pub node: NodePubkey,
    /// The TLS address of LND's gRPC services.
    pub grpc: SocketAddr,
    /// The address that replicas dial to reach LND's gRPC services. It differs from `grpc` if the traffic is relayed.
    pub reached: SocketAddr,
    /// The address at which the node accepts Lightning peers.
    pub peer_address: SocketAddr,
    /// The plaintext address of the control API.
    pub control_address: SocketAddr,
    /// The TLS certificate that clients pin.
    pub tls_cert: PathBuf,
    /// A macaroon that permits every call except those about outgoing payments.
    pub macaroon: PathBuf,
    /// The macaroon that permits outgoing payments.
    pub paying_macaroon: PathBuf,
    /// The payer's side of the node's channels.
    pub peer: Arc<LndPeer>,
    /// The running process.
    pub process: Process,
    /// The `muxd proxy` that replicas connect to instead of the node, if any.
    pub proxy: Option<ProxyProcess>,
    /// Whether the node simulates Core Lightning. `tls_cert` and `macaroon` are then its proxy's.
    pub is_cln: bool,
    number: u32,
}

impl Lnd {
    /// Starts the node with this number, counted from 1, with its files below `dir`.
    ///
    /// # Errors
    /// [`ClusterError`] if it does not become ready.
    pub async fn start(options: &ClusterOptions, dir: &Path, number: u32) -> Result<Self, ClusterError> {
        reserve_ports(options, dir, number).await?;
        let (process, mut ready) = launch(options, dir, number).await?;
        let control = ready.control.to_string();
        let peer =
            if options.for_load { LndPeer::silent(&control).await } else { LndPeer::connect(&control).await };
        let peer = Arc::new(peer?);
        if options.paying_nodes {
            let funded =
                OpenChannelRequest { capacity_sat: FUNDS_SAT, local_sat: FUNDS_SAT, ..Default::default() };
            peer.control().open_channel(funded).await.map_err(unavailable)?;
        }
        let alias = alias(number);
        if options.is_cln(number) || options.lnd_proxies {
            // The default state directory of a proxy.
            options.site.prepare(Host::Lnd(number), &dir.join(format!("proxy-{alias}-firewall")))?;
        }
        let proxy = if options.is_cln(number) {
            let spot = options.site.spot(Host::Lnd(number)).await?;
            let socket = ready.tls_cert.with_file_name("mux.sock");
            let proxy =
                ProxyProcess::start_for_cln(&options.proxy_executable(), &spot, dir, &alias, &socket).await?;
            (ready.tls_cert, ready.macaroon) = proxy.cln_credentials();
            Some(proxy)
        } else if options.lnd_proxies {
            let spot = options.site.spot(Host::Lnd(number)).await?;
            let (grpc, tls_cert, macaroon) = (ready.grpc, &*ready.tls_cert, &*ready.macaroon);
            let own =
                LndEndpoint { alias: &alias, grpc, peer_address: ready.peer_address, tls_cert, macaroon };
            let cap = match options.proxy_cap_sat {
                Some(cap_sat) => prepare_cap(&ready.paying_macaroon, cap_sat)?,
                None => String::new(),
            };
            Some(ProxyProcess::start_for_lnd(&options.proxy_executable(), (&spot, dir), &own, &cap, 0)?)
        } else {
            None
        };
        let listener = proxy.as_ref().map_or(ready.grpc, |proxy| proxy.address);
        Ok(Self {
            alias,
            node: peer.node(),
            grpc: ready.grpc,
            reached: options.site.reached(Host::Lnd(number), listener).await?,
            peer_address: ready.peer_address,
            control_address: ready.control,
            tls_cert: ready.tls_cert,
            macaroon: ready.macaroon,
            paying_macaroon: ready.paying_macaroon,
            peer,
            process,
            proxy,
            is_cln: options.is_cln(number),
            number,
        })
    }

    /// Returns the join file that `muxd setup` would write now, with or without `--sending`.
    ///
    /// # Errors
    /// The certificate or a macaroon cannot be read.
    pub fn join_file(&self, is_paying: bool) -> std::io::Result<JoinFile> {
        let tls_cert = std::fs::read_to_string(&self.tls_cert)?;
        Ok(JoinFile {
            network: Network::Regtest,
            kind: NodeKind::Lnd,
            pubkey: self.node,
            alias: self.alias.clone(),
            endpoints: vec![JoinEndpoint { address: self.reached.to_string(), tls_cert }],
            macaroon: std::fs::read(&self.macaroon)?,
            paying_macaroon: is_paying.then(|| std::fs::read(&self.paying_macaroon)).transpose()?,
            ports: Vec::new(),
        })
    }

    pub(super) async fn restart(&mut self, options: &ClusterOptions, dir: &Path) -> Result<(), ClusterError> {
        if self.process.is_running() {
            self.process.kill().await?;
        }
        let (process, _) = launch(options, dir, self.number).await?;
        self.process = process;
        Ok(())
    }

    /// Returns a client for the control API.
    #[must_use]
    pub fn control(&self) -> ControlClient<PeerChannel> {
        self.peer.control()
    }

    /// Returns the node's current state.
    ///
    /// # Errors
    /// [`ClusterError::Lnd`] if the node does not respond.
    pub async fn state(&self) -> Result<GetStateResponse, ClusterError> {
        Ok(self.control().get_state(GetStateRequest {}).await.map_err(unavailable)?.into_inner())
    }

    /// Returns the money that has left the node through outgoing payments.
    ///
    /// # Errors
    /// [`ClusterError::Lnd`] if the node does not respond.
    pub async fn payouts(&self) -> Result<GetPayoutsResponse, ClusterError> {
        let mut control = connect_control(&self.control_address.to_string()).await?;
        Ok(control.get_payouts(GetPayoutsRequest {}).await.map_err(unavailable)?.into_inner())
    }

    /// Returns the node's HTLC records.
    ///
    /// # Errors
    /// [`ClusterError::Lnd`] if the node does not respond.
    pub async fn books(&self) -> Result<LndView, ClusterError> {
        // Use a new connection, because the payer's may still be reconnecting after a restart.
        let mut control = connect_control(&self.control_address.to_string()).await?;
        let ledger = control.get_ledger(GetLedgerRequest {}).await.map_err(unavailable)?.into_inner();
        Ok(LndView {
            alias: self.alias.clone(),
            node: self.node,
            htlcs: ledger.htlcs,
            complaints: ledger.complaints,
        })
    }
}

/// Writes a paying macaroon for a proxy, and returns its `[sending]` section. The macaroon must differ from the
/// replicas', but the node has only one that pays, so it gets a caveat.
fn prepare_cap(caller: &Path, cap_sat: u64) -> std::io::Result<String> {
    let original = Macaroon::parse(&std::fs::read(caller)?).map_err(std::io::Error::other)?;
    let own = caller.with_file_name("proxy-paying.macaroon");
    std::fs::write(&own, original.with_caveat("time-before 2200-01-01T00:00:00Z").to_bytes().as_slice())?;
    Ok(format!(
        "[sending]\nmacaroon = {own:?}\ncaller_macaroon = {caller:?}\npayment_max_sat = {cap_sat}\nday_max_sat = {cap_sat}\n"
    ))
}

fn unavailable(status: Status) -> PeerError {
    PeerError::Unavailable(status.to_string())
}

fn alias(number: u32) -> String {
    const NAMES: [&str; 5] = ["alice", "bob", "carol", "dave", "erin"];
    let name = usize::try_from(number - 1).ok().and_then(|at| NAMES.get(at));
    name.map_or_else(|| format!("lnd-{number}"), ToString::to_string)
}

/// Gives a new node ports that stay free while it is down. They look like those of a previous run, because every version
/// of lndsim prefers these.
async fn reserve_ports(options: &ClusterOptions, dir: &Path, number: u32) -> Result<(), ClusterError> {
    let (ip, free) = (options.site.spot(Host::Lnd(number)).await?.ip, ports::free(3)?);
    let [grpc, control, peer_address] = [0, 1, 2].map(|at| SocketAddr::new(ip, free[at].port()));
    let (identity_pubkey, tls_cert, macaroon, paying_macaroon) = Default::default();
    let ready = ReadyInfo {
        grpc,
        control,
        peer_address,
        identity_pubkey,
        tls_cert,
        macaroon,
        paying_macaroon,
        pid: 0,
    };
    let own = dir.join(format!("lnd-{}", alias(number)));
    std::fs::create_dir_all(&own)?;
    Ok(std::fs::write(own.join("ready.json"), serde_json::to_vec(&ready).map_err(std::io::Error::from)?)?)
}

async fn launch(
    options: &ClusterOptions,
    dir: &Path,
    number: u32,
) -> Result<(Process, ReadyInfo), ClusterError> {
    let alias = alias(number);
    let name = format!("lnd-{alias}");
    let own = dir.join(&name);
    let ready_file = own.join("ready.json");
    let text = |value: &str| value.to_owned().into();
    let mut arguments = vec![
        text("__lndsim"),
        text("--dir"),
        own.into(),
        text("--alias"),
        text(&alias),
        text("--seed"),
        text(&options.seed.to_string()),
        text("--channels"),
        text(&options.channels.to_string()),
    ];
    if options.for_load {
        arguments.push(text("--ephemeral"));
    }
    if options.is_cln(number) {
        arguments.push(text("--cln"));
    }
    let host = Host::Lnd(number);
    let spot = options.site.spot(host).await?;
    // With port 0, lndsim reuses the ports of its previous run.
    let listen = SocketAddr::new(spot.ip, 0).to_string();
    arguments.extend([text("--listen"), text(&listen), text("--control"), text(&listen)]);
    let logs = dir.join("logs");
    let mut process = Process::start_in(&spot.enter, &name, &options.executable, &arguments, &logs)?;
    let pid = process.pid();
    options.site.started(host, pid);
    let ready = until(&format!("the simulated LND {alias} is serving"), START_DEADLINE, || {
        let ready = std::fs::read(&ready_file)
            .ok()
            .and_then(|bytes| serde_json::from_slice::<ReadyInfo>(&bytes).ok())
            // Ignore a file left by an earlier process.
            .filter(|ready| ready.pid == pid);
        std::future::ready(ready)
    })
    .await;
    match ready {
        Ok(ready) => Ok((process, ready)),
        Err(error) if process.is_running() => Err(error.into()),
        Err(_) => Err(ClusterError::LndExited(
            process.log().to_owned(),
            "the simulated LND exited during startup".into(),
        )),
    }
}
