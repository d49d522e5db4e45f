//! The indexes of records that have an owner, a reference or an idempotency key.

use super::contract::on_both;
use super::generator::{RecordGenerator, event, hash, invoice};
use crate::archive::keys::{keyed_payment_key, reference_key};
use crate::archive::{Archive, DiskArchive, InvoiceOrder, InvoicePage};
use crate::latch::FatalErrorLatch;
use crate::machine::model::archive::{ArchiveRecord, ArchiveTip, NewRecord, roll};
use crate::machine::model::{Annotation, InvoiceTerms, PayDetails, PaymentKey};
use crate::machine::sending::{AttemptTag, OutgoingPayment};
use crate::types::{ApplicationId, Msat, Scope};
use std::ops::Range;
use std::path::Path;
use std::time::{Duration, Instant};
use tempfile::TempDir;

fn app(number: u32) -> ApplicationId {
    ApplicationId::new(number).unwrap()
}

fn owned_invoice(owner: u32, number: u64) -> ArchiveRecord {
    let mut archived = invoice(number);
    archived.invoice.terms.key_epoch = InvoiceTerms::OWNED;
    archived.invoice.secret.0[InvoiceTerms::OWNER_BYTES].copy_from_slice(&owner.to_be_bytes());
    ArchiveRecord::Invoice(Box::new(archived))
}

fn payment(owner: u32, index: u64) -> OutgoingPayment {
    OutgoingPayment {
        partial_msat: None,
        details: Default::default(),
        hash: hash(1),
        id: AttemptTag([1; 16]),
        index,
        root_key: app(owner).budget_key(),
        order: Default::default(),
        amount_msat: Msat(1),
        fee_limit_msat: Msat(0),
        created_at_ms: 0,
        retry_until_ms: 0,
        attempts: Vec::new(),
        end: None,
    }
}

/// Returns the two highest index values of application 1.
fn newest(archive: &dyn Archive, records: Range<u64>, order: InvoiceOrder) -> Vec<u64> {
    let page = InvoicePage { order, first: 1, last: u64::MAX, newest_first: true, limit: 2 };
    archive.owned(records, app(1), page).unwrap().into_iter().map(|(value, _)| value).collect()
}

fn wait_until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !condition() {
        assert!(Instant::now() < deadline);
        std::thread::sleep(Duration::from_millis(2));
    }
}

#[test]
fn an_owner_finds_only_its_records_until_they_are_deleted() {
    on_both(|archive, mut maker, settle| {
        let records = [
            ArchiveRecord::Payment(Box::new(payment(1, 1))),
            owned_invoice(1, 1),
            owned_invoice(1, 2),
            owned_invoice(2, 3),
            owned_invoice(1, 4),
            ArchiveRecord::OwnedEvents { owner: app(1), events: vec![event(3), event(8)] },
            ArchiveRecord::Payment(Box::new(payment(1, 1))),
            ArchiveRecord::RefusedPayment(Box::new(payment(2, 3))),
        ];
        archive.append(records.map(|record| maker.record(record)).into()).unwrap();
        settle(8);
        let mut tip = maker.tip;
        assert_eq!(newest(archive, 0..8, InvoiceOrder::Settled), [4, 2]);
        assert_eq!(newest(archive, 0..4, InvoiceOrder::Added), [2, 1]);
        assert_eq!(newest(archive, 0..8, InvoiceOrder::OWNED_EVENTS), [8]);
        assert!(archive.events_after(&tip, 0, 9).unwrap().is_empty());
        assert_eq!(archive.payment(&tip, &hash(1)).unwrap(), Some(payment(1, 1)));
        let found = [1, 2, 3].map(|owner| archive.owned_payment(&tip, app(owner), &hash(1)).unwrap());
        assert_eq!(found, [Some(payment(1, 1)), Some(payment(2, 3)), None]);

        (tip.first, tip.first_hash) = (4, archive.hash_before(4).unwrap());
        archive.sync(8).unwrap();
        archive.forget(&tip).unwrap();
        wait_until(|| archive.record(2).is_err());
        assert_eq!(newest(archive, 0..8, InvoiceOrder::Added), [4]);
        assert_eq!(newest(archive, 0..8, InvoiceOrder::Payments), [1]);
    });
}

fn delete_index(dir: &Path) {
    let database = redb::Database::open(dir.join("records.redb")).unwrap();
    let transaction = database.begin_write().unwrap();
    assert!(transaction.delete_table(redb::TableDefinition::<(u32, u8, u64), u64>::new("owned")).unwrap());
    transaction.commit().unwrap();
}

