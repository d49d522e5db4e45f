//! The command-line arguments of `muxcli`. The doc comments are the `--help` text.

mod front_node;
mod invoice;

pub(super) use front_node::{AddFrontNodeArgs, FrontNodeCommand, JoinFrontNodeArgs};
pub(super) use invoice::{
    AddArgs, HoldArgs, InvoiceCommand, InvoiceStateArg, InvoiceTermsArgs, ListArgs, PreimageArg, WatchArgs,
    nothing_more, parse_hash,
};

use super::address::AddressCommand;
use super::app::AppCommand;
use super::books::BooksCommand;
use super::certificates::CertificatesCommand;
use super::decommission::DecommissionCommand;
use super::firewall::FirewallArgs;
use super::help::GLOBAL_OPTIONS;
use super::indexes::RaiseIndexesArgs;
use super::keys::KeysCommand;
use super::ledger::LedgerCommand;
use super::macaroon::{BakeArgs, MacaroonCommand};
use super::offer::OfferCommand;
use super::rollout::RolloutArgs;
use super::sending::{BudgetCommand, PayArgs, PaymentCommand};
use super::webhook::WebhookCommand;
use anyhow::anyhow;
use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use mux_raft::types::{Msat, PaymentHash};
use muxd_common::input::amount::parse_amount;
use muxd_common::input::count::{channel, count};
use muxd_common::input::duration;
use muxd_common::input::switch::switch;
use muxd_setup::config::first_id;
use std::path::PathBuf;

/// Command-line client for a cluster of the replicated Lightning multiplexer.
///
/// Exit codes:
///   0  success
///   1  the request was rejected, or a local error occurred
///   2  invalid command line
///   3  outcome unknown: the request may have taken effect; repeat the command to find out (`pay` only with the `--key` that it printed)
///   4  unavailable: the request had no effect; try again
#[derive(Debug, Parser)]
#[command(name = "muxcli", version, verbatim_doc_comment, next_help_heading = GLOBAL_OPTIONS)]
pub struct Cli {
    /// Connection options.
    #[command(flatten)]
    pub target: ConnectionArgs,
    /// Print JSON instead of tables. JSON fields are never renamed or removed.
    #[arg(long, global = true)]
    pub json: bool,
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: Command,
}

/// Options for connecting to a cluster.
#[derive(Clone, Debug, Args)]
pub struct ConnectionArgs {
    /// Address of a replica's API. For several replicas, repeat the flag or separate the addresses with commas. The
    /// next replica is tried when one is unreachable, has no quorum or does not respond.
    #[arg(
        long,
        visible_alias = "address",
        env = "MUXCLI_RPC",
        value_delimiter = ',',
        value_name = "HOST:PORT",
        global = true
    )]
    pub rpc: Vec<String>,
    /// Path of the API's TLS certificate (api.pem).
    #[arg(long, env = "MUXCLI_TLS_CERT", value_name = "FILE", global = true)]
    pub tls_cert: Option<PathBuf>,
    /// Path of the client certificate, for a cluster that sets security.client_ca.
    #[arg(long, env = "MUXCLI_TLS_CLIENT_CERT", value_name = "FILE", global = true)]
    pub tls_client_cert: Option<PathBuf>,
    /// Path of the client certificate's private key.
    #[arg(long, env = "MUXCLI_TLS_CLIENT_KEY", value_name = "FILE", global = true)]
    pub tls_client_key: Option<PathBuf>,
    /// Path of the macaroon to authenticate with, such as lnd-admin.macaroon.
    #[arg(long, env = "MUXCLI_MACAROON", value_name = "FILE", global = true)]
    pub macaroon: Option<PathBuf>,
    /// Path of a local replica's muxd.toml. Provides the defaults for --rpc, --tls-cert and --macaroon.
    #[arg(long, env = "MUXCLI_CONFIG", value_name = "FILE", global = true)]
    pub config: Option<PathBuf>,
    /// Time to wait for a response, in seconds or with a unit such as 5min. [default: 10; drain: 75; member want and
    /// pay: 60; member add, payment reconcile and front-node disable --wait: 600]
    #[arg(long, env = "MUXCLI_TIMEOUT", value_name = "TIME", global = true, value_parser = duration::seconds)]
    pub timeout: Option<u64>,
}

