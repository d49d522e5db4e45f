//! Remembers channel points, which a force-close and the proof of an on-chain claim need when LND no longer lists the
//! channel.

use super::{LndClient, LndError};
use mux_proto::lnrpc::channel_event_update::Channel as Changed;
use mux_proto::lnrpc::{Channel, PendingChannelsRequest};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The channel point (`txid:index`) of every channel that a front node has reported, by channel id. Clones share the map.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChannelPoints(Arc<Mutex<BTreeMap<u64, String>>>);

impl LndClient {
    /// Shares the channel points of earlier connections to the same node.
    pub(crate) fn with_channel_points(self, points: ChannelPoints) -> Self {
        Self { points, ..self }
    }

    /// Returns the channel point (`txid:index`) of a channel that the node has listed, or named in an event.
    pub fn channel_point(&self, chan_id: u64) -> Option<String> {
        self.points.0.lock().get(&chan_id).cloned()
    }

    /// Lists the channel points of the force-closed channels that are not fully resolved. LND does not give their ids.
    pub async fn force_closed_points(&self) -> Result<Vec<String>, LndError> {
        let mut client = self.lightning();
        let call = client.pending_channels(PendingChannelsRequest::default());
        let closed = self.once("PendingChannels", call).await?.pending_force_closing_channels;
        Ok(closed.into_iter().map(|one| one.channel.unwrap_or_default().channel_point).collect())
    }

    /// Returns whether a channel that `ListChannels` omits has a confirmed closing transaction. Otherwise it is borked or
    /// its close is unconfirmed, and LND lists it as waiting, without its id.
    pub async fn is_close_confirmed(&self, chan_id: u64) -> Result<bool, LndError> {
        let mut client = self.lightning();
        let call = client.pending_channels(PendingChannelsRequest::default());
        let waiting = self.once("PendingChannels", call).await?.waiting_close_channels;
        let point = self.channel_point(chan_id);
        let mut others = waiting.into_iter().map(|one| one.channel.unwrap_or_default().channel_point);
        Ok(others.all(|other| point.as_ref().is_some_and(|point| *point != other)))
    }

    /// Remembers the channel point in an event, because a channel can open and close between two lists.
    pub fn remember_point(&self, change: &Changed) {
        let (chan_id, point) = match change {
            Changed::OpenChannel(channel) => (channel.chan_id, &channel.channel_point),
            Changed::ClosedChannel(summary) => (summary.chan_id, &summary.channel_point),
            _ => return,
        };
        self.points.0.lock().insert(chan_id, point.clone());
    }

    pub(super) fn remember_points(&self, channels: Vec<Channel>) -> Vec<Channel> {
        let mut points = self.points.0.lock();
        for channel in &channels {
            points.entry(channel.chan_id).or_default().clone_from(&channel.channel_point);
        }
        channels
    }
}
