//! `muxcli invoice …`: its part of the command line.

use crate::muxcli::failure::Failure;
use bitcoin::hashes::Hash as _;
use clap::{Args, Subcommand, ValueEnum};
use mux_raft::types::{Msat, ParseHexError, PaymentHash, Preimage, SetId};
use muxd_common::input::amount::parse_amount;
use muxd_common::input::count::{blocks, count};
use muxd_common::input::duration;
use muxd_common::input::identifier::parse_identifier;
use muxd_common::input::payment_request::parse_payment_request;
use std::convert::Infallible;

/// `muxcli invoice …`
#[derive(Debug, Subcommand)]
pub enum InvoiceCommand {
    /// Makes an invoice.
    Add(AddArgs),
    /// Makes a hold invoice: what is paid is held until you settle it with the preimage, or cancel it.
    Hold(HoldArgs),
    /// Shows an invoice.
    Show {
        /// Its payment hash, or the invoice itself.
        #[arg(value_parser = parse_hash)]
        hash: PaymentHash,
        /// Ask only the replica at hand, quorum or not.
        #[arg(long)]
        stale: bool,
        /// And as a QR code.
        #[arg(long)]
        qr: bool,
    },
    /// Lists invoices, newest first.
    List(ListArgs),
    /// Follows what happens, at another replica if this one ends.
    Watch(WatchArgs),
    /// Settles what is accepted for an invoice.
    Settle {
        /// Its payment hash, or the invoice itself. A preimage says it, too.
        #[arg(required_unless_present = "preimage", value_parser = parse_hash)]
        hash: Option<PaymentHash>,
        /// Of a hold invoice.
        #[arg(long, value_name = "HEX", value_parser = GivenPreimage::read)]
        preimage: Option<GivenPreimage>,
        /// Only this set.
        #[arg(long, value_name = "ID", value_parser = parse_identifier::<SetId>)]
        set: Option<SetId>,
    },
    /// Cancels an invoice, or only the set that is held for it.
    Cancel {
        /// Its payment hash, or the invoice itself.
        #[arg(required_unless_present = "payment_request", value_parser = parse_hash)]
        hash: Option<PaymentHash>,
        /// Only this set; the invoice stays payable.
        #[arg(long, value_name = "ID", conflicts_with = "payment_request", value_parser = parse_identifier::<SetId>)]
        set: Option<SetId>,
        /// The invoice's text, for a stateless one that nobody has paid yet.
        #[arg(long, value_name = "BOLT11")]
        payment_request: Option<String>,
    },
    /// Makes an invoice of 1 sat and cancels it: whether applications can use the cluster.
    Try,
}

/// What `muxcli invoice add` and `hold` have in common.
#[derive(Debug, Args)]
pub struct TermsArgs {
    /// Such as 2500sat, 1000msat or 0.001btc. Left out, or 0sat: the payer chooses.
    #[arg(value_parser = parse_amount)]
    pub amount: Option<Msat>,
    /// There is nothing more to say without a flag.
    #[arg(hide = true, value_parser = nothing_more)]
    pub more: Option<String>,
    /// What it is for.
    #[arg(long, short, conflicts_with = "description_hash")]
    pub description: Option<String>,
    /// SHA-256 of a longer description.
    #[arg(long, value_name = "HEX", value_parser = parse_identifier::<PaymentHash>)]
    pub description_hash: Option<PaymentHash>,
    /// How long it can be paid, in seconds or as in 15min, 1h, 2d.
    #[arg(long, value_name = "TIME", value_parser = duration::seconds)]
    pub expiry: Option<u64>,
    /// Blocks for the last hop.
    #[arg(long, value_name = "BLOCKS", value_parser = blocks::<u32>)]
    pub min_final_cltv: Option<u32>,
    /// On chain, for payers who cannot pay over Lightning. Nobody here looks whether anything arrives there.
    #[arg(long, value_name = "ADDRESS")]
    pub fallback_address: Option<String>,
    /// Two calls with the same key make one invoice.
    #[arg(long)]
    pub key: Option<String>,
    /// And as a QR code.
    #[arg(long)]
    pub qr: bool,
}

