//! `muxcli books check`.

use super::connect::Client;
use super::export::parse_period;
use super::failure::{self, Failure};
use super::gaps;
use super::output::{note, pairs, print, render, table};
use clap::Subcommand;
use mux_proto::mux::v1::{BooksDifference, BooksReport, CheckBooksRequest};
use muxd_common::time::format_ms;
use serde_json::{Value, json as value};
use std::io::IsTerminal as _;
use std::ops::Range;
use std::time::Duration;
use tonic::{Code, Status};

/// The time after which a silent replica counts as unavailable. It reports its progress far more often.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// `muxcli books …`
#[derive(Debug, Subcommand)]
pub enum BooksCommand {
    /// Compare a period's incoming payments with their receipts, and its outgoing ones with the paying nodes' records.
    ///
    /// Exits with 0 if they are equal, with 1 if they differ, and with 3 if there is no difference but some records
    /// are unavailable. --timeout does not limit the check.
    Check {
        /// First day or month in UTC, such as 2026-03-01 or 2026-03, or an RFC 3339 time. Default: 24 hours before the
        /// end.
        #[arg(long, value_name = "DATE", value_parser = parse_period)]
        from: Option<Range<u64>>,
        /// Last day or month, which is included, or an RFC 3339 time, which is not. Default: now.
        #[arg(long, value_name = "DATE", value_parser = parse_period)]
        to: Option<Range<u64>>,
    },
}

pub(super) async fn run(client: &Client, command: BooksCommand, as_json: bool) -> Result<(), Failure> {
    let BooksCommand::Check { from, to } = command;
    let request = CheckBooksRequest {
        from_ms: from.map_or(0, |period| period.start.max(1)),
        to_ms: to.map_or(0, |period| period.end.max(1)),
    };
    let report = fetch(client, request).await?;
    let (result, outcome) = if !report.differences.is_empty() {
        let why = "the books differ from the journals or the paying nodes: see \"Check the books\" in \
                   docs/backup-and-restore.md";
        ("different", Err(Failure::Refused(why.into())))
    } else if !report.gaps.is_empty() {
        let why = "the check is incomplete, because some records are unavailable: fix the cause of each gap, or \
                   check a period without gaps";
        ("incomplete", Err(Failure::Unknown(why.into())))
    } else {
        ("equal", Ok(()))
    };
    print(&render(as_json, &to_json(&report, result), &to_text(&report, result)))?;
    outcome
}

async fn fetch(client: &Client, request: CheckBooksRequest) -> Result<BooksReport, Failure> {
    let mut messages = unless_silent(client.books().check_books(client.stream(request))).await?.into_inner();
    while let Some(message) = unless_silent(messages.message()).await? {
        if let Some(report) = message.report {
            return Ok(report);
        }
        if std::io::stderr().is_terminal() {
            note(&format!("muxcli: read {} records", message.records_read));
        }
    }
    Err(Failure::Unavailable("the replica ended the check without a report".into()))
}

async fn unless_silent<T>(response: impl Future<Output = Result<T, Status>>) -> Result<T, Failure> {
    match tokio::time::timeout(SILENCE_MAX, response).await {
        Ok(Err(status)) if status.code() == Code::ResourceExhausted => {
            Err(Failure::Unavailable(failure::text(&status)))
        }
        Ok(response) => response.map_err(Failure::of_read),
        Err(_) => Err(Failure::Unavailable("the replica stopped responding".into())),
    }
}

fn to_text(report: &BooksReport, result: &str) -> String {
    let pruned = match report.past_retention {
        0 => String::new(),
        count => format!(" ({count} not compared, because their invoices are past their retention)"),
    };
    let sent = report.outgoing.unwrap_or_default();
    let outgoing =
        format!("{} ({} msat, and {} msat of fees)", sent.payments, sent.sent_msat, sent.routing_fee_msat);
    let mut text = pairs([
        ("Period", format!("{} to {}", format_ms(report.from_ms), format_ms(report.to_ms))),
        ("Payments", format!("{} ({} in flight)", report.payments, report.in_flight)),
        ("Received", format!("{} msat", report.received_msat)),
        ("Receipts", format!("{}{pruned}", report.receipts)),
        ("Outgoing", outgoing),
        ("Result", result.to_owned()),
    ]);
    if !report.differences.is_empty() {
        let header = ["DIFFERENCE", "HASH", "FRONT NODE", "DECIDED", "MSAT", "DETAIL"];
        text = text + "\n" + &table(&header, report.differences.iter().map(difference_row));
    }
    if report.has_more_differences {
        text.push_str("There are more differences. Check a shorter period to list them.\n");
    }
    if !report.gaps.is_empty() {
        text = text + "\nGaps, which could not be checked:\n" + &gaps::to_text(&report.gaps);
    }
    text
}

fn difference_row(difference: &BooksDifference) -> Vec<String> {
    vec![
        difference.kind.clone(),
        hex::encode(&difference.hash),
        gaps::node_text(&difference.alias, &difference.front_node),
        format_ms(difference.decided_at_ms),
        difference.amount_msat.to_string(),
        difference.detail.clone(),
    ]
}

fn to_json(report: &BooksReport, result: &str) -> Value {
    let differences = report.differences.iter().map(|difference| {
        value!({
            "kind": difference.kind,
            "hash": hex::encode(&difference.hash),
            "front_node": hex::encode(&difference.front_node),
            "alias": difference.alias,
            "decided_at_ms": difference.decided_at_ms,
            "amount_msat": difference.amount_msat,
            "detail": difference.detail,
        })
    });
    let outgoing = report.outgoing.map(|sent| {
        value!({ "payments": sent.payments, "sent_msat": sent.sent_msat, "routing_fee_msat": sent.routing_fee_msat })
    });
    value!({
        "result": result,
        "from_ms": report.from_ms,
        "to_ms": report.to_ms,
        "payments": report.payments,
        "in_flight": report.in_flight,
        "received_msat": report.received_msat,
        "receipts": report.receipts,
        "past_retention": report.past_retention,
        "outgoing": outgoing,
        "differences": differences.collect::<Vec<_>>(),
        "has_more_differences": report.has_more_differences,
        "gaps": gaps::to_json(&report.gaps),
    })
}
