//! The backend's state while the proxy intercepts on one connection to the plugin.

use super::block_age::{BlockTime, UnixClock};
use super::channel_ids::ChannelIds;
use super::client::{PluginClient, lost};
use super::interceptor::{HeldHtlcs, RequestSender};
use super::ledger::{Ledger, LedgerRevision};
use super::polling::AwaitedChanges;
use super::store::Store;
use crate::rpc::{Block, PeerChannel, PeerChannels, Scid};
use mux_machine::types::{BlockHeight, NodePubkey};
use mux_proto::lnrpc::{Chain, ChannelAcceptRequest, ChannelEventUpdate, GetInfoResponse};
use mux_proto::routerrpc::HtlcEvent;
use muxd_front_node::{CLN_PREFIX, KEEPS_HTLCS};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicU64;
use tokio::sync::{Notify, broadcast, mpsc, watch};
use tonic::Status;

/// The number of events that a subscriber may fall behind. Its stream then ends, and it reconciles by lists.
const EVENTS_QUEUED_MAX: usize = 4_096;

/// For more peers than this, one list of all channels is cheaper than one for each peer.
const PEERS_MAX: usize = 8;

/// The result of `getinfo`.
#[derive(Debug, Deserialize)]
pub(super) struct Info {
    pub(super) id: NodePubkey,
    #[serde(default)]
    alias: String,
    version: String,
    network: String,
    blockheight: BlockHeight,
    warning_bitcoind_sync: Option<String>,
    warning_lightningd_sync: Option<String>,
}

impl Info {
    pub(super) async fn read(plugin: &PluginClient) -> Result<Self, Status> {
        plugin.call("getinfo", json!({})).await
    }
}

/// Returns whether `lightningd` exits if the plugin dies. Otherwise, it would fail the held HTLCs. A plugin of 0.10.0,
/// which also does not mark blinded HTLCs, refuses the call.
async fn is_important(plugin: &PluginClient) -> bool {
    let listed = plugin.call::<Value>("listconfigs", json!({ "config": "important-plugin" })).await;
    let listed = listed.unwrap_or_default();
    let paths = listed["configs"]["important-plugin"]["values_str"].as_array().into_iter().flatten();
    paths.filter_map(Value::as_str).any(|path| path.ends_with("mux-cln-plugin"))
}

pub(super) struct Session {
    pub(super) plugin: PluginClient,
    is_plugin_important: bool,
    pub(super) node: NodePubkey,
    pub(super) ids: Mutex<ChannelIds>,
    /// Held while new channel ids and scids are saved.
    naming: tokio::sync::Mutex<()>,
    /// The proxy's interceptor stream.
    pub(super) requests: RequestSender,
    pub(super) held: Mutex<HeldHtlcs>,
    pub(super) ledger: Mutex<Ledger>,
    /// The last revision of the ledger that CLN has stored.
    pub(super) saved: watch::Sender<LedgerRevision>,
    pub(super) needs_save: Notify,
    pub(super) needs_check: Notify,
    pub(super) awaited: Mutex<AwaitedChanges>,
    pub(super) needs_polling: Notify,
    /// The last block. Its hash is empty if the plugin has not seen the block arrive.
    pub(super) block: watch::Sender<Block>,
    /// The block whose time a client waits for.
    pub(super) wanted_block: watch::Sender<Option<BlockHeight>>,
    pub(super) block_time: watch::Sender<BlockTime>,
    pub(super) clock: UnixClock,
    /// The number of HTLCs delivered so far. It stands in for the commitment numbers, which CLN does not list.
    pub(super) deliveries: AtomicU64,
    pub(super) htlc_events: broadcast::Sender<HtlcEvent>,
    pub(super) channel_events: broadcast::Sender<ChannelEventUpdate>,
    /// The firewall's stream of channel openings, while its policy is on.
    pub(super) acceptor: Mutex<Option<mpsc::Sender<ChannelAcceptRequest>>>,
}

impl Session {
    /// Loads the stored state. The plugin must have granted this connection its hook calls, so that no other proxy writes.
    pub(super) async fn load(
        plugin: PluginClient,
        info: &Info,
        requests: RequestSender,
        clock: UnixClock,
    ) -> Result<Self, Status> {
        let mut ids = ChannelIds::default();
        Store(&plugin).channels().await?.into_iter().for_each(|(name, channel)| ids.insert(name, channel));
        Store(&plugin).scids().await?.into_iter().for_each(|(scid, history)| ids.set_history(scid, history));
        let session = Self {
            ledger: Mutex::new(Store(&plugin).ledger().await?),
            wanted_block: watch::Sender::default(),
            // After a rescan or a reorganization, the stored block can be above the tip.
            block_time: watch::Sender::new(Store(&plugin).block_time().await?.up_to(info.blockheight)),
            clock,
            is_plugin_important: is_important(&plugin).await,
            plugin,
            node: info.id,
            ids: Mutex::new(ids),
            naming: tokio::sync::Mutex::default(),
            requests,
            held: Mutex::default(),
            saved: watch::Sender::default(),
            needs_save: Notify::new(),
            needs_check: Notify::new(),
            awaited: Mutex::default(),
            needs_polling: Notify::new(),
            block: watch::Sender::new(Block { height: info.blockheight, hash: String::new() }),
            deliveries: AtomicU64::new(0),
            htlc_events: broadcast::Sender::new(EVENTS_QUEUED_MAX),
            channel_events: broadcast::Sender::new(EVENTS_QUEUED_MAX),
            acceptor: Mutex::default(),
        };
        session.skip_old_moves().await?;
        session.list_channels(None).await?;
        Ok(session)
    }

