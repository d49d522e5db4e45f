//! A real LND process and its RPC client.

use super::{Backend, Peer, SendPayment, chain::Chain, free_ports, rpc, wait_until};
use mux_proto::lndapi::lnrpc::{ChannelBalanceRequest, ChannelBalanceResponse};
use mux_proto::lnrpc::{
    Channel, GetInfoRequest, GetInfoResponse, GetStateRequest, GetStateResponse, ListChannelsRequest,
    ListChannelsResponse, WalletState,
};
use mux_testbed::cluster::{Executable, Process};
use std::{
    ffi::OsString,
    net::SocketAddr,
    path::{Path, PathBuf},
};

/// LND flags for a front node, as listed in docs/manual-setup.md.
pub const FRONT_NODE: &[&str] = &[
    "--requireinterceptor",
    "--store-final-htlc-resolutions",
    "--grpc.server-ping-time=5s",
    "--grpc.server-ping-timeout=5s",
];

/// A running LND.
#[derive(derive_more::Deref)]
pub struct Lnd {
    #[deref]
    pub peer: Peer,
    pub grpc: SocketAddr,
    pub tls_cert: PathBuf,
    pub client: rpc::Client,
    pub process: Process,
    pub is_stopped: bool,
    executable: Executable,
    arguments: Vec<OsString>,
    dir: PathBuf,
    network: &'static str,
}

