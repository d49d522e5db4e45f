//! Calls of LND that a replica does not serve: routing, channels, the wallet. The answer says which nodes do.

use crate::api::context::Context;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use std::sync::Arc;
use tonic::{Code, Status};

/// Packages of LND's services. All of their calls need a macaroon.
pub(crate) const PACKAGES: [&str; 13] = [
    "lnrpc",
    "invoicesrpc",
    "routerrpc",
    "walletrpc",
    "signrpc",
    "chainrpc",
    "peersrpc",
    "verrpc",
    "watchtowerrpc",
    "wtclientrpc",
    "autopilotrpc",
    "neutrinorpc",
    "devrpc",
];

/// Longest name of a call that is repeated to its caller.
const NAME_BYTES_MAX: usize = 64;

/// What [`answer_elsewhere`] needs.
pub(crate) struct Elsewhere {
    /// Who are the front nodes.
    pub(crate) context: Arc<Context>,
    /// Whether a path is that of a call that is served.
    pub(crate) is_served: fn(&str) -> bool,
}

/// Lets every call pass but those of LND that nobody serves here.
pub(crate) async fn answer_elsewhere(
    State(this): State<Arc<Elsewhere>>,
    request: Request,
    next: Next,
) -> Response {
    match call_of_lnd(request.uri().path()).filter(|_| !(this.is_served)(request.uri().path())) {
        None => next.run(request).await,
        Some(call) => this.answer(call).into_http(),
    }
}

fn call_of_lnd(path: &str) -> Option<&str> {
    let (service, call) = path.strip_prefix('/')?.split_once('/')?;
    let (package, _) = service.split_once('.')?;
    (PACKAGES.contains(&package) && call.len() <= NAME_BYTES_MAX).then_some(call)
}

impl Elsewhere {
    fn answer(&self, call: &str) -> Status {
        let mut names: Vec<String> =
            self.context.read(|state| state.front_nodes().map(|front| front.alias.clone()).collect());
        names.sort_unstable();
        let whom = if names.is_empty() { "there is none yet".into() } else { names.join(", ") };
        let text = format!(
            "{call} is not served here: this cluster receives payments and has neither channels nor a wallet of its own; ask one of \
             its front nodes ({whom})"
        );
        Status::new(Code::Unimplemented, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_calls_of_lnd_are_answered() {
        assert_eq!(call_of_lnd("/routerrpc.Router/SendPaymentV2"), Some("SendPaymentV2"));
        assert_eq!(call_of_lnd("/mux.v1.InvoiceService/AddInvoice"), None);
        assert_eq!(call_of_lnd("/grpc.health.v1.Health/Check"), None);
        assert_eq!(call_of_lnd("/"), None);
        assert_eq!(call_of_lnd(&format!("/lnrpc.Lightning/{}", "x".repeat(1_000))), None);
    }
}
