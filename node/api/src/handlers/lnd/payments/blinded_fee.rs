//! Estimates the fee of an invoice with blinded paths. LND itself would probe the invoice's signer, which is no node.

use mux_proto::lndapi::lnrpc::{PayReq, PaymentFailureReason};
use mux_proto::lndapi::routerrpc::{RouteFeeRequest, RouteFeeResponse};
use mux_raft::types::NodePubkey;
use muxd_front_node::is_no_route;
use tonic::Status;

/// The most route searches for one estimate at one node.
const PATHS_MAX: usize = 8;

/// Adds each path's fee to that of the route to its first node, which `find` estimates at `payer`. Returns the highest
/// sum, because applications use it as their fee limit, and the cheaper paths may fail.
pub(super) async fn estimate<F: Future<Output = Result<RouteFeeResponse, Status>>>(
    invoice: &PayReq,
    payer: NodePubkey,
    find: impl Fn(RouteFeeRequest) -> F,
) -> Result<RouteFeeResponse, Status> {
    let failure_reason = PaymentFailureReason::FailureReasonNoRoute.into();
    let mut highest = RouteFeeResponse { failure_reason, ..Default::default() };
    for terms in invoice.blinded_paths.iter().take(PATHS_MAX) {
        let Some(path) = &terms.blinded_path else { continue };
        // LND pays no fee for a path of one hop.
        let fee_msat = if path.blinded_hops.len() == 1 {
            0
        } else {
            i128::from(terms.base_fee_msat)
                + i128::from(invoice.num_msat) * i128::from(terms.proportional_fee_rate) / 1_000_000
        };
        let Ok(total_msat) = i64::try_from(i128::from(invoice.num_msat) + fee_msat) else { continue };
        if path.introduction_node[..] == payer.0 {
            continue;
        }
        let (dest, amt_sat) = (path.introduction_node.clone(), total_msat.saturating_add(999) / 1_000);
        let found = match find(RouteFeeRequest { dest, amt_sat, ..Default::default() }).await {
            Err(status) if is_no_route(&status) => continue,
            found => found?,
        };
        let fee_msat = found.routing_fee_msat.saturating_add(total_msat - invoice.num_msat);
        let time_lock = found.time_lock_delay.saturating_add(terms.total_cltv_delta.into());
        highest = RouteFeeResponse {
            routing_fee_msat: highest.routing_fee_msat.max(fee_msat),
            time_lock_delay: highest.time_lock_delay.max(time_lock),
            failure_reason: PaymentFailureReason::FailureReasonNone.into(),
        };
    }
    Ok(highest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::lndapi::lnrpc::{BlindedHop, BlindedPath, BlindedPaymentPath};

    const PAYER: u8 = 1;
    const UNREACHABLE: u8 = 2;

    fn path(first: u8, hops: usize, proportional_fee_rate: u32) -> BlindedPaymentPath {
        let (introduction_node, blinded_hops) = (vec![first; 33].into(), vec![BlindedHop::default(); hops]);
        BlindedPaymentPath {
            blinded_path: Some(BlindedPath { introduction_node, blinded_hops, ..Default::default() }),
            base_fee_msat: 5,
            proportional_fee_rate,
            total_cltv_delta: 40,
            ..Default::default()
        }
    }

    async fn find(request: RouteFeeRequest) -> Result<RouteFeeResponse, Status> {
        if request.dest[0] == UNREACHABLE {
            return Err(Status::unknown("unable to find a path to destination"));
        }
        Ok(RouteFeeResponse { routing_fee_msat: 1_000, time_lock_delay: 800, ..Default::default() })
    }

    #[tokio::test]
    async fn the_estimate_covers_every_path_that_the_node_can_use() {
        for (num_msat, blinded_paths, expected) in [
            (
                1_000_000,
                vec![path(UNREACHABLE, 2, 900), path(3, 2, 200), path(4, 2, 100)],
                Some((1_205, 840)),
            ),
            (1_000_000, vec![path(3, 1, 200)], Some((1_000, 840))),
            (1_000_000, vec![path(PAYER, 2, 0), path(UNREACHABLE, 2, 0)], None),
            (i64::MAX / 10, vec![path(3, 2, u32::MAX)], None),
        ] {
            let invoice = PayReq { num_msat, blinded_paths, ..PayReq::default() };
            let found = estimate(&invoice, NodePubkey([PAYER; 33]), find).await.unwrap();
            let has_route = found.failure_reason() == PaymentFailureReason::FailureReasonNone;
            assert_eq!(has_route.then_some((found.routing_fee_msat, found.time_lock_delay)), expected);
        }
    }
}
