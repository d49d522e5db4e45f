//! Several applications share a cluster. `sending/applications.rs` tests their outgoing payments in more depth.

mod cases;
mod hostile;
mod isolation;
pub(crate) mod json_client;
mod lifecycle;
mod logins;
mod records;
mod server_paths;
