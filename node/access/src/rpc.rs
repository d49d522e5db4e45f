//! The table of all RPCs of the client API.
//!
//! Metric labels, macaroon permissions and REST routes are derived from [`RPCS`]. To add an RPC, add one row.
//! An RPC is closed to applications unless its row opens it.

use mux_raft::machine::applications::Privilege::{self, Administration, Baking, SignMessage, Webhooks};
use std::collections::BTreeSet;

/// A macaroon permission, as entity and action.
pub type RequiredPermission = (&'static str, &'static str);

const ANY_MACAROON: &[RequiredPermission] = &[];
const INFO: &[RequiredPermission] = &[("info", "read")];
const READ_INVOICES: &[RequiredPermission] = &[("invoices", "read")];
const WRITE_INVOICES: &[RequiredPermission] = &[("invoices", "write")];
const ONCHAIN: &[RequiredPermission] = &[("onchain", "read")];
const OFFCHAIN: &[RequiredPermission] = &[("offchain", "read")];
const PEERS: &[RequiredPermission] = &[("peers", "read")];
const SIGN_MESSAGES: &[RequiredPermission] = &[("message", "write")];
const VERIFY_MESSAGES: &[RequiredPermission] = &[("message", "read")];
const READ_SIGNER: &[RequiredPermission] = &[("signer", "read")];
const OVERVIEW: &[RequiredPermission] = &[("info", "read"), ("offchain", "read")];
const BOOKS: &[RequiredPermission] = &[("invoices", "read"), ("offchain", "read")];
const READ_MACAROONS: &[RequiredPermission] = &[("macaroon", "read")];
const WRITE_MACAROONS: &[RequiredPermission] = &[("macaroon", "write")];
const BAKE_MACAROONS: &[RequiredPermission] = &[("macaroon", "generate")];
const BUDGETS: &[RequiredPermission] = &[("budget", "write")];
/// The permissions for RPCs that can stop the cluster or cost money. Only an administrator's macaroon has both.
pub(crate) const OPERATE: &[RequiredPermission] = &[("info", "write"), ("offchain", "write")];

/// The header and metadata key of an idempotency key.
pub const IDEMPOTENCY_KEY: &str = "idempotency-key";

pub(crate) const CREATE_TICKET: &str = "/mux.v1.ConsoleService/CreateLoginTicket";
pub(crate) const LOGIN: &str = "/mux.v1.ConsoleService/Login";
pub(crate) const LOGOUT: &str = "/mux.v1.ConsoleService/Logout";
pub(crate) const GET_SESSION: &str = "/mux.v1.ConsoleService/GetSession";
const PAY: &str = "/mux.v1.SendingService/Pay";
const FETCH_INVOICE: &str = "/mux.v1.OfferService/FetchInvoice";

