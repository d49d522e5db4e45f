//! Checks that a change to the chart's StatefulSet keeps the quorum and the spread across zones, and that its image can
//! read the cluster's data and supports its front nodes.

use anyhow::{anyhow, ensure};
use clap::Args;
use mux_proto::mux::v1::{FrontNodeStatus, MemberInfo};
use mux_raft::machine::command::COMMAND_FORMAT;
use muxd_common::input::switch::switch;
use muxd_front_node::NodeRelease;
use muxd_setup::kubernetes::ordinal_of;
use std::collections::BTreeMap;

/// The options that the chart's hook passes to `muxcli member want --former`.
#[derive(Debug, Args)]
#[command(next_help_heading = "Options for the Helm chart's hook")]
pub struct RolloutArgs {
    /// The StatefulSet whose pods are the desired replicas, in order. Enables the checks below.
    #[arg(long, env = "MUXCLI_STATEFULSET", value_name = "NAME")]
    pub statefulset: Option<String>,
    /// An address that also leads to replicas that are not ready. It is used only if --rpc is unavailable.
    #[arg(long, env = "MUXCLI_UNREADY_RPC", value_name = "HOST:PORT")]
    pub unready_rpc: Option<String>,
    /// The new revision of the pods. They will restart unless it equals the file `revision` next to --former.
    #[arg(long, env = "MUXCLI_REVISION", default_value = "", hide_default_value = true)]
    pub revision: String,
    /// The lowest ordinal that will restart.
    #[arg(long, env = "MUXCLI_PARTITION", value_name = "ORDINAL", default_value_t = 0)]
    pub partition: usize,
    /// Allow restarts that cost the quorum because another replica is down, or that cannot be checked.
    #[arg(long, env = "MUXCLI_ALLOW_WITHOUT_SPARE", value_parser = switch)]
    pub allow_without_spare: bool,
    /// Allow a scale-down that leaves a majority of the replicas in one zone.
    #[arg(long, env = "MUXCLI_ALLOW_ZONE_MAJORITY", value_parser = switch)]
    pub allow_zone_majority: bool,
    /// Allow an upgrade from 0.10 although an enabled front node is too old for this version.
    #[arg(long, env = "MUXCLI_ALLOW_OLD_NODES", value_parser = switch)]
    pub allow_old_nodes: bool,
}

/// Fails unless this program, and therefore its image, supports the cluster's feature level.
pub(crate) fn check_feature_level(level: u32) -> anyhow::Result<()> {
    ensure!(
        level <= u32::from(COMMAND_FORMAT),
        "the cluster is at feature level {level}, but this image (version {}) supports only levels up to {COMMAND_FORMAT}, \
         so its replicas would not start. Nothing was changed. Use a newer image",
        env!("CARGO_PKG_VERSION")
    );
    Ok(())
}

/// Fails if a cluster of 0.10 has an enabled front node that is too old. That version names a node's release only in the
/// overview's `notes`, and only if it is newer than LND 0.21.2 or Core Lightning 26.06.6.
pub(super) fn check_front_nodes(nodes: &[FrontNodeStatus], notes: &[String]) -> anyhow::Result<()> {
    let is_supported = |node: &FrontNodeStatus| {
        let mut releases =
            notes.iter().filter_map(|note| note.strip_prefix(&format!("{} runs ", node.alias)));
        releases.any(|release| NodeRelease::of(release.trim_start_matches("LND ")).is_supported())
    };
    // A node without a kind has not been reached.
    let old = nodes.iter().filter(|node| !node.disabled && !node.kind.is_empty() && !is_supported(node));
    let old: Vec<_> = old.map(|node| node.alias.as_str()).collect();
    ensure!(
        old.is_empty(),
        "these front nodes are too old for version {}: {}. Nothing was changed. First upgrade LND to 0.22, or to 0.21.7 if you \
         use no hold invoices, and Core Lightning to 26.06.10 or later. Or proceed with rollout.allowOldNodes=true: the feature \
         level then waits for them",
        env!("CARGO_PKG_VERSION"),
        old.join(", ")
    );
    Ok(())
}

/// A planned change to the StatefulSet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rollout<'a> {
    pub(super) statefulset: &'a str,
    pub(super) replicas: usize,
    /// The lowest ordinal that restarts, or `None` if no pod does.
    pub(super) restarts_from: Option<usize>,
}

