//! Read-only calls that a replica makes on behalf of applications. A macaroon need not permit them.

use super::{LndClient, LndError};
use http::uri::PathAndQuery;
use prost::Message;
use tonic::{Request, Response, Streaming};
use tonic_prost::ProstCodec;

impl LndClient {
    /// Makes the unary call with this gRPC path.
    pub async fn relay<In, Out>(&self, path: &'static str, request: In) -> Result<Out, LndError>
    where
        In: Message + 'static,
        Out: Message + Default + 'static,
    {
        let (request, uri) = (Request::new(request), PathAndQuery::from_static(path));
        self.once(path, async { self.by_path().await?.unary(request, uri, ProstCodec::default()).await })
            .await
    }

    /// Opens the server stream with this gRPC path and an empty request. The future may complete only with the first
    /// message, because LND sends no headers earlier.
    pub async fn relay_stream<Out>(&self, path: &'static str) -> Result<Streaming<Out>, LndError>
    where
        Out: Message + Default + 'static,
    {
        let (request, uri) = (Request::new(()), PathAndQuery::from_static(path));
        let call =
            async { self.by_path().await?.server_streaming(request, uri, ProstCodec::default()).await };
        call.await.map(Response::into_inner).map_err(|status| self.error(path, &status))
    }
}
