//! The arguments of `muxcli offer …`.

use crate::muxcli::app::parse_name;
use crate::muxcli::args::nothing_more;
use anyhow::Context as _;
use clap::{Args, Subcommand};
use mux_raft::types::Msat;
use muxd_common::input::amount::parse_amount;
use muxd_common::input::count::count;
use muxd_common::input::duration;
use muxd_offers::offer::bip353_record;

/// `muxcli offer …`
#[derive(Debug, Subcommand)]
pub enum OfferCommand {
    /// Create an offer, which can be paid any number of times. [default --timeout: 30]
    Add(NewOffer),
    /// List offers, newest first.
    List {
        /// List only this application's offers.
        #[arg(long, value_name = "NAME", value_parser = parse_name)]
        app: Option<String>,
    },
    /// Show an offer, and whether each of its paths works.
    Show {
        /// The offer, or at least 8 digits of its id.
        #[arg(value_parser = selector)]
        offer: String,
        /// What else to print.
        #[command(flatten)]
        display: DisplayArgs,
    },
    /// Stop answering requests for an offer. Its invoices stay payable until they expire.
    Disable {
        /// The offer, or at least 8 digits of its id.
        #[arg(value_parser = selector)]
        offer: String,
    },
    /// Serve an offer again that was disabled, or that a restore lost.
    Enable {
        /// The offer, or at least 8 digits of its id if the cluster still lists it.
        #[arg(value_parser = selector)]
        offer: String,
    },
    /// Fetch a payment request for any offer, without paying it. Needs a macaroon that can pay. [default --timeout: 30]
    Fetch {
        /// The offer, or a URI with one.
        offer: String,
        /// Total amount with a unit, such as 2500sat. Required if the offer has no amount.
        #[arg(long, value_parser = parse_amount)]
        amount: Option<Msat>,
        /// The quantity and the note.
        #[command(flatten)]
        request: RequestArgs,
    },
}

/// `muxcli offer add`
#[derive(Debug, Args)]
pub struct NewOffer {
    /// Amount per item with a unit, such as 2500sat. If omitted, the payer chooses the amount.
    #[arg(value_parser = parse_amount)]
    pub amount: Option<Msat>,
    /// Catches an extra positional argument, in order to report a helpful error.
    #[arg(hide = true, value_parser = nothing_more)]
    pub more: Option<String>,
    /// Description, shown to the payer.
    #[arg(long, short)]
    pub description: Option<String>,
    /// Time until the offer expires, in seconds or with a unit such as 1h or 30d. Default: never.
    #[arg(long, value_name = "TIME", value_parser = expiry)]
    pub expiry: Option<u64>,
    /// Most items in one payment. Wallets that cannot choose a quantity cannot pay such an offer.
    #[arg(long, value_name = "NUMBER", requires = "amount", value_parser = quantity)]
    pub max_quantity: Option<u64>,
    /// Application that owns the offer and its invoices.
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    pub app: Option<String>,
    /// Alias or public key of a front node that receives the requests. Repeat it for up to 4 nodes. They can never be
    /// changed, because the offer encodes them. Default: up to 3 that work.
    #[arg(long, value_name = "NODE", value_delimiter = ',')]
    pub front_node: Vec<String>,
    /// Idempotency key. Repeating the command with the same key returns the same offer.
    #[arg(long)]
    pub key: Option<String>,
    /// What else to print.
    #[command(flatten)]
    pub display: DisplayArgs,
}

/// The other forms in which to print an offer.
#[derive(Debug, Default, Args)]
pub struct DisplayArgs {
    /// Also print a QR code.
    #[arg(long)]
    pub qr: bool,
    /// Also print the DNS record that publishes the offer under this name (BIP 353).
    #[arg(long, value_name = "NAME@DOMAIN", value_parser = bip353_name)]
    pub bip353: Option<String>,
}

/// What a payer asks of an offer.
#[derive(Debug, Args)]
pub struct RequestArgs {
    /// Number of items, if the offer has a quantity. Default: 1.
    #[arg(long, value_name = "NUMBER", value_parser = quantity)]
    pub quantity: Option<u64>,
    /// Note for the offer's receiver.
    #[arg(long, value_name = "TEXT")]
    pub note: Option<String>,
}

/// The API would read an empty text as "all offers".
fn selector(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() { Err("pass an offer or its id") } else { Ok(text.to_owned()) }
}

/// The API would read 0 as one item, although a maximum of 0 means "unlimited" in BOLT 12.
fn quantity(text: &str) -> anyhow::Result<u64> {
    Some(count::<u64>(text).map_err(anyhow::Error::msg)?).filter(|items| *items > 0).context("use at least 1")
}

fn expiry(text: &str) -> anyhow::Result<u64> {
    if text.trim().eq_ignore_ascii_case("never") {
        return Ok(0);
    }
    duration::seconds(text).map_err(anyhow::Error::msg)
}

/// Checks the name before an offer is created for it.
fn bip353_name(text: &str) -> anyhow::Result<String> {
    bip353_record(text, "lno1").map(|_| text.to_owned()).map_err(anyhow::Error::msg)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_expiry_can_be_unlimited_but_the_quantity_cannot() {
        let add = NewOffer::augment_args(clap::Command::new("add"));
        let parse = |flag: &str| add.clone().try_get_matches_from(["add", "1sat", flag]);
        assert_eq!(parse("--expiry=never").unwrap().get_one::<u64>("expiry"), Some(&0));
        assert_eq!(parse("--expiry=1h").unwrap().get_one::<u64>("expiry"), Some(&3_600));
        assert!(parse("--max-quantity=0").unwrap_err().to_string().contains("at least 1"));
    }
}
