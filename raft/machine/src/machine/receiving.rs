//! The rules for incoming payments. They form one unit, because they call each other: an HTLC can complete a set, a
//! complete set fails its competitors, and the reconciliation after a restore can delay or force each of these steps.
//!
//! * `invoices`: creation and cancellation. `offer`: validation of intercepted HTLCs. `sets`: HTLC sets. `settle`: the
//!   settle decision. `finals`: final HTLC resolutions. `timers`: timeouts and block deadlines. `events`: events for
//!   subscribers. `retention`: pruning records from memory.
//! * `commitments`: the rules for accepted hold invoices. `deadlines`: the height at which an undecided set fails.
//! * `competing_sets`, `junk_parts`, `channel_share`: the defenses against jamming.
//! * `settle_index`: when LND's API reports an invoice as settled.

pub(super) mod channel_share;
mod commitments;
pub(super) mod competing_sets;
pub(super) mod deadlines;
mod events;
mod finals;
mod invoices;
mod junk_parts;
pub(super) mod offer;
mod retention;
pub(super) mod sets;
mod settle;
pub(super) mod settle_index;
pub(super) mod timers;
