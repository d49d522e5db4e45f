//! The record that a cluster has been bootstrapped, kept outside the replicas' volumes.
//!
//! The bootstrap marker stays valid for a day. Within that day, two replicas that lose their volumes while the third is
//! down would bootstrap a second, empty cluster. The record ends the marker early. It is a key in a ConfigMap that the
//! pods mount, so reading it needs no API call.

use super::client::ApiClient;
use super::{FailureLog, POLL_INTERVAL};
use mux_raft::consensus::RaftStatus;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// The variable in which the chart passes the directory of the mounted ConfigMap.
const DIRECTORY: &str = "MUXD_BOOTSTRAP_RECORDS";

/// The interval between checks that the record still exists. The kubelet updates a mounted ConfigMap sooner than this.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);

/// One cluster's key in the ConfigMap.
#[derive(Clone, Debug)]
#[doc(hidden)]
pub struct BootstrapRecord {
    directory: PathBuf,
    /// The cluster id in hex, so that a cluster with another seed or name can still be bootstrapped.
    key: String,
    cluster_name: String,
}

impl BootstrapRecord {
    /// Returns the record's location, or `None` if the chart does not run this replica.
    pub fn of(cluster_id: &[u8; 32], cluster_name: &str) -> Option<Self> {
        let directory = std::env::var_os(DIRECTORY)?.into();
        Some(Self { directory, key: hex::encode(cluster_id), cluster_name: cluster_name.to_owned() })
    }

    /// Returns whether the cluster has been bootstrapped. An unreadable directory counts as yes, which is the safe answer.
    pub fn exists(&self) -> bool {
        self.directory.join(&self.key).try_exists().unwrap_or(true)
    }

    /// Writes the record as soon as the cluster has a quorum, and again if it disappears.
    pub(super) async fn keep(
        &self,
        api: &ApiClient,
        statefulset: &str,
        mut raft: watch::Receiver<RaftStatus>,
    ) {
        let config_map = format!("configmaps/{statefulset}-bootstrap");
        let patch = json!({ "data": { &self.key: self.cluster_name } });
        let mut failures = FailureLog::default();
        while raft.wait_for(|raft| raft.quorum).await.is_ok() {
            let written = if self.exists() { Ok(()) } else { api.patch("api/v1", &config_map, &patch).await };
            let is_recorded = failures.check(written, "cannot record the bootstrap").is_some();
            sleep(if is_recorded { CHECK_INTERVAL } else { POLL_INTERVAL }).await;
        }
    }
}
