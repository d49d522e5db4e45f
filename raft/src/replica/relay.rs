//! Carries calls from one replica's client API to another's. This crate authenticates them, but does not interpret
//! them.

use super::core::LocalReplica;
use super::gateway::LeaderGatewayService;
use crate::network::TrafficClass;
use crate::types::ReplicaId;
use mux_proto::mux::raft::v1::relay_client::RelayClient;
use mux_proto::mux::raft::v1::relay_request::Call;
use mux_proto::mux::raft::v1::relay_server::Relay;
use mux_proto::mux::raft::v1::{RelayRequest, RelayResponse};
use std::sync::Weak;
use tonic::{Request, Response, Status};

pub(super) async fn send(
    local: &LocalReplica,
    target: ReplicaId,
    call: Call,
) -> Result<RelayResponse, Status> {
    let address = local.address_of(target);
    let address = address.ok_or_else(|| Status::not_found(format!("there is no replica {target}")))?;
    local.peers.check_link(target)?;
    let mut client = RelayClient::new(local.peers.channel(target, &address, TrafficClass::Main)?);
    let request = RelayRequest { header: Some(local.peers.header(target)), call: Some(call) };
    Ok(client.call(request).await?.into_inner())
}

#[tonic::async_trait]
impl Relay for LeaderGatewayService {
    async fn call(&self, request: Request<RelayRequest>) -> Result<Response<RelayResponse>, Status> {
        let source = self.guard.check(request.get_ref().header.as_ref(), &self.guard.caller(&request))?;
        let call = request.into_inner().call;
        let call =
            call.ok_or_else(|| Status::unimplemented("this replica's version does not know the call"))?;
        let handler = self.core.relay_handler.get().and_then(Weak::upgrade);
        let handler = handler.ok_or_else(|| Status::unavailable("this replica is starting or stopping"))?;
        handler.handle(source, call).await.map(Response::new)
    }
}
