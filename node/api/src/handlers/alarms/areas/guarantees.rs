//! The guarantees that do not hold. `shared::guarantees` has most causes, because invoices warn of them too.

use super::*;
use crate::handlers::shared::guarantees::{CAUSES, DisabledGuarantee};
use muxd_replica::link::Links;

const FINALISE: &str = "To finalise the upgrade, restart each replica without MUXD_FEATURE_LEVEL_HOLD, or \
    remove the chart value featureLevelHold. No rollback is possible afterwards.";

entries! {
    // A cluster without proxies is a supported set-up, so that cause fires no alert. Nor does a standby's fence, which
    // only a failover can set, or a hold on the feature level, which has its own.
    GUARANTEE_OFF = Entry::warning("MuxGuaranteeOff", &[Area::Guarantees], "Run `muxcli status`, which gives the remedy for each cause.")
        .needs(&[Need::Reports, Need::Node])
        .alert(15 * MINUTE, &[Label::Cause], "{job}: a guarantee does not hold ({cause}); muxcli status gives the remedy")
        .only(r#"cause!="no_proxy",cause!="unfenced_endpoint""#);

    LEVEL_HELD = Entry::warning("MuxFeatureLevelHeld", &[Area::Versions], FINALISE)
        .alert(72 * HOUR, &[], "{job}: the feature level has been held for 3 days; finalise the upgrade, or roll it back");
}

pub(super) const CHECKS: &[Check] =
    &[Check::Replica(of_replica), Check::Cluster(|context, _| of_hold(context))];

fn of_hold(context: &Context) -> Vec<Finding> {
    let holders: Vec<_> = context.level_holders().iter().map(ToString::to_string).collect();
    let summary = "New features and guarantees are off, because the feature level is held for a rollback.";
    let finding = LEVEL_HELD.raise(summary.into()).detail(&format!("held by replica {}", holders.join(", ")));
    Vec::from_iter((!holders.is_empty()).then(|| finding.expected(true)))
}

/// While a new replica replays the log, it passes through old rotations, and its first attempts to fetch the macaroons
/// may time out.
fn of_replica(context: &Context, facts: &ReplicaFacts) -> Vec<Finding> {
    let id = facts.id;
    let is_voter = context.consensus.status().borrow().members.get(&id).is_some_and(|member| member.voter);
    let is_joining = context.alarm_history.lock().is_joining(is_voter, context.wiring.clock.monotonic());
    let raise = |(alias, why): (String, String)| {
        let summary = format!(
            "Replica {id} may be unable to take over the link to {alias} or to pay, because it lacks the node's macaroon."
        );
        let remedy =
            "Start the other replicas, or run `muxcli front-node join` with the node's join file again.";
        let finding = GUARANTEE_OFF.raise(summary).about(Label::Cause, "no_macaroon");
        finding.about_replica(id).about(Label::Node, &alias).detail(&why).remedy(remedy)
    };
    let mut findings = of_causes(context);
    findings.extend(context.joined.get().into_iter().flat_map(|joined| joined.missing()).map(raise));
    findings.extend(of_fences(context));
    findings.into_iter().map(|one| if is_joining { one.expected(true) } else { one }).collect()
}

/// A restore cannot fence the proxy of a standby LND, which has no means to check a macaroon. The texts do not name this
/// replica, so that the overview merges the reports of all replicas.
fn of_fences(context: &Context) -> Vec<Finding> {
    let is_restored = context.read_cluster(|state| state.restore.fence_token().counter > 0);
    let links = context.running_links.get().filter(|_| is_restored);
    let raise = |(alias, address): (String, String)| {
        let summary = format!(
            "The cluster from before the restore could settle and pay at {alias}, because no fence is confirmed at its \
             endpoint {address}."
        );
        let remedy = "Make sure that no old replica runs again. A standby's proxy is fenced only after a failover to it, and \
                      only while the old cluster has no quorum.";
        let finding = GUARANTEE_OFF.raise(summary).about(Label::Cause, "unfenced_endpoint");
        finding.about(Label::Node, &alias).remedy(remedy)
    };
    links.map(Links::unconfirmed_fences).unwrap_or_default().into_iter().map(raise).collect()
}

fn of_causes(context: &Context) -> Vec<Finding> {
    let raise = |off: DisabledGuarantee| {
        let label = CAUSES.iter().find(|(cause, _)| *cause == off.cause).map_or("", |(_, label)| *label);
        GUARANTEE_OFF.raise(off.summary).about(Label::Cause, label).remedy(off.remedy)
    };
    context.disabled_guarantees().into_iter().map(raise).collect()
}
