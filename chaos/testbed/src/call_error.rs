//! The error of a gRPC call to a replica or a simulated node.

use std::error::Error as _;
use tonic::{Code, ConnectError, Status};

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The credentials or the address are invalid.
    #[error("client: {0}")]
    Setup(String),
    /// The call timed out, so its outcome is unknown.
    #[error("no answer: {0}")]
    NoAnswer(String),
    /// The call returned a gRPC error.
    #[error("{0}")]
    Status(Box<Status>),
}

impl CallError {
    /// Returns the gRPC status code, if there is one.
    #[must_use]
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Status(status) => Some(status.code()),
            Self::Setup(_) | Self::NoAnswer(_) => None,
        }
    }

    /// Returns the status code only if it came from the replica rather than from the transport.
    #[must_use]
    pub fn said(&self) -> Option<Code> {
        match self {
            Self::Status(status) if status.source().is_none() => Some(status.code()),
            _ => None,
        }
    }

    /// Returns whether the call was never sent because there was no connection.
    #[must_use]
    pub fn never_sent(&self) -> bool {
        let Self::Status(status) = self else { return matches!(self, Self::Setup(_)) };
        let mut cause = status.source();
        while let Some(error) = cause {
            // Match the TCP connector's error by text, because its type is private. The simulated network's error has a
            // public type.
            if error.is::<ConnectError>() || error.to_string().contains("tcp connect error") {
                return true;
            }
            cause = error.source();
        }
        false
    }
}

impl From<Status> for CallError {
    fn from(status: Status) -> Self {
        Self::Status(Box::new(status))
    }
}
