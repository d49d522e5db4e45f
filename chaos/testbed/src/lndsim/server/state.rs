use futures::StreamExt as _;
use mux_proto::lnrpc::{
    GetStateRequest, GetStateResponse, SubscribeStateRequest, SubscribeStateResponse, state_server::State,
};
use tokio_stream::wrappers::WatchStream;
use tonic::{Request, Response};

use super::{
    NodeService, RpcResult,
    lazy_headers::{ResponseStream, lazy},
};

/// `lnrpc.State`, which needs no macaroon and is available in every startup state.
#[tonic::async_trait]
impl State for NodeService {
    async fn get_state(&self, _request: Request<GetStateRequest>) -> RpcResult<GetStateResponse> {
        let state = *self.node.wallet.borrow();
        Ok(Response::new(GetStateResponse { state: state.into() }))
    }

    async fn subscribe_state(
        &self,
        _request: Request<SubscribeStateRequest>,
    ) -> RpcResult<ResponseStream<SubscribeStateResponse>> {
        let states = WatchStream::new(self.node.wallet.subscribe());
        lazy(Box::pin(states.map(|state| Ok(SubscribeStateResponse { state: state.into() })))).await
    }
}
