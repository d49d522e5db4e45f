//! Reports whether the replica is ready. LND clients wait for SERVER_ACTIVE before they make other calls.

use crate::handlers::shared::context::Context;
use mux_proto::lnrpc;
use mux_raft::consensus::RaftStatus;
use muxd_common::task;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status};

/// Number of state changes that are queued for a slow subscriber. After a full queue drains, only the latest state is
/// sent.
const QUEUE: usize = 1;

pub(super) type StateStream = ReceiverStream<Result<lnrpc::SubscribeStateResponse, Status>>;

pub(super) fn get_state(context: &Context) -> Response<lnrpc::GetStateResponse> {
    let state = state(&context.consensus.status().borrow());
    let mut response = Response::new(lnrpc::GetStateResponse { state: state.into() });
    muxd_front_node::handshake::announce(response.metadata_mut().as_mut());
    response
}

/// `lnrpc.State/SubscribeState`: sends the current state, then each change.
pub(super) fn subscribe_state(context: &Arc<Context>) -> Response<StateStream> {
    let (sender, receiver) = mpsc::channel(QUEUE);
    let context = Arc::clone(context);
    task::spawn(async move {
        let mut status = context.consensus.status();
        let mut last_sent = None;
        loop {
            let now = state(&status.borrow_and_update());
            if last_sent.replace(now) != Some(now) {
                let response = lnrpc::SubscribeStateResponse { state: now.into() };
                if sender.send(Ok(response)).await.is_err() {
                    return;
                }
            }
            tokio::select! {
                biased;
                () = context.stop.cancelled() => return,
                () = sender.closed() => return,
                changed = status.changed() => if changed.is_err() { return },
            }
        }
    });
    Response::new(ReceiverStream::new(receiver))
}

/// Returns SERVER_ACTIVE only with a quorum, because an application cannot receive payments without one.
fn state(status: &RaftStatus) -> lnrpc::WalletState {
    if status.quorum { lnrpc::WalletState::ServerActive } else { lnrpc::WalletState::RpcActive }
}
