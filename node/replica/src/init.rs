//! Makes a new cluster: its seed, its certificates, the clients' macaroons and a configuration per replica.
//!
//! Everything a replica needs lies in one directory, `replica-<id>`, which can be carried to its machine as
//! it is. Nothing is ever overwritten: a seed that is gone takes every outstanding invoice with it.
//! [`write_cluster`] is what `muxd init` calls; the demo and the chaos harness call it too.

mod add_replica;
mod contents;
mod files;
mod kubernetes;
mod pki;
mod plan;
mod render;

pub use add_replica::{AddReplica, AddedReplica, add_replica, next_steps_of_added};
pub use kubernetes::{SecretName, secret_of, secret_of_new_cluster};
pub use plan::{API_PORT, ClusterPlan, METRICS_PORT, ReplicaPlan};

use crate::macaroon::Standard;
use muxd_lightning::keys::SeedError;
use std::path::{Path, PathBuf};

/// Why a cluster could not be made.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// There is something already.
    #[error("{} is not empty: muxd init never overwrites; choose another --dir", .0.display())]
    NotEmpty(PathBuf),
    /// The added replica's directory is there already.
    #[error(
        "{} is not empty: a replica's files are never overwritten; give the new replica a number that was never used \
         (--id), or remove that directory if the replica in it was never started",
        .0.display()
    )]
    Taken(PathBuf),
    /// The plan cannot be carried out.
    #[error("{0}")]
    Plan(String),
    /// A file could not be written.
    #[error("{}: {error}", path.display())]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        error: std::io::Error,
    },
    /// A certificate could not be made.
    #[error("certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    /// There is no seed in the file of that name.
    #[error(transparent)]
    Seed(#[from] SeedError),
}

/// What [`write_cluster`] wrote.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterFiles {
    /// Where.
    pub dir: PathBuf,
    /// The cluster's seed; a copy is in every replica's directory.
    pub seed: PathBuf,
    /// Certificate authority of the replicas.
    pub ca_cert: PathBuf,
    /// Its key: needed to add replicas, by no running replica.
    pub ca_key: PathBuf,
    /// What clients trust (`--tls-cert`).
    pub api_cert: PathBuf,
    /// What clients send (`--macaroon`).
    pub admin_macaroon: PathBuf,
    /// What applications written for LND send, as on LND: for everything, for invoices, to read.
    pub lnd_macaroons: [PathBuf; 3],
    /// By replica.
    pub replicas: Vec<ReplicaFiles>,
}

/// One replica's share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaFiles {
    /// Its number.
    pub id: u64,
    /// All it needs.
    pub dir: PathBuf,
    /// For `muxd run --config`.
    pub config: PathBuf,
    /// Its data, made at the first start.
    pub data_dir: PathBuf,
}

/// Writes a new cluster's files.
///
/// # Errors
/// [`InitError`]. What was written before an error stays, and the next call refuses the directory.
pub fn write_cluster(plan: &ClusterPlan) -> Result<ClusterFiles, InitError> {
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
    for file in contents::contents(plan)? {
        files::write_new(dir, &file.name, &file.content, file.secrecy)?;
    }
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

/// What to do next, for people.
#[must_use]
pub fn next_steps(plan: &ClusterPlan, written: &ClusterFiles) -> String {
    let mut text = format!(
        "Cluster {:?} ({} replicas, {}) is in {}\n\n\
         1. Back up {} somewhere safe: it is the node key and every preimage.\n\
         2. Keep {} off the replicas' machines; it is only needed to add replicas.\n\
         3. Add your LND nodes ([[front_nodes]]) to each configuration, then start the replicas within a day:\n",
        plan.name,
        plan.replicas.len(),
        plan.network.name(),
        written.dir.display(),
        written.seed.display(),
        written.ca_key.display(),
    );
    for replica in &written.replicas {
        text.push_str(&format!("     muxd run --config {}\n", replica.config.display()));
    }
    let rpc = plan.replicas.first().map_or_else(String::new, ReplicaPlan::api_address);
    text.push_str(&format!(
        "4. Look at it:\n     muxcli --rpc {rpc} --tls-cert {} --macaroon {} status\n",
        written.api_cert.display(),
        written.admin_macaroon.display(),
    ));
    text
}

fn file_error(path: &Path) -> impl FnOnce(std::io::Error) -> InitError {
    let path = path.to_owned();
    move |error| InitError::File { path, error }
}

#[cfg(test)]
mod tests;
