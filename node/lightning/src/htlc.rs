//! HTLC types that are independent of LND's protobuf messages. Links, HTLC validation and the proxy use them.
//!
//! `muxd_front_node::adapter` converts them to and from LND's messages.

mod failure;

use bytes::Bytes;
pub use failure::{Failure, FrontNodeCode};
use mux_machine::types::{BlockHeight, CircuitKey, Preimage};
use std::collections::HashMap;
use std::sync::Arc;

/// Custom TLV records, by type.
pub type CustomRecords = HashMap<u64, Bytes>;

/// The identifier of an incoming HTLC within one front node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HtlcId {
    /// The id of the incoming channel.
    pub chan_id: u64,
    /// The HTLC's index in the incoming channel.
    pub htlc_id: u64,
}

impl From<CircuitKey> for HtlcId {
    fn from(key: CircuitKey) -> Self {
        Self { chan_id: key.chan_id, htlc_id: key.htlc_id }
    }
}

/// The key in [`HtlcRequest::custom_records`] with which a proxy marks an HTLC that Core Lightning forwards within a blinded
/// path. CLN does not store such an HTLC's path key, and fails it after a restart. LND reports only keys from 65,536.
pub const BLINDED_MARK: u64 = 10;

/// An intercepted HTLC that waits for a [`Resolution`].
///
/// The fields are not validated, because the proxy must pass them to its clients unchanged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HtlcRequest {
    /// The incoming HTLC. A malformed request without an id cannot be answered.
    pub id: Option<HtlcId>,
    /// The payment hash: 32 bytes, unless the request is malformed.
    pub payment_hash: Bytes,
    /// The amount of the incoming HTLC.
    pub incoming_amount_msat: u64,
    /// The expiry height of the incoming HTLC.
    pub incoming_expiry: BlockHeight,
    /// The amount that the payer asks the front node to forward.
    pub outgoing_amount_msat: u64,
    /// The expiry height that the payer requests for the outgoing HTLC.
    pub outgoing_expiry: BlockHeight,
    /// The scid of the channel that the payer requests for the next hop.
    pub outgoing_requested_chan_id: u64,
    /// The public key of the next hop, if the payer specified one.
    pub outgoing_requested_node_id: Bytes,
    /// The onion for the next hop.
    pub onion_blob: Bytes,
    /// The height at which the front node fails the HTLC itself. It also marks on-chain HTLCs: see `screen::is_on_chain`.
    pub auto_fail_height: i32,
    /// The custom records in the front node's onion payload.
    pub custom_records: CustomRecords,
    /// The custom records in the incoming `update_add_htlc` message.
    pub in_wire_custom_records: CustomRecords,
    /// Whether a proxy has failed the HTLC back before. That FAIL may or may not reach the peer.
    pub was_failed_back: bool,
}

/// The interceptor's response to an [`HtlcRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolution {
    /// The HTLC to resolve.
    pub id: HtlcId,
    /// What the front node must do with the HTLC.
    pub action: HtlcAction,
    /// The encoded fields of a proxy client's response that `action` does not cover. Only `muxd_front_node::adapter`
    /// decodes them, to relay the response to LND unchanged.
    pub passthrough: Bytes,
}

impl Resolution {
    /// Creates a resolution without passthrough fields.
    #[must_use]
    pub fn new(id: HtlcId, action: HtlcAction) -> Self {
        Self { id, action, passthrough: Bytes::new() }
    }
}

/// What a front node does with an intercepted HTLC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HtlcAction {
    /// Settle the HTLC with this preimage.
    Settle(Preimage),
    /// Fail the HTLC back. With `None`, the front node reports `temporary_channel_failure`.
    Fail(Option<Failure>),
    /// Forward the HTLC, with these changes.
    Resume(HtlcChanges),
}

/// The changes to an HTLC that is resumed. The default changes nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HtlcChanges {
    /// The incoming amount that the fee check uses; 0 leaves it unchanged.
    pub in_amount_msat: u64,
    /// The amount of the outgoing HTLC; 0 leaves it unchanged.
    pub out_amount_msat: u64,
    /// Custom records for the outgoing `update_add_htlc` message.
    pub out_wire_custom_records: CustomRecords,
}

impl HtlcChanges {
    /// Merges in the changes of the next interceptor, whose values take precedence.
    pub fn merge(&mut self, next: Self) {
        let last = |before: &mut u64, next: u64| {
            if next != 0 {
                *before = next;
            }
        };
        last(&mut self.in_amount_msat, next.in_amount_msat);
        last(&mut self.out_amount_msat, next.out_amount_msat);
        self.out_wire_custom_records.extend(next.out_wire_custom_records);
    }

    /// Returns the request with the changed amounts, as the next interceptor must see it.
    #[must_use]
    pub fn applied_to(&self, request: &Arc<HtlcRequest>) -> Arc<HtlcRequest> {
        if self.in_amount_msat == 0 && self.out_amount_msat == 0 {
            return Arc::clone(request);
        }
        let mut changed = HtlcRequest::clone(request);
        if self.in_amount_msat != 0 {
            changed.incoming_amount_msat = self.in_amount_msat;
        }
        if self.out_amount_msat != 0 {
            changed.outgoing_amount_msat = self.out_amount_msat;
        }
        Arc::new(changed)
    }
}

/// A front node's notification about an incoming HTLC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HtlcEvent {
    /// The incoming HTLC.
    pub id: HtlcId,
    /// What happened to the HTLC.
    pub kind: HtlcEventKind,
}

/// The kind of an [`HtlcEvent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HtlcEventKind {
    /// The HTLC is irrevocably resolved.
    Final {
        /// Whether the front node reports it as settled rather than failed.
        settled: bool,
        /// Whether it was resolved in the channel rather than on chain.
        offchain: bool,
    },
    /// The front node failed the forward, on its own or because of a [`Resolution`].
    ForwardFailed,
    /// Any other event. It does not prove the HTLC's final resolution.
    Other,
}
