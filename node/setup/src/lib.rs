//! What sets a replica up: its configuration, the files of `muxd init`, its certificates, its log output and Kubernetes.
//!
//! Start reading at [`config`].

#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]

pub mod certificates;
pub mod config;
pub mod founding_order;
pub mod init;
pub mod kubernetes;
pub mod logs;
