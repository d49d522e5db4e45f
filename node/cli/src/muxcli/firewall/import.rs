//! Reads the limits from circuitbreaker's SQLite database.

use crate::muxcli::failure::Failure;
use mux_raft::machine::FIREWALL_RULES_MAX;
use muxd_firewall::rules::{Limit, Scope};
use muxd_firewall::text::{UNLIMITED, mode_name, parse_mode, parse_peer, peers_of};
use rusqlite::{Connection, OpenFlags};
use std::num::NonZeroU64;
use std::path::Path;

/// The file's name in circuitbreaker's directory.
const FILE_NAME: &str = "circuitbreaker.db";

/// Returns all limits, the default first. `path` may also be circuitbreaker's directory. The file is not changed.
pub(super) fn read(path: &Path) -> Result<Vec<(Scope, Limit)>, Failure> {
    let path = if path.is_dir() { path.join(FILE_NAME) } else { path.to_owned() };
    let failure = |why: String| Failure::Refused(format!("cannot import {}: {why}", path.display()));
    std::fs::File::open(&path).map_err(|error| failure(error.to_string()))?;
    let rows = rows(&path).map_err(|error| failure(format!("{error}: pass circuitbreaker's {FILE_NAME}")))?;
    if rows.len() > FIREWALL_RULES_MAX {
        return Err(failure(format!("it has more than {FIREWALL_RULES_MAX} limits: remove some first")));
    }
    let limit = |(peer, pending, rate, mode): &Row| -> Result<_, String> {
        // In circuitbreaker, 0 means unlimited, and a key of zeros stands for the default.
        let most = |value: &i64| {
            u64::try_from(*value).map(NonZeroU64::new).map_err(|_| format!("{value} is negative"))
        };
        let peer = Some(parse_peer(peer)?).filter(|peer| peer.0 != [0; 33]);
        let limit = Limit {
            mode: parse_mode(mode)?,
            max_pending: most(pending)?,
            max_hourly_rate: most(rate)?,
            ..Limit::default()
        };
        Ok((Scope::Incoming(peer), limit))
    };
    rows.iter()
        .map(|row| limit(row).map_err(|why| failure(format!("the row of peer {:?}: {why}", row.0))))
        .collect()
}

type Row = (String, i64, i64, String);

fn rows(path: &Path) -> rusqlite::Result<Vec<Row>> {
    let database = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    let query = "SELECT peer, htlc_max_pending, htlc_max_hourly_rate, mode FROM limits ORDER BY peer";
    database.prepare(query)?.query_map([], |row| row.try_into())?.take(FIREWALL_RULES_MAX + 1).collect()
}

/// Formats imported limits as `[[firewall_limits]]` blocks.
pub(super) fn to_toml(limits: &[(Scope, Limit)]) -> String {
    let most =
        |most: Option<NonZeroU64>| most.map_or_else(|| format!("{UNLIMITED:?}"), |most| most.to_string());
    let block = |(scope, limit): &(Scope, Limit)| {
        let [from, _] = peers_of(*scope).map(Option::unwrap_or_default);
        let (mode, pending, rate) =
            (mode_name(limit.mode), most(limit.max_pending), most(limit.max_hourly_rate));
        format!(
            "\n[[firewall_limits]]\nfrom = {from:?}\nmode = {mode:?}\nmax_pending = {pending}\nmax_hourly_rate = {rate}\n"
        )
    };
    limits.iter().map(block).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn database(rows: &[(&str, i64, i64, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        let database = Connection::open(dir.path().join(FILE_NAME)).unwrap();
        database
            .execute(
                "CREATE TABLE limits (peer TEXT, htlc_max_pending INT, htlc_max_hourly_rate INT, mode TEXT)",
                [],
            )
            .unwrap();
        for (peer, pending, rate, mode) in rows {
            database
                .execute("INSERT INTO limits VALUES (?, ?, ?, ?)", (peer.repeat(33), pending, rate, mode))
                .unwrap();
        }
        dir
    }

    #[test]
    fn zeros_become_the_default_peer_and_unlimited() {
        let dir = database(&[("02", 0, 7, "QUEUE_PEER_INITIATED"), ("00", 5, 3_600, "FAIL")]);
        let peer = "02".repeat(33);
        let expected = format!(
            "\n[[firewall_limits]]\nfrom = \"default\"\nmode = \"fail\"\nmax_pending = 5\nmax_hourly_rate = 3600\n\
             \n[[firewall_limits]]\nfrom = \"{peer}\"\nmode = \"queue_peer_initiated\"\nmax_pending = \"unlimited\"\nmax_hourly_rate = 7\n"
        );
        assert_eq!(to_toml(&read(dir.path()).unwrap()), expected);
    }

    #[test]
    fn a_wrong_file_or_row_is_refused_with_the_cause() {
        let error = |path: &Path| read(path).unwrap_err().to_string();
        assert!(error(database(&[("02", -1, 0, "FAIL")]).path()).contains("-1 is negative"));
        assert!(error(database(&[("02", 1, 0, "DROP")]).path()).contains("is not a mode"));
        let dir = tempfile::tempdir().unwrap();
        assert!(error(dir.path()).contains("No such file"));
        std::fs::write(dir.path().join(FILE_NAME), "limits:\n  - max: 5\n".repeat(20)).unwrap();
        assert!(error(dir.path()).contains("not a database"));
    }
}
