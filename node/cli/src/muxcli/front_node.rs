//! `muxcli front-node …`.

mod join;

use super::args::{AddFrontNodeArgs, FrontNodeCommand};
use super::connect::{Client, SendingApi};
use super::disable_wait::wait;
use super::failover::CallEffect;
use super::failure::Failure;
use super::htlc::pubkey;
use super::output::{health, json, node_name, note, render, short, table};
use mux_proto::mux::v1::{
    AddFrontNodeRequest, FrontNodeEndpoint, FrontNodeInfo, FrontNodeMode, GetSendingStatusRequest,
    GetStatusRequest, ListFrontNodesRequest, RemoveFrontNodeRequest, SetFrontNodeModeRequest,
};
use mux_raft::text_file;
use mux_raft::types::Msat;
use muxd_common::input::mask;
use muxd_common::input::shown::line;
use muxd_front_node::ENDPOINT_WARNING;
use muxd_lightning::invoice::{FEE_REMEDY, excessive_fee_warning};
use serde_json::{Value, json as value};
use std::path::Path;
use tonic::Code;

/// Footnote of the front node table. Each replica knows only the state of its own links.
const LINK_FOOTNOTE: &str = "\nLOCAL LINK is the link state on the replica that you queried. Another replica can take over a link if it reports \
                         \"standby\".\n";

pub(super) async fn run(
    client: &mut Client,
    command: FrontNodeCommand,
    as_json: bool,
) -> Result<String, Failure> {
    match command {
        FrontNodeCommand::List => list(client, as_json).await,
        FrontNodeCommand::Join(args) => join::join(client, args, as_json).await,
        FrontNodeCommand::Sending { node, enabled } => {
            join::set_sending(client, &node, enabled, as_json).await
        }
        FrontNodeCommand::Add(args) => add(client, *args, as_json).await,
        FrontNodeCommand::Disable { node, wait: false } => {
            let node = set_mode(client, &node, FrontNodeMode::Disabled).await?;
            let text = format!(
                "front node {} is disabled: new invoices have no route hint for it\n",
                line(&node.alias)
            );
            Ok(if as_json { json(&to_json(&node)) } else { text })
        }
        FrontNodeCommand::Disable { node, wait: true } => disable_and_wait(client, &node, as_json).await,
        FrontNodeCommand::Enable { node } => {
            let node = set_mode(client, &node, FrontNodeMode::Active).await?;
            Ok(render(as_json, &to_json(&node), &format!("front node {} is enabled\n", line(&node.alias))))
        }
        FrontNodeCommand::Remove { node, force } => remove(client, &node, force, as_json).await,
    }
}

async fn list(client: &mut Client, as_json: bool) -> Result<String, Failure> {
    let request = client.request(ListFrontNodesRequest {});
    let mut answer = client.cluster().list_front_nodes(request).await.map_err(Failure::of_read)?.into_inner();
    let quorum = check_quorum(client).await?;
    let is_stale = quorum == Some(false);
    for node in &mut answer.front_nodes {
        node.healthy &= !is_stale;
    }
    Ok(if as_json {
        let nodes: Vec<Value> = answer.front_nodes.iter().map(to_json).collect();
        json(&value!({ "front_nodes": nodes, "quorum": quorum }))
    } else if answer.front_nodes.is_empty() {
        "No front node is registered.\n".to_owned()
    } else {
        to_table(&answer.front_nodes, is_stale)
    })
}

/// Returns whether the queried replica has a quorum, or `None` if the macaroon may not ask. Warns unless it has one.
async fn check_quorum(client: &Client) -> Result<Option<bool>, Failure> {
    let request = client.request(GetStatusRequest {});
    let has_quorum = match client.cluster().get_status(request).await {
        Ok(status) => status.into_inner().quorum,
        // A macaroon may permit the list but not the status.
        Err(status) if status.code() == Code::PermissionDenied => {
            note("warning: this macaroon cannot check the replica's quorum, so the list may be stale");
            return Ok(None);
        }
        Err(status) => return Err(Failure::of_read(status)),
    };
    if !has_quorum {
        note(
            "warning: the front nodes' health is unknown, because this replica has no quorum: see `muxcli status`",
        );
    }
    Ok(Some(has_quorum))
}

