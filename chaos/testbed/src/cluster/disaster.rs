//! Loses every replica, and restores a backup as the manual describes.

use super::{Cluster, ClusterError, CommandOutput, Replica, ports, until};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

impl Cluster {
    /// Saves a backup with this file name in the cluster's directory.
    ///
    /// # Errors
    /// `muxcli` fails.
    pub async fn save_backup(&self, name: &str) -> Result<PathBuf, ClusterError> {
        let backup = self.dir().join(name);
        let saved = self.muxcli(0, &["backup", "save", &backup.to_string_lossy()]).await?;
        if saved.done() { Ok(backup) } else { Err(ClusterError::Refused(saved.err)) }
    }

    /// Saves a backup that is newer than every gap of the journals.
    ///
    /// # Errors
    /// A gap does not end in time.
    pub async fn save_covering_backup(&self, within: Duration) -> Result<PathBuf, ClusterError> {
        let saved = until("the journals cover the time since a backup", within, || async {
            let name = (0..u32::MAX)
                .map(|at| format!("covering-{at}.bak"))
                .find(|name| !self.dir().join(name).exists())?;
            let backup = self.save_backup(&name).await.ok()?;
            self.books_agree_since(&backup).await.then_some(backup)
        });
        Ok(saved.await?)
    }

    /// Returns whether `muxcli books check` finds no difference since a backup, and the journals cover that time. The
    /// paying nodes need not be readable.
    pub async fn books_agree_since(&self, backup: &Path) -> bool {
        let outline =
            std::fs::File::open(backup).ok().and_then(|file| mux_raft::backup::verify(backup, file).ok());
        let since = outline.and_then(|summary| {
            (OffsetDateTime::UNIX_EPOCH + Duration::from_millis(summary.header.log_time_ms))
                .format(&Rfc3339)
                .ok()
        });
        let Some(since) = since else { return false };
        let Ok(check) = self.muxcli(0, &["--json", "books", "check", "--from", &since]).await else {
            return false;
        };
        let report: Value = serde_json::from_str(&check.out).unwrap_or_default();
        let is_outgoing =
            |gap: &Value| gap["cause"].as_str().is_some_and(|cause| cause.starts_with("outgoing payments"));
        let has_receipts = report["gaps"].as_array().is_some_and(|gaps| gaps.iter().all(is_outgoing));
        check.done() || (report["result"] == "incomplete" && has_receipts)
    }

    /// Runs `muxd restore` with a current recovery file, with `backup` unless that is empty, and with `--dir` unless it is a dry run. If an old replica is
    /// still running, the new ones get other ports.
    ///
    /// # Errors
    /// The recovery file cannot be written.
    pub async fn restore_from_file(
        &mut self,
        backup: &Path,
        flags: &[&str],
    ) -> Result<CommandOutput, ClusterError> {
        let (file, dir) = (self.save_recovery_file().await?, self.restored_dir());
        let [file_text, dir_text, backup] =
            [file.as_path(), &dir, backup].map(|path| path.to_string_lossy().into_owned());
        let mut arguments = vec!["restore".into(), backup, "--recovery-file".into(), file_text];
        arguments.retain(|argument| !argument.is_empty());
        arguments.extend(flags.iter().map(ToString::to_string));
        if !flags.contains(&"--dry-run") {
            arguments.push(format!("--dir={dir_text}"));
        }
        if self.has_running_replica() {
            arguments.extend(
                ports::free(self.replicas.len())?.iter().map(|address| format!("--raft-address={address}")),
            );
        }
        self.muxd(&arguments).await
    }

    /// Writes the recovery file unless it exists, and returns its path. That takes seconds if a replica is paused.
    ///
    /// # Errors
    /// The command fails.
    pub async fn save_recovery_file(&self) -> Result<PathBuf, ClusterError> {
        let (file, source) = (self.dir().join("recovery.toml"), self.macaroon.with_file_name(""));
        if !file.exists() {
            let [source, file] = [&source, &file].map(|path| path.to_string_lossy());
            let saved = self.muxd(&["recovery-file", "--dir", &source, "--save-to", &file]).await?;
            if !saved.done() {
                return Err(ClusterError::Refused(saved.err));
            }
        }
        Ok(file)
    }

    /// Starts the replicas that [`Self::restore_from_file`] has created, and returns the old ones.
    ///
    /// # Errors
    /// A replica cannot be started.
    pub fn start_restored(&mut self) -> Result<Vec<Replica>, ClusterError> {
        let (moves, restored) = (self.has_running_replica(), self.restored_dir());
        let start = |old: &Replica| {
            let dir = restored.join(&old.name);
            if moves {
                let file = dir.join("muxd.toml");
                let moved = |config: String, (former, new): (&_, _)| {
                    config.replace(&format!("\"{former}\""), &format!("\"{new}\""))
                };
                let config = [old.grpc, old.metrics]
                    .iter()
                    .zip(ports::free(2)?)
                    .fold(std::fs::read_to_string(&file)?, moved);
                std::fs::write(file, config)?;
            }
            old.start_restored(&self.options.executable, dir)
        };
        let restored = self.replicas.iter().map(start).collect::<Result<_, _>>()?;
        Ok(std::mem::replace(&mut self.replicas, restored))
    }