#[test]
fn a_missing_owner_index_is_damage_only_if_the_archive_has_an_owned_record() {
    let (dir, latch) = (TempDir::new().unwrap(), FatalErrorLatch::new());
    let open = || DiskArchive::open(dir.path(), &[7; 32], latch.clone()).unwrap();
    let mut maker = RecordGenerator::default();
    open().append(maker.make(5)).unwrap();
    delete_index(dir.path());
    for (number, earlier) in [(6, vec![]), (7, vec![6])] {
        let archive = open();
        wait_until(|| archive.is_checked());
        assert_eq!(newest(&archive, 0..9, InvoiceOrder::Added), earlier);
        archive.append(vec![maker.record(owned_invoice(1, number))]).unwrap();
    }
    delete_index(dir.path());
    let _archive = open();
    wait_until(|| latch.reason().is_some());
    assert!(latch.reason().unwrap().contains("record 5 cannot be looked up by its owner"));
}

#[test]
fn a_payment_with_its_owner_in_the_extension_is_found_by_that_owner() {
    on_both(|archive, maker, settle| {
        let frozen = ArchiveRecord::Payment(Box::new(OutgoingPayment { root_key: 0, ..payment(1, 5) }));
        let bytes = [postcard::to_vec(&frozen).unwrap(), vec![1, 4, 2, 1, 1]].concat();
        let (record, hash_after) =
            (ArchiveRecord::Payment(Box::new(payment(1, 5))), roll(&maker.tip.hash, &bytes));
        archive.append(vec![NewRecord { number: 0, bytes, hash_after, record: record.clone() }]).unwrap();
        settle(1);
        assert_eq!(archive.record(0).unwrap().0, record);
        assert!(archive.has_extension(0).unwrap());
        assert_eq!(newest(archive, 0..1, InvoiceOrder::Payments), [5]);
    });
}

#[test]
fn keys_and_references_find_their_records_although_hold_invoices_have_their_index_keys_as_hashes() {
    on_both(|archive, mut maker, settle| {
        let annotation = Annotation::new("order-17".into(), []).unwrap();
        let keyed = |owner: u8| {
            let key = Some(PaymentKey { id: [owner; 32], request: [0; 32] });
            let details = PayDetails { key, annotation: annotation.clone(), recipient: None };
            OutgoingPayment { details, ..payment(owner.into(), owner.into()) }
        };
        let scopes = [Scope::Cluster, Scope::Application(app(1)), Scope::Application(app(2))];
        let keys = scopes.map(|scope| reference_key(scope, "order-17"));
        let [mut early, mut annotated, mut late] = [1, 2, 3].map(invoice);
        (early.invoice.hash, late.invoice.hash) = (keys[0], keyed_payment_key(&[1; 32]));
        annotated.invoice.annotation.clone_from(&annotation);
        let records = [
            ArchiveRecord::Invoice(Box::new(early.clone())),
            ArchiveRecord::Invoice(Box::new(annotated)),
            ArchiveRecord::Payment(Box::new(keyed(1))),
            ArchiveRecord::RefusedPayment(Box::new(keyed(2))),
            ArchiveRecord::Invoice(Box::new(late.clone())),
        ];
        archive.append(records.clone().map(|record| maker.record(record)).into()).unwrap();
        let newest_first = |numbers: &[usize]| Vec::from_iter(numbers.iter().map(|at| records[*at].clone()));
        let tip = maker.tip;
        for written in [2, 5, 5] {
            let found = [1, 2, 3].map(|id| archive.keyed_payment(&tip, &[id; 32]).unwrap());
            assert_eq!(found, [Some(keyed(1)), Some(keyed(2)), None]);
            let found = keys.map(|key| archive.with_key(&tip, key, 9).unwrap());
            assert_eq!(found, [newest_first(&[3, 2, 1, 0]), newest_first(&[2]), newest_first(&[3])]);
            assert_eq!(archive.with_key(&tip, keys[0], 2).unwrap(), newest_first(&[3, 2]));
            for impostor in [&early, &late] {
                assert_eq!(archive.invoice(&tip, &impostor.invoice.hash).unwrap().as_ref(), Some(impostor));
            }

            let narrow = ArchiveTip { first: 1, next: 2, ..tip };
            assert_eq!(archive.with_key(&narrow, keys[0], 9).unwrap(), newest_first(&[1]));
            assert_eq!(archive.invoice(&narrow, &keys[0]).unwrap(), None);
            assert_eq!(archive.keyed_payment(&narrow, &[1; 32]).unwrap(), None);
            settle(written);
        }
    });
}
