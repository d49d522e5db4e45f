//! The arguments of `muxcli invoice …`.

use crate::muxcli::annotation::AnnotationArgs;
use crate::muxcli::app::parse_name;
use crate::muxcli::export::ExportArgs;
use crate::muxcli::failure::Failure;
use anyhow::anyhow;
use clap::{Args, Subcommand, ValueEnum};
use mux_raft::types::{Msat, ParseHexError, PaymentHash, Preimage, SetId};
use muxd_common::input::amount::parse_amount;
use muxd_common::input::count::count;
use muxd_common::input::duration;
use muxd_common::input::identifier::parse_identifier;
use muxd_common::input::payment_request::parse_foreign_invoice;
use muxd_common::input::switch::switch;

/// `muxcli invoice …`
#[derive(Debug, Subcommand)]
pub enum InvoiceCommand {
    /// Create an invoice.
    Add(AddArgs),
    /// Create a hold invoice. Its payment is held until you settle it with the preimage or cancel it.
    Hold(HoldArgs),
    /// Show an invoice.
    Show {
        /// Payment hash or payment request of the invoice.
        #[arg(value_parser = parse_hash)]
        hash: PaymentHash,
        /// Read the connected replica's local state. This works without a quorum, but the result may be stale.
        #[arg(long)]
        stale: bool,
        /// Also print a QR code.
        #[arg(long)]
        qr: bool,
    },
    /// List invoices, newest first.
    List(ListArgs),
    /// Write the invoices that were paid in a period to standard output as CSV, and their total to standard error.
    Export(ExportArgs),
    /// Stream invoice events. Resumes on another replica if the connection is lost.
    Watch(WatchArgs),
    /// Settle the accepted payment of an invoice.
    Settle {
        /// Payment hash or payment request of the invoice. Optional with --preimage.
        #[arg(required_unless_present = "preimage", value_parser = parse_hash)]
        hash: Option<PaymentHash>,
        /// Preimage of a hold invoice.
        #[arg(long, value_name = "HEX", value_parser = PreimageArg::read)]
        preimage: Option<PreimageArg>,
        /// Settle only if the accepted HTLC set has this id.
        #[arg(long, value_name = "ID", value_parser = parse_identifier::<SetId>)]
        set: Option<SetId>,
    },
    /// Cancel an invoice, or fail back only its held HTLC set.
    Cancel {
        /// Payment hash or payment request of the invoice.
        #[arg(required_unless_present = "payment_request", value_parser = parse_hash)]
        hash: Option<PaymentHash>,
        /// Fail back only this HTLC set. The invoice remains payable.
        #[arg(long, value_name = "ID", conflicts_with = "payment_request", value_parser = parse_identifier::<SetId>)]
        set: Option<SetId>,
        /// Payment request of the invoice. Use this for a stateless invoice that has not been paid yet.
        #[arg(long, value_name = "BOLT11")]
        payment_request: Option<String>,
    },
    /// Create a 1 sat invoice and cancel it, to check that applications can use the cluster.
    Try {
        /// First wait until every enabled front node is healthy, and fail if one is not. [default --timeout: 30]
        #[arg(long, env = "MUXCLI_REQUIRE_FRONT_NODES", value_parser = switch)]
        require_front_nodes: bool,
    },
}

/// Arguments shared by `muxcli invoice add` and `muxcli invoice hold`.
#[derive(Debug, Args)]
pub struct InvoiceTermsArgs {
    /// Amount with a unit, such as 2500sat, 1000msat or 0.001btc. If omitted or 0sat, the payer chooses the amount.
    #[arg(value_parser = parse_amount)]
    pub amount: Option<Msat>,
    /// Catches an extra positional argument, in order to report a helpful error.
    #[arg(hide = true, value_parser = nothing_more)]
    pub more: Option<String>,
    /// Description of the payment, shown to the payer.
    #[arg(long, short, conflicts_with = "description_hash")]
    pub description: Option<String>,
    /// SHA-256 hash of a longer description.
    #[arg(long, value_name = "HEX", value_parser = parse_identifier::<PaymentHash>)]
    pub description_hash: Option<PaymentHash>,
    /// Time until the invoice expires, in seconds or with a unit such as 15min, 1h or 2d.
    #[arg(long, value_name = "TIME", value_parser = duration::seconds)]
    pub expiry: Option<u64>,
    /// Minimum CLTV expiry delta of the final hop.
    #[arg(long, value_name = "BLOCKS", value_parser = count::<u32>)]
    pub min_final_cltv: Option<u32>,
    /// On-chain address for payers who cannot pay over Lightning. The cluster does not monitor this address.
    #[arg(long, value_name = "ADDRESS")]
    pub fallback_address: Option<String>,
    /// Idempotency key. Repeating the command with the same key returns the same invoice.
    #[arg(long)]
    pub key: Option<String>,
    /// The reference and the metadata.
    #[command(flatten)]
    pub own: AnnotationArgs,
    /// Also print a QR code.
    #[arg(long)]
    pub qr: bool,
}