/// Every RPC that a replica serves, except gRPC health checks and reflection.
pub const RPCS: &[Rpc] = &[
    // LND's methods require the same permissions as in LND.
    scoped("/lnrpc.Lightning/GetInfo", INFO).get("/v1/getinfo").without_quorum(),
    scoped("/lnrpc.Lightning/ChannelBalance", OFFCHAIN).get("/v1/balance/channels").without_quorum(),
    scoped("/lnrpc.Lightning/WalletBalance", ONCHAIN).get("/v1/balance/blockchain").without_quorum(),
    scoped("/lnrpc.Lightning/AddInvoice", WRITE_INVOICES).keyed().post("/v1/invoices"),
    scoped("/lnrpc.Lightning/ListInvoices", READ_INVOICES).get("/v1/invoices").large_list(),
    scoped("/lnrpc.Lightning/LookupInvoice", READ_INVOICES).get("/v1/invoice/{r_hash_str}"),
    scoped("/lnrpc.Lightning/SubscribeInvoices", READ_INVOICES).get("/v1/invoices/subscribe").long_lived(),
    scoped("/lnrpc.Lightning/DeleteCanceledInvoice", WRITE_INVOICES).audited().delete("/v1/invoices"),
    scoped("/lnrpc.Lightning/DecodePayReq", OFFCHAIN).get("/v1/payreq/{pay_req}").without_quorum(),
    granted(Baking, "/lnrpc.Lightning/BakeMacaroon", BAKE_MACAROONS).post("/v1/macaroon").issuing(),
    granted(Baking, "/lnrpc.Lightning/ListMacaroonIDs", READ_MACAROONS).get("/v1/macaroon/ids"),
    granted(Baking, "/lnrpc.Lightning/DeleteMacaroonID", WRITE_MACAROONS)
        .delete("/v1/macaroon/{root_key_id}"),
    scoped("/lnrpc.Lightning/ListPermissions", INFO).get("/v1/macaroon/permissions").without_quorum(),
    scoped("/lnrpc.Lightning/CheckMacaroonPermissions", READ_MACAROONS).post("/v1/macaroon/checkpermissions"),
    scoped("/lnrpc.Lightning/ListChannels", OFFCHAIN).get("/v1/channels").without_quorum(),
    scoped("/lnrpc.Lightning/PendingChannels", OFFCHAIN).get("/v1/channels/pending").without_quorum(),
    scoped("/lnrpc.Lightning/ClosedChannels", OFFCHAIN).get("/v1/channels/closed").without_quorum(),
    scoped("/lnrpc.Lightning/SubscribeChannelEvents", OFFCHAIN).get("/v1/channels/subscribe").long_lived(),
    scoped("/lnrpc.Lightning/ListPeers", PEERS).get("/v1/peers").without_quorum(),
    scoped("/lnrpc.Lightning/SubscribePeerEvents", PEERS).get("/v1/peers/subscribe").long_lived(),
    scoped("/lnrpc.Lightning/SubscribeChannelBackups", OFFCHAIN)
        .get("/v1/channels/backup/subscribe")
        .long_lived(),
    scoped("/lnrpc.Lightning/SubscribeTransactions", ONCHAIN).get("/v1/transactions/subscribe").long_lived(),
    scoped("/lnrpc.Lightning/QueryRoutes", INFO).get("/v1/graph/routes/{pub_key}/{amt}").without_quorum(),
    scoped("/lnrpc.Lightning/FeeReport", OFFCHAIN).get("/v1/fees").without_quorum(),
    scoped("/lnrpc.Lightning/EstimateFee", ONCHAIN).get("/v1/transactions/fee").without_quorum(),
    scoped("/lnrpc.Lightning/GetNodeInfo", INFO).get("/v1/graph/node/{pub_key}").without_quorum(),
    scoped("/lnrpc.Lightning/GetChanInfo", INFO).get("/v1/graph/edge/{chan_id}").without_quorum(),
    scoped("/lnrpc.Lightning/GetTransactions", ONCHAIN).get("/v1/transactions").without_quorum(),
    scoped("/lnrpc.Lightning/ForwardingHistory", OFFCHAIN).post("/v1/switch").without_quorum(),
    granted(SignMessage, "/lnrpc.Lightning/SignMessage", SIGN_MESSAGES).post("/v1/signmessage"),
    scoped("/lnrpc.Lightning/VerifyMessage", VERIFY_MESSAGES).post("/v1/verifymessage").without_quorum(),
    scoped("/chainrpc.ChainNotifier/RegisterBlockEpochNtfn", ONCHAIN)
        .post("/v2/chainnotifier/register/blocks")
        .long_lived(),
    scoped("/walletrpc.WalletKit/ListSweeps", ONCHAIN).get("/v2/wallet/sweeps").without_quorum(),
    scoped("/signrpc.Signer/VerifyMessage", READ_SIGNER).post("/v2/signer/verifymessage").without_quorum(),
    scoped("/verrpc.Versioner/GetVersion", INFO).get("/v2/versioner/version").without_quorum(),
    scoped("/invoicesrpc.Invoices/SubscribeSingleInvoice", READ_INVOICES)
        .get("/v2/invoices/subscribe/{r_hash}")
        .long_lived(),
    scoped("/invoicesrpc.Invoices/CancelInvoice", WRITE_INVOICES)
        .repeatable()
        .unlimited()
        .audited()
        .post("/v2/invoices/cancel"),
    scoped("/invoicesrpc.Invoices/AddHoldInvoice", WRITE_INVOICES).keyed().post("/v2/invoices/hodl"),
    scoped("/invoicesrpc.Invoices/SettleInvoice", WRITE_INVOICES)
        .repeatable()
        .unlimited()
        .post("/v2/invoices/settle"),
    scoped("/invoicesrpc.Invoices/LookupInvoiceV2", WRITE_INVOICES).repeatable().get("/v2/invoices/lookup"),
    scoped("/invoicesrpc.Invoices/CreateOffer", WRITE_INVOICES)
        .keyed()
        .audited()
        .post("/v2/invoices/createoffer"),
    scoped("/invoicesrpc.Invoices/DecodeOffer", READ_INVOICES)
        .get("/v2/invoices/decodeoffer/{offer}")
        .without_quorum(),
    scoped("/invoicesrpc.Invoices/ListOffers", READ_INVOICES).get("/v2/invoices/offers"),
    scoped("/invoicesrpc.Invoices/DisableOffer", WRITE_INVOICES)
        .repeatable()
        .audited()
        .post("/v2/invoices/disableoffer"),
    scoped("/invoicesrpc.Invoices/EnableOffer", WRITE_INVOICES)
        .repeatable()
        .audited()
        .post("/v2/invoices/enableoffer"),
    scoped("/lnmux.Service/GetInfo", INFO).without_quorum(),
    scoped("/lnmux.Service/AddInvoice", WRITE_INVOICES).without_quorum(),
    scoped("/lnmux.Service/SubscribeInvoiceAccepted", READ_INVOICES).long_lived(),
    scoped("/lnmux.Service/WaitForInvoiceFinalStatus", READ_INVOICES).long_lived(),
    scoped("/lnmux.Service/SettleInvoice", WRITE_INVOICES).repeatable().unlimited(),
    scoped("/lnmux.Service/CancelInvoice", WRITE_INVOICES).repeatable().unlimited().audited(),
    scoped("/lnmux.Service/ListInvoices", READ_INVOICES).large_list(),
    scoped("/mux.v1.InvoiceService/AddInvoice", WRITE_INVOICES)
        .keyed()
        .post("/mux/v1/invoices")
        .without_quorum(),
    scoped("/mux.v1.InvoiceService/GetInvoice", READ_INVOICES).get("/mux/v1/invoice").without_quorum(),
    scoped("/mux.v1.InvoiceService/ListInvoices", READ_INVOICES).get("/mux/v1/invoices").without_quorum(),
    scoped("/mux.v1.InvoiceService/SubscribeEvents", READ_INVOICES).long_lived(),
    scoped("/mux.v1.InvoiceService/SettleInvoice", WRITE_INVOICES)
        .repeatable()
        .unlimited()
        .post("/mux/v1/invoice/settle"),
    scoped("/mux.v1.InvoiceService/CancelInvoice", WRITE_INVOICES)
        .repeatable()
        .unlimited()
        .audited()
        .post("/mux/v1/invoice/cancel"),
    scoped("/mux.v1.OfferService/CreateOffer", WRITE_INVOICES).keyed().audited().post("/mux/v1/offers"),
    scoped("/mux.v1.OfferService/ListOffers", READ_INVOICES).get("/mux/v1/offers"),
    scoped("/mux.v1.OfferService/DisableOffer", WRITE_INVOICES)
        .repeatable()
        .audited()
        .post("/mux/v1/offers/disable"),
    scoped("/mux.v1.OfferService/EnableOffer", WRITE_INVOICES)
        .repeatable()
        .audited()
        .post("/mux/v1/offers/enable"),
    rpc("/mux.v1.OfferService/CheckOfferPaths", OVERVIEW).get("/mux/v1/offers/paths"),
    // The handler requires a macaroon that may pay. A refusal costs no money.
    Rpc { is_limited: true, ..payment(FETCH_INVOICE) }.post("/mux/v1/offers/fetch"),
    scoped("/mux.v1.ClusterService/GetStatus", INFO).get("/mux/v1/status").without_quorum(),
    granted(Administration, "/mux.v1.ClusterService/ListMembers", INFO).without_quorum(),
    granted(Administration, "/mux.v1.ClusterService/ListFrontNodes", INFO).without_quorum(),
    granted(Administration, "/mux.v1.ClusterService/ListHtlcs", OFFCHAIN).get("/mux/v1/htlcs"),
    rpc("/mux.v1.ClusterService/FoundCluster", OPERATE).without_quorum(),
    granted(Administration, "/mux.v1.ClusterService/TransferLeader", OPERATE),
    rpc("/mux.v1.ClusterService/AddMember", OPERATE),
    rpc("/mux.v1.ClusterService/PromoteMember", OPERATE),
    rpc("/mux.v1.ClusterService/RemoveMember", OPERATE),
    rpc("/mux.v1.ClusterService/WantMembers", OPERATE),
    // Expired certificates can have cost the quorum.
    rpc("/mux.v1.CertificateService/GetCertificates", OPERATE).without_quorum(),
    rpc("/mux.v1.CertificateService/InstallCertificates", OPERATE).without_quorum(),
    rpc("/mux.v1.CredentialKeyService/GetCredentialKey", OPERATE),
    rpc("/mux.v1.CredentialKeyService/SetCredentialKey", OPERATE),
    granted(Administration, "/mux.v1.ClusterService/Drain", OPERATE).without_quorum(),
    rpc("/mux.v1.ClusterService/ResolveHtlc", OPERATE),
    rpc("/mux.v1.ClusterService/UpdateSettings", OPERATE),
    rpc("/mux.v1.ClockService/ConfirmTime", OPERATE),
    rpc("/mux.v1.RecoveryService/ResumeCluster", OPERATE).without_quorum(),
    rpc("/mux.v1.RecoveryService/ConfirmRecoveryFile", OPERATE),
    // A backup contains the whole state. Its route is a POST, because the console's GETs are not audited.
    rpc("/mux.v1.ClusterService/SaveBackup", OPERATE).post("/mux/v1/backup").without_quorum().long_lived(),
    rpc("/mux.v1.ClusterService/AcceptRestoration", OPERATE),
    rpc("/mux.v1.ClusterService/ConfirmBackup", OPERATE).without_quorum(),
    rpc("/mux.v1.JoinService/JoinFrontNode", OPERATE).repairs_link(),
    rpc("/mux.v1.DefinitionService/GetDefinition", OVERVIEW).without_quorum(),
    rpc("/mux.v1.DefinitionService/UpdateDefinition", OPERATE),
    budget_admin("/mux.v1.DefinitionService/SetWebhookNetworks"),
    budget_admin("/mux.v1.DefinitionService/JoinPayingNode").repairs_link(),
    budget_admin("/mux.v1.DefinitionService/SetSending"),
    budget_admin("/mux.v1.DefinitionService/AddFrontNodeAsBudgetAdmin"),
    budget_admin("/mux.v1.DefinitionService/ReconcileNamedPayers"),
    rpc("/mux.v1.ClusterService/AddFrontNode", OPERATE).repairs_link(),
    granted(Administration, "/mux.v1.ClusterService/SetFrontNodeMode", OPERATE)
        .post("/mux/v1/front-node/mode"),
    rpc("/mux.v1.ClusterService/RemoveFrontNode", OPERATE),
    scoped("/mux.v1.LedgerService/ExportLedger", BOOKS).get("/mux/v1/ledger"),
    scoped("/mux.v1.StatementService/GetStatement", BOOKS).get("/mux/v1/statement"),
    rpc("/mux.v1.BooksService/CheckBooks", BOOKS).long_lived(),
    rpc("/mux.v1.DecommissionService/ListUnfinishedWork", BOOKS),
    granted(Administration, "/mux.v1.RouteHintService/ExplainRouteHints", OFFCHAIN)
        .get("/mux/v1/hints")
        .without_quorum(),
    granted(Administration, "/mux.v1.FirewallService/GetFirewallRules", OFFCHAIN)
        .get("/mux/v1/firewall/rules"),
    granted(Administration, "/mux.v1.FirewallService/UpdateFirewallRules", OPERATE)
        .post("/mux/v1/firewall/rules"),
    granted(Administration, "/mux.v1.FirewallService/GetFirewallStatus", OFFCHAIN)
        .get("/mux/v1/firewall/status")
        .without_quorum(),
    granted(Administration, "/mux.v1.FirewallService/ListForwards", OFFCHAIN)
        .get("/mux/v1/firewall/forwards")
        .without_quorum(),
    granted(Administration, "/mux.v1.FirewallService/ListFirewallPeers", OFFCHAIN)
        .get("/mux/v1/firewall/peers")
        .without_quorum(),
    granted(Administration, "/mux.v1.FirewallService/ListChannelSlots", OFFCHAIN)
        .get("/mux/v1/firewall/slots")
        .without_quorum(),
    // A token has only the permissions of the caller's macaroon, which each later call checks.
    scoped(CREATE_TICKET, ANY_MACAROON).audited().without_quorum(),
    scoped(LOGIN, ANY_MACAROON).audited().post("/mux/v1/login").without_quorum(),
    scoped(LOGOUT, ANY_MACAROON).audited().post("/mux/v1/logout").without_quorum(),
    scoped(GET_SESSION, ANY_MACAROON).get("/mux/v1/session").without_quorum(),
    granted(Administration, "/mux.v1.ConsoleService/GetOverview", OVERVIEW)
        .get("/mux/v1/overview")
        .without_quorum(),
    scoped("/mux.v1.ConsoleService/GetPaymentSeries", READ_INVOICES)
        .get("/mux/v1/payments/series")
        .without_quorum(),
    scoped("/mux.v1.ConsoleService/ParseInvoiceReference", READ_INVOICES)
        .post("/mux/v1/invoice/reference")
        .without_quorum(),
    scoped("/mux.v1.ConsoleService/GetInvoiceTimeline", READ_INVOICES)
        .get("/mux/v1/invoice/timeline")
        .without_quorum(),
    scoped("/mux.v1.ConsoleService/GetQrCode", READ_INVOICES).post("/mux/v1/invoice/qr").without_quorum(),
    scoped("/mux.v1.ConsoleService/ExportInvoices", READ_INVOICES).get("/mux/v1/invoices/export"),
    granted(Administration, "/mux.v1.ConsoleService/DrainReplica", OPERATE).post("/mux/v1/replica/drain"),
    rpc("/mux.v1.InspectionService/ListChannelBalances", OFFCHAIN).get("/mux/v1/channels").without_quorum(),
    granted(Administration, "/mux.v1.InspectionService/GetClusterTimeline", INFO)
        .get("/mux/v1/timeline")
        .without_quorum(),
    // Webhooks make replicas send requests, and their URLs can be secret.
    granted(Webhooks, "/mux.v1.WebhookService/AddWebhook", OPERATE).post("/mux/v1/webhooks").issuing(),
    granted(Webhooks, "/mux.v1.WebhookService/ListWebhooks", OPERATE).get("/mux/v1/webhooks"),
    granted(Webhooks, "/mux.v1.ConsoleService/ListWebhookFailures", OPERATE).get("/mux/v1/webhooks/failures"),
    granted(Webhooks, "/mux.v1.WebhookService/UpdateWebhook", OPERATE).post("/mux/v1/webhook/update"),
    granted(Webhooks, "/mux.v1.WebhookService/RemoveWebhook", OPERATE).post("/mux/v1/webhook/remove"),
    granted(Webhooks, "/mux.v1.WebhookService/GetWebhookSecret", OPERATE).issuing(),
    granted(Webhooks, "/mux.v1.WebhookService/TestWebhook", OPERATE).post("/mux/v1/webhook/test"),
    granted(Webhooks, "/mux.v1.WebhookService/RedeliverEvent", OPERATE).post("/mux/v1/webhook/redeliver"),
    granted(Webhooks, "/mux.v1.WebhookService/DiscardDeadLetters", OPERATE).post("/mux/v1/webhook/discard"),
    // All applications share the names of one domain.
    granted(Administration, "/mux.v1.AddressService/AddAddress", OPERATE).post("/mux/v1/addresses"),
    granted(Administration, "/mux.v1.AddressService/RemoveAddress", OPERATE),
    scoped("/mux.v1.AddressService/ListAddresses", READ_INVOICES).get("/mux/v1/addresses"),
    rpc("/mux.v1.ApplicationService/AddApplication", BAKE_MACAROONS).issuing(),
    rpc("/mux.v1.ApplicationService/RotateApplication", BAKE_MACAROONS).issuing(),
    rpc("/mux.v1.ApplicationService/UpdateApplication", OPERATE),
    rpc("/mux.v1.ApplicationService/RemoveApplication", OPERATE),
    rpc("/mux.v1.ApplicationService/RaiseIndexes", OPERATE),
    budget_admin("/mux.v1.ApplicationService/AddPayingApplication").issuing(),
    budget_admin("/mux.v1.ApplicationService/RotatePayingApplication").issuing(),
    budget_admin("/mux.v1.ApplicationService/SetApplicationBudget"),
    budget_admin("/mux.v1.ApplicationService/TakeOverInvoices"),
    scoped("/mux.v1.ApplicationService/ListApplications", BOOKS).get("/mux/v1/applications"),
    granted(Baking, "/mux.v1.ApplicationService/ListRootKeys", READ_MACAROONS),
    granted(Baking, "/mux.v1.ApplicationService/NameRootKey", BAKE_MACAROONS),
    // Clients check the server's state before they have a macaroon.
    open("/lnrpc.State/SubscribeState").get("/v1/state/subscribe"),
    open("/lnrpc.State/GetState").get("/v1/state"),
    // The handlers check the caller's rights, because "permission denied" would leave a client's payment pending.
    payment("/lnrpc.Lightning/ListPayments").get("/v1/payments").large_list(),
    payment("/lnrpc.Lightning/SendPayment").post("/v1/channels/transaction-stream").long_lived(),
    payment("/lnrpc.Lightning/SendPaymentSync").post("/v1/channels/transactions"),
    payment("/lnrpc.Lightning/SendToRoute").long_lived(),
    payment("/lnrpc.Lightning/SendToRouteSync").post("/v1/channels/transactions/route"),
    payment("/routerrpc.Router/SendPaymentV2").post("/v2/router/send"),
    payment("/routerrpc.Router/TrackPaymentV2").get("/v2/router/track/{payment_hash}").long_lived(),
    payment("/routerrpc.Router/TrackPayments").get("/v2/router/payments").long_lived(),
    payment("/routerrpc.Router/SendToRouteV2").post("/v2/router/route/send"),
    payment("/routerrpc.Router/SendPayment"),
    payment("/routerrpc.Router/TrackPayment").long_lived(),
    payment("/routerrpc.Router/SendToRoute"),
    scoped("/routerrpc.Router/EstimateRouteFee", OFFCHAIN)
        .post("/v2/router/route/estimatefee")
        .without_quorum(),
    scoped("/mux.v1.SearchService/SearchInvoices", READ_INVOICES)
        .post("/mux/v1/search/invoices")
        .without_quorum(),
    scoped("/mux.v1.SearchService/SearchPayments", OFFCHAIN).post("/mux/v1/search/payments"),
    Rpc { is_limited: true, ..payment(PAY) }.keyed().post("/mux/v1/pay"),
    scoped("/mux.v1.SendingService/GetSendingStatus", OFFCHAIN).get("/mux/v1/sending").without_quorum(),
    scoped("/mux.v1.SendingService/ListOutgoingPayments", OFFCHAIN).get("/mux/v1/sending/payments"),
    scoped("/mux.v1.SendingService/GetOutgoingPayment", OFFCHAIN).unlimited().get("/mux/v1/sending/payment"),
    scoped("/mux.v1.SendingService/SubscribePaymentEvents", OFFCHAIN).unlimited().long_lived(),
    budget_admin("/mux.v1.SendingService/SetBudget"),
    budget_admin("/mux.v1.SendingService/BakeSpendingMacaroon").issuing(),
    budget_admin("/mux.v1.SendingService/ResolvePayment"),
    budget_admin("/mux.v1.SendingService/ReconcilePayments"),
    budget_admin("/mux.v1.PayingNodeService/SetExclusive"),
];

