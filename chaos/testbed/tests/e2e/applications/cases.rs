//! Reads `cases.txt`, which describes its own format.

use muxd_access::rpc::{self, ApplicationAccess, RPCS, Rpc};

pub(super) struct Case {
    pub(super) rpc: &'static Rpc,
    pub(super) request: String,
    pub(super) for_desk: String,
    pub(super) for_shop: String,
}

pub(super) fn cases() -> Vec<Case> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/applications/cases.txt");
    let file = std::fs::read_to_string(path).unwrap();
    let (mut section, mut cases) = ("", Vec::new());
    for line in file.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if line.starts_with('[') {
            section = line;
            continue;
        }
        let mut columns = line.split('|').map(str::trim);
        let rpc = rpc::find(&format!("/{}", columns.next().unwrap()))
            .unwrap_or_else(|| panic!("unknown RPC: {line}"));
        assert_eq!(format!("[{:?}]", rpc.applications), section, "{line}");
        let request = format!("{{{}}}", columns.next().unwrap_or_default());
        let for_desk = columns.next().unwrap_or_default();
        let for_shop = columns.next().unwrap_or(for_desk);
        let is_closed = rpc.applications == ApplicationAccess::Closed;
        assert_eq!([for_desk.is_empty(), for_shop.is_empty()], [is_closed; 2], "expected answers: {line}");
        cases.push(Case { rpc, request, for_desk: for_desk.into(), for_shop: for_shop.into() });
    }
    cases
}

#[test]
fn every_rpc_has_an_isolation_test_case() {
    let covered: Vec<_> = cases().iter().map(|case| case.rpc.name()).collect();
    let missing: Vec<_> = RPCS.iter().map(Rpc::name).filter(|name| !covered.contains(name)).collect();
    assert!(missing.is_empty(), "add these RPCs to tests/e2e/applications/cases.txt: {missing:?}");
}
