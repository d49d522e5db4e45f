//! Creates the files of a new cluster: the seed, certificates, client macaroons and one configuration per replica.
//!
//! Each replica's files are in one directory, `replica-<id>`, which can be copied to its machine unchanged. No file is
//! ever overwritten, because losing the seed invalidates every outstanding invoice. `muxd init`, the demo and the chaos
//! harness call [`write_cluster`].

mod add_replica;
mod contents;
mod files;
mod join;
mod key_directory;
mod kubernetes;
mod last_known;
mod pki;
mod plan;
mod ports;
mod recovery_file;
mod render;
mod renewal;
mod replacement;
mod restored_files;

pub use add_replica::{AddReplica, AddedReplica, add_replica, next_steps_of_added};
pub use join::plan_joins;
pub use key_directory::KeyDirectory;
pub use kubernetes::{SecretName, secret_of, secret_of_recovery_file};
pub use last_known::LastKnown;
pub use plan::{API_PORT, ClusterPlan, METRICS_PORT, ReplicaPlan};
pub use ports::FixedPorts;
pub use recovery_file::{RECOVERY_FILE, RecoveryFile};
pub use renewal::{
    ApiIssuer, CertificateConnection, Renewal, RenewalMode, RenewedReplica, api_addresses,
    deliver_credential_keys, renew_certificates, require_replaced_keys, require_retired_raft_keys,
};
pub use restored_files::{RestoredChanges, RestoredFiles};

use muxd_front_node::join::JoinFile;
use muxd_lightning::keys::SeedError;
use muxd_replica::macaroon::Standard;
use std::path::{Path, PathBuf};

/// The reason why the files of a cluster or replica could not be created.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// The target directory is not empty.
    #[error("{} is not empty: muxd init never overwrites files; choose another --dir", .0.display())]
    NotEmpty(PathBuf),
    /// The directory of the replica to add is not empty.
    #[error(
        "{} is not empty: a replica's files are never overwritten; give the new replica an id that was never used \
         (--id), or remove that directory if the replica in it was never started",
        .0.display()
    )]
    Taken(PathBuf),
    /// The plan is invalid.
    #[error("{0}")]
    Plan(String),
    /// A file could not be read or written.
    #[error("{}: {error}", path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// The operating system's error.
        error: std::io::Error,
    },
    /// A certificate could not be created.
    #[error("cannot create a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    /// The seed file does not contain a valid seed.
    #[error(transparent)]
    Seed(#[from] SeedError),
}

/// The paths of the files that [`write_cluster`] wrote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterFiles {
    /// The cluster directory.
    pub dir: PathBuf,
    /// The cluster's seed. Each replica's directory has a copy.
    pub seed: PathBuf,
    /// Certificate of the CA that issues the replicas' certificates.
    pub ca_cert: PathBuf,
    /// Private key of the CA. Needed only to add replicas and to renew certificates.
    pub ca_key: PathBuf,
    /// The file that clients trust (`--tls-cert`): the API's CA, followed by its certificate.
    pub api_cert: PathBuf,
    /// The admin token, for operators (`--macaroon`).
    pub admin_macaroon: PathBuf,
    /// LND-compatible macaroons for applications: admin, invoice and read-only.
    pub lnd_macaroons: [PathBuf; 3],
    /// The files of each replica.
    pub replicas: Vec<ReplicaFiles>,
}

/// The paths of one replica's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaFiles {
    /// The replica id.
    pub id: u64,
    /// The directory with all of the replica's files.
    pub dir: PathBuf,
    /// The configuration file, for `muxd run --config`.
    pub config: PathBuf,
    /// The data directory, which is created at the first start.
    pub data_dir: PathBuf,
}

/// Writes a new cluster's files.
///
/// # Errors
/// [`InitError`]. Files written before an error remain, so the next call rejects the directory.
pub fn write_cluster(plan: &ClusterPlan) -> Result<ClusterFiles, InitError> {
    write_files(plan, &[], render::config)
}

/// Writes a new cluster's files, with a copy of each join file from [`plan_joins`] for every replica. The front nodes
/// and zones are only initial values, which commands can change.
///
/// # Errors
/// As for [`write_cluster`].
pub fn write_joined_cluster(plan: &ClusterPlan, joins: &[JoinFile]) -> Result<ClusterFiles, InitError> {
    write_files(plan, joins, render::config_with_initial_zone)
}

