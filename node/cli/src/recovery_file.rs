//! Writes recovery files, and provides the directory into which one is unpacked.

use anyhow::{Context as _, anyhow, bail};
use muxd_common::config::{TILDE_REMEDY, is_in_tilde};
use muxd_common::output::note;
use muxd_replica::config::Security;
use muxd_setup::config::{CheckedConfig, Config};
use muxd_setup::init::{RecoveryFile, RestoredChanges};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

/// Writes a recovery file that a restore can use, and returns it with the number of its replicas.
pub(crate) fn write_recovery_file(
    dir: Option<&Path>,
    configs: &[PathBuf],
    save_to: &Path,
) -> anyhow::Result<(RecoveryFile, usize)> {
    let (file, warnings) = RecoveryFile::collect(dir, configs).map_err(anyhow::Error::msg)?;
    warnings.iter().for_each(|warning| note(format_args!("warning: {warning}")));
    // A configuration may depend on files and variables that the recovery file lacks.
    let trial = WorkDirectory::temporary()?;
    let unpacked = file.unpack(&trial.path, &RestoredChanges::default()).map_err(anyhow::Error::msg)?;
    load_all(&unpacked.configs, &[]).context("a restore could not use this recovery file")?;
    file.write_new(save_to).map_err(anyhow::Error::msg)?;
    Ok((file, unpacked.configs.len()))
}

/// Returns each configuration with its path, and the first one's `[security]`.
pub(crate) fn load_all(
    paths: &[PathBuf],
    overrides: &[String],
) -> anyhow::Result<(Vec<(PathBuf, Config)>, Security)> {
    let (mut replicas, mut first) = (Vec::new(), None);
    for path in paths {
        let loaded = Config::examine(path, overrides).and_then(CheckedConfig::into_parts);
        let (config, security) = loaded?;
        replicas.push((path.clone(), config));
        first.get_or_insert(security);
    }
    Ok((replicas, first.context("pass --config or --recovery-file")?))
}

/// A directory that was empty, and is emptied again unless the command succeeds. It gets secrets.
pub(crate) struct WorkDirectory {
    pub(crate) path: PathBuf,
    existed: bool,
    pub(crate) is_kept: bool,
}

impl WorkDirectory {
    pub(crate) fn temporary() -> anyhow::Result<Self> {
        let path = std::env::temp_dir().join(format!("muxd-{:016x}", rand::random::<u64>()));
        let created = std::fs::DirBuilder::new().mode(0o700).create(&path);
        created.map_err(|error| {
            anyhow!("cannot create {}: {error}; set TMPDIR to a writable directory", path.display())
        })?;
        Ok(Self { path, existed: false, is_kept: false })
    }

    pub(crate) fn at(path: &Path) -> anyhow::Result<Self> {
        if is_in_tilde(path) {
            bail!("--dir {}: {TILDE_REMEDY}", path.display());
        }
        if path.exists() && !contents(path).is_ok_and(|contents| contents.is_empty()) {
            bail!("--dir {} is not an empty directory: a restore never overwrites files", path.display());
        }
        Ok(Self { path: path.to_owned(), existed: path.exists(), is_kept: false })
    }
}

/// Lists a directory, except for what `mkfs` creates.
fn contents(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let paths = std::fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.path()));
    paths.filter(|path| !path.as_ref().is_ok_and(|path| path.ends_with("lost+found"))).collect()
}

impl Drop for WorkDirectory {
    fn drop(&mut self) {
        if self.is_kept || !self.path.exists() {
            return;
        }
        let remove = |path: &PathBuf| {
            if path.is_dir() { std::fs::remove_dir_all(path) } else { std::fs::remove_file(path) }
        };
        let created = if self.existed { contents(&self.path) } else { Ok(vec![self.path.clone()]) };
        if let Err(error) = created.and_then(|created| created.iter().try_for_each(remove)) {
            note(format_args!(
                "warning: cannot remove the files in {}, which include the seed: {error}",
                self.path.display()
            ));
        }
    }
}
