//! The proxies, their firewalls, and the channels of the front nodes.

use super::nodes::{NODE_DOWN, START_NODE, is_changing, link_error};
use super::*;
use crate::handlers::shared::proxies::OLD_RULES;
use crate::handlers::shared::replicas::links_to;
use crate::handlers::shared::view::channel_id;
use mux_proto::mux::v1::ChannelSlots;
use muxd_common::input::shown;
use muxd_replica::link::{FenceView, Links};

entries! {
    // A proxy does not know that its node is disabled, or what its alias is. The query therefore excuses as many proxies
    // as their cluster has nodes in maintenance, and the check covers the other nodes. A proxy needs no `mux_cluster` for
    // this if there is only one cluster. The query also excuses the proxy of a standby LND while another has its node.
    PROXY_AWAY = Entry::critical("MuxProxyAway", &[Area::Proxies], START_NODE)
        .needs(&[Need::Proxy])
        .alert(
            MINUTE,
            &[Label::Node, Label::What],
            "{proxy}: HTLCs are failing or waiting because the proxy is disconnected from {{ or $labels.client $labels.what }}",
        )
        .outside_query(
            r#"label_replace(mux_proxy_seat_held == 0, "client", "LND", "", "")
            unless ignoring (client) (mux_proxy_lnd_waiting == 1 and on (job, namespace, mux_cluster) mux_proxy_seat_held == 1)
            unless on (mux_cluster) sum by (mux_cluster) (mux_proxy_seat_held == bool 0 unless mux_proxy_lnd_waiting == 1 or 0 * mux_proxy_seat_held)
            <= count by (mux_cluster) (group by (mux_cluster, node) (
            label_join(mux_alarm_active{name="MuxNodeInMaintenance",cause="behind_proxy",isolated=""}, "mux_cluster", "/", "namespace", "job")
            or mux_alarm_active{name="MuxNodeInMaintenance",cause="behind_proxy",isolated=""}
            unless on () count(group by (job, namespace) (mux_ready or ALERTS{alertname="MuxNoQuorum"})) > 1))
            or mux_proxy_htlcs > 0 and mux_proxy_clients == 0"#,
        );

    PROXY_NO_STANDBY = Entry::warning("MuxProxyNoStandby", &[Area::Proxies], "Correct the error that the standby reports in the proxy's log output.")
        .needs(&[Need::Proxy])
        .alert(10 * MINUTE, &[Label::Node], "{proxy}: the proxy has no standby, so a crash would fail payments")
        .outside_query("mux_proxy_standbys == 0 and mux_proxy_seat_held == 1");

    FIREWALL_DEGRADED = Entry::warning(
        "MuxFirewallDegraded",
        &[Area::Proxies],
        "Follow the advice in the detail line.",
    )
    .needs(&[Need::Proxy])
    .alert(10 * MINUTE, &[Label::Node], "{proxy}: the firewall cannot apply its rules, or cannot keep them across a restart")
    .outside_query("mux_firewall_degraded == 1");

    // mux_firewall_forwards_total counts resumed forwards, which include those that the firewall would have rejected.
    // Rejections by the mode `block` are intended, so they are not counted.
    FIREWALL_REJECTS = Entry::warning("MuxFirewallRejects", &[Area::Proxies], "Review the limits of the peers in `muxcli firewall peers`.")
        .source(Source::Prometheus)
        .alert(
            30 * MINUTE,
            &[],
            "{instance}: the firewall {{ if eq $labels.action `rejected` }}rejects{{ else }}would reject{{ end }} \
             {{ $value | humanizePercentage }} of forwards",
        )
        .query(
            r#"(sum by (job, namespace, instance, action) (increase(mux_firewall_limited_total{action=~"rejected|would_reject",rule!="block"}[15m])) > 10)
            / on (job, namespace, instance) group_left () (sum by (job, namespace, instance) (increase(mux_firewall_forwards_total[15m]))
            + sum by (job, namespace, instance) (increase(mux_firewall_limited_total{action="rejected",rule!="block"}[15m]))) > 0.1"#,
        );

    PROXY_ABSENT = Entry::unchecked(
        "MuxProxyAbsent",
        &[],
        &[Need::Proxy],
        "Run `muxd proxy` next to LND, and list it first in the front node's endpoints.",
    )
    .optional();

    CHANNEL_JAMMED = Entry::warning(
        "MuxChannelJammed",
        &[Area::Channels],
        "Limit the peer on the Firewall page or with `muxcli firewall`, and make sure that the firewall enforces its rules.",
    )
    .needs(&[Need::Proxy])
    .alert(10 * MINUTE, &[Label::Node], "{job}: no payment can arrive through a channel of LND {node}, because all its HTLC slots are in use");

    // The query keeps the alert firing while junk parts time out and are sent again.
    CHANNELS_UNDER_PRESSURE = Entry::warning(
        "MuxChannelsUnderPressure",
        &[Area::Channels],
        "List the parts with `muxcli htlc list --unresolved`. If they belong to real payments, open more channels or raise \
         `--max-held-per-channel`.",
    )
    .needs(&[Need::Quorum])
    .alert(10 * MINUTE, &[Label::Node], "{job}: incomplete payments use their whole share of the HTLC slots on a channel of LND {node}")
    .query("max by (job, namespace, node) (max_over_time(mux_channels_under_pressure[2m])) > 0");
}