fn write_files(
    plan: &ClusterPlan,
    joins: &[JoinFile],
    render: render::Renderer,
) -> Result<ClusterFiles, InitError> {
    plan.check()?;
    let dir = &plan.dir;
    files::new_dir(dir)?;
    let replicas = plan.replicas.iter().map(|replica| {
        let own = dir.join(replica.dir_name());
        ReplicaFiles { id: replica.id, config: own.join("muxd.toml"), data_dir: own.join("data"), dir: own }
    });
    let replicas: Vec<ReplicaFiles> = replicas.collect();
    for replica in &replicas {
        files::new_dir(&replica.dir)?;
    }
    for file in contents::contents(plan, joins, render)? {
        files::write_new(dir, &file.name, &file.content, file.secrecy)?;
    }
    RecoveryFile::collect(Some(dir), &[])?.0.write_new(&dir.join(RECOVERY_FILE))?;
    for dir in replicas.iter().map(|replica| &replica.dir).chain([dir]) {
        files::sync_dir(dir)?;
    }
    Ok(ClusterFiles {
        dir: dir.clone(),
        seed: dir.join("seed"),
        ca_cert: dir.join("ca.pem"),
        ca_key: dir.join("ca.key"),
        api_cert: dir.join("api.pem"),
        admin_macaroon: dir.join("admin.macaroon"),
        lnd_macaroons: Standard::ALL.map(|which| dir.join(which.file_name())),
        replicas,
    })
}

/// Returns the instructions that `muxd init` prints for the operator.
#[must_use]
pub fn next_steps(plan: &ClusterPlan, written: &ClusterFiles) -> String {
    let mut text = format!(
        "Cluster {:?} ({} replicas, {}) is in {}\n\n\
         1. Store {} offline: a restore needs it, and it has the seed, from which every preimage is derived.\n\
         2. Keep {} and api-ca.key off the replicas' machines; they add replicas and renew certificates.\n\
         3. Add your LND nodes ([[front_nodes]]) to each configuration, then start the replicas within a day:\n",
        plan.name,
        plan.replicas.len(),
        plan.network.name(),
        written.dir.display(),
        written.dir.join(RECOVERY_FILE).display(),
        written.ca_key.display(),
    );
    for replica in &written.replicas {
        text.push_str(&format!("     muxd run --config {}\n", replica.config.display()));
    }
    let rpc = plan.replicas.first().map_or_else(String::new, ReplicaPlan::api_address);
    text.push_str(&format!(
        "4. Check the cluster:\n     muxcli --rpc {rpc} --tls-cert {} --macaroon {} status\n",
        written.api_cert.display(),
        written.admin_macaroon.display(),
    ));
    text.push_str(&format!(
        "5. Give your applications {} and {}. Keep admin.macaroon and lnd-admin.macaroon for operators.\n",
        written.api_cert.display(),
        written.dir.join(Standard::Invoice.file_name()).display(),
    ));
    text
}

/// Returns the instructions that `muxd init` prints for a cluster with these join files.
#[must_use]
pub fn next_steps_of_joined(plan: &ClusterPlan, written: &ClusterFiles, joins: &[JoinFile]) -> String {
    let Some(first) = written.replicas.first().filter(|_| !joins.is_empty()) else {
        return next_steps(plan, written);
    };
    let aliases: Vec<_> = joins.iter().map(|join| join.alias.as_str()).collect();
    let is_local = |replica: &ReplicaPlan| ports::Machine::of(&replica.raft_address) == ports::Machine::Local;
    let start = if plan.replicas.iter().all(is_local) {
        "Start the replicas"
    } else {
        "Copy each replica's directory to its machine, and start it there"
    };
    let mut text = format!(
        "Cluster {:?} ({} replicas, {}) is in {}\nFront nodes: {}\n\n1. {start} within a day:\n",
        plan.name,
        plan.replicas.len(),
        plan.network.name(),
        written.dir.display(),
        aliases.join(", "),
    );
    for files in &written.replicas {
        text.push_str(&format!("     muxd run --config {}\n", files.config.display()));
    }
    text.push_str("2. Check the installation, create an invoice, and open the console:\n");
    for command in ["doctor", "invoice add 2500sat", "console"] {
        text.push_str(&format!("     muxcli --config {} {command}\n", first.config.display()));
    }
    text.push_str(&format!(
        "3. Store {} offline: a restore needs it, and it has the seed, from which every preimage is derived.\n\
         4. Keep {} and api-ca.key off the replicas' machines; they add replicas and renew certificates.\n\n",
        written.dir.join(RECOVERY_FILE).display(),
        written.ca_key.display(),
    ));
    for replica in &plan.replicas {
        let ReplicaPlan { id, raft_address, metrics_listen, .. } = replica;
        let api = replica.api_address();
        text.push_str(&format!("Replica {id}: API {api}, Raft {raft_address}, metrics {metrics_listen}\n"));
    }
    text
}

fn file_error(path: &Path) -> impl FnOnce(std::io::Error) -> InitError {
    let path = path.to_owned();
    move |error| InitError::File { path, error }
}

#[cfg(test)]
mod tests;
