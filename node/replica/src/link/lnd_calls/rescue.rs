//! Warns of a macaroon that does not permit the protective force-close.

use muxd_front_node::RENEW_JOIN_FILE;

/// Warns that the macaroon does not permit `CloseChannel`, before a protective force-close needs it.
pub(crate) fn warn_cannot_close(alias: &str) {
    tracing::warn!(
        front_node = %alias,
        "this replica's macaroon does not permit CloseChannel, so hold invoices are unprotected: a peer that stays \
         offline or stops signing gets a settled HTLC back unless you force-close its channel when the alarm fires; to add \
         uri:/lnrpc.Lightning/CloseChannel and uri:/lnrpc.Lightning/AddInvoice, {RENEW_JOIN_FILE}"
    );
}

pub(crate) fn warn_cannot_store_preimages(alias: &str) {
    tracing::warn!(
        front_node = %alias,
        "this replica's macaroon does not permit AddInvoice, so LND cannot bump the fee of a protective force-close; \
         to add uri:/lnrpc.Lightning/AddInvoice, {RENEW_JOIN_FILE}"
    );
}
