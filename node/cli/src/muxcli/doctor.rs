//! `muxcli doctor`: asks each listed replica for the results of the cluster's checks.

mod report;

use super::args::ConnectionArgs;
use super::connect::Client;
use super::failover::CallEffect;
use super::failure::Failure;
use super::offer::OfferApi;
use super::output;
use futures::future::join_all;
use mux_proto::mux::v1::{
    CheckOfferPathsRequest, CheckOfferPathsResponse, GetOverviewRequest, GetOverviewResponse,
};
use report::Report;
use tonic::Code;

pub(super) async fn run(target: &ConnectionArgs, is_strict: bool, as_json: bool) -> Result<(), Failure> {
    let mut targets: Vec<_> = target
        .rpc
        .iter()
        .map(|address| ConnectionArgs { rpc: vec![address.clone()], ..target.clone() })
        .collect();
    if targets.is_empty() {
        targets.push(target.clone());
    }
    let responses = join_all(targets.iter().map(ask)).await;
    // A replica before 0.8.0 reports no time of its checks.
    let can_test = |one: &GetOverviewResponse| one.quorum && one.checked_at_ms != 0;
    let tester = responses.iter().position(|response| response.as_ref().is_ok_and(can_test));
    let mut report = Report::of(&target.rpc, responses)?;
    if let Some(at) = tester {
        report.add_offer_paths(Box::pin(check_offer_paths(&targets[at])).await);
    }
    output::print(&output::render(as_json, &report.to_json(), &report.to_text()))?;
    report.outcome(is_strict)
}

async fn ask(target: &ConnectionArgs) -> Result<GetOverviewResponse, Failure> {
    let client = Client::connect(target).await?;
    let response = client.console().get_overview(client.request(GetOverviewRequest::default())).await;
    response.map(tonic::Response::into_inner).map_err(|status| match Failure::of_read(status) {
        Failure::Unavailable(why) => Failure::Unavailable(format!("{}: {why}", client.address())),
        refusal => Failure::Refused(format!("{}: {refusal}", client.address())),
    })
}

/// Returns no paths if the cluster's version or feature level has no offers.
async fn check_offer_paths(target: &ConnectionArgs) -> Result<CheckOfferPathsResponse, Failure> {
    let check = async |api: &mut OfferApi, request| match api.check_offer_paths(request).await {
        Err(status) if matches!(status.code(), Code::Unimplemented | Code::FailedPrecondition) => {
            Ok(tonic::Response::new(CheckOfferPathsResponse::default()))
        }
        response => response,
    };
    Client::connect(target).await?.call(CallEffect::Reads, CheckOfferPathsRequest {}, check).await
}
