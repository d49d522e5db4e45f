//! BOLT 12 offers, and the invoices that their payments create.

use super::*;
use crate::applications::shared_cluster;
use crate::parts::propose_with;
use crate::support::bolt12::*;
use mux_raft::machine::applications::ApplicationCommand::{PutOffer, Remove};
use mux_raft::machine::applications::offers::*;
use mux_raft::machine::model::parts::CustomRecords;

/// Returns the custom record in which feature level 12 proposed what a payer asked of the offer with this number.
pub(crate) fn positional_offer_payment(number: u64) -> (u64, Vec<u8>) {
    (65_535, offer_payment(number).encode())
}

/// Proposes an HTLC that pays the offer with this number.
pub(crate) fn propose_for(world: &mut MachineHarness, number: u64, htlc: ProposedHtlc) {
    propose_with(world, htlc, CustomRecords(vec![positional_offer_payment(number)]));
}

fn is_active(world: &MachineHarness, number: u64) -> Option<bool> {
    world.state.applications.offer(&offer_id(number)).map(|offer| offer.is_active(world.time_ms))
}

fn is_full(world: &mut MachineHarness, owner: u8) -> bool {
    matches!(world.try_manage(put_offer(owner, u64::MAX)), Reply::Rejected(Rejection::LimitReached(_)))
}

#[test]
fn a_repeated_nonce_of_the_same_owner_changes_nothing() {
    let mut world = shared_cluster();
    world.manage(put_offer(1, 1));
    world.manage(set_disabled(1, true));
    let again = |owner| PutOffer(OfferRecord { id: offer_id(2), ..offer_record(owner, 1) });
    for command in [put_offer(1, 1), again(1), set_disabled(1, true)] {
        world.manage(command);
    }
    assert_eq!((is_active(&world, 1), world.state.applications.offers_revision()), (Some(false), 2));
    assert!(matches!(world.try_manage(put_offer(2, 1)), Reply::Rejected(Rejection::InUse(_))));
    world.manage(again(2));
    assert_eq!(
        world.state.applications.offer_with_nonce(Some(app(2)), &offer_record(2, 1).nonce).unwrap().number,
        2
    );
    world.assert_snapshot_is_complete();
}

#[test]
fn the_offers_of_a_removed_application_stay_disabled_until_it_is_re_added_and_enables_them() {
    let mut world = shared_cluster();
    (0..=2).for_each(|owner| world.manage(put_offer(owner, owner.into())));
    world.manage(Remove { id: app(1) });
    for command in [set_disabled(1, false), put_offer(1, 3)] {
        assert_eq!(world.try_manage(command), rejected(Rejection::UnknownApplication(app(1))));
    }
    world.manage(add_application(1));
    assert_eq!([0, 1, 2].map(|number| is_active(&world, number).unwrap()), [true, false, true]);
    world.manage(set_disabled(1, false));
    assert_eq!((is_active(&world, 1), world.state.applications.offers_revision()), (Some(true), 5));
}

#[test]
fn the_largest_offer_fits_the_log_store_and_invalid_ones_are_refused() {
    let sized = |text, paths, bytes| {
        let (description, front_nodes, encoded) = ("a".repeat(text), vec![node(1); paths], vec![0xff; bytes]);
        PutOffer(OfferRecord { description, front_nodes, encoded, ..offer_record(0, 1) })
    };
    let mut world = raised(1);
    for command in [
        sized(DESCRIPTION_BYTES_MAX + 1, 1, 1),
        sized(1, 0, 1),
        sized(1, PATHS_MAX + 1, 1),
        sized(1, 1, ENCODED_BYTES_MAX + 1),
        PutOffer(OfferRecord { description: "\0".into(), ..offer_record(0, 1) }),
        set_disabled(1, true),
    ] {
        assert!(matches!(world.try_manage(command), Reply::Rejected(Rejection::Invalid(_))));
    }
    let largest = sized(DESCRIPTION_BYTES_MAX, PATHS_MAX, ENCODED_BYTES_MAX);
    assert!(postcard::to_vec(&largest).unwrap().len() + 200 < 7_000);
    world.manage(largest);
}

