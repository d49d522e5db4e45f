//! `muxcli search`.

use super::connect::{Client, SearchApi};
use super::export::parse_period;
use super::failover::CallEffect;
use super::failure::Failure;
use super::invoice;
use super::output::{self, render, table};
use super::sending::{PAYMENT_HEADER, payment_json, payment_row};
use clap::Args;
use mux_proto::mux::v1::{SearchRequest, SearchResponse};
use mux_raft::types::Msat;
use muxd_common::input::amount::parse_amount;
use muxd_common::input::count::count;
use serde_json::json as value;
use std::ops::Range;
use tonic::{Request, Response, Status};

/// `muxcli search`
#[derive(Debug, Args)]
pub struct SearchArgs {
    /// A payment hash, preimage or payment request, the start of a hash or payment request, or a part of a description.
    // Any number of words is accepted, because clap would quote an unexpected one, which may be a preimage.
    text: Vec<String>,
    /// Requested or paid amount with a unit, such as 2500sat.
    #[arg(long, value_parser = parse_amount)]
    amount: Option<Msat>,
    /// First day or month in UTC, such as 2026-03-01 or 2026-03, or an RFC 3339 time.
    #[arg(long, value_name = "DATE", value_parser = parse_period)]
    from: Option<Range<u64>>,
    /// Last day or month, which is included, or an RFC 3339 time, which is not.
    #[arg(long, value_name = "DATE", value_parser = parse_period)]
    to: Option<Range<u64>>,
    /// Maximum number of invoices, and of outgoing payments.
    #[arg(long, default_value_t = 20, value_parser = count::<u32>)]
    limit: u32,
}

pub(super) async fn run(client: &mut Client, args: SearchArgs, as_json: bool) -> Result<(), Failure> {
    let request = SearchRequest {
        text: args.text.join(" "),
        amount_msat: args.amount.map_or(0, |amount| amount.0),
        from_ms: args.from.map_or(0, |period| period.start),
        to_ms: args.to.map_or(0, |period| period.end.max(1)),
        limit: args.limit,
        ..Default::default()
    };
    if request.to_ms != 0 && request.from_ms >= request.to_ms {
        return Err(Failure::Usage("the period is empty: --from must be before --to".into()));
    }
    if args.limit == 0 || args.amount == Some(Msat(0)) {
        return Err(Failure::Usage("--limit and --amount must be greater than 0".into()));
    }
    let received = collect(client, request.clone(), SearchApi::search_invoices).await;
    let sent = collect(client, request, SearchApi::search_payments).await;
    // A macaroon may permit only one of the two searches, and a restored cluster refuses the second for a while.
    match (&received, &sent) {
        (Ok(_), Ok(_) | Err(Failure::Refused(_))) | (Err(Failure::Refused(_)), Ok(_)) => {}
        (Err(failure), _) | (_, Err(failure)) => return Err(failure.clone()),
    }
    let warnings = [("invoices", &received), ("outgoing payments", &sent)].map(|(name, found)| match found {
        Ok(found) if found.next_cursor == 0 => None,
        Ok(_) => Some(format!("more {name} may match: narrow the search, or raise --limit")),
        Err(failure) => Some(format!("{name} were not searched: {failure}")),
    });
    let warnings: Vec<_> = warnings.into_iter().flatten().collect();
    output::warn(&warnings);
    let (invoices, payments) = (received.unwrap_or_default().invoices, sent.unwrap_or_default().payments);
    let with_owners = invoices.iter().any(|invoice| !invoice.application.is_empty());
    let mut parts = Vec::new();
    if !invoices.is_empty() {
        let rows = invoices.iter().map(|one| invoice::row(one, with_owners));
        parts.push(format!("Invoices\n{}", table(&invoice::header(with_owners), rows)));
    }
    if !payments.is_empty() {
        parts
            .push(format!("Outgoing payments\n{}", table(&PAYMENT_HEADER, payments.iter().map(payment_row))));
    }
    if parts.is_empty() {
        parts.push(
            "Nothing matches. A stateless invoice is not stored until its first HTLC arrives.\n".into(),
        );
    }
    let invoices: Vec<_> = invoices.iter().map(invoice::to_json).collect();
    let payments: Vec<_> = payments.iter().map(payment_json).collect();
    let json = value!({ "invoices": invoices, "payments": payments, "warnings": warnings });
    output::print(&render(as_json, &json, &parts.join("\n")))
}

/// Joins the pages of a search, until it ends or has as many matches as the request's limit.
async fn collect(
    client: &mut Client,
    mut request: SearchRequest,
    method: impl AsyncFn(&mut SearchApi, Request<SearchRequest>) -> Result<Response<SearchResponse>, Status>
    + Copy,
) -> Result<SearchResponse, Failure> {
    let mut found = SearchResponse::default();
    loop {
        let page = client.call(CallEffect::Reads, request.clone(), method).await?;
        let matches = u32::try_from(page.invoices.len() + page.payments.len()).unwrap_or(u32::MAX);
        (request.cursor, request.limit) = (page.next_cursor, request.limit.saturating_sub(matches));
        found.invoices.extend(page.invoices);
        found.payments.extend(page.payments);
        if request.cursor == 0 || request.limit == 0 {
            return Ok(SearchResponse { next_cursor: request.cursor, ..found });
        }
    }
}
