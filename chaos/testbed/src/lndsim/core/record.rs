use super::{
    chain::Chain,
    channel::Channel,
    cln::CoinMove,
    htlc::{HtlcKey, HtlcProgress, HtlcTerms, Outcome},
    package::Package,
    payment::Payment,
    settings::Settings,
};
use mux_raft::types::{PaymentHash, Preimage};
use serde::{Deserialize, Serialize};

/// A persistent change to the node's database or the simulation's ledger. State without a record (mailbox, held set,
/// streams) is lost when the process exits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// The node's flags and identity.
    Settings(Settings),
    /// The chain state.
    Chain(Chain),
    /// A channel's current state.
    Channel(Channel),
    /// A new HTLC.
    HtlcAdded(HtlcTerms),
    /// An HTLC's current state.
    HtlcProgress(HtlcKey, HtlcProgress),
    /// A forwarding package, keyed by channel and first HTLC index; `None` deletes it.
    Package((u64, u64), Option<Package>),
    /// A preimage added to the witness cache.
    Witness(Preimage),
    /// An outcome reported to the payer.
    Outcome(Outcome),
    /// A description of incorrect client behavior.
    Complaint(String),
    /// An invoice was added with the preimage of this hash.
    Invoice(PaymentHash),
    /// An outgoing payment's current state.
    Payment(Box<Payment>),
    /// A coin movement of CLN.
    CoinMove(CoinMove),
    /// An entry in CLN's datastore.
    Datastore(Vec<String>, String),
    /// The HTLC that a request with this idempotency key added.
    Requested(u64, HtlcKey),
}