#[test]
fn a_limit_evicts_only_the_oldest_inactive_offer() {
    let (mut world, own) = (shared_cluster(), OFFERS_PER_APPLICATION_MAX as u64);
    world.manage(PutOffer(OfferRecord { expires_at_ms: Some(world.time_ms), ..offer_record(2, 0) }));
    (1..=own).for_each(|number| world.manage(put_offer(1, number)));
    assert!(is_full(&mut world, 1));
    world.manage(set_disabled(own, true));
    world.manage(put_offer(1, own + 1));
    assert_eq!([0, 1, own].map(|number| is_active(&world, number)), [Some(false), Some(true), None]);
    assert_eq!(
        world.state.applications.offers().next_back().unwrap().number,
        own + 2,
        "numbers are not reused"
    );

    (own + 2..OFFERS_MAX as u64 + 2).for_each(|number| world.manage(put_offer(0, number)));
    assert_eq!((is_active(&world, 0), world.state.applications.offers().count()), (None, OFFERS_MAX));
    assert!(is_full(&mut world, 0) && is_full(&mut world, 2));
}

#[test]
fn the_first_htlc_permanently_sets_the_offer_details_of_an_invoice_even_if_it_fails() {
    let mut world = raised(1);
    world.manage(put_offer(0, 1));
    world.manage(set_disabled(1, true));
    propose_for(&mut world, 1, part(1, 1, 1, 1));
    assert_eq!(world.fail_of(1, 1), DetailsCause::WrongTotal);
    propose_for(&mut world, 2, whole_htlc(1, 2));
    world.assert_snapshot_is_complete();
    world.end(1, 2, FinalOutcome::Settled);
    let paid = world.find(1);
    assert_eq!(
        (paid.state, paid.description.as_str(), paid.payment_request.as_str()),
        (InvoiceState::Settled, "tea", "")
    );
    assert_eq!(paid.offer_payment.as_deref(), Some(&offer_payment(1)));

    let last = world.state.receiving.event_sequence();
    world.judge(1, whole_htlc(2, 3));
    assert_eq!(
        (world.find(2).offer_payment.as_deref(), world.state.applications.last_offer_event()),
        (None, last)
    );
}

#[test]
fn an_htlc_sets_no_offer_details_on_an_existing_invoice_or_below_the_offers_level() {
    let mut world = raised(1);
    world.add(1, InvoiceKind::Stored, 1000);
    world.hold(1, part(2, 9, 1, 1000));
    propose_for(&mut world, 1, whole_htlc(1, 1));
    propose_for(&mut world, 1, ProposedHtlc { secret: secret(3), ..whole_htlc(2, 2) });
    assert_eq!(
        (world.find(1).payment_request.as_str(), world.find(2).offer_payment.as_deref()),
        ("lnbc1", None)
    );

    let mut old = MachineHarness::auto(1).at_level(level::SINCE.offers - 1);
    propose_for(&mut old, 1, whole_htlc(1, 1));
    assert_eq!(old.find(1).offer_payment.as_deref(), None);
    assert_eq!(old.state.receiving.parts_of(&hash(1))[0].custom_records.0, [positional_offer_payment(1)]);
    old.assert_snapshot_is_complete();
}

#[test]
fn a_long_note_is_cut_between_characters_and_a_damaged_encoding_is_refused() {
    let with_note = |characters| OfferPayment { note: "茶".repeat(characters), ..offer_payment(1) };
    let bytes = with_note(100).encode();
    assert_eq!((OfferPayment::decode(&bytes), bytes.len()), (Some(with_note(21)), 131));
    assert!((0..bytes.len()).all(|length| OfferPayment::decode(&bytes[..length]).is_none()));
    assert_eq!(OfferPayment::decode(&[bytes, vec![0]].concat()), None);
}