    pub(super) const fn store(&self) -> Store<'_> {
        Store(&self.plugin)
    }

    /// Requests a save if necessary, and returns when CLN has stored this revision of the ledger.
    pub(super) async fn save(&self, revision: LedgerRevision) -> Result<(), Status> {
        if *self.saved.borrow() < revision {
            self.needs_save.notify_one();
        }
        self.wait_saved(revision).await
    }

    /// Waits for a save that has already been requested.
    pub(super) async fn wait_saved(&self, revision: LedgerRevision) -> Result<(), Status> {
        let mut saved = self.saved.subscribe();
        let saved = self.plugin.closed.run_until_cancelled(saved.wait_for(|saved| *saved >= revision)).await;
        saved.map(drop).ok_or_else(lost)
    }

    /// Lists the channels that have opened, by id, with one peer or with all.
    pub(super) async fn list_channels(
        &self,
        peer: Option<NodePubkey>,
    ) -> Result<BTreeMap<u64, PeerChannel>, Status> {
        let params = peer.map_or_else(|| json!({}), |peer| json!({ "id": peer }));
        let PeerChannels { channels } = self.plugin.call("listpeerchannels", params).await?;
        let is_new = |channel| {
            let ids = self.ids.lock();
            ids.choose(channel).is_some() || ids.new_scid(channel).is_some()
        };
        // Both are stored before their first use, so that the next session finds the channel of every HTLC that this
        // one delivers.
        if channels.iter().any(is_new) {
            for channel in &channels {
                self.save_names(channel).await?;
            }
        }
        let mut ids = self.ids.lock();
        Ok(channels.into_iter().filter_map(|channel| Some((ids.note(&channel)?, channel))).collect())
    }

    /// Lists at least these channels, unless CLN has forgotten them.
    pub(super) async fn list_peers_of(
        &self,
        ids: &BTreeSet<u64>,
    ) -> Result<BTreeMap<u64, PeerChannel>, Status> {
        let peers: BTreeSet<_> = ids.iter().map(|id| self.ids.lock().peers().get(id).copied()).collect();
        if peers.len() > PEERS_MAX {
            return self.list_channels(None).await;
        }
        let mut channels = BTreeMap::new();
        for peer in peers {
            channels.append(&mut self.list_channels(peer).await?);
        }
        Ok(channels)
    }

    async fn save_names(&self, channel: &PeerChannel) -> Result<(), Status> {
        let naming = self.naming.lock().await;
        let new = self.ids.lock().choose(channel);
        if let Some(new) = new {
            self.store().put_channel(&channel.channel_id, new).await?;
            self.ids.lock().insert(channel.channel_id.clone(), new);
        }
        drop(naming);
        let Some((scid, id)) = self.ids.lock().new_scid(channel) else { return Ok(()) };
        self.save_scid(scid, id).await
    }

    /// Stores that this channel has had this scid.
    pub(super) async fn save_scid(&self, scid: Scid, id: u64) -> Result<(), Status> {
        let _naming = self.naming.lock().await;
        let mut history = self.ids.lock().history_of(scid).to_vec();
        if !history.contains(&id) {
            history.push(id);
            self.store().put_scid(scid, &history).await?;
            self.ids.lock().set_history(scid, history);
        }
        Ok(())
    }

    pub(super) async fn info(&self) -> Result<GetInfoResponse, Status> {
        let info = Info::read(&self.plugin).await?;
        // The height is 0 until gossipd has started.
        let is_syncing =
            info.blockheight == 0 || info.warning_bitcoind_sync.or(info.warning_lightningd_sync).is_some();
        let time = if is_syncing { BlockTime::default() } else { self.time_of_block(info.blockheight).await };
        let keeps_htlcs = if self.is_plugin_important { KEEPS_HTLCS } else { "" };
        let block = self.block.borrow().clone();
        let network = if info.network == "bitcoin" { "mainnet".to_owned() } else { info.network };
        Ok(GetInfoResponse {
            identity_pubkey: info.id.to_string(),
            alias: info.alias,
            block_height: info.blockheight,
            block_hash: hex::encode(block.hash_at(info.blockheight)),
            synced_to_chain: !is_syncing && time.is_recent((self.clock)()),
            best_header_timestamp: time.unix_s.cast_signed(),
            version: format!("{CLN_PREFIX}{}{keeps_htlcs}", info.version),
            #[allow(deprecated, reason = "LND still sets it")]
            chains: vec![Chain { chain: "bitcoin".into(), network }],
            require_htlc_interceptor: true,
            store_final_htlc_resolutions: true,
            ..GetInfoResponse::default()
        })
    }
}

impl Block {
    /// Returns the hash in display order if this is the block at `height`, and otherwise zeros.
    pub(super) fn hash_at(&self, height: BlockHeight) -> [u8; 32] {
        let hash = hex::decode(&self.hash).ok().and_then(|hash| hash.try_into().ok());
        hash.filter(|_| self.height == height).unwrap_or_default()
    }
}
