//! `muxcli ledger`, and its command `export`.

mod statement;
mod summary;

use super::app::parse_name;
use super::connect::{Client, GrpcClient};
use super::destination::Destination;
use super::export::{fetch_page, parse_period};
use super::failure::Failure;
use super::output::{note, print, render, warn};
use clap::{Args, Subcommand, ValueEnum};
use mux_proto::mux::v1::ledger_service_client::LedgerServiceClient;
use mux_proto::mux::v1::{ExportLedgerRequest, LedgerFormat};
use muxd_common::time::format_ms;
use std::ops::Range;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use summary::Summary;
use tonic::transport::Channel;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

type LedgerApi = LedgerServiceClient<Channel>;

impl GrpcClient for LedgerApi {
    const NEW: fn(Channel) -> Self = Self::new;
}

/// `muxcli ledger`
#[derive(Debug, Subcommand)]
pub enum LedgerCommand {
    /// Export the money received and sent in a period, and print the totals per application and per front node.
    ///
    /// Exits with code 1 after writing the rows if some may be missing.
    Export(LedgerExportArgs),
    /// Print a period's opening total, money in and out, fees and closing total, per application and per front node.
    ///
    /// Exits with code 1 after printing them if payments may be missing.
    Statement(Selection),
}

/// The rows that a command reads.
#[derive(Debug, Args)]
pub struct Selection {
    /// First day or month in UTC, such as 2026-03-01 or 2026-03, or an RFC 3339 time. Default: the first payment.
    #[arg(long, value_name = "DATE", value_parser = parse_period)]
    from: Option<Range<u64>>,
    /// Last day or month, which is included, or an RFC 3339 time, which is not. Default: now.
    #[arg(long, value_name = "DATE", value_parser = parse_period)]
    to: Option<Range<u64>>,
    /// Include only the application with this name or id.
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    app: Option<String>,
}

impl Selection {
    /// Returns a request's `from_ms`, `to_ms` and `application`.
    fn fields(&self) -> (u64, u64, String) {
        (
            self.from.as_ref().map_or(0, |period| period.start),
            self.to.as_ref().map_or(0, |period| period.end.max(1)),
            self.app.clone().unwrap_or_default(),
        )
    }
}

/// `muxcli ledger export`
#[derive(Debug, Args)]
pub struct LedgerExportArgs {
    #[command(flatten)]
    selection: Selection,
    /// The format of the rows. Default: jsonl if the file's name ends in .jsonl or .json, and otherwise csv.
    #[arg(long, value_enum, ignore_case = true)]
    format: Option<FileFormat>,
    /// Create or replace this file once all rows are read. Default: write the rows to standard output, and the totals
    /// to standard error.
    #[arg(long, value_name = crate::arguments::FILE_OR_STREAM)]
    output: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum FileFormat {
    Csv,
    #[value(alias = "json", alias = "ndjson")]
    Jsonl,
}

impl LedgerExportArgs {
    fn request(&self) -> ExportLedgerRequest {
        let by_name = || FileFormat::from_str(self.output.as_ref()?.extension()?.to_str()?, true).ok();
        let format = match self.format.or_else(by_name) {
            Some(FileFormat::Jsonl) => LedgerFormat::JsonLines,
            Some(FileFormat::Csv) | None => LedgerFormat::Csv,
        };
        let (from_ms, to_ms, application) = self.selection.fields();
        ExportLedgerRequest { from_ms, to_ms, application, format: format.into(), cursor: String::new() }
    }
}

pub(super) async fn run(
    client: &mut Client,
    command: LedgerCommand,
    as_json: bool,
) -> Result<String, Failure> {
    match command {
        LedgerCommand::Export(args) => export(client, args, as_json).await,
        LedgerCommand::Statement(selection) => statement::run(client, &selection, as_json).await,
    }
}

async fn export(client: &mut Client, mut args: LedgerExportArgs, as_json: bool) -> Result<String, Failure> {
    args.output = args.output.filter(|path| path.as_os_str() != "-");
    if as_json && args.output.is_none() {
        let remedy = "--json prints the totals, so it needs --output: for rows in JSON, use --format jsonl";
        return Err(Failure::Usage(remedy.into()));
    }
    let mut destination = Destination::open(args.output.as_deref())?;
    let summary = download(client, args.request(), &mut destination).await?;
    destination.finish()?;
    warn(&summary.notes);
    if args.selection.to.is_some() && !summary.is_closed {
        note("warning: the period has not ended, so a later export can have more rows");
    }
    let mut totals = render(as_json, &summary.json(), &summary.text());
    if args.output.is_none() {
        note(std::mem::take(&mut totals).trim_end());
    }
    if summary.gaps.is_empty() {
        return Ok(totals);
    }
    print(&totals)?;
    Err(Failure::Refused(format!(
        "the ledger was written, but may be incomplete: {}",
        summary.gaps.join("; ")
    )))
}

async fn download(
    client: &mut Client,
    mut request: ExportLedgerRequest,
    destination: &mut Destination,
) -> Result<Summary, Failure> {
    let (mut summary, mut progress_at) = (Summary::default(), Instant::now());
    loop {
        let page = fetch_page(client, &request, request.cursor.is_empty(), LedgerApi::export_ledger).await?;
        destination.write(&page.text)?;
        summary.add(&page);
        if page.next_cursor.is_empty() {
            return Ok(summary);
        }
        if Instant::now() >= progress_at {
            note(&format!("exported {} rows, up to {}", summary.rows(), format_ms(page.reached_ms)));
            progress_at = Instant::now() + PROGRESS_INTERVAL;
        }
        request.cursor = page.next_cursor;
    }
}
