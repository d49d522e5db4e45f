//! A real LND process and its RPC client.

use super::{BLOCKS_FIRST, Chain, Peer, Release, Result, TIMEOUT, free_ports, rpc};
use crate::cluster::{Executable, LndEndpoint, Process, until};
use mux_proto::lnrpc::{
    Channel, GetInfoRequest, GetInfoResponse, GetStateRequest, GetStateResponse, ListChannelsRequest,
    ListChannelsResponse, WalletState,
};
use parking_lot::Mutex;
use std::{
    ffi::OsString,
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

/// LND flags for a front node, as listed in docs/manual-setup.md.
pub const FRONT_NODE: &[&str] = &[
    "--requireinterceptor",
    "--store-final-htlc-resolutions",
    "--grpc.server-ping-time=5s",
    "--grpc.server-ping-timeout=5s",
];

/// LND flags for its SQLite store.
pub const SQLITE: &[&str] = &["--db.backend=sqlite", "--db.use-native-sql"];

/// A running LND.
#[derive(derive_more::Deref)]
pub struct Lnd {
    /// The node as its peers see it.
    #[deref]
    pub peer: Peer,
    /// The gRPC address.
    pub grpc: SocketAddr,
    /// The certificate of the gRPC listener.
    pub tls_cert: PathBuf,
    /// A client with the admin macaroon.
    pub client: rpc::Client,
    /// The current process.
    pub process: Process,
    /// Whether [`Self::stop`] has killed the process.
    pub is_stopped: bool,
    executable: Executable,
    /// The flags for the next start.
    pub arguments: Vec<OsString>,
    dir: PathBuf,
    network: &'static str,
}

impl Lnd {
    /// Starts LND with a new wallet. Returns once RPC is active, which may be before LND has synced. The flags go
    /// through [`Peer::expand`].
    pub async fn start(
        release: Release,
        round_trip: Duration,
        dir: &Path,
        name: &'static str,
        chain: &Chain,
        flags: &[&str],
    ) -> Result<Self> {
        let dir = dir.join(name);
        let [grpc, peers] = free_ports()?;
        let peer = Peer::at(name, peers, round_trip).await?;
        let own = [
            format!("--lnddir={}", dir.display()),
            format!("--rpclisten={grpc}"),
            format!("--listen={peers}"),
            format!("--alias={name}"),
        ];
        let always = [
            "--noseedbackup",
            "--nobootstrap",
            "--norest",
            "--bitcoin.defaultchanconfs=1",
            "--maxbackoff=1s",
        ];
        let arguments =
            always.iter().chain(flags).map(|flag| peer.expand(flag)).chain(own).chain(chain.for_lnd());
        let arguments: Vec<OsString> = arguments.map(Into::into).collect();
        let executable = Executable::at(release.program()?);
        let process = Process::start(name, &executable, &arguments, &dir)?;
        let tls_cert = dir.join("tls.cert");
        let client = rpc::Client::new(grpc, &tls_cert);
        let mut lnd = Self {
            peer,
            grpc,
            tls_cert,
            client,
            process,
            is_stopped: false,
            executable,
            arguments,
            dir,
            network: chain.network,
        };
        lnd.wait_state(WalletState::RpcActive).await?;
        let macaroon = std::fs::read(lnd.macaroon_file())?;
        lnd.client.macaroon = Some(hex::encode(macaroon).parse().expect("hex should be valid in a header"));
        let info = lnd.info().await?;
        release.check(&info.version)?;
        lnd.peer.pubkey = info.identity_pubkey;
        Ok(lnd)
    }

    /// Starts another instance of this node, and waits until it takes part in LND's leader election. It has the same
    /// listener for peers, which only the leader opens.
    pub async fn start_standby(&self, name: &'static str) -> Result<Self> {
        let (dir, [grpc, _]) = (self.dir.with_file_name(name), free_ports()?);
        let own = [
            format!("--lnddir={}", dir.display()),
            format!("--rpclisten={grpc}"),
            format!("--cluster.id={name}"),
        ];
        let shared = self.arguments.iter().filter(|flag| !flag.to_string_lossy().starts_with("--rpclisten="));
        let arguments: Vec<OsString> = shared.cloned().chain(own.map(OsString::from)).collect();
        let process = Process::start(name, &self.executable, &arguments, &dir)?;
        let tls_cert = dir.join("tls.cert");
        let mut client = rpc::Client::new(grpc, &tls_cert);
        client.macaroon.clone_from(&self.client.macaroon);
        until(&format!("{name} is a standby"), TIMEOUT, || async {
            let GetStateResponse { state } =
                client.call("/lnrpc.State/GetState", GetStateRequest {}).await.ok()?;
            (state == WalletState::WaitingToStart as i32).then_some(())
        })
        .await?;
        let mut peer = Peer::at(name, self.listener, Duration::ZERO).await?;
        peer.pubkey.clone_from(&self.pubkey);
        let (executable, network) = (self.executable.clone(), self.network);
        Ok(Self {
            peer,
            grpc,
            tls_cert,
            client,
            process,
            is_stopped: false,
            executable,
            arguments,
            dir,
            network,
        })
    }

    /// Returns the path of the admin macaroon.
    pub fn macaroon_file(&self) -> PathBuf {
        self.dir.join(format!("data/chain/bitcoin/{}/admin.macaroon", self.network))
    }

    /// Kills LND. It stays down until the next [`Self::restart`].
    pub async fn stop(&mut self) -> Result<()> {
        if !std::mem::replace(&mut self.is_stopped, true) {
            self.process.kill().await?;
        }
        Ok(())
    }

    /// Kills LND with SIGKILL and starts it again.
    pub async fn restart(&mut self) -> Result<()> {
        self.stop().await?;
        self.is_stopped = false;
        self.process = Process::start(self.name, &self.executable, &self.arguments, &self.dir)?;
        self.wait_state(WalletState::ServerActive).await
    }

    /// Waits until LND has reached at least the given startup state.
    pub async fn wait_state(&self, least: WalletState) -> Result<()> {
        let what = format!("{} is {least:?}", self.name);
        until(&what, TIMEOUT, || async {
            let said = self.client.call("/lnrpc.State/GetState", GetStateRequest {}).await;
            let GetStateResponse { state } = said.ok()?;
            (state >= least as i32 && state != WalletState::WaitingToStart as i32).then_some(())
        })
        .await?;
        Ok(())
    }

    /// Calls `GetInfo`.
    pub async fn info(&self) -> Result<GetInfoResponse> {
        Ok(self.client.call("/lnrpc.Lightning/GetInfo", GetInfoRequest {}).await?)
    }

    /// Returns a new address of this node's wallet.
    pub async fn address(&self) -> Result<String> {
        let said = self.client.call("/lnrpc.Lightning/NewAddress", ()).await;
        let rpc::Address { address } = said?;
        Ok(address)
    }

    /// Lists the open channels.
    pub async fn channels(&self) -> Result<Vec<Channel>> {
        let ask = ListChannelsRequest::default();
        let said: ListChannelsResponse = self.client.call("/lnrpc.Lightning/ListChannels", ask).await?;
        Ok(said.channels)
    }

    /// Counts the channels that are active and have both policies in the graph. Pathfinding needs the policies, which
    /// arrive shortly after a channel becomes active.
    pub async fn usable_channels(&self) -> Result<usize> {
        let mut usable = 0;
        for channel in self.channels().await?.iter().filter(|channel| channel.active) {
            usable += usize::from(self.knows_policies(channel.chan_id).await);
        }
        Ok(usable)
    }

    /// Returns whether this node's graph has both policies of a channel.
    pub async fn knows_policies(&self, chan_id: u64) -> bool {
        let request = rpc::ChanInfoRequest { chan_id, ..Default::default() };
        let edge = self.client.call("/lnrpc.Lightning/GetChanInfo", request).await;
        edge.is_ok_and(|edge: rpc::ChannelEdge| edge.node1_policy.is_some() && edge.node2_policy.is_some())
    }

    /// Connects to a peer, unless it is connected.
    pub async fn connect(&self, peer: &Peer) -> Result<()> {
        let addr = rpc::PeerAddress { pubkey: peer.pubkey.clone(), host: peer.peers.to_string() };
        let connect = rpc::ConnectPeer { addr: Some(addr), timeout: 0 };
        match self.client.call::<_, rpc::EmptyMessage>("/lnrpc.Lightning/ConnectPeer", connect).await {
            Err(status) if !status.message().contains("already connected") => Err(status.into()),
            _ => Ok(()),
        }
    }

    /// Makes this node the receiver of block rewards, and mines the first blocks. No other node may use `chain` yet.
    pub async fn become_miner(&mut self, chain: &mut Chain) -> Result<()> {
        let address = self.address().await?;
        // LND's first rescan never ends if btcd restarts during it.
        self.stop().await?;
        chain.restart_for(&address).await?;
        chain.mine(BLOCKS_FIRST).await?;
        self.restart().await
    }

    /// Connects to a peer, and publishes the funding transaction of a channel.
    pub async fn open_channel(&self, chain: &Chain, to: &Peer, open: &rpc::OpenChannel) -> Result<()> {
        self.connect(to).await?;
        self.publish(chain, "/lnrpc.Lightning/OpenChannelSync", open).await
    }

    /// Retries a call that publishes a transaction until this node has the coins.
    pub async fn publish<Req: prost::Message + Default + Clone + 'static>(
        &self,
        chain: &Chain,
        method: &'static str,
        request: &Req,
    ) -> Result<()> {
        let refusal = Mutex::new(String::new());
        let sent = until(method, TIMEOUT, || async {
            let response = self.client.call::<Req, rpc::EmptyMessage>(method, request.clone()).await;
            response.inspect_err(|status| *refusal.lock() = status.to_string()).ok()
        });
        sent.await.map_err(|error| error.because(&refusal.lock()))?;
        chain.wait_mempool().await
    }

    /// Writes a macaroon for these calls to this node's directory, and returns its path.
    pub async fn bake(&self, file_name: &str, calls: &[&str]) -> Result<PathBuf> {
        let permission =
            |call: &&str| rpc::MacaroonPermission { entity: "uri".to_owned(), action: (*call).to_owned() };
        let permissions = calls.iter().map(permission).collect();
        let bake = rpc::BakeMacaroonRequest { permissions, root_key_id: 0, allow_external_permissions: true };
        let baked: rpc::BakeMacaroonResponse =
            self.client.call("/lnrpc.Lightning/BakeMacaroon", bake).await?;
        let file = self.dir.join(file_name);
        std::fs::write(&file, hex::decode(baked.macaroon).map_err(io::Error::other)?)?;
        Ok(file)
    }

    /// Returns the connection details for a proxy that uses this macaroon.
    pub fn endpoint<'a>(&'a self, macaroon: &'a Path) -> LndEndpoint<'a> {
        LndEndpoint {
            alias: self.name,
            grpc: self.grpc,
            peer_address: self.listener,
            tls_cert: &self.tls_cert,
            macaroon,
        }
    }

    /// Waits until LND has synced to the tip of `chain`.
    pub async fn follow(&self, chain: &Chain) -> Result<()> {
        let height = chain.height().await?;
        until(&format!("{} is at {height}", self.name), TIMEOUT, || async {
            let info = self.info().await.ok()?;
            (info.synced_to_chain && u64::from(info.block_height) >= height).then_some(())
        })
        .await?;
        Ok(())
    }
}
