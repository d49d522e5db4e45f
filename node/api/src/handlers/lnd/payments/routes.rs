//! `QueryRoutes`, from a paying node's fee estimate.
//!
//! The route has totals but no hops. Hops would reveal the channels that all applications share, and the cluster does not
//! pay along a given route.

use super::Call;
use super::estimate::{Query, RouteLimits, ask_paying_nodes};
use super::legacy::{NO_PATH, fee_limit};
use crate::handlers::shared::payments::order::amount;
use crate::handlers::shared::view::best_tip;
use mux_proto::lnrpc::{
    PayReq, PaymentFailureReason as Reason, QueryRoutesRequest, QueryRoutesResponse, Route,
};
use mux_raft::types::{Msat, NodePubkey};
use tonic::Status;

pub(in crate::handlers::lnd) async fn query_routes(
    call: Call,
    request: QueryRoutesRequest,
) -> Result<QueryRoutesResponse, Status> {
    if let Some(field) = unsupported_field(&request, &call.context.keys.node_pubkey().to_string()) {
        return Err(Status::unimplemented(format!(
            "the cluster cannot restrict a route by {field}: leave it out"
        )));
    }
    if request.blinded_payment_paths.is_empty() && request.pub_key.parse::<NodePubkey>().is_err() {
        return Err(Status::unknown("pub_key must be a node's public key: 66 hexadecimal digits"));
    }
    let num_msat = amount(request.amt, request.amt_msat)?.0.cast_signed();
    if num_msat == 0 {
        return Err(Status::unknown("amount must be greater than 0"));
    }
    let height = call.context.read_cluster(best_tip).map_or(0, |tip| tip.height);
    let limits = RouteLimits {
        fee_max: Msat(
            fee_limit(request.fee_limit.and_then(|limit| limit.limit), num_msat).max(0).unsigned_abs(),
        ),
        time_lock_max: match request.cltv_limit {
            0 => i64::MAX,
            blocks => i64::from(height) + i64::from(blocks),
        },
    };
    let terms = PayReq {
        destination: request.pub_key,
        num_msat,
        cltv_expiry: request.final_cltv_delta.max(0).into(),
        route_hints: request.route_hints,
        blinded_paths: request.blinded_payment_paths,
        ..PayReq::default()
    };
    let found = ask_paying_nodes(call, Query::Invoice(Box::new(terms)), limits).await?;
    match found.failure_reason() {
        Reason::FailureReasonNone => {}
        Reason::FailureReasonInsufficientBalance => {
            return Err(Status::unknown(
                "insufficient local balance: the amount exceeds the budget's limit per payment",
            ));
        }
        _ => return Err(Status::unknown(NO_PATH)),
    }
    let total_amt_msat = num_msat.saturating_add(found.routing_fee_msat);
    let route = Route {
        total_time_lock: u32::try_from(found.time_lock_delay).unwrap_or(u32::MAX),
        total_fees: found.routing_fee_msat / 1_000,
        total_fees_msat: found.routing_fee_msat,
        total_amt: total_amt_msat / 1_000,
        total_amt_msat,
        ..Route::default()
    };
    Ok(QueryRoutesResponse { routes: vec![route], ..QueryRoutesResponse::default() })
}

/// Returns the name of a restriction that an estimate cannot apply. Ignoring it would give the fee of a forbidden route.
fn unsupported_field(request: &QueryRoutesRequest, own_key: &str) -> Option<&'static str> {
    let source = &request.source_pub_key;
    let fields = [
        ("ignored_nodes", !request.ignored_nodes.is_empty()),
        ("ignored_edges", !request.ignored_edges.is_empty()),
        ("ignored_pairs", !request.ignored_pairs.is_empty()),
        ("outgoing_chan_id", request.outgoing_chan_id != 0),
        ("outgoing_chan_ids", !request.outgoing_chan_ids.is_empty()),
        ("last_hop_pubkey", !request.last_hop_pubkey.is_empty()),
        ("source_pub_key", !source.is_empty() && !source.eq_ignore_ascii_case(own_key)),
    ];
    fields.into_iter().find_map(|(name, is_set)| is_set.then_some(name))
}
