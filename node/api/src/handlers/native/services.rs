//! The tonic service implementations of `mux.v1`. Each method delegates to a handler in another module.

use super::audit_detail::AuditDetail as _;
use super::backup::{self, BackupStream};
use super::{cancel_invoice, drain, front_nodes, htlcs, invoices, members, settings, status, want_members};
use crate::handlers::shared::context::Context;
use crate::handlers::shared::events::{self, EventStream};
use crate::handlers::shared::{RpcResult, add_invoice, settle_invoice};
use mux_proto::mux::v1::cluster_service_server::ClusterService;
use mux_proto::mux::v1::invoice_service_server::InvoiceService;
use mux_proto::mux::v1::*;
use muxd_access::audit;
use std::sync::Arc;
use tonic::{Request, Response};

/// The implementation of `mux.v1.ClusterService`.
#[derive(Clone)]
pub struct Cluster(pub Arc<Context>);

/// The implementation of `mux.v1.InvoiceService`.
#[derive(Clone)]
pub struct Invoices(pub Arc<Context>);

#[tonic::async_trait]
impl ClusterService for Cluster {
    type SaveBackupStream = BackupStream;

    async fn save_backup(&self, request: Request<SaveBackupRequest>) -> RpcResult<BackupStream> {
        backup::save_backup(&self.0, request).await
    }

    async fn confirm_backup(
        &self,
        request: Request<ConfirmBackupRequest>,
    ) -> RpcResult<ConfirmBackupResponse> {
        super::verified_backup::confirm_backup(&self.0, request.get_ref()).await;
        Ok(Response::new(ConfirmBackupResponse {}))
    }

    async fn accept_restoration(
        &self,
        request: Request<AcceptRestorationRequest>,
    ) -> RpcResult<AcceptRestorationResponse> {
        if request.get_ref().lost_keys {
            audit::describe(&request, |_| "lost idempotency keys".into());
            return backup::accept_lost_keys(&self.0, request).await;
        }
        if request.get_ref().gaps {
            audit::describe(&request, |_| "the gaps".into());
            return super::backup::accept_gaps(&self.0, request).await;
        }
        backup::accept_restoration(&self.0, request).await
    }

    async fn get_status(&self, _: Request<GetStatusRequest>) -> RpcResult<GetStatusResponse> {
        Ok(status::get_status(&self.0))
    }

    async fn transfer_leader(
        &self,
        request: Request<TransferLeaderRequest>,
    ) -> RpcResult<TransferLeaderResponse> {
        audit::describe(&request, |transfer| format!("to replica {}", transfer.target));
        status::transfer_leader(&self.0, request.into_inner()).await
    }

    async fn found_cluster(&self, _: Request<FoundClusterRequest>) -> RpcResult<FoundClusterResponse> {
        members::found_cluster(&self.0).await
    }

    async fn list_members(&self, _: Request<ListMembersRequest>) -> RpcResult<ListMembersResponse> {
        members::list_members(&self.0).await
    }

    async fn add_member(&self, request: Request<AddMemberRequest>) -> RpcResult<AddMemberResponse> {
        audit::describe(&request, |add| format!("replica {} at {}", add.id, add.address));
        members::add_member(&self.0, request).await
    }

    async fn promote_member(
        &self,
        request: Request<PromoteMemberRequest>,
    ) -> RpcResult<PromoteMemberResponse> {
        audit::describe(&request, |promote| format!("replica {}", promote.id));
        members::promote_member(&self.0, request.into_inner()).await
    }

    async fn remove_member(&self, request: Request<RemoveMemberRequest>) -> RpcResult<RemoveMemberResponse> {
        audit::describe(&request, |remove| format!("replica {}, force {}", remove.id, remove.force));
        members::remove_member(&self.0, request.into_inner()).await
    }

    async fn want_members(&self, request: Request<WantMembersRequest>) -> RpcResult<WantMembersResponse> {
        audit::describe(&request, |want| format!("{}, force {}", want.names.join(" "), want.force));
        want_members::want_members(&self.0, request).await
    }

