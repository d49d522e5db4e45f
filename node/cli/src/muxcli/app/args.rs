//! The arguments of `muxcli app …`.

use crate::macaroon_file;
use crate::muxcli::failure::Failure;
use crate::muxcli::sending::parse_ppm;
use anyhow::anyhow;
use clap::{Args, Subcommand, ValueEnum};
use mux_proto::mux::v1::{ApplicationPrivilege, BudgetLimits};
use mux_raft::machine::applications::NAME_BYTES_MAX;
use mux_raft::types::{ApplicationId, Msat};
use muxd_common::input::address::{Address, AddressError, GRPC_PORT};
use muxd_common::input::amount::parse_amount;
use muxd_common::input::count::count;
use std::path::PathBuf;

/// A new budget before its flags are applied. The fee limit is 10 sat plus 1%.
const NEW_BUDGET: BudgetLimits =
    BudgetLimits { payment_max_msat: 0, day_max_msat: 0, fee_base_msat: 10_000, fee_ppm: 10_000 };

/// `muxcli app …`
#[derive(Debug, Subcommand)]
pub enum AppCommand {
    /// Create an application, save NAME.macaroon, and print how to connect it.
    ///
    /// With a budget, this needs --config or the macaroon from `muxd bake-budget-admin`.
    Add(AddAppArgs),
    /// List the applications with their volume and budgets.
    List {
        /// Also list removed applications.
        #[arg(long)]
        removed: bool,
    },
    /// Show an application.
    Show {
        /// Name or id of the application.
        #[arg(value_parser = parse_name)]
        name: String,
    },
    /// Change an application's limits and privileges, or its budget. The values that you omit stay as they are.
    ///
    /// Changing the budget needs --config or the macaroon from `muxd bake-budget-admin`.
    Set(SetAppArgs),
    /// Save a new macaroon, and revoke the application's others. Its data and budget stay.
    ///
    /// The default file is NAME.macaroon, or NAME-ROOTKEY.macaroon if that exists.
    /// With a budget, this needs --receive-only, --config or the macaroon from `muxd bake-budget-admin`.
    Rotate(RotateAppArgs),
    /// Let a stopped application take over the invoices that it created on an LND front node.
    ///
    /// Needs --config, or the macaroon from `muxd bake-budget-admin`. It is safe to repeat.
    TakeOver {
        /// Name or id of the application.
        #[arg(value_parser = parse_name)]
        name: String,
        /// Alias or public key of the front node.
        node: String,
    },
    /// Revoke an application's macaroons, disable its offers, and delete its budget, webhooks and Lightning addresses.
    /// Its open invoices are canceled. Refused while it has accepted invoices or payments in flight.
    Remove {
        /// Name or id of the application.
        #[arg(value_parser = parse_name)]
        name: String,
        /// Do not ask for confirmation. Required if standard input is not a terminal.
        #[arg(long, short)]
        yes: bool,
    },
}

/// `muxcli app add`
#[derive(Debug, Args)]
pub struct AddAppArgs {
    /// Name of the application, such as shop.
    #[arg(value_parser = parse_name)]
    pub name: String,
    /// Id of an application that was removed or lost in a restore, to give it its data back. Default: a new id.
    #[arg(long, value_parser = parse_id)]
    pub id: Option<ApplicationId>,
    /// The macaroon and its output.
    #[command(flatten)]
    pub credential: CredentialArgs,
    /// The limits and privileges.
    #[command(flatten)]
    pub settings: AppSettingsArgs,
    /// The budget.
    #[command(flatten)]
    pub budget: AppBudgetArgs,
}

/// `muxcli app set`
#[derive(Debug, Args)]
pub struct SetAppArgs {
    /// Name or id of the application.
    #[arg(value_parser = parse_name)]
    pub name: String,
    /// The limits and privileges.
    #[command(flatten)]
    pub settings: AppSettingsArgs,
    /// Withdraw a privilege. Can be repeated.
    #[arg(long, value_name = "PRIVILEGE", value_delimiter = ',', ignore_case = true)]
    pub deny: Vec<PrivilegeArg>,
    /// The budget.
    #[command(flatten)]
    pub budget: AppBudgetArgs,
    /// Remove the budget, so that the application cannot pay.
    #[arg(long, conflicts_with_all = ["per_payment", "per_day", "fee_base", "fee_ppm"])]
    pub no_budget: bool,
}

