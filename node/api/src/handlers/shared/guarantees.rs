//! The guarantees that do not hold because of the configuration, a macaroon, a node's version or an
//! unfinished rotation of the credential key.
//!
//! Each replica checks its own links. The console and `muxcli status` collect the results of all replicas as alarms.

use super::context::Context;
use mux_raft::machine::command::COMMAND_FORMAT;
use mux_raft::types::ReplicaId;
use muxd_front_node::NodeKind;
use muxd_replica::link::{FenceView, JournalView, Links, ProtectionGaps};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Permission,
    ForceCloseOff,
    NoProxy,
    NoJournal,
    NoFence,
    NodeVersion,
    KeyRotation,
}

/// Each cause with its metric label.
pub(crate) const CAUSES: [(Cause, &str); 7] = [
    (Cause::Permission, "permission"),
    (Cause::ForceCloseOff, "force_close_off"),
    (Cause::NoProxy, "no_proxy"),
    (Cause::NoJournal, "no_journal"),
    (Cause::NoFence, "no_fence"),
    (Cause::NodeVersion, "node_version"),
    (Cause::KeyRotation, "key_rotation"),
];

/// A guarantee that does not hold.
#[derive(Debug)]
pub(crate) struct DisabledGuarantee {
    pub(crate) cause: Cause,
    affects_hold_invoices: bool,
    pub(crate) summary: String,
    pub(crate) remedy: &'static str,
}

/// How this replica is connected to one front node.
#[derive(Debug, Default)]
struct NodeSetup {
    alias: String,
    lacks_proxy: bool,
    /// Whether there is a proxy without a journal. A set-up without proxies is supported, and must not fire the alert.
    lacks_journal: bool,
    /// Whether there is a proxy whose fence is not stored.
    lacks_fence: bool,
    proxy_cannot_close: bool,
    /// Whether the node is enabled, and runs an unsupported release.
    is_too_old: bool,
    lacks_clock: bool,
    /// Whether the node's route hints have a fee, from which a payer can deduct an inbound discount.
    has_hint_fee: bool,
    protection: ProtectionGaps,
}

/// A guarantee that depends on how a replica is connected to a node.
struct NodeRule {
    cause: Cause,
    affects_hold_invoices: bool,
    is_off: fn(&NodeSetup) -> bool,
    /// `{nodes}` stands for the nodes' aliases, and `{replica}` for this replica's id.
    summary: &'static str,
    remedy: &'static str,
}

