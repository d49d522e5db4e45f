//! The arguments of `muxcli pay`, `muxcli payment …` and `muxcli budget …`.

use crate::muxcli::annotation::AnnotationArgs;
use crate::muxcli::app::parse_name;
use crate::muxcli::args::{PreimageArg, parse_hash};
use crate::muxcli::export::parse_period;
use crate::muxcli::offer::RequestArgs;
use anyhow::anyhow;
use clap::{ArgGroup, Args, Subcommand, ValueEnum};
use mux_raft::types::{Msat, PaymentHash};
use muxd_common::input::amount::parse_amount;
use muxd_common::input::count::count;
use std::ops::Range;
use std::path::PathBuf;

/// `muxcli pay`
#[derive(Debug, Args)]
pub struct PayArgs {
    /// An invoice, an offer, a Lightning address, an LNURL, a BIP 353 name, or a `bitcoin:` URI with one of them.
    #[arg(value_name = "DESTINATION")]
    pub invoice: String,
    /// Amount with a unit, such as 2500sat. Required if the destination has no amount.
    #[arg(long, value_parser = parse_amount)]
    pub amount: Option<Msat>,
    /// Largest routing fee, with a unit. The budget can lower it. Default: the amount up to 1,000 sat, and 5% above. With a
    /// key, a reference, metadata, an address or an LNURL: the budget's limit.
    #[arg(long, value_name = "AMOUNT", value_parser = parse_amount)]
    pub fee_limit: Option<Msat>,
    /// The quantity and the note for an offer.
    #[command(flatten)]
    pub request: RequestArgs,
    /// Idempotency key. Repeating the command with the same key never pays twice.
    #[arg(long)]
    pub key: Option<String>,
    /// The reference and the metadata.
    #[command(flatten)]
    pub own: AnnotationArgs,
    /// Pay without asking for confirmation. Required if standard input is not a terminal.
    #[arg(long, short)]
    pub yes: bool,
}

/// `muxcli payment …`
#[derive(Debug, Subcommand)]
pub enum PaymentCommand {
    /// Show the totals, the paying nodes, the budgets and the payments in doubt. Works without a quorum.
    Status,
    /// List outgoing payments, newest first.
    List(PaymentListArgs),
    /// Show the latest outgoing payment of an invoice, with its attempts.
    Show {
        /// Payment hash or payment request.
        #[arg(value_parser = parse_hash)]
        hash: PaymentHash,
    },
    /// Stream the start and the end of every payment. Resumes on another replica if the connection is lost.
    Watch {
        /// Start after this event sequence number. Default: only new events.
        #[arg(long, value_name = "SEQUENCE", value_parser = count::<u64>)]
        after: Option<u64>,
    },
    /// Manually record the outcome of a payment that its front node can no longer report. This cannot be undone, because
    /// applications act on it.
    ///
    /// Needs the macaroon from `muxd bake-budget-admin`.
    Resolve(ResolveArgs),
    /// After a restore, read the payments of every paying node and allow sending again. Takes about 90 seconds.
    ///
    /// Needs --config, or the macaroon from `muxd bake-budget-admin`. It is safe to repeat.
    Reconcile {
        /// Confirm that no replica of the original cluster can still reach a front node, where it could pay an invoice
        /// a second time (required).
        #[arg(long)]
        former_replicas_stopped: bool,
        /// A node that has had the right to pay since the backup. Repeat the flag to name all of them. Required unless the
        /// configuration lists the paying nodes.
        #[arg(long, value_name = "NODE")]
        payer: Vec<String>,
    },
    /// Declare that only the cluster pays through a node, so that lookups work while that node is down.
    ///
    /// Stop the node's other paying clients first. The cluster adopts their payments. Needs the macaroon from
    /// `muxd bake-budget-admin`. It is safe to repeat.
    Exclusive {
        /// Alias or public key of the paying node.
        node: String,
        /// Withdraw the declaration. Do this before another client pays an invoice that an application may send
        /// or track, or the application may refund it.
        #[arg(long)]
        off: bool,
    },
}

/// `muxcli payment list`
#[derive(Debug, Args)]
pub struct PaymentListArgs {
    /// List only payments in this state.
    #[arg(long, ignore_case = true)]
    pub state: Option<PaymentStateArg>,
    /// First day or month in UTC on which a payment started, such as 2026-03-01 or 2026-03, or an RFC 3339 time.
    #[arg(long, value_name = "DATE", value_parser = parse_period)]
    pub from: Option<Range<u64>>,
    /// Last day or month, which is included, or an RFC 3339 time, which is not.
    #[arg(long, value_name = "DATE", value_parser = parse_period)]
    pub to: Option<Range<u64>>,
    /// List the payments that the application with this name or id sees.
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    pub app: Option<String>,
    /// List only those with exactly this reference.
    #[arg(long, value_name = "TEXT")]
    pub reference: Option<String>,
    /// Maximum number of payments to list.
    #[arg(long, default_value_t = 100, value_parser = count::<u32>)]
    pub limit: u32,
    /// List only payments with a lower index than this, to continue an earlier list.
    #[arg(long, value_name = "INDEX", value_parser = count::<u64>)]
    pub before: Option<u64>,
}