/// The subcommands of `muxcli`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the status of the cluster, its replicas and its front nodes.
    Status,
    /// Check the whole installation, and print a remedy for each finding. Needs no quorum.
    ///
    /// The exit code is 0 if nothing is critical, 1 after a critical finding, 3 if a check could not be made, and 4 if
    /// no replica responds.
    Doctor {
        /// Also exit with 1 after a warning, and with 3 if zones, proxies or journals are not set up.
        #[arg(long)]
        strict: bool,
    },
    /// Print a link that logs a browser in to the web console. It is valid for five minutes.
    Console {
        /// The address at which browsers reach the replicas, such as that of an Ingress. Default: the replica's API.
        #[arg(long, env = "MUXCLI_CONSOLE_URL", value_parser = super::console::parse_url)]
        url: Option<String>,
    },
    /// Add and manage applications, each of which sees only its own invoices and payments.
    #[command(subcommand)]
    App(AppCommand),
    /// Create, show, list, export, watch, settle or cancel invoices.
    #[command(subcommand)]
    Invoice(InvoiceCommand),
    /// Find invoices and outgoing payments by hash, preimage, payment request, description, amount or time.
    Search(super::search::SearchArgs),
    /// Create, list or disable BOLT 12 offers, or fetch a payment request for one.
    #[command(subcommand)]
    Offer(OfferCommand),
    /// Pay an invoice, an offer, an address or an LNURL from a budget. Needs a macaroon from `muxcli app add` or `muxcli budget add`.
    ///
    /// The cluster tries routes until --timeout expires, and the command waits 15 seconds longer. If the connection
    /// breaks, it continues at another replica and never pays twice. After exit code 3, the payment may still succeed.
    ///
    /// Without --key, each run is a new payment, except for an invoice. To continue one, pass the key that it printed.
    Pay(PayArgs),
    /// Show, list, watch, resolve or reconcile outgoing payments.
    #[command(subcommand)]
    Payment(PaymentCommand),
    /// Create, change or list the budgets of outgoing payments.
    ///
    /// All commands except `list` need the macaroon from `muxd bake-budget-admin`. To end a budget, revoke its root key
    /// with `muxcli macaroon revoke`.
    #[command(subcommand)]
    Budget(BudgetCommand),
    /// Export all money received and sent, or print a statement, for accounting.
    #[command(subcommand)]
    Ledger(LedgerCommand),
    /// List HTLCs, or resolve one manually.
    #[command(subcommand)]
    Htlc(HtlcCommand),
    /// Transfer Raft leadership to another replica.
    TransferLeader {
        /// Id of the new leader. Default: any replica that is up to date.
        #[arg(value_parser = replica)]
        target: Option<u64>,
    },
    /// Save or inspect a backup.
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Check the cluster's records against the receipt journals and the paying nodes.
    #[command(subcommand)]
    Books(BooksCommand),
    /// Check that the cluster has finished its work, and export its records before you stop using it.
    #[command(subcommand)]
    Decommission(DecommissionCommand),
    /// Complete a restore from a backup. `muxcli status` shows the progress.
    #[command(subcommand)]
    Restore(RestoreCommand),
    /// Bootstrap or resume a cluster, raise its indexes, or confirm its time.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// List, add, promote or remove replicas, or declare the desired members.
    #[command(subcommand)]
    Member(MemberCommand),
    /// Renew the replicas' TLS certificates, or replace their keys.
    #[command(subcommand)]
    Certificates(CertificatesCommand),
    /// Rotate the key behind all macaroons, console sessions and webhook secrets.
    ///
    /// These commands authenticate with the seed and the keys in the cluster directory, which also provides the defaults
    /// for --rpc and --tls-cert. They are safe to repeat. The exit code is 1 if a member lacks the key.
    #[command(subcommand)]
    Keys(KeysCommand),
    /// Shut down a replica gracefully, after transferring its LND streams and leadership.
    ///
    /// Drains the replica that --config or --rpc refers to, and returns when it can be started again. If both are set,
    /// they must agree. The replica exits when --timeout expires, even if the transfer is incomplete.
    Drain {
        /// Drain even if the cluster would lose its quorum, or if that cannot be determined. Without a quorum, no
        /// payment is decided until the replica is back.
        #[arg(long)]
        force: bool,
    },
    /// Show the cluster settings, and change those that are passed as flags.
    Settings(SettingsArgs),
    /// List, add, disable, enable or remove front nodes.
    #[command(subcommand)]
    FrontNode(FrontNodeCommand),
    /// Show the largest receivable payment, and which front nodes a new invoice would name and why.
    Hints {
        /// Amount of the invoice, with a unit such as 2500sat. Default: an invoice without an amount.
        #[arg(value_parser = parse_amount)]
        amount: Option<Msat>,
    },
    /// Show and change the HTLC firewall of the proxies.
    Firewall(FirewallArgs),
    /// Add, list or remove Lightning addresses.
    #[command(subcommand)]
    Address(AddressCommand),
    /// Print the LNURL of a Lightning address, for wallets to scan. Works offline.
    Lnurl {
        /// Lightning address, such as shop@pay.example.
        address: String,
        /// Also print a QR code.
        #[arg(long)]
        qr: bool,
    },
    /// Manage webhooks and their failed deliveries.
    #[command(subcommand)]
    Webhook(WebhookCommand),
    /// Decode any BOLT 11 payment request or BOLT 12 offer. Works offline.
    Decode {
        /// The payment request or offer. Default: read it from standard input.
        #[arg(value_name = "TEXT")]
        text: Vec<String>,
        /// Also print a QR code.
        #[arg(long)]
        qr: bool,
    },
    /// Print a shell completion script.
    Completion {
        /// The shell to generate the script for.
        #[arg(ignore_case = true)]
        shell: Shell,
    },
    /// Bake a macaroon with LND's permission names. To isolate an application, use `muxcli app add` instead.
    #[command(name = "bakemacaroon")]
    BakeMacaroon(BakeArgs),
    /// List or revoke macaroon root keys.
    #[command(subcommand)]
    Macaroon(MacaroonCommand),
}

