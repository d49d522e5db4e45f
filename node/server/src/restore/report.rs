//! Tells the operator what a restore recovered, and what it could not know.

use mux_raft::backup::RecoveryReport;
use mux_raft::machine::State;
use mux_raft::machine::clock::Calendar;
use mux_raft::machine::model::{Invoice, InvoiceState};
use mux_raft::types::PaymentHash;
use muxd_common::time::format_ms;
use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::Path;

/// The file in the data directory that lists every recovered payment.
const LIST_FILE: &str = "recovered-payments.csv";

/// The number of recovered payments that are also printed.
const PRINTED_MAX: usize = 50;

/// The list of recovered payments.
pub(super) struct PaymentList {
    file: BufWriter<File>,
    printed: Vec<String>,
    calendar: Calendar,
}

impl PaymentList {
    pub(super) fn create(dir: &Path, calendar: Calendar) -> io::Result<Self> {
        let mut file = BufWriter::new(File::create(dir.join(LIST_FILE))?);
        writeln!(file, "payment_hash,state,amount_msat,decided_at_utc,add_index,settle_index")?;
        Ok(Self { file, printed: Vec::new(), calendar })
    }

    pub(super) fn add(&mut self, invoice: &Invoice) -> io::Result<()> {
        let Invoice { hash, add_index, settle_index, .. } = invoice;
        let unconfirmed = invoice.set.as_ref().filter(|_| invoice.state == InvoiceState::Settling);
        let amount_msat = unconfirmed.map_or(invoice.received_msat, |set| set.sum_msat).0;
        let (state, time) = (
            format!("{:?}", invoice.state).to_uppercase(),
            format_ms(self.calendar.date(invoice.decided_at_ms)),
        );
        if self.printed.len() < PRINTED_MAX {
            self.printed.push(format!("  {hash}  {state:8}  {time}  {amount_msat} msat\n"));
        }
        writeln!(
            self.file,
            "{hash},{state},{amount_msat},{},{add_index},{settle_index}",
            time.trim_end_matches('Z')
        )
    }

    /// Completes the file, and returns the text about the recovered payments.
    pub(super) fn finish(self, report: &RecoveryReport, data_dir: &Path) -> io::Result<String> {
        self.file.into_inner()?.sync_all()?;
        let mut text = format!("\nRecovered payments: {} ({} msat)\n", report.payments, report.amount_msat.0);
        if report.payments > 0 {
            text += &format!(
                "{}  The full list is in {}.\n",
                self.printed.concat(),
                data_dir.join(LIST_FILE).display()
            );
        }
        Ok(text)
    }
}

/// Describes the invoices that need the operator's attention, and the gaps.
pub(super) fn findings(report: &RecoveryReport, state: &State, void_open: bool) -> String {
    let holds = state.accepted_sets().filter(|invoice| invoice.needs_preimage()).map(|invoice| &invoice.hash);
    [
        section(
            "Payments that will be announced again",
            "No journal has their final numbers, so they get a new settle_index or webhook-id. Before you start the \
             replica, check that your applications will not credit them twice.",
            report.announced_again.iter(),
        ),
        section(
            "Accepted hold invoices",
            "Their applications must settle or cancel them before their deadlines, even if they have done so once.",
            holds,
        ),
        section(
            "Hold invoices that may be announced as ACCEPTED again",
            "No journal has their acceptance, but their applications may have seen it. Before you start the replica, \
             check that they will not pay out twice, and that they will settle or cancel again.",
            state.holds_awaiting_replay(),
        ),
        section(
            "WARNING: invoices with a payment that is not in the books",
            "The journals have a payment that contradicts the invoice's other outcome. Record it by hand.",
            report.conflicts.iter(),
        ),
        gaps(state, void_open),
    ]
    .concat()
}

fn section<'a>(title: &str, advice: &str, hashes: impl Iterator<Item = &'a PaymentHash>) -> String {
    let lines: Vec<_> = hashes.map(|hash| format!("  {hash}\n")).collect();
    if lines.is_empty() {
        String::new()
    } else {
        format!("\n{title}: {}. {advice}\n{}", lines.len(), lines.concat())
    }
}

fn gaps(state: &State, void_open: bool) -> String {
    if state.restore_gaps().is_empty() {
        return "\nThe journals have no gaps: every payment since the backup is back, and cannot be paid again.\n".into();
    }
    let lines: Vec<_> = state
        .restore_gaps()
        .iter()
        .map(|gap| format!("  GAP {}\n", muxd_api::handlers::describe_gap(&state.calendar().dated_gap(gap))))
        .collect();
    let unsafe_invoices = if void_open {
        ""
    } else {
        " Their invoices could be paid again, unless you restore with --void-open."
    };
    format!(
        "\nWARNING: payments in these periods may be missing, and hold invoices may be announced as ACCEPTED again.\
         {unsafe_invoices}\n{}\
         If you can fix the cause, or pass a copy of the journal with --journal ALIAS=DIR, empty the data directory and \
         restore again. Otherwise, reconcile your applications and run `muxcli restore accept --gaps`. Until then, a \
         subscriber that resumes from before the restore gets an error.\n",
        lines.concat()
    )
}
