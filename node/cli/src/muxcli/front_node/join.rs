//! `muxcli front-node join`.

use super::{to_json, warn_of_fee};
use crate::muxcli::args::JoinFrontNodeArgs;
use crate::muxcli::connect::Client;
use crate::muxcli::failure::Failure;
use crate::muxcli::output::{note, render};
use mux_proto::mux::v1::{FrontNodeEndpoint, JoinFrontNodeRequest};
use muxd_common::input::shown::line;
use muxd_front_node::join::JoinFile;

const SENDING_NOTE: &str = "note: this command does not install the file's paying macaroon. To pay through the node, copy the file to \
                            every replica, name it under [[join_files]] in muxd.toml, and do a rolling restart";

pub(super) async fn join(
    client: &mut Client,
    args: JoinFrontNodeArgs,
    as_json: bool,
) -> Result<String, Failure> {
    let file = JoinFile::read(&args.file).map_err(Failure::Usage)?;
    let endpoints = file.endpoints.into_iter();
    let request = client.request(JoinFrontNodeRequest {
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
    });
    let answer = client.joins().join_front_node(request).await.map_err(Failure::of_write)?.into_inner();
    let node = answer.front_node.unwrap_or_default();
    warn_of_fee(&node);
    let (unless, kept) = if node.from_configuration {
        (
            ", unless its configuration has a macaroon of its own",
            "; its address and certificate still come from the replicas' configuration",
        )
    } else {
        ("", "")
    };
    for id in &answer.unconfirmed_replicas {
        note(&format!(
            "warning: replica {id} has not confirmed the macaroon. It fetches it when it reaches another replica{unless}"
        ));
    }
    if file.paying_macaroon.is_some() {
        note(SENDING_NOTE);
    }
    let mut shown = to_json(&node);
    shown["renewed"] = answer.renewed.into();
    shown["unconfirmed_replicas"] = answer.unconfirmed_replicas.into();
    let outcome = if answer.renewed { "now uses the file's macaroon" } else { "was added" };
    Ok(render(as_json, &shown, &format!("front node {} {outcome}{kept}\n", line(&node.alias))))
}
