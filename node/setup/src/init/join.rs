//! Checks the join files of a new cluster against each other and against its replicas.

use super::ports::{FixedPorts, Machine, UsedPorts};
use super::{ClusterPlan, InitError, ReplicaPlan};
use muxd_common::input::address::Address;
use muxd_front_node::join::JoinFile;
use muxd_lightning::keys::Network;
use std::path::PathBuf;

/// Reads join files, and sets the plan's network and ports from them. `network` is the one that the operator asked
/// for. Without any file, the plan does not change.
///
/// # Errors
/// [`InitError::Plan`] if a file is invalid, or conflicts with another file or with the plan.
pub fn plan_joins(
    plan: &mut ClusterPlan,
    paths: &[PathBuf],
    network: Option<Network>,
    fixed: FixedPorts,
) -> Result<Vec<JoinFile>, InitError> {
    let mut joins: Vec<JoinFile> = Vec::new();
    for path in paths {
        let join = JoinFile::read(path).map_err(|error| InitError::Plan(format!("{error:#}")))?;
        if let Some(asked) = network.filter(|asked| *asked != join.network) {
            return Err(InitError::Plan(format!(
                "--network is {}, but the node in {} is on {}: omit --network, because the join files determine it",
                asked.name(),
                path.display(),
                join.network.name()
            )));
        }
        for (earlier, earlier_path) in joins.iter().zip(paths) {
            if let Some(why) = conflict(earlier, &join) {
                return Err(InitError::Plan(format!(
                    "{} and {} {why}",
                    earlier_path.display(),
                    path.display()
                )));
            }
        }
        plan.replicas.iter().try_for_each(|replica| check_reachable(&join, replica))?;
        joins.push(join);
    }
    if let Some(first) = joins.first() {
        plan.network = first.network;
        UsedPorts::of(&joins).assign(&mut plan.replicas, fixed)?;
    }
    Ok(joins)
}

fn conflict(one: &JoinFile, other: &JoinFile) -> Option<String> {
    if one.network != other.network {
        let (one, other) = (one.network.name(), other.network.name());
        return Some(format!(
            "are for different networks, {one} and {other}: create one cluster for each network"
        ));
    }
    if one.pubkey == other.pubkey {
        return Some("describe the same node: pass only the newer file".to_owned());
    }
    // The alias names a file, and some file systems ignore case.
    if one.alias.eq_ignore_ascii_case(&other.alias) {
        return Some(format!(
            "have the same alias, {}: change it in the setup.toml next to one node's proxy.toml, and run `muxd setup` there again",
            one.alias
        ));
    }
    let shared = one
        .endpoints
        .iter()
        .find(|own| other.endpoints.iter().any(|theirs| theirs.address == own.address))?;
    Some(format!(
        "have the same address, {}: run `muxd setup` again with the --host of each node's machine",
        shared.address
    ))
}

/// Refuses a loopback endpoint for a replica on another machine.
pub(super) fn check_reachable(join: &JoinFile, replica: &ReplicaPlan) -> Result<(), InitError> {
    let is_loopback =
        |address: &str| Address::parse(address, None).is_ok_and(|address| address.is_loopback());
    match join.endpoints.iter().find(|endpoint| is_loopback(&endpoint.address)) {
        Some(endpoint) if Machine::of(&replica.raft_address) != Machine::Local => {
            Err(InitError::Plan(format!(
                "the replica at {} cannot reach {} at the loopback address {}: run `muxd setup` on the node's machine again \
             with --host, and use the new join file",
                replica.raft_address, join.alias, endpoint.address
            )))
        }
        _ => Ok(()),
    }
}