/// `muxcli backup …`
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Save a consistent backup of the running cluster to a new file, and verify it.
    Save {
        /// Path of the backup file. It must not exist yet.
        file: PathBuf,
        /// Back up a surviving replica after the quorum is permanently lost. The backup contains only what this replica
        /// has applied, and may lack writes that other replicas acknowledged.
        #[arg(long)]
        without_quorum: bool,
        /// Encrypt the backup to this age public key (age1…). For several recipients, repeat the flag or separate the
        /// keys with commas.
        #[arg(
            long = "recipient",
            env = "MUXCLI_BACKUP_RECIPIENTS",
            value_delimiter = ',',
            value_name = "KEY"
        )]
        recipients: Vec<String>,
        /// Write the backup's checksum to this file. The cluster's backup metrics then advance only when `backup inspect
        /// --receipt` has verified a stored copy.
        #[arg(long, env = "MUXCLI_BACKUP_RECEIPT", value_name = "FILE")]
        receipt: Option<PathBuf>,
    },
    /// Verify a backup file completely and print a summary.
    Inspect {
        /// Path of the backup file.
        file: PathBuf,
        /// The age identity file that decrypts an encrypted backup.
        #[arg(long, env = "MUXCLI_BACKUP_IDENTITY", value_name = "FILE", hide_env_values = true)]
        identity: Option<PathBuf>,
        /// Compare the backup with this receipt from `backup save`, which needs no identity, and then report to the
        /// cluster that the backup is stored.
        #[arg(long, env = "MUXCLI_BACKUP_RECEIPT", value_name = "FILE")]
        receipt: Option<PathBuf>,
    },
}

