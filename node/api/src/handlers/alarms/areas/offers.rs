//! The paths through which payers reach the active offers.

use super::*;
use mux_proto::mux::v1::OfferPath;

const FOLLOW_ADVICE: &str =
    "Follow the advice for each front node. `muxcli offer list` shows the affected offers.";

entries! {
    OFFER_UNREACHABLE = Entry::critical("MuxOfferUnreachable", &[Area::Nodes], FOLLOW_ADVICE)
        .alert(5 * MINUTE, &[], "{job}: payers cannot reach an active offer")
        .old_query(
            r#"min by (job, namespace) (mux_offers_active{working_paths="none"} and on (job, namespace, instance) mux_raft_has_quorum == 1) > 0"#,
        );

    OFFER_SINGLE_PATH = Entry::warning("MuxOfferSinglePath", &[Area::Nodes], FOLLOW_ADVICE)
        .alert(30 * MINUTE, &[], "{job}: only one path works for an active offer")
        .old_query(
            r#"max by (job, namespace) (mux_offers_active{working_paths="one"}) > 0
            and min by (job, namespace) (sum without (working_paths) (mux_offers_active{working_paths!="several"})
            and on (job, namespace, instance) mux_raft_has_quorum == 1) > 0"#,
        );

    OFFER_PATH_FAILS = Entry::warning("MuxOfferPathFails", &[Area::Nodes], FOLLOW_ADVICE).source(Source::Doctor);
}

pub(super) const CHECKS: &[Check] = &[Check::Cluster(of_cluster)];

/// Returns the numbers of offers without a working path and with one, if this replica can answer requests.
pub(in crate::handlers::alarms) fn own_counts(context: &Context) -> Option<(u32, u32)> {
    let health = context.offers.get()?.health();
    let has_quorum = context.consensus.status().borrow().quorum;
    has_quorum.then_some((health.none, health.one))
}

/// One replica with a quorum is enough to answer, so the best view counts.
fn of_cluster(context: &Context, facts: &ClusterFacts<'_>) -> Vec<Finding> {
    let Some(own) = context.offers.get().map(|messenger| messenger.health()) else { return Vec::new() };
    let views =
        facts.reports.values().filter_map(|one| one.offers_without_path.zip(one.offers_with_one_path));
    let down: Vec<_> = own.down.iter().map(|node| context.offer_path(node)).collect();
    of_paths(views.min().unwrap_or((own.none, own.one)), &down)
}

fn of_paths((none, one): (u32, u32), down: &[OfferPath]) -> Vec<Finding> {
    let causes: Vec<_> = down.iter().map(|path| format!("{}: {}", path.alias, path.problem)).collect();
    let replace =
        "An offer's front nodes cannot change. Replace it with an offer that has several, and disable it.";
    let raise = |entry: &Entry, offers: u32, what: &str| {
        let subject = if offers == 1 { "1 offer has".to_owned() } else { format!("{offers} offers have") };
        let finding = entry.raise(format!("{subject} {what}.")).detail(&causes.join("; "));
        (offers > 0).then(|| if down.is_empty() { finding.remedy(replace) } else { finding })
    };
    let unreachable = raise(&OFFER_UNREACHABLE, none, "no working path");
    unreachable.into_iter().chain(raise(&OFFER_SINGLE_PATH, one, "only one working path")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offers_with_fewer_than_two_paths_raise_an_alarm_with_the_cause() {
        assert!(of_paths((0, 0), &[]).is_empty());
        let down = [OfferPath { alias: "bob".into(), problem: "no proxy".into(), ..Default::default() }];
        let found = of_paths((1, 2), &down);
        assert_eq!(
            found.iter().map(|one| (one.alarm.name.as_str(), one.alarm.summary.as_str())).collect::<Vec<_>>(),
            [
                ("MuxOfferUnreachable", "1 offer has no working path."),
                ("MuxOfferSinglePath", "2 offers have only one working path."),
            ]
        );
        assert_eq!(found[0].alarm.detail, "bob: no proxy");
    }
}
