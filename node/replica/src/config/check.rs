//! What can be found wrong before anything is started.

use super::names::cluster_name;
use super::sections::{Config, FrontNode};
use crate::founding_order::founding;
use crate::link::RESCUE_MARGIN_MIN;
use mux_raft::machine::model::Settings;
use mux_raft::types::Msat;
use muxd_common::config::Problem;
use muxd_common::config::{ALIAS_LEN_MAX, wrong_alias};
use muxd_common::config::{Files, TILDE_REMEDY, is_in_tilde, wrong_issuer};
use muxd_common::input::address::{Address, NoAddress};
use muxd_common::input::mask;
use muxd_common::logs;
use muxd_lightning::invoice::{
    DEFAULT_MIN_FINAL_CLTV, EXPIRY_S_MAX, FEE_REMEDY, MIN_FINAL_CLTV_RANGE, PAYABLE_BLOCKS_MAX,
    blocks_needed, dear_hop,
};
use muxd_lightning::keys::{ClusterSeed, SeedError};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

/// Most hints in an invoice: more do not fit a QR code that phones can still read.
const HINTS_MAX: usize = 10;

/// Below, there would be no time to close the stores.
const GRACE_SECS: std::ops::RangeInclusive<u64> = 5..=3_600;

/// More than any network needs; beyond, nobody would call it a fail-over.
const ELECTION_MS_MAX: u64 = 60_000;

/// Below, LND is told "gone" and "here again" faster than it takes streams; above, its HTLCs wait for nothing.
const DEGRADED_AFTER_MS: std::ops::RangeInclusive<u64> = 1_000..=600_000;

/// The maximum closes a channel when half of a default HTLC's 160 blocks are left.
const RESCUE_MARGIN_BLOCKS: std::ops::RangeInclusive<u32> = 1..=64;

/// Payers' nodes take no route whose time locks add up to more (LND's `max-cltv-expiry`).
const CLTV_BLOCKS_MAX: u32 = 2_016;

/// What to do about [`few_or_even`].
pub const FEW_OR_EVEN_REMEDY: &str = "use 3 or 5 replicas";

const FILTER_REMEDY: &str = "write as in \"info,muxd=debug,openraft=warn\"";

impl Config {
    /// Everything that is wrong, and what works but is probably not meant, each with its remedy. Looks at files, but
    /// not at what else there is on the machine.
    #[must_use]
    pub(super) fn check(&self) -> (Vec<Problem>, Vec<Problem>) {
        let mut problems = Vec::new();
        self.check_cluster(&mut problems);
        let mut files = Files::default();
        self.check_raft(&mut problems, &mut files);
        problems.append(&mut files.problems);
        self.check_timing(&mut problems);
        self.check_links(&mut problems);
        self.check_invoices(&mut problems);
        self.check_telemetry(&mut problems);
        self.check_front_nodes(&mut problems, &mut files);
        self.check_outside(&mut problems, &mut files);
        if !GRACE_SECS.contains(&self.shutdown.grace_secs) {
            let wrong = format!("{} seconds are out of range", self.shutdown.grace_secs);
            let remedy = "use 5 to 3600, less than your supervisor waits before it kills";
            problems.push(Problem::new("shutdown.grace_secs", wrong, remedy));
        }
        for (place, origin) in self.api.rest_cors.iter().enumerate().filter(|(_, origin)| !is_origin(origin))
        {
            let wrong = format!("{origin:?} is no origin");
            let remedy = "write it as browsers send it, as in \"https://shop.example\", or \"*\" for all";
            problems.push(Problem::new(format!("api.rest_cors[{place}]"), wrong, remedy));
        }
        files.key_pair(("api.tls_cert", &self.api.tls_cert), ("api.tls_key", &self.api.tls_key));
        problems.append(&mut files.problems);
        let mut warnings = self.warnings();
        self.doubt_outside(&mut warnings);
        warnings.append(&mut files.warnings);
        let runs = self.raft.data_dir.exists();
        let (taken, problems) = problems.into_iter().partition(|problem| runs && problem.was_taken);
        warnings.extend::<Vec<_>>(taken);
        (problems, warnings)
    }