/// The protobuf packages of LND's services, including those that a replica does not serve.
pub const LND_PACKAGES: [&str; 15] = [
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
    "switchrpc",
    "watchonlyrpc",
];

/// One RPC of the client API, with its access rules.
#[derive(Clone, Copy, Debug)]
pub struct Rpc {
    /// The gRPC path: `/package.Service/Method`.
    pub(crate) path: &'static str,
    /// The permissions that the caller's macaroon must grant, or `None` if no macaroon is required.
    pub permissions: Option<&'static [RequiredPermission]>,
    /// Whether an application's macaroon is valid for the RPC. It needs the permissions as well.
    pub applications: ApplicationAccess,
    /// False if an application's limit of calls per second never refuses the RPC, because a refusal could cost money.
    pub(crate) is_limited: bool,
    /// True if the audit log records the RPC although it needs no operator's permission.
    is_always_audited: bool,
    /// False if the RPC can succeed without a quorum, at least with some arguments.
    pub(crate) needs_quorum: bool,
    /// True if a cluster that waits for its proxies may need the RPC to reach one.
    pub(crate) is_link_repair: bool,
    /// True if a call can stay open indefinitely, so that a revocation must end it.
    pub(crate) is_long_lived: bool,
    /// True if the response has a macaroon or a webhook's secret, which a credential of the previous key must not get.
    pub(crate) is_issuing: bool,
    /// True if one response can take hundreds of megabytes.
    is_large_list: bool,
    /// True if the handler needs the caller's rights over outgoing payments.
    pub(crate) is_about_sending: bool,
    repetition: Repetition,
    /// The HTTP method and path template of the REST route, if there is one. `{field}` stands for a request field.
    pub rest: Option<(Verb, &'static str)>,
}

/// What a second call with the same request does, unless the RPC only reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Repetition {
    /// It may take effect again.
    Unsafe,
    /// It has no further effect.
    Harmless,
    /// It has no further effect if it has the same idempotency key.
    Keyed,
}

