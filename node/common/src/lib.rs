//! What the replica, the proxy and the command lines share: input parsers, configuration files, the log output, and HTTP pages.

pub mod config;
pub mod http;
pub mod input;
pub mod logs;
pub mod time;
pub mod tls;
