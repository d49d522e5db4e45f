//! Remembers channel points, which `CloseChannel` needs even when LND no longer lists the channel.

use super::LndClient;
use mux_proto::lnrpc::Channel;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The channel point (`txid:index`) of every channel that a front node has listed, by channel id. Clones share the map.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChannelPoints(Arc<Mutex<BTreeMap<u64, String>>>);

impl LndClient {
    /// Shares the channel points of earlier connections to the same node.
    pub(crate) fn with_channel_points(self, points: ChannelPoints) -> Self {
        Self { points, ..self }
    }

    /// Returns the channel point (`txid:index`) of a channel that the node has listed.
    pub fn channel_point(&self, chan_id: u64) -> Option<String> {
        self.points.0.lock().get(&chan_id).cloned()
    }

    pub(super) fn remember_points(&self, channels: Vec<Channel>) -> Vec<Channel> {
        let mut points = self.points.0.lock();
        for channel in &channels {
            points.entry(channel.chan_id).or_default().clone_from(&channel.channel_point);
        }
        channels
    }
}
