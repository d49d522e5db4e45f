//! `mux.v1.ApplicationService`: applications, their credentials, and the notes about root keys.

mod credentials;
mod indexes;
mod registry;
mod root_keys;
mod takeover;
mod view;

use super::audit_detail::AuditDetail;
use super::sending::require_budget_admin;
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::{Context, deadline, fresh_request};
use crate::handlers::shared::error::ApiError;
use credentials::MacaroonKind;
use mux_proto::mux::v1::application_service_server::ApplicationService;
use mux_proto::mux::v1::*;
use mux_raft::machine::Command;
use mux_raft::machine::applications::ApplicationCommand;
use muxd_access::audit;
use std::sync::Arc;
use tokio::time::Instant;
use tonic::{Request, Response};

/// The implementation of `mux.v1.ApplicationService`.
pub(crate) struct ApplicationApi(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl ApplicationService for ApplicationApi {
    async fn add_application(
        &self,
        request: Request<AddApplicationRequest>,
    ) -> RpcResult<ApplicationCredential> {
        let (request, deadline) = self.begin(request).await?;
        Ok(Response::new(credentials::add(&self.0, request, None, deadline).await?))
    }

    async fn add_paying_application(
        &self,
        request: Request<AddPayingApplicationRequest>,
    ) -> RpcResult<ApplicationCredential> {
        require_budget_admin(&request)?;
        let (request, deadline) = self.begin(request).await?;
        let (Some(application), Some(budget)) = (request.application, request.budget) else {
            return Err(ApiError::Invalid("application and budget are required".into()).into());
        };
        Ok(Response::new(credentials::add(&self.0, application, Some(budget), deadline).await?))
    }

    async fn rotate_application(
        &self,
        request: Request<RotateApplicationRequest>,
    ) -> RpcResult<ApplicationCredential> {
        let (request, deadline) = self.begin(request).await?;
        Ok(Response::new(credentials::rotate(&self.0, request, MacaroonKind::Receiving, deadline).await?))
    }

    async fn rotate_paying_application(
        &self,
        request: Request<RotateApplicationRequest>,
    ) -> RpcResult<ApplicationCredential> {
        require_budget_admin(&request)?;
        let (request, deadline) = self.begin(request).await?;
        Ok(Response::new(credentials::rotate(&self.0, request, MacaroonKind::Paying, deadline).await?))
    }

    async fn update_application(&self, request: Request<UpdateApplicationRequest>) -> RpcResult<Application> {
        let (request, deadline) = self.begin(request).await?;
        Ok(Response::new(registry::update(&self.0, request, deadline).await?))
    }

    async fn set_application_budget(
        &self,
        request: Request<SetApplicationBudgetRequest>,
    ) -> RpcResult<Application> {
        require_budget_admin(&request)?;
        let (request, deadline) = self.begin(request).await?;
        let id = self.0.application_named(&request.application)?;
        Ok(Response::new(registry::set_budget(&self.0, id, request.budget, deadline).await?))
    }

    async fn remove_application(&self, request: Request<RemoveApplicationRequest>) -> RpcResult<Application> {
        let (request, deadline) = self.begin(request).await?;
        Ok(Response::new(registry::remove(&self.0, &request.application, deadline).await?))
    }

    async fn list_applications(
        &self,
        request: Request<ListApplicationsRequest>,
    ) -> RpcResult<ListApplicationsResponse> {
        let (request, _) = self.begin(request).await?;
        Ok(Response::new(ListApplicationsResponse { applications: registry::list(&self.0, &request)? }))
    }

    async fn raise_indexes(&self, request: Request<LastIndexes>) -> RpcResult<LastIndexes> {
        let (request, deadline) = self.begin(request).await?;
        Ok(Response::new(indexes::raise(&self.0, request, deadline).await?))
    }

    async fn take_over_invoices(&self, request: Request<TakeOverInvoicesRequest>) -> RpcResult<Application> {
        require_budget_admin(&request)?;
        let (request, deadline) = self.begin(request).await?;
        Ok(Response::new(Box::pin(takeover::take_over(&self.0, request, deadline)).await?))
    }

    async fn list_root_keys(&self, request: Request<ListRootKeysRequest>) -> RpcResult<ListRootKeysResponse> {
        self.begin(request).await?;
        Ok(Response::new(ListRootKeysResponse { root_keys: root_keys::list(&self.0) }))
    }

    async fn name_root_key(&self, request: Request<NameRootKeyRequest>) -> RpcResult<NameRootKeyResponse> {
        let (request, deadline) = self.begin(request).await?;
        root_keys::name(&self.0, request, deadline).await?;
        Ok(Response::new(NameRootKeyResponse {}))
    }
}

impl ApplicationApi {
    /// Describes a call for the audit log, waits for a read barrier, and returns the message and the deadline.
    async fn begin<T: AuditDetail>(&self, request: Request<T>) -> Result<(T, Instant), ApiError> {
        audit::describe(&request, T::detail);
        let deadline = deadline(request.metadata());
        self.0.consensus.read_barrier().await?;
        Ok((request.into_inner(), deadline))
    }
}

/// Commits a command with a request id, which keeps a delayed duplicate from undoing a later change.
async fn commit(context: &Context, command: ApplicationCommand, deadline: Instant) -> Result<(), ApiError> {
    context.submit(Command::Application(Box::new(command)), fresh_request(), deadline).await.map(drop)
}