/// `muxcli restore …`
#[derive(Debug, Subcommand)]
pub enum RestoreCommand {
    /// Wait until a restored cluster serves, save its first backup, and reconcile its outgoing payments.
    ///
    /// It waits up to two minutes for a quorum and for the undetermined HTLCs, and lists the gaps that remain.
    Finish(super::restore::FinishArgs),
    /// Stop waiting for LND to report on the HTLCs that are still undetermined.
    ///
    /// An HTLC that was settled after the backup may then be failed, and its funds lost. Use this command only if the
    /// front node will not come back soon.
    Accept {
        /// Accept the restore's gaps instead, and keep waiting for the undetermined HTLCs.
        ///
        /// Subscribers can then resume from an index before the restore, although they may have missed payments.
        /// Reconcile your applications first, for the periods that `muxcli status` lists.
        #[arg(long)]
        gaps: bool,
        /// Accept instead that the restore may lack idempotency keys, so that `muxcli pay --key` and `Pay` work again.
        ///
        /// A repeated call whose key was lost then pays a second time. First compare your applications' pending payments
        /// with `muxcli payment list`.
        #[arg(long, conflicts_with = "gaps")]
        lost_keys: bool,
    },
}

/// `muxcli cluster …`
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Bootstrap a new cluster that has no valid bootstrap marker.
    ///
    /// This is needed if the cluster was not created by `muxd init`, or was created more than a day ago. Connect to a
    /// replica that is waiting to bootstrap. It forms the cluster with a majority of the initial members, unless a
    /// reachable member already has data.
    Found,
    /// Raise the cluster's indexes above those of an LND node, so that an application can move from that node.
    ///
    /// An index never decreases, and a value that the cluster has reached changes nothing. Without flags, the command
    /// shows the last indexes.
    RaiseIndexes(RaiseIndexesArgs),
    /// Confirm that the replicas' clocks are right, so that the cluster's time follows them.
    ///
    /// A time that is behind steps forward, which expires invoices for good. If it is ahead, new records get the right
    /// date, and existing ones keep theirs. This machine's clock and the front nodes' clocks must not disagree.
    ConfirmTime {
        /// Step forward even if this machine's clock or the front nodes' clocks show another time.
        #[arg(long)]
        force: bool,
    },
    /// Let a suspended cluster act on the data that it has. A restore is the safe repair.
    ///
    /// Use this after `muxd proxy --reset-fence`, or if the cluster waits for a proxy after a restart and every proxy's
    /// directory is lost. The command fails if a proxy still has newer data, or serves a restored cluster.
    Resume {
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
}

/// `muxcli member …`
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List the replicas and their replication state, as seen by the leader.
    List,
    /// Declare the complete set of desired members.
    ///
    /// Missing replicas join automatically once they are running, and members that are not listed are removed. The
    /// whole request is rejected if the cluster would lose its quorum. It is safe to repeat.
    Want(WantArgs),
    /// Add a running replica as a learner, and promote it to voter once it has caught up.
    Add {
        /// Id of the new replica. It must never have been used in this cluster, so that old data cannot vote.
        #[arg(value_parser = replica)]
        id: u64,
        /// Raft address (host:port) at which the other replicas reach the new replica.
        address: String,
        /// Keep the replica as a learner, which replicates the Raft log but does not vote.
        #[arg(long)]
        learner: bool,
        /// First remove the unreachable member that has this address, and give its zone to the new replica.
        #[arg(long)]
        replace: bool,
    },
    /// Promote a learner that has caught up to voter.
    Promote {
        /// Id of the learner.
        #[arg(value_parser = replica)]
        id: u64,
    },
    /// Remove a replica permanently. Its process exits, and its id cannot be reused.
    Remove {
        /// Id of the replica.
        #[arg(value_parser = replica)]
        id: u64,
        /// Remove the replica even if the cluster would then tolerate no further failure.
        #[arg(long)]
        force: bool,
    },
}

