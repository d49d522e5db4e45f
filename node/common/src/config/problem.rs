//! Errors and warnings about a configuration.

use super::Layers;
use crate::input::mask;
use std::fmt;
use std::path::PathBuf;

/// Everything that is wrong with a configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConfigError {
    /// The file that was read.
    pub file: PathBuf,
    /// What is wrong, each with its remedy.
    pub problems: Vec<Problem>,
}

/// One mistake, or something that works but is probably not meant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// File, environment variable or flag; empty until it is known.
    pub place: String,
    /// `section.key`.
    pub key: String,
    /// What is wrong with it.
    pub wrong: String,
    /// What to do.
    pub remedy: String,
    /// Earlier versions took it. A replica that runs with it goes on.
    pub was_taken: bool,
    /// It is about a file that is not there.
    pub is_missing: bool,
}

impl Problem {
    /// Whatever is quoted: a secret in it is masked.
    pub fn new(key: impl Into<String>, wrong: impl Into<String>, remedy: impl Into<String>) -> Self {
        let [key, wrong, remedy] = [key.into(), wrong.into(), remedy.into()].map(|text| mask::message(&text));
        Self { place: String::new(), key, wrong, remedy, was_taken: false, is_missing: false }
    }

    /// The same, of what earlier versions took.
    pub fn new_one(key: impl Into<String>, wrong: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { was_taken: true, ..Self::new(key, wrong, remedy) }
    }
}

impl ConfigError {
    /// Whether nothing is wrong but that the files of these keys are not there.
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

/// Whether a key is another one, or in it.
pub fn is_below(key: &str, other: &str) -> bool {
    key.strip_prefix(other).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

/// Says of each problem where its key was given.
pub fn placed(mut problems: Vec<Problem>, layers: &Layers) -> Vec<Problem> {
    for problem in &mut problems {
        problem.place = mask::message(&layers.place(&problem.key));
    }
    problems
}
