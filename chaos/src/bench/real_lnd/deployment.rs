//! Three replicas and a proxy for each real front node. Each round starts new ones.

use super::cores::SeparateCores;
use super::figures::{Figure, Figures};
use super::network::{NETWORK, Network};
use crate::bench::BenchOptions;
use crate::bench::setup::{self, READY, REPLICAS, SPREAD};
use crate::cluster::{Cluster, ProcessPlacement, ProxyProcess, ReplicaClient, metric, until};
use anyhow::{Context as _, Result, ensure};
use mux_testbed::real::{Lnd, PERMISSIONS};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) struct Deployment {
    proxies: Vec<ProxyProcess>,
    /// A client with an application's macaroon for each replica.
    pub(super) clients: Vec<ReplicaClient>,
    /// Declared last, because its directory has the proxies' files.
    pub(super) cluster: Cluster,
}

impl Deployment {
    pub(super) async fn start(
        options: &BenchOptions,
        network: &Network,
        cores: Option<&SeparateCores>,
        round: usize,
    ) -> Result<Self> {
        let mut layout = setup::layout(options, &format!("real-lnd/round-{round}"), (REPLICAS, 0))?;
        layout.settings.push(("cluster.network".to_owned(), format!("{NETWORK:?}")));
        if let Some(cores) = cores {
            layout.site = Arc::new(cores.clone());
        }
        let cluster = Cluster::start(layout).await?;
        let clients = setup::application_clients(&cluster).await?;
        let mut deployment = Self { proxies: Vec::new(), clients, cluster };
        for front in &network.fronts {
            deployment.add(front).await?;
        }
        deployment.wait_links().await?;
        Ok(deployment)
    }

    async fn add(&mut self, front: &Lnd) -> Result<()> {
        let (executable, place) = (self.cluster.options().proxy_executable(), ProcessPlacement::here());
        // The default journal is next to the configuration file, so each proxy needs its own directory.
        let (dir, admin) = (self.cluster.dir().join(front.name), front.macaroon_file());
        std::fs::create_dir(&dir)?;
        self.proxies.push(ProxyProcess::start(&executable, (&place, &dir), &front.endpoint(&admin), 0)?);
        let proxy = &self.proxies[self.proxies.len() - 1];
        proxy.wait_for_standby(READY).await?;
        let macaroon = front.bake("mux.macaroon", PERMISSIONS).await?;
        let files = (front.tls_cert.as_path(), macaroon.as_path());
        let added = self.cluster.add_front_node(&front.pubkey, front.name, proxy.address, files).await?;
        ensure!(added.done(), "cannot add the front node {}: {}", front.name, added.err);
        Ok(())
    }

    /// Waits until each replica owns one healthy link. The leader assigns new front nodes that way.
    async fn wait_links(&self) -> Result<()> {
        for replica in &self.cluster.replicas {
            let spread = || async {
                let status = replica.client.status().await.ok()?;
                let linked =
                    status.front_nodes.iter().filter(|front| front.session_confirmed && front.healthy);
                let owners: BTreeSet<_> = linked.map(|front| front.assigned_replica).collect();
                (owners.len() == self.proxies.len()).then_some(())
            };
            until("each replica owns one healthy link", SPREAD, spread).await?;
        }
        Ok(())
    }

    pub(super) fn runs_other_muxd(&self) -> bool {
        self.cluster.options().start_as.binary.is_some()
    }

    pub(super) fn replica_pids(&self) -> Vec<u32> {
        self.cluster.replicas.iter().map(|replica| replica.process.pid()).collect()
    }

    pub(super) fn proxy_pids(&self) -> Result<Vec<u32>> {
        let pids = self.proxies.iter().flat_map(|proxy| [Some(proxy.pid()), proxy.standby_pid()]);
        pids.collect::<Option<Vec<_>>>().context("a proxy's log names no standby")
    }

    /// Returns the totals so far of the figures that come from metrics.
    pub(super) async fn counters(&self) -> Result<Figures> {
        let mut totals = Figures::new();
        for replica in &self.cluster.replicas {
            for (figure, series) in [
                (Figure::RaftEntries, "mux_log_entries_written_total"),
                (Figure::LogSyncs, "mux_log_fsync_duration_seconds_count"),
            ] {
                let count =
                    metric(replica.metrics, series).await.context("cannot read a replica's metrics")?;
                *totals.entry(figure).or_default() += count / f64::from(REPLICAS);
            }
        }
        for proxy in &self.proxies {
            let is_failing = proxy.metric("mux_proxy_journal_failing").await == Some(1.0);
            ensure!(!is_failing, "{} cannot write its receipt journal", proxy.name);
            let count = proxy.metric("mux_proxy_journal_sync_seconds_count").await;
            *totals.entry(Figure::JournalSyncs).or_default() +=
                count.context("cannot read a proxy's metrics")?;
        }
        Ok(totals)
    }

    /// Kills all processes, and waits until they have exited.
    pub(super) async fn stop(mut self) -> Result<()> {
        for replica in &mut self.cluster.replicas {
            replica.process.kill().await?;
        }
        for proxy in &mut self.proxies {
            proxy.process.pause()?;
            proxy.kill_all().await?;
        }
        Ok(())
    }
}
