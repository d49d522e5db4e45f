//! The file `founding-order`: an operator's word that a cluster is new, for as long as `muxd init` allows.
//!
//! Beside the seed, so that it comes to the replicas in the same way. It is no secret. Once it has ended it says that empty disks
//! are not new.

use mux_raft::replica::{Founding, FoundingOrder};
use mux_raft::text_file;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use time::{Date, Month, UtcDateTime};

/// Its name beside the seed.
pub(crate) const FILE: &str = "founding-order";

/// How long a new cluster may take to begin: whoever loses the disks of a majority afterwards must not get an empty one.
const VALID: Duration = Duration::from_secs(24 * 3_600);

/// The text of a new order.
pub(crate) fn new_order(id: [u8; 16], now: SystemTime) -> String {
    let end = now.duration_since(UNIX_EPOCH).unwrap_or_default().saturating_add(VALID).as_secs();
    let end = i64::try_from(end).ok().and_then(|end| UtcDateTime::from_unix_timestamp(end).ok());
    let end = end.unwrap_or(UtcDateTime::UNIX_EPOCH);
    let (date, (hour, minute, second)) = (end.date(), end.time().as_hms());
    format!(
        "# This cluster is new: until then a majority of its first replicas may found it. Leave this file there: afterwards it\n\
         # keeps replicas that have lost their disks from founding another one.\n\
         id = \"{}\"\nvalid_until = {date}T{hour:02}:{minute:02}:{second:02}Z\n",
        hex::encode(id)
    )
}

/// When the first members found the cluster, by the file that is configured, or the one beside the seed.
///
/// # Errors
/// The file is there and is no order: what is wrong with it.
pub(crate) fn founding(configured: Option<&Path>, seed_file: &Path) -> Result<Founding, String> {
    let path = configured.map_or_else(|| seed_file.with_file_name(FILE), PathBuf::from);
    let bytes = match std::fs::read(&path) {
        Ok(bytes) => bytes,
        // Who names it means that no replica founds anything without it.
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return Ok(if configured.is_some() { ENDED } else { Founding::WhenAllAnswer });
        }
        Err(error) => return Err(error.to_string()),
    };
    let text = text_file::text(&bytes).map_err(|error| error.to_string())?;
    parse(&text).map(Founding::Ordered).ok_or_else(|| "it is no founding order of `muxd init`".to_owned())
}

/// What counts as an order that has ended.
pub(crate) const ENDED: Founding = Founding::Ordered(FoundingOrder { id: [0; 16], valid_until_ms: 0 });

fn parse(text: &str) -> Option<FoundingOrder> {
    let table: toml::Table = text.parse().ok()?;
    let id = hex::decode(table.get("id")?.as_str()?).ok()?.try_into().ok()?;
    let until = table.get("valid_until")?.as_datetime()?;
    let (date, time) = (until.date?, until.time?);
    let date =
        Date::from_calendar_date(i32::from(date.year), Month::try_from(date.month).ok()?, date.day).ok()?;
    let until = date.with_hms(time.hour, time.minute, time.second).ok()?.as_utc();
    let valid_until_ms = u64::try_from(until.unix_timestamp()).ok()?.checked_mul(1_000)?;
    Some(FoundingOrder { id, valid_until_ms })
}

/// Whether it has ended by this machine's clock.
pub(crate) fn has_ended(founding: &Founding) -> bool {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |now| now.as_millis());
    matches!(founding, Founding::Ordered(order) if u128::from(order.valid_until_ms) <= now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_is_valid_for_a_day() {
        let dir = tempfile::tempdir().unwrap();
        let seed = dir.path().join("seed");
        let now = UNIX_EPOCH + Duration::from_millis(1_700_000_000_123);
        std::fs::write(dir.path().join(FILE), new_order([7; 16], now)).unwrap();
        let order = FoundingOrder { id: [7; 16], valid_until_ms: 1_700_086_400_000 };
        assert_eq!(founding(None, &seed), Ok(Founding::Ordered(order)));
        assert!(has_ended(&Founding::Ordered(order)));
        assert!(!has_ended(&Founding::WhenAllAnswer));
    }

    #[test]
    fn without_one_all_first_members_found_the_cluster_unless_the_configuration_names_one() {
        let dir = tempfile::tempdir().unwrap();
        let seed = dir.path().join("seed");
        assert_eq!(founding(None, &seed), Ok(Founding::WhenAllAnswer));
        let path = dir.path().join("order");
        assert_eq!(founding(Some(&path), &seed), Ok(ENDED));
        for text in ["", "id = \"07\"", "id = \"zz\"\nvalid_until = 2026-01-01T00:00:00Z"] {
            std::fs::write(&path, text).unwrap();
            assert!(founding(Some(&path), &seed).is_err(), "{text}");
        }
    }
}
