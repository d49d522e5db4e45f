//! The programs `muxd` and `muxcli`, and the stable Rust API of the crates that implement them.
//!
//! Import from this crate. The `muxd_*` crates are internal; docs/architecture.md lists them.

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod formats;

pub use muxd_api::{handlers as api, rest};
pub use muxd_lightning::{onion, secrets};
pub use muxd_replica::{NodeWiring, fault, init, link, lnurl, macaroon, shutdown, telemetry, webhook};
pub use muxd_server::restore;

/// Core Lightning as a front node. Public only for this project's programs and tests.
#[doc(hidden)]
pub use muxd_cln as cln;

/// The command line of `muxd`. Exit codes: 0 success, 64 invalid configuration or command line, 70 fatal error.
pub mod cli {
    use crate::formats::AllFormats;
    pub use muxd_cli::cli::{Disguise, TestOverrides, definition};
    use std::{ffi::OsString, process::ExitCode};

    /// Runs `muxd` with `arguments`, which start with the program name. `--version` prints `version`.
    pub fn main(arguments: impl IntoIterator<Item = OsString>, version: &'static str) -> ExitCode {
        muxd_cli::cli::main(arguments.into_iter().collect(), version, TestOverrides::default(), &AllFormats)
    }

    /// Runs `muxd` like [`main`]. `disguise` lets a test override the replica's feature level and clock.
    pub fn main_as(arguments: impl IntoIterator<Item = OsString>, disguise: TestOverrides) -> ExitCode {
        muxd_cli::cli::main(arguments.into_iter().collect(), env!("CARGO_PKG_VERSION"), disguise, &AllFormats)
    }
}

/// `muxcli`: the command-line client of the API, for operators and shell scripts.
pub mod muxcli {
    use crate::formats::AllFormats;
    pub use muxd_cli::muxcli::{Cli, Failure, format_amount, parse_amount};
    use std::{ffi::OsString, process::ExitCode};

    /// Runs `muxcli` with `arguments`, which start with the program name. `--version` prints `version`.
    pub fn main(arguments: Vec<OsString>, version: &'static str) -> ExitCode {
        muxd_cli::muxcli::main(arguments, version, &AllFormats)
    }

    /// Runs one command and writes its result to standard output.
    pub async fn run(cli: Cli) -> Result<(), Failure> {
        muxd_cli::muxcli::run(cli, &AllFormats).await
    }
}

/// The configuration of a replica.
pub mod config {
    pub use muxd_replica::config::{
        Api, ApiAuth, CheckedConfig, CheckedConfig as Examined, Cluster, Config, ConfigError, EXAMPLE,
        Endpoint, FrontNode, Invoices, Links, Lnmux, Lnurl, LnurlName, Log, LogFormat, Metrics, Otlp,
        PayingNode, Problem, Raft, Security, Shutdown, Telemetry, Webhooks,
    };
}

/// Parsers for user input: arguments, configuration values and mounted files.
pub mod input {
    pub use muxd_common::input::{
        address, amount, count, duration, encoded, foreign_invoice, identifier, payment_request, shown,
        switch,
    };
}

/// Creates and parses BOLT 11 invoices.
pub mod invoice {
    pub use muxd_lightning::invoice::{
        DEFAULT_EXPIRY_S, DEFAULT_MIN_FINAL_CLTV, DESCRIPTION_BYTES_MAX, EXPIRY_S_MAX, FallbackAddress,
        FallbackError, HINTS_MAX, Hint, InvoiceDescription, InvoiceError, InvoiceHash, InvoiceSpec,
        IssuedInvoice, MIN_FINAL_CLTV_RANGE, OwnInvoice, PAYABLE_BLOCKS_MAX, ParseError, amount_msat, create,
        fallback_text, parse,
    };
}

/// The cluster seed and the keys that are derived from it.
pub mod keys {
    pub use muxd_lightning::keys::{
        ClusterKeys, ClusterSeed, Fingerprint, Network, SCID_BLOCK_MAX, SCID_BLOCK_MIN, SeedError,
        UnknownNetwork, is_virtual_scid,
    };
}

/// The gRPC client for a front node's LND.
pub mod lnd {
    /** The former name of [`VerifiedNodes`]. */
    #[deprecated(since = "0.7.0", note = "renamed to `VerifiedNodes`")]
    pub type Acquaintances = VerifiedNodes;
    /** The former name of [`EndpointConnection`]. */
    #[deprecated(since = "0.7.0", note = "renamed to `EndpointConnection`")]
    pub type Attached = EndpointConnection;
    pub use muxd_front_node::{
        CertificateSource, Dialer, EndpointConfig, EndpointConnection, FrontNodeConfig, InterceptorStream,
        LndClient, LndError, LndListener, LndNet, PinnedCertificates, Refusal, TlsError, VerifiedNodes, gate,
    };
}

/// `muxd proxy`, which holds and shares LND's interceptor slot.
pub mod proxy {
    /** The former name of [`HandoverChannel`]. */
    #[deprecated(since = "0.7.0", note = "renamed to `HandoverChannel`")]
    pub type Line = HandoverChannel;
    /** The former name of [`ListenerKind`]. */
    #[deprecated(since = "0.7.0", note = "renamed to `ListenerKind`")]
    pub type Side = ListenerKind;
    pub use muxd_proxy::{
        HandoverChannel, Interceptor, ListenerKind, Proxy, ProxyConfig, ProxyError, Service, hand_over,
    };
    #[doc(hidden)]
    pub use muxd_proxy::{MemoryJournalDisk, check_journal_parsers, read_journal_directory};
}

/// The stateless validation of intercepted HTLCs.
pub mod screen {
    pub use muxd_front_node::adapter::compat::Screener;
    pub use muxd_lightning::htlc::{Failure, FrontNodeCode};
    pub use muxd_lightning::screen::{
        ClusterScreener, InterceptedHtlc, MalformedRequest, RejectCause, ScreenContext, Screened, answer_for,
        answer_recorded, screen,
    };
}

/// Starts, runs and stops a replica.
pub mod server {
    pub use muxd_server::server::{
        ApiRoutes, ApiServer, ApiTls, CallClass, CallClass as Work, Check, HttpServer, Node, NodeConfig,
        NodeEnd, Readiness, RunError, replica_config, router, run, run_with,
    };
}
