//! The fault injection points outside consensus, at which a simulation can intervene. They extend the list in
//! [`mux_raft::fault`] and are no-ops in production.

/// The name of each fault point in this crate, and the state when it is reached.
pub const POINTS: [(&str, &str); 4] = [
    (
        "offer.screened",
        "a link's intercepted HTLCs have been through stateless validation; nothing is proposed yet",
    ),
    ("proposal.ended", "a link's proposal was applied or failed; the link has not seen the result yet"),
    ("answer.worded", "a response to LND is built but not sent yet"),
    ("answer.given", "a response was passed to LND's interceptor stream"),
];

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::testing::collect_fault_points;
    use std::collections::BTreeSet;
    use std::path::Path;

    #[test]
    fn the_list_of_fault_points_matches_those_in_the_sources() {
        let mut found = BTreeSet::new();
        for dir in ["src", "../access/src", "../setup/src", "../api/src", "../server/src"] {
            collect_fault_points(&Path::new(env!("CARGO_MANIFEST_DIR")).join(dir), &mut found).unwrap();
        }
        let listed: BTreeSet<String> = POINTS.iter().map(|(name, _)| (*name).to_owned()).collect();
        assert_eq!(found, listed);
        let others = mux_raft::fault::POINTS.map(|(name, _)| name);
        assert!(POINTS.iter().all(|(name, _)| !others.contains(name)));
    }
}
