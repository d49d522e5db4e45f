//! Released methods that have LND's wire types in their signatures.
//!
//! Rust requires inherent methods to be in the crate that defines their type. They are this crate's only use of `mux_proto`.

use crate::htlc::{FrontNodeCode, HtlcId, HtlcRequest};
use crate::screen::{InterceptedHtlc, MalformedRequest};
use mux_proto::lnrpc::failure::FailureCode;
use mux_proto::routerrpc::ForwardHtlcInterceptRequest;

impl FrontNodeCode {
    /// LND's number for it (not BOLT 4's).
    #[must_use]
    pub fn lnd(self) -> FailureCode {
        match self {
            Self::InvalidOnionVersion => FailureCode::InvalidOnionVersion,
            Self::InvalidOnionHmac => FailureCode::InvalidOnionHmac,
            Self::InvalidOnionKey => FailureCode::InvalidOnionKey,
        }
    }
}

impl<'a> InterceptedHtlc<'a> {
    /// From LND's message.
    ///
    /// # Errors
    /// [`MalformedRequest`].
    pub fn from_request(request: &'a ForwardHtlcInterceptRequest) -> Result<Self, MalformedRequest> {
        let fields = HtlcRequest {
            id: request.incoming_circuit_key.map(|key| HtlcId { chan_id: key.chan_id, htlc_id: key.htlc_id }),
            payment_hash: request.payment_hash.clone(),
            incoming_amount_msat: request.incoming_amount_msat,
            incoming_expiry: request.incoming_expiry,
            outgoing_amount_msat: request.outgoing_amount_msat,
            outgoing_expiry: request.outgoing_expiry,
            outgoing_requested_chan_id: request.outgoing_requested_chan_id,
            auto_fail_height: request.auto_fail_height,
            in_wire_custom_records: request.in_wire_custom_records.clone(),
            ..HtlcRequest::default()
        };
        Self::parse(&fields, &request.onion_blob)
    }
}