    fn warnings(&self) -> Vec<Problem> {
        let mut warnings = Vec::new();
        let members = self.cluster.initial_members.len();
        if let Some(wrong) = few_or_even(members) {
            warnings.push(Problem::new("cluster.initial_members", wrong, FEW_OR_EVEN_REMEDY));
        }
        for (id, address) in &self.cluster.initial_members {
            let doubt = Address::parse(address, None).ok().and_then(|address| address.doubt());
            if let Some((wrong, remedy)) = doubt {
                warnings.push(Problem::new(format!("cluster.initial_members.{id}"), wrong, remedy));
            }
        }
        if self.api.auth == super::ApiAuth::None && !self.api.listen.ip().is_loopback() {
            let wrong = "\"none\": whoever reaches api.listen controls the cluster";
            warnings.push(Problem::new("api.auth", wrong, "use \"macaroon\", or listen on loopback"));
        }
        if !self.links.rescue {
            let wrong = "false: hold invoices are unprotected; a peer that stays offline or stops signing gets a settled HTLC back";
            let remedy = "set it to true, or force-close the channel yourself when the alarm fires";
            warnings.push(Problem::new("links.rescue", wrong, remedy));
        }
        let margin = self.links.rescue_margin_blocks;
        if (*RESCUE_MARGIN_BLOCKS.start()..RESCUE_MARGIN_MIN).contains(&margin) {
            let wrong = format!(
                "{margin} is raised to {RESCUE_MARGIN_MIN}: LND could fail the HTLC before its channel is closed"
            );
            let remedy = format!("remove the line, or use {RESCUE_MARGIN_MIN} or more");
            warnings.push(Problem::new("links.rescue_margin_blocks", wrong, remedy));
        }
        if self.lnmux.return_preimage {
            let wrong = "whoever sees an AddInvoice answer can take payments on the way";
            let remedy = "set it to false if no application needs it";
            warnings.push(Problem::new("lnmux.return_preimage", wrong, remedy));
        }
        if let Some(wrong) = logs::doubt_of_filter(&self.log.filter) {
            warnings.push(Problem::new("log.filter", wrong, FILTER_REMEDY));
        }
        if let Some(wrong) = logs::filter_of_environment().as_deref().and_then(logs::doubt_of_filter) {
            let wrong = format!("environment variable RUST_LOG wins over it, and {wrong}");
            warnings.push(Problem::new("log.filter", wrong, FILTER_REMEDY));
        }
        for (at, node) in self.front_nodes.iter().enumerate() {
            self.doubt_front_node(&format!("front_nodes[{at}]"), node, &mut warnings);
        }
        warnings
    }

    fn doubt_front_node(&self, key: &str, node: &FrontNode, warnings: &mut Vec<Problem>) {
        for (at, endpoint) in node.endpoints.iter().enumerate() {
            let address = Address::parse(&endpoint.address, None).ok();
            if let Some((wrong, remedy)) = address.and_then(|address| address.doubt_as_lnd()) {
                warnings.push(Problem::new(format!("{key}.endpoints[{at}].address"), wrong, remedy));
            }
        }
        for (name, base, ppm) in [("fee_base_msat", node.fee_base_msat, 0), ("fee_ppm", 0, node.fee_ppm)] {
            if let Some(wrong) = dear_hop(base, ppm, Msat(0)) {
                warnings.push(Problem::new(format!("{key}.{name}"), wrong, FEE_REMEDY));
            }
        }
        let blocks = u32::from(node.cltv_delta) + u32::from(self.invoices.min_final_cltv);
        if blocks > PAYABLE_BLOCKS_MAX {
            let wrong = format!(
                "{blocks} blocks together with invoices.min_final_cltv: wallets that are built with LDK find no route"
            );
            let remedy = format!("use {PAYABLE_BLOCKS_MAX} at most together; 80 is the default of each");
            warnings.push(Problem::new(format!("{key}.cltv_delta"), wrong, remedy));
        }
    }

    fn check_telemetry(&self, problems: &mut Vec<Problem>) {
        if let Err(why) = logs::check_filter(&self.log.filter) {
            let wrong = format!("{:?} is no filter: {why}", self.log.filter);
            problems.push(Problem::new("log.filter", wrong, FILTER_REMEDY));
        }
        if let Some(filter) = logs::filter_of_environment()
            && let Err(why) = logs::check_filter(&filter)
        {
            let wrong =
                format!("environment variable RUST_LOG wins over it, and {filter:?} is no filter: {why}");
            problems.push(Problem::new("log.filter", wrong, FILTER_REMEDY));
        }
        let otlp = &self.telemetry.otlp;
        let address = otlp.endpoint.strip_prefix("http://").map(|rest| Address::parse(rest, None));
        if !otlp.endpoint.is_empty() && !matches!(address, Some(Ok(_))) {
            let remedy = "use http://host:4317 of a collector nearby; it may go on over TLS";
            let wrong = format!("{:?} is no address of a collector's gRPC", mask::text(&otlp.endpoint));
            problems.push(Problem::new("telemetry.otlp.endpoint", wrong, remedy));
        }
        if !(0.0..=1.0).contains(&otlp.sample_ratio) {
            let wrong = format!("{} is no share", otlp.sample_ratio);
            problems.push(Problem::new("telemetry.otlp.sample_ratio", wrong, "use 0.0 to 1.0"));
        }
    }

