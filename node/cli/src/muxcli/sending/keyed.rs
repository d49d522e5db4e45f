//! `muxcli pay` with an idempotency key. The cluster gets the invoice, and the call can fail over.

use super::args::PayArgs;
use super::confirm::confirm;
use super::view::{payment_json, payment_text};
use crate::muxcli::connect::{Client, SendingApi};
use crate::muxcli::create_invoice::new_key;
use crate::muxcli::failover::CallEffect;
use crate::muxcli::failure::Failure;
use crate::muxcli::output::{self, pairs, render};
use mux_proto::mux::v1::{OutgoingPaymentState, PayRequest};
use mux_raft::types::Msat;
use muxd_common::input::amount::format_amount;
use muxd_common::input::pay_link::parse_pay_link;
use muxd_common::input::payment_request::parse_foreign_invoice;
use muxd_offers::offer;
use std::time::Duration;
use tokio::time::Instant;

/// The time for fetching the invoice, and for the outcome after the cluster has stopped trying routes.
const MARGIN: Duration = Duration::from_secs(45);

/// Returns whether the arguments ask for something that LND's API cannot do.
pub(super) fn is_needed(args: &PayArgs) -> bool {
    args.key.is_some()
        || args.own.reference.is_some()
        || !args.own.metadata.is_empty()
        || parse_pay_link(&args.invoice) != Ok(None)
}

pub(super) async fn pay(
    client: &mut Client,
    args: &PayArgs,
    timeout: Duration,
    as_json: bool,
) -> Result<String, Failure> {
    if args.request.quantity.is_some() || args.request.note.is_some() {
        let why = "--quantity and --note need an offer, without a key, a reference or metadata: use `muxcli offer fetch` first";
        return Err(Failure::Usage(why.into()));
    }
    let key = args.key.clone().unwrap_or_else(new_key);
    if !args.yes {
        let of_invoice = || parse_foreign_invoice(&args.invoice).ok()?.amount_msat.map(Msat);
        let amount =
            args.amount.or_else(|| offer::parse(&args.invoice).ok()?.amount_msat()).or_else(of_invoice);
        let amount =
            amount.ok_or_else(|| Failure::Usage("pass an amount, such as --amount 2500sat".into()))?;
        confirm(&pairs([("Amount", format_amount(amount.0)), ("To", args.invoice.clone())]), "Pay this?")?;
    }
    if args.key.is_none() {
        // Printed first, so that it is there however this process ends.
        output::note(&format!("muxcli: if this command is interrupted, repeat it with --key {key}\n"));
    }
    let request = PayRequest {
        destination: args.invoice.clone(),
        amount_msat: args.amount.map_or(0, |amount| amount.0),
        idempotency_key: key.clone(),
        fee_limit_msat: args.fee_limit.map(|limit| limit.0),
        timeout_seconds: u32::try_from(timeout.as_secs().max(1)).unwrap_or(u32::MAX),
        reference: args.own.reference.clone().unwrap_or_default(),
        metadata: args.own.metadata.iter().cloned().collect(),
    };
    let unknown = |why: &str| {
        Failure::Unknown(format!("{why}; to learn the outcome, repeat the command with --key {key}"))
    };
    let ends = Instant::now() + timeout + MARGIN;
    loop {
        let left = ends.saturating_duration_since(Instant::now());
        let payment =
            match client.call_within(left, CallEffect::Idempotent, request.clone(), SendingApi::pay).await {
                Err(Failure::Unknown(why) | Failure::Unavailable(why)) => return Err(unknown(&why)),
                answer => answer?,
            };
        match payment.state() {
            OutgoingPaymentState::Succeeded => {
                return Ok(render(as_json, &payment_json(&payment), &payment_text(&payment)));
            }
            OutgoingPaymentState::Failed => {
                let why = format!(
                    "the payment failed, and nothing was paid: {}; to try again, use another key",
                    payment.failure
                );
                return Err(Failure::Refused(why));
            }
            // One replica gets only a share of the time.
            _ if Instant::now() + Duration::from_secs(5) < ends => {}
            _ => return Err(unknown("the payment is still in flight")),
        }
    }
}