/// An RPC's rule for the macaroons of applications. A permitted call sees only the caller's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplicationAccess {
    /// No application may call it.
    Closed,
    /// Every application may call it.
    Open,
    /// An application needs this privilege.
    Granted(Privilege),
}

impl ApplicationAccess {
    /// Returns whether an application with these privileges may call the RPC.
    pub fn permits(self, privileges: &BTreeSet<Privilege>) -> bool {
        match self {
            Self::Closed => false,
            Self::Open => true,
            Self::Granted(privilege) => privileges.contains(&privilege),
        }
    }
}

/// Declares an RPC that requires a cluster-wide macaroon with all of `permissions`.
const fn rpc(path: &'static str, permissions: &'static [RequiredPermission]) -> Rpc {
    Rpc {
        permissions: Some(permissions),
        applications: ApplicationAccess::Closed,
        needs_quorum: true,
        ..open(path)
    }
}

/// Declares an RPC that applications may call too. Its handler must reveal and change nothing of other applications.
const fn scoped(path: &'static str, permissions: &'static [RequiredPermission]) -> Rpc {
    Rpc { applications: ApplicationAccess::Open, ..rpc(path, permissions) }
}

/// Like [`scoped`], but an application needs a privilege.
const fn granted(
    privilege: Privilege,
    path: &'static str,
    permissions: &'static [RequiredPermission],
) -> Rpc {
    Rpc { applications: ApplicationAccess::Granted(privilege), ..rpc(path, permissions) }
}

