//! The rules of the state machine, one test each, through its public interface.

#![allow(clippy::unwrap_used)]

mod annotations;
mod applications;
mod archive;
mod bolt12_offers;
mod channels;
mod clients;
mod clock;
mod commitments;
mod credential_key;
mod definition;
mod disk_space;
mod extensions;
mod finals;
mod firewall;
mod front_nodes;
mod heights;
mod intercepted;
mod invoices;
mod jamming;
mod ledger;
mod log;
mod old_heights;
mod ownership;
mod pages;
mod parts;
mod payment;
mod preconditions;
mod premises;
mod provisional;
mod pruning;
mod recovery;
mod refusals;
mod restoring;
mod retention;
mod sending;
mod sentences;
mod sessions;
mod settle;
mod settle_index;
mod shares;
#[path = "../machine_support/mod.rs"]
mod support;
mod takeovers;
mod undetermined;
mod unpaid_archive;

use mux_raft::machine::command::*;
use mux_raft::machine::model::reply::*;
use mux_raft::machine::model::*;
use mux_raft::machine::{FatalApply, LogPosition, ObstacleCause, State, level};
use mux_raft::types::*;
use support::*;

impl MachineHarness {
    fn at_level(mut self, level: u16) -> Self {
        assert_eq!(self.run(Command::raise_feature_level_to(level)), Reply::Done);
        self
    }
}

/// Returns a state with auto-settle at the highest feature level.
fn raised(nodes: u8) -> MachineHarness {
    MachineHarness::auto(nodes).at_level(COMMAND_FORMAT)
}

/// Restores the state from its own backup as a new cluster, half an hour later. The links are not up yet.
fn restore(world: &mut MachineHarness) {
    let before = world.state.chain_hash();
    world.state.begin_anew();
    assert_ne!(world.state.chain_hash(), before, "the hash differs from the old cluster's");
    world.term += 1;
    world.time_ms += 1_800_000;
    world.next_term();
    world.run(Command::Tick);
}

fn connect(world: &mut MachineHarness, number: u8) {
    world.assign(number, 1);
    world.up(number, 1, number + 100);
    world.report(number, HEIGHT);
}

/// Returns the first unmet settlement precondition of the invoice's accepted set.
fn obstacle(world: &MachineHarness, invoice: u8) -> Option<ObstacleCause> {
    let report = world.state.sets().gate_report(&hash(invoice)).unwrap();
    report.obstacles.first().map(|obstacle| obstacle.cause)
}
