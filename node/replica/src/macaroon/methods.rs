//! What each call of the client API needs.

use crate::api::LND_PACKAGES;

/// Entity and action.
pub type Need = (&'static str, &'static str);

const INFO: &[Need] = &[("info", "read")];
const READ_INVOICES: &[Need] = &[("invoices", "read")];
const WRITE_INVOICES: &[Need] = &[("invoices", "write")];
const ONCHAIN: &[Need] = &[("onchain", "read")];
const OFFCHAIN: &[Need] = &[("offchain", "read")];
const READ_MACAROONS: &[Need] = &[("macaroon", "read")];
/// What may stop the cluster, or cost money: no macaroon has both that is not an administrator's.
pub(super) const OPERATE: &[Need] = &[("info", "write"), ("offchain", "write")];

/// Every call that needs a permission, by its path. Those of LND need what they need there.
pub const METHODS: &[(&str, &[Need])] = &[
    ("/lnrpc.Lightning/GetInfo", INFO),
    ("/lnrpc.Lightning/ChannelBalance", OFFCHAIN),
    ("/lnrpc.Lightning/WalletBalance", ONCHAIN),
    ("/lnrpc.Lightning/AddInvoice", WRITE_INVOICES),
    ("/lnrpc.Lightning/ListInvoices", READ_INVOICES),
    ("/lnrpc.Lightning/LookupInvoice", READ_INVOICES),
    ("/lnrpc.Lightning/SubscribeInvoices", READ_INVOICES),
    ("/lnrpc.Lightning/DeleteCanceledInvoice", WRITE_INVOICES),
    ("/lnrpc.Lightning/DecodePayReq", OFFCHAIN),
    ("/lnrpc.Lightning/BakeMacaroon", &[("macaroon", "generate")]),
    ("/lnrpc.Lightning/ListMacaroonIDs", READ_MACAROONS),
    ("/lnrpc.Lightning/DeleteMacaroonID", &[("macaroon", "write")]),
    ("/lnrpc.Lightning/ListPermissions", INFO),
    ("/lnrpc.Lightning/CheckMacaroonPermissions", READ_MACAROONS),
    ("/verrpc.Versioner/GetVersion", INFO),
    ("/invoicesrpc.Invoices/SubscribeSingleInvoice", READ_INVOICES),
    ("/invoicesrpc.Invoices/CancelInvoice", WRITE_INVOICES),
    ("/invoicesrpc.Invoices/AddHoldInvoice", WRITE_INVOICES),
    ("/invoicesrpc.Invoices/SettleInvoice", WRITE_INVOICES),
    ("/invoicesrpc.Invoices/LookupInvoiceV2", WRITE_INVOICES),
    ("/lnmux.Service/GetInfo", INFO),
    ("/lnmux.Service/AddInvoice", WRITE_INVOICES),
    ("/lnmux.Service/SubscribeInvoiceAccepted", READ_INVOICES),
    ("/lnmux.Service/WaitForInvoiceFinalStatus", READ_INVOICES),
    ("/lnmux.Service/SettleInvoice", WRITE_INVOICES),
    ("/lnmux.Service/CancelInvoice", WRITE_INVOICES),
    ("/lnmux.Service/ListInvoices", READ_INVOICES),
    ("/mux.v1.InvoiceService/AddInvoice", WRITE_INVOICES),
    ("/mux.v1.InvoiceService/GetInvoice", READ_INVOICES),
    ("/mux.v1.InvoiceService/ListInvoices", READ_INVOICES),
    ("/mux.v1.InvoiceService/SubscribeEvents", READ_INVOICES),
    ("/mux.v1.InvoiceService/SettleInvoice", WRITE_INVOICES),
    ("/mux.v1.InvoiceService/CancelInvoice", WRITE_INVOICES),
    ("/mux.v1.ClusterService/GetStatus", INFO),
    ("/mux.v1.ClusterService/ListMembers", INFO),
    ("/mux.v1.ClusterService/ListFrontNodes", INFO),
    ("/mux.v1.ClusterService/ListHtlcs", OFFCHAIN),
    ("/mux.v1.ClusterService/FoundCluster", OPERATE),
    ("/mux.v1.ClusterService/TransferLeader", OPERATE),
    ("/mux.v1.ClusterService/AddMember", OPERATE),
    ("/mux.v1.ClusterService/PromoteMember", OPERATE),
    ("/mux.v1.ClusterService/RemoveMember", OPERATE),
    ("/mux.v1.ClusterService/WantMembers", OPERATE),
    ("/mux.v1.ClusterService/Drain", OPERATE),
    ("/mux.v1.ClusterService/ResolveHtlc", OPERATE),
    ("/mux.v1.ClusterService/UpdateSettings", OPERATE),
    // Everything is in a backup.
    ("/mux.v1.ClusterService/SaveBackup", OPERATE),
    ("/mux.v1.ClusterService/AcceptRestoration", OPERATE),
    ("/mux.v1.ClusterService/ConfirmBackup", OPERATE),
    ("/mux.v1.ClusterService/AddFrontNode", OPERATE),
    ("/mux.v1.ClusterService/SetFrontNodeMode", OPERATE),
    ("/mux.v1.ClusterService/RemoveFrontNode", OPERATE),
    // They make replicas call others, and their addresses may be secrets.
    ("/mux.v1.WebhookService/AddWebhook", OPERATE),
    ("/mux.v1.WebhookService/ListWebhooks", OPERATE),
    ("/mux.v1.WebhookService/UpdateWebhook", OPERATE),
    ("/mux.v1.WebhookService/RemoveWebhook", OPERATE),
    ("/mux.v1.WebhookService/GetWebhookSecret", OPERATE),
    ("/mux.v1.WebhookService/TestWebhook", OPERATE),
    ("/mux.v1.WebhookService/RedeliverEvent", OPERATE),
];