/// Declares one of LND's RPCs about outgoing payments. Some clients read any error as a failed payment.
const fn payment(path: &'static str) -> Rpc {
    Rpc { is_about_sending: true, ..scoped(path, ANY_MACAROON).unlimited() }
}

/// Declares an RPC whose handler requires the budget admin macaroon.
const fn budget_admin(path: &'static str) -> Rpc {
    Rpc { is_about_sending: true, ..rpc(path, BUDGETS) }
}

/// Declares an RPC that requires no macaroon.
const fn open(path: &'static str) -> Rpc {
    Rpc {
        path,
        permissions: None,
        applications: ApplicationAccess::Open,
        is_limited: true,
        is_always_audited: false,
        needs_quorum: false,
        is_link_repair: false,
        is_long_lived: false,
        is_issuing: false,
        is_large_list: false,
        is_about_sending: false,
        repetition: Repetition::Unsafe,
        rest: None,
    }
}

impl Rpc {
    const fn get(self, template: &'static str) -> Self {
        Self { rest: Some((Verb::Get, template)), ..self }
    }

    const fn post(self, template: &'static str) -> Self {
        Self { rest: Some((Verb::Post, template)), ..self }
    }

    const fn delete(self, template: &'static str) -> Self {
        Self { rest: Some((Verb::Delete, template)), ..self }
    }

