//! Starts the benchmark cluster and provides helpers that all measurements share.

use super::{BenchOptions, usage::CpuMeter};
use crate::cluster::{Cluster, ClusterOptions, Executable, Replica, ReplicaClient, until};
use anyhow::{Result, bail, ensure};
use mux_raft::types::ApplicationId;
use std::{path::PathBuf, time::Duration};

/// Timeout for the cluster to reach a requested state.
pub(super) const READY: Duration = Duration::from_secs(60);

pub(super) const REPLICAS: u16 = 3;
pub(super) const LNDS: u32 = 2;

/// Timeout for links to be spread over the replicas. The leader rebalances them after two minutes.
pub(super) const SPREAD: Duration = Duration::from_secs(180);

/// Starts a new cluster for the measurement `name`.
pub(super) async fn start(options: &BenchOptions, name: &str) -> Result<Cluster> {
    start_with(options, name, (REPLICAS, LNDS)).await
}

pub(super) async fn start_with(options: &BenchOptions, name: &str, size: (u16, u32)) -> Result<Cluster> {
    Ok(Cluster::start(layout(options, name, size)?).await?)
}

pub(super) fn layout(
    options: &BenchOptions,
    name: &str,
    (replicas, lnds): (u16, u32),
) -> Result<ClusterOptions> {
    let mut setup = ClusterOptions::new(Executable::this()?);
    (setup.replicas, setup.lnds) = (replicas, lnds);
    setup.run_muxd(options.muxd.as_deref());
    setup.channels = options.channels;
    setup.lnd_proxies = options.proxies;
    setup.for_load = true;
    setup.dir = options.dir.as_ref().map(|dir| dir.join(name));
    if let Some(dir) = setup.dir.as_ref().filter(|dir| dir.exists()) {
        bail!("{} already exists: choose another --dir", dir.display());
    }
    Ok(setup)
}

/// Returns the directory that will hold the cluster's data, for the disk probe.
pub(super) fn data_root(options: &BenchOptions) -> Result<PathBuf> {
    let Some(dir) = &options.dir else { return Ok(std::env::temp_dir()) };
    std::fs::create_dir_all(dir)?;
    Ok(dir.clone())
}

/// Returns descriptions of the settings that affect the results.
pub(super) fn settings(options: &BenchOptions) -> Vec<(&'static str, String)> {
    let timing = mux_raft::replica::Timing::default();
    vec![
        ("replicas", "3 processes, every acknowledged entry and vote flushed and fdatasynced".into()),
        ("simulated LND nodes", format!("2 processes, {} channels each, TLS, no journal", options.channels)),
        ("heartbeat", format!("{} ms", timing.heartbeat.as_millis())),
        (
            "election timeout",
            format!("{}–{} ms", timing.election_min.as_millis(), timing.election_max.as_millis()),
        ),
        (
            "invoices",
            "auto-settled and issued in advance: stored in compare and zones, otherwise stateless".into(),
        ),
        ("macaroon", "an application's in compare and applications, otherwise the admin's".into()),
        ("everything else", "defaults".into()),
    ]
}

pub(super) fn meter(cluster: &Cluster) -> CpuMeter {
    let replicas = cluster.replicas.iter().map(|replica| (replica.name.clone(), replica.process.pid()));
    let lnds = cluster.lnds.iter().map(|lnd| (format!("lnd-{}", lnd.alias), lnd.process.pid()));
    let proxies = cluster.lnds.iter().filter_map(|lnd| lnd.proxy.as_ref());
    let proxies = proxies.map(|proxy| (proxy.name.clone(), proxy.process.pid()));
    let own = [("bench".to_owned(), std::process::id())];
    CpuMeter::start(replicas.chain(lnds).chain(proxies).chain(own).collect())
}