/// `muxcli app rotate`
#[derive(Debug, Args)]
pub struct RotateAppArgs {
    /// Name or id of the application.
    #[arg(value_parser = parse_name)]
    pub name: String,
    /// Leave the old macaroons valid until you revoke them with `muxcli macaroon revoke`.
    #[arg(long)]
    pub keep_old: bool,
    /// Bake a macaroon that cannot pay, although the application has a budget.
    #[arg(long)]
    pub receive_only: bool,
    /// The macaroon and its output.
    #[command(flatten)]
    pub credential: CredentialArgs,
}

/// The flags for a new macaroon of an application.
#[derive(Debug, Args)]
pub struct CredentialArgs {
    /// Write the macaroon to this new file, readable only by its owner. Default: NAME.macaroon in --dir.
    #[arg(long, alias = "save_to", value_name = "FILE", conflicts_with_all = ["dir", "no_file"])]
    pub save_to: Option<PathBuf>,
    /// Directory for the macaroon file. An existing file is never overwritten.
    #[arg(long, default_value = ".")]
    pub dir: PathBuf,
    /// Write no file, and print the macaroon and the certificate instead.
    #[arg(long, conflicts_with = "dir")]
    pub no_file: bool,
    /// Address at which the application reaches the cluster. Can be repeated. Default: the addresses that this command
    /// uses.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = parse_host)]
    pub host: Vec<Address>,
    /// Print the lndconnect URI, which contains the macaroon, even if the output is JSON or not a terminal.
    #[arg(long)]
    pub print_macaroon: bool,
    /// Do not print a QR code.
    #[arg(long)]
    pub no_qr: bool,
    /// Root key of an interrupted command, or of a macaroon that a restore lost. Default: a new root key.
    #[arg(long, value_name = "ID", value_parser = parse_root_key)]
    pub root_key_id: Option<u64>,
}

impl CredentialArgs {
    pub(super) fn file(&self, stem: &str) -> PathBuf {
        self.save_to.clone().unwrap_or_else(|| self.dir.join(format!("{stem}.macaroon")))
    }

    /// Returns the application's name, followed by the root key if an earlier macaroon's file has that name.
    pub(super) fn next_file_stem(&self, name: &str, root_key_id: u64) -> String {
        if self.file(name).exists() { format!("{name}-{root_key_id}") } else { name.to_owned() }
    }

    pub(super) fn root_key(&self) -> u64 {
        self.root_key_id.unwrap_or_else(macaroon_file::new_root_key_id)
    }
}

/// The flags for an application's limits and privileges.
#[derive(Debug, Args)]
pub struct AppSettingsArgs {
    /// Limit for the application's calls per second at each replica.
    #[arg(long, value_name = "NUMBER|unlimited", value_parser = parse_limit::<u32>)]
    pub calls_per_second: Option<u32>,
    /// Limit for the application's open invoices. Stateless invoices do not count.
    #[arg(long, value_name = "NUMBER|unlimited", value_parser = parse_limit::<u64>)]
    pub open_invoices: Option<u64>,
    /// Allow a group of calls that is closed by default. Can be repeated.
    #[arg(long, value_name = "PRIVILEGE", value_delimiter = ',', ignore_case = true)]
    pub grant: Vec<PrivilegeArg>,
}

/// The flags for an application's budget.
#[derive(Debug, Args)]
pub struct AppBudgetArgs {
    /// Largest amount of one payment, without its fee, with a unit such as 100000sat.
    #[arg(long, value_name = "AMOUNT", value_parser = parse_amount)]
    pub per_payment: Option<Msat>,
    /// Limit for amounts and fees together in any 24 hours, with a unit such as 0.01btc.
    #[arg(long, value_name = "AMOUNT", value_parser = parse_amount)]
    pub per_day: Option<Msat>,
    /// Fixed part of the largest routing fee of one payment, with a unit. Default for a new budget: 10sat.
    #[arg(long, value_name = "AMOUNT", value_parser = parse_amount)]
    pub fee_base: Option<Msat>,
    /// Proportional part of the largest routing fee, in parts per million. Default for a new budget: 10000 (1%).
    #[arg(long, value_name = "PPM", value_parser = parse_ppm)]
    pub fee_ppm: Option<u32>,
}

