//! The front nodes' hosts, and their configuration on the replicas.

use super::link_balance::BALANCE_AFTER;
use super::stalling_peers::MARGIN;
use crate::lndsim::Config as LndConfig;
use crate::sim::host::HostId;
use crate::sim::lnd::{LndHost, SimChain};
use crate::sim::net::{NetConditions, Network};
use crate::sim::random;
use crate::sim::swarm::{FaultKind, RunConfig};
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_replica::config::{PayingNode, Security};
use muxd_server::server::NodeConfig;
use muxd_setup::config::{ApiAuth, Config};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::PathBuf;
use std::sync::Arc;

pub(super) const HEIGHT: u32 = 800_000;

const ALIASES: [&str; 3] = ["alice", "bob", "carol"];

/// The front node configuration and the cluster keys that all replicas share.
#[derive(Clone, Debug)]
pub(super) struct FrontNodeConfig {
    pub(super) config: NodeConfig,
    pub(super) security: Security,
    pub(super) keys: Arc<ClusterKeys>,
    /// The macaroons, by file name.
    pub(super) macaroons: Arc<BTreeMap<PathBuf, Vec<u8>>>,
}

pub(super) fn aliases(swarm: &RunConfig) -> impl Iterator<Item = &'static str> {
    ALIASES.into_iter().take(swarm.lnds.nodes)
}

/// Creates the LND nodes, not yet started, with host IDs from `first` on.
pub(super) fn nodes(swarm: &RunConfig, first: usize, chain: &SimChain, network: &Network) -> Vec<LndHost> {
    let nodes = aliases(swarm).zip(first..).map(|(alias, host)| {
        let config = LndConfig {
            seed: swarm.seed,
            height: chain.height(),
            channels: swarm.lnds.channels,
            max_accepted_htlcs: swarm.lnds.slots,
            is_cln: swarm.lnds.cln && host + 1 == first + swarm.lnds.nodes,
            ..LndConfig::new(alias)
        };
        network.set_conditions(HostId(host), HostId(host), Some(of_sidecars(swarm)));
        LndHost::new(HostId(host), config, &swarm.lnds, chain.clone(), network)
    });
    nodes.collect()
}

/// Returns the network conditions between a client and a replica: one plain, ordered TCP connection.
pub(super) fn of_clients(swarm: &RunConfig) -> NetConditions {
    NetConditions { duplicate: 0.0, in_order: true, ..swarm.network.clone() }
}

/// Returns the network conditions between an LND node and a replica. They are those of a client, except that only
/// explicit faults break connections.
pub(super) fn of_lnds(swarm: &RunConfig) -> NetConditions {
    NetConditions { lose: 0.0, stray: 0.0, ..of_clients(swarm) }
}

/// Returns the network conditions between an LND node and its sidecars. The delay is constant, so LND's messages stay in
/// order across connections.
pub(super) fn of_sidecars(swarm: &RunConfig) -> NetConditions {
    let least = *swarm.network.delay_ms.start();
    NetConditions { delay_ms: least..=least, slow: 0.0, ..of_lnds(swarm) }
}

impl FrontNodeConfig {
    /// Builds the configuration for these nodes.
    ///
    /// # Panics
    /// Panics if the generated configuration is invalid, which no seed causes.
    pub(super) fn new(swarm: &RunConfig, nodes: &[LndHost]) -> Self {
        let seed = ClusterSeed::from_bytes(random::seed_of(swarm.seed, "cluster seed"));
        let keys = Arc::new(ClusterKeys::derive(&seed));
        let mut text = configuration(nodes);
        if swarm.has(FaultKind::LndStrands) {
            // Writing to a string cannot fail.
            let _ = write!(text, "\n[links]\nrescue = true\nrescue_margin_blocks = {MARGIN}\n");
        }
        let config: Config = toml::from_str(&text).expect("the generated configuration should parse");
        let mut macaroons: BTreeMap<_, _> =
            nodes.iter().map(|lnd| (PathBuf::from(macaroon(lnd.alias())), lnd.macaroon().to_vec())).collect();
        let mut config = NodeConfig::of(&config, &keys);
        config.links.assign.balance_after = BALANCE_AFTER;
        let mut security = Security::default();
        for lnd in nodes.iter().filter(|_| swarm.sends()) {
            let (alias, macaroon) =
                (lnd.alias().to_owned(), PathBuf::from(format!("{}-paying.macaroon", lnd.alias())));
            macaroons.insert(macaroon.clone(), lnd.paying_macaroon());
            security.paying_nodes.push(PayingNode { alias, macaroon });
            config.auth = ApiAuth::Macaroon;
        }
        Self { config, security, keys, macaroons: Arc::new(macaroons) }
    }
}

fn macaroon(alias: &str) -> String {
    format!("{alias}.macaroon")
}

/// Generates the `muxd.toml` text. Its files and listen addresses are placeholders, because the simulation injects all
/// I/O.
fn configuration(nodes: &[LndHost]) -> String {
    let mut text = r#"
        [cluster]
        name = "simulated"
        network = "regtest"
        seed_file = "nowhere"
        replica_id = 1
        initial_members = { 1 = "replica-1:7401" }
        [raft]
        listen = "192.0.2.1:1"
        tls_ca = "nowhere"
        tls_cert = "nowhere"
        tls_key = "nowhere"
        data_dir = "nowhere"
        [api]
        listen = "192.0.2.1:2"
        tls_cert = "nowhere"
        tls_key = "nowhere"
        auth = "none"
        "#
    .to_owned();
    for lnd in nodes {
        let endpoints: Vec<String> = lnd
            .endpoints()
            .iter()
            .map(|address| format!("{{ address = {address:?}, tls_cert = \"nowhere\" }}"))
            .collect();
        // Writing to a string cannot fail.
        let _ = write!(
            text,
            r#"
            [[front_nodes]]
            pubkey = "{}"
            alias = "{}"
            macaroon = "{}"
            endpoints = [{}]
            "#,
            lnd.node(),
            lnd.alias(),
            macaroon(lnd.alias()),
            endpoints.join(", ")
        );
    }
    text
}
