//! Describes the host and the build that a benchmark ran on.

use super::quantiles::{Quantiles, micros};
use serde::Serialize;
use std::{
    fs,
    io::{self, Seek as _, Write as _},
    path::Path,
    process::Command,
    time::Instant,
};

/// Number of synced writes with which the disk's latency is measured.
const SYNCS: usize = 300;

/// Size of one probe write, in bytes: about what one payment adds to the Raft log.
const SYNC_BYTES: usize = 4096;

/// The host and the build that a benchmark ran on.
#[derive(Clone, Debug, Default, Serialize)]
pub struct HostInfo {
    /// CPU model.
    pub cpu: String,
    /// Number of cores available to this process.
    pub cores: usize,
    /// Total memory, in MiB.
    pub memory_mib: u64,
    /// Kernel release.
    pub kernel: String,
    /// Type and mount options of the file system that holds the data.
    pub file_system: String,
    /// Latency of overwriting 4 KiB and calling `fdatasync` on that file system.
    pub fsync: Quantiles,
    /// Output of `rustc --version`.
    pub rustc: String,
    /// Version of this package.
    pub version: &'static str,
    /// Whether this is an optimized build.
    pub release_build: bool,
    /// Git commit, if the sources are in a repository. A `+` suffix marks uncommitted changes.
    pub commit: String,
}

impl HostInfo {
    /// Inspects the host and probes the disk that holds `dir`.
    ///
    /// # Errors
    /// Fails if `dir` is not writable.
    pub fn look(dir: &Path) -> io::Result<Self> {
        Ok(Self {
            cpu: field("/proc/cpuinfo", "model name"),
            cores: std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
            memory_mib: field("/proc/meminfo", "MemTotal")
                .split_whitespace()
                .next()
                .and_then(|kib| kib.parse::<u64>().ok())
                .map_or(0, |kib| kib / 1024),
            kernel: fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned(),
            file_system: file_system(dir),
            fsync: probe(dir)?,
            rustc: output("rustc", &["--version"]),
            version: env!("CARGO_PKG_VERSION"),
            release_build: !cfg!(debug_assertions),
            commit: commit(),
        })
    }
}

/// Returns a one-line description of the host.
#[must_use]
pub fn machine_in_words() -> String {
    let memory = field("/proc/meminfo", "MemTotal");
    let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    format!(
        "{} cores of {}, {memory}, Linux {}",
        std::thread::available_parallelism().map_or(1, std::num::NonZero::get),
        field("/proc/cpuinfo", "model name"),
        kernel.trim()
    )
}

fn field(file: &str, key: &str) -> String {
    let text = fs::read_to_string(file).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(key)?.trim_start().strip_prefix(':'));
    line.map_or_else(|| "unknown".into(), |value| value.trim().to_owned())
}

/// Returns the type and options of the innermost mount that contains `dir`.
fn file_system(dir: &Path) -> String {
    let dir = fs::canonicalize(dir).unwrap_or_else(|_| dir.to_owned());
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let containing = mounts.lines().filter_map(|line| {
        let mut words = line.split(' ').skip(1);
        let (at, kind, options) = (words.next()?, words.next()?, words.next()?);
        dir.starts_with(at).then(|| (at.len(), format!("{kind} ({options})")))
    });
    containing.max_by_key(|(len, _)| *len).map_or_else(|| "unknown".into(), |(_, found)| found)
}

fn probe(dir: &Path) -> io::Result<Quantiles> {
    let mut file = tempfile::tempfile_in(dir)?;
    // Preallocate the file, as with a reused log segment, so that the timed writes need no metadata updates.
    file.write_all(&vec![7; SYNCS * SYNC_BYTES])?;
    file.sync_all()?;
    file.rewind()?;
    let mut samples = Vec::with_capacity(SYNCS);
    for _ in 0..SYNCS {
        let began = Instant::now();
        file.write_all(&[8; SYNC_BYTES])?;
        file.sync_data()?;
        samples.push(micros(began.elapsed()));
    }
    Ok(Quantiles::of(samples))
}

fn output(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program).args(arguments).current_dir(env!("CARGO_MANIFEST_DIR")).output();
    let text = output.ok().filter(|output| output.status.success()).map(|output| output.stdout);
    text.map_or_else(|| "unknown".into(), |text| String::from_utf8_lossy(&text).trim().to_owned())
}

/// Returns the time of the checked-out commit, in Unix seconds.
#[must_use]
pub fn commit_time() -> Option<u64> {
    output("git", &["log", "-1", "--format=%ct"]).parse().ok()
}

/// Returns the commit of the source directory, or `unknown` if that no longer exists. A `+` suffix marks uncommitted
/// changes.
#[must_use]
pub fn commit() -> String {
    if !Path::new(env!("CARGO_MANIFEST_DIR")).exists() {
        return "unknown".into();
    }
    let commit = output("git", &["rev-parse", "--short", "HEAD"]);
    let changed = output("git", &["status", "--porcelain", "--untracked-files=no"]);
    if commit == "unknown" || changed.is_empty() { commit } else { commit + "+" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_probe_leaves_no_files() {
        let dir = tempfile::tempdir().unwrap();
        let machine = HostInfo::look(dir.path()).unwrap();
        assert_eq!(machine.fsync.count, SYNCS);
        assert!(machine.fsync.max_ms > 0.0 && machine.cores > 0);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
