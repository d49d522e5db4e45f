//! The argument `--journal ALIAS=DIR` of `muxd restore`.

use anyhow::{Context as _, bail};
use mux_proto::mux::proxy::v1::{JournalStatus, SealedRecord};
use muxd_common::config::{TILDE_REMEDY, is_in_tilde};
use muxd_server::restore::JournalCopy;
use std::io;
use std::path::PathBuf;
use std::str::FromStr;

/// A directory with a front node's journal.
#[derive(Clone, Debug)]
pub(super) struct JournalDirectory {
    alias: String,
    dir: PathBuf,
}

impl FromStr for JournalDirectory {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let parts = text.split_once('=').filter(|(alias, dir)| !alias.is_empty() && !dir.is_empty());
        let (alias, dir) = parts.context("use ALIAS=DIR, such as alice=/mnt/alice/journal")?;
        if dir == "-" {
            bail!(crate::arguments::NO_STREAM);
        }
        let dir = PathBuf::from(dir);
        if is_in_tilde(&dir) {
            bail!("the path contains ~: {TILDE_REMEDY}");
        }
        Ok(Self { alias: alias.trim().to_owned(), dir })
    }
}

impl JournalCopy for JournalDirectory {
    fn alias(&self) -> &str {
        &self.alias
    }

    fn read(
        &self,
        since_ms: u64,
        take: &mut dyn FnMut(Vec<SealedRecord>) -> io::Result<()>,
    ) -> io::Result<JournalStatus> {
        muxd_proxy::read_journal_directory(&self.dir, since_ms, take)
    }

    fn read_log(
        &self,
        since_ms: u64,
        take: &mut dyn FnMut(Vec<SealedRecord>) -> io::Result<()>,
    ) -> io::Result<()> {
        muxd_proxy::read_log_directory(&self.dir, since_ms, take).map(drop)
    }
}
