//! The replicated state machine: what the cluster knows and how it decides.
//!
//! Pure and synchronous: a function of the log alone. No IO, no clock, no randomness, no map whose order
//! is unstable; time, block heights and the leader's term reach it only through entries. Same log prefix,
//! same [`State`], same hash on every replica.
//!
//! * [`command`]: what can be proposed, and [`Envelope`], how it stands in the log.
//! * [`reply`]: what applying a command answers.
//! * [`model`]: the records that make up the state and that readers see.
//! * [`state`]: the state and its readers; [`apply`]: its only writer.
//! * [`gate`]: when a complete set may be decided, and what is in the way.
//! * [`archive`]: the records of what is finished, and what applying asks of the archive.
//! * [`level`]: feature levels, which let old and new versions share a log.
//! * [`snapshot`]: the state as bytes.
//!
//! What commands do stands in the file of their topic:
//!
//! * `invoices`: made and cancelled; `offer`: an HTLC comes; `sets`: it joins others; `settle`: the decision; `finals`: how
//!   HTLCs ended; `timers`: what time and height bring about; `events`: what subscribers hear of it.
//! * `commitments`: the rules for accepted hold invoices; `deadlines`: the height at which an undecided set is failed.
//! * `settle_index`: when LND's API reports an invoice as settled.
//! * `front_nodes`: added and removed; `links`: who is connected to them; `heights`: which height counts.
//! * `archiving`, `retention`: what leaves the state, and what is forgotten; `recall`: what an entry needs back; `resting`: open
//!   invoices that are not in memory.
//! * `stores`: which data directory is which replica's. `seats`: who comes back with an empty disk. [`restoring`]: after a restoration from a backup.
//! * `clients`: root keys of macaroons, deleted invoices; `webhooks`: where changes are told, and which (`told`).
//!
//! `index` follows from the records, which copies of the state share as `shared` says; `readers` are for everybody outside.
//!
//! Arithmetic is checked or saturating and nothing indexes: outside input never panics a replica.

#![deny(clippy::arithmetic_side_effects, clippy::indexing_slicing)]

pub mod apply;
pub mod archive;
mod archiving;
mod clients;
pub mod command;
mod commitments;
mod deadlines;
mod events;
mod finals;
mod front_nodes;
pub mod gate;
mod heights;
mod index;
mod invoices;
pub mod level;
mod links;
pub mod model;
mod offer;
mod readers;
mod recall;
pub mod reply;
mod resting;
pub mod restoring;
mod retention;
mod seats;
mod sets;
mod settle;
mod settle_index;
mod shared;
pub mod snapshot;
pub mod state;
mod stores;
mod timers;
mod told;
mod wanted;
mod webhooks;

pub use apply::FatalApply;
pub use archive::{ArchiveLookup, ArchiveRecord, ArchiveTip, ArchiveUnreadable, NewRecord};
pub use clients::{DELETED_MAX, ROOT_KEYS_MAX, RootKey};
pub use command::{Command, Envelope, RequestId};
pub use gate::{GateObstacle, GateReport, ObstacleCause};
pub use reply::{Alarm, Applied, Rejection, Reply};
pub use snapshot::SnapshotError;
pub use state::{LogPosition, State};
pub use told::{OPEN_EVENTS_MAX, Told};
pub use wanted::{NAME_LENGTH_MAX, NAMES_MAX};
pub use webhooks::{
    DEAD_LETTERS_KEPT, DEAD_LETTERS_PER_ENTRY_MAX, DeadLetter, WEBHOOK_TEXT_BYTES_MAX, WEBHOOK_URL_BYTES_MAX,
    WEBHOOKS_MAX, Webhook,
};
