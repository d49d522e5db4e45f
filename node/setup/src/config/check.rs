//! Validation of a configuration before the replica starts.

use super::names::{InvalidName, cluster_name};
use super::sections::{Config, FrontNode};
use crate::certificates::TlsFiles;
use crate::founding_order::founding;
use mux_raft::machine::model::Settings;
use mux_raft::types::Msat;
use muxd_common::config::Problem;
use muxd_common::config::{ALIAS_LEN_MAX, wrong_alias};
use muxd_common::config::{FileChecker, TILDE_REMEDY, is_in_tilde, wrong_issuer};
use muxd_common::input::address::{Address, AddressError};
use muxd_common::input::mask;
use muxd_common::logs;
use muxd_front_node::deltas::RESCUE_MARGIN_MIN;
use muxd_lightning::invoice::{
    DEFAULT_MIN_FINAL_CLTV, EXPIRY_S_MAX, FEE_REMEDY, MIN_FINAL_CLTV_RANGE, PAYABLE_BLOCKS_MAX,
    blocks_needed, excessive_fee_warning,
};
use muxd_lightning::keys::{ClusterSeed, SeedError};
use muxd_replica::config::Security;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

/// Maximum number of route hints per invoice. More do not fit into a QR code that phones can scan.
const HINTS_MAX: usize = 10;

/// Allowed shutdown grace periods, in seconds. A shorter one leaves no time to close the stores.
const GRACE_SECS: std::ops::RangeInclusive<u64> = 5..=3_600;

/// Maximum election timeout, in milliseconds. No network needs more, and failover would be too slow to be useful.
const ELECTION_MS_MAX: u64 = 60_000;

/// Allowed values of `links.degraded_after_ms`. With a lower value, a replica would drop and reopen the interceptor
/// stream faster than LND accepts streams. With a higher one, HTLCs would wait needlessly.
const DEGRADED_AFTER_MS: std::ops::RangeInclusive<u64> = 1_000..=600_000;

/// Allowed values of `links.rescue_margin_blocks`. At the maximum, the protective force-close happens 80 blocks before
/// the HTLC expires, which is half of the default total CLTV delta of 160 blocks.
const RESCUE_MARGIN_BLOCKS: std::ops::RangeInclusive<u32> = 1..=64;

/// Maximum total time lock that payers accept for a route, in blocks (LND's `max-cltv-expiry`).
const CLTV_BLOCKS_MAX: u32 = 2_016;

/// The suggested fix for a [`few_or_even`] warning.
pub const FEW_OR_EVEN_REMEDY: &str = "use 3 or 5 replicas";

const FILTER_REMEDY: &str = "write a filter such as \"info,muxd=debug,openraft=warn\"";

