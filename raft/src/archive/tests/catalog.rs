//! The catalog of the disk, across a restart and pruning.

use super::generator::{RecordGenerator, invoice};
use crate::archive::{Archive as _, DiskArchive, InvoiceOrder, InvoicePage, Selection};
use crate::latch::FatalErrorLatch;
use crate::machine::model::archive::{ArchiveRecord, ArchiveTip};
use crate::machine::model::{InvoiceKind, InvoiceState};
use crate::types::{PaymentSecret, Scope};
use std::time::{Duration, Instant};
use tempfile::TempDir;

fn hold_invoice(number: u8, state: InvoiceState, created_at_ms: u64) -> ArchiveRecord {
    let mut one = invoice(u64::from(number) * 50);
    (one.invoice.state, one.invoice.created_at_ms) = (state, created_at_ms);
    (one.invoice.terms.kind, one.invoice.secret) = (InvoiceKind::Hold, address(number));
    ArchiveRecord::Invoice(Box::new(one))
}

fn address(number: u8) -> PaymentSecret {
    PaymentSecret(super::generator::hash(number.into()).0)
}

/// Waits until a selection has these add indexes.
fn expect(archive: &DiskArchive, tip: &ArchiveTip, selection: Option<Selection>, indexes: &[u64]) {
    let (page, began) = (InvoicePage::following(InvoiceOrder::Added, 0, false, 9), Instant::now());
    let select = || archive.select(tip, Scope::Cluster, selection.as_ref().unwrap(), page);
    while select().as_deref() != Some(indexes) {
        assert!(began.elapsed() < Duration::from_secs(20), "{selection:?}: {:?}", select());
        std::thread::sleep(Duration::from_millis(2));
    }
}

#[test]
fn the_catalog_is_rebuilt_at_a_start_and_forgets_only_the_records_without_a_later_copy() {
    use InvoiceState::{Canceled, Open};
    let (dir, mut maker) = (TempDir::new().unwrap(), RecordGenerator::default());
    let open = || DiskArchive::open(dir.path(), &[7; 32], FatalErrorLatch::new()).unwrap();
    let (archive, in_state) = (open(), |state| Selection::invoices(&[state], 0..u64::MAX));
    // A restore has numbered invoice 4 late, and retention has moved invoice 2.
    let records =
        [(1, Open, 10), (1, Canceled, 10), (2, Canceled, 20), (3, Open, 30), (4, Open, 5), (2, Canceled, 20)];
    archive
        .append(records.map(|(number, state, time)| maker.record(hold_invoice(number, state, time))).into())
        .unwrap();
    drop(archive);
    let (archive, mut tip) = (open(), maker.tip);
    expect(&archive, &tip, in_state(Open), &[150, 200]);
    expect(&archive, &tip, in_state(Canceled), &[50, 100]);
    expect(&archive, &tip, Selection::invoices(&[], 0..11), &[50, 200]);
    expect(&archive, &tip, Some(Selection::Address(address(1))), &[50]);
    let (behind, page) =
        (ArchiveTip { next: 1, ..tip }, InvoicePage::following(InvoiceOrder::Added, 0, false, 9));
    assert_eq!(
        archive.select(&behind, Scope::Cluster, &Selection::unpaid(), page),
        None,
        "invoice 1 was open then"
    );

    (tip.first, tip.first_hash) = (4, archive.hash_before(4).unwrap());
    archive.forget(&tip).unwrap();
    expect(&archive, &tip, in_state(Canceled), &[100]);
    expect(&archive, &tip, Some(Selection::Address(address(1))), &[]);
    expect(&archive, &tip, Some(Selection::Address(address(2))), &[100]);
}
