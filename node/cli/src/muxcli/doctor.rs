//! `muxcli doctor`: asks each listed replica for the results of the cluster's checks.

mod report;

use super::args::ConnectionArgs;
use super::connect::Client;
use super::failure::Failure;
use super::output;
use futures::future::join_all;
use mux_proto::mux::v1::{GetOverviewRequest, GetOverviewResponse};
use report::Report;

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
    let report = Report::of(&target.rpc, responses)?;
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