    const fn without_quorum(self) -> Self {
        Self { needs_quorum: false, ..self }
    }

    const fn repairs_link(self) -> Self {
        Self { is_link_repair: true, ..self }
    }

    const fn long_lived(self) -> Self {
        Self { is_long_lived: true, ..self }
    }

    const fn issuing(self) -> Self {
        Self { is_issuing: true, ..self }
    }

    const fn large_list(self) -> Self {
        Self { is_large_list: true, ..self }
    }

    const fn unlimited(self) -> Self {
        Self { is_limited: false, ..self }
    }

    const fn keyed(self) -> Self {
        Self { repetition: Repetition::Keyed, ..self }
    }

    const fn repeatable(self) -> Self {
        Self { repetition: Repetition::Harmless, ..self }
    }

    /// Returns whether calls with the same idempotency key take effect only once.
    pub fn takes_idempotency_key(&self) -> bool {
        self.repetition == Repetition::Keyed
    }

    /// Returns whether the RPC must refuse an idempotency key, because it could not keep what the key promises.
    pub fn refuses_idempotency_key(&self) -> bool {
        let needed = self.permissions.unwrap_or_default();
        let only_reads = !needed.is_empty() && needed.iter().all(|(_, action)| *action == "read");
        self.repetition == Repetition::Unsafe && !only_reads && !matches!(self.rest, Some((Verb::Get, _)))
    }