async fn add(client: &mut Client, args: AddFrontNodeArgs, as_json: bool) -> Result<String, Failure> {
    if mask::is_secret(&args.lnd_macaroon) {
        let wrong = "--lnd-macaroon: expected a path, but got a macaroon: save it in a file on every replica, readable only by muxd, and \
                     pass the path";
        return Err(Failure::Usage(wrong.into()));
    }
    let certs = args.lnd_cert.iter().map(|path| read(path)).collect::<Result<Vec<_>, _>>()?;
    if certs.len() != 1 && certs.len() != args.endpoint.len() {
        let wrong = "--lnd-cert: pass one certificate for all endpoints, or one per endpoint";
        return Err(Failure::Usage(wrong.into()));
    }
    let certs = certs.iter().cycle();
    let endpoints = args.endpoint.into_iter().zip(certs);
    let request = AddFrontNodeRequest {
        pub_key: args.pubkey.0.to_vec().into(),
        alias: args.alias,
        endpoints: endpoints
            .map(|(address, tls_cert)| FrontNodeEndpoint { address, tls_cert: tls_cert.clone() })
            .collect(),
        macaroon_path: args.lnd_macaroon,
        zone: args.zone,
        fee_base_msat: args.fee_base_msat,
        fee_ppm: args.fee_ppm,
        cltv_delta: args.cltv_delta.into(),
        no_check: args.no_check,
    };
    let plain = client.request(request.clone());
    let mut answer = client.cluster().add_front_node(plain).await;
    if answer.as_ref().is_err_and(|status| status.code() == Code::PermissionDenied) {
        let privileged = client.budget_admin_request(request)?;
        match client.definitions().add_front_node_as_budget_admin(privileged).await {
            Err(status) if status.code() == Code::PermissionDenied => {}
            second => answer = second,
        }
    }
    let (headers, answer, _) = answer.map_err(Failure::of_write)?.into_parts();
    for warning in headers.get_all_bin(ENDPOINT_WARNING).iter().filter_map(|value| value.to_bytes().ok()) {
        note(&format!("warning: {}", line(&String::from_utf8_lossy(&warning))));
    }
    let node = answer.front_node.unwrap_or_default();
    warn_of_fee(&node);
    let alias = line(&node.alias);
    Ok(if as_json { json(&to_json(&node)) } else { format!("front node {alias} was added\n") })
}

fn warn_of_fee(node: &FrontNodeInfo) {
    if let Some(wrong) = excessive_fee_warning(node.fee_base_msat, node.fee_ppm, Msat(0)) {
        note(&format!("warning: {wrong}: {FEE_REMEDY}"));
    }
}

async fn set_mode(client: &mut Client, node: &str, mode: FrontNodeMode) -> Result<FrontNodeInfo, Failure> {
    let pub_key = pubkey(client, node).await?.0.to_vec().into();
    let request = client.request(SetFrontNodeModeRequest { pub_key, mode: mode.into() });
    let answer = client.cluster().set_front_node_mode(request).await.map_err(Failure::of_write)?.into_inner();
    let front = answer.front_node.unwrap_or_default();
    if front.disabled && !front.offer_warning.is_empty() {
        note(&format!(
            "warning: the node still carries requests for offers until it stops, and {}",
            line(&front.offer_warning)
        ));
    }
    Ok(front)
}

/// Disables a front node and waits until it holds no HTLCs for the cluster.
async fn disable_and_wait(client: &mut Client, node: &str, as_json: bool) -> Result<String, Failure> {
    let pubkey = pubkey(client, node).await?;
    let front = set_mode(client, node, FrontNodeMode::Disabled).await?;
    let alias = line(&front.alias).into_owned();
    let others = client.cluster().list_front_nodes(client.request(ListFrontNodesRequest {})).await;
    let others = others.map_err(Failure::of_read)?.into_inner().front_nodes;
    if others.iter().all(|other| other.disabled) {
        note("warning: no front node is enabled, so invoices cannot be created until you enable one");
    }
    // A macaroon may permit the rest of the command, but not this call.
    let sending =
        client.call(CallEffect::Reads, GetSendingStatusRequest {}, SendingApi::get_sending_status).await;
    let payers = sending.map(|status| status.nodes).unwrap_or_default();
    if !payers.is_empty() && payers.iter().all(|payer| payer.disabled) {
        note(
            "no paying node is enabled: each new outgoing payment waits within its timeout (60 s by default) until you enable \
             one. Below feature level 15, it fails at once",
        );
    }
    let open = wait(client, &pubkey, &alias).await?;
    if as_json {
        let mut shown = to_json(&FrontNodeInfo { unresolved_htlcs: 0, ..front });
        shown["open_invoices"] = open.into();
        return Ok(json(&shown));
    }
    let older = match open {
        0 => String::new(),
        open => format!(
            "Up to {open} open invoices still have a route hint for this node, so payments can arrive through it until they expire.\n"
        ),
    };
    Ok(format!(
        "front node {alias} is disabled and holds no HTLCs: restart it now, then run `muxcli front-node enable {alias}`\n\
         {older}"
    ))
}

