//! Overrides with which tests simulate an older version or a wrong clock.

use mux_raft::machine::command::COMMAND_FORMAT;

/// Test-only overrides of a replica's feature level and clock. Operators cannot set them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TestOverrides {
    /// The highest feature level that the replica claims to support, to simulate an older version.
    pub feature_level_max: u16,
    /// The offset added to the replica's wall clock, in milliseconds, to simulate a wrong clock.
    pub wall_offset_ms: i64,
}

impl Default for TestOverrides {
    fn default() -> Self {
        Self { feature_level_max: COMMAND_FORMAT, wall_offset_ms: 0 }
    }
}
