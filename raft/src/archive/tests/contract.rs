use super::generator::{RecordGenerator, hash, invoice, key};
use crate::archive::{Archive, DiskArchive, InvoiceOrder, MemoryArchive};
use crate::latch::FatalErrorLatch;
use crate::machine::model::InvoiceState;
use crate::machine::model::archive::{ArchiveRecord, ArchiveTip, ArchivedInvoice};
use std::thread::sleep;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Runs the test `rule` three times: on the in-memory archive, on the disk archive with syncs, and on the disk archive
/// without syncs. The callback passed to `rule` performs the sync, if any.
pub(super) fn on_both(rule: impl Fn(&dyn Archive, RecordGenerator, &dyn Fn(u64))) {
    rule(&MemoryArchive::default(), RecordGenerator::default(), &|_| {});
    for write_out in [false, true] {
        let dir = TempDir::new().unwrap();
        let latch = FatalErrorLatch::new();
        let archive = DiskArchive::open(&dir.path().join("archive"), &[7; 32], latch.clone()).unwrap();
        rule(&archive, RecordGenerator::default(), &|next| {
            if write_out {
                archive.sync(next).unwrap();
            }
        });
        assert_eq!(latch.reason(), None);
    }
}

fn numbers_of(found: &[crate::machine::model::archive::ArchivedInvoice]) -> Vec<u64> {
    found.iter().map(|found| found.invoice.add_index).collect()
}

#[test]
fn appended_records_are_immediately_readable_by_hash_circuit_key_index_and_event_sequence() {
    on_both(|archive, mut maker, settle| {
        archive.append(maker.make(30)).unwrap();
        settle(30);
        archive.append(maker.make(20)).unwrap();
        let tip = maker.tip;
        assert_eq!(archive.end().unwrap(), (50, tip.hash));
        for number in 1..=45 {
            assert_eq!(archive.invoice(&tip, &hash(number)).unwrap(), Some(invoice(number)));
            assert_eq!(archive.invoice_of(&tip, &key(number)).unwrap(), Some(invoice(number)));
        }
        assert_eq!(archive.invoice(&tip, &hash(46)).unwrap(), None);
        assert_eq!(archive.invoice_of(&tip, &key(46)).unwrap(), None);
        let list = |first, last, newest_first, limit| {
            numbers_of(
                &archive.invoices(&tip, InvoiceOrder::Settled, first..=last, newest_first, limit).unwrap(),
            )
        };
        assert_eq!(list(1, 99, false, usize::MAX), (1..=45).collect::<Vec<_>>());
        assert_eq!(list(24, 29, false, 4), vec![24, 25, 26, 27]);
        assert_eq!(list(1, u64::MAX, true, 3), vec![45, 44, 43]);
        assert_eq!(list(30, 20, false, 3), Vec::<u64>::new());
        let events = |sequence, limit| -> Vec<u64> {
            let events = archive.events_after(&tip, sequence, limit).unwrap();
            events.iter().map(|event| event.sequence).collect()
        };
        assert_eq!(events(0, usize::MAX), (1..=25).collect::<Vec<_>>());
        assert_eq!(events(12, 6), (13..=18).collect::<Vec<_>>());
        assert_eq!(events(25, 6), Vec::<u64>::new());
    });
}

#[test]
fn reads_return_only_records_within_the_range_of_the_given_tip() {
    on_both(|archive, mut maker, settle| {
        archive.append(maker.make(15)).unwrap();
        let mut tip = maker.tip;
        archive.append(maker.make(15)).unwrap();
        settle(30);
        tip.first = 3;
        let seen = archive.invoices(&tip, InvoiceOrder::Added, 0..=99, false, 99).unwrap();
        // Records 3..15, except for the event record.
        assert_eq!(numbers_of(&seen), (4..=14).collect::<Vec<_>>());
        assert_eq!(archive.invoice(&tip, &hash(3)).unwrap(), None, "forgotten");
        assert_eq!(archive.invoice_of(&tip, &key(15)).unwrap(), None, "not archived yet");
        assert_eq!(archive.events_after(&tip, 0, 99).unwrap().len(), 5);
    });
}

#[test]
fn an_invoice_archived_twice_is_read_from_its_latest_record_within_the_tip() {
    on_both(|archive, mut maker, settle| {
        let ended = invoice(1);
        let mut resting = ended.clone();
        resting.invoice.state = InvoiceState::Open;
        (resting.invoice.decision_index, resting.invoice.settle_index) = (0, 0);
        resting.htlcs.clear();
        let record = |archived: &ArchivedInvoice| ArchiveRecord::Invoice(Box::new(archived.clone()));
        archive.append(vec![maker.record(record(&resting))]).unwrap();
        let before = maker.tip;
        archive.append(vec![maker.record(record(&ended))]).unwrap();
        let after = maker.tip;
        for _ in 0..2 {
            let list = |tip, order| archive.invoices(tip, order, 1..=9, false, 9).unwrap();
            for (tip, now) in [(&before, &resting), (&after, &ended)] {
                assert_eq!(archive.invoice(tip, &hash(1)).unwrap().as_ref(), Some(now));
                assert_eq!(list(tip, InvoiceOrder::Resting), [resting.clone()]);
            }
            assert_eq!(list(&before, InvoiceOrder::Added), []);
            assert_eq!(list(&after, InvoiceOrder::Added), std::slice::from_ref(&ended));
            settle(2);
        }
    });
}

