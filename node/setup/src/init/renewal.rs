//! Renews the certificates of a running cluster from the directory that has its CA keys.
//!
//! A replica keeps a key for as long as its CA stays. All replicas share one API certificate, which some clients pin, so it
//! changes only on request. After a CA is replaced, a replica gets a certificate for a new key:
//!
//! * A new Raft CA is certified by the old one, so replicas can change in any order. When all have, they stop trusting
//!   the old CA and close their connections.
//! * A new API CA first goes into `api.pem`. The replicas use it when the operator says that the clients have that file.
//!
//! The directory and the replicas' reports show how far a renewal has come, so repeating it completes it.

mod directory;
mod members;

use super::key_directory::KeyDirectory;
use super::recovery_file::{RecoveryFile, configs_in};
use crate::certificates::{Certificate, PREDECESSORS_MAX};
use crate::config::Config;
use anyhow::ensure;
use directory::{ClusterDirectory, Step};
use members::Members;
use mux_proto::mux::v1::{
    EndpointClientCas, GetCertificatesRequest, GetCertificatesResponse, InstallCertificatesRequest,
};
use mux_raft::types::ReplicaId;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// How recent a replacement of the TLS keys must be to count as the first step of a rotation.
const REPLACED_DAYS_MAX: u32 = 30;

/// A connection to the API of one replica.
#[async_trait::async_trait]
pub trait CertificateConnection: Send + Sync {
    /// Calls `GetCertificates`.
    async fn get(&self, request: GetCertificatesRequest) -> anyhow::Result<GetCertificatesResponse>;

    /// Calls `InstallCertificates`.
    async fn install(&self, request: InstallCertificatesRequest) -> anyhow::Result<()>;
}

/// What a renewal does besides extending the Raft certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenewalMode {
    /// Nothing, except that it continues an unfinished replacement of the Raft CA.
    Extend,
    /// It replaces both CAs, and with them all keys.
    ReplaceKeys,
    /// It gives all replicas one certificate from the API CA, because all clients trust it now.
    ClientsUpdated,
}

/// Where a replica's API certificate comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApiIssuer {
    /// The directory's API CA. The certificate lasts as long as that CA, and needs no renewal.
    Current,
    /// An earlier API CA, or the certificate is self-signed or expires before its CA. Clients may trust nothing else.
    Former,
    /// The directory does not know the issuer, so a renewal leaves the certificate alone.
    Other,
}

/// The certificates that a replica has loaded after a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RenewedReplica {
    /// The expiry of the Raft certificate, in milliseconds since the Unix epoch.
    pub raft_expires_at_ms: u64,
    /// The expiry of the API certificate.
    pub api_expires_at_ms: u64,
    /// The API certificate needs no further step only if this is [`ApiIssuer::Current`].
    pub api_issuer: ApiIssuer,
}

/// The result of [`renew_certificates`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// Each member's certificates, or the reason why its renewal is incomplete.
    pub replicas: BTreeMap<ReplicaId, Result<RenewedReplica, String>>,
    /// What is left for the operator to do.
    pub next_steps: Vec<String>,
}

/// Returns the API addresses that the configurations in a cluster directory reveal.
#[must_use]
pub fn api_addresses(dir: &Path) -> Vec<String> {
    let address = |config: Config| {
        let listen = config.api.listen;
        if !listen.ip().is_unspecified() {
            return Some(listen.to_string());
        }
        let (host, _) = config.cluster.initial_members.get(&config.cluster.replica_id)?.rsplit_once(':')?;
        Some(format!("{host}:{}", listen.port()))
    };
    let configs = configs_in(dir).unwrap_or_default();
    let found: BTreeSet<String> =
        configs.iter().filter_map(|path| address(Config::parse(path, &[]).ok()?)).collect();
    found.into_iter().collect()
}

