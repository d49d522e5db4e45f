//! Reads and updates the cluster settings, which are stored in the Raft log.

use super::audit_detail::AuditDetail as _;
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline, fresh_request};
use crate::handlers::shared::error::ApiError;
use mux_proto::mux::v1 as proto;
use mux_raft::machine::model::Settings;
use mux_raft::machine::receiving::internal::InternalCommand;
use mux_raft::machine::{Command, State};
use tonic::{Request, Response};

pub(super) async fn update_settings(
    context: &Context,
    request: Request<proto::UpdateSettingsRequest>,
) -> RpcResult<proto::UpdateSettingsResponse> {
    let deadline = deadline(request.metadata());
    let Some(changes) = request.into_inner().settings else {
        return Err(ApiError::Invalid("the request contains no settings".into()).into());
    };
    context.consensus.read_barrier().await.map_err(ApiError::from)?;
    let current = context.read_cluster(|state| state.cluster.settings().clone());
    let settings = changed(current.clone(), &changes)?;
    // Propose this setting only if it changed. A client may send back the unchanged value, and that must succeed even
    // if the cluster's feature level does not support the command yet.
    if let Some(enabled) = changes.lnd_settled_at_decision
        && enabled != context.read_cluster(|state| state.receiving.settled_at_decision())
    {
        context.submit(Command::SetSettledAtDecision { enabled }, fresh_request(), deadline).await?;
        tracing::info!(enabled, "changed the setting lnd_settled_at_decision");
    }
    if let Some(enabled) = changes.internal_payments
        && enabled != context.read_cluster(|state| state.receiving.pays_internally())
    {
        context.submit(InternalCommand::SetEnabled(enabled).into(), fresh_request(), deadline).await?;
        tracing::info!(enabled, "changed the setting internal_payments");
    }
    if settings != current || changes.keep_finished_ms.is_none() {
        let configure =
            |state: &State| changed(state.cluster.settings().clone(), &changes).map(Command::Configure);
        context.submit_derived(configure, deadline).await?;
        tracing::info!(settings = to_proto(&settings).detail(), "changed the cluster settings");
    }
    if let Some(keep_ms) = changes.keep_finished_ms {
        let keep_finished_ms = (keep_ms > 0).then_some(keep_ms);
        context.submit(Command::SetRetention { keep_finished_ms }, fresh_request(), deadline).await?;
        tracing::info!(
            keep_finished_ms,
            forever = keep_ms == 0,
            "changed the retention period for finished invoices"
        );
    }
    Ok(Response::new(proto::UpdateSettingsResponse { settings: Some(context.read_cluster(view)) }))
}

pub(super) fn view(state: &State) -> proto::Settings {
    proto::Settings {
        keep_finished_ms: Some(state.books.keep_finished_ms().unwrap_or(0)),
        lnd_settled_at_decision: Some(state.receiving.settled_at_decision()),
        internal_payments: Some(state.receiving.pays_internally()),
        ..to_proto(state.cluster.settings())
    }
}

fn to_proto(settings: &Settings) -> proto::Settings {
    proto::Settings {
        auto_settle: Some(settings.auto_settle),
        margin_blocks: Some(settings.margin_blocks),
        mpp_timeout_ms: Some(settings.mpp_timeout_ms),
        accept_timeout_ms: Some(settings.accept_timeout_ms),
        max_parts_per_set: Some(settings.parts_per_set_max),
        max_held_per_channel: Some(settings.held_per_channel_max),
        ..Default::default()
    }
}

fn changed(current: Settings, changes: &proto::Settings) -> Result<Settings, ApiError> {
    let settings = Settings {
        auto_settle: changes.auto_settle.unwrap_or(current.auto_settle),
        margin_blocks: changes.margin_blocks.unwrap_or(current.margin_blocks),
        mpp_timeout_ms: changes.mpp_timeout_ms.unwrap_or(current.mpp_timeout_ms),
        accept_timeout_ms: changes.accept_timeout_ms.unwrap_or(current.accept_timeout_ms),
        parts_per_set_max: changes.max_parts_per_set.unwrap_or(current.parts_per_set_max),
        held_per_channel_max: changes.max_held_per_channel.unwrap_or(current.held_per_channel_max),
    };
    let sound = (1..=144).contains(&settings.margin_blocks)
        && (1_000..=600_000).contains(&settings.mpp_timeout_ms)
        && (1_000..=86_400_000).contains(&settings.accept_timeout_ms)
        && (1..=483).contains(&settings.parts_per_set_max)
        // 483 is the maximum number of HTLCs per channel and direction (BOLT 2).
        && (1..=483).contains(&settings.held_per_channel_max);
    if sound {
        return Ok(settings);
    }
    Err(ApiError::Invalid(
        "a setting is out of range; allowed values: margin_blocks 1 to 144, mpp_timeout_ms 1000 to 600000, accept_timeout_ms 1000 to \
         86400000, max_parts_per_set and max_held_per_channel 1 to 483"
            .into(),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_update_leaves_omitted_settings_unchanged() {
        let current = Settings::default();
        let none = proto::Settings::default();
        assert_eq!(changed(current.clone(), &none), Ok(current.clone()));
        let one = proto::Settings { auto_settle: Some(false), ..none };
        assert_eq!(changed(current.clone(), &one), Ok(Settings { auto_settle: false, ..current }));
    }

    #[test]
    fn an_update_with_a_setting_out_of_range_is_refused() {
        let none = proto::Settings::default();
        for wrong in [
            proto::Settings { margin_blocks: Some(0), ..none },
            proto::Settings { mpp_timeout_ms: Some(0), ..none },
            proto::Settings { accept_timeout_ms: Some(1), ..none },
            proto::Settings { max_parts_per_set: Some(0), ..none },
            proto::Settings { max_held_per_channel: Some(484), ..none },
        ] {
            assert!(changed(Settings::default(), &wrong).is_err(), "{wrong:?}");
        }
    }
}
