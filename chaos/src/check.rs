//! Checkers for the histories that clients record during a run.
//!
//! A history lists every call with its timing and its result. The checkers know only the cluster's guarantees, not its
//! implementation. They are themselves tested with histories that they must reject.
//!
//! * `linear`: linearizability of any history against any model.
//! * `invoice`: the model of one invoice.
//! * `history`: the calls that clients record.
//! * `events`: the events that subscribers received.
//! * `webhooks`: the deliveries that a webhook receiver got.
//! * `availability`: whether payments succeeded when a usable route existed.
//! * `sending`: the answers about outgoing payments, against the money that left the front nodes.
//! * `disaster`: the books and the subscribers after a restore, against the money that the front nodes received.

pub mod availability;
pub(crate) mod disaster;
pub mod events;
pub mod history;
pub mod invoice;
pub mod linear;
pub mod sending;
pub mod webhooks;
