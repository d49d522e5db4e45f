//! The command line.

mod invoice;

pub(super) use invoice::{
    AddArgs, GivenPreimage, HoldArgs, InvoiceCommand, ListArgs, State, TermsArgs, WatchArgs,
};

use super::macaroon::{BakeArgs, MacaroonCommand};
use super::webhook::WebhookCommand;
use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use invoice::parse_hash;
use mux_raft::types::{NodePubkey, PaymentHash};
use muxd_common::input::count::{blocks, channel, count, millisat};
use muxd_common::input::duration::{self, Unit, parse_duration};
use muxd_common::input::identifier::parse_identifier;
use muxd_common::input::switch::switch;
use muxd_replica::config::first_id;
use std::path::PathBuf;

/// Talks to a cluster of the replicated Lightning multiplexer.
///
/// Exit codes: 0 done; 1 refused; 2 wrong command line; 3 outcome unknown, repeat the command to find out;
/// 4 unavailable, nothing happened, try again.
#[derive(Debug, Parser)]
#[command(name = "muxcli", version, verbatim_doc_comment)]
pub struct Cli {
    /// Which cluster.
    #[command(flatten)]
    pub target: Target,
    /// JSON instead of tables. Fields are never renamed or removed.
    #[arg(long, global = true)]
    pub json: bool,
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// How to reach a cluster.
#[derive(Debug, Args)]
pub struct Target {
    /// host:port of a replica's API. Several, separated by commas or each with its own flag, are tried in turn: when one cannot be
    /// reached, has no quorum or does not answer.
    #[arg(
        long,
        visible_alias = "address",
        env = "MUXCLI_RPC",
        value_delimiter = ',',
        value_name = "HOST:PORT",
        global = true
    )]
    pub rpc: Vec<String>,
    /// The cluster's api.pem.
    #[arg(long, env = "MUXCLI_TLS_CERT", value_name = "FILE", global = true)]
    pub tls_cert: Option<PathBuf>,
    /// The cluster's admin.macaroon.
    #[arg(long, env = "MUXCLI_MACAROON", value_name = "FILE", global = true)]
    pub macaroon: Option<PathBuf>,
    /// A replica's muxd.toml, on its own machine: says all of the above.
    #[arg(long, env = "MUXCLI_CONFIG", value_name = "FILE", global = true)]
    pub config: Option<PathBuf>,
    /// How long to wait for an answer, in seconds or as in 5min. [default: 10; drain: 30; member want: 60; member add and
    /// front-node disable --wait: 600]
    #[arg(long, env = "MUXCLI_TIMEOUT", value_name = "TIME", global = true, value_parser = duration::seconds)]
    pub timeout: Option<u64>,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// The cluster at a glance.
    Status,
    /// Invoices: make, look at, follow, settle, cancel.
    #[command(subcommand)]
    Invoice(InvoiceCommand),
    /// HTLCs: look at, resolve by hand.
    #[command(subcommand)]
    Htlc(HtlcCommand),
    /// Hands leadership to another replica.
    TransferLeader {
        /// The replica; left out: any that is up to date.
        #[arg(value_parser = replica)]
        target: Option<u64>,
    },
    /// Backups: save one, look into one.
    #[command(subcommand)]
    Backup(BackupCommand),
    /// After a restoration from a backup; `muxcli status` shows how it stands.
    #[command(subcommand)]
    Restore(RestoreCommand),
    /// The cluster as a whole: found it.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Replicas: list, want, add, promote, remove.
    #[command(subcommand)]
    Member(MemberCommand),
    /// Ends one replica in order: it hands over its streams and leadership, and exits.
    ///
    /// It is the one that --config or --rpc names. It exits when --timeout is over, whatever is left to do then.
    Drain {
        /// Also when the cluster has no quorum without it, or nobody can tell: no payment is decided then until it is
        /// back.
        #[arg(long)]
        force: bool,
    },
    /// Shows the cluster's settings, and changes those that are given.
    Settings(SettingsArgs),
    /// Front nodes: list, add, disable, enable, remove.
    #[command(subcommand)]
    FrontNode(FrontNodeCommand),
    /// Prints the code (LNURL) of a Lightning address, which wallets scan. Asks nobody.
    Lnurl {
        /// As in shop@pay.example
        address: String,
        /// And as a QR code.
        #[arg(long)]
        qr: bool,
    },
    /// Webhooks: add, list, pause, remove, test.
    #[command(subcommand)]
    Webhook(WebhookCommand),
    /// Shows what a payment request says, whoever made it. Asks nobody.
    Decode {
        /// The payment request (BOLT 11), as it was pasted. Left out: what standard input has.
        #[arg(value_name = "BOLT11")]
        text: Vec<String>,
        /// And as a QR code.
        #[arg(long)]
        qr: bool,
    },
    /// Prints what a shell needs to complete the command lines of this program.
    Completion {
        /// The shell.
        #[arg(ignore_case = true)]
        shell: Shell,
    },
    /// Bakes a macaroon for an application, with LND's permissions.
    #[command(name = "bakemacaroon")]
    BakeMacaroon(BakeArgs),
    /// Root keys of macaroons: list, revoke.
    #[command(subcommand)]
    Macaroon(MacaroonCommand),
}

