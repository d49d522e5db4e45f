//! The command lines of the two programs: [`cli`] is `muxd`, and [`muxcli`] is its client.

mod backup_encryption;
pub mod cli;
mod macaroon_file;
pub mod muxcli;