/// `muxcli member want`
#[derive(Debug, Args)]
pub struct WantArgs {
    /// The desired replicas, each by its cluster.replica_name (such as mux-0) or its cluster.replica_id.
    #[arg(required = true, value_name = "NAME")]
    pub names: Vec<String>,
    /// Remove replicas even if the cluster would then tolerate no further failure.
    #[arg(long)]
    pub force: bool,
    /// The muxd.toml that was in effect before this deployment. For deployment tools that run this command before every
    /// change.
    ///
    /// If the file does not exist, there is no cluster yet and the command does nothing. If all replicas in the file
    /// are still desired, no member is removed. If the desired replicas are exactly those in the file, an unreachable
    /// cluster is not an error, except with --statefulset while a pod may be ready.
    #[arg(long, value_name = "FILE")]
    pub former: Option<PathBuf>,
    /// Checks for the Helm chart.
    #[command(flatten)]
    pub rollout: RolloutArgs,
}

/// Parses a replica id. Rejects a replica name such as `mux-0`, because the id behind a name can change and only the
/// cluster knows the current one.
fn replica(text: &str) -> anyhow::Result<u64> {
    match first_id(text.trim()) {
        Ok(first) => Err(anyhow!(
            "{text:?} is a name, not an id: write the id that `muxcli member list` shows (a new {text} starts with id {first})"
        )),
        Err(_) => count(text).map_err(anyhow::Error::msg),
    }
}

/// `muxcli htlc …`
#[derive(Debug, Subcommand)]
pub enum HtlcCommand {
    /// List the current HTLCs, and the latest ones that were refused.
    List {
        /// List only the HTLCs of the invoice with this payment hash.
        #[arg(long, value_parser = parse_hash)]
        hash: Option<PaymentHash>,
        /// List only the HTLCs at this front node (alias or public key).
        #[arg(long)]
        node: Option<String>,
        /// List only HTLCs whose final resolution is not known.
        #[arg(long)]
        unresolved: bool,
        /// Maximum number of HTLCs to list.
        #[arg(long, default_value_t = 100, value_parser = count::<u32>)]
        limit: u32,
    },
    /// Manually record the outcome of an HTLC that LND can no longer report on. This cannot be undone, because applications act on it.
    Resolve {
        /// Alias or public key of the front node.
        #[arg(long, value_name = "NODE")]
        node: String,
        /// Incoming channel id, as a number or in the form 638x2765x0.
        #[arg(long, value_parser = channel)]
        chan_id: u64,
        /// Index of the HTLC in the incoming channel.
        #[arg(long, value_parser = count::<u64>)]
        htlc_id: u64,
        /// Final outcome of the HTLC.
        #[arg(ignore_case = true)]
        outcome: HtlcOutcome,
    },
}

/// The final outcome of an HTLC, as entered by the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum HtlcOutcome {
    /// The funds were received.
    Settled,
    /// The funds were not received.
    Lost,
}

