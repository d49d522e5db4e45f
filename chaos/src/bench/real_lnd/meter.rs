//! Adds up what each group of processes uses during a phase.

use super::deployment::Deployment;
use super::figures::{Figure, Figures};
use super::network::Network;
use crate::bench::usage::{context_switches, cpu_seconds};
use anyhow::Result;
use mux_testbed::real::Lnd;
use std::{collections::HashMap, path::PathBuf};

/// CPU times and context switches at one moment.
pub(super) struct Usage {
    cpu_ms: Figures,
    /// By thread, so that a thread that exits does not reduce the total.
    switches: Vec<(Figure, HashMap<PathBuf, f64>)>,
}

impl Usage {
    pub(super) fn read(network: &Network, deployment: Option<&Deployment>) -> Result<Self> {
        let pids = |nodes: &[Lnd]| Vec::from_iter(nodes.iter().map(|lnd| lnd.process.pid()));
        let mut groups = vec![
            (Figure::PayersCpuMs, pids(&network.payers)),
            (Figure::FrontNodesCpuMs, pids(&network.fronts)),
        ];
        let mut switches = Vec::new();
        if let Some(deployment) = deployment {
            let (replicas, proxies) = (deployment.replica_pids(), deployment.proxy_pids()?);
            switches.push((Figure::ReplicasSwitches, context_switches(&replicas)));
            switches.push((Figure::ProxiesSwitches, context_switches(&proxies)));
            groups.extend([(Figure::ReplicasCpuMs, replicas), (Figure::ProxiesCpuMs, proxies)]);
        }
        let ms = |pids: Vec<u32>| 1_000.0 * pids.into_iter().map(cpu_seconds).sum::<f64>();
        Ok(Self { cpu_ms: groups.into_iter().map(|(figure, pids)| (figure, ms(pids))).collect(), switches })
    }

    pub(super) fn since(&self, before: &Self) -> Figures {
        let mut used = increase(&before.cpu_ms, &self.cpu_ms);
        for ((figure, now), (_, before)) in self.switches.iter().zip(&before.switches) {
            let added = now.iter().map(|(thread, count)| count - before.get(thread).copied().unwrap_or(0.0));
            used.insert(*figure, added.sum());
        }
        used
    }
}

pub(super) fn increase(before: &Figures, after: &Figures) -> Figures {
    after.iter().map(|(figure, total)| (*figure, total - before[figure])).collect()
}