impl AppBudgetArgs {
    pub(super) fn is_given(&self) -> bool {
        self.per_payment.or(self.per_day).or(self.fee_base).is_some() || self.fee_ppm.is_some()
    }

    /// Returns the budget that results from these flags, or `None` if no flag was passed.
    pub(super) fn applied_to(&self, old: Option<BudgetLimits>) -> Result<Option<BudgetLimits>, Failure> {
        if !self.is_given() {
            return Ok(None);
        }
        if old.is_none() && (self.per_payment.is_none() || self.per_day.is_none()) {
            return Err(Failure::Usage("a new budget needs both --per-payment and --per-day".into()));
        }
        let old = old.unwrap_or(NEW_BUDGET);
        Ok(Some(BudgetLimits {
            payment_max_msat: self.per_payment.map_or(old.payment_max_msat, |new| new.0),
            day_max_msat: self.per_day.map_or(old.day_max_msat, |new| new.0),
            fee_base_msat: self.fee_base.map_or(old.fee_base_msat, |new| new.0),
            fee_ppm: self.fee_ppm.unwrap_or(old.fee_ppm),
        }))
    }
}

/// A group of calls that is closed to an application unless it is granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PrivilegeArg {
    /// Bake and revoke its own macaroons.
    Baking,
    /// Sign messages as the virtual node, which all applications share.
    SignMessage,
    /// Manage its own webhooks, which make the leader send HTTP requests.
    Webhooks,
    /// Drain replicas, disable front nodes, change the firewall, and manage its own Lightning addresses.
    Administration,
}

pub(super) fn privilege_numbers(privileges: &[PrivilegeArg]) -> Vec<i32> {
    let all = privileges.iter().map(|privilege| match privilege {
        PrivilegeArg::Baking => ApplicationPrivilege::Baking,
        PrivilegeArg::SignMessage => ApplicationPrivilege::SignMessage,
        PrivilegeArg::Webhooks => ApplicationPrivilege::Webhooks,
        PrivilegeArg::Administration => ApplicationPrivilege::Administration,
    });
    all.map(i32::from).collect()
}

/// Parses an application's name or id. The result is safe as a file name, and is never empty, which would select all.
pub(in crate::muxcli) fn parse_name(text: &str) -> anyhow::Result<String> {
    let name = text.trim().to_ascii_lowercase();
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if is_plain && (1..=NAME_BYTES_MAX).contains(&name.len()) {
        return Ok(name);
    }
    Err(anyhow!("use 1 to {NAME_BYTES_MAX} characters from a to z, digits, '-', '_' and '.'"))
}

fn parse_id(text: &str) -> Result<ApplicationId, &'static str> {
    text.trim().parse().map_err(|_| "expected the 8 hexadecimal digits of an application's id")
}

fn parse_root_key(text: &str) -> anyhow::Result<u64> {
    match count::<u64>(text).map_err(anyhow::Error::msg)? {
        0 => Err(anyhow!("root key 0 cannot belong to an application")),
        id => Ok(id),
    }
}

pub(super) fn parse_host(text: &str) -> Result<Address, AddressError> {
    Address::parse(text, Some(GRPC_PORT))
}

/// Parses a limit. The API writes "unlimited" as 0, but a person who types 0 may mean the opposite.
fn parse_limit<T: TryFrom<u64> + Default + PartialEq>(text: &str) -> anyhow::Result<T> {
    if text.trim().eq_ignore_ascii_case("unlimited") {
        return Ok(T::default());
    }
    let limit = count::<T>(text).map_err(anyhow::Error::msg)?;
    if limit == T::default() { Err(anyhow!("write at least 1, or \"unlimited\"")) } else { Ok(limit) }
}
