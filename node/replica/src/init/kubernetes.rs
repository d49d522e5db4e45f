//! A cluster's files as the Secret that the chart in `deploy/helm/mux` mounts.

use super::contents::contents;
use super::{ClusterPlan, InitError, file_error};
use crate::founding_order::FILE as ORDER_FILE;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use muxd_lightning::keys::ClusterSeed;
use std::collections::BTreeMap;
use std::path::Path;
use zeroize::Zeroizing;

/// What the Secret is called.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretName {
    /// `cluster.existingSecret` of the chart's values.
    pub name: String,
    /// `None`: that of kubectl's context.
    pub namespace: Option<String>,
}

/// Makes a new cluster and writes nothing: the text is all that there is of it, but for the authority's key, which is gone.
///
/// # Errors
/// [`InitError`]
pub fn secret_of_new_cluster(plan: &ClusterPlan, name: &SecretName) -> Result<Zeroizing<String>, InitError> {
    plan.check()?;
    let files = contents(plan)?.into_iter().map(|file| (file.name, file.content));
    manifest(files.collect(), name)
}

/// The Secret of a cluster that [`write_cluster`](super::write_cluster) wrote, with what was added or renewed since.
///
/// # Errors
/// [`InitError`]: a file is missing or cannot be read.
pub fn secret_of(dir: &Path, name: &SecretName) -> Result<Zeroizing<String>, InitError> {
    let mut files = Files::new();
    let mut take = |name: String| -> Result<(), InitError> {
        let path = dir.join(&name);
        files.insert(name, std::fs::read(&path).map(Zeroizing::new).map_err(file_error(&path))?);
        Ok(())
    };
    for name in ["seed", "admin.macaroon", "ca.pem", "replica-1/api.pem", "replica-1/api.key"] {
        take(name.to_owned())?;
    }
    // Clusters that older versions made have none.
    if dir.join(ORDER_FILE).exists() {
        take(ORDER_FILE.to_owned())?;
    }
    for entry in std::fs::read_dir(dir).map_err(file_error(dir))? {
        let entry = entry.map_err(file_error(dir))?.file_name();
        if let Some(replica) = entry.to_str().filter(|name| name.starts_with("replica-")) {
            take(format!("{replica}/raft.pem"))?;
            take(format!("{replica}/raft.key"))?;
        }
    }
    manifest(files, name)
}

/// By their names below the cluster's directory.
type Files = BTreeMap<String, Zeroizing<Vec<u8>>>;

fn manifest(files: Files, name: &SecretName) -> Result<Zeroizing<String>, InitError> {
    let mut data: BTreeMap<String, String> = BTreeMap::new();
    for (file, content) in &files {
        if let Some(key) = key(file) {
            data.insert(key, BASE64_STANDARD.encode(content.as_slice()));
        }
    }
    let seed = files.get("seed").and_then(|seed| std::str::from_utf8(seed).ok()).unwrap_or_default();
    let backup_key = seed.parse::<ClusterSeed>()?.backup_key();
    data.insert("backup.key".into(), BASE64_STANDARD.encode(backup_key.as_bytes()));
    let mut metadata = BTreeMap::from([("name", &name.name)]);
    metadata.extend(name.namespace.as_ref().map(|namespace| ("namespace", namespace)));
    let secret = serde_json::json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": metadata,
        "type": "Opaque",
        "data": data,
    });
    Ok(Zeroizing::new(format!("{secret:#}\n")))
}

/// What a file is called in the Secret, if pods need it: all of them mount the same one. `ca.key` is for no pod.
fn key(file: &str) -> Option<String> {
    match file.split_once('/') {
        None => ["seed", "admin.macaroon", "ca.pem", ORDER_FILE].contains(&file).then(|| file.to_owned()),
        Some(("replica-1", api @ ("api.pem" | "api.key"))) => Some(api.to_owned()),
        Some((replica, "raft.pem")) => Some(format!("{replica}.pem")),
        Some((replica, "raft.key")) => Some(format!("{replica}.key")),
        Some(_) => None,
    }
}