    fn check_cluster(&self, problems: &mut Vec<Problem>) {
        let cluster = &self.cluster;
        if let Err(wrong) = cluster_name(&cluster.name) {
            let (wrong, remedy) = wrong.rsplit_once(": ").unwrap_or((&wrong, ""));
            problems.push(Problem::new("cluster.name", wrong, remedy));
        }
        if cluster.initial_members.is_empty() {
            let remedy = "name every first replica: initial_members = { 1 = \"host:port\", ... }";
            problems.push(Problem::new("cluster.initial_members", "it is empty", remedy));
        } else if !cluster.join && !cluster.initial_members.contains_key(&cluster.replica_id) {
            let remedy = "add it, or set cluster.join = true for a replica that joins a running cluster";
            let wrong = format!("replica {} is not among them", cluster.replica_id);
            problems.push(Problem::new("cluster.initial_members", wrong, remedy));
        } else if cluster.join && cluster.initial_members.contains_key(&cluster.replica_id) {
            let remedy = "set it to false on a first member; take a replica that is added to a running cluster out of \
                          cluster.initial_members";
            let wrong = format!("replica {} is one of the first members itself", cluster.replica_id);
            problems.push(Problem::new("cluster.join", wrong, remedy));
        }
        for (id, address) in &cluster.initial_members {
            host_port(problems, &format!("cluster.initial_members.{id}"), address);
        }
        let mut addresses = BTreeMap::new();
        for (id, address) in &cluster.initial_members {
            if let Some(other) = addresses.insert(address, id) {
                let remedy = "give every replica its own host:port";
                let wrong = format!("replicas {other} and {id} have the same address {address}");
                problems.push(Problem::new("cluster.initial_members", wrong, remedy));
            }
        }
        seed_file(problems, &cluster.seed_file);
        if let Err(wrong) = founding(cluster.founding_order.as_deref(), &cluster.seed_file) {
            let remedy = "put back the file that `muxd init` wrote";
            problems.push(Problem::new("cluster.founding_order", wrong, remedy));
        }
    }

    fn check_raft(&self, problems: &mut Vec<Problem>, files: &mut Files) {
        let raft = &self.raft;
        if is_in_tilde(&raft.data_dir) {
            let wrong = format!("{} would be made, with a directory named ~", mask::path(&raft.data_dir));
            problems.push(Problem::new_one("raft.data_dir", wrong, TILDE_REMEDY));
        }
        let ca = files.certificates("raft.tls_ca", &raft.tls_ca);
        let own = files.key_pair(("raft.tls_cert", &raft.tls_cert), ("raft.tls_key", &raft.tls_key));
        if let (Some(ca), Some(own)) = (ca, own) {
            problems.extend(wrong_issuer(&ca, &own, self.cluster.replica_id));
        }
    }

    fn check_timing(&self, problems: &mut Vec<Problem>) {
        let raft = &self.raft;
        if raft.heartbeat_ms < 10 || raft.heartbeat_ms.saturating_mul(3) > raft.election_min_ms {
            let remedy = "let at least three heartbeats (of 10 ms or more) fit into raft.election_min_ms";
            let wrong = format!(
                "{} ms does not go with an election timeout of {} ms",
                raft.heartbeat_ms, raft.election_min_ms
            );
            problems.push(Problem::new("raft.heartbeat_ms", wrong, remedy));
        }
        if raft.election_min_ms >= raft.election_max_ms {
            let remedy = "make it greater than raft.election_min_ms, best twice as great";
            let wrong = format!("{} ms leaves no room for chance", raft.election_max_ms);
            problems.push(Problem::new("raft.election_max_ms", wrong, remedy));
        }
        if raft.election_max_ms > ELECTION_MS_MAX {
            let wrong = format!("without a leader for {} ms", raft.election_max_ms);
            let remedy = format!("use {ELECTION_MS_MAX} at most; ten times the round trip is enough");
            problems.push(Problem::new("raft.election_max_ms", wrong, remedy));
        }
    }

