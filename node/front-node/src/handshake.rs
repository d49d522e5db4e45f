//! The version handshake of replicas, proxies, the plugin and `muxcli`.
//!
//! A program announces its highest feature level, and its peer passes that to [`check`]. Version 0.10.0 announces
//! nothing, so the peer looks once per connection for something that older versions lack.

use http::HeaderMap;
use mux_machine::machine::command::COMMAND_FORMAT;
use mux_machine::machine::level::{OutdatedProgram, check_peer};

/// The gRPC header with the sender's level. It is part of a `GetState` response and of a `Sit` request.
const HEADER: &str = "mux-level";

/// The level of 0.10.0, the last version that announces none.
const LAST_SILENT: u16 = 14;

/// What a peer has shown of its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerVersion {
    /// The peer supports feature levels up to this one.
    Announced(u16),
    /// The peer announces no level, and nothing shows that it is older than 0.10.0.
    Silent,
    /// The peer is older than 0.10.0.
    Older,
}

/// Adds this program's level to a request or a response.
pub fn announce(headers: &mut HeaderMap) {
    headers.insert(HEADER, COMMAND_FORMAT.into());
}

/// Returns the level in a peer's request or response.
#[must_use]
pub fn announced(headers: &HeaderMap) -> Option<u16> {
    headers.get(HEADER)?.to_str().ok()?.parse().ok()
}

/// Checks that this version works with a peer.
///
/// # Errors
/// The peer is older than the previous release.
pub fn check(program: &str, version: PeerVersion) -> Result<(), OutdatedProgram> {
    let level = match version {
        PeerVersion::Announced(level) => level,
        PeerVersion::Silent => LAST_SILENT,
        PeerVersion::Older => LAST_SILENT - 1,
    };
    check_peer(program, level)
}
