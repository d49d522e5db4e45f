//! The replicated state machine: the cluster's state and the rules that change it.
//!
//! The state is a pure, synchronous function of the Raft log. There is no I/O, no clock, no randomness and no map with
//! an unstable order. Time, block heights and the leader's term arrive only through log entries. The same log prefix
//! therefore produces the same [`State`] and the same hash on every replica.
//!
//! Each module uses only those above it, and lists its own parts:
//!
//! | layer | modules |
//! |---|---|
//! | types | [`level`]: the table of rules. [`model`]: the records that several topics read |
//! | topics | [`cluster`], [`applications`], [`restore`], [`receiving`], [`sending`], [`books`] |
//! | the whole | [`command`]: what can be proposed. `state`: the topics together. [`stored`]: their released encodings |
//! | rules that span topics | `spanning` |
//! | entries | `apply`: the only code path that changes the state |
//!
//! A topic owns its data and its queries. Its handler borrows what it needs of the topics above it, for one call.
//!
//! Arithmetic is checked or saturating, and slices are never indexed, so external input cannot make a replica panic.

#![deny(clippy::arithmetic_side_effects, clippy::indexing_slicing)]

pub mod applications;
mod apply;
pub mod books;
pub mod cluster;
pub mod command;
pub mod level;
pub mod model;
pub mod receiving;
pub mod restore;
pub mod sending;
mod spanning;
mod state;
pub mod stored;

pub use applications::{
    DEAD_LETTERS_KEPT, DEAD_LETTERS_PER_ENTRY_MAX, DeadLetter, DeliveryCursor, MissedEvents, OPEN_EVENTS_MAX,
    ROOT_KEYS_MAX, RootKey, WEBHOOK_TEXT_BYTES_MAX, WEBHOOK_URL_BYTES_MAX, WEBHOOKS_MAX, Webhook,
};
pub use apply::FatalApply;
pub use cluster::{
    CHANNEL_SLOTS_MAX, CHANNELS_PER_ENTRY_MAX, FIREWALL_BYTES_PER_ENTRY_MAX, FIREWALL_RULES_MAX,
    FirewallChange, NAME_LENGTH_MAX, NAMES_MAX, SLOTS_PER_ENTRY_MAX,
};
pub use command::{Command, Envelope};
pub use model::archive::{ArchiveLookup, ArchiveRecord, ArchiveTip, ArchiveUnreadable, NewRecord};
pub use model::reply::{Alarm, ApplyOutcome, Rejection, Reply};
pub use model::{LogPosition, RequestId};
pub use receiving::{DELETED_MAX, GateObstacle, GateReport, ObstacleCause, PROVISIONAL_INVOICES_MAX};
pub use spanning::ScopedState;
pub use state::State;
pub use stored::SnapshotError;
