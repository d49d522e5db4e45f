//! Renders a cluster's files as the Kubernetes Secret that the chart in `deploy/helm/mux` mounts.

use super::{InitError, RecoveryFile, RestoredChanges, file_error};
use crate::founding_order::FILE as ORDER_FILE;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use muxd_lightning::keys::ClusterSeed;
use muxd_replica::credentials::KEY_FILE;
use std::collections::BTreeMap;
use std::path::Path;
use zeroize::Zeroizing;

/// The name and namespace of the Secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretName {
    /// The Secret's name, as set in the chart value `cluster.existingSecret`.
    pub name: String,
    /// The Secret's namespace. `None` uses the namespace of the kubectl context.
    pub namespace: Option<String>,
}

/// Returns the Secret manifest for a directory that [`write_cluster`](super::write_cluster) wrote, including replicas
/// added and certificates renewed since.
///
/// # Errors
/// [`InitError`] if a file is missing or cannot be read.
pub fn secret_of(dir: &Path, name: &SecretName) -> Result<Zeroizing<String>, InitError> {
    let mut files = FileContentsByPath::new();
    let mut take = |name: String| -> Result<(), InitError> {
        let path = dir.join(&name);
        files.insert(name, std::fs::read(&path).map(Zeroizing::new).map_err(file_error(&path))?);
        Ok(())
    };
    for name in ["seed", "admin.macaroon", "ca.pem", "replica-1/api.pem", "replica-1/api.key"] {
        take(name.to_owned())?;
    }
    // Clusters created by older versions have no bootstrap marker, and only a rotation creates credential keys.
    for name in [ORDER_FILE, KEY_FILE].into_iter().filter(|name| dir.join(name).exists()) {
        take(name.to_owned())?;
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

/// Returns the Secret manifest for the cluster in a recovery file, with a bootstrap marker that has expired.
///
/// # Errors
/// [`InitError`] if the file is damaged.
pub fn secret_of_recovery_file(
    file: &RecoveryFile,
    name: &SecretName,
) -> Result<Zeroizing<String>, InitError> {
    let files = file.contents(&RestoredChanges::default(), &mut Vec::new())?;
    manifest(files.into_iter().map(|file| (file.name, file.content)).collect(), name)
}

/// File contents, keyed by path relative to the cluster directory.
type FileContentsByPath = BTreeMap<String, Zeroizing<Vec<u8>>>;

fn manifest(files: FileContentsByPath, name: &SecretName) -> Result<Zeroizing<String>, InitError> {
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

/// Returns a file's key in the Secret, or `None` if pods do not need the file. All pods mount the same Secret, so it
/// must not contain `ca.key`.
fn key(file: &str) -> Option<String> {
    match file.split_once('/') {
        None => ["seed", "admin.macaroon", "ca.pem", ORDER_FILE, KEY_FILE]
            .contains(&file)
            .then(|| file.to_owned()),
        Some(("replica-1", api @ ("api.pem" | "api.key"))) => Some(api.to_owned()),
        Some((replica, "raft.pem")) => Some(format!("{replica}.pem")),
        Some((replica, "raft.key")) => Some(format!("{replica}.key")),
        Some(_) => None,
    }
}