    /// Copies every replica's data directory as a volume snapshot would, while the replicas are paused.
    ///
    /// # Errors
    /// A replica is not running, or a directory cannot be copied.
    pub fn copy_volumes(&mut self) -> Result<(), ClusterError> {
        self.replicas.iter_mut().try_for_each(|replica| replica.process.pause())?;
        self.replicas.iter().try_for_each(|one| replace_dir(&one.dir.join("data"), &one.dir.join("copy")))?;
        Ok(self.replicas.iter_mut().try_for_each(|replica| replica.process.resume())?)
    }

    /// Kills all replicas, and gives those at `positions` the data of [`Self::copy_volumes`].
    ///
    /// # Errors
    /// A process cannot be killed, or a directory cannot be copied.
    pub async fn put_back_volumes(&mut self, positions: &[usize]) -> Result<(), ClusterError> {
        self.kill_replicas().await?;
        let mut dirs = positions.iter().map(|at| &self.replicas[*at].dir);
        Ok(dirs.try_for_each(|dir| replace_dir(&dir.join("copy"), &dir.join("data")))?)
    }

    /// Kills the replicas that are running.
    ///
    /// # Errors
    /// A process cannot be killed.
    pub async fn kill_replicas(&mut self) -> Result<(), ClusterError> {
        for replica in &mut self.replicas {
            if replica.process.is_running() {
                replica.process.kill().await?;
            }
        }
        Ok(())
    }

    /// Starts all replicas, which must be down.
    ///
    /// # Errors
    /// A replica cannot be started.
    pub fn start_replicas(&mut self) -> Result<(), ClusterError> {
        (0..self.replicas.len()).try_for_each(|at| self.restart_replica(at))
    }

    /// Waits until the status of a replica has this text, and returns the status.
    ///
    /// # Errors
    /// The text does not appear in time.
    pub async fn until_status_has(
        &self,
        at: usize,
        text: &str,
        within: Duration,
    ) -> Result<String, ClusterError> {
        let look =
            || async { Some(self.muxcli(at, &["status"]).await.ok()?.out).filter(|out| out.contains(text)) };
        Ok(until(&format!("the status of replica {} has {text:?}", self.replicas[at].id), within, look)
            .await?)
    }

    /// Saves the state of one replica without asking the others.
    ///
    /// # Errors
    /// `muxcli` fails.
    pub async fn save_backup_without_quorum(&self, at: usize) -> Result<PathBuf, ClusterError> {
        let backup = self.replicas[at].dir.join("last.backup");
        let saved =
            self.muxcli(at, &["backup", "save", "--without-quorum", &backup.to_string_lossy()]).await?;
        if saved.done() { Ok(backup) } else { Err(ClusterError::Refused(saved.err)) }
    }

    /// Returns the directory for the next restore, which the current replicas do not use.
    fn restored_dir(&self) -> PathBuf {
        let first = self.dir().join("restored");
        if self.replicas[0].dir.starts_with(&first) { self.dir().join("restored-again") } else { first }
    }

    fn has_running_replica(&mut self) -> bool {
        self.replicas.iter_mut().any(|replica| replica.process.is_running())
    }

    /// Kills all replicas. The first one is left as the only initial member of a new cluster, without data.
    ///
    /// # Errors
    /// A process cannot be killed, or a file cannot be changed.
    pub async fn lose_replicas(&mut self) -> Result<(), ClusterError> {
        self.kill_replicas().await?;
        let others: Vec<_> =
            self.replicas.drain(1..).map(|other| format!("{} = \"{}\"\n", other.id, other.raft)).collect();
        let dir = &self.replicas[0].dir;
        let config =
            std::fs::read_to_string(dir.join("muxd.toml"))?.replacen("\nname = \"mux", "\nname = \"mux-b", 1);
        std::fs::write(
            dir.join("muxd.toml"),
            others.iter().fold(config, |config, other| config.replace(other, "")),
        )?;
        Ok(std::fs::remove_dir_all(dir.join("data"))?)
    }

    /// Returns the arguments of `muxd` that restore a backup after [`Self::lose_replicas`].
    #[must_use]
    pub fn restore_arguments(&self, backup: &Path, flags: &[&str]) -> Vec<String> {
        let config = self.replicas[0].dir.join("muxd.toml");
        let arguments =
            ["restore", "--new-cluster", "--config", &config.to_string_lossy(), &backup.to_string_lossy()];
        arguments.iter().chain(flags).map(ToString::to_string).collect()
    }

    /// Restores a backup after [`Self::lose_replicas`], and starts the replica. Returns the output of the restore.
    ///
    /// # Errors
    /// The restore fails, or the replica cannot be started.
    pub async fn restore(&mut self, backup: &Path, flags: &[&str]) -> Result<String, ClusterError> {
        let mut arguments = self.restore_arguments(backup, flags);
        let offset_ms = self.replicas[0].start_as.wall_offset_ms;
        if offset_ms != 0 {
            arguments.insert(0, format!("--wall-offset-ms={offset_ms}"));
        }
        let restored = self.muxd(&arguments).await?;
        if restored.code != Some(if restored.out.contains("GAP ") { 3 } else { 0 }) {
            return Err(ClusterError::Refused(format!("{restored:?}")));
        }
        self.restart_replica(0)?;
        Ok(restored.out)
    }
}

/// Replaces the directory `to` with a copy of `from`.
fn replace_dir(from: &Path, to: &Path) -> std::io::Result<()> {
    if to.exists() {
        std::fs::remove_dir_all(to)?;
    }
    let status = std::process::Command::new("cp").arg("-a").args([from, to]).status()?;
    if status.success() { Ok(()) } else { Err(std::io::Error::other(format!("cp failed: {status}"))) }
}
