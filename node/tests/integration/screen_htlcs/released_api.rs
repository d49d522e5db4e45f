//! Checks that the stable API functions with LND's protobuf types keep their signatures. The testbed's link tests also
//! implement [`Screener`], as an external crate would.

use mux_proto::lnrpc::failure::FailureCode;
use mux_proto::routerrpc::ForwardHtlcInterceptRequest as Request;
use mux_raft::consensus::Consensus;
use mux_raft::machine::model::FailReason;
use muxd::NodeWiring;
use muxd::link::{Links, LinksConfig};
use muxd::screen::*;
use std::sync::Arc;

#[test]
fn the_released_signatures_compile() {
    let _: fn(FrontNodeCode) -> FailureCode = FrontNodeCode::lnd;
    let _: fn(&'static Request) -> Result<InterceptedHtlc<'static>, MalformedRequest> =
        InterceptedHtlc::from_request;
    let _: fn(&ClusterScreener, &Request, &ScreenContext) -> Screened = ClusterScreener::screen;
    let _: fn(&ClusterScreener, &Request, FailReason) -> Failure = ClusterScreener::failure;
    let _: fn(LinksConfig, Arc<dyn Consensus>, Arc<dyn Screener>) -> Links = Links::start;
    let _ = |config, log, screener: Arc<dyn Screener>| {
        Links::start_with(config, log, screener, NodeWiring::default())
    };
    let _: fn(muxd::lnd::InterceptorStream) -> tonic::Streaming<Request> = std::convert::identity;
}