impl Rollout<'_> {
    fn ordinal(&self, member: &MemberInfo) -> Option<usize> {
        ordinal_of(&member.address, self.statefulset)
    }

    fn is_surplus(&self, member: &MemberInfo) -> bool {
        self.ordinal(member).is_some_and(|ordinal| ordinal >= self.replicas)
    }

    fn name(&self, member: &MemberInfo) -> String {
        match self.ordinal(member) {
            Some(ordinal) => format!("{}-{ordinal}", self.statefulset),
            None => format!("replica {}", member.id),
        }
    }

    /// Returns whether the change deletes the pod of a member.
    pub(super) fn scales_down(&self, members: &[MemberInfo]) -> bool {
        members.iter().any(|member| self.is_surplus(member))
    }

    fn remaining_voters<'m>(&self, members: &'m [MemberInfo]) -> Vec<&'m MemberInfo> {
        members.iter().filter(|member| member.voter && !self.is_surplus(member)).collect()
    }

    /// Fails if a restart would leave fewer than a majority of the voters running.
    ///
    /// Kubernetes restarts pods from the highest ordinal down, and waits for each one to be ready. So a pod that is down
    /// endangers only the restarts of higher ordinals, and a rollout can always repair the last pod.
    pub(super) fn check_spare(&self, members: &[MemberInfo]) -> anyhow::Result<()> {
        let voters = self.remaining_voters(members);
        // A single replica can never be spared, and its operator has accepted that.
        let Some(first) = self.restarts_from.filter(|_| voters.len() > 1) else { return Ok(()) };
        let is_up = |member: &MemberInfo| member.reachable && !member.leaving;
        let restarted = voters.iter().filter(|voter| is_up(voter)).filter_map(|voter| self.ordinal(voter));
        let Some(last) = restarted.filter(|ordinal| *ordinal >= first).max() else { return Ok(()) };
        let down =
            voters.iter().filter(|voter| !is_up(voter) && self.ordinal(voter).is_none_or(|own| own < last));
        let down: Vec<String> = down.map(|voter| self.name(voter)).collect();
        if voters.len().saturating_sub(down.len() + 1) > voters.len() / 2 {
            return Ok(());
        }
        let why = match down.as_slice() {
            [] => format!("the cluster has only {} voters", voters.len()),
            [one] => format!("{one} is down"),
            several => format!("{} are down", several.join(" and ")),
        };
        Err(anyhow!(
            "{}-{last} cannot be spared, because {why}: restarting it would stop all payments. Nothing was changed. Upgrade when \
             `muxcli member list` shows that all replicas are up, or accept the outage with rollout.allowWithoutSpare=true",
            self.statefulset
        ))
    }

    /// Fails if a scale-down puts a majority of the voters into one zone, unless a zone has a majority already.
    pub(super) fn check_zones(&self, members: &[MemberInfo]) -> anyhow::Result<()> {
        let (before, after) = (members.iter().filter(|member| member.voter), self.remaining_voters(members));
        if after.len() < 2 || majority_zone(&before.collect::<Vec<_>>()).is_some() {
            return Ok(());
        }
        let Some(zone) = majority_zone(&after) else { return Ok(()) };
        let names: Vec<String> =
            after.iter().filter(|voter| voter.zone == zone).map(|voter| self.name(voter)).collect();
        Err(anyhow!(
            "zone {zone} would hold a majority of the replicas ({}), so losing it would stop all payments. Nothing was changed. \
             To proceed, set rollout.allowZoneMajority=true, and then move one of these replicas by replacing its volume",
            names.join(", ")
        ))
    }
}

fn majority_zone<'m>(voters: &[&'m MemberInfo]) -> Option<&'m str> {
    let mut counts = BTreeMap::<&str, usize>::new();
    for voter in voters.iter().filter(|voter| !voter.zone.is_empty()) {
        *counts.entry(&voter.zone).or_default() += 1;
    }
    counts.into_iter().find(|(_, count)| *count > voters.len() / 2).map(|(zone, _)| zone)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns one voter per letter. The letter is its zone, and an upper-case letter means that it is down.
    fn members(zones: &str) -> Vec<MemberInfo> {
        let member = |(ordinal, zone): (u64, char)| MemberInfo {
            id: ordinal + 1,
            address: format!("mux-{ordinal}-raft:7401"),
            voter: true,
            reachable: zone.is_lowercase(),
            zone: zone.to_lowercase().collect(),
            ..MemberInfo::default()
        };
        (0..).zip(zones.chars()).map(member).collect()
    }

    fn rollout(replicas: usize, restarts_from: Option<usize>) -> Rollout<'static> {
        Rollout { statefulset: "mux", replicas, restarts_from }
    }

    #[test]
    fn a_rollout_is_refused_if_stopping_a_replica_would_lose_the_quorum() {
        for (zones, replicas, restarts_from, refusal) in [
            ("abc", 3, Some(0), None),
            ("a", 1, Some(0), None),
            ("Abc", 3, None, None),
            ("Abc", 3, Some(3), None),
            ("abC", 3, Some(0), None),
            ("Abcab", 5, Some(0), None),
            ("abcAB", 3, Some(0), None),
            ("Abc", 3, Some(0), Some("mux-2 cannot be spared, because mux-0 is down")),
            ("aBc", 3, Some(2), Some("mux-2 cannot be spared, because mux-1 is down")),
            ("AbCab", 5, Some(0), Some("mux-4 cannot be spared, because mux-0 and mux-2 are down")),
            ("Abcab", 3, Some(0), Some("mux-2 cannot be spared, because mux-0 is down")),
            ("ab", 3, Some(0), Some("mux-1 cannot be spared, because the cluster has only 2 voters")),
        ] {
            let outcome =
                rollout(replicas, restarts_from).check_spare(&members(zones)).map_err(|why| why.to_string());
            assert_eq!(outcome.as_ref().err().and_then(|why| why.split(':').next()), refusal, "{zones}");
        }
    }

    #[test]
    fn a_rollout_is_refused_if_another_replica_is_leaving_or_an_external_one_is_down() {
        let mut leaving = members("abc");
        leaving[0].leaving = true;
        assert!(rollout(3, Some(0)).check_spare(&leaving).is_err());
        let mut external = members("abC");
        external[2].address = "elsewhere.example:7401".into();
        assert!(
            rollout(3, Some(0)).check_spare(&external).unwrap_err().to_string().contains("replica 3 is down")
        );
    }

    #[test]
    fn a_scale_down_may_not_create_a_majority_in_one_zone() {
        let refusal = rollout(3, None).check_zones(&members("bbaca")).unwrap_err().to_string();
        assert!(
            refusal.starts_with("zone b would hold a majority of the replicas (mux-0, mux-1)"),
            "{refusal}"
        );
        for (zones, replicas) in [("abcab", 3), ("bbaca", 5), ("aaaaa", 3), ("bba", 3), ("abc", 1)] {
            assert!(rollout(replicas, None).check_zones(&members(zones)).is_ok(), "{zones}");
        }
    }
}