/// Waits until no replica owns two links, then returns the link owner of each simulated LND.
pub(super) async fn owners(cluster: &mut Cluster) -> Result<Vec<usize>> {
    let nodes: Vec<_> = cluster.lnds.iter().map(|lnd| lnd.node).collect();
    let deadline = tokio::time::Instant::now() + SPREAD;
    loop {
        cluster.wait_ready(READY).await?;
        let mut owners = Vec::new();
        for node in &nodes {
            owners.extend(cluster.owner_of(*node).await);
        }
        let mut distinct = owners.clone();
        distinct.sort_unstable();
        distinct.dedup();
        // With proxies, do not wait for rebalancing: it takes minutes, and the failover can be measured just as well on
        // a replica that owns several links.
        if distinct.len() == nodes.len() || cluster.lnds.iter().all(|lnd| lnd.proxy.is_some()) {
            return Ok(owners);
        }
        if tokio::time::Instant::now() >= deadline {
            bail!("timed out waiting for the links to be spread over the replicas");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Arranges that the leader owns the first link, and a follower the second.
pub(super) async fn give_first_link_to_leader(cluster: &mut Cluster) -> Result<()> {
    let deadline = tokio::time::Instant::now() + READY;
    loop {
        let before = owners(cluster).await?;
        if before[0] == before[1] {
            // Behind proxies, one replica can own both links for minutes. Its shutdown spreads them over the others.
            cluster.replicas[before[0]].process.terminate(READY).await?;
            cluster.restart_replica(before[0])?;
            healthy(cluster).await?;
        }
        lead(cluster, before[0]).await?;
        let now = owners(cluster).await?;
        if cluster.leader().await == Some(now[0]) && now[1] != now[0] {
            return Ok(());
        }
        if tokio::time::Instant::now() >= deadline {
            bail!("cannot set up the measurement: leadership or links keep moving");
        }
    }
}

/// Transfers leadership to replica `at` and waits until all replicas know the new leader.
pub(super) async fn lead(cluster: &mut Cluster, at: usize) -> Result<()> {
    let deadline = tokio::time::Instant::now() + READY;
    loop {
        cluster.wait_ready(READY).await?;
        let leader = cluster.leader().await;
        if leader == Some(at) {
            return Ok(());
        }
        let target = cluster.replicas[at].id;
        let response = match leader {
            Some(leader) => cluster.replicas[leader].client.transfer_leader(target).await.err(),
            None => None,
        };
        if tokio::time::Instant::now() >= deadline {
            let name = &cluster.replicas[at].name;
            let why = response.map_or_else(String::new, |error| format!(": {error}"));
            bail!("timed out transferring leadership to {name}{why}");
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Returns the amount that the LND nodes have received so far, according to their channel balances.
pub(super) async fn received_msat(cluster: &Cluster) -> Result<u64> {
    let mut sum = 0;
    for lnd in &cluster.lnds {
        sum += lnd.state().await?.channels.iter().map(|channel| channel.local_msat).sum::<u64>();
    }
    Ok(sum)
}

/// Waits until every replica reports `count` settled invoices.
pub(super) async fn settled_everywhere(cluster: &Cluster, count: u64) -> Result<()> {
    for replica in &cluster.replicas {
        let client = &replica.client;
        let what = format!("{} has {count} settled invoices", replica.name);
        until(&what, READY, || async move {
            let status = client.status().await.ok()?;
            let settled = status.invoices_by_state.get("settled").copied().unwrap_or(0);
            (settled == count).then_some(())
        })
        .await?;
    }
    Ok(())
}

/// Waits until every replica has caught up and every link is up.
pub(super) async fn healthy(cluster: &mut Cluster) -> Result<()> {
    cluster.wait_ready(READY).await?;
    let clients = &clients(cluster);
    until("every replica has caught up", READY, || async move {
        let response = clients.iter().map(|client| client.status());
        let all = futures::future::try_join_all(response).await.ok()?;
        let newest = all.iter().map(|status| status.commit_index).max()?;
        all.iter().all(|status| status.applied_index + 5 >= newest).then_some(())
    })
    .await?;
    Ok(())
}

pub(super) fn clients(cluster: &Cluster) -> Vec<ReplicaClient> {
    cluster.replicas.iter().map(|replica| replica.client.clone()).collect()
}

/// Adds an application, and returns a client with its macaroon for each replica.
pub(super) async fn application_clients(cluster: &Cluster) -> Result<Vec<ReplicaClient>> {
    wait_level(cluster).await?;
    add_application(cluster, "shop").await?;
    let added_at = cluster.replicas[0].client.status().await?.commit_index;
    let (macaroon, mut clients) = (cluster.dir().join("shop.macaroon"), Vec::new());
    for Replica { client, .. } in &cluster.replicas {
        let applied = || async move { (client.status().await.ok()?.applied_index >= added_at).then_some(()) };
        until("every replica knows the application", READY, applied).await?;
        clients.push(client.with_macaroon(&macaroon)?);
    }
    Ok(clients)
}

/// Waits for the newest feature level of the replicas' version, which `--muxd` can make older than this program.
async fn wait_level(cluster: &Cluster) -> Result<()> {
    let reached = || async move {
        let status = cluster.replicas[0].client.status().await.ok()?;
        let newest = status.members.iter().map(|member| member.feature_level_max).max()?;
        (newest > 1 && status.feature_level == newest).then_some(())
    };
    Ok(until("the cluster is at its newest feature level", READY, reached).await?)
}

/// Saves the application's macaroon in the cluster's directory.
pub(super) async fn add_application(cluster: &Cluster, name: &str) -> Result<ApplicationId> {
    let (id, dir) = (ApplicationId(rand::random()), cluster.dir().display().to_string());
    let id_text = id.to_string();
    let added =
        cluster.muxcli(0, &["app", "add", name, "--id", id_text.as_str(), "--dir", dir.as_str()]).await?;
    ensure!(added.done(), "cannot add an application: {}", added.err);
    Ok(id)
}

/// Creates a client with its own connection to the replica.
pub(super) fn connect(replica: &Replica) -> Result<ReplicaClient> {
    Ok(ReplicaClient::new(replica.grpc, &replica.dir)?)
}
