//! The arguments of `muxcli front-node …`.

use clap::{Args, Subcommand};
use mux_raft::types::NodePubkey;
use muxd_common::input::count::{count, millisat};
use muxd_common::input::identifier::parse_identifier;
use muxd_common::input::switch::switch;
use std::path::PathBuf;

/// `muxcli front-node …`
#[derive(Debug, Subcommand)]
pub enum FrontNodeCommand {
    /// List the front nodes with their endpoints and link state.
    List,
    /// Add a front node from its join file, renew its certificate and macaroons, or turn sending on.
    Join(JoinFrontNodeArgs),
    /// Withdraw or restore a front node's right to pay. Needs --config or the budget admin macaroon.
    Sending {
        /// Alias or public key of the front node.
        node: String,
        /// on or off.
        #[arg(value_name = "on|off", value_parser = switch, action = clap::ArgAction::Set)]
        enabled: bool,
    },
    /// Add a front node to the running cluster, or update one that was added with this command.
    Add(Box<AddFrontNodeArgs>),
    /// Exclude a front node from the route hints of new invoices.
    ///
    /// The link stays up, so held HTLCs and payments of existing invoices are still received.
    Disable {
        /// Alias or public key of the front node.
        node: String,
        /// Wait until the node holds no HTLCs for the cluster, so that LND can be restarted without affecting a
        /// payment. If the wait is interrupted, repeat the command. Enable the node again afterwards.
        #[arg(long)]
        wait: bool,
    },
    /// Include a disabled front node in the route hints of new invoices again.
    Enable {
        /// Alias or public key of the front node.
        node: String,
    },
    /// Remove a front node and close its link permanently.
    ///
    /// Its offers lose their path through it. To keep those paths, only `disable` it.
    Remove {
        /// Alias or public key of the front node.
        node: String,
        /// Remove the node even if it has unresolved HTLCs, or is an active offer's last front node. Those HTLCs may be lost.
        #[arg(long)]
        force: bool,
    },
}

/// `muxcli front-node join`
#[derive(Debug, Args)]
pub struct JoinFrontNodeArgs {
    /// The join file that `muxd setup` wrote.
    pub file: PathBuf,
    /// Zone of the front node. Default: unchanged, or none.
    #[arg(long)]
    pub zone: Option<String>,
    /// Base fee of the hop to the virtual node. Default: unchanged, or 0.
    #[arg(long, value_name = "MSAT", value_parser = millisat)]
    pub fee_base_msat: Option<u32>,
    /// Proportional fee of that hop, in parts per million. Default: unchanged, or 0.
    #[arg(long, value_name = "PPM", value_parser = count::<u32>)]
    pub fee_ppm: Option<u32>,
    /// CLTV expiry delta of that hop. Default: unchanged, or 80.
    #[arg(long, value_name = "BLOCKS", value_parser = count::<u16>)]
    pub cltv_delta: Option<u16>,
}

/// `muxcli front-node add`
#[derive(Debug, Args)]
pub struct AddFrontNodeArgs {
    /// The node's public key (identity_pubkey in `lncli getinfo`).
    #[arg(value_parser = parse_identifier::<NodePubkey>)]
    pub pubkey: NodePubkey,
    /// Short name for use in commands, logs and metric labels.
    #[arg(long)]
    pub alias: String,
    /// Address of LND's gRPC API. Repeat the flag if the node has standby instances.
    #[arg(long, value_name = "HOST:PORT", required = true)]
    pub endpoint: Vec<String>,
    /// Path of LND's tls.cert on this machine. Pass one file for all endpoints, or one per endpoint.
    #[arg(long, value_name = "FILE", required = true)]
    pub lnd_cert: Vec<PathBuf>,
    /// Path of the LND macaroon on every replica. A relative path is relative to the replica's muxd.toml.
    #[arg(long, value_name = "PATH")]
    pub lnd_macaroon: String,
    /// Zone of the front node. A replica in the same zone is preferred as its link owner.
    #[arg(long, default_value = "")]
    pub zone: String,
    /// Base fee of the hop to the virtual node.
    #[arg(long, default_value_t = 0, value_name = "MSAT", value_parser = millisat)]
    pub fee_base_msat: u32,
    /// Proportional fee of the hop to the virtual node, in parts per million.
    #[arg(long, default_value_t = 0, value_name = "PPM", value_parser = count::<u32>)]
    pub fee_ppm: u32,
    /// CLTV expiry delta of the hop to the virtual node.
    #[arg(long, default_value_t = 80, value_name = "BLOCKS", value_parser = count::<u16>)]
    pub cltv_delta: u16,
    /// Add the node without testing the connection to it.
    #[arg(long)]
    pub no_check: bool,
}
