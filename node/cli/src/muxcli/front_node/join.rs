//! `muxcli front-node join` and `muxcli front-node sending`.

use super::{to_json, warn_of_fee};
use crate::muxcli::args::JoinFrontNodeArgs;
use crate::muxcli::connect::Client;
use crate::muxcli::failure::Failure;
use crate::muxcli::htlc::pubkey;
use crate::muxcli::output::{note, render, warn};
use crate::muxcli::sending::explain_denial;
use mux_proto::mux::v1::{
    FrontNodeEndpoint, JoinFrontNodeRequest, JoinFrontNodeResponse, JoinPayingNodeRequest, SetSendingRequest,
};
use muxd_common::input::shown::line;
use muxd_front_node::join::JoinFile;
use serde_json::json as value;
use tonic::{Code, Status};

const PAYING_MACAROON_UNUSED: &str = "the file's paying macaroon was not used. That needs --config or the macaroon from `muxd bake-budget-admin`";

pub(super) async fn join(
    client: &mut Client,
    args: JoinFrontNodeArgs,
    as_json: bool,
) -> Result<String, Failure> {
    let file = JoinFile::read(&args.file).map_err(Failure::usage)?;
    let endpoints = file.endpoints.into_iter();
    let request = JoinFrontNodeRequest {
        pub_key: file.pubkey.0.to_vec().into(),
        alias: file.alias,
        endpoints: endpoints
            .map(|one| FrontNodeEndpoint { address: one.address, tls_cert: one.tls_cert })
            .collect(),
        macaroon: file.macaroon.into(),
        zone: args.zone,
        fee_base_msat: args.fee_base_msat,
        fee_ppm: args.fee_ppm,
        cltv_delta: args.cltv_delta.map(u32::from),
    };
    let answer = send(client, request, file.paying_macaroon).await?;
    let node = answer.front_node.clone().unwrap_or_default();
    warn_of_fee(&node);
    let unless =
        if node.from_configuration { ", unless its configuration has a macaroon of its own" } else { "" };
    for id in &answer.unconfirmed_replicas {
        note(&format!(
            "warning: replica {id} has not confirmed the macaroon. It fetches it when it reaches another replica{unless}"
        ));
    }
    warn(&answer.warnings);
    let text = format!("front node {} {}\n", line(&node.alias), outcome(&answer, node.from_configuration));
    let mut shown = to_json(&node);
    shown["renewed"] = answer.renewed.into();
    shown["sending"] = answer.sending.into();
    shown["unconfirmed_replicas"] = answer.unconfirmed_replicas.into();
    Ok(render(as_json, &shown, &text))
}

/// Joins as the budget admin if the credential allows it, and otherwise without the paying macaroon.
async fn send(
    client: &Client,
    node: JoinFrontNodeRequest,
    paying_macaroon: Option<Vec<u8>>,
) -> Result<JoinFrontNodeResponse, Failure> {
    let has_paying = paying_macaroon.is_some();
    let privileged = client.budget_admin_request(JoinPayingNodeRequest {
        node: Some(node.clone()),
        paying_macaroon: paying_macaroon.unwrap_or_default().into(),
    })?;
    let is_denied = |status: &Status| status.code() == Code::PermissionDenied;
    if !has_paying {
        let mut answer = client.joins().join_front_node(client.request(node)).await;
        if answer.as_ref().is_err_and(is_denied) {
            let second = client.definitions().join_paying_node(privileged).await;
            if !second.as_ref().is_err_and(is_denied) {
                answer = second;
            }
        }
        return answer.map(tonic::Response::into_inner).map_err(Failure::of_write);
    }
    let privileged = client.definitions().join_paying_node(privileged).await;
    if !privileged.as_ref().is_err_and(is_denied) {
        return privileged.map(tonic::Response::into_inner).map_err(Failure::of_write);
    }
    let answer = client.joins().join_front_node(client.request(node)).await;
    let mut answer = answer.map_err(Failure::of_write)?.into_inner();
    answer.warnings.push(PAYING_MACAROON_UNUSED.into());
    Ok(answer)
}

fn outcome(answer: &JoinFrontNodeResponse, is_configured: bool) -> String {
    let change = match (answer.renewed, is_configured, answer.certificate_replaced) {
        (false, ..) => "was added",
        (true, false, _) => "now uses the file's address, certificate and macaroon",
        (true, true, true) => {
            "now uses the file's certificate and macaroon; its address still comes from the replicas' configuration"
        }
        (true, true, false) => {
            "now uses the file's macaroon; its address and certificate still come from the replicas' configuration"
        }
    };
    format!("{change}{}", if answer.sending { "; sending is on" } else { "" })
}

pub(super) async fn set_sending(
    client: &Client,
    node: &str,
    enabled: bool,
    as_json: bool,
) -> Result<String, Failure> {
    let pub_key = pubkey(client, node).await?.0.to_vec().into();
    let request = client.budget_admin_request(SetSendingRequest { pub_key, enabled })?;
    client.definitions().set_sending(request).await.map_err(explain_denial).map_err(Failure::of_write)?;
    let state = if enabled { "on" } else { "off; its payments in flight are still tracked" };
    Ok(render(
        as_json,
        &value!({ "sending": enabled }),
        &format!("sending through {} is {state}\n", line(node)),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outcome_of_a_join_says_what_still_comes_from_the_configuration_and_whether_the_node_pays() {
        for (is_configured, certificate_replaced, sending, end) in [
            (false, false, true, "certificate and macaroon; sending is on"),
            (true, true, false, "its address still comes from the replicas' configuration"),
            (true, false, false, "its address and certificate still come from the replicas' configuration"),
        ] {
            let answer =
                JoinFrontNodeResponse { renewed: true, certificate_replaced, sending, ..Default::default() };
            let text = outcome(&answer, is_configured);
            assert!(text.ends_with(end), "{text}");
        }
    }
}
