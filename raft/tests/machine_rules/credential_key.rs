//! The phase of the credential key.

use super::*;
use mux_raft::machine::cluster::credential_key::KeyPhase;
use mux_raft::machine::cluster::definition::DefinitionCommand;

fn phase(number: u32, fingerprint: u8, overlaps: bool) -> KeyPhase {
    KeyPhase { number, fingerprint: [fingerprint; 16], overlaps }
}

#[test]
fn the_credential_key_only_advances_and_is_kept_in_snapshots() {
    let mut world = raised(1);
    for (proposed, is_accepted, expected) in [
        (phase(0, 0, true), true, KeyPhase::default()),
        (phase(1, 7, true), true, phase(1, 7, true)),
        (phase(1, 8, false), false, phase(1, 7, true)),
        (phase(1, 7, false), true, phase(1, 7, false)),
        (phase(1, 7, true), true, phase(1, 7, false)),
        (phase(2, 9, true), true, phase(2, 9, true)),
        (phase(1, 7, false), false, phase(2, 9, true)),
    ] {
        let command = Command::from(DefinitionCommand::SetCredentialKey(proposed));
        assert_eq!((command.level(), command.is_revocation()), (level::SINCE.definition, true));
        assert_eq!(world.run(command) == Reply::Done, is_accepted, "{proposed:?}");
        let decoded = State::decode_snapshot(&world.state.for_snapshot().encode_snapshot()).unwrap();
        assert_eq!(decoded.cluster.credential_key(), expected);
    }
}

#[test]
fn the_previous_key_is_retired_only_after_the_overlap() {
    assert!(!KeyPhase::default().has_retired(0));
    assert_eq!([0, 1, 2, 3].map(|key| phase(2, 9, true).has_retired(key)), [true, false, false, false]);
    assert_eq!([0, 1, 2, 3].map(|key| phase(2, 9, false).has_retired(key)), [true, true, false, false]);
}