    const fn audited(self) -> Self {
        Self { is_always_audited: true, ..self }
    }

    /// Returns whether the audit log records a call: operator actions, bakes, revocations, logins and cancellations,
    /// and from the console all changes to invoices.
    pub(crate) fn is_audited(&self, is_from_console: bool) -> bool {
        // An open console repeats its reads every few seconds. Its login is recorded instead.
        if is_from_console && matches!(self.rest, Some((Verb::Get, _))) {
            return false;
        }
        matches!(self.permissions, Some(OPERATE | BUDGETS | BAKE_MACAROONS | WRITE_MACAROONS))
            || self.is_always_audited
            || (is_from_console && self.permissions == Some(WRITE_INVOICES))
    }

    /// Returns whether the RPC changes the cluster, and always needs a quorum for that. This leaves out payments, which
    /// only a revocable macaroon can make.
    pub(crate) fn is_write(&self) -> bool {
        let may_write = self.permissions.unwrap_or_default().iter().any(|(_, action)| *action != "read");
        let is_read = self.permissions == Some(SIGN_MESSAGES) || matches!(self.rest, Some((Verb::Get, _)));
        self.needs_quorum && may_write && !is_read
    }

    /// Returns whether the RPC reads or changes invoices. Those about outgoing payments always need a quorum.
    pub fn is_about_invoices(&self) -> bool {
        self.permissions.unwrap_or_default().iter().any(|(entity, _)| *entity == "invoices")
    }

    /// Returns whether a session token is valid for this RPC. A session cannot pay, bake a macaroon or renew itself.
    pub fn is_for_console(&self) -> bool {
        self.rest.is_some() && self.path.starts_with("/mux.v1.") && ![LOGIN, PAY].contains(&self.path)
    }

    pub fn is_limited(&self) -> bool {
        self.is_limited
    }

    pub fn is_long_lived(&self) -> bool {
        self.is_long_lived
    }

    pub fn is_large_list(&self) -> bool {
        self.is_large_list
    }

    /// Returns the path without its leading slash: `package.Service/Method`.
    pub fn name(&self) -> &'static str {
        self.path.trim_start_matches('/')
    }
}

