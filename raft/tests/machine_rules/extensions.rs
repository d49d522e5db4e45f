//! From feature level 13 on, offer payments and owners are stored in extensions. Below it, the encodings are the old ones.

use super::*;
use crate::support::bolt12::{offer_payment, put_offer};
use mux_raft::archive::Archive as _;
use mux_raft::machine::model::archive::{ArchiveLookup as _, ArchiveRecord};
use mux_raft::machine::stored::RecordExtension;

use mux_raft::machine::model::parts::{CustomRecords, PayerNotes};
use mux_raft::machine::restore::receipt::JournalRecord;
use mux_raft::machine::sending::{AttemptTag, Failure, FailureReason, NewPayment, SendingCommand};

const HOUR_MS: u64 = 3_600_000;

fn payer_record() -> (u64, Vec<u8>) {
    (65_537, vec![7])
}

/// Returns the command for three HTLCs: one with a payer's record, one for an offer, and a plain one.
fn three_htlcs(feature_level: u16) -> Command {
    let htlcs = vec![whole_htlc(1, 1), whole_htlc(2, 2), whole_htlc(3, 3)];
    let records = [vec![payer_record()], vec![crate::bolt12_offers::positional_offer_payment(1)], Vec::new()]
        .map(CustomRecords);
    if feature_level < level::SINCE.extensions {
        return Command::OfferHtlcsWithRecords {
            node: node(1),
            session: 1,
            offers: htlcs,
            records: records.into(),
        };
    }
    let [first, _, _] = records;
    let for_offer = PayerNotes { offer_payment: Some(offer_payment(1)), ..PayerNotes::default() };
    Command::for_htlcs(
        node(1),
        1,
        htlcs,
        vec![PayerNotes { records: first, offer_payment: None }, for_offer, PayerNotes::default()],
    )
}

/// Returns a cluster in which invoice 2, which is for an offer, is SETTLING.
fn paying_an_offer(feature_level: u16) -> MachineHarness {
    let mut world = MachineHarness::auto(1).at_level(feature_level);
    world.manage(put_offer(0, 1));
    let logged = postcard::to_vec(&three_htlcs(feature_level)).unwrap();
    world.run(postcard::from_bytes(&logged).unwrap());
    world
}

/// Returns each record in the archive with its extension, and checks that the stored bytes are complete.
pub(super) fn stored(world: &MachineHarness) -> Vec<(Vec<u8>, ArchiveRecord, RecordExtension)> {
    let tip = *world.state.books.archive_tip();
    let chunk = world.archive.chunk(tip.first, tip.next, usize::MAX).unwrap();
    let check = |(number, bytes): (u64, Vec<u8>)| {
        let (record, extension) = ArchiveRecord::decode(&bytes).unwrap();
        assert_eq!(record, world.archive.record(number).unwrap().0);
        (bytes, record, extension)
    };
    (tip.first..tip.next).zip(chunk).map(check).collect()
}

#[test]
fn an_offer_payment_is_proposed_in_an_extension() {
    let old = three_htlcs(level::SINCE.offers);
    let new = three_htlcs(level::SINCE.extensions);
    assert_eq!(new.extension().unwrap().offer_payments, [None, Some(offer_payment(1)), None]);
    assert_eq!((new.htlcs(), new.level()), (old.htlcs(), level::SINCE.extensions));

    let plain = Command::for_htlcs(node(1), 1, Vec::new(), Vec::new());
    assert_eq!(plain, Command::OfferHtlcs { node: node(1), session: 1, offers: Vec::new() });
}

#[test]
fn both_encodings_of_an_offer_payment_create_the_same_invoices() {
    let [old, new] = [level::SINCE.offers, level::SINCE.extensions].map(paying_an_offer);
    assert_eq!([1, 2, 3].map(|number| old.find(number)), [1, 2, 3].map(|number| new.find(number)));
    assert_eq!(new.find(2).offer_payment.as_deref(), Some(&offer_payment(1)));
    assert_eq!(new.state.receiving.parts_of(&hash(1))[0].custom_records.0, [payer_record()]);
    assert!(new.state.receiving.parts_of(&hash(2))[0].custom_records.0.is_empty());
    assert_eq!(old.state.receiving.parts_of(&hash(2))[0].payer_records().count(), 0);
    new.assert_snapshot_is_complete();
}

#[test]
fn a_receipt_is_read_with_its_offer_payment_in_either_place() {
    for feature_level in [level::SINCE.offers, level::SINCE.extensions] {
        let receipt = paying_an_offer(feature_level).state.receipt(&hash(2)).unwrap();
        let record = JournalRecord::Receipt(Box::new(receipt));
        let bytes = record.encode();
        let positional = postcard::to_vec(&record).unwrap();
        assert!(bytes != positional && JournalRecord::decode(&positional).as_ref() == Some(&record));
        assert_eq!(JournalRecord::decode(&[bytes.as_slice(), &[0]].concat()), None);
        assert_eq!(JournalRecord::decode(&bytes), Some(record));
    }
}

#[test]
fn an_archived_invoice_keeps_the_encoding_of_its_level_when_retention_moves_it() {
    for feature_level in [level::SINCE.offers, level::SINCE.extensions] {
        let mut world = paying_an_offer(feature_level);
        world.end(1, 2, FinalOutcome::Settled);
        let (bytes, record, extension) = stored(&world).remove(0);
        let is_old = feature_level == level::SINCE.offers;
        assert_eq!(bytes == postcard::to_vec(&record).unwrap(), is_old);
        assert_eq!(extension.offer_payment, (!is_old).then(|| offer_payment(1)));

        let mut world = world.at_level(level::SINCE.extensions);
        world.run(Command::SetRetention { keep_finished_ms: Some(HOUR_MS) });
        world.time_ms += 2 * HOUR_MS;
        world.report_all();
        world.run(Command::Tick);
        assert!(world.state.books.archive_tip().first > 0);
        assert_eq!(stored(&world).remove(0).0, bytes);
        assert_eq!(world.find(2).offer_payment.as_deref(), Some(&offer_payment(1)));
    }
}

#[test]
fn an_archived_payment_has_its_owner_in_the_extension_only_from_level_13_on() {
    for feature_level in [level::SINCE.applications, level::SINCE.extensions] {
        let mut world = MachineHarness::auto(1).at_level(feature_level);
        world.manage(add_application(1));
        let payment = NewPayment {
            hash: hash(1),
            id: AttemptTag([1; 16]),
            root_key: app(1).budget_key(),
            order: Default::default(),
            amount_msat: Msat(1),
            fee_limit_msat: Msat(0),
            timeout_ms: 1,
        };
        let attempt = Err(Failure::new(FailureReason::NoRoute, String::new()));
        world.run(Command::Sending(Box::new(SendingCommand::Start { payment, follows: 0, attempt })));
        let (bytes, record, extension) = stored(&world).remove(0);
        let is_old = feature_level == level::SINCE.applications;
        assert_eq!(bytes == postcard::to_vec(&record).unwrap(), is_old);
        assert_eq!(extension.owner, (!is_old).then(|| app(1)));
        assert!(matches!(record, ArchiveRecord::Payment(payment) if payment.owner() == Some(app(1))));
    }
}
