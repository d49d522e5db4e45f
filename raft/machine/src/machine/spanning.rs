//! The rules and queries that span topics. They are methods of [`State`](super::State).
//!
//! * `applications`, `raised_indexes`, `takeovers`: an application's commands, which can also change budgets, invoices and indexes.
//! * `shares`: how many invoices one application may hold. `scoped`: what it sees.
//! * `internal`: payments that are on both sides. `squatters`: hold invoices that must give up their hash.
//! * `booking`, `backlog`: the ledger's rows. `disk_use`: what each entry stores. `archive_reads`: what it reads.
//! * `settings`: what follows when the settings, the feature level or the front nodes change. `clock`: corrections of the time.
//! * `restore`: the steps of a restore.
//! * `proposals`: what a replica asks before it proposes. `queries`: other queries. `invariants`: what holds after each entry.

mod applications;
pub(crate) mod archive_reads;
mod backlog;
mod booking;
mod clock;
mod disk_use;
mod internal;
mod invariants;
mod proposals;
mod queries;
mod raised_indexes;
mod restore;
mod scoped;
mod settings;
mod shares;
pub(crate) mod squatters;
mod takeovers;

pub use scoped::ScopedState;
