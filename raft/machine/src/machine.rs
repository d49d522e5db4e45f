//! The replicated state machine: the cluster's state and the rules that change it.
//!
//! The state is a pure, synchronous function of the Raft log. There is no I/O, no clock, no randomness and no map with
//! an unstable order. Time, block heights and the leader's term arrive only through log entries. The same log prefix
//! therefore produces the same [`State`] and the same hash on every replica.
//!
//! * [`command`]: the commands that can be proposed, and [`Envelope`], their format in the Raft log.
//! * [`reply`]: the results of applying a command.
//! * [`model`]: the records that make up the state.
//! * [`state`]: the state and its accessors. [`apply`]: the only code path that changes the state.
//!   `invariants`: what holds after each entry.
//! * [`gate`]: the preconditions for settling a complete HTLC set.
//! * [`archive`]: the archive's record types, and the lookups that the state machine needs.
//! * [`level`]: feature levels, which let old and new versions share a Raft log.
//! * [`snapshot`]: the binary encoding of the state.
//! * [`extension`]: the tagged fields that hold new data. `old_encodings`: the data that is kept in older fields.
//!
//! [`State`] dispatches the commands and answers the public queries (see also `readers`). Each topic has its own type,
//! which either owns its data or borrows the fields that `handlers` lists:
//!
//! * `ReceivingHandler` and `SetView` (`receiving`): invoices and HTLC sets, including their [`parts`] and the
//!   reconciliation after a restore ([`restoring`]). These rules call each other, so they share one handler.
//! * `Refusals` (`refusals`): the HTLCs that links gave up without proposing them.
//! * `SendingHandler` ([`sending`]): outgoing payments and budgets.
//! * `InternalPayments` ([`internal`]): payments that are on both sides. `squatters`: hold invoices that must give up their hash.
//! * `FrontNodeHandler` and `FrontNodeView` (`front_nodes`, `links`, `channels`): front nodes, their link owners and
//!   sessions, and their channels. `HeightView` (`heights`): which block height applies.
//! * `RecordHandler` (`index`): the records and their indexes. `shared` provides copy-on-write records.
//!   `requests` remembers the replies to client requests.
//! * `ArchiveHandler` (`archiving`, `unpaid`, `pruning`): archiving and pruning. `LoadedRecords` (`archive_reads`): the archived
//!   records that an entry needs.
//! * `MemberHandler` (`member_slots`): replacing and retiring replicas. `DesiredMembers` (`desired_members`): the
//!   desired members. `ReplicaStoreRegistry` (`stores`): the binding of replicas to data directories.
//! * `Recovery` ([`recovery`]): the numbers and invoices from before a restore. [`receipt`] has the journals' records.
//!   `TermIds` ([`history`]): the ids that tell this history from a rolled-back one.
//! * `ApplicationHandler` ([`applications`], `raised_indexes`): the applications that share the cluster. `Ownership`
//!   (`ownership`): the indexes and totals of their records. [`ScopedState`] (`scoped`): what one of them sees.
//!   `removal`: what the removal of one must not lose. `SpentTokens` ([`spent_tokens`]): their ended console logins.
//! * `ProvisionalInvoices` (`provisional`): the invoices that strangers have requested and not paid.
//! * `Ledger` (`ledger`): the amounts of all payments, which retention keeps.
//! * `OfferBook` ([`offers`]): BOLT 12 offers.
//! * `DiskSpace` ([`disk_space`]): the reserve of disk space. `Shares` ([`shares`]): the bounds on each application.
//! * `Calendar` ([`clock`]): the corrections of dates. `DefinitionRecords` ([`definition`]): what replaces configuration keys.
//! * `KeyPhase` ([`credential_key`]): the rotation of the key behind all credentials.
//! * `ApplicationData` (`application_data`): macaroon root keys and deleted invoices. `WebhookRegistry` (`webhooks`,
//!   `delivery_cursor`, `missed_events`): webhooks and their delivery progress. `FirewallRules` (`firewall`): the proxies' rules.
//!
//! Arithmetic is checked or saturating, and slices are never indexed, so external input cannot make a replica panic.

#![deny(clippy::arithmetic_side_effects, clippy::indexing_slicing)]

mod application_data;
pub mod applications;
pub mod apply;
pub mod archive;
mod archive_reads;
mod archiving;
mod channels;
pub mod clock;
pub mod command;
pub mod credential_key;
pub mod definition;
mod delivery_cursor;
mod desired_members;
pub mod disk_space;
pub mod extension;
mod firewall;
mod front_nodes;
pub mod gate;
mod handlers;
mod heights;
pub mod history;
mod index;
pub mod internal;
mod invariants;
pub mod ledger;
pub mod level;
mod links;
mod member_slots;
mod missed_events;
pub mod model;
pub mod offers;
mod old_encodings;
mod ownership;
pub mod parts;
mod premise;
mod provisional;
mod pruning;
mod raised_indexes;
mod readers;
pub mod receipt;
mod receiving;
pub mod recovery;
pub mod refusals;
mod removal;
pub mod reply;
mod requests;
pub mod restoring;
mod scoped;
pub mod sending;
mod shared;
pub mod shares;
pub mod snapshot;
pub mod spent_tokens;
mod squatters;
pub mod state;
mod stores;
mod unpaid;
mod webhooks;

pub use application_data::{DELETED_MAX, ROOT_KEYS_MAX, RootKey};
pub use apply::FatalApply;
pub use archive::{ArchiveLookup, ArchiveRecord, ArchiveTip, ArchiveUnreadable, NewRecord};
pub use channels::CHANNELS_PER_ENTRY_MAX;
pub use command::{Command, Envelope, RequestId};
pub use delivery_cursor::{DeliveryCursor, OPEN_EVENTS_MAX};
pub use desired_members::{NAME_LENGTH_MAX, NAMES_MAX};
pub use firewall::{FIREWALL_BYTES_PER_ENTRY_MAX, FIREWALL_RULES_MAX, FirewallChange};
pub use gate::{GateObstacle, GateReport, ObstacleCause};
pub use missed_events::MissedEvents;
pub use provisional::PROVISIONAL_INVOICES_MAX;
pub use receiving::channel_share::{CHANNEL_SLOTS_MAX, SLOTS_PER_ENTRY_MAX};
pub use reply::{Alarm, ApplyOutcome, Rejection, Reply};
pub use scoped::ScopedState;
pub use snapshot::SnapshotError;
pub use state::{LogPosition, State};
pub use webhooks::{
    DEAD_LETTERS_KEPT, DEAD_LETTERS_PER_ENTRY_MAX, DeadLetter, WEBHOOK_TEXT_BYTES_MAX, WEBHOOK_URL_BYTES_MAX,
    WEBHOOKS_MAX, Webhook,
};
