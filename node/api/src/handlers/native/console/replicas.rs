//! Handles the calls of the other replicas, and drains another replica.

use crate::handlers::alarms;
use crate::handlers::native::{certificates, credential_key, drain, refusals};
use crate::handlers::shared::context::Context;
use crate::handlers::shared::identifiers::payment_hash;
use crate::handlers::shared::replicas::call_one;
use crate::handlers::shared::view::bytes;
use mux_proto::mux::raft::v1::relay_request::Call;
use mux_proto::mux::raft::v1::{LinkReport, RelayResponse, ReportRequest, SettingFingerprint};
use mux_proto::mux::v1::{DrainRequest, DrainResponse};
use mux_raft::consensus::RelayHandler;
use mux_raft::types::ReplicaId;
use muxd_front_node::Outage;
use muxd_replica::definition::Fingerprints;
use muxd_replica::link::{LinkPhase, Links};
use muxd_replica::webhook::LatestFailures;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

/// The time for a drain: its default time limit and a margin.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(35);

pub(super) async fn drain(context: &Context, id: ReplicaId) -> Result<DrainResponse, Status> {
    let response = timeout(DRAIN_TIMEOUT, call_one(context, id, Call::Drain(DrainRequest::default()))).await;
    match response {
        Ok(Ok(response)) => Ok(response.drained.unwrap_or_default()),
        Ok(Err(status)) => Err(Status::new(status.code(), format!("replica {id}: {}", status.message()))),
        Err(_) => Err(Status::aborted(format!("outcome unknown: replica {id} did not respond in time"))),
    }
}

#[tonic::async_trait]
impl RelayHandler for Context {
    async fn handle(&self, source: ReplicaId, call: Call) -> Result<RelayResponse, Status> {
        let mut response = RelayResponse::default();
        match call {
            Call::Report(request) if request.timeline_only => {
                response.timeline = self.cluster_events.lock().report();
            }
            Call::Report(request) if request.joined_macaroons => {
                response.joined_macaroons =
                    self.joined.get().map(|joined| joined.store.all()).unwrap_or_default();
            }
            Call::Report(ReportRequest { latest_refusals: limit @ 1.., .. }) => {
                response.htlc_refusals = refusals::own(self, |history| history.latest(limit as usize));
            }
            Call::Report(request) if request.credential_key => {
                response.credential_key = Some(credential_key::report(self).await);
            }
            Call::Report(ReportRequest { test_webhook: Some(id), .. }) => {
                response.webhook_attempt = Some(Box::pin(self.test_webhook_here(id)).await?);
            }
            Call::Report(request) => {
                self.note_backup(request.last_backup_ms);
                response.last_backup_ms = self.last_backup_ms();
                // A replica that has moved can call before the others have its new address.
                if request.stopping || !request.lacks_quorum {
                    self.alarm_history.lock().heard(source, request.stopping, self.wiring.clock.monotonic());
                }
                alarms::add_own_findings(self, &mut response);
                response.applied_index = Some(self.read_cluster(|state| state.applied().index));
                response.links = link_reports(self);
                let Fingerprints { log, values } =
                    self.read_cluster(|state| self.definition.fingerprints(state));
                let settings =
                    values.into_iter().map(|(key, fingerprint)| SettingFingerprint { key, fingerprint });
                (response.settings, response.log_fingerprint) = (settings.collect(), log);
            }
            Call::RefusalsOf(hash) => refusals::report(self, &payment_hash(&hash)?, &mut response),
            Call::WebhookFailures(_) => {
                response.webhook_failures =
                    self.webhook_failures.get().map(LatestFailures::all).unwrap_or_default();
            }
            Call::GetCertificates(request) => {
                response.certificates = Some(certificates::report(self, request).await?);
            }
            Call::InstallCertificates(request) => certificates::install(self, request).await?,
            Call::Drain(request) => {
                tracing::info!(source, "an operator requested a drain through the console");
                response.drained = Some(drain::drain(self, request).await?.into_inner());
            }
        }
        Ok(response)
    }
}

fn link_reports(context: &Context) -> Vec<LinkReport> {
    let views = context.running_links.get().map(Links::views).unwrap_or_default();
    let fronts = context.running_links.get().map(Links::front_nodes).unwrap_or_default();
    let reports = (context.links)().into_iter().map(|link| {
        let view = views.iter().find(|view| view.node == link.node);
        let outage = view.and_then(|view| view.outage);
        let has_proxy = match view.and_then(|view| view.client.as_ref()) {
            Some(client) => client.is_shared(),
            None => fronts.iter().any(|front| front.node == link.node && context.wiring.met.has_proxy(front)),
        };
        LinkReport {
            front_node: bytes(&link.node.0),
            holds_stream: matches!(link.phase, LinkPhase::Joining | LinkPhase::Up | LinkPhase::Degraded),
            is_standby: link.phase == LinkPhase::Standby,
            has_proxy,
            last_error: link.last_error.unwrap_or_default(),
            is_unreachable: outage == Some(Outage::Endpoint),
            is_node_down: outage == Some(Outage::Node),
            is_changing: view.is_some_and(|view| view.is_changing),
        }
    });
    reports.collect()
}
