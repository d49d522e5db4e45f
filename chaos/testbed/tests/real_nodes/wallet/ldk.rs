//! LDK's components, assembled into a node that keeps its state in memory.

use bitcoin::secp256k1::{PublicKey, Secp256k1, Signing, Verification};
use bitcoin::{Network, Transaction};
use lightning::blinded_path::message::{BlindedMessagePath, MessageContext, MessageForwardNode};
use lightning::chain::chaininterface::{BroadcasterInterface, ConfirmationTarget, FeeEstimator};
use lightning::chain::chainmonitor::{ChainMonitor, Persist};
use lightning::chain::channelmonitor::{ChannelMonitor, ChannelMonitorUpdate};
use lightning::chain::{BestBlock, ChannelMonitorUpdateStatus, Filter};
use lightning::ln::channelmanager::{ChainParameters, ChannelManager};
use lightning::ln::peer_handler::{IgnoringMessageHandler as Ignored, MessageHandler, PeerManager};
use lightning::onion_message::messenger::{
    DefaultMessageRouter, Destination, MessageRouter, OnionMessagePath, OnionMessenger,
};
use lightning::routing::gossip::{NetworkGraph, P2PGossipSync};
use lightning::routing::router::DefaultRouter;
use lightning::routing::scoring::FixedPenaltyScorer;
use lightning::routing::utxo::UtxoLookup;
use lightning::sign::{InMemorySigner, KeysManager, NodeSigner as _, ReceiveAuthKey};
use lightning::util::config::UserConfig;
use lightning::util::logger::{Level, Logger, Record};
use lightning::util::persist::MonitorName;
use lightning_net_tokio::SocketDescriptor;
use std::fs::File;
use std::io::Write as _;
use std::sync::{Arc, RwLock};
use std::time::UNIX_EPOCH;

type Keys = Arc<KeysManager>;
type Env = Arc<Environment>;
type Graph = Arc<NetworkGraph<Env>>;
type Monitor = Arc<ChainMonitor<InMemorySigner, Arc<dyn Filter + Send + Sync>, Env, Env, Env, Env, Keys>>;
type Router = Arc<DefaultRouter<Graph, Env, Keys, Arc<RwLock<FixedPenaltyScorer>>, (), FixedPenaltyScorer>>;
type Paths = Arc<ChannelPeerPaths>;
type Manager = Arc<ChannelManager<Monitor, Env, Keys, Keys, Keys, Env, Router, Paths, Env>>;
type Messenger = Arc<OnionMessenger<Keys, Keys, Env, Manager, Paths, Manager, Ignored, Ignored, Ignored>>;
type Gossip = Arc<P2PGossipSync<Graph, Arc<dyn UtxoLookup + Send + Sync>, Env>>;
type Peers = Arc<PeerManager<SocketDescriptor, Manager, Gossip, Messenger, Env, Ignored, Keys, Monitor>>;

pub struct Ldk {
    pub environment: Env,
    pub graph: Graph,
    pub monitor: Monitor,
    pub manager: Manager,
    pub messenger: Messenger,
    pub peers: Peers,
}

impl Ldk {
    pub fn new(log: File, best_block: BestBlock) -> Self {
        let now = u32::try_from(UNIX_EPOCH.elapsed().unwrap().as_secs()).unwrap();
        let env = Arc::new(Environment(log));
        let keys = Arc::new(KeysManager::new(&rand::random(), now.into(), 0, true));
        let graph = Arc::new(NetworkGraph::new(Network::Regtest, env.clone()));
        let monitor: Monitor = Arc::new(ChainMonitor::new(
            None,
            env.clone(),
            env.clone(),
            env.clone(),
            env.clone(),
            keys.clone(),
            keys.get_peer_storage_key(),
        ));
        // This scorer learns nothing, so that a fault in one step does not affect the next.
        let scorer = Arc::new(RwLock::new(FixedPenaltyScorer::with_penalty(0)));
        let router: Router =
            Arc::new(DefaultRouter::new(graph.clone(), env.clone(), keys.clone(), scorer, ()));
        let paths = Arc::new(ChannelPeerPaths(DefaultMessageRouter::new(graph.clone(), keys.clone())));
        let manager = Arc::new(ChannelManager::new(
            env.clone(),
            monitor.clone(),
            env.clone(),
            router,
            paths.clone(),
            env.clone(),
            keys.clone(),
            keys.clone(),
            keys.clone(),
            config(),
            ChainParameters { network: Network::Regtest, best_block },
            now,
        ));
        let messenger = Arc::new(OnionMessenger::new(
            keys.clone(),
            keys.clone(),
            env.clone(),
            manager.clone(),
            paths,
            manager.clone(),
            Ignored {},
            Ignored {},
            Ignored {},
        ));
        let handlers = MessageHandler {
            chan_handler: manager.clone(),
            route_handler: Arc::new(P2PGossipSync::new(graph.clone(), None, env.clone())),
            onion_message_handler: messenger.clone(),
            custom_message_handler: Ignored {},
            send_only_message_handler: monitor.clone(),
        };
        let peers = Arc::new(PeerManager::new(handlers, now, &rand::random(), env.clone(), keys));
        Self { environment: env, graph, monitor, manager, messenger, peers }
    }
}