/// Calls that can succeed without a quorum, at least with some arguments.
pub(super) const WITHOUT_QUORUM: &[&str] = &[
    "/lnrpc.Lightning/GetInfo",
    "/lnrpc.Lightning/ChannelBalance",
    "/lnrpc.Lightning/WalletBalance",
    "/lnrpc.Lightning/DecodePayReq",
    "/lnrpc.Lightning/ListPermissions",
    "/verrpc.Versioner/GetVersion",
    "/lnmux.Service/GetInfo",
    "/lnmux.Service/AddInvoice",
    "/mux.v1.InvoiceService/AddInvoice",
    "/mux.v1.InvoiceService/GetInvoice",
    "/mux.v1.InvoiceService/ListInvoices",
    "/mux.v1.ClusterService/GetStatus",
    "/mux.v1.ClusterService/ListMembers",
    "/mux.v1.ClusterService/ListFrontNodes",
    "/mux.v1.ClusterService/FoundCluster",
    "/mux.v1.ClusterService/Drain",
    "/mux.v1.ClusterService/SaveBackup",
    "/mux.v1.ClusterService/ConfirmBackup",
];

/// Whose words a refusal uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    /// LND's, which its clients know.
    Lnd,
    /// The multiplexer's own.
    Own,
}

/// What a call needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// Nothing.
    Free,
    /// A macaroon that permits all of these, or the call itself.
    Needs(Dialect, &'static [Need]),
}

/// Of any path, known or not. A call that is missing in [`METHODS`] is never open to strangers.
pub(super) fn access(path: &str) -> Access {
    let service = path.trim_start_matches('/').split('/').next().unwrap_or_default();
    let dialect = match service.split('.').next() {
        // Whether there is an LND to talk to: asked before a macaroon is at hand.
        _ if service == "lnrpc.State" => return Access::Free,
        Some(package) if LND_PACKAGES.contains(&package) => Dialect::Lnd,
        Some("mux" | "lnmux") => Dialect::Own,
        // Health, reflection, and what is not served.
        _ => return Access::Free,
    };
    match (METHODS.iter().find(|(method, _)| *method == path), dialect) {
        (Some((_, needs)), _) => Access::Needs(dialect, needs),
        // Not served, or an outgoing payment. Any valid macaroon gets the answer: "permission denied" would leave a payment pending.
        (None, Dialect::Lnd) => Access::Needs(dialect, &[]),
        (None, Dialect::Own) => Access::Needs(dialect, OPERATE),
    }
}
