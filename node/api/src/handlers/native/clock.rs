//! `mux.v1.ClockService`.

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline};
use crate::handlers::shared::error::ApiError;
use anyhow::anyhow;
use mux_proto::mux::v1::clock_service_server::ClockService;
use mux_proto::mux::v1::{ConfirmTimeRequest, ConfirmTimeResponse};
use mux_raft::clock::OutsideTime;
use mux_raft::machine::cluster::clock::{ClockCommand, SMALL_ERROR_MS};
use mux_raft::machine::{Command, State};
use muxd_access::audit;
use muxd_common::time::format_ms;
use std::sync::Arc;
use tonic::{Request, Response};

/// The implementation of `mux.v1.ClockService`.
#[derive(Clone)]
pub(crate) struct ClockApi(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl ClockService for ClockApi {
    async fn confirm_time(&self, request: Request<ConfirmTimeRequest>) -> RpcResult<ConfirmTimeResponse> {
        audit::describe(&request, |ask| format!("time={} force={}", format_ms(ask.now_ms), ask.force));
        let (context, deadline) = (&self.0, deadline(request.metadata()));
        context.consensus.read_barrier().await.map_err(ApiError::from)?;
        let (former_ms, has_front_nodes) =
            context.read_cluster(|state| (state.date_ms(), state.cluster.front_nodes().next().is_some()));
        let date_ms = context.wiring.clock.wall_ms();
        let clocks = context.clocks.get().filter(|_| has_front_nodes);
        let outside = clocks.map_or_else(|| OutsideTime::exactly(date_ms), |clocks| clocks.outside());
        check(request.get_ref(), former_ms, date_ms, outside)
            .map_err(|error| ApiError::Precondition(format!("{error:#}")))?;
        if former_ms.abs_diff(date_ms) <= SMALL_ERROR_MS {
            return Ok(Response::new(ConfirmTimeResponse { former_ms, now_ms: former_ms }));
        }
        context.submit(Command::Clock(ClockCommand::Confirm { date_ms }), None, deadline).await?;
        let now_ms = context.read_cluster(State::date_ms);
        tracing::warn!(
            from = format_ms(former_ms),
            to = format_ms(now_ms),
            "an operator set the cluster's time"
        );
        Ok(Response::new(ConfirmTimeResponse { former_ms, now_ms }))
    }
}

/// Checks that this replica's clock may become the cluster's time. Nothing overrides the checks of an earlier date,
/// because a wrong one would add payments to a closed period.
fn check(
    request: &ConfirmTimeRequest,
    cluster_ms: u64,
    wall_ms: u64,
    outside: OutsideTime,
) -> anyhow::Result<()> {
    let goes_back = cluster_ms > wall_ms.saturating_add(SMALL_ERROR_MS);
    let objection = if request.force && !goes_back {
        return Ok(());
    } else if outside.contradicts(wall_ms) {
        format!("the front nodes' clocks show {}", format_ms(outside.earliest_ms))
    } else if request.now_ms.abs_diff(wall_ms) > 2 * SMALL_ERROR_MS {
        format!("the caller's clock shows {}", format_ms(request.now_ms))
    } else if goes_back && !outside.confirms(wall_ms) {
        "the front nodes are unreachable or disagree, so they cannot confirm it".to_owned()
    } else {
        return Ok(());
    };
    let force =
        if goes_back { "" } else { ". --force steps forward anyway, which expires invoices for good" };
    Err(anyhow!(
        "this replica's clock shows {}, but {objection}: correct the wrong clocks, and try again{force}",
        format_ms(wall_ms)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operator_can_force_only_a_step_forward() {
        const NOW: u64 = 1_800_000_000_000;
        const FAST: u64 = NOW + 3_600_000;
        const SLOW: u64 = NOW - 3_600_000;
        let (right, unknown) = (OutsideTime::exactly(NOW), OutsideTime::UNKNOWN);
        for (caller_ms, cluster_ms, wall_ms, outside, expected) in [
            (NOW, SLOW, NOW, unknown, [true, true]),
            (NOW, NOW, FAST, unknown, [false, true]),
            (FAST, NOW, FAST, right, [false, true]),
            (NOW, FAST, NOW, right, [true, true]),
            (NOW, FAST, NOW, unknown, [false, false]),
            (SLOW, NOW, SLOW, right, [false, false]),
        ] {
            let request = |force| ConfirmTimeRequest { now_ms: caller_ms, force };
            let allowed =
                [false, true].map(|force| check(&request(force), cluster_ms, wall_ms, outside).is_ok());
            assert_eq!(allowed, expected, "{caller_ms} {cluster_ms} {wall_ms} {outside:?}");
        }
    }
}
