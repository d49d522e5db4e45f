//! Methods of the stable Rust API that take or return LND's protobuf types.
//!
//! They are here because Rust requires inherent methods to be in the crate that defines their type. Nothing else in
//! this crate uses `mux_proto`.

use crate::htlc::{FrontNodeCode, HtlcId, HtlcRequest};
use crate::screen::{InterceptedHtlc, MalformedRequest};
use mux_proto::lnrpc::failure::FailureCode;
use mux_proto::routerrpc::ForwardHtlcInterceptRequest;

impl FrontNodeCode {
    /// Returns LND's `FailureCode` for this failure. LND's numbering differs from BOLT 4's.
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
    /// Parses an LND interceptor request.
    ///
    /// # Errors
    /// Returns [`MalformedRequest`] if the circuit key is missing or the payment hash has the wrong length.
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
