//! The stateless validation of an intercepted HTLC. It checks that the HTLC is for the virtual node, that its onion is
//! valid, that the incoming HTLC covers what the onion claims, and that the payment secret is authentic. Every replica
//! gets the same result without consensus.
//!
//! LND checks none of this for an intercepted HTLC: the outgoing amount and expiry are only the payer's claim.
//! [`screen`] therefore requires `incoming ≥ outgoing + fee` and `incoming expiry ≥ outgoing expiry + delta`, with the
//! policy from the invoice. The onion's amount and expiry must not exceed the outgoing ones.
//!
//! **Failures.** The front node reports an onion that cannot be decrypted, with an `INVALID_ONION_*` code. Every other
//! invalid HTLC gets a failure that is encrypted as the virtual node. An unknown hash, a wrong or missing secret, a
//! zero amount, a spontaneous payment, an incoming amount below the outgoing one, and an insufficient CLTV delta all get
//! the same `incorrect_or_unknown_payment_details`.
//!
//! **The fee** is checked last. If only a part of it is missing, the link accepts the HTLC if its channel's inbound
//! discount covers that part. Otherwise, the payer may have used an outdated discount or that of a parallel channel.
//! LND's interceptor API cannot send `fee_insufficient`, so the failure is `final_incorrect_htlc_amount`, after which
//! payers also try another route.
//!
//! **Blinded HTLCs.** An onion that the node key cannot decrypt is tried with the key of a [payment
//! path](crate::blinding), and then gets the same checks. Its only failure is `INVALID_ONION_HMAC`, as for an unknown
//! key, and the front node turns that into `invalid_onion_blinding`. The conversion alone would not hide the cause: LND
//! stores the original failure, and sends it unchanged if it has to retransmit it after a reconnect.
//!
//! These results are not decisions in the Raft log. An HTLC that is already in the Raft log is never validated again:
//! it gets its recorded decision, and [`answer_for`] builds the failure.
//!
//! Links use this module through an [`HtlcScreener`].

mod checks;
mod htlc;
mod inbound_fee;
mod recorded_failure;
mod screener;

pub use checks::{RejectCause, Screened, screen};
pub use htlc::{InterceptedHtlc, MalformedRequest, is_on_chain};
pub use inbound_fee::InboundFee;
pub use recorded_failure::{answer_for, answer_recorded};
pub use screener::{ClusterScreener, HtlcScreener, ScreenContext};