impl Lnd {
    /// Starts LND with a new wallet. Returns once RPC is active, which may be before LND has synced. The flags go
    /// through [`Peer::expand`].
    pub async fn start(
        backend: Backend,
        dir: &Path,
        name: &'static str,
        chain: &Chain,
        flags: &[&str],
    ) -> Self {
        let dir = dir.join(name);
        let [grpc, peers] = free_ports();
        let peer = Peer::at(name, peers, backend.round_trip).await;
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
        let executable = Executable::at(backend.release.program());
        let process = Process::start(name, &executable, &arguments, &dir).unwrap();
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
            network: backend.network,
        };
        lnd.wait_state(WalletState::RpcActive).await;
        let macaroon = std::fs::read(lnd.macaroon_file()).unwrap();
        lnd.client.macaroon = Some(hex::encode(macaroon).parse().unwrap());
        let info = lnd.info().await;
        backend.release.check(&info.version);
        lnd.peer.pubkey = info.identity_pubkey;
        lnd
    }

    /// Returns the path of the admin macaroon.
    pub fn macaroon_file(&self) -> PathBuf {
        self.dir.join(format!("data/chain/bitcoin/{}/admin.macaroon", self.network))
    }

    /// Creates a client with this node's credentials for a proxy at `address`.
    pub fn client_at(&self, address: SocketAddr) -> rpc::Client {
        let mut client = rpc::Client::new(address, &self.tls_cert);
        client.macaroon.clone_from(&self.client.macaroon);
        client
    }

    /// Creates an invoice with a route hint through `last_hop`, because payers may not have received that channel's
    /// announcement yet.
    pub async fn invoice_by(&self, last_hop: &Peer, value_sat: i64) -> SendPayment {
        let channels = self.channels().await;
        let channel = channels.iter().find(|channel| channel.remote_pubkey == last_hop.pubkey).unwrap();
        // LND's default channel policy.
        let hint = rpc::HopHint {
            node_id: last_hop.pubkey.clone(),
            chan_id: channel.chan_id,
            fee_base_msat: 1_000,
            fee_proportional_millionths: 1,
            cltv_expiry_delta: 80,
        };
        let route_hints = vec![rpc::RouteHint { hop_hints: vec![hint] }];
        let ask = rpc::Invoice { value: value_sat, route_hints, ..Default::default() };
        let made = self.client.call("/lnrpc.Lightning/AddInvoice", ask).await;
        let rpc::CreatedInvoice { payment_request, .. } = made.unwrap();
        SendPayment::for_request(payment_request)
    }

    /// Kills LND. It stays down until the next [`Self::restart`].
    pub async fn stop(&mut self) {
        if !std::mem::replace(&mut self.is_stopped, true) {
            self.process.kill().await.unwrap();
        }
    }

    /// Kills LND with SIGKILL and starts it again.
    pub async fn restart(&mut self) {
        self.stop().await;
        self.is_stopped = false;
        self.process = Process::start(self.name, &self.executable, &self.arguments, &self.dir).unwrap();
        self.wait_state(WalletState::ServerActive).await;
    }

    /// Restarts LND without one of its flags.
    pub async fn restart_without(&mut self, flag: &str) {
        self.arguments.retain(|argument| argument != flag);
        self.restart().await;
    }

    /// Restarts LND with more flags, which override the earlier ones.
    pub async fn restart_with(&mut self, flags: Vec<String>) {
        self.arguments.extend(flags.into_iter().map(Into::into));
        self.restart().await;
    }

    /// Waits until LND has reached at least the given startup state.
    pub async fn wait_state(&self, least: WalletState) {
        let what = format!("{} is {least:?}", self.name);
        wait_until(&what, || async {
            let said = self.client.call("/lnrpc.State/GetState", GetStateRequest {}).await;
            let GetStateResponse { state } = said.ok()?;
            (state >= least as i32 && state != WalletState::WaitingToStart as i32).then_some(())
        })
        .await;
    }

    pub async fn info(&self) -> GetInfoResponse {
        self.client.call("/lnrpc.Lightning/GetInfo", GetInfoRequest {}).await.unwrap()
    }

    /// Returns a new address of this node's wallet.
    pub async fn address(&self) -> String {
        let said = self.client.call("/lnrpc.Lightning/NewAddress", ()).await;
        let rpc::Address { address } = said.unwrap();
        address
    }

    pub async fn channels(&self) -> Vec<Channel> {
        let ask = ListChannelsRequest::default();
        let said: ListChannelsResponse =
            self.client.call("/lnrpc.Lightning/ListChannels", ask).await.unwrap();
        said.channels
    }

    /// Returns the sum of this node's channel balances.
    pub async fn balance_msat(&self) -> u64 {
        let balance = self.client.call("/lnrpc.Lightning/ChannelBalance", ChannelBalanceRequest {}).await;
        let ChannelBalanceResponse { local_balance, .. } = balance.unwrap();
        local_balance.unwrap().msat
    }

    /// Counts the channels that are active and have both policies in the graph. Pathfinding needs the policies, which
    /// arrive shortly after a channel becomes active.
    pub async fn usable_channels(&self) -> usize {
        let mut usable = 0;
        for channel in self.channels().await.iter().filter(|channel| channel.active) {
            usable += usize::from(self.knows_policies(channel.chan_id).await);
        }
        usable
    }

    /// Returns whether this node's graph has both policies of a channel.
    pub async fn knows_policies(&self, chan_id: u64) -> bool {
        let request = rpc::ChanInfoRequest { chan_id, ..Default::default() };
        let edge = self.client.call("/lnrpc.Lightning/GetChanInfo", request).await;
        edge.is_ok_and(|edge: rpc::ChannelEdge| edge.node1_policy.is_some() && edge.node2_policy.is_some())
    }

    /// Waits until this node has an active channel with `peer`, and returns it.
    pub async fn channel_with(&self, peer: &Peer) -> Channel {
        let is_wanted = |channel: &Channel| channel.active && channel.remote_pubkey == peer.pubkey;
        let found = || async { self.channels().await.into_iter().find(is_wanted) };
        wait_until(&format!("{} has a channel with {}", self.name, peer.name), found).await
    }

    /// Waits until this node can route over the channel between two nodes.
    pub async fn wait_in_graph(&self, from: &Lnd, to: &Peer) {
        let chan_id = from.channel_with(to).await.chan_id;
        let what = format!("{} knows the channel from {} to {}", self.name, from.name, to.name);
        wait_until(&what, || async { self.knows_policies(chan_id).await.then_some(()) }).await;
    }

    pub async fn connect(&self, peer: &Peer) {
        let addr = rpc::PeerAddress { pubkey: peer.pubkey.clone(), host: peer.peers.to_string() };
        let connect = rpc::ConnectPeer { addr: Some(addr) };
        if let Err(status) =
            self.client.call::<_, rpc::EmptyMessage>("/lnrpc.Lightning/ConnectPeer", connect).await
        {
            assert!(status.message().contains("already connected"), "{status}");
        }
    }

    /// Waits until LND has synced to the tip of `chain`.
    pub async fn follow(&self, chain: &Chain) {
        let height = chain.height().await.unwrap();
        wait_until(&format!("{} is at {height}", self.name), || async {
            let info = self.info().await;
            (info.synced_to_chain && u64::from(info.block_height) >= height).then_some(())
        })
        .await;
    }
}
