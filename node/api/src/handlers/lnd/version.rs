//! Reports an LND version, for clients that check it.

use mux_proto::verrpc;

/// The LND version whose API the replica implements. Clients use it to decide which fields and calls are available.
pub(super) const LND: &str = "0.22.0-beta";
const PARTS: [u32; 3] = [0, 22, 0];

/// Returns the commit string for `GetInfo` and `GetVersion`.
pub(super) fn commit() -> String {
    format!("muxd-{}", env!("CARGO_PKG_VERSION"))
}

pub(super) fn get_version() -> verrpc::Version {
    let [app_major, app_minor, app_patch] = PARTS;
    verrpc::Version {
        commit: commit(),
        // Left empty, because clients would look up the hash in their own list of LND commits.
        commit_hash: String::new(),
        version: LND.into(),
        app_major,
        app_minor,
        app_patch,
        app_pre_release: "beta".into(),
        // LND's build tags for the subservers of which a replica serves calls. lndclient requires all four by default.
        build_tags: ["chainrpc", "invoicesrpc", "signrpc", "walletrpc"].map(String::from).into(),
        go_version: String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_major_minor_and_patch_numbers_match_the_version_string() {
        let [major, minor, patch] = PARTS;
        assert_eq!(LND, format!("{major}.{minor}.{patch}-{}", get_version().app_pre_release));
    }

    #[test]
    fn the_build_tags_are_those_that_lndclient_requires_and_each_has_a_served_call() {
        let tags = get_version().build_tags;
        assert_eq!(tags, ["chainrpc", "invoicesrpc", "signrpc", "walletrpc"]);
        for tag in tags {
            assert!(muxd_access::rpc::RPCS.iter().any(|rpc| rpc.name().starts_with(&tag)), "{tag}");
        }
    }
}
