use super::*;
use crate::machine::model::Verdict;
use crate::types::{CircuitKey, Msat};
use std::panic::catch_unwind;

/// Returns the message with which the check fails after this change to a state with every kind of invoice.
fn message_after(change: impl FnOnce(&mut State, CircuitKey)) -> String {
    let snapshot = include_bytes!("../../../../../tests/fixtures/level13/snapshot.bin");
    let mut state = State::decode_snapshot(snapshot).unwrap();
    state.check_invariants();
    let held = *state.receiving.accepted_sets().next().unwrap().set.as_ref().unwrap().parts.first().unwrap();
    change(&mut state, held);
    *catch_unwind(|| state.check_invariants()).unwrap_err().downcast::<String>().unwrap()
}

#[test]
fn a_wrong_record_breaks_an_invariant() {
    type Change = fn(&mut State, CircuitKey);
    let changes: [(Change, &str); 5] = [
        (|state, key| state.receiving.htlcs.retain(|other, _| *other != key), "is outdated"),
        (|state, key| state.edit().remove_htlc(&key), "a set's HTLCs exist"),
        (|state, _| state.receiving.last_add_index = 0, "a second meaning"),
        (
            |state, key| state.edit().change_htlc(&key, |htlc| htlc.verdict = Some(Verdict::Settle)).unwrap(),
            "share its decision",
        ),
        (
            |state, key| state.edit().change_htlc(&key, |htlc| htlc.outgoing_amount_msat = Msat(1)).unwrap(),
            "a set's sum",
        ),
    ];
    for (change, expected) in changes {
        let message = message_after(change);
        assert!(message.contains(expected), "{expected}: {message}");
    }
}
