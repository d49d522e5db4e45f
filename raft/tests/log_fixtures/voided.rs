//! What a restoration writes that cancels open invoices: no command of the log does that, so the logs lack it.
//!
//! `voided.bin` is the state of a level's `snapshot.bin` as the first one of a new cluster, its open invoices cancelled;
//! `voided-events.bin` the archive's record of the events that say so.

use crate::{Machine, directory};
use mux_raft::archive::Archive as _;
use mux_raft::machine::archive::ArchiveRecord;
use mux_raft::machine::model::{Event, EventKind};
use mux_raft::machine::{State, level};
use std::path::{Path, PathBuf};

/// The levels that know such events, and have fixtures.
const LEVELS: [u16; 5] = [level::VOIDED, level::HEIGHTS, level::RESTING, level::CLIENTS, level::COMMITMENTS];

fn files(level: u16) -> (PathBuf, PathBuf) {
    let dir = directory(level);
    (dir.join("voided.bin"), dir.join("voided-events.bin"))
}

fn restored(level: u16) -> State {
    let Machine { mut state, archive, .. } = Machine::replay(level);
    state.begin_anew();
    assert!(
        state.resting_count() + state.void_open() > 0,
        "nothing is open at the end of level {level}'s log"
    );
    loop {
        let records = state.void_resting(archive.as_ref()).unwrap();
        if records.is_empty() {
            return state;
        }
        archive.append(records).unwrap();
    }
}

fn voided(state: &State) -> Vec<Event> {
    let events = state.events_after(0).cloned();
    events.filter(|event| event.kind == EventKind::Voided).collect()
}

/// See `write`: by name, before a level is released.
#[test]
#[ignore = "writes the fixtures of restorations that are missing"]
fn write_restorations() {
    write_missing(&LEVELS);
}

pub(crate) fn write_missing(levels: &[u16]) {
    for level in levels.iter().copied() {
        let (state, events) = files(level);
        let restored = restored(level);
        let missing = |file: &Path| !file.exists();
        if missing(&state) {
            std::fs::write(state, restored.encode_snapshot()).unwrap();
        }
        if missing(&events) {
            let record = ArchiveRecord::Events(voided(&restored));
            std::fs::write(events, postcard::to_stdvec(&record).unwrap()).unwrap();
        }
    }
}

#[test]
fn restorations_that_cancelled_invoices_are_read_and_done_alike() {
    for level in LEVELS {
        let (state, events) = files(level);
        let (bytes, expected) = (std::fs::read(state).unwrap(), restored(level));
        let read = State::decode_snapshot(&bytes).unwrap();
        assert!(read == expected, "level {level}: a restoration does something else now");
        assert!(read.encode_snapshot() == bytes, "level {level}: another version would not read it");
        let bytes = std::fs::read(events).unwrap();
        let record: ArchiveRecord = postcard::from_bytes(&bytes).unwrap();
        assert!(!voided(&read).is_empty() && record == ArchiveRecord::Events(voided(&read)), "level {level}");
        assert!(
            postcard::to_stdvec(&record).unwrap() == bytes,
            "level {level}: the archive's hash would differ"
        );
    }
}
