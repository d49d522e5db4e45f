//! Simulates hostile payers that attack a swap service, which pays out as soon as its hold invoice is ACCEPTED.
//!
//! This phase runs after the random faults, because it must control the chain: each payer acts at the height that is
//! worst for the service. Between blocks, LND nodes restart, leaders are killed and the operator changes
//! `margin_blocks`, but everything recovers before the next block.
//!
//! The invariant: if the service settles before the reported deadline, LND collects every part that is not dust. The
//! exception is a fee spike in which LND's claims do not confirm. The invoice must then end as PARTIAL, regardless of
//! what LND records.
//!
//! * `tactics`: the payers' attacks.
//! * `service`: the application, which uses only LND's API.

mod service;
mod tactics;

use super::environment::{Driver, Environment};
use super::{CHECK_INTERVAL, World, blocks, replica_host::ReplicaHost};
use crate::lndsim::core::Command;
use crate::sim::{coverage::Condition, host::CrashKind, lnd::LndHost, random};
use mux_proto::lndsim::v1::{Power, RestartRequest, SetChainViewRequest};
use mux_raft::machine::State;
use mux_raft::types::{BlockHeight, Preimage};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use std::collections::BTreeMap;
use std::time::Duration;
use tactics::SwapPart;

/// The fraction of seeds that run the swap phase.
const SHARE: f64 = 0.4;
const SWAPS: usize = 4;

/// The fraction of swap phases with a fee spike, in which no on-chain claim confirms.
const FEE_SPIKE_SHARE: f64 = 0.2;

/// The time that the cluster has to react to a block after seeing it, with the default timers.
const REACTION: Duration = Duration::from_secs(1);

const TIMEOUT: Duration = Duration::from_secs(90);

/// Blocks are mined one at a time once the HTLCs are this many blocks from expiry.
const LAST_BLOCKS: BlockHeight = 26;

/// The number of blocks after the expiry by which every on-chain claim is final.
const AFTERMATH: BlockHeight = 12;

/// A paid hold invoice.
struct Swap {
    preimage: Preimage,
    parts: Vec<SwapPart>,
}

/// An action scheduled for a block height.
enum SwapAction {
    /// The service settles this swap.
    Settle(usize),
    /// Sends a command to this LND node, to make one of its peers act or to restart it.
    Lnd(usize, Box<Command>),
    KillLeader,
    /// All replicas restart, and forget which channels LND has listed.
    RestartCluster,
    SetMargin(BlockHeight),
}

/// The actions scheduled for each block height, in order.
#[derive(Default)]
struct SwapSchedule(BTreeMap<BlockHeight, Vec<SwapAction>>);

impl SwapSchedule {
    fn add(&mut self, height: BlockHeight, step: SwapAction) {
        self.0.entry(height).or_default().push(step);
    }

    fn restart(&mut self, height: BlockHeight, lnd: usize) {
        self.add(height, SwapAction::Lnd(lnd, Box::new(Command::Restart(RestartRequest::default()))));
    }
}

impl World {
    pub(super) fn run_hostile_swaps(&mut self) {
        let mut rng = random::stream(self.env.swarm.seed, "swaps");
        if !rng.random_bool(SHARE) {
            return;
        }
        self.env.log(format_args!("the swap phase with hostile payers starts"));
        self.blocks.is_stopped = true;
        if let Err(violation) = self.play_swaps(&mut rng)
            && self.env.is_fine()
        {
            self.env.violated(violation);
        }
    }

    fn play_swaps(&mut self, rng: &mut StdRng) -> Result<(), String> {
        let margin = *[1, 6, 6, 30, 144].choose(rng).expect("the margin list should not be empty");
        service::set_margin(self, margin)?;
        wait_until_ready(self)?;
        let start = self.env.chain.height();
        let (mut script, mut swaps) = (SwapSchedule::default(), Vec::new());
        for number in 0..SWAPS {
            let preimage = Preimage(rng.random());
            let invoice = service::add_hold_invoice(self, &preimage)?;
            let parts = tactics::pay_in_parts(self, &invoice, rng)?;
            let last = service::wait_for_deadline(self, &preimage)? - 1;
            let settle_at = if rng.random_bool(0.5) { last } else { rng.random_range(start..=last) };
            parts.iter().for_each(|part| part.before_settle(&mut script, start..=settle_at, rng));
            script.add(settle_at, SwapAction::Settle(number));
            parts.iter().for_each(|part| part.after_settle(&mut script, settle_at, rng));
            swaps.push(Swap { preimage, parts });
        }
        let expiry = swaps.iter().flat_map(|swap| &swap.parts).map(|part| part.expiry).max().unwrap_or(start);
        script.add(start, SwapAction::SetMargin(rng.random_range(1..=144)));
        script.add(expiry - rng.random_range(14..=LAST_BLOCKS), SwapAction::KillLeader);
        if rng.random_bool(0.5) {
            script.add(expiry - LAST_BLOCKS, SwapAction::RestartCluster);
        }
        script.restart(expiry - rng.random_range(14..=LAST_BLOCKS), rng.random_range(0..self.env.lnds.len()));
        if rng.random_bool(FEE_SPIKE_SHARE) {
            for lnd in 0..self.env.lnds.len() {
                let view = SetChainViewRequest { claims_stuck: Some(true), ..SetChainViewRequest::default() };
                script.add(start, SwapAction::Lnd(lnd, Box::new(Command::SetChainView(view))));
            }
        }
        for height in (expiry - LAST_BLOCKS..expiry - 6).chain([expiry, expiry + AFTERMATH]) {
            script.0.entry(height).or_default();
        }
        for (height, steps) in script.0 {
            blocks::mine(&self.env, &self.backends, height - self.env.chain.height());
            let_cluster_react(self)?;
            for step in steps {
                self.take_step(step, &swaps)?;
                let_cluster_react(self)?;
            }
        }
        swaps.iter().try_for_each(|swap| check_collected(self, swap))
    }

