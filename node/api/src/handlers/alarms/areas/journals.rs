//! The proxies' receipt journals, fences and copies of the Raft log.

use super::*;
use mux_proto::mux::proxy::v1::JournalGap;
use mux_proto::mux::proxy::v1::fence_status::Verdict;
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use mux_raft::machine::model::LND_INTERCEPT_DELTA;
use mux_raft::suspension::MarkCause;
use mux_raft::types::LogTimeMs;
use muxd_replica::link::{
    FenceView, FrontNodeView, JournalView, Links, excuse_late_copies, gap_cause, gap_matters,
};
use std::collections::BTreeSet;

/// A gap that ends before the cluster's first event is closed with log time 1, and hides nothing from this time on.
pub(in crate::handlers) const AFTER_BOOTSTRAP_MS: LogTimeMs = 2;

entries! {
    // A nearly full disk fails only some writes, so the query ignores short recoveries.
    JOURNAL_FAILING = Entry::warning("MuxJournalFailing", &[Area::Journals], "Correct the error in the detail line, and then take a backup.")
        .needs(&[Need::Proxy])
        .alert(2 * MINUTE, &[Label::Node], "{proxy}: the proxy cannot write its receipt journal")
        .outside_query("max_over_time(mux_proxy_journal_failing[1m]) == 1");

    JOURNAL_VOLATILE = Entry::warning("MuxJournalVolatile", &[Area::Journals], "Put the proxy's state directory on a persistent disk.")
        .needs(&[Need::Proxy])
        .alert(10 * MINUTE, &[Label::Node], "{proxy}: the receipt journal is not on persistent storage")
        .outside_query("mux_proxy_journal_volatile == 1");

    // Only the check judges the copy of the Raft log, because a proxy cannot see that another copy has what its own lacks.
    JOURNAL_NEEDS_BACKUP = Entry::warning("MuxJournalNeedsBackup", &[Area::Journals], TAKE_BACKUP)
        .needs(&[Need::Proxy])
        .alert(MINUTE, &[Label::Node], "{proxy}: take a backup, because the journal will soon lack data that a restore needs")
        .outside_query("mux_proxy_journal_needs_backup == 1 unless mux_proxy_lnd_waiting == 1");

    // slot_not_held matters only if the replicas can bypass the proxy, which only the check knows. No replica can close a
    // gap at the proxy of a standby LND, or tell it about a backup.
    JOURNAL_GAP = Entry::warning("MuxJournalGap", &[Area::Journals], TAKE_BACKUP)
        .needs(&[Need::Proxy])
        .alert(15 * MINUTE, &[Label::Node], "{proxy}: the receipt journal has a gap{{ with $labels.kind }} ({{ . }}){{ end }}; take a backup")
        .outside_query(r#"mux_proxy_journal_gaps{kind!="slot_not_held"} > 0 unless ignoring (kind) mux_proxy_lnd_waiting == 1"#);

    // The query also covers a restored cluster whose takeover of a proxy does not finish.
    CLUSTER_FENCED = Entry::critical(
        "MuxClusterFenced",
        &[Area::Proxies],
        "Stop this cluster. To use it instead, stop the other one, run `muxd proxy --reset-fence` on the proxy's machine, and \
         then `muxcli cluster resume`.",
    )
    .needs(&[Need::Proxy])
    .alert(2 * MINUTE, &[], "{job}: a proxy serves another generation of this cluster")
    .query("max by (job, namespace) (mux_fenced_nodes) > 0");

    CLUSTER_OUTDATED = Entry::critical(
        "MuxClusterOutdated",
        &[Area::Replicas, Area::Journals],
        "Keep every data directory. Run `muxcli backup save --without-quorum` against the replica with the newest data, stop the \
         replicas, and restore that backup with `muxd restore`.",
    )
    .alert(0, &[], "{job}: the cluster is suspended, because its data was rolled back; restore it");

    JOURNAL_ABSENT = Entry::unchecked("MuxJournalAbsent", &[Area::Journals], &[], "Enable the proxy's journal.")
        .optional();

    JOURNAL_UNCHECKED = Entry::unchecked("MuxJournalUnchecked", &[Area::Journals], &[], "Check again in a few seconds.");
}

pub(super) const CHECKS: &[Check] = &[
    Check::Replica(|context, _| of_links(context)),
    Check::Replica(|context, _| of_mark(context)),
    Check::Cluster(|_, facts| facts.nodes.iter().filter_map(unchecked).collect()),
];

/// The texts do not name this replica, so that the overview merges the reports of all replicas.
fn of_links(context: &Context) -> Vec<Finding> {
    let Some(links) = context.running_links.get() else { return Vec::new() };
    let fronts = links.front_nodes();
    let can_bypass = |node| fronts.iter().any(|front| front.node == node && front.endpoints.len() > 1);
    let (mut views, mut found) = (links.views(), Vec::new());
    let is_live = |node| context.read_cluster(|state| state.nodes().is_link_live(&node));
    // An election or a handover briefly stops a copy that excuses another.
    let may_be_excused_soon = !views.iter().all(|view| is_live(view.node));
    let copies = views.iter_mut().filter_map(|view| {
        let FenceView::Present(status) = &mut view.fence else { return None };
        Some((status.log.as_mut()?, is_live(view.node)))
    });
    // Without a backup, each proxy must be enough for a restore.
    let has_backup = context.may_have_backup();
    excuse_late_copies(copies.filter(|_| has_backup).collect());
    for view in views {
        let journal = of_journal(&view.alias, &view.journal, can_bypass(view.node));
        let all = of_fence(&view.alias, &view.fence, has_backup).into_iter().chain(journal);
        // A proxy refuses the journal's calls during a reload, and while it lacks its node. The link reports that.
        let is_excused =
            matches!(view.journal, JournalView::Failing(_)) && (view.is_changing || view.is_failing);
        let is_base_due = matches!(&view.fence, FenceView::Present(status) if status.log.as_ref().is_some_and(|log| log.needs_base));
        for finding in all {
            let is_expected = (is_excused && finding.is(&JOURNAL_FAILING))
                || ((may_be_excused_soon || (is_base_due && !has_backup))
                    && finding.is(&JOURNAL_NEEDS_BACKUP));
            found.push(finding.about(Label::Node, &view.alias).expected(is_expected));
        }
    }
    found
}

/// Reports a suspension, and for each front node the first block by which the repair must be complete.
fn of_mark(context: &Context) -> Vec<Finding> {
    let Some(mark) = context.consensus.state().suspension().mark() else { return Vec::new() };
    let summary = format!("The cluster is suspended, because {}.", mark.reason);
    if mark.cause == MarkCause::Superseded {
        return vec![CLUSTER_FENCED.raise(summary)];
    }
    let deadline = |view: FrontNodeView| {
        let recorded = context.read_cluster(|state| {
            let undecided =
                state.receiving.unresolved_htlcs(&view.node).filter(|htlc| htlc.verdict.is_none());
            undecided.map(|htlc| htlc.incoming_expiry).min()
        });
        let height =
            recorded.into_iter().chain(view.earliest_expiry).min()?.saturating_sub(LND_INTERCEPT_DELTA);
        Some(CLUSTER_OUTDATED.raise(format!(
            "The earliest known deadline of a hold invoice or another waiting payment at {} is block {height}.",
            view.alias
        )))
    };
    let views = context.running_links.get().map(Links::views).unwrap_or_default();
    [CLUSTER_OUTDATED.raise(summary)].into_iter().chain(views.into_iter().filter_map(deadline)).collect()
}

fn unchecked(node: &ProbedNode) -> Option<Finding> {
    let alias = &node.alias;
    let finding = match (&node.proxy, &node.journal) {
        (ProxyProbe::Responded { .. }, JournalView::Absent) => JOURNAL_ABSENT
            .raise(format!("The receipts at {alias} were not checked, because its proxy keeps no journal.")),
        (ProxyProbe::Responded { .. }, JournalView::Unknown) => JOURNAL_UNCHECKED.raise(format!(
            "The receipt journal at {alias} was not checked, because its proxy has not reported yet."
        )),
        _ => return None,
    };
    Some(finding.about(Label::Node, alias))
}

fn of_fence(alias: &str, fence: &FenceView, has_backup: bool) -> Option<Finding> {
    let FenceView::Present(status) = fence else { return None };
    match status.verdict() {
        Verdict::Current => {}
        // The cluster's mark reports a replacement, even after the proxy has forgotten it.
        Verdict::Waiting | Verdict::Ready | Verdict::Superseded => return None,
        Verdict::Contested => {
            let summary = format!(
                "This restored cluster cannot use {alias}, because another cluster with a quorum does."
            );
            let remedy = "Stop the cluster that you do not want. The takeover follows a minute later.";
            return Some(CLUSTER_FENCED.raise(summary).remedy(remedy));
        }
        Verdict::Conflicting | Verdict::Unspecified => {
            let summary =
                format!("This cluster is fenced, because a restored cluster has taken over {alias}.");
            return Some(CLUSTER_FENCED.raise(summary));
        }
    }
    let log = status.log.as_ref()?;
    let loss = if has_backup { "recover only received payments" } else { "be impossible" };
    let raise = |problem: &str| {
        JOURNAL_NEEDS_BACKUP
            .raise(format!("A restore may {loss}, because the copy of the Raft log at {alias} {problem}."))
    };
    if !log.write_error.is_empty() {
        return Some(raise("cannot be written").detail(&log.write_error).remedy(JOURNAL_FAILING.remedy));
    }
    let limit = format!(
        "journal.max_log_size_mib and the volume's free space leave it {} KiB",
        log.limit_bytes >> 10
    );
    // A proxy of version 0.10.0 reports no limit, and asks for a backup because of its records' age.
    let limit = if log.limit_bytes == 0 { "" } else { &limit };
    log.needs_backup.then(|| {
        raise("has a hole, or is reaching its limit, and no verified backup covers that")
            .detail(limit)
            .critical(!has_backup && !limit.is_empty())
    })
}

fn of_journal(alias: &str, journal: &JournalView, can_bypass: bool) -> Vec<Finding> {
    let failing = |why: &str| {
        let summary =
            format!("A restore may lack new payments, because the receipt journal at {alias} is failing.");
        JOURNAL_FAILING.raise(summary).detail(why)
    };
    let status = match journal {
        JournalView::Unknown | JournalView::Absent => return Vec::new(),
        JournalView::Failing(why) => return vec![failing(why)],
        JournalView::Present(status) => status,
    };
    let mut alarms = Vec::new();
    if !status.write_error.is_empty() {
        alarms.push(failing(&status.write_error));
    }
    if !status.volatile_reason.is_empty() {
        let summary = format!(
            "A restore may lack payments, because the receipt journal at {alias} is not on persistent storage."
        );
        alarms.push(JOURNAL_VOLATILE.raise(summary).detail(&status.volatile_reason));
    }
    if status.needs_backup {
        let summary = format!(
            "A restore will soon lack payments, because the receipt journal at {alias} is reaching its limit with receipts \
             that no verified backup covers."
        );
        let remedy = "Take a backup with `muxcli backup save FILE`. If this repeats, back up more often or raise the journal's limits.";
        alarms.push(JOURNAL_NEEDS_BACKUP.raise(summary).remedy(remedy));
    }
    let since_ms = status.backup_time_ms.max(AFTER_BOOTSTRAP_MS);
    let uncovered =
        status.gaps.iter().filter(|gap| gap_matters(gap, since_ms, can_bypass) && !awaits_catch_up(gap));
    let causes = Vec::from_iter(uncovered.map(gap_cause).collect::<BTreeSet<_>>()).join("; ");
    if !causes.is_empty() {
        let summary = format!(
            "A restore may lack payments, because the receipt journal at {alias} has a gap that no verified backup covers."
        );
        alarms.push(JOURNAL_GAP.raise(summary).detail(&causes));
    }
    alarms
}

/// Every start of a proxy opens such a gap. The link owner then removes it, or closes it if receipts may be missing.
fn awaits_catch_up(gap: &JournalGap) -> bool {
    gap.covered_after_ms == 0
        && matches!(gap.kind(), Kind::NotStarted | Kind::Crashed | Kind::Unused | Kind::SlotNotHeld)
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::mux::proxy::v1::JournalStatus;

    fn names(status: JournalStatus, can_bypass: bool) -> Vec<String> {
        of_journal("alice", &JournalView::Present(status), can_bypass)
            .into_iter()
            .map(|found| found.alarm.name)
            .collect()
    }

    #[test]
    fn a_gap_raises_an_alarm_until_a_later_backup_unless_it_is_routine() {
        for (kind, covered_after_ms, backup_time_ms, can_bypass, is_raised) in [
            (Kind::NotStarted, 0, 0, false, false),
            (Kind::NotStarted, 1, 0, false, false),
            (Kind::NotStarted, 500, 0, false, true),
            (Kind::Crashed, 0, 0, false, false),
            (Kind::Crashed, 500, 500, false, true),
            (Kind::Crashed, 500, 501, false, false),
            (Kind::Unused, 0, 0, false, false),
            (Kind::Unused, 500, 0, false, true),
            (Kind::SlotNotHeld, 0, 0, true, false),
            (Kind::SlotNotHeld, 500, 0, false, false),
            (Kind::SlotNotHeld, 500, 0, true, true),
            (Kind::NoReceipt, 0, 501, false, true),
        ] {
            let gaps = vec![JournalGap { kind: kind.into(), covered_after_ms, ..Default::default() }];
            let status = JournalStatus { gaps, backup_time_ms, ..Default::default() };
            assert_eq!(names(status.clone(), can_bypass) == ["MuxJournalGap"], is_raised, "{status:?}");
        }
    }

    #[test]
    fn each_journal_problem_raises_the_matching_alarm() {
        let (write_error, volatile_reason) = ("disk full".into(), "tmpfs".into());
        let status = JournalStatus { write_error, volatile_reason, needs_backup: true, ..Default::default() };
        assert_eq!(
            names(status, false),
            ["MuxJournalFailing", "MuxJournalVolatile", "MuxJournalNeedsBackup"]
        );
        assert_eq!(
            of_journal("alice", &JournalView::Failing("timeout".into()), false)[0].alarm.name,
            "MuxJournalFailing"
        );
        assert!(of_journal("alice", &JournalView::Absent, false).is_empty());
    }
}