    fn check_links(&self, problems: &mut Vec<Problem>) {
        let (links, raft) = (&self.links, &self.raft);
        let least = raft.election_max_ms.saturating_mul(2);
        if links.quorum_lost_after_ms < least {
            let wrong = format!("{} ms: every election would cost the streams", links.quorum_lost_after_ms);
            let remedy = format!("use {least} (twice raft.election_max_ms) or more; 3000 is the default");
            problems.push(Problem::new("links.quorum_lost_after_ms", wrong, remedy));
        } else if links.quorum_lost_after_ms > *DEGRADED_AFTER_MS.end() {
            let wrong = format!(
                "{} ms: so long a replica without a quorum would keep its streams from the others",
                links.quorum_lost_after_ms
            );
            let remedy = format!("use {} at most; 3000 is the default", DEGRADED_AFTER_MS.end());
            problems.push(Problem::new("links.quorum_lost_after_ms", wrong, remedy));
        }
        let (least, most) = (DEGRADED_AFTER_MS.start(), DEGRADED_AFTER_MS.end());
        if !DEGRADED_AFTER_MS.contains(&links.degraded_after_ms) {
            let wrong = format!("{} ms are out of range", links.degraded_after_ms);
            let remedy = format!("use {least} to {most}; 10000 is the default");
            problems.push(Problem::new("links.degraded_after_ms", wrong, remedy));
        }
        if !RESCUE_MARGIN_BLOCKS.contains(&links.rescue_margin_blocks) {
            let (least, most) = (RESCUE_MARGIN_MIN, RESCUE_MARGIN_BLOCKS.end());
            let wrong = format!("{} blocks are out of range", links.rescue_margin_blocks);
            let remedy = format!("use {least} to {most}; {least} is the default");
            problems.push(Problem::new("links.rescue_margin_blocks", wrong, remedy));
        }
    }

    fn check_invoices(&self, problems: &mut Vec<Problem>) {
        let invoices = &self.invoices;
        if invoices.expiry_secs == 0 || invoices.expiry_secs > EXPIRY_S_MAX {
            let remedy = format!("use 1 to {EXPIRY_S_MAX} seconds");
            let wrong = format!("{} is out of range", invoices.expiry_secs);
            problems.push(Problem::new("invoices.expiry_secs", wrong, remedy));
        }
        if invoices.hints == 0 || invoices.hints > HINTS_MAX {
            let wrong = format!("{} is out of range", invoices.hints);
            problems.push(Problem::new(
                "invoices.hints",
                wrong,
                format!("use 1 to {HINTS_MAX}; 3 or 4 is best"),
            ));
        }
        if !MIN_FINAL_CLTV_RANGE.contains(&invoices.min_final_cltv) {
            let wrong = format!("{} blocks are out of range", invoices.min_final_cltv);
            let (least, most) = (MIN_FINAL_CLTV_RANGE.start(), MIN_FINAL_CLTV_RANGE.end());
            let remedy = format!("use {least} to {most}; {DEFAULT_MIN_FINAL_CLTV} is the default");
            problems.push(Problem::new("invoices.min_final_cltv", wrong, remedy));
        }
    }

    fn check_front_nodes(&self, problems: &mut Vec<Problem>, files: &mut Files) {
        let mut pubkeys = BTreeMap::new();
        let mut aliases = BTreeMap::new();
        let mut addresses = BTreeMap::new();
        for (at, node) in self.front_nodes.iter().enumerate() {
            let key = format!("front_nodes[{at}]");
            if secp256k1::PublicKey::from_slice(&node.pubkey.0).is_err() {
                let remedy = "copy identity_pubkey from `lncli getinfo`";
                let wrong = "it is no public key (no point of the curve)";
                problems.push(Problem::new(format!("{key}.pubkey"), wrong, remedy));
            }
            if let Some(first) = pubkeys.insert(node.pubkey, at) {
                let remedy = "merge the two; one node may have several endpoints";
                let wrong = format!("this node is there twice: it is front_nodes[{first}], too");
                problems.push(Problem::new(format!("{key}.pubkey"), wrong, remedy));
            }
            for (number, endpoint) in node.endpoints.iter().enumerate() {
                let first = *addresses.entry(&endpoint.address).or_insert(at);
                if first != at {
                    let key = format!("{key}.endpoints[{number}].address");
                    let wrong = format!("{} is the address of front_nodes[{first}], too", endpoint.address);
                    let remedy = "one LND is behind an address: give each node its own";
                    problems.push(Problem::new_one(key, wrong, remedy));
                }
            }
            let remedy = format!("give every node its own name of at most {ALIAS_LEN_MAX} bytes");
            let key_of_alias = format!("{key}.alias");
            if let Some(first) = aliases.insert(node.alias.clone(), at) {
                let wrong = format!("{:?} is the alias of front_nodes[{first}], too", node.alias);
                problems.push(Problem::new(key_of_alias, wrong, remedy));
            } else if let Some(wrong) = wrong_alias(&node.alias) {
                let was_taken = (1..=ALIAS_LEN_MAX).contains(&node.alias.len());
                problems.push(Problem { was_taken, ..Problem::new(key_of_alias, wrong, remedy) });
            }
            self.check_front_node(&key, node, problems);
            self.check_front_node_files(&key, node, files);
            problems.append(&mut files.problems);
        }
    }

