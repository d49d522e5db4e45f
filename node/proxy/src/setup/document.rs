//! Changes single keys of a TOML file, and keeps all other lines.

use super::files::{at, read_or_empty};
use mux_raft_io::text_file;
use muxd_common::config::set_key;
use std::path::PathBuf;
use toml_edit::{DocumentMut, Value};

const HEADER: &str =
    "# Written by `muxd setup`, which keeps your changes when it runs again. See docs/setup.md.\n";

/// A TOML file in memory.
pub(super) struct Document {
    pub(super) path: PathBuf,
    text: String,
    table: DocumentMut,
    is_new: bool,
}

impl Document {
    pub(super) fn read(path: PathBuf) -> anyhow::Result<Self> {
        let file = read_or_empty(&path)?;
        let text = text_file::text(&file).map_err(|error| at(&path, error))?;
        let table = text.parse::<DocumentMut>().map_err(|error| at(&path, error))?;
        let is_new = file.is_empty();
        Ok(Self { path, text: if is_new { HEADER.to_owned() } else { text.into_owned() }, table, is_new })
    }

    pub(super) fn is_new(&self) -> bool {
        self.is_new
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    pub(super) fn has(&self, section: &str) -> bool {
        self.table.contains_key(section)
    }

    pub(super) fn string(&self, section: &str, key: &str) -> Option<&str> {
        self.table.get(section)?.get(key)?.as_str()
    }

    /// Returns the path in a key, resolved against the document's directory.
    pub(super) fn file(&self, section: &str, key: &str) -> Option<PathBuf> {
        Some(self.path.parent()?.join(self.string(section, key)?))
    }

    /// Sets a key to a string or a number. The text stays as it is if the key has that value.
    pub(super) fn set(&mut self, section: &str, key: &str, value: impl Into<Value>) -> anyhow::Result<()> {
        let (value, old): (Value, _) = (value.into(), self.table.get(section).and_then(|keys| keys.get(key)));
        if old.is_none_or(|old| (old.as_str(), old.as_integer()) != (value.as_str(), value.as_integer())) {
            set_key(&mut self.table, section, key, value).map_err(|error| at(&self.path, error))?;
            self.text =
                if self.is_new { format!("{HEADER}\n{}", self.table) } else { self.table.to_string() };
        }
        Ok(())
    }
}