/// `muxcli backup …`
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Saves a consistent backup of the running cluster into a new file and checks it.
    Save {
        /// The file; must not exist.
        file: PathBuf,
        /// From the last replica that is left when the majority is gone for good: what it has applied, although
        /// others may have acknowledged more.
        #[arg(long)]
        without_quorum: bool,
    },
    /// Checks a backup in full and shows what it is of.
    Inspect {
        /// The file.
        file: PathBuf,
    },
}

/// `muxcli restore …`
#[derive(Debug, Subcommand)]
pub enum RestoreCommand {
    /// Goes on without LND's word on the HTLCs that are still in doubt. What was settled after the backup and
    /// is not known may then be failed and lost: only when the front node will not come back.
    Accept,
}

/// `muxcli cluster …`
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Says that the cluster is new, if `muxd init` did not or more than a day ago. Ask a replica that waits to begin: it founds
    /// the cluster with a majority of the first members, unless one that answers has ever written anything.
    Found,
}

/// `muxcli member …`
#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// Lists the replicas as the leader sees them.
    List,
    /// Says which replicas are wanted, all of them: those that are missing join by themselves once they run, the others are
    /// removed. Refused as a whole if that costs the quorum. May be repeated.
    Want(WantArgs),
    /// Adds a running replica: it copies the log, then it votes.
    Add {
        /// Its id, never used before in this cluster.
        #[arg(value_parser = replica)]
        id: u64,
        /// host:port at which the other replicas reach it.
        address: String,
        /// Leave it a learner: it copies the log and does not vote.
        #[arg(long)]
        learner: bool,
    },
    /// Lets a learner that has caught up vote.
    Promote {
        /// The learner.
        #[arg(value_parser = replica)]
        id: u64,
    },
    /// Removes a replica for good: its process ends, its id never comes back.
    Remove {
        /// The replica.
        #[arg(value_parser = replica)]
        id: u64,
        /// Also when the next failure then stops the cluster.
        #[arg(long)]
        force: bool,
    },
}

/// `muxcli member want`
#[derive(Debug, Args)]
pub struct WantArgs {
    /// As their configurations call them: cluster.replica_name, such as mux-0, or cluster.replica_id.
    #[arg(required = true, value_name = "NAME")]
    pub names: Vec<String>,
    /// Also when the next failure then stops the cluster.
    #[arg(long)]
    pub force: bool,
    /// For tools that say this before each change of an installation: a muxd.toml that was in effect. If there is none, there is no
    /// cluster yet, and nothing is done. If all whom it names are still wanted, nobody goes. And if these are all, it is no failure
    /// that the cluster does not answer.
    #[arg(long, value_name = "FILE")]
    pub former: Option<PathBuf>,
}

/// A replica's name stays when its number changes, so only the cluster could tell which one is meant.
fn replica(text: &str) -> Result<u64, String> {
    match first_id(text.trim()) {
        Ok(first) => Err(format!(
            "{text:?} is a name: write the replica's number, as `muxcli member list` shows it (a new {text} begins as {first})"
        )),
        Err(_) => count(text),
    }
}

/// `muxcli htlc …`
#[derive(Debug, Subcommand)]
pub enum HtlcCommand {
    /// Lists HTLCs.
    List {
        /// Only those of this invoice.
        #[arg(long, value_parser = parse_hash)]
        hash: Option<PaymentHash>,
        /// Only those at this front node: its alias or public key.
        #[arg(long)]
        node: Option<String>,
        /// Only those whose end is not known.
        #[arg(long)]
        unresolved: bool,
        /// At most this many.
        #[arg(long, default_value_t = 100, value_parser = count::<u32>)]
        limit: u32,
    },
    /// An operator's word on an HTLC whose end LND can no longer tell. Final, and kept.
    Resolve {
        /// The front node: its alias or public key.
        #[arg(long, value_name = "NODE")]
        node: String,
        /// The incoming channel: its number, or as in 638x2765x0.
        #[arg(long, value_parser = channel)]
        chan_id: u64,
        /// The HTLC's index in it.
        #[arg(long, value_parser = count::<u64>)]
        htlc_id: u64,
        /// What became of the money.
        #[arg(ignore_case = true)]
        outcome: Outcome,
    },
}

/// What became of an HTLC's money.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Outcome {
    /// It arrived.
    Settled,
    /// It did not.
    Lost,
}

