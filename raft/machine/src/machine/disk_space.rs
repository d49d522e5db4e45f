//! The rules for the disk space, from feature level 13 on.

use super::reply::Reply;
use super::state::State;
use serde::{Deserialize, Serialize};

/// An operation on the disk space. This is a stored format: only append new variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskSpaceCommand {
    /// Changes nothing.
    Keep,
}

/// The snapshot section of the disk space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DiskSpace {}

impl DiskSpace {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl State {
    pub(super) fn execute_disk_space(&mut self, command: &DiskSpaceCommand) -> Reply {
        match command {
            DiskSpaceCommand::Keep => Reply::Done,
        }
    }
}
