//! `muxcli payment watch`: prints one line for the start and one for the end of each payment.

use super::view::{payment_json, state_name};
use crate::muxcli::connect::Client;
use crate::muxcli::failure::Failure;
use crate::muxcli::output;
use crate::muxcli::resubscribe::{resubscribing, start_position, stream_failure};
use mux_proto::mux::v1::{OutgoingPayment, PaymentEvent, SubscribePaymentEventsRequest};
use muxd_common::input::amount::format_amount;
use muxd_common::input::shown;
use muxd_common::time::format_ms;
use serde_json::json as value;
use tonic::Streaming;

pub(super) async fn watch(client: Client, after: Option<u64>, as_json: bool) -> Result<(), Failure> {
    let request =
        SubscribePaymentEventsRequest { after_sequence: after.unwrap_or(0), from_now: after.is_none() };
    resubscribing(client, request, subscribe, async |_, events, request| {
        follow(events, request, as_json).await
    })
    .await
}

async fn subscribe(
    client: &Client,
    request: &mut SubscribePaymentEventsRequest,
) -> Result<Streaming<PaymentEvent>, Failure> {
    let response =
        client.sending().subscribe_payment_events(client.stream(*request)).await.map_err(stream_failure)?;
    if let Some(after) = start_position(&response).filter(|_| request.from_now) {
        output::note(&format!("muxcli: showing events after sequence number {after}"));
        *request = SubscribePaymentEventsRequest { after_sequence: after, from_now: false };
    }
    Ok(response.into_inner())
}

/// Prints events until the stream ends or the reader closes standard output.
async fn follow(
    mut events: Streaming<PaymentEvent>,
    request: &mut SubscribePaymentEventsRequest,
    as_json: bool,
) -> Result<(), Failure> {
    while let Some(PaymentEvent { sequence, payment }) = events.message().await.map_err(stream_failure)? {
        *request = SubscribePaymentEventsRequest { after_sequence: sequence, from_now: false };
        let payment = payment.unwrap_or_default();
        let line = if as_json {
            let event = value!({ "sequence": sequence, "payment": payment_json(&payment) });
            shown::json(&event.to_string()).into_owned()
        } else {
            to_line(sequence, &payment)
        };
        if !output::print_page(&format!("{line}\n"))? {
            return Ok(());
        }
    }
    Err(Failure::Unavailable("the replica closed the payment event stream".into()))
}

fn to_line(sequence: u64, payment: &OutgoingPayment) -> String {
    let line = format!(
        "{}  {sequence:>6}  {}  {:<9}  {}  {}",
        format_ms(payment.ended_at_ms.max(payment.created_at_ms)),
        output::short(&payment.hash),
        state_name(payment),
        format_amount(payment.amount_msat),
        shown::line(&payment.failure),
    );
    line.trim_end().to_owned()
}
