//! The command lines of the two programs: [`cli`] is `muxd`, and [`muxcli`] is its client.

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

mod arguments;
mod backup_encryption;
pub mod cli;
pub mod formats;
mod macaroon_file;
pub mod muxcli;
mod recovery_file;
