//! Rejects LND's RPCs that a replica does not serve, with the reason and what to do instead.
//!
//! An error names the front nodes only if the call is harmless there. A payment or a deposit at a front node bypasses
//! the ledger, and some calls would break the cluster's guarantees.

use crate::handlers::shared::context::Context;
use muxd_access::rpc::{self, LND_PACKAGES};
use tonic::Status;

/// The longest method name that is echoed in the error, in bytes.
const NAME_BYTES_MAX: usize = 64;

/// The place of the front nodes' aliases in a reason.
const NAMES: &str = "{names}";

/// The reason for each call whose path contains one of the texts. The first match applies.
const REASONS: &[(&[&str], &str)] = &[
    (
        &["/DeletePayment", "/DeleteAllPayments"],
        "`muxcli settings --keep-finished` removes failed payments and the details of old ones. Do not delete payments \
         on a front node: the cluster needs those records to pay only once",
    ),
    (
        &["/BuildRoute", "/switchrpc."],
        "the cluster does not pay along a given route: pay with SendPaymentV2, which the budget and the ledger cover",
    ),
    (
        &["MissionControl", "/QueryProbability"],
        "mission control belongs to the paying nodes, and all of this cluster's applications share it",
    ),
    (
        &["/HtlcInterceptor"],
        "the cluster needs each front node's only interceptor stream: share it through the node's proxy (see \
         docs/proxy.md, \"Several interceptors\")",
    ),
    (
        &["/HtlcModifier"],
        "the cluster checks its invoices' HTLCs itself: use a hold invoice to decide on a payment",
    ),
    (&["/RegisterRPCMiddleware"], "replicas have no middleware: restrict a caller with `muxcli app` instead"),
    (
        &["/StopDaemon", "/DebugLevel", "/GetDebugInfo", "/GetRecoveryInfo", "WalletUnlocker/"],
        "a replica is not an LND process: see `muxcli status` for its state, `log.filter` for its log output, and its \
         service manager to stop it",
    ),
    (
        &["/signrpc.", "MessageWithAddr"],
        "the virtual node has no wallet keys: sign with lnrpc.Lightning/SignMessage, which uses its node key",
    ),
    (
        &["CustomMessage", "OnionMessage"],
        "the virtual node has no peers of its own, and its onion messages are only for offers: use the offer calls",
    ),
    (
        &[
            "/chainrpc.",
            "/DescribeGraph",
            "/GetNodeMetrics",
            "/GetNetworkInfo",
            "/SubscribeChannelGraph",
            "/SubscribeHtlcEvents",
            "/LookupHtlcResolution",
            "/ListAliases",
            "/ExportChannelBackup",
            "/ExportAllChannelBackups",
            "/VerifyChanBackup",
            "/OpenChannel",
            "/BatchOpenChannel",
            "/FundingStateStep",
            "/ChannelAcceptor",
            "/ConnectPeer",
            "/UpdateChannelPolicy",
            "WalletKit/EstimateFee",
        ],
        "this cluster has no channels, graph or chain backend of its own; its operator can call one of its front nodes \
         ({names})",
    ),
    (
        &["/walletrpc.", "/SendCoins", "/SendMany", "/NewAddress", "/ListUnspent"],
        "this cluster has no on-chain wallet, and its ledger does not record the funds in the front nodes' wallets",
    ),
];

/// The reason for all other calls, such as those that close channels.
const OTHER_REASON: &str = "it manages an LND node, and this cluster has no channels, peers or wallet of its own. On a \
                            front node, it can affect the cluster's payments: read docs/operations.md first";

/// Returns UNIMPLEMENTED for one of LND's RPCs that a replica does not serve.
pub(crate) fn answer_elsewhere(context: &Context, path: &str) -> Option<Status> {
    let call = call_of_lnd(path).filter(|_| rpc::find(path).is_none())?;
    let found = REASONS.iter().find(|(parts, _)| parts.iter().any(|part| path.contains(part)));
    let mut names: Vec<String> =
        context.read_cluster(|state| state.cluster.front_nodes().map(|front| front.alias.clone()).collect());
    names.sort_unstable();
    let names = if names.is_empty() { "none has been added yet".into() } else { names.join(", ") };
    let reason = found.map_or(OTHER_REASON, |(_, reason)| reason).replace(NAMES, &names);
    Some(Status::unimplemented(format!("{call} is not served here: {reason}")))
}

fn call_of_lnd(path: &str) -> Option<&str> {
    let (service, call) = path.strip_prefix('/')?.split_once('/')?;
    let (package, _) = service.split_once('.')?;
    (LND_PACKAGES.contains(&package) && call.len() <= NAME_BYTES_MAX).then_some(call)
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
