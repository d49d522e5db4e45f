//! Recognizes the warnings and errors of openraft that report no fault.

use std::fmt::Debug;
use tracing::Event;
use tracing::field::Field;

/// Parts of openraft's messages.
const HARMLESS: [&str; 3] = [
    // The caller stopped waiting for the Raft state, because its deadline passed or the replica shuts down.
    "to-Raft tx send error",
    // The caller stopped waiting for the result of a proposal.
    "tx.send: is_ok: false",
    // Leadership moved during a membership change. `mux_raft` gets the same error, and retries or reports it.
    "has to forward request to",
];

/// Returns whether a warning or error of openraft is harmless.
pub(super) fn is_harmless(event: &Event<'_>) -> bool {
    let mut message = String::new();
    event.record(&mut |field: &Field, value: &dyn Debug| {
        if field.name() == "message" {
            message = format!("{value:?}");
        }
    });
    HARMLESS.iter().any(|part| message.contains(part))
}
