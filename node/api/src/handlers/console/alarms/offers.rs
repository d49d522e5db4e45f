//! Checks that payers can reach the active offers through several front nodes.

use super::alarm;
use mux_proto::mux::v1::{Alarm, OfferPath};
use muxd_replica::offers::OfferHealth;

/// `down` describes the paths of `health.down`.
pub(super) fn of_paths(health: &OfferHealth, down: &[OfferPath]) -> Vec<Alarm> {
    let causes =
        down.iter().map(|path| format!(" {}: {}.", path.alias, path.problem)).collect::<Vec<_>>().concat();
    let remedy = if down.is_empty() {
        "An offer's front nodes cannot change. Replace it with an offer that has several, and disable it."
    } else {
        "Follow the advice for each front node. `muxcli offer list` shows the affected offers."
    };
    let raise = |name: &str, critical: bool, offers: u32, what: &str| {
        let subject = if offers == 1 { "1 offer has".to_owned() } else { format!("{offers} offers have") };
        (offers > 0).then(|| alarm(name, critical, format!("{subject} {what}.{causes}"), remedy))
    };
    let unreachable = raise("MuxOfferUnreachable", true, health.none, "no working path");
    unreachable
        .into_iter()
        .chain(raise("MuxOfferSinglePath", false, health.one, "only one working path"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offers_with_fewer_than_two_paths_raise_an_alarm_with_the_cause() {
        assert!(of_paths(&OfferHealth { several: 5, ..Default::default() }, &[]).is_empty());
        let down = [OfferPath { alias: "bob".into(), problem: "no proxy".into(), ..Default::default() }];
        let alarms = of_paths(&OfferHealth { none: 1, one: 2, ..Default::default() }, &down);
        assert_eq!(
            alarms
                .iter()
                .map(|one| (one.name.as_str(), one.critical, one.summary.as_str()))
                .collect::<Vec<_>>(),
            [
                ("MuxOfferUnreachable", true, "1 offer has no working path. bob: no proxy."),
                ("MuxOfferSinglePath", false, "2 offers have only one working path. bob: no proxy."),
            ]
        );
    }
}
