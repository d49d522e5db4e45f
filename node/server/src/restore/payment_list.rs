//! Lists the payments that a restore recovered.

use mux_raft::backup::RecoveryReport;
use mux_raft::machine::cluster::clock::Calendar;
use mux_raft::machine::model::{Invoice, InvoiceState};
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
}

impl PaymentList {
    pub(super) fn create(dir: &Path) -> io::Result<Self> {
        let mut file = BufWriter::new(File::create(dir.join(LIST_FILE))?);
        writeln!(file, "payment_hash,state,amount_msat,decided_at_utc,add_index,settle_index")?;
        Ok(Self { file, printed: Vec::new() })
    }

    pub(super) fn add(&mut self, invoice: &Invoice, calendar: &Calendar) -> io::Result<()> {
        let Invoice { hash, add_index, settle_index, .. } = invoice;
        let unconfirmed = invoice.set.as_ref().filter(|_| invoice.state == InvoiceState::Settling);
        let amount_msat = unconfirmed.map_or(invoice.received_msat, |set| set.sum_msat).0;
        let (state, time) =
            (format!("{:?}", invoice.state).to_uppercase(), format_ms(calendar.date(invoice.decided_at_ms)));
        if self.printed.len() < PRINTED_MAX {
            self.printed.push(format!("  {hash}  {state:8}  {time}  {amount_msat} msat\n"));
        }
        writeln!(
            self.file,
            "{hash},{state},{amount_msat},{},{add_index},{settle_index}",
            time.trim_end_matches('Z')
        )
    }

    /// Completes the file, and returns the text about the recovered payments. A dry run has no `data_dir`.
    pub(super) fn finish(self, report: &RecoveryReport, data_dir: Option<&Path>) -> io::Result<String> {
        self.file.into_inner()?.sync_all()?;
        let mut text = format!("\nRecovered payments: {} ({} msat)\n", report.payments, report.amount_msat.0);
        text += &self.printed.concat();
        if let Some(dir) = data_dir.filter(|_| report.payments > 0) {
            text += &format!("  The full list is in {}.\n", dir.join(LIST_FILE).display());
        }
        Ok(text)
    }
}
