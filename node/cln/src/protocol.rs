//! The messages between the plugin and the proxy.
//!
//! Upgrading the plugin takes a restart of CLN, so a proxy also works with the plugin of the previous release. Each
//! side ignores messages that it cannot parse.

use crate::rpc::{Block, Forward, HookCall, hex_bytes};
use mux_machine::types::NodePubkey;
use muxd_lightning::onion::FAILURE_PACKET_BYTES;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use std::time::Duration;

/// The version of this protocol. It changes only if an older proxy can no longer use the plugin.
pub(crate) const VERSION: u32 = 1;

/// The interval between a proxy's pings.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The plugin disconnects a proxy that is silent for this long, so that forwards do not wait for it.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(10);

/// The first element of every key that a proxy may use in CLN's datastore.
pub(crate) const DATASTORE_PREFIX: &str = "mux";

/// The method of CLN's chain backend that returns a block.
pub(crate) const BLOCK_METHOD: &str = "getrawblockbyheight";

/// The plugin's own method that subscribes a connection to the onion messages for the node `id`.
pub(crate) const RECEIVE_METHOD: &str = "mux-receive-onion-messages";

/// The start of the error for a method that the plugin does not relay.
pub(crate) const NOT_PERMITTED: &str = "the plugin does not permit";

/// The plugin's number for a hook call that waits for an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct CallId(pub(crate) u64);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "a message is written at once, and never stored")]
pub(crate) enum ToPlugin {
    Ping,
    /// Asks for the hook calls and notifications, which only one proxy receives.
    Intercept,
    /// Asks a plugin of 0.10.0 for [`Event::PeerChanged`]. Later ones always send it.
    NamePeers,
    /// Calls one of the RPC methods that the plugin permits.
    Request {
        id: u64,
        method: String,
        params: Value,
    },
    Answer(CallId, Answer),
}

/// The answer to a hook call. The types rule out results that would abort `lightningd`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(clippy::large_enum_variant, reason = "an answer is written at once, and never stored")]
pub(crate) enum Answer {
    Continue,
    /// Settles an HTLC with this preimage.
    Settle(#[serde(with = "hex_bytes")] [u8; 32]),
    /// Fails an HTLC with a failure that the virtual node encrypted.
    FailOnion(#[serde(with = "hex_bytes")] [u8; FAILURE_PACKET_BYTES]),
    /// Fails an HTLC with a `BADONION` failure code of the front node.
    FailBadOnion(u16),
    /// Fails an HTLC with `temporary_channel_failure`.
    Fail,
    /// Refuses a channel with this message.
    Reject(String),
}

impl std::fmt::Debug for Answer {
    /// Omits the preimage.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::mem::discriminant(self).fmt(f)
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FromPlugin {
    /// The first message on a connection.
    Hello {
        version: u32,
        /// The plugin's highest feature level. Version 0.10.0 announces none.
        level: Option<u16>,
    },
    /// The response to [`ToPlugin::Intercept`]. If it is granted, the last block and all held HTLCs follow.
    Intercepting(bool),
    /// The result of a request, or CLN's error message.
    Response(u64, Result<Box<RawValue>, String>),
    Event(Event),
    /// A whole `onion_message` in hexadecimal. Sent only after [`RECEIVE_METHOD`].
    OnionMessage(String),
}

/// A hook call or a notification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Event {
    Htlc(CallId, Box<HookCall>),
    /// The plugin has failed this HTLC at its auto-fail height, or has given it up with its closed channel.
    Expired(CallId),
    /// A peer wants to open a channel.
    Opening {
        call: CallId,
        peer: NodePubkey,
        funding_msat: u64,
    },
    Block(Block),
    /// A channel changed its state, or CLN did not name the peer that connected or disconnected.
    ChannelsChanged,
    /// This peer connected or disconnected.
    PeerChanged(NodePubkey),
    /// CLN recorded a coin movement.
    CoinsMoved,
    Forward(Forward),
}
