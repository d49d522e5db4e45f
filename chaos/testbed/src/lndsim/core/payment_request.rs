//! Validates a `SendPaymentV2` request, with LND's error texts (routerrpc/router_backend.go).

use super::{Core, Rejected, payment::PaymentTerms};
use crate::lndsim::payee::{self, RouteResult};
use bitcoin::hashes::Hash as _;
use lightning_invoice::{Bolt11Invoice, Currency};
use mux_proto::routerrpc::SendPaymentRequest;
use mux_raft::types::PaymentHash;
use std::time::Duration;

/// The lowest TLV type of a custom record.
const CUSTOM_TYPE_MIN: u64 = 65_536;
/// The type of the experimental accountability signal, which LND adds to every payment.
const ACCOUNTABLE_TYPE: u64 = 106_823;

impl Core {
    pub(super) fn payment_terms(&self, request: &SendPaymentRequest) -> Result<PaymentTerms, Rejected> {
        if !(-1.0..=1.0).contains(&request.time_pref) {
            return Err(invalid("time preference out of range"));
        }
        if request.first_hop_custom_records.keys().any(|kind| *kind < CUSTOM_TYPE_MIN) {
            return Err(invalid(&format!("custom records entry with TLV type below min: {CUSTOM_TYPE_MIN}")));
        }
        let requested_msat = msat_of(request.amt, request.amt_msat)?;
        let records = request.first_hop_custom_records.iter().map(|(kind, value)| (*kind, value.to_vec()));
        let first_hop_records = [(ACCOUNTABLE_TYPE, vec![0])].into_iter().chain(records).collect();
        if let Ok(secret) = <[u8; 32]>::try_from(&request.payment_addr[..]) {
            let (preimage, payee) = (payee::preimage_of(&secret), hex::encode(&request.dest));
            let hash =
                request.payment_hash.as_ref().try_into().map_err(|_| invalid("invalid hash length"))?;
            let result =
                if preimage.payment_hash() == hash { RouteResult::Succeed } else { RouteResult::NoRoute };
            let (payment_request, amount_msat, behavior) = (String::new(), requested_msat, result.into());
            return Ok(PaymentTerms {
                hash,
                payment_request,
                payee,
                amount_msat,
                first_hop_records,
                preimage,
                behavior,
            });
        }
        let invoice = self.payable_invoice(request)?;
        let amount_msat = match (invoice.amount_milli_satoshis(), requested_msat) {
            (None, 0) => return Err(invalid("amount must be specified when paying a zero amount invoice")),
            (None, amount_msat) | (Some(amount_msat), 0) => amount_msat,
            (Some(_), _) => {
                return Err(invalid("amount must not be specified when paying a non-zero amount invoice"));
            }
        };
        Ok(PaymentTerms {
            hash: PaymentHash(invoice.payment_hash().to_byte_array()),
            payment_request: request.payment_request.clone(),
            payee: invoice.get_payee_pub_key().to_string(),
            amount_msat,
            first_hop_records,
            preimage: payee::preimage_of(&invoice.payment_secret().0),
            behavior: payee::behavior_of(&invoice, &self.db.settings.alias),
        })
    }

    fn payable_invoice(&self, request: &SendPaymentRequest) -> Result<Bolt11Invoice, Rejected> {
        if request.payment_request.is_empty() {
            return Err(invalid("the simulated LND needs a payment request or a payment_addr"));
        }
        let conflicts = [
            ("dest", !request.dest.is_empty()),
            ("payment_hash", !request.payment_hash.is_empty()),
            ("final_cltv_delta", request.final_cltv_delta != 0),
        ];
        if let Some((field, _)) = conflicts.into_iter().find(|(_, is_set)| *is_set) {
            return Err(invalid(&format!("{field} and payment_request cannot appear together")));
        }
        let invoice = self.decode_invoice(&request.payment_request)?;
        let valid_until = invoice.expires_at().unwrap_or(Duration::MAX);
        if Duration::from_millis(self.now_ms) > valid_until {
            return Err(invalid(&format!("invoice expired. Valid until {}", valid_until.as_secs())));
        }
        Ok(invoice)
    }

    pub(super) fn decode_invoice(&self, text: &str) -> Result<Bolt11Invoice, Rejected> {
        let invoice = text.parse::<Bolt11Invoice>().or_else(|error| payee::unblind(text).ok_or(error));
        let invoice = invoice.map_err(|error| invalid(&format!("{error}")))?;
        let network = self.db.settings.network.as_str();
        let currency = match network {
            "mainnet" => Currency::Bitcoin,
            "testnet" => Currency::BitcoinTestnet,
            "signet" => Currency::Signet,
            "simnet" => Currency::Simnet,
            _ => Currency::Regtest,
        };
        if invoice.currency() != currency {
            return Err(invalid(&format!("invoice not for current active network '{network}'")));
        }
        Ok(invoice)
    }
}

/// Reads an amount that a request can give in either unit (lnrpc/marshall_utils.go).
pub(super) fn msat_of(sat: i64, msat: i64) -> Result<u64, Rejected> {
    if sat != 0 && msat != 0 {
        return Err(invalid("sat and msat arguments are mutually exclusive"));
    }
    u64::try_from(sat.saturating_mul(1_000).saturating_add(msat))
        .map_err(|_| invalid("amount cannot be negative"))
}

pub(super) fn invalid(text: &str) -> Rejected {
    Rejected::Invalid(text.to_owned())
}
