//! The error of proposals and of membership changes.

/// The reason why a proposal has no reply. The variants differ in what the caller should do next.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The command is definitely not in the Raft log. Retry later or on another replica.
    #[error("unavailable: {0}")]
    Unavailable(String),
    /// The command may have been committed, or may still be. To find out, propose it again with the same request id (or
    /// simply again, if it is idempotent).
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// This replica has stopped.
    #[error("replica stopped: {0}")]
    Fatal(String),
}
