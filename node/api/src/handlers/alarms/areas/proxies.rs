//! The proxies, their firewalls, and the channels of the front nodes.

use super::*;
use crate::handlers::view::channel_id;
use mux_proto::mux::v1::ChannelSlots;
use muxd_common::input::shown;

entries! {
    PROXY_AWAY = Entry::critical("MuxProxyAway", &[Area::Proxies], "Start the node or the client from which the proxy is disconnected.")
        .source(Source::Prometheus)
        .alert(MINUTE, &[], "{instance}: HTLCs are failing or waiting because the proxy is disconnected from {{ $labels.client }}")
        .query(
            r#"label_replace(mux_proxy_seat_held == 0, "client", "LND", "", "")
            or mux_proxy_htlcs > 0 and mux_proxy_clients == 0"#,
        );

    PROXY_NO_STANDBY = Entry::warning("MuxProxyNoStandby", &[Area::Proxies], "Start the proxy's standby, and read its log output.")
        .source(Source::Prometheus)
        .alert(10 * MINUTE, &[], "{instance}: the proxy has no standby, so a crash would fail payments")
        .query("mux_proxy_standbys == 0 and mux_proxy_seat_held == 1");

    FIREWALL_DEGRADED = Entry::warning(
        "MuxFirewallDegraded",
        &[Area::Proxies],
        "Follow the advice in the proxy's warning, which `muxcli firewall status` also shows.",
    )
    .needs(&[Need::Proxy])
    .alert(10 * MINUTE, &[Label::Node], "{proxy}: the firewall cannot apply its rules, or cannot keep them across a restart")
    .outside_query("", "mux_firewall_degraded == 1");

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
        "Complete payments still get through. The Firewall page shows the channel and its peer.",
    )
    .needs(&[Need::Quorum])
    .alert(10 * MINUTE, &[Label::Node], "{job}: incomplete payments use their whole share of the HTLC slots on a channel of LND {node}")
    .query("max by (job, namespace, node) (max_over_time(mux_channels_under_pressure[2m])) > 0");

    CHANNEL_UNVERIFIED = Entry::warning("MuxChannelUnverified", &[Area::Channels], "If this lasts for more than a few minutes, restart that LND.")
        .needs(&[Need::Reports])
        .alert(15 * MINUTE, &[Label::Node], "{job}: LND {node} has a channel that cannot carry hold invoices until LND restarts")
        .old_query("max by (job, namespace, node) (mux_front_node_unverified_channels) > 0");
}

pub(super) const CHECKS: &[Check] = &[
    Check::Cluster(|_, facts| facts.nodes.iter().flat_map(of_proxy).collect()),
    Check::Metric("mux_front_node_unverified_channels", Condition::Above(0.0), |node, _| {
        let summary = format!("{node} has a channel that cannot carry hold invoices.");
        CHANNEL_UNVERIFIED.raise(summary).about(Label::Node, node)
    }),
    Check::Metric("mux_channels_under_pressure", Condition::Above(0.0), |node, _| {
        let summary =
            format!("Incomplete payments use their whole share of the HTLC slots on a channel of {node}.");
        CHANNELS_UNDER_PRESSURE.raise(summary).about(Label::Node, node)
    }),
];

fn of_proxy(node: &ProbedNode) -> Vec<Finding> {
    let (alias, mut found) = (&node.alias, Vec::new());
    match &node.proxy {
        ProxyProbe::Failed(_) => {}
        ProxyProbe::Absent => {
            let summary = format!(
                "{alias} is connected without a proxy, so its HTLC slots and journal were not checked."
            );
            found.push(PROXY_ABSENT.raise(summary));
        }
        ProxyProbe::Responded { channels, warnings } => {
            found.extend(channels.iter().filter_map(|channel| of_channel(alias, channel)));
            for warning in warnings {
                found.push(
                    FIREWALL_DEGRADED.raise(format!("The firewall of {alias} is degraded.")).detail(warning),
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
        "A channel of {alias} is jammed: {} uses {slots} of {slots} HTLC slots, so no payment can arrive through \
         channel {}.",
        peer_name(&channel.alias, &channel.peer),
        channel_id(channel.chan_id)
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
    use mux_proto::mux::v1::SlotHolder;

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
        assert!(summary.contains("channel 125x1542x0."), "{summary}");
        assert!(summary.contains("to peer 030303030303 hold 28"), "{summary}");
    }
}