/// Renews the certificates of every member that the connections reach, and those in the cluster directory `dir`.
/// `hosts` are names to add to the API's certificate.
///
/// # Errors
/// The directory is unusable, no replica sends a valid report, or the mode would lock a replica or a client out.
pub async fn renew_certificates(
    dir: &Path,
    mode: RenewalMode,
    hosts: &[String],
    connections: &[Box<dyn CertificateConnection>],
) -> anyhow::Result<Renewal> {
    let mut directory = ClusterDirectory::open(dir)?;
    let mut members = Members::discover(connections, &directory).await?;
    if mode != RenewalMode::Extend || !hosts.is_empty() || directory.is_replacing() {
        members.require_agreement()?;
    }
    let mut unchecked = None;
    if mode == RenewalMode::ReplaceKeys && !directory.is_replacing() {
        let failures = members.failures();
        ensure!(
            failures.is_empty(),
            "the keys can only be replaced while every member responds, so nothing was changed: repair or remove \
             these members ({})",
            failures.join("; ")
        );
        // The next CA is no longer linked to this one.
        let oldest = directory.old_raft_ca_names().get(PREDECESSORS_MAX - 1).copied();
        if let Some(oldest) = oldest {
            let refusal = "another replacement could lock the replicas out, so nothing was changed";
            let endpoints = members.endpoints(&directory).await?;
            unchecked = check_proxies(dir, &[oldest], &endpoints).map_err(|why| why.context(refusal))?;
        }
        directory.replace_cas()?;
    }
    directory.prepare_api(mode, hosts, &members.api_certificates())?;

    let switches_api = mode == RenewalMode::ClientsUpdated;
    members.order(&directory, Step::Renew { switches_api }).await;
    let served = members.api_certificates();
    let is_settled = members.failures().is_empty() && !directory.has_issuer(&served, ApiIssuer::Former);
    directory.renew_files(switches_api || is_settled)?;
    directory.save_client_bundle(&served, is_settled)?;

    let mut next_steps = client_steps(&directory, &served, switches_api && is_settled);
    if directory.is_replacing() {
        if members.failures().is_empty() {
            members.order(&directory, Step::RetireOldCa).await;
        }
        next_steps.push(if members.failures().is_empty() {
            directory.retire_old_ca()?;
            format!(
                "The replicas now refuse the old Raft keys, and the old CA's client certificates. A proxy with \
                 lnd.client_ca or cln.client_ca accepts them until you replace that file with {} and reload the proxy.",
                dir.join("ca.pem").display()
            )
        } else {
            "The old Raft keys are still accepted: repeat the command when every member responds.".to_owned()
        });
    }
    next_steps.extend(unchecked);
    next_steps.extend(remaining_steps(&directory, &members));
    Ok(Renewal { replicas: members.results(&directory), next_steps })
}

/// Checks that all TLS keys were replaced recently, and after the previous rotation began, so that new credentials pass
/// under no key that was copied before.
///
/// # Errors
/// They were not, or that cannot be determined.
pub fn require_replaced_keys(keys: &KeyDirectory) -> anyhow::Result<()> {
    let directory = ClusterDirectory::open(&keys.path)?;
    ensure!(
        directory.has_replaced_keys_within(REPLACED_DAYS_MAX) && !directory.is_replacing(),
        "the TLS keys have not been replaced in the last {REPLACED_DAYS_MAX} days: first run `muxcli certificates renew \
         --replace-keys`"
    );
    ensure!(
        !keys.has_rotated_since_replacement(),
        "the TLS keys have not been replaced since the previous rotation: first run `muxcli certificates renew \
         --replace-keys`"
    );
    ensure!(
        !directory.trusts_former_api_key(),
        "a replica may still have the old API key: give api.pem to every client, and pass --clients-updated while every \
         member responds"
    );
    Ok(())
}

/// Checks that neither the replicas nor the proxies accept Raft keys that `dir` has replaced. Returns a warning if not all
/// proxies could be checked.
///
/// # Errors
/// One of them does.
pub async fn require_retired_raft_keys(
    dir: &Path,
    connections: &[Box<dyn CertificateConnection>],
) -> anyhow::Result<Option<String>> {
    // The operator's own CA is unknown here.
    if !dir.join("ca.key").exists() {
        return Ok(None);
    }
    let directory = ClusterDirectory::open(dir)?;
    if !directory.has_replaced_keys() {
        return Ok(None);
    }
    ensure!(
        !directory.is_replacing(),
        "the replicas still accept the old Raft keys: run `muxcli certificates renew` while every member responds"
    );
    let endpoints = match Members::discover(connections, &directory).await {
        Ok(members) => members.endpoints(&directory).await,
        Err(why) => Err(why),
    };
    match endpoints {
        Ok(endpoints) => check_proxies(dir, &directory.old_raft_ca_names(), &endpoints),
        Err(why) => {
            Ok(Some(format!("A proxy with client_ca may still accept the old Raft keys, because {why:#}.")))
        }
    }
}

/// Fails if an endpoint trusts one of `old_cas`. Returns a warning about the endpoints that no member has reached.
fn check_proxies(
    dir: &Path,
    old_cas: &[&str],
    found: &[EndpointClientCas],
) -> anyhow::Result<Option<String>> {
    let (mut outdated, mut unreached) = (BTreeSet::new(), BTreeSet::new());
    for one in found {
        if one.names.iter().any(|name| old_cas.contains(&name.as_str())) {
            outdated.insert(one.endpoint.as_str());
        } else if !found.iter().any(|other| other.is_reached && other.endpoint == one.endpoint) {
            unreached.insert(one.endpoint.as_str());
        }
    }
    let [outdated, unreached] = [outdated, unreached].map(|all| Vec::from_iter(all).join(", "));
    let remedy = format!(
        "the old CA in lnd.client_ca or cln.client_ca with {}, and reload the proxy",
        dir.join("ca.pem").display()
    );
    ensure!(outdated.is_empty(), "the proxy at {outdated} still accepts the old Raft keys: replace {remedy}");
    let warning = format!("No replica reaches {unreached}. If a proxy listens there, replace {remedy}.");
    Ok((!unreached.is_empty()).then_some(warning))
}

