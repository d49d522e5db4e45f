//! Links connect each front node's interceptor stream to the Raft log. Every replica runs one link per front node.
//!
//! Links are level-triggered: they compare the HTLCs that are outstanding on the stream with the decisions in the
//! applied state after every apply, snapshot and reconnect, and on a timer. The decision logic (`LinkCore`,
//! `OwnershipPolicy`) is pure. A thin layer around it handles LND, tasks and clocks.
//!
//! * [`Links`] starts and stops one supervisor per front node.
//! * [`LinksConfig`] and an [`HtlcScreener`](muxd_lightning::screen::HtlcScreener) are its inputs.
//! * [`LinkStatus`] reports the state of a link.
//!
//! Internal modules:
//!
//! * `node_locks` ensures one supervisor for each front node of the cluster's definition.
//! * `assign` is the leader's task that chooses link owners.
//! * `supervisor` is the task of one link, and `core` is its HTLC logic.
//! * `slot_reporter` records the channels' HTLC slots.
//! * `reach` calculates the liquidity that payers can use, and `view` gives it and the connection to the API.
//! * `refusals` keeps the HTLCs that the links failed back, and `reasons` explains them.
//! * `journal` writes receipts to the proxy's journal.
//! * `start_check` lets the cluster serve once the proxies have confirmed its state.
//! * `lnd_calls` has the LND calls other than the interceptor stream, and `spans` has the tracing spans.

mod assign;
mod backoff;
mod config;
mod core;
mod journal;
mod links;
mod lnd_calls;
mod node_locks;
mod reach;
mod reasons;
mod refusals;
mod slot_reporter;
mod spans;
mod start_check;
mod status;
mod supervisor;
mod view;

pub use config::{AssignConfig, LinkTiming, LinksConfig, RescueConfig};
pub use journal::{
    FenceView, JournalView, KnownHtlcs, excuse_late_copies, gap_cause, gap_matters, is_copied,
    is_late_bootstrap, is_provable, lacked_event_ms, log_position, tail_ms,
};
pub(crate) use journal::{is_replayable, is_whole};
pub use links::Links;
pub(crate) use lnd_calls::tips::old_block_age;
pub use reach::{ListedChannel, NO_CHANNEL, PEERS_OFFLINE, Reach, Visibility};
pub use reasons::of_decision as explain_failure;
pub use refusals::RefusalHistory;
pub use status::{ChannelSums, LinkPhase, LinkStatus};
pub use view::{FrontNodeView, NodeFacts, ProtectionGaps};
