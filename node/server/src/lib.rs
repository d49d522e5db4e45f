//! The replica as a process: [`server`] starts, supervises and stops it, and [`restore`] creates its data from a backup.
//!
//! Start reading at [`server::Node`].

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

pub mod restore;
pub mod server;
