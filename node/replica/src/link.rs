//! The links: one per front node and replica, from LND's interceptor stream to the log and back.
//!
//! Links send by level, not by edge: what is outstanding on the stream is compared with the verdicts in
//! applied state after every apply, snapshot, reconnect and on a timer. What decides is pure
//! (`LinkCore`, `Ownership`); what touches LND, tasks and clocks is thin and around it.
//!
//! * [`Links`]: starts and stops everything; one supervisor per front node.
//! * [`LinksConfig`], and an [`HtlcScreener`](muxd_lightning::screen::HtlcScreener): what it is given.
//! * [`LinkStatus`]: what it shows.
//!
//! Inside: `targets` says which front nodes there are links to, `seats` that each has one; `supervisor` is the task of a link,
//! `core` what it decides about HTLCs, `lnd_calls` what it asks of LND beside the stream. `spans`: traces.
//! `replay_guard` keeps LND from forwarding an HTLC twice.

mod assign;
mod backoff;
mod config;
mod core;
mod links;
mod lnd_calls;
mod seats;
mod spans;
mod status;
mod supervisor;
mod targets;

pub(crate) use self::core::RESCUE_MARGIN_MIN;
pub use config::{AssignConfig, LinkTiming, LinksConfig, RescueConfig};
pub use links::Links;
pub use status::{ChannelSums, LinkPhase, LinkStatus};
pub(crate) use targets::from_log;
