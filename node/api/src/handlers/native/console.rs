//! `mux.v1.ConsoleService`: what the web console needs beyond the other services.
//!
//! * `session` logs a browser in.
//! * `replicas` handles the calls of the other replicas.
//! * `series`, `timeline` and `export` read the invoice events, in which `event_search` finds a time.
//! * `inspection` serves the channels' balances, and the timeline of elections, link moves and outages.

mod event_search;
mod export;
mod inspection;
mod replicas;
mod series;
mod session;
mod timeline;

use crate::handlers::alarms::confirmed_overview;
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::replicas::call_all;
use anyhow::{Context as _, anyhow};
use mux_proto::mux::raft::v1::relay_request::Call;
use mux_proto::mux::v1::console_service_server::ConsoleService;
use mux_proto::mux::v1::*;
use mux_raft::types::PaymentHash;
use muxd_access::audit;
use muxd_common::input::identifier::parse_identifier;
use muxd_common::input::payment_request::{parse_foreign_invoice, without_prefix};
use muxd_console::token::Purpose;
use qrcode::{Color, EcLevel, QrCode};
use std::sync::Arc;
use tonic::{Request, Response};

/// The length above which a pasted text cannot be a payment hash.
const HASH_TEXT_MAX: usize = 100;

/// The limit for a payment request, with the URI and line breaks around it.
const TEXT_BYTES_MAX: usize = 8_192;

/// The implementation of `mux.v1.ConsoleService` and `mux.v1.InspectionService`.
#[derive(Clone)]
pub(crate) struct ConsoleApi(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl ConsoleService for ConsoleApi {
    async fn create_login_ticket(
        &self,
        request: Request<CreateLoginTicketRequest>,
    ) -> RpcResult<CreateLoginTicketResponse> {
        let (ticket, expires_at_ms) = session::seal(&self.0, &request, Purpose::Ticket);
        Ok(Response::new(CreateLoginTicketResponse { ticket, expires_at_ms }))
    }

    async fn login(&self, request: Request<LoginRequest>) -> RpcResult<LoginResponse> {
        session::spend(&self.0, &request).await?;
        let (token, expires_at_ms) = session::seal(&self.0, &request, Purpose::Session);
        Ok(Response::new(LoginResponse { token, expires_at_ms }))
    }

    async fn logout(&self, request: Request<LogoutRequest>) -> RpcResult<LogoutResponse> {
        session::spend(&self.0, &request).await?;
        Ok(Response::new(LogoutResponse {}))
    }

    async fn get_session(&self, request: Request<GetSessionRequest>) -> RpcResult<GetSessionResponse> {
        Ok(Response::new(session::describe(&self.0, &request)))
    }

    async fn get_overview(&self, _: Request<GetOverviewRequest>) -> RpcResult<GetOverviewResponse> {
        Ok(Response::new(confirmed_overview(&self.0).await.0))
    }

    async fn get_payment_series(
        &self,
        request: Request<GetPaymentSeriesRequest>,
    ) -> RpcResult<GetPaymentSeriesResponse> {
        Ok(Response::new(series::get_payment_series(&self.0, request.into_inner()).await?))
    }

    async fn parse_invoice_reference(
        &self,
        request: Request<ParseInvoiceReferenceRequest>,
    ) -> RpcResult<ParseInvoiceReferenceResponse> {
        let text = within_limit("text", request.into_inner().text)?;
        let hash = self
            .0
            .console_work(move |_, _| Ok(hash_in(text.trim())))
            .await?
            .map_err(|error| ApiError::Invalid(format!("{error:#}")))?;
        Ok(Response::new(ParseInvoiceReferenceResponse { hash: hash.into() }))
    }

    async fn get_invoice_timeline(
        &self,
        request: Request<GetInvoiceTimelineRequest>,
    ) -> RpcResult<GetInvoiceTimelineResponse> {
        Ok(Response::new(timeline::get_timeline(&self.0, request.into_inner()).await?))
    }

    async fn export_invoices(
        &self,
        request: Request<ExportInvoicesRequest>,
    ) -> RpcResult<ExportInvoicesResponse> {
        Ok(Response::new(export::export_invoices(&self.0, request.into_inner()).await?))
    }

    async fn get_qr_code(&self, request: Request<GetQrCodeRequest>) -> RpcResult<GetQrCodeResponse> {
        let text = within_limit("payment_request", request.into_inner().payment_request)?;
        let rows = self
            .0
            .console_work(move |_, _| Ok(qr_rows(&text)))
            .await?
            .map_err(|error| ApiError::Invalid(format!("{error:#}")))?;
        Ok(Response::new(GetQrCodeResponse { rows }))
    }

    async fn list_webhook_failures(
        &self,
        request: Request<ListWebhookFailuresRequest>,
    ) -> RpcResult<ListWebhookFailuresResponse> {
        let reports = call_all(&self.0, Call::WebhookFailures(request.into_inner())).await;
        let mut failures: Vec<_> = reports.into_values().flat_map(|report| report.webhook_failures).collect();
        self.0.read(|state| failures.retain(|failure| state.webhook(failure.webhook_id).is_some()));
        Ok(Response::new(ListWebhookFailuresResponse { failures }))
    }

    async fn drain_replica(&self, request: Request<DrainReplicaRequest>) -> RpcResult<DrainResponse> {
        audit::describe(&request, |drain| format!("replica {}", drain.replica_id));
        replicas::drain(&self.0, request.get_ref().replica_id).await.map(Response::new)
    }
}

pub(super) fn within_limit(field: &str, text: String) -> Result<String, ApiError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(ApiError::Invalid(format!(
            "{field} is too long for a payment request: the limit is {TEXT_BYTES_MAX} bytes"
        )));
    }
    Ok(text)
}

fn qr_rows(payment_request: &str) -> anyhow::Result<Vec<String>> {
    // Upper case uses the denser alphanumeric mode.
    let text = format!("lightning:{}", without_prefix(payment_request)).to_ascii_uppercase();
    let code = QrCode::with_error_correction_level(text, EcLevel::L)
        .context("payment_request does not fit into a QR code")?;
    let row = |modules: &[Color]| modules.iter().map(|module| module.select('1', '0')).collect();
    Ok(code.to_colors().chunks(code.width()).map(row).collect())
}

fn hash_in(text: &str) -> anyhow::Result<Vec<u8>> {
    match (parse_identifier::<PaymentHash>(text), parse_foreign_invoice(text)) {
        (Ok(hash), _) => Ok(hash.0.to_vec()),
        (_, Ok(invoice)) => Ok(invoice.hash.0.to_vec()),
        (Err(error), _) if text.len() <= HASH_TEXT_MAX => {
            Err(anyhow!("expected a payment hash or a payment request: {error}"))
        }
        (_, Err(error)) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_qr_code_of_a_payment_request_with_a_prefix_has_the_prefix_once() {
        assert_eq!(qr_rows("Lightning:lnbc1").unwrap(), qr_rows("lnbc1").unwrap());
    }
}
