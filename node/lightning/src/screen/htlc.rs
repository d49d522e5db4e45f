use crate::htlc::HtlcRequest;
use mux_machine::types::{BlockHeight, Msat, PaymentHash};

/// The `update_add_htlc` record that marks a no-op HTLC, whatever its value. On a Taproot Assets channel, settling such an HTLC
/// credits the sender (`evaluateNoOpHtlc` in LND's lnwallet/channel.go). It has no use on other channels.
const NO_OP_RECORD: u64 = 65_544;

/// An intercepted HTLC with a valid id and payment hash, without its custom records.
#[derive(Clone, Copy, Debug)]
pub struct InterceptedHtlc<'a> {
    /// The id of the incoming channel.
    pub chan_id: u64,
    /// The HTLC's index in the incoming channel.
    pub htlc_id: u64,
    /// The payment hash.
    pub hash: PaymentHash,
    /// The amount that the payer asks the front node to forward.
    pub outgoing_amount_msat: Msat,
    /// The expiry height that the payer requests for the outgoing HTLC.
    pub outgoing_expiry: BlockHeight,
    /// The amount that the front node receives if the HTLC settles. It is zero for a Taproot Assets no-op HTLC.
    pub incoming_amount_msat: Msat,
    /// The expiry height of the incoming HTLC.
    pub incoming_expiry: BlockHeight,
    /// The requested outgoing channel, which is a virtual scid if the HTLC is for the virtual node.
    pub scid: u64,
    /// The onion for the next hop.
    pub onion: &'a [u8],
    /// The height at which LND fails the HTLC back itself. It also marks on-chain HTLCs: see [`Self::is_on_chain`].
    pub auto_fail_height: i32,
}

/// A defect in an interceptor request. A correct LND never sends such a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MalformedRequest {
    /// The request has no circuit key, so it cannot be answered.
    #[error("the intercepted HTLC has no circuit key")]
    NoCircuitKey,
    /// The payment hash has this length instead of 32 bytes.
    #[error("the intercepted HTLC has a payment hash of {0} bytes")]
    PaymentHash(usize),
}

impl<'a> InterceptedHtlc<'a> {
    /// Validates the id and the payment hash of a request.
    ///
    /// # Errors
    /// Returns [`MalformedRequest`] if the circuit key is missing or the payment hash has the wrong length.
    pub fn parse(request: &'a HtlcRequest) -> Result<Self, MalformedRequest> {
        let key = request.id.ok_or(MalformedRequest::NoCircuitKey)?;
        let hash = PaymentHash::try_from(&request.payment_hash[..])
            .map_err(|_| MalformedRequest::PaymentHash(request.payment_hash.len()))?;
        let is_no_op = request.in_wire_custom_records.contains_key(&NO_OP_RECORD);
        Ok(Self {
            chan_id: key.chan_id,
            htlc_id: key.htlc_id,
            hash,
            outgoing_amount_msat: Msat(request.outgoing_amount_msat),
            outgoing_expiry: request.outgoing_expiry,
            incoming_amount_msat: if is_no_op { Msat::ZERO } else { Msat(request.incoming_amount_msat) },
            incoming_expiry: request.incoming_expiry,
            scid: request.outgoing_requested_chan_id,
            onion: &request.onion_blob,
            auto_fail_height: request.auto_fail_height,
        })
    }

    /// Returns whether the HTLC is on chain, where SETTLE is the only valid response.
    #[must_use]
    pub fn is_on_chain(&self) -> bool {
        is_on_chain(self.auto_fail_height, self.incoming_expiry)
    }
}

/// Returns whether an intercepted HTLC is on chain. SETTLE is then the only valid response: FAIL or RESUME ends LND's
/// stream.
///
/// LND marks such an HTLC with `auto_fail_height ≥ incoming_expiry`; off chain, the height is 19 blocks before the
/// expiry. Unsupported LND versions used zero or a negative height for on-chain HTLCs, and no off-chain HTLC has one.
/// Such a height also counts as on chain, which is the safe choice: the HTLC is neither accepted nor given an invalid
/// response.
pub fn is_on_chain(auto_fail_height: i32, incoming_expiry: BlockHeight) -> bool {
    match BlockHeight::try_from(auto_fail_height) {
        Ok(0) | Err(_) => true,
        Ok(height) => height >= incoming_expiry,
    }
}
