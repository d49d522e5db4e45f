//! The command line of `muxd setup`.

use anyhow::{Context as _, anyhow, bail};
use muxd_common::input::address::{Address, host};
use muxd_common::input::amount::parse_amount;
use muxd_front_node::join::parse_alias;
use std::path::PathBuf;

/// The options of `muxd setup`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct SetupOptions {
    /// Name of the node in the cluster. The join file is ALIAS.join in the current directory. Default: the name from the
    /// last run, or else the node's own alias.
    #[arg(long, value_name = "NAME", value_parser = parse_alias)]
    pub(super) alias: Option<String>,
    /// Host name or IP address at which the replicas reach this machine. Default: the host from the last run, or else
    /// loopback.
    #[arg(long, value_parser = host_without_port)]
    pub(super) host: Option<String>,
    /// LND's directory. Default: ~/.lnd or /var/lib/lnd.
    #[arg(long, value_name = "DIR", conflicts_with = "cln_dir")]
    pub(super) lnd_dir: Option<PathBuf>,
    /// An option that LND gets as a flag instead of from lnd.conf, such as rpclisten=localhost:10010. For litd, pass
    /// configfile=~/.lit/lit.conf. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE", conflicts_with = "cln_dir", value_parser = key_and_value)]
    pub(super) lnd_option: Vec<(String, String)>,
    /// Core Lightning's directory, or that of its network. Default: ~/.lightning or /var/lib/lightning.
    #[arg(long, value_name = "DIR")]
    pub(super) cln_dir: Option<PathBuf>,
    /// Directory for proxy.toml and the proxy's other files. Default: mux-proxy in the node's directory.
    #[arg(long, value_name = "DIR")]
    pub(super) dir: Option<PathBuf>,
    /// Let the cluster pay through this LND, within a cap that the proxy enforces.
    #[arg(long, requires_all = ["per_payment", "per_day"])]
    pub(super) sending: bool,
    /// The cap for one payment with its fee limit, such as 110000sat.
    #[arg(long, value_name = "AMOUNT", requires = "sending", value_parser = satoshis)]
    pub(super) per_payment: Option<i64>,
    /// The cap for all payments in any 24 hours, with their fees.
    #[arg(long, value_name = "AMOUNT", requires = "sending", value_parser = satoshis)]
    pub(super) per_day: Option<i64>,
    /// Let the replicas read, settle and cancel this LND's own invoices and list its payments, for `muxcli app take-over`.
    /// A run without this flag bakes their macaroon without these permissions.
    #[arg(long)]
    pub(super) take_over: bool,
    /// Revoke the replicas' macaroons in LND, and bake new ones. The cluster cannot use the node until it has the new join file.
    #[arg(long)]
    pub(super) replace_macaroons: bool,
}

fn host_without_port(text: &str) -> anyhow::Result<String> {
    if Address::parse(text, None).is_ok() {
        bail!("omit the port, which is that of cluster.listen in proxy.toml");
    }
    let host = host(text)?;
    super::address(&host, super::ports::CLUSTER).map(|_| host)
}

fn key_and_value(text: &str) -> anyhow::Result<(String, String)> {
    let (key, value) = text.split_once('=').context("write KEY=VALUE, as in lnd.conf")?;
    Ok((key.trim_start_matches('-').to_owned(), value.to_owned()))
}

fn satoshis(text: &str) -> anyhow::Result<i64> {
    match parse_amount(text).map_err(anyhow::Error::msg)?.0 / 1_000 {
        0 => Err(anyhow!("the cap must be at least 1sat")),
        sat => Ok(sat.cast_signed()),
    }
}
