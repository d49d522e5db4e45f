//! The arguments of the commands for invoices and HTLCs. These are stored formats.

use crate::machine::model::InvoiceTerms;
use crate::types::{BlockHeight, Msat, PaymentHash, PaymentSecret, SetId};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The maximum number of intercepted HTLCs in one entry. Keeps an entry below the log store's 7 KB limit.
pub const HTLCS_PER_ENTRY_MAX: usize = 16;

/// The maximum number of final resolutions in one entry.
pub const FINALS_PER_ENTRY_MAX: usize = 64;

/// What `CancelInvoice` cancels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CancelScope {
    /// The invoice itself, with any undecided set.
    Invoice,
    /// The undecided set with this id, or any undecided set if `None`. The invoice stays payable.
    Set(Option<SetId>),
    /// A stateless invoice that has received no HTLC yet. A tombstone (a CANCELED placeholder record) blocks payments
    /// until the invoice expires. If an HTLC has created the invoice in the meantime, this acts like
    /// [`CancelScope::Invoice`].
    Unseen {
        /// The terms decoded from the invoice's payment secret.
        terms: InvoiceTerms,
        /// The invoice's payment secret.
        secret: PaymentSecret,
    },
}

/// An intercepted HTLC for the virtual node. The proposing replica has decrypted its onion and validated it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposedHtlc {
    /// Incoming channel at the front node.
    pub chan_id: u64,
    /// Index of the HTLC in that channel.
    pub htlc_id: u64,
    /// The payment hash.
    pub hash: PaymentHash,
    /// The payment secret from the onion, decrypted and authenticated by the proposing replica.
    pub secret: PaymentSecret,
    /// The invoice terms decoded from the payment secret.
    pub terms: InvoiceTerms,
    /// The total amount of the payment, from the onion.
    pub total_msat: Msat,
    /// The amount that counts towards the invoice.
    pub outgoing_amount_msat: Msat,
    /// The amount of the incoming HTLC. The proposing replica checked that it covers the outgoing amount and the hop's
    /// fee.
    pub incoming_amount_msat: Msat,
    /// The CLTV expiry that the payer's onion specifies for the last hop.
    pub outgoing_expiry: BlockHeight,
    /// The CLTV expiry of the incoming HTLC.
    pub incoming_expiry: BlockHeight,
    /// The height at which LND fails the HTLC on its own: `incoming_expiry - 19`, or `>= incoming_expiry` on chain.
    pub auto_fail_height: u32,
    /// Whether the HTLC is on chain, that is `auto_fail_height >= incoming_expiry`.
    pub on_chain: bool,
}

/// The final resolution of an HTLC, as reported by LND.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HtlcFinal {
    /// Incoming channel.
    pub chan_id: u64,
    /// Index of the HTLC in that channel.
    pub htlc_id: u64,
    /// Whether the HTLC was settled or failed, according to LND.
    pub outcome: FinalOutcome,
}

/// The outcome that LND reports for an HTLC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FinalOutcome {
    /// The HTLC is final and settled, according to `final_htlc_event` or `LookupHtlcResolution`. The funds were
    /// received.
    Settled,
    /// The HTLC is final and was not settled.
    Failed,
    /// LND failed the HTLC on its own (auto-fail or peer flap). The failure is not final yet, but the cluster can no
    /// longer resolve the HTLC.
    FailedByLnd,
    /// The HTLC was resolved, but LND has no record of the outcome.
    Unconfirmed,
}

/// An invoice to store.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewInvoice {
    /// The payment hash.
    pub hash: PaymentHash,
    /// The payment secret.
    pub secret: PaymentSecret,
    /// The invoice terms encoded in the payment secret.
    pub terms: InvoiceTerms,
    /// The BOLT 11 payment request.
    pub payment_request: String,
    /// The description text, which may be empty.
    pub description: String,
    /// The description hash, used instead of a description text.
    pub description_hash: Option<[u8; 32]>,
}

impl fmt::Debug for NewInvoice {
    /// Omits the payment request, which contains the payment secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = f.debug_struct("NewInvoice");
        text.field("hash", &self.hash).field("terms", &self.terms).finish_non_exhaustive()
    }
}
