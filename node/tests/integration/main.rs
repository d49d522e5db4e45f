//! Integration tests. Those that install a global metrics recorder or tracing subscriber are separate binaries.

#![allow(clippy::unwrap_used, clippy::panic, reason = "test helpers")]

mod api_calls;
mod certificates;
mod cli_output;
mod cli_process;
mod commands_support;
mod config_layers;
mod documented_commands;
mod foreign_invoice;
mod invoice_bolt11;
mod onion_bolt4;
mod onion_ldk;
#[path = "../../../chaos/testbed/src/cluster/ports.rs"]
#[allow(unreachable_pub, reason = "public in its own crate")]
mod ports;
mod process_support;
mod screen_htlcs;
mod security;
mod structure;
