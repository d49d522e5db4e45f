//! The details of each HTLC are recorded within bounds, and follow their invoice into the archive.

use super::*;
use mux_raft::archive::Archive as _;
use mux_raft::machine::model::parts::*;

fn records(bytes: usize) -> CustomRecords {
    CustomRecords(vec![(65_537, vec![7; bytes])])
}

pub(crate) fn propose_with(
    world: &mut MachineHarness,
    proposed: ProposedHtlc,
    records: CustomRecords,
) -> Reply {
    let (htlcs, records) = (vec![proposed], vec![records]);
    world.run(Command::OfferHtlcsWithRecords {
        node: node(1),
        session: world.session(1),
        offers: htlcs,
        records,
    })
}

fn archived_parts(world: &MachineHarness) -> Vec<Part> {
    world.archive.parts(world.state.books.archive_tip(), 1).unwrap()
}

#[test]
fn custom_records_survive_a_replay_and_a_snapshot_and_are_pruned_with_their_invoice() {
    let mut world = raised(1);
    propose_with(&mut world, whole_htlc(1, 1), records(5));
    assert_eq!(world.judge(1, whole_htlc(1, 1)), Verdict::Settle);
    let parts = world.state.receiving.parts_of(&hash(1)).to_vec();
    assert_eq!(
        (parts.len(), parts[0].joined_at_height, &parts[0].custom_records),
        (1, Some(HEIGHT), &records(5))
    );
    assert_eq!(
        State::decode_snapshot(&world.state.encode_snapshot()).unwrap().receiving.parts_of(&hash(1)),
        parts
    );
    world.end(1, 1, FinalOutcome::Settled);
    assert_eq!((world.state.receiving.parts_of(&hash(1)), archived_parts(&world)), (&[][..], parts));
    world.run(Command::SetRetention { keep_finished_ms: Some(3_600_000) });
    world.silence(86_400_000);
    world.blocks(EXPIRY + 1);
    world.run(Command::Tick);
    assert_eq!(world.state.books.archive_tip().first, world.state.books.archive_tip().next);
    assert_eq!(archived_parts(&world), []);
}

#[test]
fn only_the_last_failed_parts_are_kept_and_only_a_cancel_keeps_their_records() {
    let mut world = raised(1);
    for htlc_id in 0..40 {
        propose_with(&mut world, part(1, htlc_id, 1, 1_000), records(1_000));
        world.end(1, htlc_id, FinalOutcome::FailedByLnd);
    }
    propose_with(&mut world, part(1, 40, 1, 1_000), records(1_000));
    world.cancel(1, CancelScope::Invoice);
    let parts = archived_parts(&world);
    assert!(parts.iter().all(|part| part.failed_at_ms.is_some()) && parts.len() == FAILED_PARTS_MAX);
    let with_records = parts.iter().filter(|part| part.custom_records.size() > 0);
    assert_eq!(with_records.map(|part| part.key).collect::<Vec<_>>(), [key(1, 40)]);
}

#[test]
fn the_largest_entry_with_custom_records_fits_the_log_store() {
    let mut world = raised(1);
    let too_large = propose_with(&mut world, whole_htlc(1, 1), records(RECORD_BYTES_PER_ENTRY_MAX));
    assert!(matches!(too_large, Reply::Rejected(_)), "{too_large:?}");
    let (big, height) = (Msat(u64::MAX), u32::MAX);
    let largest = ProposedHtlc {
        chan_id: u64::MAX,
        terms: terms(InvoiceKind::Stored, u64::MAX),
        incoming_amount_msat: big,
        outgoing_expiry: height,
        incoming_expiry: height,
        auto_fail_height: height,
        ..part(1, u64::MAX, u64::MAX, u64::MAX)
    };
    let bytes = postcard::to_vec(&vec![largest; HTLCS_PER_ENTRY_MAX]).unwrap().len();
    assert!(bytes + RECORD_BYTES_PER_ENTRY_MAX + 200 < 7_000, "{bytes}");
}
