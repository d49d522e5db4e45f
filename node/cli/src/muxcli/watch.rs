//! `muxcli invoice watch`: prints one line per event, and resumes on another replica when the stream breaks.

use super::args::WatchArgs;
use super::connect::Client;
use super::failure::Failure;
use super::invoice::state_name;
use super::output;
use mux_proto::mux::v1::{
    EventKind, InvoiceState, ListInvoicesRequest, SubscribeEventsRequest, SubscribeEventsResponse,
};
use muxd_common::input::amount::format_amount;
use muxd_common::input::shown;
use muxd_common::time::format_ms;
use muxd_replica::api::AFTER_SEQUENCE;
use serde_json::{Value, json as value};
use std::time::{Duration, Instant};
use tokio::time::timeout;
use tonic::{Code, Streaming};

/// Pause between attempts to reach a replica.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Pause before resubscribing after a working stream ended.
const RESUME_PAUSE: Duration = Duration::from_millis(50);

/// Time without events after which the client checks that the replica still has a quorum.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Default time for which the client retries while no replica accepts the subscription.
const RETRY_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) async fn watch(mut client: Client, args: &WatchArgs, as_json: bool) -> Result<(), Failure> {
    let hash = args.hash.map_or_else(Default::default, |hash| bytes::Bytes::copy_from_slice(&hash.0));
    let mut request = SubscribeEventsRequest {
        after_sequence: args.after.unwrap_or(0),
        from_now: args.after.is_none() && args.hash.is_none(),
        hash,
    };
    let retry_for = client.timeout_or(RETRY_TIMEOUT);
    // The time since which no replica has accepted the subscription. Proxies and restarts often end streams, so an
    // ended stream is not reported as long as resubscribing succeeds.
    let mut failing_since: Option<Instant> = None;
    loop {
        let failure = match subscribe(&client, &mut request).await {
            Ok(events) => {
                failing_since = None;
                match follow(&client, events, &mut request, as_json).await {
                    Ok(()) => return Ok(()),
                    Err(failure) => failure,
                }
            }
            Err(failure @ Failure::Unavailable(_)) if failing_since.is_none() => {
                output::note(&format!("muxcli: {failure}; resuming as soon as a replica is available"));
                failing_since = Some(Instant::now());
                failure
            }
            Err(failure) => failure,
        };
        let is_over = failing_since.is_some_and(|since| since.elapsed() >= retry_for);
        if is_over || !matches!(failure, Failure::Unavailable(_)) {
            return Err(failure);
        }
        tokio::time::sleep(if failing_since.is_some() { RETRY_PAUSE } else { RESUME_PAUSE }).await;
        // If reconnecting fails, the next iteration reports the error.
        let _ = client.reconnect().await;
    }
}

/// Opens an event stream, and records its start position in `request` so that a reconnect misses no events.
async fn subscribe(
    client: &Client,
    request: &mut SubscribeEventsRequest,
) -> Result<Streaming<SubscribeEventsResponse>, Failure> {
    let call = client.stream(request.clone());
    let answer = client.invoices().subscribe_events(call).await.map_err(failure)?;
    let after = answer.metadata().get(AFTER_SEQUENCE).and_then(|after| after.to_str().ok()?.parse().ok());
    // An older replica does not report the start position. Until the first event arrives, a reconnect then subscribes
    // to new events only.
    if let Some(after) = after.filter(|_| request.from_now) {
        output::note(&format!("muxcli: showing events after sequence number {after}"));
        request.after_sequence = after;
        request.from_now = false;
    }
    Ok(answer.into_inner())
}

/// Prints events until the stream ends or the watched invoice reaches a final state.
async fn follow(
    client: &Client,
    mut events: Streaming<SubscribeEventsResponse>,
    request: &mut SubscribeEventsRequest,
    as_json: bool,
) -> Result<(), Failure> {
    loop {
        let event = match timeout(SILENCE_MAX, events.message()).await {
            Ok(event) => event.map_err(failure)?,
            Err(_) => {
                check_quorum(client).await?;
                continue;
            }
        };
        let event = event
            .ok_or_else(|| Failure::Unavailable("the replica closed the invoice event stream".into()))?;
        // Skip duplicates, which can arrive after switching to another replica.
        if event.sequence <= request.after_sequence {
            continue;
        }
        request.after_sequence = event.sequence;
        request.from_now = false;
        let line =
            if as_json { shown::json(&to_json(&event).to_string()).into_owned() } else { to_line(&event) };
        output::print(&format!("{line}\n"))?;
        if !request.hash.is_empty() && is_finished(event.invoice_state()) {
            return Ok(());
        }
    }
}

/// Checks that the replica has a quorum. Replicas before 0.7.0 keep the stream open and silent when they lose it.
async fn check_quorum(client: &Client) -> Result<(), Failure> {
    if !client.has_several_replicas() {
        return Ok(());
    }
    let request = client.request(ListInvoicesRequest { limit: 1, newest_first: true, ..Default::default() });
    match client.invoices().list_invoices(request).await.map_err(Failure::of_read) {
        Err(Failure::Unavailable(why)) => Err(Failure::Unavailable(why)),
        // Any other response counts as success, such as a permission error for a macaroon that may only subscribe.
        _ => Ok(()),
    }
}

fn failure(status: tonic::Status) -> Failure {
    if status.code() == Code::Unknown {
        Failure::Unavailable(status.message().into())
    } else {
        Failure::of_read(status)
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
