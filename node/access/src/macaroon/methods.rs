//! The permissions that each RPC of the client API requires, derived from the RPC table.

use crate::rpc::{self, LND_PACKAGES, OPERATE, RPCS};
use muxd_replica::macaroon::ErrorStyle;

pub use crate::rpc::RequiredPermission;

/// The path and permissions of every RPC that requires at least one permission.
pub const METHODS: &[(&str, &[RequiredPermission])] = {
    const PADDED: ([(&str, &[RequiredPermission]); RPCS.len()], usize) = {
        let mut methods: [(&str, &[RequiredPermission]); RPCS.len()] = [("", &[]); RPCS.len()];
        let (mut row, mut count) = (0, 0);
        while row < RPCS.len() {
            if let Some(permissions @ [_, ..]) = RPCS[row].permissions {
                methods[count] = (RPCS[row].path, permissions);
                count += 1;
            }
            row += 1;
        }
        (methods, count)
    };
    PADDED.0.split_at(PADDED.1).0
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequiredAccess {
    /// The call needs no macaroon.
    Free,
    /// A macaroon that grants all of these permissions, or the `uri` permission for the call.
    Needs(ErrorStyle, &'static [RequiredPermission]),
}

/// Returns the credentials required for any path. A method of our own services that is missing from the RPC table requires an
/// administrator's macaroon.
pub(super) fn access(path: &str) -> RequiredAccess {
    let service = path.trim_start_matches('/').split('/').next().unwrap_or_default();
    let style = match service.split('.').next() {
        Some(package) if LND_PACKAGES.contains(&package) => ErrorStyle::Lnd,
        Some("mux" | "lnmux") => ErrorStyle::Own,
        // Health checks, reflection and unknown packages.
        _ => return RequiredAccess::Free,
    };
    match (rpc::find(path), style) {
        (Some(rpc), _) => {
            rpc.permissions.map_or(RequiredAccess::Free, |needs| RequiredAccess::Needs(style, needs))
        }
        // An unserved LND method needs only a valid macaroon. LND's state service never requires a macaroon.
        (None, ErrorStyle::Lnd) if service == "lnrpc.State" => RequiredAccess::Free,
        (None, ErrorStyle::Lnd) => RequiredAccess::Needs(style, &[]),
        (None, ErrorStyle::Own) => RequiredAccess::Needs(style, OPERATE),
    }
}
