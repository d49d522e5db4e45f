//! Fixtures for a restore that cancels open invoices. No Raft log command does this, so the log fixtures do not cover
//! it.
//!
//! `voided.bin` is a level's `snapshot.bin` after a restore that canceled its open invoices. `voided-events.bin` is the
//! archive record with the resulting events.

use crate::{FixtureReplayer, LEVELS, directory};
use mux_raft::archive::Archive as _;
use mux_raft::machine::model::archive::ArchiveRecord;
use mux_raft::machine::model::{Event, EventKind};
use mux_raft::machine::{State, level};
use std::path::{Path, PathBuf};

fn files(dir: &Path) -> (PathBuf, PathBuf) {
    (dir.join("voided.bin"), dir.join("voided-events.bin"))
}

fn restored(FixtureReplayer { mut state, archive, .. }: FixtureReplayer) -> State {
    state.begin_anew();
    assert!(state.books.resting_count() + state.void_open() > 0, "nothing is open at the end of the log");
    loop {
        let records = state.void_resting(archive.as_ref()).unwrap();
        if records.is_empty() {
            return state;
        }
        archive.append(records).unwrap();
    }
}

fn voided(state: &State) -> Vec<Event> {
    let events = state.receiving.events_after(0).cloned();
    events.filter(|event| event.kind == EventKind::Voided).collect()
}

pub(crate) fn write(dir: &Path, machine: FixtureReplayer) {
    let ((state, events), restored) = (files(dir), restored(machine));
    std::fs::write(state, restored.encode_snapshot()).unwrap();
    std::fs::write(events, postcard::to_vec(&ArchiveRecord::Events(voided(&restored))).unwrap()).unwrap();
}

#[test]
fn the_state_and_events_of_a_restore_that_voids_invoices_match_the_fixtures() {
    for level in LEVELS.into_iter().filter(|level| *level >= level::SINCE.voided_events) {
        let (state, events) = files(&directory(level));
        let (bytes, expected) = (std::fs::read(state).unwrap(), restored(FixtureReplayer::replay(level)));
        let read = State::decode_snapshot(&bytes).unwrap();
        // Level 11's file comes from a shorter version of its log, so it shows only that the format is unchanged.
        assert!(level == 11 || read == expected, "level {level}: the result of a restore has changed");
        assert!(read.encode_snapshot() == bytes, "level {level}: another version would not read it");
        let bytes = std::fs::read(events).unwrap();
        let record: ArchiveRecord = postcard::from_bytes(&bytes).unwrap();
        assert!(!voided(&read).is_empty() && record == ArchiveRecord::Events(voided(&read)), "level {level}");
        assert!(
            postcard::to_vec(&record).unwrap() == bytes,
            "level {level}: the archive's hash would differ"
        );
    }
}