#[test]
fn an_outgoing_payment_is_separate_from_the_invoice_and_survives_its_move_to_a_new_record() {
    use crate::machine::sending::*;
    on_both(|archive, mut maker, settle| {
        let failure = Failure::new(FailureReason::NoRoute, String::new());
        let payment = |archived_at_ms| OutgoingPayment {
            partial_msat: None,
            details: Default::default(),
            hash: hash(1),
            id: AttemptTag([1; 16]),
            index: 1,
            root_key: 1,
            order: PaymentOrder::default(),
            amount_msat: Default::default(),
            fee_limit_msat: Default::default(),
            created_at_ms: 0,
            retry_until_ms: 0,
            attempts: Vec::new(),
            end: Some(PaymentEnd {
                sequence: 2,
                time_ms: 0,
                archived_at_ms,
                outcome: Outcome::Failed(failure.clone()),
            }),
        };
        let mut append = |record| {
            archive.append(vec![maker.record(record)]).unwrap();
            maker.tip
        };
        append(ArchiveRecord::Payment(Box::new(payment(0))));
        let pruned = append(ArchiveRecord::Events(Vec::new()));
        append(ArchiveRecord::Invoice(Box::new(invoice(1))));
        // A client can choose the payment's key as the hash of a hold invoice. Neither may hide the other.
        let mut impostor = invoice(2);
        impostor.invoice.hash = crate::archive::keys::payment_key(&hash(1));
        append(ArchiveRecord::Invoice(Box::new(impostor.clone())));
        let earlier = append(ArchiveRecord::Payment(Box::new(payment(9))));
        assert_eq!(archive.invoice(&earlier, &impostor.invoice.hash).unwrap().as_ref(), Some(&impostor));
        let mut tip = append(ArchiveRecord::Invoice(Box::new(impostor)));
        for round in 0..3 {
            assert_eq!(archive.invoice(&tip, &hash(1)).unwrap(), Some(invoice(1)));
            assert_eq!(archive.payment(&tip, &hash(1)).unwrap(), Some(payment(9)));
            assert_eq!(archive.payment(&tip, &hash(2)).unwrap(), None);
            assert_eq!(
                archive.payments(tip.first, 1..=9, true, 9).unwrap(),
                [(2, payment(9)), (1, payment(9))]
            );
            if round == 1 {
                (tip.first, tip.first_hash) = (pruned.next, pruned.hash);
                archive.forget(&tip).unwrap();
            }
            settle(4);
        }
    });
}

#[test]
fn the_parts_of_an_invoice_are_found_by_its_add_index() {
    use crate::machine::model::parts::{CustomRecords, Part};
    on_both(|archive, mut maker, settle| {
        let parts = vec![Part {
            key: invoice(1).htlcs[0].key,
            amount_msat: Default::default(),
            total_msat: Default::default(),
            incoming_expiry: 2,
            joined_at_height: Some(1),
            joined_at_ms: 3,
            failed_at_ms: None,
            custom_records: CustomRecords(vec![(65_537, vec![4])]),
        }];
        let earlier = maker.tip;
        archive
            .append(vec![maker.record(ArchiveRecord::Parts { add_index: 7, parts: parts.clone() })])
            .unwrap();
        for _ in 0..2 {
            assert_eq!(archive.parts(&maker.tip, 7).unwrap(), parts);
            assert_eq!(
                [archive.parts(&maker.tip, 6).unwrap(), archive.parts(&earlier, 7).unwrap()],
                [[], []]
            );
            settle(1);
        }
    });
}

#[test]
fn append_skips_duplicate_records_and_rejects_conflicting_or_non_contiguous_ones() {
    on_both(|archive, mut maker, settle| {
        let records = maker.make(20);
        archive.append(records.clone()).unwrap();
        settle(20);
        archive.append(records[5..].to_vec()).unwrap();
        let mut other = records[7].clone();
        other.hash_after = [9; 32];
        assert!(archive.append(vec![other]).is_err(), "another record has the number");
        maker.make(1);
        let error = archive.append(maker.make(1)).unwrap_err();
        assert!(error.to_string().contains("record 20 is missing"), "{error}");
        assert_eq!(archive.end().unwrap().0, 20);
    });
}