/// Has every member store the credential keys in `dir`, and returns why some have not.
///
/// # Errors
/// The directory is unusable, or no replica sends a valid report.
pub async fn deliver_credential_keys(
    dir: &Path,
    connections: &[Box<dyn CertificateConnection>],
) -> anyhow::Result<Vec<String>> {
    let directory = ClusterDirectory::open(dir)?;
    let mut members = Members::discover(connections, &directory).await?;
    members.require_agreement()?;
    members.order(&directory, Step::StoreCredentialKeys).await;
    Ok(members.failures())
}

/// Returns what the operator must do for the API's clients.
fn client_steps(directory: &ClusterDirectory, served: &[Certificate], has_switched: bool) -> Vec<String> {
    let (dir, bundle) = (directory.path.display(), directory.path.join("api.pem"));
    let (bundle, mut steps) = (bundle.display(), Vec::new());
    if directory.has_issuer(served, ApiIssuer::Former) {
        steps.push(format!(
            "The API keeps its old certificate and key until its clients trust the new CA. Give {bundle} to every \
             client, and then run: muxcli certificates renew --dir {dir} --clients-updated"
        ));
        let fingerprint = directory.api_ca_fingerprint();
        steps.push(if directory.has_replaced_keys() {
            format!(
                "That run creates new keys. It locks out a client that pins the certificate itself or a fingerprint, as \
                 BTCPay Server does. Right after it, give such a client api.pem again, or set certthumbprint={fingerprint}"
            )
        } else {
            format!(
                "That run locks out a client that pins a fingerprint instead of the file. In BTCPay Server, first replace \
                 certthumbprint with certfilepath, or right afterwards set certthumbprint={fingerprint}"
            )
        });
        steps.push(
            "A client that compares the whole chain, as CDK does, must keep its old file until that run, and needs api.pem \
             right after it."
                .into(),
        );
    } else if has_switched {
        if directory.has_replaced_keys() {
            steps.push(format!(
                "Give {bundle} to every client again: a client accepts the old API key until it has this version."
            ));
        }
        steps.push(
            "On Kubernetes, replace the Secret now, because the chart's Jobs take their certificate from it."
                .into(),
        );
    }
    if served
        .iter()
        .any(|leaf| directory.api_issuer(leaf) == ApiIssuer::Current && !directory.was_given(leaf))
    {
        steps.push(format!(
            "A client that pins the certificate itself and not its CA, as BTCPay Server does, needs {bundle} now. So does one \
             that compares the whole chain, as CDK does."
        ));
    }
    let mut current = served.iter().filter(|leaf| directory.api_issuer(leaf) == ApiIssuer::Current);
    if current.next().is_some_and(|first| current.any(|other| other != first)) {
        steps.push(format!(
            "The replicas present different API certificates, which a client that compares the whole chain refuses. Give \
             them one: muxcli certificates renew --dir {dir} --clients-updated"
        ));
    }
    steps
}

fn remaining_steps(directory: &ClusterDirectory, members: &Members<'_>) -> Vec<String> {
    let (dir, mut steps) = (directory.path.display(), Vec::new());
    for (id, _, report) in members.reached() {
        if directory.api_issuer(&report.api) == ApiIssuer::Other {
            steps.push(format!(
                "The API certificate and key of replica {id} are unchanged, because they are not from {dir}. Their \
                 issuer must renew them. If the certificate is self-signed, append it to api.pem and repeat the command."
            ));
        }
        if !directory.is_replacing() && directory.has_old_raft_ca(&report.message.client_ca) {
            steps.push(format!(
                "The API of replica {id} accepts the old Raft keys as client certificates. Replace the old CA in \
                 security.client_ca with the one in ca.pem, and restart the replica."
            ));
        }
    }
    if directory.has_expiring_ca() {
        steps.push("A CA expires within five years: replace it with --replace-keys.".to_owned());
    }
    steps.push(format!(
        "A replica that loses its data directory needs the new files in {dir}. On Kubernetes, replace the Secret with the \
         output of `muxd kubernetes-secret`."
    ));
    steps.extend(RecoveryFile::update_in(&directory.path));
    steps
}

#[cfg(test)]
mod tests;
