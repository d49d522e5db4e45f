//! Converts the replica's configuration to the settings of its components.

use anyhow::anyhow;
use mux_raft::backup::BackupLabel;
use mux_raft::machine::model::FrontNodePolicy;
use mux_raft::replica::{ReplicaConfig, SnapshotConfig, Timing, TlsPaths};
use mux_raft::text_file::read_pem;
use muxd_front_node::{EndpointConfig, FrontNodeConfig};
use muxd_lightning::keys::ClusterKeys;
use muxd_lightning::keys::policy_version;
use muxd_replica::config::Security;
use muxd_replica::link::{AssignConfig, LinkTiming, LinksConfig, RescueConfig};
use muxd_replica::webhook::{self, AllowedNetworks, DeliveryPolicy, Sender, SystemNetwork};
use muxd_setup::certificates::{CertificateFile, TlsFiles};
use muxd_setup::config::{Config, FrontNode, Webhooks};
use muxd_setup::founding_order::{ENDED, founding};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Returns the consensus settings for a configuration.
#[must_use]
pub fn replica(config: &Config, keys: &ClusterKeys) -> ReplicaConfig {
    let (cluster, raft) = (&config.cluster, &config.raft);
    ReplicaConfig {
        cluster_id: keys.cluster_id(&cluster.name, cluster.network),
        id: cluster.replica_id,
        comes_back: cluster.replica_name.is_some(),
        data_dir: raft.data_dir.clone(),
        listen: raft.listen,
        initial_members: cluster.initial_members.clone(),
        // An invalid bootstrap marker has already been reported. It counts as expired, to prevent a bootstrap.
        founding: founding(cluster.founding_order.as_deref(), &cluster.seed_file).unwrap_or(ENDED),
        tls: TlsPaths {
            ca: raft.tls_ca.clone(),
            cert: raft.tls_cert.clone(),
            key: raft.tls_key.clone(),
            domain: TlsPaths::DEFAULT_DOMAIN.into(),
        },
        timing: Timing {
            heartbeat: Duration::from_millis(raft.heartbeat_ms),
            election_min: Duration::from_millis(raft.election_min_ms),
            election_max: Duration::from_millis(raft.election_max_ms),
            ..Timing::default()
        },
        snapshot: SnapshotConfig::default(),
        wall_offset_ms: 0,
    }
}

/// Returns the link settings for a configuration.
pub(super) fn links(config: &Config, keys: &ClusterKeys) -> LinksConfig {
    let (links, name, network) = (&config.links, &config.cluster.name, config.cluster.network);
    let mut taken = BTreeSet::new();
    // Sort by public key, not by file order, so that every replica assigns the same SCIDs.
    let mut nodes: Vec<&FrontNode> = config.front_nodes.iter().collect();
    nodes.sort_by_key(|node| node.pubkey);
    let front_nodes = nodes.into_iter().map(|node| {
        let version = policy_version(node.fee_base_msat, node.fee_ppm, node.cltv_delta);
        let scid = keys.virtual_scid(&node.pubkey, version, &|scid| taken.contains(&scid));
        taken.insert(scid);
        front_node(node, scid)
    });
    LinksConfig {
        front_nodes: front_nodes.collect(),
        network: network.name().into(),
        identity: (
            keys.cluster_id(name, network),
            BackupLabel::new(name, network.name(), &keys.node_pubkey()),
        ),
        dir: config.dir.clone(),
        timing: LinkTiming {
            quorum_timeout: Duration::from_millis(links.quorum_lost_after_ms),
            degraded_after: Duration::from_millis(links.degraded_after_ms),
            ..LinkTiming::default()
        },
        rescue: RescueConfig { margin_blocks: links.rescue_margin_blocks, force_close: links.rescue },
        assign: AssignConfig { zones: config.cluster.zones.clone(), ..AssignConfig::default() },
    }
}

fn front_node(node: &FrontNode, scid: u64) -> FrontNodeConfig {
    let endpoint = |endpoint: &muxd_setup::config::Endpoint| EndpointConfig {
        address: endpoint.address.clone(),
        tls_cert: endpoint.tls_cert.clone().into(),
    };
    FrontNodeConfig {
        node: node.pubkey,
        alias: node.alias.clone(),
        endpoints: node.endpoints.iter().map(endpoint).collect(),
        macaroon: node.macaroon.clone(),
        zone: node.zone.clone(),
        policy: FrontNodePolicy {
            scid,
            fee_base_msat: node.fee_base_msat,
            fee_ppm: node.fee_ppm,
            cltv_delta: node.cltv_delta,
        },
    }
}

/// Returns the webhook settings for a configuration.
pub(super) fn webhooks(config: &Webhooks, security: &Security) -> anyhow::Result<webhook::WebhookConfig> {
    let wrong = |path: &Path, error: String| anyhow!("webhooks.tls_ca: {}: {error}", path.display());
    let authorities = match &config.tls_ca {
        Some(path) => Some(read_pem(path).map_err(|error| wrong(path, error.to_string()))?),
        None => None,
    };
    let sender =
        Sender::new(AllowedNetworks(config.allow.clone()), authorities.as_deref(), Arc::new(SystemNetwork))
            .map_err(|error| wrong(config.tls_ca.as_deref().unwrap_or_else(|| Path::new("")), error))?;
    let give_up_after = Duration::from_secs(config.give_up_after_secs);
    Ok(webhook::WebhookConfig {
        sender: Arc::new(sender.through(security.definition.webhook_proxy.clone())),
        rules: DeliveryPolicy { give_up_after, ..DeliveryPolicy::default() },
    })
}

/// Returns this replica's own certificates, for expiry monitoring.
pub(super) fn certificates(files: &TlsFiles, security: &Security) -> Vec<CertificateFile> {
    let own = [("api", &files.api_cert), ("raft", &files.raft_cert), ("raft-ca", &files.raft_ca)];
    let client_ca = security.client_ca.as_ref().map(|path| ("client-ca", path));
    let own = own.into_iter().chain(client_ca).map(|(name, path)| (name.to_owned(), path));
    own.map(|(name, path)| CertificateFile { name, source: path.clone().into() }).collect()
}

/// Returns the front nodes' certificates, for expiry monitoring.
pub(super) fn lnd_certificates(nodes: Vec<FrontNodeConfig>) -> Vec<CertificateFile> {
    let lnd = nodes.into_iter().flat_map(|node| {
        let first = format!("lnd-{}", node.alias);
        let sources = (1..).zip(node.endpoints.into_iter().map(|endpoint| endpoint.tls_cert));
        // Standby endpoints have their own certificates.
        sources.map(move |(number, source)| {
            let name = if number == 1 { first.clone() } else { format!("{first}-{number}") };
            CertificateFile { name, source }
        })
    });
    lnd.collect()
}