pub(super) const CHECKS: &[Check] = &[
    Check::Cluster(|_, facts| without_node(facts)),
    Check::Replica(|context, _| of_health(context)),
    Check::Cluster(|_, facts| facts.nodes.iter().flat_map(of_proxy).collect()),
    Check::Metric("mux_channels_under_pressure", Condition::Above(0.0), |node, _| {
        let summary = format!(
            "Multi-part payments can fail on a channel of {node}, because incomplete payments use their whole share of its \
             HTLC slots."
        );
        CHANNELS_UNDER_PRESSURE.raise(summary).about(Label::Node, node)
    }),
];

/// A proxy that lacks its node cannot check a macaroon, so only its errors show that.
fn without_node(facts: &ClusterFacts<'_>) -> Vec<Finding> {
    let mut found = Vec::new();
    for node in &facts.overview.front_nodes {
        if node.has_proxy && node.outage == NODE_DOWN && !node.in_maintenance {
            let (alias, links) = (&node.alias, links_to(facts.reports, &node.pub_key));
            let summary =
                format!("No HTLC passes through {alias}, because its proxy is disconnected from the node.");
            let finding = PROXY_AWAY.raise(summary).about(Label::Node, alias).about(Label::What, "LND");
            found.push(finding.detail(link_error(&links).unwrap_or_default()).expected(is_changing(&links)));
        }
    }
    found
}

/// The texts do not name this replica, so that the overview merges the reports of all replicas.
fn of_health(context: &Context) -> Vec<Finding> {
    let mut found = Vec::new();
    for view in context.running_links.get().map(Links::views).unwrap_or_default() {
        if view.client.as_ref().is_some_and(|client| client.is_shared()) {
            found.extend(of_report(&view.alias, &view.fence));
        }
    }
    found
}

/// Checks what a proxy reports about itself with the status of its fence.
fn of_report(alias: &str, fence: &FenceView) -> Vec<Finding> {
    let mut found = Vec::new();
    if let FenceView::Present(status) = fence {
        if status.lacks_standby {
            let summary =
                format!("A crash of the proxy at {alias} would fail payments, because it has no standby.");
            found.push(PROXY_NO_STANDBY.raise(summary));
        }
        if !status.config_error.is_empty() {
            let summary = format!(
                "A restart of the proxy at {alias} would stop its HTLCs, because proxy.toml is invalid."
            );
            found.push(super::configuration::CONFIG_INVALID.raise(summary).detail(&status.config_error));
        }
        for name in &status.absent_interceptors {
            let summary =
                format!("Forwards are waiting at {alias}, because the interceptor {name} is disconnected.");
            let remedy = "Start that interceptor, or remove it from proxy.toml and reload the proxy.";
            found.push(PROXY_AWAY.raise(summary).about(Label::What, name).remedy(remedy));
        }
    }
    found.into_iter().map(|finding| finding.about(Label::Node, alias)).collect()
}

