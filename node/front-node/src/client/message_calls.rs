//! The calls with which a replica sends and receives onion messages through a proxy.

use super::{LndClient, LndError};
use mux_proto::mux::proxy::v1::onion_message_service_client::OnionMessageServiceClient;
use mux_proto::mux::proxy::v1::{
    ExchangeRequest, ExchangeResponse, FindMessageRouteRequest, FindMessageRouteResponse, SendMessageRequest,
};
use std::time::Duration;
use tokio_stream::Stream;
use tonic::Streaming;

/// The timeout for finding a route, which may include connecting to a node.
const ROUTE_DEADLINE: Duration = Duration::from_secs(30);

impl LndClient {
    /// Opens the `Exchange` stream.
    pub async fn exchange_messages(
        &self,
        requests: impl Stream<Item = ExchangeRequest> + Send + 'static,
    ) -> Result<Streaming<ExchangeResponse>, LndError> {
        let mut client = OnionMessageServiceClient::new(self.authorized());
        self.once("Exchange", Box::pin(client.exchange(requests))).await
    }

    /// Finds the nodes that relay a message to the start of a blinded path.
    pub async fn find_message_route(
        &self,
        request: FindMessageRouteRequest,
    ) -> Result<FindMessageRouteResponse, LndError> {
        let mut client = OnionMessageServiceClient::new(self.authorized());
        self.within("FindMessageRoute", ROUTE_DEADLINE, Box::pin(client.find_message_route(request))).await
    }

    /// Gives the front node a message whose first hop is that node.
    pub async fn send_message(&self, request: SendMessageRequest) -> Result<(), LndError> {
        let mut client = OnionMessageServiceClient::new(self.authorized());
        self.once("SendMessage", Box::pin(client.send_message(request))).await.map(drop)
    }
}
