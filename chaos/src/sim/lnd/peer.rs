use crate::lndsim::InProcessNode;
use crate::lndsim::core::{Command, Rejected, Reply};
use crate::payer::{FrontPeer, HtlcKey, HtlcOutcome, NewHtlc, OutcomeRegistry, PeerError};
use async_trait::async_trait;
use mux_raft::types::{BlockHeight, NodePubkey};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::{Notify, oneshot};

/// The queue that carries requests from channel peers to an LND node, and HTLC outcomes back to them. It outlives the
/// node's processes. Clones share the same queue.
#[derive(Clone, Default)]
pub struct PeerQueue {
    inner: Arc<Mutex<PeerQueueState>>,
    wanted: Arc<Notify>,
    ends: OutcomeRegistry,
}

#[derive(Default)]
struct PeerQueueState {
    open: bool,
    requests: VecDeque<PeerRequest>,
    /// The number of HTLC outcomes delivered so far.
    delivered: usize,
}

enum PeerRequest {
    Height(oneshot::Sender<BlockHeight>),
    Add(Box<NewHtlc>, oneshot::Sender<Result<HtlcKey, PeerError>>),
}

impl PeerQueue {
    /// Starts accepting requests, after the node has started.
    pub(super) fn open(&self) {
        self.inner.lock().open = true;
    }

    /// Stops accepting requests and drops the queued ones, after the node has exited.
    pub(super) fn close(&self) {
        let mut inner = self.inner.lock();
        inner.open = false;
        // Dropping the requests wakes their callers with an error.
        let requests = std::mem::take(&mut inner.requests);
        drop(inner);
        drop(requests);
    }

    fn request<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> PeerRequest,
    ) -> Option<oneshot::Receiver<T>> {
        let (answer, waiting) = oneshot::channel();
        let mut inner = self.inner.lock();
        if !inner.open {
            return None;
        }
        inner.requests.push_back(request(answer));
        drop(inner);
        self.wanted.notify_one();
        Some(waiting)
    }

    /// Serves requests for as long as the node runs. Each request is executed and answered in one step, so a crash
    /// cannot separate the two.
    pub(super) async fn serve(&self, node: &InProcessNode) {
        loop {
            while let Some(request) = self.next() {
                execute(node, request);
            }
            self.deliver_outcomes(node);
            let delivered = self.inner.lock().delivered;
            tokio::select! {
                biased;
                () = self.wanted.notified() => {}
                () = node.wait_for(|core| !core.outcomes_since(delivered).is_empty()) => {}
            }
        }
    }

    fn next(&self) -> Option<PeerRequest> {
        self.inner.lock().requests.pop_front()
    }

    fn deliver_outcomes(&self, node: &InProcessNode) {
        let mut inner = self.inner.lock();
        let new_events: Vec<_> = node.outcomes_since(inner.delivered);
        inner.delivered += new_events.len();
        drop(inner);
        new_events.into_iter().for_each(|outcome| self.ends.deliver(outcome));
    }
}

fn execute(node: &InProcessNode, request: PeerRequest) {
    // The caller may have stopped waiting, so send errors are ignored.
    match request {
        PeerRequest::Height(answer) => {
            let _ = answer.send(node.state().chain.unwrap_or_default().tip_height);
        }
        PeerRequest::Add(htlc, answer) => {
            let _ = answer.send(match node.command(Command::AddHtlc((*htlc).into())) {
                Ok(Reply::Added(key)) => Ok(HtlcKey { chan_id: key.chan_id, htlc_id: key.htlc_id }),
                Ok(_) => Err(PeerError::Refused("unexpected reply to AddHtlc".into())),
                Err(Rejected::Invalid(text)) => Err(PeerError::Refused(text)),
                Err(rejected) => Err(PeerError::Unavailable(rejected.to_string())),
            });
        }
    }
}

/// A payer's interface to a simulated node.
pub struct SimPeer {
    pub(super) node: NodePubkey,
    pub(super) peers: PeerQueue,
}

fn down() -> PeerError {
    PeerError::Unavailable("the node is down".into())
}

#[async_trait]
impl FrontPeer for SimPeer {
    fn node(&self) -> NodePubkey {
        self.node
    }

    async fn height(&self) -> Result<BlockHeight, PeerError> {
        let waiting = self.peers.request(PeerRequest::Height).ok_or_else(down)?;
        waiting.await.map_err(|_| down())
    }

    async fn add_htlc(&self, htlc: NewHtlc) -> Result<HtlcKey, PeerError> {
        let waiting =
            self.peers.request(|answer| PeerRequest::Add(Box::new(htlc), answer)).ok_or_else(down)?;
        waiting.await.map_err(|_| down())?
    }

    async fn outcome(&self, key: HtlcKey) -> HtlcOutcome {
        self.peers.ends.of(key).await
    }
}
