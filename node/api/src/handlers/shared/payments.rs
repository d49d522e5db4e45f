//! What the APIs' calls about outgoing payments share.
//!
//! * `order`: validates requests. `invoice`, `bech32`: parse payment requests. `own`: recognises the cluster's own invoices.
//! * `unpayable`: the requests that the cluster fails without sending them. `outcome`: waits for a payment's end.
//! * `earlier`: an application's payments from before a takeover.

mod bech32;
pub(crate) mod earlier;
pub(crate) mod invoice;
pub(crate) mod order;
pub(crate) mod outcome;
pub(crate) mod own;
pub(crate) mod unpayable;
