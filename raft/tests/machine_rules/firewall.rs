//! The storage of firewall rules.

use crate::support::*;
use mux_raft::machine::{Command, FIREWALL_RULES_MAX, FirewallChange, Reply, State};

fn change(world: &mut MachineHarness, changes: impl IntoIterator<Item = (u16, Option<u8>)>) -> Reply {
    let change = |(name, value): (u16, Option<u8>)| FirewallChange {
        name: name.to_be_bytes().into(),
        value: value.map(|value| vec![value]),
    };
    world.run(Command::ChangeFirewall { changes: changes.into_iter().map(change).collect() })
}

#[test]
fn rules_are_replaced_removed_and_kept_in_snapshots() {
    let mut world = MachineHarness::new(1);
    world.run(Command::raise_feature_level());
    change(&mut world, [(2, Some(20)), (1, Some(10)), (3, Some(30))]);
    change(&mut world, [(1, Some(11)), (3, None), (4, None)]);
    let state = State::decode_snapshot(&world.state.encode_snapshot()).unwrap();
    assert_eq!(state.cluster.firewall_rules().collect::<Vec<_>>(), [[11], [20]]);
    assert_eq!(state.cluster.firewall_revision(), state.applied().index);
}

#[test]
fn a_change_beyond_a_limit_has_no_effect() {
    let mut world = MachineHarness::new(1);
    world.run(Command::raise_feature_level());
    assert_ne!(change(&mut world, (0..2_000).map(|name| (name, Some(0)))), Reply::Done);
    assert_eq!(world.state.cluster.firewall_rules().count(), 0);
    for batch in 0..20 {
        assert_eq!(change(&mut world, (0..500).map(|name| (batch * 500 + name, Some(0)))), Reply::Done);
    }
    assert_ne!(change(&mut world, [(0, Some(1)), (10_000, Some(1))]), Reply::Done);
    assert!(world.state.cluster.firewall_rules().eq(vec![[0]; FIREWALL_RULES_MAX]));
    assert_eq!(change(&mut world, [(0, Some(1))]), Reply::Done);
}
