//! An operator who changes the firewall rules at random. The last rules stay in force after the faults have ended.

use super::{environment::Environment, faults::ActiveFaults};
use crate::sim::host::HostClock;
use mux_proto::mux::v1::firewall_scope::Direction;
use mux_proto::mux::v1::firewall_service_client::FirewallServiceClient;
use mux_proto::mux::v1::{
    FirewallLimit, FirewallMode, FirewallRules, FirewallScope, FirewallSettings, UpdateFirewallRulesRequest,
};
use rand::RngExt as _;
use rand::rngs::StdRng;

const MODES: [FirewallMode; 8] = [
    FirewallMode::Fail,
    FirewallMode::Fail,
    FirewallMode::Queue,
    FirewallMode::Queue,
    FirewallMode::Queue,
    FirewallMode::Queue,
    FirewallMode::QueuePeerInitiated,
    FirewallMode::Block,
];

#[derive(Debug, Default)]
pub(super) struct FirewallOperator {
    /// The Unix time of the first request to enforce the rules.
    pub(super) enforced_since_ms: Option<u64>,
}

impl FirewallOperator {
    /// Sends a random update to a random replica, without retrying it.
    pub(super) fn change_rules(&mut self, env: &Environment, faults: &mut ActiveFaults) -> bool {
        if !env.swarm.lnds.proxies {
            return false;
        }
        let Some(channel) = faults.pick_replica(env).and_then(|at| env.payers.replica_channel(at)) else {
            return false;
        };
        let request = random_update(&mut faults.rng);
        env.log(format_args!("changes the firewall rules: {request:?}"));
        if request.set.as_ref().is_some_and(|rules| rules.settings.unwrap_or_default().enforce()) {
            self.enforced_since_ms.get_or_insert_with(|| HostClock::wall_at(env.now));
        }
        // The result is not needed: the final check compares the proxies with the Raft log.
        drop(env.payers.call(async move {
            FirewallServiceClient::new(channel).update_firewall_rules(request).await.is_ok()
        }));
        true
    }
}

/// Draws new settings, and sets or clears the default limit of one direction.
fn random_update(rng: &mut StdRng) -> UpdateFirewallRulesRequest {
    let settings = FirewallSettings {
        enforce: Some(rng.random_bool(0.8)),
        reserved_slots_percent: rng.random_bool(0.3).then(|| rng.random_range(0..=90)),
        reserved_liquidity_percent: rng.random_bool(0.3).then(|| rng.random_range(0..=100)),
        queue_max_secs: rng.random_bool(0.5).then(|| rng.random_range(1..=30)),
        queue_max_htlcs: rng.random_bool(0.3).then(|| rng.random_range(1..=20)),
        ..FirewallSettings::default()
    };
    let direction = if rng.random_bool(0.6) { Direction::Incoming } else { Direction::Outgoing };
    let scope = FirewallScope { direction: direction.into(), ..FirewallScope::default() };
    let (limits, clear_limits) =
        if rng.random_bool(0.8) { (vec![random_limit(scope, rng)], vec![]) } else { (vec![], vec![scope]) };
    let set = FirewallRules { settings: Some(settings), limits, ..FirewallRules::default() };
    UpdateFirewallRulesRequest { set: Some(set), clear_limits, ..UpdateFirewallRulesRequest::default() }
}

fn random_limit(scope: FirewallScope, rng: &mut StdRng) -> FirewallLimit {
    FirewallLimit {
        scope: Some(scope),
        mode: MODES[rng.random_range(0..MODES.len())].into(),
        max_pending: rng.random_bool(0.8).then(|| rng.random_range(1..=5)),
        max_hourly_rate: rng.random_bool(0.3).then(|| rng.random_range(360..=7_200)),
        max_pending_msat: rng.random_bool(0.2).then(|| rng.random_range(1_000_000..=5_000_000)),
        max_htlc_msat: rng.random_bool(0.2).then(|| rng.random_range(500_000..=2_000_000)),
    }
}