/// Returns the RPC with exactly this gRPC path, if a replica serves it.
pub fn find(path: &str) -> Option<&'static Rpc> {
    RPCS.iter().find(|rpc| rpc.path == path)
}

/// The HTTP method of a REST route, which determines where the request's fields are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// The fields are in the path and the query.
    Get,
    /// The fields are in the body.
    Post,
    /// The fields are in the path and the query.
    Delete,
}

impl Verb {
    /// Returns the name of the HTTP method.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Get => "GET",
            Self::Post => "POST",
            Self::Delete => "DELETE",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message as _;

    #[test]
    fn the_table_lists_each_served_method_once() {
        let files = |bytes| prost_types::FileDescriptorSet::decode(bytes).unwrap().file;
        let own = files(mux_proto::DESCRIPTORS).into_iter();
        let own = own.filter(|file| ["lnmux", "mux.v1"].contains(&file.package()));
        let mut served = Vec::new();
        for file in own.chain(files(mux_proto::LND_DESCRIPTORS)) {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    if let Some(rpc @ Rpc { permissions: Some([_, ..]), .. }) = find(&path) {
                        assert!(rpc.is_long_lived || !method.server_streaming(), "{path} is a stream");
                    }
                    if find(&path).is_some() || !LND_PACKAGES.contains(&file.package()) {
                        served.push(path);
                    }
                }
            }
        }
        let mut declared: Vec<&str> = RPCS.iter().map(|rpc| rpc.path).collect();
        served.sort_unstable();
        declared.sort_unstable();
        assert_eq!(declared, served);
    }

    #[test]
    fn exactly_the_rpcs_that_return_a_macaroon_or_a_secret_are_issuing() {
        let mut count = 0;
        for bytes in [mux_proto::DESCRIPTORS, mux_proto::LND_DESCRIPTORS] {
            let files = prost_types::FileDescriptorSet::decode(bytes).unwrap().file;
            let mut with_credential = Vec::new();
            for file in &files {
                for message in &file.message_type {
                    if message.field.iter().any(|field| ["macaroon", "secret"].contains(&field.name())) {
                        with_credential.push(format!(".{}.{}", file.package(), message.name()));
                    }
                }
            }
            for file in &files {
                for service in &file.service {
                    for method in &service.method {
                        let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                        let is_issuing = with_credential.iter().any(|name| name == method.output_type());
                        assert!(find(&path).is_none_or(|rpc| rpc.is_issuing == is_issuing), "{path}");
                        count += usize::from(is_issuing);
                    }
                }
            }
        }
        assert!(count >= 8, "{count}");
    }

    #[test]
    fn no_operator_action_is_open_to_every_application() {
        for Rpc { path, permissions, applications, is_long_lived, .. } in RPCS {
            if matches!(*permissions, Some(OPERATE | BAKE_MACAROONS | WRITE_MACAROONS | SIGN_MESSAGES)) {
                assert_ne!(*applications, ApplicationAccess::Open, "{path}");
            }
            if *permissions == Some(BUDGETS) {
                assert_eq!(*applications, ApplicationAccess::Closed, "{path}");
            }
            let is_granted = matches!(applications, ApplicationAccess::Granted(_));
            assert!(!(is_granted && *is_long_lived), "{path} would outlive its privilege");
        }
    }

    #[test]
    fn an_rpc_that_needs_a_quorum_and_is_audited_is_a_write_unless_it_only_lists() {
        for rpc in RPCS {
            let is_list = rpc.path.contains("/List");
            assert!(rpc.is_write() || !rpc.needs_quorum || !rpc.is_audited(false) || is_list, "{}", rpc.path);
            assert!(!(rpc.is_write() && (is_list || rpc.is_long_lived)), "{}", rpc.path);
        }
    }

    #[test]
    fn a_console_session_saves_a_backup_with_an_audit_line_and_cannot_confirm_it() {
        let save = find("/mux.v1.ClusterService/SaveBackup").unwrap();
        assert!(save.is_for_console() && save.is_audited(true));
        assert!(!find("/mux.v1.ClusterService/ConfirmBackup").unwrap().is_for_console());
    }

    #[test]
    fn only_state_logins_and_outgoing_payments_need_no_permission() {
        for Rpc { path, permissions, .. } in RPCS {
            let is_payment =
                !path.starts_with("/mux.") && (path.contains("Payment") || path.contains("/SendToRoute"));
            let is_login = [CREATE_TICKET, LOGIN, LOGOUT, GET_SESSION].contains(path);
            assert_eq!(permissions.is_none(), path.starts_with("/lnrpc.State/"), "{path}");
            assert_eq!(
                *permissions == Some(ANY_MACAROON),
                is_payment || is_login || [FETCH_INVOICE, PAY].contains(path),
                "{path}"
            );
        }
    }
}