/// `muxcli invoice add`
#[derive(Debug, Args)]
pub struct AddArgs {
    /// What is asked for.
    #[command(flatten)]
    pub terms: TermsArgs,
    /// Store nothing until it is paid; needs no quorum.
    #[arg(long, conflicts_with = "key")]
    pub stateless: bool,
    /// 32 bytes of your own for the payer to get. Left out: the cluster has some.
    #[arg(long, value_name = "HEX", conflicts_with = "stateless", value_parser = GivenPreimage::read)]
    pub preimage: Option<GivenPreimage>,
}

/// `muxcli invoice hold`
#[derive(Debug, Args)]
pub struct HoldArgs {
    /// What is asked for.
    #[command(flatten)]
    pub terms: TermsArgs,
    /// 32 bytes of your own, to settle with. Left out: new ones, which are shown.
    #[arg(long, value_name = "HEX", value_parser = GivenPreimage::read)]
    pub preimage: Option<GivenPreimage>,
    /// SHA-256 of a preimage that is kept elsewhere.
    #[arg(long, value_name = "HEX", conflicts_with = "preimage", value_parser = parse_identifier::<PaymentHash>)]
    pub hash: Option<PaymentHash>,
}

/// A preimage as it was typed. What is wrong with it is told later: clap would print it.
#[derive(Clone, Debug)]
pub struct GivenPreimage(Result<Preimage, String>);

impl GivenPreimage {
    fn read(text: &str) -> Result<Self, Infallible> {
        let digits = parse_identifier::<PaymentHash>(text);
        Ok(Self(digits.map(|digits| Preimage(digits.0)).map_err(|error| error.to_string())))
    }

    /// The preimage.
    ///
    /// # Errors
    /// [`Failure::Usage`]: it is none.
    pub fn get(self) -> Result<Preimage, Failure> {
        self.0.map_err(|wrong| Failure::Usage(format!("--preimage: {wrong}")))
    }
}

/// `muxcli invoice list`
#[derive(Debug, Args)]
pub struct ListArgs {
    /// At most this many.
    #[arg(long, default_value_t = 20, value_parser = count::<u32>)]
    pub limit: u32,
    /// Only those in this state; may be repeated.
    #[arg(long, ignore_case = true)]
    pub state: Vec<State>,
    /// Oldest first.
    #[arg(long)]
    pub oldest_first: bool,
    /// Go on after this add_index.
    #[arg(long, default_value_t = 0, value_name = "ADD_INDEX", value_parser = count::<u64>)]
    pub after: u64,
    /// Ask only the replica at hand, quorum or not.
    #[arg(long)]
    pub stale: bool,
}

/// `muxcli invoice watch`
#[derive(Debug, Args)]
pub struct WatchArgs {
    /// Only this invoice; ends when nothing more can happen to it.
    #[arg(value_parser = parse_hash)]
    pub hash: Option<PaymentHash>,
    /// Events after this number. Left out: from now on (for one invoice: from its beginning).
    #[arg(long, value_name = "SEQUENCE", value_parser = count::<u64>)]
    pub after: Option<u64>,
}

/// An invoice's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum State {
    /// Payable.
    Open,
    /// Held, undecided.
    Accepted,
    /// Decided.
    Settling,
    /// Paid.
    Settled,
    /// Decided, and some of it was lost.
    Partial,
    /// Cancelled.
    #[value(alias = "cancelled")]
    Canceled,
    /// Expired.
    Expired,
}

fn nothing_more(_: &str) -> Result<String, String> {
    Err("the amount is one word, as in 2500sat; what it is for goes after --description".to_owned())
}

/// Of an invoice, or of what it says.
pub(super) fn parse_hash(text: &str) -> Result<PaymentHash, ParseHexError> {
    match parse_payment_request(text) {
        Ok(invoice) => Ok(PaymentHash(invoice.payment_hash().to_byte_array())),
        Err(_) => parse_identifier(text),
    }
}
