//! The record that a cluster has been bootstrapped, kept outside the replicas' volumes.
//!
//! The bootstrap marker stays valid for a day. Within that day, two replicas that lose their volumes while the third is
//! down would bootstrap a second, empty cluster. The record ends the marker early. It is a key in a ConfigMap that the
//! pods mount, so reading it needs no API call.
//!
//! The ConfigMap also records the feature level, which the chart's hook passes to the image that it validates.

use super::client::ApiClient;
use super::{FailureLog, POLL_INTERVAL};
use mux_raft::consensus::RaftStatus;
use serde_json::{Map, Value, json};
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// The variable in which the chart passes the directory of the mounted ConfigMap.
const DIRECTORY: &str = "MUXD_BOOTSTRAP_RECORDS";

/// The interval between checks that the record still exists. The kubelet updates a mounted ConfigMap sooner than this.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);

/// The key of the feature level.
const LEVEL_KEY: &str = "feature-level";

/// The highest feature level that is not recorded.
const UNRECORDED_LEVEL: u16 = 13;

/// One cluster's key in the ConfigMap.
#[derive(Clone, Debug)]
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

    /// Returns the keys that the mounted ConfigMap lacks at this feature level.
    fn missing(&self, level: u16) -> Map<String, Value> {
        let recorded = std::fs::read_to_string(self.directory.join(LEVEL_KEY)).ok();
        let recorded = recorded.and_then(|text| text.parse().ok()).unwrap_or(UNRECORDED_LEVEL);
        let bootstrap = (!self.exists()).then(|| (self.key.clone(), json!(self.cluster_name)));
        let level = (level > recorded).then(|| (LEVEL_KEY.to_owned(), json!(level.to_string())));
        bootstrap.into_iter().chain(level).collect()
    }

    /// Writes the record as soon as the cluster has a quorum, and again if it disappears or the feature level rises.
    pub(super) async fn keep(
        &self,
        api: &ApiClient,
        statefulset: &str,
        mut raft: watch::Receiver<RaftStatus>,
    ) {
        let config_map = format!("configmaps/{statefulset}-bootstrap");
        let mut failures = FailureLog::default();
        while let Ok(level) = raft.wait_for(|raft| raft.quorum).await.map(|raft| raft.feature_level) {
            let data = self.missing(level);
            let written = if data.is_empty() {
                Ok(())
            } else {
                api.patch("api/v1", &config_map, &json!({ "data": data })).await
            };
            let is_recorded = failures.check(written, "cannot record the bootstrap").is_some();
            let pause = if is_recorded { CHECK_INTERVAL } else { POLL_INTERVAL };
            let _ = timeout(pause, raft.wait_for(|raft| raft.feature_level > level)).await;
        }
    }
}
