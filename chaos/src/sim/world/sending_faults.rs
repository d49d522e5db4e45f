//! Faults of outgoing payments: paying nodes that delay requests or find no route, and senders that stop between the
//! commit of an attempt and its request.

use super::supervisor::Supervisor;
use super::{environment::Environment, faults::ActiveFaults, lnd_faults::LndFaultStep};
use crate::lndsim::core::Command;
use crate::sim::sending::OwnPayments;
use crate::sim::{coverage::Condition, host::CrashKind, random, sending::SendingWorkload};
use mux_proto::lndsim::v1::SetPayingRequest;
use mux_raft::machine::State;
use rand::RngExt as _;
use rand::rngs::StdRng;

/// Disturbs the payments of this node for a while. Half of the time it disturbs all nodes, because the cluster
/// prefers one of them.
pub(super) fn disturb_paying(env: &Environment, faults: &mut ActiveFaults, at: usize) -> bool {
    let nodes = if faults.rng.random_bool(0.5) { at..at + 1 } else { 0..env.lnds.len() };
    for at in nodes {
        let rng = &mut faults.rng;
        let fault = SetPayingRequest {
            delay_before_check_ms: Some(draw_delay_ms(rng, 0.4)),
            delay_before_record_ms: Some(draw_delay_ms(rng, 0.3)),
            delay_lookup_ms: Some(draw_delay_ms(rng, 0.3)),
            no_route: Some(rng.random_bool(0.3)),
            hold_htlcs: Some(rng.random_bool(0.1)),
            ..usual_paying(env, at)
        };
        env.log_lnd(at, format_args!("{fault:?}"));
        env.lnds[at].command(Command::SetPaying(fault));
        faults.lnd_ends_within(env.now, 500..=4_000, LndFaultStep::Pays(at));
    }
    true
}

pub(super) fn restore_paying(env: &Environment, at: usize) {
    env.lnds[at].command(Command::SetPaying(usual_paying(env, at)));
}

/// Returns a node's settings without a fault, which are the same throughout a run.
fn usual_paying(env: &Environment, at: usize) -> SetPayingRequest {
    let rng = &mut random::stream(env.swarm.seed, &format!("paying node {at}"));
    SetPayingRequest {
        delay_before_check_ms: Some(0),
        delay_before_record_ms: Some(0),
        delay_lookup_ms: Some(0),
        no_route: Some(false),
        hold_htlcs: Some(false),
        pathfinding_ms: Some(if rng.random_bool(0.5) { 0 } else { rng.random_range(1..=300) }),
        use_status_initiated: Some(rng.random()),
        sql_store: Some(rng.random_bool(0.25)),
        neighbour_port: None,
    }
}

/// Lets another client of the front nodes pay some of the applications' invoices.
pub(super) fn pay_as_other_client(env: &Environment) {
    for invoice in env.sending.iter().flat_map(SendingWorkload::take_shared) {
        let at = usize::from(invoice.secret[3]) % env.lnds.len();
        if env.lnds[at]
            .running()
            .is_some_and(|node| !env.lnds[at].is_paused() && node.pay_as_other_client(&invoice))
        {
            env.log_lnd(at, format_args!("pays {} for another client", invoice.hash()));
        }
    }
}

/// Arms or disarms the trap for the next sender. Returns whether the run sends payments.
pub(super) fn arm_sender_trap(env: &Environment, is_armed: bool) -> bool {
    env.sending.as_ref().inspect(|sending| sending.trap.set_armed(is_armed)).is_some()
}

/// Kills or pauses a replica that is about to send a request. A long pause outlasts the request's cutoff.
pub(super) fn stop_caught_sender(supervisor: &mut Supervisor<'_>) {
    let Some(host) = supervisor.env.sending.as_ref().and_then(|sending| sending.trap.take_caught()) else {
        return;
    };
    let Some(at) = supervisor.env.hosts.iter().position(|one| one.host_id() == host && one.is_up()) else {
        return;
    };
    supervisor.env.log_replica(at, format_args!("is about to send a payment"));
    match supervisor.faults.rng.random_range(0..10) {
        0..=2 => supervisor.crash(Some(at), CrashKind::Killed, Condition::SenderKilled),
        3 => supervisor.faults.pause_for(supervisor.env, Some(at), 10_000..=40_000, Condition::SenderPaused),
        _ => supervisor.faults.pause_for(supervisor.env, Some(at), 500..=8_000, Condition::SenderPaused),
    };
}

/// Draws a delay with probability `chance`. A short one is within a macaroon's lifetime, and a long one can outlast
/// the cutoff.
fn draw_delay_ms(rng: &mut StdRng, chance: f64) -> u64 {
    if !rng.random_bool(chance) {
        return 0;
    }
    let range = if rng.random_bool(0.6) { 100..=9_000 } else { 15_000..=40_000 };
    rng.random_range(range)
}

/// Starts the due order of an own invoice, and reports a backup now and then.
pub(super) fn pay_own_invoices(env: &Environment) {
    let Some(own) = env.own.as_ref().filter(|_| env.now.is_multiple_of(OwnPayments::INTERVAL)) else {
        return;
    };
    drop(env.payers.call(Box::pin(own.clone().order())));
    if let Some(seen) = env.ahead().filter(|_| env.now.is_multiple_of(10 * OwnPayments::INTERVAL)) {
        drop(
            env.payers.call(Box::pin(own.clone().confirm_backup(env.cluster_id, seen.read(State::time_ms)))),
        );
    }
}
