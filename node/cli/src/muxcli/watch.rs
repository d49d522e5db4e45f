//! `muxcli invoice watch`: prints one line per event, and resumes on another replica when the stream breaks.

use super::args::WatchArgs;
use super::connect::Client;
use super::failure::Failure;
use super::invoice::{offer_json, state_name};
use super::output;
use super::resubscribe::{resubscribing, start_position, stream_failure};
use mux_proto::mux::v1::{EventKind, InvoiceState, SubscribeEventsRequest, SubscribeEventsResponse};
use muxd_common::input::amount::format_amount;
use muxd_common::input::shown;
use muxd_common::time::format_ms;
use serde_json::{Value, json as value};
use tonic::Streaming;

pub(super) async fn watch(client: Client, args: &WatchArgs, as_json: bool) -> Result<(), Failure> {
    let hash = args.hash.map_or_else(Default::default, |hash| bytes::Bytes::copy_from_slice(&hash.0));
    let request = SubscribeEventsRequest {
        after_sequence: args.after.unwrap_or(0),
        from_now: args.after.is_none() && args.hash.is_none(),
        hash,
    };
    let follow = async |_: &Client, events, request: &mut _| follow(events, request, as_json).await;
    resubscribing(client, request, subscribe, follow).await
}

/// Opens an event stream, and records its start position in `request` so that a reconnect misses no events.
async fn subscribe(
    client: &Client,
    request: &mut SubscribeEventsRequest,
) -> Result<Streaming<SubscribeEventsResponse>, Failure> {
    let call = client.stream(request.clone());
    let answer = client.invoices().subscribe_events(call).await.map_err(stream_failure)?;
    if let Some(after) = start_position(&answer).filter(|_| request.from_now) {
        output::note(&format!("muxcli: showing events after sequence number {after}"));
        request.after_sequence = after;
        request.from_now = false;
    }
    Ok(answer.into_inner())
}

/// Prints events until the stream ends or the watched invoice reaches a final state.
async fn follow(
    mut events: Streaming<SubscribeEventsResponse>,
    request: &mut SubscribeEventsRequest,
    as_json: bool,
) -> Result<(), Failure> {
    loop {
        let event = events
            .message()
            .await
            .map_err(stream_failure)?
            .ok_or_else(|| Failure::Unavailable("the replica closed the invoice event stream".into()))?;
        // Skip duplicates, which can arrive after switching to another replica.
        if event.sequence <= request.after_sequence {
            continue;
        }
        request.after_sequence = event.sequence;
        request.from_now = false;
        let line =
            if as_json { shown::json(&to_json(&event).to_string()).into_owned() } else { to_line(&event) };
        let has_reader = output::print_page(&format!("{line}\n"))?;
        if !has_reader || (!request.hash.is_empty() && is_finished(event.invoice_state())) {
            return Ok(());
        }
    }
}

fn is_finished(state: InvoiceState) -> bool {
    use InvoiceState::{Canceled, Expired, Partial, Settled};
    matches!(state, Settled | Partial | Canceled | Expired)
}

fn to_line(event: &SubscribeEventsResponse) -> String {
    let mut line = format!(
        "{}  {:>6}  {}  {:<16} {}",
        format_ms(event.log_time_ms),
        event.sequence,
        output::short(&event.hash),
        kind_name(event.kind()),
        state_name(event.invoice_state()),
    );
    if event.amount_msat > 0 {
        line.push_str(&format!("  {}", format_amount(event.amount_msat)));
    }
    if !event.application.is_empty() {
        line.push_str(&format!("  [{}]", shown::line(&event.application)));
    }
    if let Some(offer) = &event.offer {
        line.push_str(&format!("  offer {}", output::short(&offer.offer_id)));
    }
    if !event.detail.is_empty() {
        line.push_str(&format!("  {}", shown::line(&event.detail)));
    }
    line
}

fn to_json(event: &SubscribeEventsResponse) -> Value {
    value!({
        "sequence": event.sequence,
        "kind": kind_name(event.kind()),
        "hash": hex::encode(&event.hash),
        "log_time_ms": event.log_time_ms,
        "invoice_state": state_name(event.invoice_state()),
        "amount_msat": event.amount_msat,
        "set_id": hex::encode(&event.set_id),
        "detail": event.detail,
        "lightning_address": event.lightning_address,
        "application": event.application,
        "offer": event.offer.as_ref().map(offer_json),
    })
}

fn kind_name(kind: EventKind) -> &'static str {
    match kind {
        EventKind::Unspecified => "unknown",
        EventKind::Added => "added",
        EventKind::HtlcJoined => "htlc-joined",
        EventKind::Accepted => "accepted",
        EventKind::SetFailed => "set-failed",
        EventKind::Settling => "settling",
        EventKind::Settled => "settled",
        EventKind::Partial => "partial",
        EventKind::Canceled => "canceled",
        EventKind::Expired => "expired",
        EventKind::HtlcFinal => "htlc-final",
        EventKind::HtlcUnconfirmed => "htlc-unconfirmed",
    }
}
