//! `muxcli payment resolve`, `reconcile` and `exclusive`, which need the budget admin macaroon.

use super::args::ResolveArgs;
use super::confirm::confirm;
use super::history;
use super::view::{payment_json, payment_text};
use crate::muxcli::connect::{Client, SendingApi};
use crate::muxcli::failover::CallEffect;
use crate::muxcli::failure::Failure;
use crate::muxcli::output::{self, render};
use mux_proto::mux::v1::resolve_payment_request::Outcome;
use mux_proto::mux::v1::{
    GetSendingStatusRequest, PartlySettled, PayingNode, ReconcileNamedPayersRequest,
    ReconcilePaymentsRequest, ResolvePaymentRequest, SetExclusiveRequest,
};
use serde_json::json as value;
use std::time::Duration;
use tonic::{Code, Status};

/// Default timeout of a reconciliation or an adoption, which read every payment of a node. The replica limits each step.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Awaits a call that reads the nodes' payments, and reports how far it is.
async fn with_progress<T>(client: &Client, call: impl Future<Output = T>) -> T {
    let mut call = Box::pin(call);
    let report = async {
        loop {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            let request = client.request_within(GetSendingStatusRequest {}, PROGRESS_INTERVAL);
            let nodes =
                client.sending().get_sending_status(request).await.map(|status| status.into_inner().nodes);
            for node in nodes.iter().flatten().filter(|node| node.payments_read > 0) {
                output::note(&format!("muxcli: read {} payments of {}", node.payments_read, node.alias));
            }
        }
    };
    tokio::select! {
        biased;
        result = &mut call => result,
        never = Box::pin(report) => never,
    }
}

/// Replaces a permission error with one that names the required macaroon.
pub(in crate::muxcli) fn explain_denial(status: Status) -> Status {
    if status.code() != Code::PermissionDenied {
        return status;
    }
    Status::permission_denied(
        "this command needs the budget admin macaroon: create it with `muxd bake-budget-admin` on a replica's host, \
         and pass it as --macaroon",
    )
}

pub(super) async fn resolve(
    client: &mut Client,
    args: ResolveArgs,
    as_json: bool,
) -> Result<String, Failure> {
    let outcome = if let Some(preimage) = args.preimage {
        let preimage = preimage.get()?;
        if preimage.payment_hash() != args.hash {
            return Err(Failure::Usage(format!(
                "--preimage does not belong to the payment hash {}",
                args.hash
            )));
        }
        let preimage = preimage.0.to_vec().into();
        match args.settled {
            Some(settled) => Outcome::PartlySettled(PartlySettled { preimage, sent_msat: settled.0 }),
            None => Outcome::Preimage(preimage),
        }
    } else {
        if !args.yes {
            let details = format!(
                "{}\nThe application will refund this payment. If the payment succeeds anyway, you lose its amount.",
                payment_text(&history::get(client, &args.hash).await?)
            );
            confirm(&details, "Record it as failed?")?;
        }
        Outcome::Failed(true)
    };
    let request = ResolvePaymentRequest {
        hash: args.hash.0.to_vec().into(),
        outcome: Some(outcome),
        fee_msat: args.fee.map_or(0, |fee| fee.0),
    };
    // A repeated call could end a later payment of the same hash.
    let resolve =
        async |api: &mut SendingApi, request| api.resolve_payment(request).await.map_err(explain_denial);
    let payment = client.call(CallEffect::Once, request, resolve).await?;
    Ok(render(as_json, &payment_json(&payment), &payment_text(&payment)))
}

pub(in crate::muxcli) async fn reconcile(
    client: &mut Client,
    former_replicas_stopped: bool,
    payers: Vec<String>,
    as_json: bool,
) -> Result<String, Failure> {
    if !former_replicas_stopped {
        return Err(Failure::Usage(
            "a replica of the original cluster could pay an invoice a second time: stop all of them, or revoke their \
             paying macaroons in LND, and then pass --former-replicas-stopped"
                .into(),
        ));
    }
    client.become_budget_admin()?;
    output::note("muxcli: reconciling with the paying nodes, which takes about 90 seconds");
    let limit = client.timeout_or(RECONCILE_TIMEOUT);
    let response = if payers.is_empty() {
        let request = client.request_within(ReconcilePaymentsRequest { former_replicas_stopped }, limit);
        with_progress(client, client.sending().reconcile_payments(request)).await
    } else {
        let request = ReconcileNamedPayersRequest { former_replicas_stopped, payers };
        with_progress(
            client,
            client.definitions().reconcile_named_payers(client.request_within(request, limit)),
        )
        .await
    };
    let adopted = response.map_err(explain_denial).map_err(Failure::of_write)?.into_inner().adopted;
    let text =
        format!("the outgoing payments are reconciled; payments adopted from the front nodes: {adopted}\n");
    Ok(render(as_json, &value!({ "adopted": adopted }), &text))
}

pub(super) async fn set_exclusive(
    client: &mut Client,
    node: &str,
    exclusive: bool,
    as_json: bool,
) -> Result<String, Failure> {
    let nodes = super::status::get(client).await?.nodes;
    let is_named = |one: &&PayingNode| {
        one.alias == node.trim() || hex::encode(&one.pub_key).eq_ignore_ascii_case(node.trim())
    };
    let Some(PayingNode { pub_key, alias, .. }) = nodes.iter().find(is_named) else {
        return Err(Failure::Usage(format!(
            "{node:?} is not a paying node: `muxcli payment status` lists them"
        )));
    };
    let request = SetExclusiveRequest { pub_key: pub_key.clone(), exclusive };
    let request = client.request_within(request, client.timeout_or(RECONCILE_TIMEOUT));
    let response = with_progress(client, client.paying_nodes().set_exclusive(request)).await;
    let adopted = response.map_err(explain_denial).map_err(Failure::of_write)?.into_inner().adopted;
    let text = if exclusive {
        format!("lookups no longer need {alias}; payments adopted from it: {adopted}\n")
    } else {
        format!("lookups ask {alias} again\n")
    };
    Ok(render(as_json, &value!({ "exclusive": exclusive, "adopted": adopted }), &text))
}
