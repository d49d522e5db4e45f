//! The lines with which replicas record in the bootstrap marker that they have run, and where.
//!
//! They are comments, so that an interrupted write leaves the marker readable. They are appended in
//! place, because the systemd unit lets the replica write to this file but not to its directory.

use super::{expired_order, founding, has_ended, marker_path};
use mux_raft::consensus::RaftStatus;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use tokio::sync::watch;

const USED_BY: &str = "# Used by replica ";

pub(super) fn is_used(marker: &str) -> bool {
    marker.contains(USED_BY)
}

/// One replica's lines in its bootstrap marker.
#[derive(Debug)]
pub struct MarkerUsage {
    path: PathBuf,
    /// The start of each line. The data directory follows as a JSON string.
    prefix: String,
    data_dir: PathBuf,
    could_bootstrap: bool,
}

impl MarkerUsage {
    /// Returns the lines of a cluster's replica. Blocks.
    pub(crate) fn new(
        (configured, seed_file): (Option<&Path>, &Path),
        cluster: &str,
        replica_id: u64,
        data_dir: &Path,
        joins: bool,
    ) -> Self {
        Self {
            path: marker_path(configured, seed_file),
            prefix: format!("{USED_BY}{replica_id} of {cluster} with the data in "),
            data_dir: data_dir.to_owned(),
            could_bootstrap: !joins
                && founding(configured, seed_file).is_ok_and(|policy| !has_ended(&policy)),
        }
    }

    /// Returns the data directory with which the replica last ran.
    pub(crate) fn last_data_dir(&self) -> Option<PathBuf> {
        let text = fs::read_to_string(&self.path).ok()?;
        text.lines().rev().find_map(|line| serde_json::from_str(line.strip_prefix(&self.prefix)?).ok())
    }

    /// Marks the marker as used as soon as the replica has an entry of a cluster's Raft log.
    pub async fn record(self, mut raft: watch::Receiver<RaftStatus>) {
        if raft.wait_for(|raft| raft.last_log_index > 0).await.is_err() {
            return;
        }
        let (path, could_bootstrap) = (self.path.display().to_string(), self.could_bootstrap);
        let written = tokio::task::spawn_blocking(move || self.append()).await;
        match written.map_err(io::Error::other).flatten() {
            Ok(()) => {}
            Err(error) if could_bootstrap => tracing::warn!(
                %error,
                path,
                "cannot mark the bootstrap marker as used, so replicas with empty disks could bootstrap a second cluster: \
                 let the replica write to this file, or put a marker whose valid_until is in the past there"
            ),
            Err(error) => {
                tracing::info!(%error, path, "cannot record the data directory in the bootstrap marker")
            }
        }
    }

    fn append(&self) -> io::Result<()> {
        let data_dir = fs::canonicalize(&self.data_dir)?;
        if self.last_data_dir().as_ref() == Some(&data_dir) {
            return Ok(());
        }
        // A line in UTF-8 would make a marker in UTF-16 unreadable.
        if !self.path.try_exists()? || fs::read(&self.path)?.contains(&0) {
            // An incomplete marker would prevent the next start.
            let temporary = self.path.with_extension(std::process::id().to_string());
            let written = append_to(&temporary, &expired_order());
            written.and_then(|()| fs::rename(&temporary, &self.path)).inspect_err(|_| {
                let _ = fs::remove_file(&temporary);
            })?;
        }
        append_to(&self.path, &format!("\n{}{}\n", self.prefix, serde_json::to_string(&data_dir)?))
    }
}

fn append_to(path: &Path, text: &str) -> io::Result<()> {
    let mut file = File::options().append(true).create(true).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}
