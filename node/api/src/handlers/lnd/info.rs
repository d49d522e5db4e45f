//! Describes the virtual node in the format of LND's `GetInfo`.

use super::decode::feature;
use super::version;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::view::best_tip;
use mux_proto::lnrpc;
use muxd_lightning::keys::Network;
use muxd_replica::link::ChannelSums;

/// The virtual node's color, which is LND's default.
const COLOR: &str = "#3399ff";

/// The feature bits in invoices: variable-length onions, payment secrets and multi-part payments.
const FEATURES: [u32; 3] = [8, 14, 17];

/// `lnrpc.Lightning/GetInfo`: reads this replica's local state and needs no quorum. Reports the front nodes as peers,
/// and their channels as the virtual node's channels.
pub(super) fn get_info(context: &Context) -> lnrpc::GetInfoResponse {
    let network = context.config.network;
    let links = (context.links)();
    let count = |part: fn(&ChannelSums) -> u32| {
        links.iter().filter_map(|link| link.channels.as_ref()).map(part).fold(0, u32::saturating_add)
    };
    let (tip, healthy) =
        context.read_cluster(|state| (best_tip(state), state.nodes().healthy_front_nodes().count()));
    let block_hash = tip.map_or_else(String::new, |tip| {
        // LND prints block hashes in the reverse of their byte order.
        hex::encode(tip.hash.iter().rev().copied().collect::<Vec<_>>())
    });
    let is_synced = tip.is_some_and(|tip| tip.synced);
    let block_at_s = links.iter().map(|link| link.block_at_s).max().unwrap_or(0);
    #[allow(deprecated, reason = "clients still read `testnet` and `chain`")]
    lnrpc::GetInfoResponse {
        version: format!("{} commit={}", version::LND, version::commit()),
        commit_hash: String::new(),
        identity_pubkey: context.keys.node_pubkey().to_string(),
        alias: context.config.cluster_name.clone(),
        color: COLOR.into(),
        num_pending_channels: 0,
        num_active_channels: count(|sums| sums.active),
        num_inactive_channels: count(|sums| sums.inactive),
        num_peers: u32::try_from(healthy).unwrap_or(u32::MAX),
        block_height: tip.map_or(0, |tip| tip.height),
        block_hash,
        best_header_timestamp: i64::try_from(block_at_s).unwrap_or(i64::MAX),
        synced_to_chain: is_synced,
        // The virtual node has no channel graph to sync.
        synced_to_graph: is_synced,
        testnet: matches!(network, Network::Testnet | Network::Testnet4),
        chains: vec![lnrpc::Chain { chain: "bitcoin".into(), network: network.name().into() }],
        // The virtual node accepts no peer connections.
        uris: Vec::new(),
        features: FEATURES.into_iter().map(|bit| (bit, feature(bit))).collect(),
        require_htlc_interceptor: false,
        store_final_htlc_resolutions: false,
        wallet_synced: is_synced,
        graph_cache_status: lnrpc::GraphCacheStatus::Disabled as i32,
    }
}
