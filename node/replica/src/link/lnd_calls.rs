//! The calls that a link makes to its front node, other than the interceptor stream.
//!
//! * `watch` monitors LND's liveness, chain tip (`tips`) and `channels`.
//! * `lookup` checks whether delivered HTLCs are still pending.
//! * `finals` finds their final resolutions, and `claims` verifies who spent them on chain. `resolution_tasks` runs both.
//! * `graph` finds the liquidity that payers can reach. `firewall` sends the firewall rules to the proxy.
//! * `discounts` reads the inbound discount of an HTLC's channel.
//! * `rescue` force-closes a channel, so that LND claims its HTLCs on chain.

mod channels;
pub(super) mod claims;
pub(super) mod discounts;
pub(super) mod finals;
pub(super) mod firewall;
pub(super) mod graph;
pub(super) mod lookup;
pub(super) mod rescue;
pub(super) mod resolution_tasks;
pub(super) mod tips;
pub(super) mod watch;