    fn take_step(&mut self, step: SwapAction, swaps: &[Swap]) -> Result<(), String> {
        match step {
            SwapAction::Settle(number) => service::settle_swap(self, &swaps[number])?,
            SwapAction::SetMargin(blocks) => service::set_margin(self, blocks)?,
            SwapAction::KillLeader => drop(supervisor!(self).kill_leader()),
            SwapAction::RestartCluster => {
                let running = self.env.hosts_where(ReplicaHost::is_up);
                running.iter().for_each(|at| supervisor!(self).end_process(*at, CrashKind::Killed));
                self.takeovers.clear_orphans();
                running.iter().for_each(|at| supervisor!(self).start(*at));
            }
            SwapAction::Lnd(at, command) => {
                let height = self.env.chain.height();
                self.env.log_lnd(at, format_args!("at {height}: {command:?}"));
                self.env.lnds[at].command(*command);
            }
        }
        self.run_for(CHECK_INTERVAL * 3);
        Ok(())
    }
}

fn check_collected(driver: &mut impl Driver, swap: &Swap) -> Result<(), String> {
    let mut is_whole = true;
    for part in &swap.parts {
        let htlc =
            driver.env().lnds[part.lnd].running().and_then(|node| node.htlc(part.chan_id, part.htlc_id));
        let htlc = htlc.ok_or_else(|| format!("LND has no record of the HTLC {part:?}"))?;
        if !htlc.node_paid && !htlc.dust && !htlc.outbid {
            return Err(format!(
                "a hold invoice was settled in time, but {part:?} was refunded to its payer"
            ));
        }
        is_whole &= htlc.node_paid;
        let on_chain = htlc.r#final.is_some_and(|end| end.settled && !end.offchain);
        driver.env().coverage.met_if(Condition::HoldCollectedOnChain, on_chain && htlc.node_paid);
        driver.env().coverage.met_if(Condition::Outbid, htlc.outbid);
        driver.env().coverage.met_if(Condition::HoldLostDust, htlc.dust && !htlc.node_paid);
    }
    service::wait_for_final_state(driver, &swap.preimage, is_whole)
}

fn let_cluster_react(driver: &mut impl Driver) -> Result<(), String> {
    wait_until_ready(driver)?;
    driver.run_for(REACTION * driver.env().swarm.pace);
    Ok(())
}

/// Waits until every front node is up, has a live link, and has reported the chain tip.
fn wait_until_ready(driver: &mut impl Driver) -> Result<(), String> {
    wait_for(driver, "all links to be live at the chain tip", |env| {
        let is_ready = |state: &State, lnd: &LndHost| {
            let tip = state.cluster.front_node(&lnd.node()).and_then(|front| front.tip);
            state.rules.commitments
                && state.nodes().is_link_live(&lnd.node())
                && tip.is_some_and(|tip| tip.height == env.chain.height())
                && lnd.running().is_some_and(|node| node.state().power() == Power::ServerActive)
        };
        let leader = env.hosts.get(env.leader()?)?.replica()?;
        leader.read(|state| env.lnds.iter().all(|lnd| is_ready(state, lnd))).then_some(())
    })
}

fn wait_for<T>(
    driver: &mut impl Driver,
    what: &str,
    mut poll: impl FnMut(&Environment) -> Option<T>,
) -> Result<T, String> {
    let deadline = driver.env().now + TIMEOUT;
    while driver.env().now < deadline && driver.env().is_fine() {
        if let Some(result) = poll(driver.env()) {
            return Ok(result);
        }
        driver.run_for(CHECK_INTERVAL);
    }
    Err(format!("swap phase: timed out after {TIMEOUT:?} waiting for {what}"))
}