const NODE_RULES: [NodeRule; 11] = [
    NodeRule {
        cause: Cause::NodeVersion,
        affects_hold_invoices: false,
        is_off: |node| node.lacks_clock,
        summary: "{nodes} cannot tell the time. Unless another front node does, wrong clocks on the \
                  replicas can move the cluster's time.",
        remedy: "Run LND with macaroons.",
    },
    NodeRule {
        cause: Cause::NodeVersion,
        affects_hold_invoices: true,
        is_off: |node| node.is_too_old,
        summary: "{nodes} runs a version of LND or Core Lightning whose bugs can lose payments or a channel. The cluster does \
                  not rise to feature level 15 while such a node is enabled.",
        remedy: "Upgrade LND to 0.22, or to 0.21.7 if you use no hold invoices, and Core Lightning to 26.06.10 or later.",
    },
    NodeRule {
        cause: Cause::Permission,
        affects_hold_invoices: true,
        is_off: |node| node.protection.cannot_close,
        summary: "Hold invoices are unprotected at {nodes}: the macaroon of replica {replica} cannot force-close a \
                  channel, so a peer that stops signing gets a settled HTLC back.",
        remedy: "Run `muxd setup` on the node's machine, and pass its join file to `muxcli front-node join`. The \
                 replica's macaroon needs uri:/lnrpc.Lightning/CloseChannel and \
                 uri:/lnrpc.Lightning/AddInvoice.",
    },
    NodeRule {
        cause: Cause::Permission,
        affects_hold_invoices: true,
        is_off: |node| node.protection.cannot_store_preimages,
        summary: "A protective force-close at {nodes} may confirm too late: the macaroon of replica {replica} cannot \
                  store preimages, so LND does not bump the fee.",
        remedy: "Run `muxd setup` on the node's machine, and pass its join file to `muxcli front-node join`. The \
                 replica's macaroon needs uri:/lnrpc.Lightning/AddInvoice.",
    },
    NodeRule {
        cause: Cause::Permission,
        affects_hold_invoices: false,
        is_off: |node| node.protection.cannot_read_blocks,
        summary: "An on-chain claim at {nodes} may stay UNCONFIRMED: the macaroon of replica {replica} cannot read blocks.",
        remedy: "Run `muxd setup` on the node's machine, and pass its join file to `muxcli front-node join`. The \
                 replica's macaroon needs uri:/chainrpc.ChainKit/GetBlockHash and \
                 uri:/chainrpc.ChainKit/GetBlock.",
    },
    NodeRule {
        cause: Cause::Permission,
        affects_hold_invoices: false,
        is_off: |node| node.has_hint_fee && node.protection.cannot_read_policies,
        summary: "A payer that deducts an inbound discount from the hint's fee cannot pay through {nodes}: the macaroon of \
                  replica {replica} cannot read channel policies.",
        remedy: "Run `muxd setup` on the node's machine, and pass its join file to `muxcli front-node join`. The \
                 replica's macaroon needs uri:/lnrpc.Lightning/GetChanInfo.",
    },
    NodeRule {
        cause: Cause::ForceCloseOff,
        affects_hold_invoices: true,
        is_off: |node| node.protection.force_close_is_off,
        summary: "Hold invoices are unprotected at {nodes}: the protective force-close is off on replica {replica}, so \
                  a peer that stops signing gets a settled HTLC back.",
        remedy: "Set links.rescue = true, and restart the replica.",
    },
    NodeRule {
        cause: Cause::NoProxy,
        affects_hold_invoices: true,
        is_off: |node| node.lacks_proxy,
        summary: "The loss of a replica can fail payments at {nodes}, because a replica connects to LND without a proxy. \
                  There is also no receipt journal and no fence, so a restore loses the payments that were received or held \
                  there after the backup, and cannot keep the old cluster away. Nor can the node show that the replicas' data \
                  was rolled back.",
        remedy: "Run `muxd proxy` next to LND, and list it first in the front node's endpoints.",
    },
    NodeRule {
        cause: Cause::NoJournal,
        affects_hold_invoices: true,
        is_off: |node| node.lacks_journal,
        summary: "There is no receipt journal at {nodes}, so a restore loses the payments that were received or held \
                  there after the backup. Nor can the proxy show that the replicas' data was rolled back, or finish a decided \
                  settle by itself.",
        remedy: "Set journal.enabled = true in the proxy's configuration.",
    },
    NodeRule {
        cause: Cause::Permission,
        affects_hold_invoices: true,
        is_off: |node| node.proxy_cannot_close,
        summary: "The macaroon of the proxy at {nodes} cannot force-close a channel, so a peer that stops signing gets a settled \
                  HTLC back if no replica runs.",
        remedy: "Run `muxd setup` on the node's machine again. The proxy's macaroon needs uri:/lnrpc.Lightning/CloseChannel and \
                 uri:/lnrpc.Lightning/AddInvoice.",
    },
    NodeRule {
        cause: Cause::NoFence,
        affects_hold_invoices: false,
        is_off: |node| node.lacks_fence,
        summary: "The proxy at {nodes} has no durable fence, so the old cluster could use the node again after a restore.",
        remedy: "Give the proxy a writable state directory.",
    },
];

fn of_nodes(replica: ReplicaId, nodes: &[NodeSetup]) -> impl Iterator<Item = DisabledGuarantee> {
    NODE_RULES.iter().filter_map(move |rule| {
        let affected = nodes.iter().filter(|node| (rule.is_off)(node));
        let aliases: Vec<_> = affected.map(|node| node.alias.as_str()).collect();
        (!aliases.is_empty()).then(|| DisabledGuarantee {
            cause: rule.cause,
            affects_hold_invoices: rule.affects_hold_invoices,
            summary: rule
                .summary
                .replace("{replica}", &replica.to_string())
                .replace("{nodes}", &aliases.join(", ")),
            remedy: rule.remedy,
        })
    })
}

