//! The rules for the time, from feature level 13 on.

use super::reply::Reply;
use super::state::State;
use serde::{Deserialize, Serialize};

/// An operation on the time. This is a stored format: only append new variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClockCommand {
    /// Changes nothing.
    Keep,
}

/// The snapshot section of the time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ClockState {}

impl ClockState {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl State {
    pub(super) fn execute_clock(&mut self, command: &ClockCommand) -> Reply {
        match command {
            ClockCommand::Keep => Reply::Done,
        }
    }
}