impl Config {
    /// Returns the errors and the warnings, each with a suggested fix. Reads the referenced files, but does not check
    /// ports or the data directory (see `check_machine`).
    #[must_use]
    pub(super) fn check(&self, security: &Security) -> (Vec<Problem>, Vec<Problem>) {
        let mut problems = Vec::new();
        self.check_cluster(security, &mut problems);
        let mut files = FileChecker::default();
        let tls = self.certificate_store().in_use();
        self.check_raft(&tls, &mut problems, &mut files);
        problems.append(&mut files.problems);
        self.check_timing(&mut problems);
        self.check_links(&mut problems);
        self.check_invoices(&mut problems);
        self.check_telemetry(&mut problems);
        self.check_front_nodes(security, &mut problems, &mut files);
        self.check_external(&mut problems, &mut files);
        if !GRACE_SECS.contains(&self.shutdown.grace_secs) {
            let wrong = format!("{} seconds is out of range", self.shutdown.grace_secs);
            let remedy = "use 5 to 3600, and less than the time your process supervisor waits before SIGKILL";
            problems.push(Problem::new("shutdown.grace_secs", wrong, remedy));
        }
        for (place, origin) in self.api.rest_cors.iter().enumerate().filter(|(_, origin)| !is_origin(origin))
        {
            let wrong = format!("{origin:?} is not a valid origin");
            let remedy = "write it as browsers send it, as in \"https://shop.example\", or \"*\" for all";
            problems.push(Problem::new(format!("api.rest_cors[{place}]"), wrong, remedy));
        }
        self.check_security(security, &mut files);
        files.key_pair(("api.tls_cert", &tls.api_cert), ("api.tls_key", &tls.api_key));
        problems.append(&mut files.problems);
        let mut warnings = self.warnings();
        self.warn_external(&mut warnings);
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
            let wrong =
                "authentication is disabled: any client that can reach api.listen controls the cluster";
            warnings.push(Problem::new("api.auth", wrong, "use \"macaroon\", or listen on loopback"));
        }
        if !self.links.rescue {
            let wrong = "the protective force-close is disabled, so hold invoices are unprotected: a peer that stays offline or stops signing can reclaim a settled HTLC";
            let remedy = "set it to true, or force-close the channel yourself when the alarm fires";
            warnings.push(Problem::new("links.rescue", wrong, remedy));
        }
        // `muxd init` has written such values, so they are also in recovery files.
        if let Some(margin @ 1..=RESCUE_MARGIN_MIN) = self.links.rescue_margin_blocks {
            let wrong = format!("{margin} is ignored: LND could fail the HTLC before its channel is closed");
            let remedy = format!("remove the line, or use more than {RESCUE_MARGIN_MIN}");
            warnings.push(Problem::new("links.rescue_margin_blocks", wrong, remedy));
        }
        if self.lnmux.return_preimage {
            let wrong = "anyone who sees an AddInvoice response learns the preimage and can steal the payment along its route";
            let remedy = "set it to false if no application needs it";
            warnings.push(Problem::new("lnmux.return_preimage", wrong, remedy));
        }
        if let Some(wrong) = logs::filter_warning(&self.log.filter) {
            warnings.push(Problem::new("log.filter", wrong, FILTER_REMEDY));
        }
        if let Some(wrong) = logs::filter_of_environment().as_deref().and_then(logs::filter_warning) {
            let wrong = format!("environment variable RUST_LOG overrides this key, and {wrong}");
            warnings.push(Problem::new("log.filter", wrong, FILTER_REMEDY));
        }
        for (at, node) in self.front_nodes.iter().enumerate() {
            self.warn_front_node(&format!("front_nodes[{at}]"), node, &mut warnings);
        }
        warnings
    }

    fn warn_front_node(&self, key: &str, node: &FrontNode, warnings: &mut Vec<Problem>) {
        for (at, endpoint) in node.endpoints.iter().enumerate() {
            let address = Address::parse(&endpoint.address, None).ok();
            if let Some((wrong, remedy)) = address.and_then(|address| address.doubt_as_lnd()) {
                warnings.push(Problem::new(format!("{key}.endpoints[{at}].address"), wrong, remedy));
            }
        }
        for (name, base, ppm) in [("fee_base_msat", node.fee_base_msat, 0), ("fee_ppm", 0, node.fee_ppm)] {
            if let Some(wrong) = excessive_fee_warning(base, ppm, Msat(0)) {
                warnings.push(Problem::new(format!("{key}.{name}"), wrong, FEE_REMEDY));
            }
        }
        let blocks = u32::from(node.cltv_delta) + u32::from(self.invoices.min_final_cltv);
        if blocks > PAYABLE_BLOCKS_MAX {
            let wrong = format!(
                "cltv_delta plus invoices.min_final_cltv is {blocks} blocks: LDK-based wallets will not find a route"
            );
            let remedy = format!("use at most {PAYABLE_BLOCKS_MAX} for the sum; each defaults to 80");
            warnings.push(Problem::new(format!("{key}.cltv_delta"), wrong, remedy));
        }
    }

    fn check_telemetry(&self, problems: &mut Vec<Problem>) {
        if let Err(why) = logs::check_filter(&self.log.filter) {
            let wrong = format!("{:?} is not a valid filter: {why:#}", self.log.filter);
            problems.push(Problem::new("log.filter", wrong, FILTER_REMEDY));
        }
        if let Some(filter) = logs::filter_of_environment()
            && let Err(why) = logs::check_filter(&filter)
        {
            let wrong = format!(
                "environment variable RUST_LOG overrides this key, and {filter:?} is not a valid filter: {why:#}"
            );
            problems.push(Problem::new("log.filter", wrong, FILTER_REMEDY));
        }
        let otlp = &self.telemetry.otlp;
        let address = otlp.endpoint.strip_prefix("http://").map(|rest| Address::parse(rest, None));
        if !otlp.endpoint.is_empty() && !matches!(address, Some(Ok(_))) {
            let remedy = "use http://host:4317 of a local collector, which can forward the spans over TLS";
            let wrong = format!("{:?} is not a valid OTLP gRPC endpoint", mask::text(&otlp.endpoint));
            problems.push(Problem::new("telemetry.otlp.endpoint", wrong, remedy));
        }
        if !(0.0..=1.0).contains(&otlp.sample_ratio) {
            let wrong = format!("{} is not a valid ratio", otlp.sample_ratio);
            problems.push(Problem::new("telemetry.otlp.sample_ratio", wrong, "use 0.0 to 1.0"));
        }
    }

    fn check_cluster(&self, security: &Security, problems: &mut Vec<Problem>) {
        let cluster = &self.cluster;
        if let Err(InvalidName { wrong, remedy }) = cluster_name(&cluster.name) {
            problems.push(Problem::new("cluster.name", wrong, remedy));
        }
        if cluster.initial_members.is_empty() {
            let remedy = "list every initial member: initial_members = { 1 = \"host:port\", ... }";
            problems.push(Problem::new("cluster.initial_members", "no members are listed", remedy));
        } else if !cluster.join && !cluster.initial_members.contains_key(&cluster.replica_id) {
            let remedy = "add this replica, or set cluster.join = true if it joins a running cluster";
            let wrong = format!("replica {} is not one of the initial members", cluster.replica_id);
            problems.push(Problem::new("cluster.initial_members", wrong, remedy));
        } else if cluster.join && cluster.initial_members.contains_key(&cluster.replica_id) {
            let remedy = "set it to false on an initial member, or, if this replica joins a running cluster, remove it from \
                          cluster.initial_members";
            let wrong =
                format!("set to true, but replica {} is one of the initial members", cluster.replica_id);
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
        if security.seed_command.is_empty() {
            seed_file(problems, &cluster.seed_file);
        }
        if let Err(wrong) = founding(cluster.founding_order.as_deref(), &cluster.seed_file) {
            let remedy = "restore the file that `muxd init` wrote";
            problems.push(Problem::new("cluster.founding_order", format!("{wrong:#}"), remedy));
        }
    }

    fn check_raft(&self, tls: &TlsFiles, problems: &mut Vec<Problem>, files: &mut FileChecker) {
        let raft = &self.raft;
        if is_in_tilde(&raft.data_dir) {
            let wrong =
                format!("{} would create a directory that is literally named ~", mask::path(&raft.data_dir));
            problems.push(Problem::new_one("raft.data_dir", wrong, TILDE_REMEDY));
        }
        let ca = files.certificates("raft.tls_ca", &tls.raft_ca);
        let own = files.key_pair(("raft.tls_cert", &tls.raft_cert), ("raft.tls_key", &tls.raft_key));
        if let (Some(ca), Some(own)) = (ca, own) {
            problems.extend(wrong_issuer(&ca, &own, self.cluster.replica_id));
        }
        if self.cluster.replica_name.is_some() && tls.raft_cert != raft.tls_cert {
            let wrong = "the renewed certificate is only in the data directory, so this replica may be unable to rejoin after it loses its disk";
            let remedy = "replace its TLS files with those in the cluster directory, or update the Secret with `muxd kubernetes-secret`";
            files.warnings.push(Problem::new("raft.tls_cert", wrong, remedy));
        }
    }

    fn check_timing(&self, problems: &mut Vec<Problem>) {
        let raft = &self.raft;
        if raft.heartbeat_ms < 10 || raft.heartbeat_ms.saturating_mul(3) > raft.election_min_ms {
            let remedy = "use at least 10 ms, and at most a third of raft.election_min_ms";
            let wrong = format!(
                "{} ms is out of range for an election timeout of {} ms",
                raft.heartbeat_ms, raft.election_min_ms
            );
            problems.push(Problem::new("raft.heartbeat_ms", wrong, remedy));
        }
        if raft.election_min_ms >= raft.election_max_ms {
            let remedy = "make it greater than raft.election_min_ms, ideally twice as large";
            let wrong =
                format!("{} ms leaves no range for randomizing the election timeout", raft.election_max_ms);
            problems.push(Problem::new("raft.election_max_ms", wrong, remedy));
        }
        if raft.election_max_ms > ELECTION_MS_MAX {
            let wrong =
                format!("{} ms is too long for the cluster to be without a leader", raft.election_max_ms);
            let remedy = format!("use at most {ELECTION_MS_MAX}; ten times the round-trip time is enough");
            problems.push(Problem::new("raft.election_max_ms", wrong, remedy));
        }
    }

    fn check_links(&self, problems: &mut Vec<Problem>) {
        let (links, raft) = (&self.links, &self.raft);
        let least = raft.election_max_ms.saturating_mul(2);
        if links.quorum_lost_after_ms < least {
            let wrong = format!(
                "{} ms is too short: every election would close the interceptor streams",
                links.quorum_lost_after_ms
            );
            let remedy = format!("use {least} (twice raft.election_max_ms) or more; 3000 is the default");
            problems.push(Problem::new("links.quorum_lost_after_ms", wrong, remedy));
        } else if links.quorum_lost_after_ms > *DEGRADED_AFTER_MS.end() {
            let wrong = format!(
                "{} ms is too long: a replica without a quorum would block its interceptor streams for that time",
                links.quorum_lost_after_ms
            );
            let remedy = format!("use at most {}; 3000 is the default", DEGRADED_AFTER_MS.end());
            problems.push(Problem::new("links.quorum_lost_after_ms", wrong, remedy));
        }
        let (least, most) = (DEGRADED_AFTER_MS.start(), DEGRADED_AFTER_MS.end());
        if !DEGRADED_AFTER_MS.contains(&links.degraded_after_ms) {
            let wrong = format!("{} ms is out of range", links.degraded_after_ms);
            let remedy = format!("use {least} to {most}; 10000 is the default");
            problems.push(Problem::new("links.degraded_after_ms", wrong, remedy));
        }
        if let Some(margin) = links.rescue_margin_blocks.filter(|one| !RESCUE_MARGIN_BLOCKS.contains(one)) {
            let wrong = format!("{margin} blocks is out of range");
            let remedy = format!(
                "remove the line, or use {} to {}",
                RESCUE_MARGIN_MIN + 1,
                RESCUE_MARGIN_BLOCKS.end()
            );
            problems.push(Problem::new("links.rescue_margin_blocks", wrong, remedy));
        }
    }

    fn check_invoices(&self, problems: &mut Vec<Problem>) {
        let invoices = &self.invoices;
        if let Some(expiry_s) = invoices.expiry_secs.filter(|expiry_s| !(1..=EXPIRY_S_MAX).contains(expiry_s))
        {
            let remedy = format!("use 1 to {EXPIRY_S_MAX} seconds");
            let wrong = format!("{expiry_s} is out of range");
            problems.push(Problem::new("invoices.expiry_secs", wrong, remedy));
        }
        if invoices.hints == 0 || invoices.hints > HINTS_MAX {
            let wrong = format!("{} is out of range", invoices.hints);
            let remedy = format!("use 1 to {HINTS_MAX}; 3 or 4 is best");
            problems.push(Problem::new("invoices.hints", wrong, remedy));
        }
        if !MIN_FINAL_CLTV_RANGE.contains(&invoices.min_final_cltv) {
            let wrong = format!("{} blocks is out of range", invoices.min_final_cltv);
            let (least, most) = (MIN_FINAL_CLTV_RANGE.start(), MIN_FINAL_CLTV_RANGE.end());
            let remedy = format!("use {least} to {most}; {DEFAULT_MIN_FINAL_CLTV} is the default");
            problems.push(Problem::new("invoices.min_final_cltv", wrong, remedy));
        }
    }

    fn check_front_nodes(&self, security: &Security, problems: &mut Vec<Problem>, files: &mut FileChecker) {
        let mut pubkeys = BTreeMap::new();
        let mut aliases = BTreeMap::new();
        let mut addresses = BTreeMap::new();
        for (at, node) in self.front_nodes.iter().enumerate() {
            let key = format!("front_nodes[{at}]");
            if secp256k1::PublicKey::from_slice(&node.pubkey.0).is_err() {
                let remedy = "copy identity_pubkey from `lncli getinfo`";
                let wrong = "not a valid public key (not a point on the secp256k1 curve)";
                problems.push(Problem::new(format!("{key}.pubkey"), wrong, remedy));
            }
            if let Some(first) = pubkeys.insert(node.pubkey, at) {
                let remedy = "merge the two entries; one node may have several endpoints";
                let wrong = format!("duplicate node: front_nodes[{first}] has the same public key");
                problems.push(Problem::new(format!("{key}.pubkey"), wrong, remedy));
            }
            for (number, endpoint) in node.endpoints.iter().enumerate() {
                let first = *addresses.entry(&endpoint.address).or_insert(at);
                if first != at {
                    let key = format!("{key}.endpoints[{number}].address");
                    let wrong = format!("{} is also the address of front_nodes[{first}]", endpoint.address);
                    let remedy = "give each front node its own address";
                    problems.push(Problem::new_one(key, wrong, remedy));
                }
            }
            let remedy = format!("give every node a unique alias of at most {ALIAS_LEN_MAX} bytes");
            let key_of_alias = format!("{key}.alias");
            if let Some(first) = aliases.insert(node.alias.clone(), at) {
                let wrong = format!("{:?} is also the alias of front_nodes[{first}]", node.alias);
                problems.push(Problem::new(key_of_alias, wrong, remedy));
            } else if let Some(wrong) = wrong_alias(&node.alias) {
                let was_taken = (1..=ALIAS_LEN_MAX).contains(&node.alias.len());
                problems.push(Problem { was_taken, ..Problem::new(key_of_alias, wrong, remedy) });
            }
            self.check_front_node(&key, node, problems);
            self.check_front_node_files(&key, node, security, files);
            problems.append(&mut files.problems);
        }
    }

    fn check_front_node_files(
        &self,
        key: &str,
        node: &FrontNode,
        security: &Security,
        files: &mut FileChecker,
    ) {
        for (at, endpoint) in node.endpoints.iter().enumerate() {
            let key = format!("{key}.endpoints[{at}].tls_cert");
            let certificates = files.certificates(&key, &endpoint.tls_cert);
            // The Raft log may have a newer certificate, whose expiry the replica monitors.
            if !security.definition.is_initial(&node.pubkey) {
                files.warn_of_end(&key, &certificates.unwrap_or_default());
            }
        }
        files.macaroon(&format!("{key}.macaroon"), &node.macaroon);
    }

    fn check_front_node(&self, key: &str, node: &FrontNode, problems: &mut Vec<Problem>) {
        // With fewer blocks, the payer's HTLC would be rejected on arrival because it expires too soon.
        let given = u32::from(node.cltv_delta) + u32::from(self.invoices.min_final_cltv);
        if given < blocks_needed(Settings::default().margin_blocks) {
            let remedy = "raise cltv_delta; 80 is the default";
            let wrong = format!(
                "{} blocks plus invoices.min_final_cltv is too low: HTLCs would be rejected on arrival",
                node.cltv_delta
            );
            problems.push(Problem::new(format!("{key}.cltv_delta"), wrong, remedy));
        }
        if given > CLTV_BLOCKS_MAX {
            let wrong = format!("{} blocks: payers do not accept such a long time lock", node.cltv_delta);
            let remedy = format!(
                "keep cltv_delta plus invoices.min_final_cltv at or below {CLTV_BLOCKS_MAX}; 80 is the default"
            );
            problems.push(Problem::new(format!("{key}.cltv_delta"), wrong, remedy));
        }
        if node.endpoints.is_empty() {
            let remedy = "add [[front_nodes.endpoints]] with address and tls_cert";
            problems.push(Problem::new(format!("{key}.endpoints"), "the front node has no endpoint", remedy));
        }
        for (at, endpoint) in node.endpoints.iter().enumerate() {
            host_port(problems, &format!("{key}.endpoints[{at}].address"), &endpoint.address);
        }
    }
}

