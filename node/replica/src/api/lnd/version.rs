//! Which LND this is, for clients that go by it.

use mux_proto::lndapi::verrpc;

/// The LND whose API this is: clients decide by it which fields and calls there are.
pub(super) const LND: &str = "0.21.2-beta";
const PARTS: [u32; 3] = [0, 21, 2];

/// What `GetInfo` and `GetVersion` call the commit.
pub(super) fn commit() -> String {
    format!("muxd-{}", env!("CARGO_PKG_VERSION"))
}

/// `verrpc.Versioner/GetVersion`
pub(super) fn get_version() -> verrpc::Version {
    let [app_major, app_minor, app_patch] = PARTS;
    verrpc::Version {
        commit: commit(),
        // Clients look LND's own up in a list of theirs.
        commit_hash: String::new(),
        version: LND.into(),
        app_major,
        app_minor,
        app_patch,
        app_pre_release: "beta".into(),
        // The services beside the main one, as LND's builds name them.
        build_tags: vec!["invoicesrpc".into()],
        go_version: String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_are_those_of_the_text() {
        let [major, minor, patch] = PARTS;
        assert_eq!(LND, format!("{major}.{minor}.{patch}-{}", get_version().app_pre_release));
    }
}