#[test]
fn chunks_return_contiguous_records_within_the_size_limit() {
    on_both(|archive, mut maker, settle| {
        let records = maker.make(40);
        archive.append(records[..25].to_vec()).unwrap();
        settle(25);
        archive.append(records[25..].to_vec()).unwrap();
        let mut got = Vec::new();
        while got.len() < 38 {
            let from = 2 + got.len() as u64;
            let chunk = archive.chunk(from, 40, 1_500).unwrap();
            assert!(!chunk.is_empty() && chunk.iter().map(Vec::len).sum::<usize>() <= 1_500);
            got.extend(chunk);
        }
        assert!(got.iter().eq(records[2..].iter().map(|record| &record.bytes)));
        assert_eq!(archive.chunk(7, 9, 1).unwrap().len(), 1, "a chunk has at least one record");
        assert!(archive.chunk(40, 41, 1).is_err());
        for number in [0_usize, 1, 17, 25, 40] {
            let expected = number.checked_sub(1).map_or([0; 32], |before| records[before].hash_after);
            assert_eq!(archive.hash_before(number as u64).unwrap(), expected);
        }
        assert!(archive.hash_before(41).is_err());
    });
}

#[test]
fn check_fails_if_the_archive_has_another_rolling_hash_or_ends_before_the_tip() {
    on_both(|archive, mut maker, settle| {
        archive.append(maker.make(20)).unwrap();
        let tip = maker.tip;
        archive.append(maker.make(5)).unwrap();
        settle(25);
        archive.check(&ArchiveTip::default()).unwrap();
        archive.check(&tip).unwrap();
        archive.check(&maker.tip).unwrap();
        let error = archive.check(&ArchiveTip { hash: [1; 32], ..tip }).unwrap_err();
        assert!(error.to_string().contains("do not match the state's rolling hash"), "{error}");
        maker.make(1);
        let error = archive.check(&maker.tip).unwrap_err();
        assert!(error.to_string().contains("ends before record 25"), "{error}");
        assert!(archive.sync(26).is_err());
    });
}

#[test]
fn an_archive_continues_after_a_gap_of_pruned_records_and_can_fill_it_later() {
    on_both(|archive, mut maker, settle| {
        archive.append(maker.make(5)).unwrap();
        let away = maker.tip;
        let hole = maker.make(10);
        let mut tip = maker.tip;
        (tip.first, tip.first_hash) = (15, tip.hash);
        archive.start_at(15, tip.first_hash).unwrap();
        assert_eq!(archive.end().unwrap(), (15, tip.hash));
        archive.append(maker.make(5)).unwrap();
        settle(20);
        archive.start_at(7, [1; 32]).unwrap();
        (tip.next, tip.hash) = (maker.tip.next, maker.tip.hash);
        archive.check(&tip).unwrap();
        archive.check(&away).unwrap();
        archive.check(&maker.tip).unwrap_err();
        assert_eq!(archive.hash_before(5).unwrap(), away.hash);
        assert_eq!(archive.hash_before(15).unwrap(), tip.first_hash);
        assert!(archive.append(vec![hole[3].clone()]).is_err());
        // Applying the Raft log fills the gap.
        archive.append(hole).unwrap();
        archive.check(&maker.tip).unwrap();
        assert_eq!(archive.invoice(&maker.tip, &hash(9)).unwrap(), Some(invoice(9)));
    });
}

#[test]
fn pruned_records_are_eventually_deleted_and_later_records_stay_readable() {
    on_both(|archive, mut maker, settle| {
        archive.append(maker.make(1_500)).unwrap();
        settle(1_500);
        let mut tip = maker.tip;
        (tip.first, tip.first_hash) = (1_400, archive.hash_before(1_400).unwrap());
        archive.forget(&tip).unwrap();
        let deadline = Instant::now() + Duration::from_secs(20);
        while archive.record(1_398).is_ok() {
            // A queued record is only deleted after it has been written.
            archive.sync(1_500).unwrap();
            assert!(Instant::now() < deadline);
            sleep(Duration::from_millis(2));
        }
        assert!(archive.record(0).is_err());
        assert_eq!(archive.hash_before(1_400).unwrap(), tip.first_hash, "it can still be continued");
        assert_eq!(archive.invoices(&tip, InvoiceOrder::Decided, 0..=9_999, false, 9_999).unwrap().len(), 90);
        assert_eq!(archive.invoice(&tip, &hash(1)).unwrap(), None);
        assert!(archive.chunk(1_399, 1_500, 1).is_ok() && archive.chunk(1_398, 1_500, 1).is_err());
        archive.check(&tip).unwrap();
        archive.append(maker.make(5)).unwrap();
        assert_eq!(archive.end().unwrap().0, 1_505);
    });
}
