//! Compares rules for choosing route hints by how often LDK's router pays their invoices. All random values are seeded,
//! and no figure depends on timing.
//!
//! * `network` generates a graph with hidden balances, and one payment on it.
//! * `rules` chooses the front nodes that the invoice names.
//! * `payer` pays the invoice with LDK's router.
//! * `statistics` summarizes the outcomes.

mod network;
mod payer;
mod rules;
mod statistics;

pub use statistics::{HintComparison, HintRuleStats};

use super::BenchOptions;
use crate::progress::ProgressLog;
use anyhow::Result;
use network::{Liquidity, Network};
use payer::Payer;
use serde::Serialize;
use statistics::Trial;
use std::collections::BTreeMap;

const FRONT_NODES: [usize; 2] = [3, 8];

/// The ranges of amounts that are also reported separately, in percent of the reachable liquidity.
const AMOUNT_RANGES: [(u8, u8); 3] = [(1, 10), (10, 30), (30, 100)];

/// Results of `bench hints`.
#[derive(Clone, Debug, Serialize)]
pub struct HintResults {
    /// The outcomes by number of front nodes, distribution of liquidity, and loss of a node.
    pub scenarios: Vec<HintComparison>,
    /// The same payments without a lost node, by number of front nodes and amount.
    pub amounts: Vec<HintComparison>,
}

pub(super) async fn measure(options: &BenchOptions, progress: &ProgressLog) -> Result<HintResults> {
    let payments = if options.quick { 5 } else { options.payments };
    let mut results = HintResults { scenarios: Vec::new(), amounts: Vec::new() };
    for front_nodes in FRONT_NODES {
        let mut all_intact = Vec::new();
        for (liquidity, name) in [(Liquidity::Even, "even"), (Liquidity::Skewed, "skewed")] {
            let name = format!("{front_nodes} nodes, {name}");
            progress.say(format!("hints: {payments} payments to {name}."));
            let (mut intact, mut after_loss) = (Vec::new(), Vec::new());
            for number in 0..payments {
                // Lets the benchmark handle a signal.
                tokio::task::yield_now().await;
                let network = Network::generate(front_nodes, liquidity, number);
                let payer = Payer::new(&network)?;
                let named = rules::named_nodes(&network, number as usize);
                intact.push(trial(&network, &payer, &named, None));
                after_loss.push(trial(&network, &payer, &named, Some(network.lost_node)));
            }
            results.scenarios.push(HintComparison::of(name.clone(), &intact));
            results.scenarios.push(HintComparison::of(format!("{name}, one lost"), &after_loss));
            all_intact.extend(intact);
        }
        for (from, to) in AMOUNT_RANGES {
            let is_within = |trial: &Trial| (f64::from(from)..f64::from(to)).contains(&trial.amount_percent);
            let trials: Vec<_> = all_intact.iter().copied().filter(is_within).collect();
            results
                .amounts
                .push(HintComparison::of(format!("{front_nodes} nodes, {from} to {to} %"), &trials));
        }
    }
    Ok(results)
}

/// Pays the invoice of each rule. The router is deterministic, so rules that name the same nodes share one payment.
fn trial(network: &Network, payer: &Payer<'_>, named: &rules::NamedNodes, lost_node: Option<usize>) -> Trial {
    let mut known = BTreeMap::new();
    let attempts =
        named.each_ref().map(|nodes| *known.entry(nodes).or_insert_with(|| payer.pay(nodes, lost_node)));
    Trial { amount_percent: network.amount_percent, attempts }
}
