//! The bootstrap marker, file `founding-order`: an operator's time-limited confirmation that a cluster is new. `muxd
//! init` writes it.
//!
//! The marker is stored next to the seed, so that it is distributed to the replicas in the same way. It is not secret.
//! After it expires or is used, it prevents replicas with empty disks from bootstrapping a new cluster.

mod usage;

pub use usage::MarkerUsage;

use anyhow::Context as _;
use mux_raft::replica::{BootstrapMarker, BootstrapPolicy};
use mux_raft::text_file;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use time::{Date, Month, UtcDateTime};

/// File name of the marker, in the seed's directory.
pub(crate) const FILE: &str = "founding-order";

/// How long a bootstrap marker is valid. It expires so that replicas that later lose a majority of their disks do not
/// bootstrap a new, empty cluster.
const VALID: Duration = Duration::from_secs(24 * 3_600);

/// Returns the file content of a new bootstrap marker.
pub(crate) fn new_order(id: [u8; 16], now: SystemTime) -> String {
    let end = now.duration_since(UNIX_EPOCH).unwrap_or_default().saturating_add(VALID).as_secs();
    let end = i64::try_from(end).ok().and_then(|end| UtcDateTime::from_unix_timestamp(end).ok());
    let end = end.unwrap_or(UtcDateTime::UNIX_EPOCH);
    let (date, (hour, minute, second)) = (end.date(), end.time().as_hms());
    format!(
        "# Bootstrap marker: until it is used or expires, a majority of the initial members may bootstrap the cluster. Keep this file:\n\
         # afterwards, it prevents replicas that have lost their disks from bootstrapping a second cluster.\n\
         id = \"{}\"\nvalid_until = {date}T{hour:02}:{minute:02}:{second:02}Z\n",
        hex::encode(id)
    )
}

/// Returns the file content of a marker that never lets a replica bootstrap.
pub(crate) fn expired_order() -> String {
    new_order(rand::random(), UNIX_EPOCH)
}

fn marker_path(configured: Option<&Path>, seed_file: &Path) -> PathBuf {
    configured.map_or_else(|| seed_file.with_file_name(FILE), PathBuf::from)
}

/// Returns the bootstrap policy from the configured marker file, or else from the marker next to the seed.
///
/// # Errors
/// The file exists but cannot be read or is not a valid marker.
pub fn founding(configured: Option<&Path>, seed_file: &Path) -> anyhow::Result<BootstrapPolicy> {
    let bytes = match std::fs::read(marker_path(configured, seed_file)) {
        Ok(bytes) => bytes,
        // A marker that is configured but missing counts as expired, so that no replica bootstraps without it.
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return Ok(if configured.is_some() { ENDED } else { BootstrapPolicy::WhenAllAnswer });
        }
        Err(error) => return Err(error.into()),
    };
    let text = text_file::text(&bytes)?;
    let marker = parse(&text).context("the file is not a bootstrap marker written by `muxd init`")?;
    Ok(if usage::is_used(&text) { ENDED } else { BootstrapPolicy::Ordered(marker) })
}

/// The policy of an expired bootstrap marker.
pub const ENDED: BootstrapPolicy =
    BootstrapPolicy::Ordered(BootstrapMarker { id: [0; 16], valid_until_ms: 0 });

fn parse(text: &str) -> Option<BootstrapMarker> {
    let table: toml::Table = text.parse().ok()?;
    let id = hex::decode(table.get("id")?.as_str()?).ok()?.try_into().ok()?;
    let until = table.get("valid_until")?.as_datetime()?;
    let (date, time) = (until.date?, until.time?);
    let date =
        Date::from_calendar_date(i32::from(date.year), Month::try_from(date.month).ok()?, date.day).ok()?;
    let until = date.with_hms(time.hour, time.minute, time.second.unwrap_or(0)).ok()?.as_utc();
    let valid_until_ms = u64::try_from(until.unix_timestamp()).ok()?.checked_mul(1_000)?;
    Some(BootstrapMarker { id, valid_until_ms })
}

/// Returns whether the bootstrap marker has expired according to the local clock.
#[must_use]
pub fn has_ended(founding: &BootstrapPolicy) -> bool {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_millis());
    matches!(founding, BootstrapPolicy::Ordered(order) if u128::from(order.valid_until_ms) <= now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bootstrap_marker_is_valid_for_one_day() {
        let dir = tempfile::tempdir().unwrap();
        let seed = dir.path().join("seed");
        let now = UNIX_EPOCH + Duration::from_millis(1_700_000_000_123);
        std::fs::write(dir.path().join(FILE), new_order([7; 16], now)).unwrap();
        let order = BootstrapMarker { id: [7; 16], valid_until_ms: 1_700_086_400_000 };
        assert_eq!(founding(None, &seed).unwrap(), BootstrapPolicy::Ordered(order));
        assert!(has_ended(&BootstrapPolicy::Ordered(order)));
        assert!(!has_ended(&BootstrapPolicy::WhenAllAnswer));
    }

    #[test]
    fn without_a_marker_all_initial_members_bootstrap_unless_a_marker_path_is_configured() {
        let dir = tempfile::tempdir().unwrap();
        let seed = dir.path().join("seed");
        assert_eq!(founding(None, &seed).unwrap(), BootstrapPolicy::WhenAllAnswer);
        let path = dir.path().join("order");
        assert_eq!(founding(Some(&path), &seed).unwrap(), ENDED);
        for text in ["", "id = \"07\"", "id = \"zz\"\nvalid_until = 2026-01-01T00:00:00Z"] {
            std::fs::write(&path, text).unwrap();
            assert!(founding(Some(&path), &seed).is_err(), "{text}");
        }
    }
}
