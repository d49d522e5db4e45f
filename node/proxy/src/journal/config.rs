//! The `[journal]` section of `proxy.toml`.

use super::retention::Limits;
use muxd_common::config::{ConfigReader, Dict, Problem, TILDE_REMEDY, is_in_tilde};
use muxd_common::input::duration::seconds_of;
use serde::Deserialize;
use std::path::{Path, PathBuf};

/// The manifest lists every segment, so its size grows with this limit.
const SIZE_MIB_MAX: u64 = 65_536;

/// The configuration of a journal that is enabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalConfig {
    /// The directory of the journal's files.
    pub dir: PathBuf,
    pub(super) limits: Limits,
    pub(super) log_limits: Limits,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Section {
    enabled: Option<bool>,
    dir: Option<PathBuf>,
    #[serde(deserialize_with = "seconds_of")]
    max_age_secs: u64,
    max_size_mib: u64,
    max_log_size_mib: u64,
}

impl Default for Section {
    fn default() -> Self {
        let Limits { age_ms, bytes, .. } = Limits::default();
        Self {
            enabled: None,
            dir: None,
            max_age_secs: age_ms / 1_000,
            max_size_mib: bytes >> 20,
            max_log_size_mib: bytes >> 20,
        }
    }
}

impl JournalConfig {
    /// Removes the section from `given`. `base` is the directory of the configuration file.
    pub(crate) fn read(
        reader: &mut ConfigReader<'_>,
        given: &mut Dict,
        base: &Path,
        state_dir: &Path,
        has_cluster: bool,
        problems: &mut Vec<Problem>,
    ) -> Option<Self> {
        let Section { enabled, dir, max_age_secs, max_size_mib, max_log_size_mib } =
            reader.section(given, "journal");
        if enabled == Some(true) && !has_cluster {
            let remedy = "add [cluster], or remove [journal]";
            problems.push(Problem::new("journal.enabled", "only replicas write receipts", remedy));
        }
        if dir.as_deref().is_some_and(is_in_tilde) {
            problems.push(Problem::new("journal.dir", "the path contains ~", TILDE_REMEDY));
        }
        if dir.as_ref().is_some_and(|dir| dir.as_os_str().is_empty()) {
            problems.push(Problem::new(
                "journal.dir",
                "the path is empty",
                "name a directory, or remove the key",
            ));
        }
        if max_age_secs == 0 {
            let remedy = "use several times the interval between your backups, such as \"30d\"";
            problems.push(Problem::new("journal.max_age_secs", "0 would keep no receipts", remedy));
        }
        for (key, size_mib) in
            [("journal.max_size_mib", max_size_mib), ("journal.max_log_size_mib", max_log_size_mib)]
        {
            if !(1..=SIZE_MIB_MAX).contains(&size_mib) {
                let wrong = format!("{size_mib} MiB is out of range");
                problems.push(Problem::new(key, wrong, format!("use 1 to {SIZE_MIB_MAX}")));
            }
        }
        let limits = Limits {
            age_ms: max_age_secs.saturating_mul(1_000),
            bytes: max_size_mib.saturating_mul(1 << 20),
            is_log: false,
        };
        let log_limits = limits.for_log(max_log_size_mib.saturating_mul(1 << 20));
        let dir = dir.map_or_else(|| state_dir.join("journal"), |dir| base.join(dir));
        enabled.unwrap_or(has_cluster).then_some(Self { dir, limits, log_limits })
    }
}
