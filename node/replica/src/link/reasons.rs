//! Explains to an operator why an HTLC or a set was failed back.

use mux_raft::machine::model::{DetailsCause, FailReason, TemporaryCause};
use muxd_lightning::screen::RejectCause;

const WRONG_SECRET: &str = "The payment secret is not the invoice's. This is usually a probe.";

/// Explains the decision to fail an HTLC or a set.
pub fn of_decision(reason: FailReason) -> &'static str {
    match reason {
        FailReason::MppTimeout => {
            "The remaining parts did not arrive in time, or the part gave way to a larger one."
        }
        FailReason::IncorrectDetails { cause, .. } => match cause {
            DetailsCause::UnknownInvoice => "The cluster does not have this invoice.",
            DetailsCause::WrongSecret => WRONG_SECRET,
            DetailsCause::Expired => "The invoice had expired.",
            DetailsCause::Canceled => "The invoice or its payment was canceled.",
            DetailsCause::AlreadyPaid => "The invoice was already paid.",
            DetailsCause::WrongTotal => {
                "The payment's total was below the invoice amount, or above twice that amount."
            }
            DetailsCause::TooMuch => "The parts would have added up to more than twice the invoice amount.",
            DetailsCause::TooSoon => {
                "The HTLC would have expired too soon. The payer's block height may be behind."
            }
            DetailsCause::Deadline => "The payment reached its block deadline before it was settled.",
            DetailsCause::AcceptTimeout => "The application did not settle the payment in time.",
            DetailsCause::SetOnChain => "The channel of one of the payment's parts was force-closed.",
            DetailsCause::OnChain => "The HTLC's channel was force-closed.",
        },
        FailReason::Temporary { cause } => match cause {
            TemporaryCause::ChannelFull => "The channel already held the maximum number of undecided HTLCs.",
            TemporaryCause::NoHeight => "The front node's block height was unknown.",
            TemporaryCause::FailedByLnd => "LND failed the HTLC by itself.",
            TemporaryCause::GateClosed => {
                "A link or channel was down, or the channel cannot carry hold invoices yet."
            }
            TemporaryCause::FrontNodeRemoved => "The front node was removed.",
        },
    }
}

pub(super) fn of_rejection(cause: RejectCause) -> &'static str {
    use RejectCause as C;
    match cause {
        C::OnionLength | C::OnionVersion | C::OnionKey | C::OnionHmac | C::Payload => {
            "The onion was invalid."
        }
        C::NotFinal => "The onion asked the virtual node to forward the HTLC.",
        C::OnionAmount => "The HTLC carried less than its onion stated.",
        C::OnionExpiry => "The HTLC would have expired earlier than its onion stated.",
        C::IncomingAmount => {
            "The HTLC did not cover the amount and the fee in the route hint, less the channel's inbound discount."
        }
        C::IncomingExpiry => "The HTLC did not leave the CLTV delta of the route hint.",
        C::ZeroAmount => "The amount was zero.",
        C::Spontaneous => "The payer used keysend or AMP, which the cluster does not accept.",
        C::NoPaymentData => "The payer sent no payment secret.",
        C::SecretNotGenuine => WRONG_SECRET,
    }
}
