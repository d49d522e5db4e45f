//! Shuts this replica down gracefully at an operator's request.

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, DrainOrder};
use crate::handlers::shared::error::ApiError;
use mux_proto::mux::v1 as proto;
use mux_raft::members::judge_drain;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::sync::oneshot;
use tonic::Response;
use tonic::metadata::MetadataValue;

/// The allowed range of drain timeouts, in seconds. A shorter timeout would leave no time to close the stores.
const TIMEOUT_SECS: RangeInclusive<u32> = 5..=3_600;

/// The drain timeout if the request has none, in seconds.
const TIMEOUT_SECS_DEFAULT: u32 = 30;

/// The header of a `Drain` response from a replica that has released its ports and its data directory.
pub const REPLICA_STOPPED: &str = "mux-replica-stopped";

/// Drains this replica like [`drain`], and responds only when another process can take its place.
pub(super) async fn drain_and_stop(
    context: &Context,
    request: proto::DrainRequest,
) -> RpcResult<proto::DrainResponse> {
    let mut response = drain(context, request).await?;
    if let Some(mut released) = context.released.get().cloned()
        && released.wait_for(|is_released| *is_released).await.is_ok()
    {
        response.metadata_mut().insert(REPLICA_STOPPED, MetadataValue::from_static("true"));
    }
    Ok(response)
}

/// Responds after the handover, while the Raft listener can still carry the response to another replica.
pub(super) async fn drain(
    context: &Context,
    request: proto::DrainRequest,
) -> RpcResult<proto::DrainResponse> {
    let seconds = if request.timeout_secs == 0 { TIMEOUT_SECS_DEFAULT } else { request.timeout_secs };
    if !TIMEOUT_SECS.contains(&seconds) {
        let (least, most) = (TIMEOUT_SECS.start(), TIMEOUT_SECS.end());
        return Err(ApiError::Invalid(format!("the drain timeout must be {least} to {most} seconds")).into());
    }
    let me = context.consensus.status().borrow().id;
    let warnings = match context.consensus.reserve_drain().await {
        Ok(members) => judge_drain(&members, me, request.force).map_err(ApiError::from)?,
        Err(error) if request.force => {
            vec![format!(
                "drained without checking that the cluster keeps its quorum: the leader did not respond ({error})"
            )]
        }
        Err(error) => {
            let text = format!(
                "could not check whether the cluster keeps its quorum without replica {me} ({error}); try again, or \
                 repeat with --force"
            );
            return Err(ApiError::Unavailable(text).into());
        }
    };
    let (report_to, report) = oneshot::channel();
    let order = DrainOrder { timeout: Duration::from_secs(seconds.into()), report: report_to };
    let taken = context.drains.get().is_some_and(|orders| orders.try_send(order).is_ok());
    let too_late = || ApiError::Unavailable(format!("replica {me} is already shutting down"));
    if !taken {
        return Err(too_late().into());
    }
    // An order that follows a signal or another drain stays in the queue.
    let report = tokio::select! {
        biased;
        report = report => report,
        () = context.stop.cancelled() => return Err(too_late().into()),
    };
    let report =
        report.map_err(|_| ApiError::Internal(format!("replica {me} stopped before the drain finished")))?;
    Ok(Response::new(proto::DrainResponse {
        replica_id: me,
        leader: report.leader.unwrap_or(0),
        not_done: report.not_done,
        warnings,
    }))
}
