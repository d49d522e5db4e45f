//! The data that the LND-compatible API keeps in the `Context`. The code that uses it is in `lnd`.

use mux_proto::lnrpc;
use mux_raft::machine::model::InvoiceState;
use mux_raft::types::PaymentHash;
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::Instant;
use tonic::Status;

/// The subscribers, latest indexes and invoice caches of the shared event reader.
#[derive(Default)]
pub(crate) struct InvoiceEventFeed {
    pub(crate) listeners: Mutex<Subscribers>,
    pub(crate) reached: watch::Sender<InvoiceIndexes>,
    pub(crate) added: RwLock<InvoiceCache>,
    pub(crate) settled: RwLock<InvoiceCache>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct InvoiceIndexes {
    pub(crate) added: u64,
    pub(crate) settled: u64,
}

#[derive(Default)]
pub(crate) struct Subscribers {
    pub(crate) is_reading: bool,
    pub(crate) single: HashMap<PaymentHash, Vec<mpsc::Sender<InvoiceChange>>>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct InvoiceChange {
    pub(crate) sequence: u64,
    pub(crate) state: InvoiceState,
}

/// A cache of all invoices whose index is greater than `after`.
#[derive(Default)]
pub(crate) struct InvoiceCache {
    pub(crate) after: u64,
    pub(crate) invoices: VecDeque<IndexedInvoice>,
}

/// An invoice with its position in the add index or the settle index.
#[derive(Clone, Debug)]
pub(crate) struct IndexedInvoice {
    pub(crate) number: u64,
    /// The log time at which the invoice got its index.
    pub(crate) since_ms: u64,
    /// The message for subscribers, or `None` if they skip this invoice.
    pub(crate) invoice: Option<Arc<lnrpc::Invoice>>,
}

/// Lets all callers on a replica share their checks of the copies.
#[derive(Default)]
pub(crate) struct CopyChecks {
    /// The highest `settle_index` that may be reported without a wait.
    pub(crate) released: AtomicU64,
    pub(crate) failures: AtomicU64,
    pub(crate) turn: tokio::sync::Mutex<()>,
}

/// The sender of the shared events. It exists while there are subscribers.
#[derive(Default)]
pub(crate) struct ChannelEvents(
    pub(crate) Mutex<Option<broadcast::Sender<Result<lnrpc::ChannelEventUpdate, Status>>>>,
);

/// The result of the latest poll.
#[derive(Default)]
pub(crate) struct LatestPeers(pub(crate) tokio::sync::Mutex<PeerLists>);

#[derive(Default)]
pub(crate) struct PeerLists {
    pub(crate) polled_at: Option<Instant>,
    pub(crate) by_alias: BTreeMap<String, Peers>,
}

/// Public keys in hex.
pub(crate) type Peers = BTreeSet<String>;
