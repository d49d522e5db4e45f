//! The audit log: one log line with the target `audit` for each operator action, bake, revocation, invoice
//! cancellation, outgoing payment and refused call.
//!
//! Text that a caller chose is logged only as a string field, which both log formats escape.

mod refusals;

pub(crate) use refusals::RefusalLog;

use crate::rpc;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use http::Uri;
use mux_raft::machine::sending::{Outcome, OutgoingPayment};
use mux_raft::network::InboundConnectionInfo;
use mux_raft::types::Msat;
use muxd_common::input::mask;
use muxd_common::logs::AUDIT;
use muxd_replica::macaroon::Credential;
use rustls::pki_types::CertificateDer;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use tonic::transport::server::TlsConnectInfo;
use tonic::{Code, Status};

/// The maximum number of characters in a field whose text a caller chose.
const TEXT_MAX: usize = 500;

/// The number of characters that are kept from the end of a path.
const PATH_MAX: usize = 150;

/// A request extension with the name of the caller's application, once its macaroon is accepted.
#[derive(Clone)]
pub(crate) struct ApplicationName(pub(crate) String);

/// A request extension that marks a call with a console token.
#[derive(Clone, Copy)]
pub(crate) struct FromConsole;

/// The RPC and the caller of one call.
pub struct CallRecord {
    uri: Uri,
    credential: Credential,
    application: Option<ApplicationName>,
    is_from_console: bool,
    address: Option<SocketAddr>,
    certificates: Option<Arc<Vec<CertificateDer<'static>>>>,
}

impl CallRecord {
    pub(crate) fn of<T>(request: &http::Request<T>) -> Self {
        Self::new(request.uri().clone(), request.extensions())
    }

    /// Returns the record of a call that sends payments.
    pub fn of_payer<T>(request: &tonic::Request<T>) -> Self {
        Self::new(Uri::from_static("/payment"), request.extensions())
    }

    /// Logs the state of a payment that this caller has started.
    pub fn log_payment(&self, payment: &OutgoingPayment) {
        let Msat(amount_msat) = payment.amount_msat;
        let (result, amounts) = match payment.outcome() {
            None => ("InFlight", format!("{amount_msat} msat, fee limit {} msat", payment.fee_limit_msat.0)),
            Some(Outcome::Failed(_)) => ("Failed", format!("{amount_msat} msat")),
            Some(Outcome::Succeeded(paid)) if paid.is_foreign => ("PaidByAnotherClient", "0 msat".to_owned()),
            Some(Outcome::Succeeded(paid)) => {
                ("Succeeded", format!("{} msat, fee {} msat", payment.sent_msat().0, paid.fee_msat.0))
            }
        };
        self.log("outgoing payment", result, None, Some(&format!("hash {}, {amounts}", payment.hash)));
    }

    fn new(uri: Uri, extensions: &http::Extensions) -> Self {
        let connection = extensions.get::<TlsConnectInfo<InboundConnectionInfo>>();
        Self {
            uri,
            credential: extensions.get().copied().unwrap_or(Credential::None),
            application: extensions.get().cloned(),
            is_from_console: extensions.get::<FromConsole>().is_some(),
            address: connection.and_then(|connection| connection.get_ref().address),
            certificates: connection.and_then(TlsConnectInfo::peer_certs),
        }
    }

    fn log(&self, message: &str, result: &str, reason: Option<&str>, detail: Option<&str>) {
        tracing::info!(
            target: AUDIT,
            action = shortened(self.uri.path().trim_start_matches('/')),
            detail = detail.map(shortened),
            result,
            reason,
            credential = self.credential.kind(),
            root_key = self.credential.root_key(),
            application = self.application.as_ref().map(|name| name.0.as_str()),
            application_id = self.credential.application().map(tracing::field::display),
            console = self.is_from_console.then_some(true),
            address = self.address.map(tracing::field::display),
            client_certificate = self.subject().as_deref().map(shortened),
            "{message}"
        );
    }

    fn subject(&self) -> Option<String> {
        let (_, certificate) =
            x509_parser::parse_x509_certificate(self.certificates.as_ref()?.first()?).ok()?;
        Some(certificate.subject().to_string())
    }
}

fn shortened(text: &str) -> &str {
    text.char_indices().nth(TEXT_MAX).and_then(|(end, _)| text.get(..end)).unwrap_or(text)
}

/// Formats a path that a caller chose. Padding is removed first, so that it cannot push the file's name out of the line.
pub fn path(given: &str) -> String {
    let plain: std::path::PathBuf = std::path::Path::new(given).components().collect();
    let shown = mask::given(&plain.to_string_lossy());
    shown.chars().skip(shown.chars().count().saturating_sub(PATH_MAX)).collect()
}

/// A request extension through which a handler describes its action.
#[derive(Clone, Default)]
struct ActionDetail(Arc<OnceLock<String>>);

/// Adds the arguments of an action to its audit line. The text must contain no secret, and so no webhook URL.
pub fn describe<T>(request: &tonic::Request<T>, text: impl FnOnce(&T) -> String) {
    if let Some(ActionDetail(detail)) = request.extensions().get() {
        detail.get_or_init(|| text(request.get_ref()));
    }
}

/// An action in progress. It is logged on drop, because an action can take effect after its caller has disconnected.
struct Action {
    call: CallRecord,
    detail: ActionDetail,
    code: Option<Code>,
}

impl Drop for Action {
    fn drop(&mut self) {
        let result = self.code.map_or_else(|| "Interrupted".to_owned(), |code| format!("{code:?}"));
        self.call.log("operator action", &result, None, self.detail.0.get().map(String::as_str));
    }
}

/// Logs each admitted call of an audited RPC with its result.
pub async fn log_action(mut request: Request, next: Next) -> Response {
    let is_from_console = request.extensions().get::<FromConsole>().is_some();
    if !rpc::find(request.uri().path()).is_some_and(|rpc| rpc.is_audited(is_from_console)) {
        return next.run(request).await;
    }
    let mut action = Action { call: CallRecord::of(&request), detail: ActionDetail::default(), code: None };
    request.extensions_mut().insert(action.detail.clone());
    let response = next.run(request).await;
    action.code = Some(Status::from_header_map(response.headers()).map_or(Code::Ok, |status| status.code()));
    drop(action);
    response
}

#[cfg(test)]
mod tests;