    async fn drain(&self, request: Request<DrainRequest>) -> RpcResult<DrainResponse> {
        audit::describe(&request, |drain| format!("force {}", drain.force));
        drain::drain_and_stop(&self.0, request.into_inner()).await
    }

    async fn list_htlcs(&self, request: Request<ListHtlcsRequest>) -> RpcResult<ListHtlcsResponse> {
        htlcs::list_htlcs(&self.0, request.into_inner()).await
    }

    async fn resolve_htlc(&self, request: Request<ResolveHtlcRequest>) -> RpcResult<ResolveHtlcResponse> {
        audit::describe(&request, |htlc| {
            let (node, resolution) = (hex::encode(&htlc.front_node), htlc.resolution());
            format!("front node {node}, channel {}, HTLC {}: {resolution:?}", htlc.chan_id, htlc.htlc_id)
        });
        htlcs::resolve_htlc(&self.0, request).await
    }

    async fn update_settings(
        &self,
        request: Request<UpdateSettingsRequest>,
    ) -> RpcResult<UpdateSettingsResponse> {
        audit::describe(&request, |update| update.settings.unwrap_or_default().detail());
        settings::update_settings(&self.0, request).await
    }

    async fn list_front_nodes(&self, _: Request<ListFrontNodesRequest>) -> RpcResult<ListFrontNodesResponse> {
        Ok(front_nodes::list_front_nodes(&self.0))
    }

    async fn add_front_node(&self, request: Request<AddFrontNodeRequest>) -> RpcResult<AddFrontNodeResponse> {
        front_nodes::add_front_node(&self.0, request).await
    }

    async fn set_front_node_mode(
        &self,
        request: Request<SetFrontNodeModeRequest>,
    ) -> RpcResult<SetFrontNodeModeResponse> {
        audit::describe(&request, |set| {
            format!("front node {}: {:?}", hex::encode(&set.pub_key), set.mode())
        });
        front_nodes::set_front_node_mode(&self.0, request).await
    }

    async fn remove_front_node(
        &self,
        request: Request<RemoveFrontNodeRequest>,
    ) -> RpcResult<RemoveFrontNodeResponse> {
        audit::describe(&request, |remove| {
            format!("front node {}, force {}", hex::encode(&remove.pub_key), remove.force)
        });
        front_nodes::remove_front_node(&self.0, request).await
    }
}

#[tonic::async_trait]
impl InvoiceService for Invoices {
    type SubscribeEventsStream = EventStream;

    async fn add_invoice(&self, request: Request<AddInvoiceRequest>) -> RpcResult<AddInvoiceResponse> {
        audit::describe(&request, |add| format!("{} msat", add.amount_msat));
        add_invoice::add_invoice(&self.0, request).await
    }

    async fn get_invoice(&self, request: Request<GetInvoiceRequest>) -> RpcResult<GetInvoiceResponse> {
        invoices::get_invoice(&self.0, request.into_inner()).await
    }

    async fn list_invoices(&self, request: Request<ListInvoicesRequest>) -> RpcResult<ListInvoicesResponse> {
        invoices::list_invoices(&self.0, request.into_inner()).await
    }

    async fn subscribe_events(&self, request: Request<SubscribeEventsRequest>) -> RpcResult<EventStream> {
        events::subscribe_events(&self.0, request).await
    }

    async fn settle_invoice(
        &self,
        request: Request<SettleInvoiceRequest>,
    ) -> RpcResult<SettleInvoiceResponse> {
        audit::describe(&request, |settle| format!("invoice {}", hex::encode(&settle.hash)));
        settle_invoice::settle_invoice(&self.0, request).await
    }

    async fn cancel_invoice(
        &self,
        request: Request<CancelInvoiceRequest>,
    ) -> RpcResult<CancelInvoiceResponse> {
        audit::describe(&request, |cancel| format!("invoice {}", hex::encode(&cancel.hash)));
        cancel_invoice::cancel_invoice(&self.0, request).await
    }
}