impl Context {
    pub(crate) fn disabled_guarantees(&self) -> Vec<DisabledGuarantee> {
        let views = self.running_links.get().map(Links::views).unwrap_or_default();
        let without_clock = self.clocks.get().map(|clocks| clocks.without_clock()).unwrap_or_default();
        let setups = views.into_iter().filter_map(|view| {
            let is_cln = view.kind? == NodeKind::Cln;
            // Core Lightning always has a proxy, and closes channels by itself.
            let lacks_proxy = !is_cln && view.client.is_some_and(|client| !client.is_shared());
            let protection = if is_cln { ProtectionGaps::default() } else { view.protection };
            let lacks_journal = !lacks_proxy && matches!(view.journal, JournalView::Absent);
            let lacks_clock = without_clock.contains(&view.alias);
            let fence = if let FenceView::Present(status) = &view.fence { Some(status) } else { None };
            let policy =
                self.read_cluster(|state| state.cluster.front_node(&view.node).map(|front| front.policy));
            Some(NodeSetup {
                alias: view.alias,
                lacks_proxy,
                lacks_journal,
                lacks_fence: fence.is_some_and(|status| !status.save_error.is_empty()),
                is_too_old: view.release.is_some_and(|release| !release.is_supported())
                    && self.read_cluster(|state| {
                        state.cluster.active_front_nodes().any(|front| front.node == view.node)
                    }),
                proxy_cannot_close: fence.is_some_and(|status| status.cannot_close),
                lacks_clock,
                has_hint_fee: policy.is_some_and(|policy| policy.fee_base_msat > 0 || policy.fee_ppm > 0),
                protection,
            })
        });
        let mut nodes: Vec<_> = setups.collect();
        nodes.sort_by(|one, other| one.alias.cmp(&other.alias));
        // A replica that has applied nothing does not know the cluster's key.
        let has_state = self.read_cluster(|state| state.applied().index > 0);
        let replica = self.consensus.status().borrow().id;
        let rotation = has_state.then(|| self.unfinished_rotation()).flatten().map(|(summary, remedy)| {
            DisabledGuarantee { cause: Cause::KeyRotation, affects_hold_invoices: false, summary, remedy }
        });
        of_nodes(replica, &nodes).chain(rotation).collect()
    }

    /// Returns the members whose hold keeps the feature level from rising.
    pub(crate) fn level_holders(&self) -> Vec<ReplicaId> {
        let current = self.read_cluster(|state| state.feature_level());
        let holds = |id: &ReplicaId| self.consensus.level_hold_of(*id).is_some_and(|hold| hold <= current);
        let members = self.consensus.status().borrow().members.clone();
        members.into_keys().filter(|id| current < COMMAND_FORMAT && holds(id)).collect()
    }

    pub(super) fn hold_invoice_warnings(&self) -> impl Iterator<Item = String> {
        let relevant = self.disabled_guarantees().into_iter().filter(|off| off.affects_hold_invoices);
        relevant.map(|off| format!("{} {}", off.summary, off.remedy))
    }

    /// Updates the gauge of the guarantees that do not hold.
    pub fn record_guarantees(&self) {
        let disabled = self.disabled_guarantees();
        for (cause, label) in CAUSES {
            let is_off = disabled.iter().any(|off| off.cause == cause);
            metrics::gauge!("mux_guarantee_off", "cause" => label).set(f64::from(u8::from(is_off)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_channel_policies_are_reported_only_if_the_hint_has_a_fee() {
        for has_hint_fee in [false, true] {
            let protection = ProtectionGaps { cannot_read_policies: true, ..ProtectionGaps::default() };
            let nodes = [NodeSetup { has_hint_fee, protection, ..NodeSetup::default() }];
            assert_eq!(of_nodes(1, &nodes).count(), usize::from(has_hint_fee));
        }
    }

    #[test]
    fn each_gap_names_only_the_nodes_that_have_it() {
        let node = |alias: &str, cannot_close| NodeSetup {
            alias: alias.into(),
            protection: ProtectionGaps { cannot_close, ..ProtectionGaps::default() },
            ..NodeSetup::default()
        };
        assert_eq!(of_nodes(2, &[node("bob", false)]).count(), 0);
        let found: Vec<_> =
            of_nodes(2, &[node("alice", true), node("bob", false), node("carol", true)]).collect();
        assert_eq!(found.len(), 1);
        assert!(found[0].summary.contains("at alice, carol: the macaroon of replica 2"), "{found:?}");
    }
}