    fn check_front_node_files(&self, key: &str, node: &FrontNode, files: &mut Files) {
        for (at, endpoint) in node.endpoints.iter().enumerate() {
            let key = format!("{key}.endpoints[{at}].tls_cert");
            let certificates = files.certificates(&key, &endpoint.tls_cert);
            files.warn_of_end(&key, &certificates.unwrap_or_default());
        }
        files.macaroon(&format!("{key}.macaroon"), &node.macaroon);
    }

    fn check_front_node(&self, key: &str, node: &FrontNode, problems: &mut Vec<Problem>) {
        // Below this the payer's HTLC would be refused on arrival for having too few blocks left.
        let given = u32::from(node.cltv_delta) + u32::from(self.invoices.min_final_cltv);
        if given < blocks_needed(Settings::default().margin_blocks) {
            let remedy = "raise it; 80 is the default";
            let wrong = format!("{} blocks are too few with invoices.min_final_cltv", node.cltv_delta);
            problems.push(Problem::new(format!("{key}.cltv_delta"), wrong, remedy));
        }
        if given > CLTV_BLOCKS_MAX {
            let wrong = format!("{} blocks: no payer's node takes so long a time lock", node.cltv_delta);
            let remedy = format!(
                "use at most {CLTV_BLOCKS_MAX} together with invoices.min_final_cltv; 80 is the default"
            );
            problems.push(Problem::new(format!("{key}.cltv_delta"), wrong, remedy));
        }
        if node.endpoints.is_empty() {
            let remedy = "add [[front_nodes.endpoints]] with address and tls_cert";
            problems.push(Problem::new(format!("{key}.endpoints"), "there is none", remedy));
        }
        for (at, endpoint) in node.endpoints.iter().enumerate() {
            host_port(problems, &format!("{key}.endpoints[{at}].address"), &endpoint.address);
        }
    }
}

/// What is wrong with so many voters.
pub fn few_or_even(members: usize) -> Option<String> {
    match members {
        0 => None,
        1 => Some("a single replica survives no failure: when it is down, nothing is decided".into()),
        even if even.is_multiple_of(2) => Some(format!(
            "an even number of voters: {even} replicas survive no more failures than {}",
            even.saturating_sub(1)
        )),
        _ => None,
    }
}

fn host_port(problems: &mut Vec<Problem>, key: &str, address: &str) {
    if let Err(NoAddress { wrong, remedy, was_taken }) = Address::parse(address, None) {
        problems.push(Problem { was_taken, ..Problem::new(key, mask::text(&wrong), remedy) });
    }
}

fn seed_file(problems: &mut Vec<Problem>, path: &Path) {
    if let Err(error) = ClusterSeed::load(path) {
        // Not a word of a new seed: it would be another node, without the money of this one.
        let remedy = match &error {
            SeedError::Io { source, .. } if source.kind() == ErrorKind::NotFound => {
                "put your copy of the cluster's seed there, or correct the path"
            }
            SeedError::Directory(_) => "put your copy of the cluster's seed there",
            SeedError::Io { .. } => "make it readable for this user (Kubernetes: `fsGroup` of the pod)",
            SeedError::Mode { .. } => "let nobody else read it, as told",
            SeedError::Format(_) => {
                "put back your copy of the cluster's seed: the file was damaged, or is another one"
            }
        };
        problems.push(Problem::new("cluster.seed_file", error.to_string(), remedy));
    }
}

/// Scheme, host and perhaps a port: browsers send no path, and no capitals.
fn is_origin(text: &str) -> bool {
    let host = text.split_once("://").map(|(_, host)| host);
    text == "*"
        || host.is_some_and(|host| !host.is_empty() && !host.contains('/')) && text.to_lowercase() == text
}