/// Accepts announced and unannounced channels with LND's default terms.
fn config() -> UserConfig {
    let mut config = UserConfig { manually_accept_inbound_channels: true, ..UserConfig::default() };
    config.channel_handshake_config.minimum_depth = 1;
    config.channel_handshake_config.negotiate_anchors_zero_fee_htlc_tx = true;
    config.channel_handshake_limits.force_announced_channel_preference = false;
    config
}

/// LDK's message router, except that blinded paths start only at peers with a channel. LDK repeats a request once it
/// has connected to a front node, and a reply path through that node would hide whether the cluster can route a reply.
pub struct ChannelPeerPaths(DefaultMessageRouter<Graph, Env, Keys>);

impl MessageRouter for ChannelPeerPaths {
    fn find_path(
        &self,
        sender: PublicKey,
        peers: Vec<PublicKey>,
        destination: Destination,
    ) -> Result<OnionMessagePath, ()> {
        self.0.find_path(sender, peers, destination)
    }

    fn create_blinded_paths<T: Signing + Verification>(
        &self,
        recipient: PublicKey,
        key: ReceiveAuthKey,
        context: MessageContext,
        mut peers: Vec<MessageForwardNode>,
        secp: &Secp256k1<T>,
    ) -> Result<Vec<BlindedMessagePath>, ()> {
        // For the reply path of an invoice, LDK names no channels.
        if peers.iter().any(|peer| peer.short_channel_id.is_some()) {
            peers.retain(|peer| peer.short_channel_id.is_some());
        }
        self.0.create_blinded_paths(recipient, key, context, peers, secp)
    }
}

/// A log file and fixed fee rates. The wallet never restarts or closes a channel, so it stores and publishes nothing.
pub struct Environment(File);

impl Environment {
    pub fn write(&self, text: &str) {
        let line = format!("{} {text}\n", time::OffsetDateTime::now_utc().time());
        (&self.0).write_all(line.as_bytes()).unwrap();
    }
}

impl Logger for Environment {
    fn log(&self, record: Record<'_>) {
        // LDK reports a dropped onion message at the trace level.
        if record.level >= Level::Trace {
            self.write(&format!("{} {}: {:.600}", record.level, record.module_path, record.args.to_string()));
        }
    }
}

impl FeeEstimator for Environment {
    fn get_est_sat_per_1000_weight(&self, target: ConfirmationTarget) -> u32 {
        if target == ConfirmationTarget::MaximumFeeEstimate { 50_000 } else { 253 }
    }
}

impl BroadcasterInterface for Environment {
    fn broadcast_transactions(&self, transactions: &[&Transaction]) {
        self.write(&format!("not published: {transactions:?}"));
    }
}

impl Persist<InMemorySigner> for Environment {
    fn persist_new_channel(
        &self,
        _: MonitorName,
        _: &ChannelMonitor<InMemorySigner>,
    ) -> ChannelMonitorUpdateStatus {
        ChannelMonitorUpdateStatus::Completed
    }

    fn update_persisted_channel(
        &self,
        _: MonitorName,
        _: Option<&ChannelMonitorUpdate>,
        _: &ChannelMonitor<InMemorySigner>,
    ) -> ChannelMonitorUpdateStatus {
        ChannelMonitorUpdateStatus::Completed
    }

    fn archive_persisted_channel(&self, _: MonitorName) {}
}
