//! The simulated network, which connects the real tonic services and clients without TCP, TLS or HTTP/2.
//!
//! A client's [`SimChannel`] passes the request head and each body frame to the [`Network`], which lives outside all
//! hosts and decides whether and when each one arrives. The receiving host's [`NetEndpoint`] passes them to the listening
//! service, and the response returns the same way.
//!
//! Connections behave as in TCP and HTTP/2. They are opened on first use, which takes a round trip and can be refused
//! or time out. When one breaks, each end finds out as soon as it is reachable. A silent connection is closed when its
//! keep-alive times out. Frames of one stream stay in order; different streams can be reordered unless
//! [`NetConditions::in_order`] is set.
//!
//! Within a stream, no message is lost, duplicated or reordered, because TCP would retransmit it, which only causes
//! delay ([`NetConditions::slow`]). Broken connections and retries do affect calls: a call can be handled and its response
//! lost ([`NetConditions::lose`]), be handled twice ([`NetConditions::duplicate`]), or be handled after a later call on
//! another connection ([`NetConditions::stray`]).
//!
//! * `packet`, `conditions`, `connection`: packets, their delays and faults, and connection state.
//! * `network`: packet delivery. Its submodule `failures` models what a breaking connection does to calls.
//! * `port`, `stream`, `body`: a host's endpoint, one call on it, and an incoming body.
//! * `channel`: the client side.
//! * `peers`: the replicas' [`mux_raft::network::PeerNetwork`].
//! * `outside`: the replicas' connections to webhook receivers.
//! * `vote_monitor`, `lost_id_monitor`, `interceptor_monitor`, `close_monitor`: check the traffic for double votes, the
//!   use of lost replica IDs, HTLC resolutions and force-closes.

mod body;
mod channel;
mod close_monitor;
mod conditions;
mod connection;
mod interceptor_monitor;
mod lost_id_monitor;
mod network;
mod outside;
mod packet;
mod peers;
mod port;
mod stream;
mod vote_monitor;

pub use channel::{ChannelSettings, SimChannel};
pub use conditions::{KeepAlive, NetConditions};
pub(in crate::sim) use interceptor_monitor::{SentFail, SentHtlc};
pub use network::{Network, TrafficCounters};
pub use outside::SimWebhookConnector;
pub use packet::{ConnectionEnd, ConnectionId, Packet, Payload, StreamId};
pub use peers::SimRaftConnector;
pub use port::{CallerIdentityHook, NetEndpoint};
