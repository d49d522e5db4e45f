//! Which nodes and channels carry the parts of a hold invoice.

use super::*;

const NEW: u64 = (HEIGHT as u64 + 1) << 40;

fn at_level(level: u16) -> MachineHarness {
    let mut world = MachineHarness::new(2).at_level(level);
    world.report_all();
    world.report(1, HEIGHT + 1);
    world.add(1, InvoiceKind::Hold, 1000);
    world
}

fn over(chan_id: u64, htlc_id: u64) -> ProposedHtlc {
    ProposedHtlc { chan_id, ..of_kind(InvoiceKind::Hold, part(1, htlc_id, 100, 1000)) }
}

#[test]
fn a_part_is_refused_until_its_own_front_node_has_verified_the_channel() {
    let mut world = at_level(level::SINCE.verified_channels);
    world.run(Command::VerifyChannels { node: node(2), chan_ids: vec![NEW] });
    assert_eq!(temporary(world.judge(1, over(NEW, 0))), TemporaryCause::GateClosed);
    world.run(Command::VerifyChannels { node: node(1), chan_ids: vec![NEW] });
    assert!(State::decode_snapshot(&world.state.encode_snapshot()).unwrap() == world.state);
    world.hold(1, over(NEW, 1));
}

#[test]
fn earlier_channels_aliases_other_invoices_and_lower_levels_need_no_verification() {
    let mut world = at_level(level::SINCE.verified_channels);
    world.hold(1, over(NEW - 1, 0));
    world.hold(1, over(16_000_000 << 40, 0));
    world.hold(1, ProposedHtlc { chan_id: NEW, ..part(2, 0, 100, 1000) });
    at_level(level::SINCE.commitments).hold(1, over(NEW, 0));
}

#[test]
fn an_oversized_entry_and_an_unknown_front_node_are_rejected() {
    let mut world = at_level(level::SINCE.verified_channels);
    for (number, count) in [(1, 513), (9, 1)] {
        let reply = world.run(Command::VerifyChannels { node: node(number), chan_ids: vec![NEW; count] });
        assert!(matches!(reply, Reply::Rejected(_)), "{reply:?}");
    }
    assert!(!world.state.cluster.admits_holds(&node(1), NEW));
}

#[test]
fn after_a_restore_a_part_is_not_failed_for_a_verification_that_the_backup_lacks() {
    let mut world = at_level(level::SINCE.verified_channels);
    world.state.begin_anew();
    world.next_term();
    world.assign(1, 1);
    world.up(1, 1, 101);
    world.report(1, HEIGHT + 1);
    world.hold(1, over(NEW, 0));
}

#[test]
fn from_level_15_a_nodes_release_decides_and_an_accepted_part_stays() {
    let mut world = at_level(level::SINCE.hold_nodes);
    let report = |world: &mut MachineHarness, carries_holds| {
        let session = world.state.cluster.front_node(&node(1)).unwrap().last_session;
        let mut extension = mux_raft::machine::command::CommandExtension::default();
        extension.carries_holds = Some(carries_holds);
        let report = Command::LinkReport { node: node(1), session, tip: None, inactive_channels: Vec::new() };
        let report = report.with_extension(extension);
        assert_eq!((report.level(), world.run(report)), (15, Reply::Done));
        assert!(State::decode_snapshot(&world.state.encode_snapshot()).unwrap() == world.state);
    };
    report(&mut world, true);
    world.hold(1, over(NEW, 0));
    report(&mut world, false);
    world.hold(1, over(NEW, 0));
    assert_eq!(temporary(world.judge(1, over(NEW - 1, 1))), TemporaryCause::GateClosed);
    world.hold(1, ProposedHtlc { chan_id: NEW, ..part(2, 2, 100, 1000) });
    assert_eq!([1, 2].map(|number| world.state.cluster.carries_holds(&node(number))), [Some(false), None]);
}
