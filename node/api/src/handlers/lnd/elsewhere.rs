//! Rejects LND's RPCs that a replica does not serve (routing, channels, wallet) with an error that lists the front
//! nodes.

use crate::handlers::context::Context;
use muxd_replica::rpc::{self, LND_PACKAGES};
use tonic::{Code, Status};

/// The longest method name that is echoed in the error, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// Returns UNIMPLEMENTED for one of LND's RPCs that a replica does not serve.
pub(crate) fn answer_elsewhere(context: &Context, path: &str) -> Option<Status> {
    call_of_lnd(path).filter(|_| rpc::find(path).is_none()).map(|call| not_served(context, call))
}

fn call_of_lnd(path: &str) -> Option<&str> {
    let (service, call) = path.strip_prefix('/')?.split_once('/')?;
    let (package, _) = service.split_once('.')?;
    (LND_PACKAGES.contains(&package) && call.len() <= NAME_BYTES_MAX).then_some(call)
}

fn not_served(context: &Context, call: &str) -> Status {
    let mut names: Vec<String> =
        context.read_cluster(|state| state.front_nodes().map(|front| front.alias.clone()).collect());
    names.sort_unstable();
    let whom = if names.is_empty() { "none has been added yet".into() } else { names.join(", ") };
    let why = if call.contains("MissionControl") {
        "mission control belongs to the paying nodes, and all of this cluster's applications share it"
    } else {
        "this cluster has neither channels nor a wallet of its own"
    };
    let text = format!("{call} is not served here: {why}; call one of its front nodes ({whom})");
    Status::new(Code::Unimplemented, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_of_lnd_services_are_recognized_as_lnd_calls() {
        assert_eq!(call_of_lnd("/routerrpc.Router/SendPaymentV2"), Some("SendPaymentV2"));
        assert_eq!(call_of_lnd("/mux.v1.InvoiceService/AddInvoice"), None);
        assert_eq!(call_of_lnd("/grpc.health.v1.Health/Check"), None);
        assert_eq!(call_of_lnd("/"), None);
        assert_eq!(call_of_lnd(&format!("/lnrpc.Lightning/{}", "x".repeat(1_000))), None);
    }
}
