//! Commands that depend on what their proposer has read.

use super::*;

#[test]
fn the_second_of_two_changes_from_the_same_state_is_rejected_from_level_15_on() {
    for (level, is_rejected) in [(14, false), (15, true)] {
        let mut world = MachineHarness::auto(3).at_level(level);
        let changes = [40, 41].map(|margin_blocks| {
            Command::Configure(Settings { margin_blocks, ..world.state.cluster.settings().clone() })
        });
        let removals = [1, 2].map(|number| Command::RemoveFrontNode { node: node(number), force: false });
        for pair in [changes, removals] {
            let [first, second] = pair.map(|command| world.state.unless_changed(command));
            assert_eq!(world.run(first), Reply::Done);
            assert_eq!(matches!(world.run(second.clone()), Reply::Rejected(_)), is_rejected, "{second:?}");
            if is_rejected {
                assert_eq!(world.run(world.state.unless_changed(second)), Reply::Done);
            }
        }
    }
}
