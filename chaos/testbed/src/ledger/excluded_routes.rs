use super::FailureSource;
use mux_raft::types::NodePubkey;
use serde::Serialize;

/// A front node from an invoice's route hints that the payer does not try.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ExcludedRoute {
    /// The front node.
    pub front: NodePubkey,
    /// The reason for excluding it.
    pub why: ExclusionReason,
}

/// The reason why a payer does not try a route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ExclusionReason {
    /// The front node currently accepts no HTLC from this payer. Holds its error message.
    Unavailable(String),
    /// The payer's last attempt on this route failed, in this payment or an earlier one.
    Remembered {
        /// The origin of the failure.
        source: FailureSource,
        /// BOLT 4 failure code.
        code: u16,
        /// The time of the failure.
        unix_ms: u64,
    },
    /// No failure is recorded for this route: the penalty comes from a failure through another front node.
    Unknown,
}
