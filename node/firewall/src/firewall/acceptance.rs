//! The policy for channels that peers open.

use super::Firewall;
use crate::score::score;
use mux_machine::types::NodePubkey;
use std::time::Duration;

/// The reason why a channel is refused. The peer receives the message, so it does not reveal lists or scores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChannelRefusal {
    /// The peer is on the deny list.
    #[error("this node does not accept the channel")]
    Denied,
    /// Only peers on the allow list may open channels.
    #[error("this node does not accept the channel")]
    NotAllowed,
    /// The channel is smaller than this number of satoshis.
    #[error("the minimum channel size is {0} sat")]
    TooSmall(u64),
    /// The peer has this score, which is too low.
    #[error("this node does not accept the channel")]
    LowScore(u32),
}

impl ChannelRefusal {
    /// Returns the full reason, which only the operator may see.
    #[must_use]
    pub fn full_reason(self) -> String {
        match self {
            Self::Denied => "the peer is on the deny list".to_owned(),
            Self::NotAllowed => "the peer is not on the allow list".to_owned(),
            Self::TooSmall(_) => self.to_string(),
            Self::LowScore(score) => format!("the peer's score of {score} is too low"),
        }
    }
}

impl Firewall {
    /// Decides on a channel that a peer wants to open. The peer's score includes the new channel's capacity.
    ///
    /// # Errors
    /// The policy refuses the channel.
    pub fn check_channel(
        &self,
        now: Duration,
        peer: NodePubkey,
        size_sat: u64,
    ) -> Result<(), ChannelRefusal> {
        let rules = &self.rules;
        match rules.listed_peers.get(&peer) {
            _ if !rules.channel_policy => return Ok(()),
            Some(true) => return Ok(()),
            Some(false) => return Err(ChannelRefusal::Denied),
            None if rules.channel_allow_list_only => return Err(ChannelRefusal::NotAllowed),
            None => {}
        }
        if size_sat < rules.channel_min_size_sat {
            return Err(ChannelRefusal::TooSmall(rules.channel_min_size_sat));
        }
        let mut channels = self.peers.get(&peer).map(|known| known.channels).unwrap_or_default();
        channels.capacity_sat = channels.capacity_sat.saturating_add(size_sat);
        let record = self.forward_records(now).remove(&peer).unwrap_or_default();
        match score(&channels, &record, self.height).total {
            total if total < rules.channel_min_score => Err(ChannelRefusal::LowScore(total)),
            _ => Ok(()),
        }
    }
}
