//! Overrides with which tests make a replica act like another one.

use mux_raft::machine::command::COMMAND_FORMAT;

/// What a replica is not, for tests that need it; an operator has no such options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disguise {
    /// It says that it knows no feature level above this one: it stands in for an older version.
    pub feature_level_max: u16,
    /// Added to its wall clock, in milliseconds: it stands in for one with a wrong clock.
    pub wall_offset_ms: i64,
}

impl Default for Disguise {
    fn default() -> Self {
        Self { feature_level_max: COMMAND_FORMAT, wall_offset_ms: 0 }
    }
}