/// Returns a warning if the number of voters is one or even.
pub fn few_or_even(members: usize) -> Option<String> {
    match members {
        0 => None,
        1 => Some(
            "a single replica cannot tolerate a failure: while it is down, no payment is accepted".into(),
        ),
        even if even.is_multiple_of(2) => Some(format!(
            "an even number of voters: {even} replicas tolerate no more failures than {}",
            even.saturating_sub(1)
        )),
        _ => None,
    }
}

fn host_port(problems: &mut Vec<Problem>, key: &str, address: &str) {
    if let Err(AddressError { wrong, remedy, was_taken }) = Address::parse(address, None) {
        problems.push(Problem { was_taken, ..Problem::new(key, mask::text(&wrong), remedy) });
    }
}

fn seed_file(problems: &mut Vec<Problem>, path: &Path) {
    if let Err(error) = ClusterSeed::load(path) {
        // Never suggest generating a new seed: that would create a different node, which cannot settle this node's
        // invoices.
        let remedy = match &error {
            SeedError::Io { source, .. } if source.kind() == ErrorKind::NotFound => {
                "put your copy of the cluster's seed there, or correct the path"
            }
            SeedError::Directory(_) => "put your copy of the cluster's seed there",
            SeedError::Io { .. } => "make it readable by this user (Kubernetes: `fsGroup` of the pod)",
            SeedError::Mode { .. } => "restrict the file's permissions as described above",
            SeedError::Format(_) => {
                "restore your copy of the cluster's seed: this file is damaged or is the wrong file"
            }
        };
        let is_missing =
            matches!(&error, SeedError::Io { source, .. } if source.kind() == ErrorKind::NotFound);
        problems.push(Problem { is_missing, ..Problem::new("cluster.seed_file", error.to_string(), remedy) });
    }
}

/// Returns whether `text` is `*` or an origin as browsers send it: lower-case scheme, host and optional port, without a
/// path.
fn is_origin(text: &str) -> bool {
    let host = text.split_once("://").map(|(_, host)| host);
    text == "*"
        || host.is_some_and(|host| !host.is_empty() && !host.contains('/')) && text.to_lowercase() == text
}
