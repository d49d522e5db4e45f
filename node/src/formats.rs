//! Supplies the command lines with the libraries for `age` and SQLite files.

mod encryption;

use anyhow::anyhow;
use muxd_cli::formats::{Formats, LimitRow, Recipients};
use rusqlite::{Connection, OpenFlags};
use std::io::Read;
use std::path::Path;

/// Reads and writes every format that the command lines support.
pub struct AllFormats;

impl Formats for AllFormats {
    fn recipients(&self, texts: &[String]) -> anyhow::Result<Box<dyn Recipients>> {
        Ok(Box::new(encryption::PublicKeys::parse(texts)?))
    }

    fn decrypt(&self, file: &Path, identity: Option<&Path>) -> anyhow::Result<Box<dyn Read>> {
        encryption::decrypt(file, identity)
    }

    fn circuitbreaker_limits(&self, database: &Path, most: usize) -> anyhow::Result<Vec<LimitRow>> {
        limit_rows(database, most)
            .map_err(|error| anyhow!("{error}: pass circuitbreaker's circuitbreaker.db"))
    }
}

fn limit_rows(path: &Path, most: usize) -> rusqlite::Result<Vec<LimitRow>> {
    let database = Connection::open_with_flags(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    let query = "SELECT peer, htlc_max_pending, htlc_max_hourly_rate, mode FROM limits ORDER BY peer";
    database.prepare(query)?.query_map([], |row| row.try_into())?.take(most).collect()
}