/// `muxcli settings`
#[derive(Debug, Args)]
pub struct SettingsArgs {
    /// Settle a payment as soon as all its parts have arrived (true), or let the application decide (false).
    #[arg(long, value_name = "BOOL", value_parser = switch)]
    pub auto_settle: Option<bool>,
    /// Safety margin in blocks. An undecided payment is failed back this many blocks before LND's own deadline.
    #[arg(long, value_name = "BLOCKS", value_parser = count::<u32>)]
    pub margin_blocks: Option<u32>,
    /// Time that an incomplete multi-part payment waits for its remaining parts, in milliseconds or with a unit such as
    /// 60s.
    #[arg(long, value_name = "TIME", value_parser = duration::milliseconds)]
    pub mpp_timeout_ms: Option<u64>,
    /// Time that a complete payment waits for the application's decision, in milliseconds or with a unit such as 1h.
    #[arg(long, value_name = "TIME", value_parser = duration::milliseconds)]
    pub accept_timeout_ms: Option<u64>,
    /// Maximum number of HTLCs in one payment.
    #[arg(long, value_name = "NUMBER", value_parser = count::<u32>)]
    pub max_parts_per_set: Option<u32>,
    /// Maximum number of undecided HTLCs on one channel.
    #[arg(long, value_name = "NUMBER", value_parser = count::<u32>)]
    pub max_held_per_channel: Option<u32>,
    /// Retention period for finished invoices: a number of days, a duration such as "12 weeks", or "forever".
    #[arg(long, value_name = "DAYS|forever", value_parser = parse_keep)]
    pub keep_finished: Option<InvoiceRetention>,
    /// When the LND-compatible API reports an invoice as SETTLED: as soon as the cluster decides to settle (true), or
    /// only when the HTLCs are final, as LND 0.22 does (false).
    #[arg(long, value_name = "BOOL", value_parser = switch)]
    pub lnd_settled_at_decision: Option<bool>,
    /// Whether the cluster pays its own invoices at once, without a route or a fee.
    #[arg(long, value_name = "BOOL", value_parser = switch)]
    pub internal_payments: Option<bool>,
    /// Domain of the Lightning addresses, such as pay.example, or "none".
    #[arg(long, value_name = "DOMAIN")]
    pub lnurl_domain: Option<String>,
    /// All private networks that webhooks may reach, such as 10.0.0.0/8, or "none". Separate them with commas. Needs
    /// --config or the budget admin macaroon.
    #[arg(long, value_name = "NETWORKS", value_delimiter = ',')]
    pub webhooks_allow: Vec<String>,
    /// Zone of a replica, such as 4=eu-west-1a. An empty zone clears it. Repeat the flag for several replicas.
    #[arg(long, value_name = "ID=ZONE", value_parser = parse_zone)]
    pub zone: Vec<(u64, String)>,
}

fn parse_zone(text: &str) -> anyhow::Result<(u64, String)> {
    let parsed = text.split_once('=').and_then(|(id, zone)| Some((id.trim().parse().ok()?, zone.to_owned())));
    parsed.ok_or_else(|| anyhow!("expected a replica's id and its zone: write them as in 4=eu-west-1a"))
}

/// The retention period for finished invoices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvoiceRetention {
    /// The period in milliseconds, or 0 for forever.
    pub ms: u64,
}

fn parse_keep(text: &str) -> anyhow::Result<InvoiceRetention> {
    const DAY_MS: u64 = 86_400_000;
    if text.trim().eq_ignore_ascii_case("forever") {
        return Ok(InvoiceRetention { ms: 0 });
    }
    match duration::days(text).map_err(anyhow::Error::msg)?.checked_mul(DAY_MS) {
        Some(ms) if ms > 0 => Ok(InvoiceRetention { ms }),
        _ => Err(anyhow!("invalid retention period: write a number of days (at least 1) or \"forever\"")),
    }
}

impl SettingsArgs {
    /// Returns whether no setting about payments and invoices was passed.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.auto_settle.is_none()
            && self.margin_blocks.is_none()
            && self.mpp_timeout_ms.is_none()
            && self.accept_timeout_ms.is_none()
            && self.max_parts_per_set.is_none()
            && self.max_held_per_channel.is_none()
            && self.keep_finished.is_none()
            && self.lnd_settled_at_decision.is_none()
            && self.internal_payments.is_none()
    }
}