/// The state of an outgoing payment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PaymentStateArg {
    /// The payment can still succeed or fail.
    #[value(alias = "in_flight")]
    InFlight,
    /// The invoice is paid.
    Succeeded,
    /// No funds were sent.
    Failed,
}

/// `muxcli payment resolve`
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("outcome").required(true))]
pub struct ResolveArgs {
    /// Payment hash or payment request.
    #[arg(value_parser = parse_hash)]
    pub hash: PaymentHash,
    /// Record the payment as succeeded, with the preimage from the receiver or from LND.
    #[arg(long, group = "outcome", value_name = "HEX", value_parser = PreimageArg::read)]
    pub preimage: Option<PreimageArg>,
    /// Routing fee of the payment that succeeded, with a unit. Default: 0sat.
    #[arg(long, conflicts_with = "failed", value_name = "AMOUNT", value_parser = parse_amount)]
    pub fee: Option<Msat>,
    /// What the payee received if it failed some parts, with a unit. Default: the payment's amount.
    #[arg(long, conflicts_with = "failed", value_name = "AMOUNT", value_parser = parse_amount)]
    pub settled: Option<Msat>,
    /// Record the payment as failed. The application then refunds it, so be sure that it can no longer succeed.
    #[arg(long, group = "outcome")]
    pub failed: bool,
    /// Do not ask for confirmation of --failed. Required if standard input is not a terminal.
    #[arg(long, short)]
    pub yes: bool,
}

/// `muxcli budget …`
#[derive(Debug, Subcommand)]
pub enum BudgetCommand {
    /// Create a budget, and bake a macaroon that pays from it.
    Add(AddBudgetArgs),
    /// Change a budget. Its macaroons stay valid, and the values that you omit stay as they are.
    Set(SetBudgetArgs),
    /// List the budgets and their use.
    List,
    /// Bake another macaroon for a budget. All macaroons of a budget share its limits and its root key.
    Bake {
        /// Name or root key id of the budget.
        budget: String,
        /// Write the macaroon to this new file, readable only by its owner.
        #[arg(long, value_name = "FILE")]
        save_to: PathBuf,
    },
}

/// `muxcli budget add`
#[derive(Debug, Args)]
pub struct AddBudgetArgs {
    /// Name of the budget, such as the application's name.
    pub name: String,
    /// Largest amount of one payment, without its fee, with a unit such as 100000sat.
    #[arg(long, value_name = "AMOUNT", value_parser = parse_amount)]
    pub per_payment: Msat,
    /// Limit for amounts and fees together in any 24 hours, with a unit such as 0.01btc.
    #[arg(long, value_name = "AMOUNT", value_parser = parse_amount)]
    pub per_day: Msat,
    /// Fixed part of the largest routing fee of one payment, with a unit.
    #[arg(long, default_value = "10sat", value_name = "AMOUNT", value_parser = parse_amount)]
    pub fee_base: Msat,
    /// Proportional part of the largest routing fee, in parts per million of the amount. 10000 is 1%.
    #[arg(long, default_value_t = 10_000, value_name = "PPM", value_parser = parse_ppm)]
    pub fee_ppm: u32,
    /// Write the macaroon to this new file, readable only by its owner.
    #[arg(long, value_name = "FILE")]
    pub save_to: PathBuf,
}

/// `muxcli budget set`
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true))]
pub struct SetBudgetArgs {
    /// Name or root key id of the budget.
    pub budget: String,
    /// New name of the budget.
    #[arg(long, group = "change")]
    pub name: Option<String>,
    /// Largest amount of one payment, without its fee, with a unit. 0sat stops new payments.
    #[arg(long, group = "change", value_name = "AMOUNT", value_parser = parse_amount)]
    pub per_payment: Option<Msat>,
    /// Limit for amounts and fees together in any 24 hours, with a unit.
    #[arg(long, group = "change", value_name = "AMOUNT", value_parser = parse_amount)]
    pub per_day: Option<Msat>,
    /// Fixed part of the largest routing fee of one payment, with a unit.
    #[arg(long, group = "change", value_name = "AMOUNT", value_parser = parse_amount)]
    pub fee_base: Option<Msat>,
    /// Proportional part of the largest routing fee, in parts per million of the amount. 10000 is 1%.
    #[arg(long, group = "change", value_name = "PPM", value_parser = parse_ppm)]
    pub fee_ppm: Option<u32>,
}

pub(in crate::muxcli) fn parse_ppm(text: &str) -> anyhow::Result<u32> {
    match count(text).map_err(anyhow::Error::msg)? {
        ppm @ 0..=1_000_000 => Ok(ppm),
        _ => Err(anyhow!("the fee would exceed the amount: write at most 1000000 (10000 is 1%)")),
    }
}