/// `muxcli settings`
#[derive(Debug, Args)]
pub struct SettingsArgs {
    /// Settle complete sets at once (true), or let an application decide (false).
    #[arg(long, value_name = "BOOL", value_parser = switch)]
    pub auto_settle: Option<bool>,
    /// Blocks kept in hand before LND's own deadline.
    #[arg(long, value_name = "BLOCKS", value_parser = blocks::<u32>)]
    pub margin_blocks: Option<u32>,
    /// How long an incomplete set may wait, in milliseconds or as in 60s.
    #[arg(long, value_name = "TIME", value_parser = duration::milliseconds)]
    pub mpp_timeout_ms: Option<u64>,
    /// How long an accepted set may wait for an application, in milliseconds or as in 1h.
    #[arg(long, value_name = "TIME", value_parser = duration::milliseconds)]
    pub accept_timeout_ms: Option<u64>,
    /// HTLCs in one set.
    #[arg(long, value_name = "NUMBER", value_parser = count::<u32>)]
    pub max_parts_per_set: Option<u32>,
    /// Undecided HTLCs of one channel.
    #[arg(long, value_name = "NUMBER", value_parser = count::<u32>)]
    pub max_held_per_channel: Option<u32>,
    /// How long finished invoices are kept: a number of days, as in 12 weeks, or "forever".
    #[arg(long, value_name = "DAYS|forever", value_parser = parse_keep)]
    pub keep_finished: Option<Keep>,
    /// Report SETTLED on LND's API at the settle decision, as LND does (true), or at the final resolution (false).
    #[arg(long, value_name = "BOOL", value_parser = switch)]
    pub lnd_settled_at_decision: Option<bool>,
}

/// How long finished invoices are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keep {
    /// 0: for ever.
    pub ms: u64,
}

fn parse_keep(text: &str) -> Result<Keep, String> {
    const DAY_MS: u64 = 86_400_000;
    if text.trim().eq_ignore_ascii_case("forever") {
        return Ok(Keep { ms: 0 });
    }
    match parse_duration(text, Unit::Day)?.checked_mul(DAY_MS) {
        Some(ms) if ms > 0 => Ok(Keep { ms }),
        _ => Err("give a number of days from 1 on, or \"forever\"".to_owned()),
    }
}

/// `muxcli front-node …`
#[derive(Debug, Subcommand)]
pub enum FrontNodeCommand {
    /// Shows all front nodes and how they are reached.
    List,
    /// Adds a front node to the running cluster, or changes one that was added.
    Add(Box<AddFrontNodeArgs>),
    /// No new invoice names it; its link goes on, so that what is held or promised is still received.
    Disable {
        /// Its alias or public key.
        node: String,
        /// Then waits until nothing is held there: now LND can be restarted without hitting a payment. Interrupted, it may
        /// be repeated. Enable the node afterwards.
        #[arg(long)]
        wait: bool,
    },
    /// New invoices name it again.
    Enable {
        /// Its alias or public key.
        node: String,
    },
    /// Ends its link for good.
    Remove {
        /// Its alias or public key.
        node: String,
        /// Even if the end of some of its HTLCs is not known.
        #[arg(long)]
        force: bool,
    },
}

/// `muxcli front-node add`
#[derive(Debug, Args)]
pub struct AddFrontNodeArgs {
    /// identity_pubkey from `lncli getinfo`.
    #[arg(value_parser = parse_identifier::<NodePubkey>)]
    pub pubkey: NodePubkey,
    /// Short name for people and metric labels.
    #[arg(long)]
    pub alias: String,
    /// Where LND's gRPC answers; several if it has standbys.
    #[arg(long, value_name = "HOST:PORT", required = true)]
    pub endpoint: Vec<String>,
    /// LND's tls.cert, a file here: one for all endpoints, or one for each.
    #[arg(long, value_name = "FILE", required = true)]
    pub lnd_cert: Vec<PathBuf>,
    /// Where its macaroon lies on every replica; a relative path is relative to the replica's muxd.toml.
    #[arg(long, value_name = "PATH")]
    pub lnd_macaroon: String,
    /// Where it runs: a replica of the same zone holds its link, if possible.
    #[arg(long, default_value = "")]
    pub zone: String,
    /// Fee of the hop to the virtual node.
    #[arg(long, default_value_t = 0, value_name = "MSAT", value_parser = millisat)]
    pub fee_base_msat: u32,
    /// Fee of the hop, millionths.
    #[arg(long, default_value_t = 0, value_name = "PPM", value_parser = count::<u32>)]
    pub fee_ppm: u32,
    /// Blocks between incoming and outgoing expiry.
    #[arg(long, default_value_t = 80, value_name = "BLOCKS", value_parser = blocks::<u16>)]
    pub cltv_delta: u16,
    /// Do not connect to it first.
    #[arg(long)]
    pub no_check: bool,
}

impl SettingsArgs {
    /// Nothing is to be changed.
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
    }
}