async fn remove(client: &mut Client, node: &str, force: bool, as_json: bool) -> Result<String, Failure> {
    let key = pubkey(client, node).await?.0;
    // A macaroon may permit the removal but not the list.
    let listed = client.cluster().list_front_nodes(client.request(ListFrontNodesRequest {})).await;
    let listed = listed.map(|listed| listed.into_inner().front_nodes).unwrap_or_default();
    let request = client.request(RemoveFrontNodeRequest { pub_key: key.to_vec().into(), force });
    let answer = client.cluster().remove_front_node(request).await.map_err(Failure::of_write)?.into_inner();
    if let Some(front) =
        listed.iter().find(|front| front.pub_key[..] == key && !front.offer_warning.is_empty())
    {
        note(&format!(
            "warning: {}; to keep their paths, add the node again and only disable it",
            line(&front.offer_warning)
        ));
    }
    let open = answer.open_invoices;
    Ok(if as_json {
        json(&value!({ "removed": true, "open_invoices": open }))
    } else if open == 0 {
        format!("front node {node} was removed\n")
    } else {
        format!(
            "front node {node} was removed; up to {open} open invoices have a route hint for it and can no longer be paid through it\n"
        )
    })
}

fn read(path: &Path) -> Result<String, Failure> {
    let wrong = |why: String| Failure::Usage(format!("--lnd-cert {}: {why}", path.display()));
    let file = std::fs::read(path).map_err(|error| wrong(error.to_string()))?;
    let text = text_file::text(&file).map_err(|error| wrong(error.to_string()))?;
    Ok(text.into_owned())
}

fn to_table(nodes: &[FrontNodeInfo], is_stale: bool) -> String {
    let header =
        ["FRONT NODE", "PUBKEY", "HEALTHY", "REPLICA", "UNRESOLVED", "DEFINED IN", "ENDPOINTS", "LOCAL LINK"];
    table(&header, nodes.iter().map(|node| row(node, is_stale))) + LINK_FOOTNOTE
}

fn row(node: &FrontNodeInfo, is_stale: bool) -> Vec<String> {
    let endpoints: Vec<&str> = node.endpoints.iter().map(|endpoint| endpoint.address.as_str()).collect();
    let source = match (node.from_configuration, endpoints.is_empty()) {
        (true, _) => "configuration",
        (false, false) => "log",
        (false, true) if node.left_configuration => "no replica",
        (false, true) if node.disabled => "-",
        (false, true) => "other replicas",
    };
    vec![
        node_name(&node.alias, &node.kind),
        short(&node.pub_key),
        health((!is_stale).then_some(node.healthy), node.disabled),
        if node.assigned_replica == 0 { "-".to_owned() } else { node.assigned_replica.to_string() },
        node.unresolved_htlcs.to_string(),
        source.to_owned(),
        if endpoints.is_empty() { "-".to_owned() } else { endpoints.join(",") },
        if node.link_state.is_empty() { "-".to_owned() } else { node.link_state.clone() },
    ]
}

fn to_json(node: &FrontNodeInfo) -> Value {
    value!({
        "pub_key": hex::encode(&node.pub_key),
        "alias": node.alias,
        "kind": node.kind,
        "disabled": node.disabled,
        "healthy": node.healthy,
        "from_configuration": node.from_configuration,
        "endpoints": node.endpoints.iter().map(|endpoint| endpoint.address.clone()).collect::<Vec<_>>(),
        "macaroon_path": node.macaroon_path,
        "zone": node.zone,
        "scid": node.scid,
        "fee_base_msat": node.fee_base_msat,
        "fee_ppm": node.fee_ppm,
        "cltv_delta": node.cltv_delta,
        "assigned_replica": node.assigned_replica,
        "unresolved_htlcs": node.unresolved_htlcs,
        "link_state": node.link_state,
    })
}