/// `muxcli invoice add`
#[derive(Debug, Args)]
pub struct AddArgs {
    /// The amount, description and other invoice terms.
    #[command(flatten)]
    pub terms: InvoiceTermsArgs,
    /// Do not store the invoice until it is paid. This works without a quorum.
    #[arg(long, conflicts_with = "key")]
    pub stateless: bool,
    /// Custom 32-byte preimage, which the payer receives. Default: the cluster derives one.
    #[arg(long, value_name = "HEX", conflicts_with = "stateless", value_parser = PreimageArg::read)]
    pub preimage: Option<PreimageArg>,
}

/// `muxcli invoice hold`
#[derive(Debug, Args)]
pub struct HoldArgs {
    /// The amount, description and other invoice terms.
    #[command(flatten)]
    pub terms: InvoiceTermsArgs,
    /// The 32-byte preimage that you will settle with. Default: a random preimage is generated and printed.
    #[arg(long, value_name = "HEX", value_parser = PreimageArg::read)]
    pub preimage: Option<PreimageArg>,
    /// Payment hash (SHA-256) of a preimage that is kept elsewhere.
    #[arg(long, value_name = "HEX", conflicts_with = "preimage", value_parser = parse_identifier::<PaymentHash>)]
    pub hash: Option<PaymentHash>,
}

/// A parsed preimage argument. A parse error is deferred, because clap would print the secret value in its message.
#[derive(Clone, Debug)]
pub struct PreimageArg(Result<Preimage, ParseHexError>);

impl PreimageArg {
    pub(in crate::muxcli) fn read(text: &str) -> Result<Self, !> {
        let digits = parse_identifier::<PaymentHash>(text);
        Ok(Self(digits.map(|digits| Preimage(digits.0))))
    }

    /// Returns the preimage.
    pub fn get(self) -> Result<Preimage, Failure> {
        self.0.map_err(|wrong| Failure::Usage(format!("--preimage: {wrong}")))
    }
}

/// `muxcli invoice list`
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Maximum number of invoices to list.
    #[arg(long, default_value_t = 20, value_parser = count::<u32>)]
    pub limit: u32,
    /// List only invoices in this state. Can be repeated.
    #[arg(long, ignore_case = true)]
    pub state: Vec<InvoiceStateArg>,
    /// List only the invoices of the application with this name or id.
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    pub app: Option<String>,
    /// List only those with exactly this reference.
    #[arg(long, value_name = "TEXT")]
    pub reference: Option<String>,
    /// List the oldest invoices first.
    #[arg(long)]
    pub oldest_first: bool,
    /// Continue a previous listing after this add_index.
    #[arg(long, default_value_t = 0, value_name = "ADD_INDEX", value_parser = count::<u64>)]
    pub after: u64,
    /// Read the connected replica's local state. This works without a quorum, but the result may be stale.
    #[arg(long)]
    pub stale: bool,
}

/// `muxcli invoice watch`
#[derive(Debug, Args)]
pub struct WatchArgs {
    /// Watch only the invoice with this payment hash, and exit when it reaches a final state.
    #[arg(value_parser = parse_hash)]
    pub hash: Option<PaymentHash>,
    /// Start after this event sequence number. Default: only new events, or all events if one invoice is watched.
    #[arg(long, value_name = "SEQUENCE", value_parser = count::<u64>)]
    pub after: Option<u64>,
}

/// The state of an invoice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum InvoiceStateArg {
    /// Waiting for a payment.
    Open,
    /// A complete payment is held and not decided yet.
    Accepted,
    /// The cluster decided to settle and waits for the final resolution.
    Settling,
    /// Paid in full.
    Settled,
    /// The cluster decided to settle, but at least one part was lost.
    Partial,
    /// Canceled and no longer payable.
    #[value(alias = "cancelled")]
    Canceled,
    /// Expired without being paid.
    Expired,
}

pub(in crate::muxcli) fn nothing_more(_: &str) -> anyhow::Result<String> {
    Err(anyhow!(
        "unexpected argument: write the amount as one word, such as 2500sat, and pass a description with --description"
    ))
}

/// Parses a payment hash, or extracts it from a payment request.
pub(in crate::muxcli) fn parse_hash(text: &str) -> Result<PaymentHash, ParseHexError> {
    match parse_foreign_invoice(text) {
        Ok(invoice) => Ok(invoice.hash),
        Err(_) => parse_identifier(text),
    }
}
