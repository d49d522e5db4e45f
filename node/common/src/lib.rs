//! Code shared by the replica, the proxy and the command-line tools: input parsers, configuration files, log output and
//! an HTTP server.

pub mod config;
pub mod http;
pub mod input;
pub mod logs;
pub mod time;
pub mod tls;
