//! Errors and warnings about a configuration.

use super::ConfigSources;
use crate::input::mask;
use std::fmt;
use std::path::PathBuf;

/// All errors in a configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConfigError {
    /// The file that was read.
    pub file: PathBuf,
    /// The errors, each with a suggested fix.
    pub problems: Vec<Problem>,
}

/// One error or warning about a configuration key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The file, environment variable or flag that set the key. Empty until the source is known.
    pub place: String,
    /// The key, as `section.key`.
    pub key: String,
    /// The description of the problem.
    pub wrong: String,
    /// The suggested fix.
    pub remedy: String,
    /// Whether earlier versions of `muxd` accepted this value. If so, a replica that already uses the value may keep
    /// running.
    pub was_taken: bool,
    /// Whether the problem is a missing file.
    pub is_missing: bool,
}

impl Problem {
    /// Creates a problem, and masks any secret in `key`, `wrong` and `remedy`.
    pub fn new(key: impl Into<String>, wrong: impl Into<String>, remedy: impl Into<String>) -> Self {
        let [key, wrong, remedy] = [key.into(), wrong.into(), remedy.into()].map(|text| mask::message(&text));
        Self { place: String::new(), key, wrong, remedy, was_taken: false, is_missing: false }
    }

    /// Creates a problem like [`Problem::new`], for a value that earlier versions accepted.
    pub fn new_one(key: impl Into<String>, wrong: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { was_taken: true, ..Self::new(key, wrong, remedy) }
    }
}

impl ConfigError {
    /// Returns whether the only problems are missing files for `keys`.
    pub fn is_only_missing(&self, keys: &[&str]) -> bool {
        self.problems.iter().all(|problem| problem.is_missing && keys.contains(&problem.key.as_str()))
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.place.is_empty() {
            write!(f, "{}: ", self.place)?;
        }
        write!(f, "{}: {}\n    -> {}", self.key, self.wrong, self.remedy)
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the configuration in {} cannot be used:", mask::path(&self.file))?;
        for problem in &self.problems {
            write!(f, "\n  {problem}")?;
        }
        Ok(())
    }
}

/// Returns whether `key` equals `other` or is nested under it.
pub fn is_below(key: &str, other: &str) -> bool {
    key.strip_prefix(other).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

/// Sets each problem's `place` to the file, environment variable or flag that set its key.
pub fn placed(mut problems: Vec<Problem>, layers: &ConfigSources) -> Vec<Problem> {
    for problem in &mut problems {
        problem.place = mask::message(&layers.place(&problem.key));
    }
    problems
}