fn of_proxy(node: &ProbedNode) -> Vec<Finding> {
    let (alias, mut found) = (&node.alias, Vec::new());
    match &node.proxy {
        ProxyProbe::Failed(_) => {}
        ProxyProbe::Absent => {
            let summary = format!(
                "The HTLC slots and the journal of {alias} were not checked, because it is connected without a proxy."
            );
            found.push(PROXY_ABSENT.raise(summary));
        }
        ProxyProbe::Responded { channels, warnings } => {
            found.extend(channels.iter().filter_map(|channel| of_channel(alias, channel)));
            if !warnings.is_empty() {
                let summary = format!(
                    "{alias} may lack protection that you configured, because its firewall is degraded."
                );
                // Every change of the rules takes a moment to reach the proxy.
                let is_expected = warnings.iter().all(|warning| warning == OLD_RULES);
                found.push(
                    FIREWALL_DEGRADED.raise(summary).detail(&warnings.join("; ")).expected(is_expected),
                );
            }
        }
    }
    found.into_iter().map(|finding| finding.about(Label::Node, alias)).collect()
}

fn of_channel(alias: &str, channel: &ChannelSlots) -> Option<Finding> {
    let forwards: u32 = channel.forwards.iter().map(|holder| holder.htlcs).sum();
    let slots = channel.slots;
    if slots == 0 || forwards + channel.queued + channel.receiving < slots {
        return None;
    }
    let mut summary = format!(
        "No payment can arrive through channel {} of {alias}, because it is jammed: {} uses {slots} of {slots} HTLC slots.",
        channel_id(channel.chan_id),
        peer_name(&channel.alias, &channel.peer)
    );
    if let Some(holder) = channel.forwards.first().filter(|holder| !holder.peer.is_empty()) {
        let name = peer_name(&holder.alias, &holder.peer);
        summary.push_str(&format!(" Forwards to {name} hold {} of them.", holder.htlcs));
    }
    let finding = CHANNEL_JAMMED.raise(summary);
    let remedy = "Most are payments to this cluster. List them with `muxcli htlc list`, and settle or cancel their invoices.";
    Some(if channel.receiving > forwards + channel.queued { finding.remedy(remedy) } else { finding })
}

/// A peer chooses its own alias, so the name also has the start of its key.
fn peer_name(alias: &str, key: &[u8]) -> String {
    let key = hex::encode(key);
    if alias.is_empty() { format!("peer {key:.12}") } else { format!("{} ({key:.12})", shown::line(alias)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::mux::proxy::v1::FenceStatus;
    use mux_proto::mux::v1::SlotHolder;

    #[test]
    fn a_proxys_report_raises_its_faults() {
        let names = |fence: FenceView| -> Vec<String> {
            of_report("alice", &fence).into_iter().map(|found| found.alarm.name).collect()
        };
        let faults = FenceStatus {
            lacks_standby: true,
            absent_interceptors: vec!["jit".into()],
            ..Default::default()
        };
        assert_eq!(names(FenceView::Present(Box::new(faults))), ["MuxProxyNoStandby", "MuxProxyAway"]);
        assert!(names(FenceView::Present(Box::default())).is_empty());
    }

    #[test]
    fn a_channel_without_a_free_slot_names_both_peers() {
        let channel = |htlcs| ChannelSlots {
            peer: vec![2_u8; 33].into(),
            alias: "mallory\n".into(),
            chan_id: 137_439_054_528_512,
            slots: 30,
            receiving: 1,
            queued: 1,
            forwards: vec![SlotHolder { peer: vec![3_u8; 33].into(), alias: String::new(), htlcs }],
            ..Default::default()
        };
        assert_eq!(of_channel("alice", &channel(27)), None);
        let summary = of_channel("alice", &channel(28)).unwrap().alarm.summary;
        assert!(summary.contains("mallory\\n (020202020202) uses 30 of 30"), "{summary}");
        assert!(summary.contains("channel 125x1542x0 of alice"), "{summary}");
        assert!(summary.contains("to peer 030303030303 hold 28"), "{summary}");
    }
}
