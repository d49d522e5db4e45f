//! Merges the configuration file, the environment and `--set` flags, and tracks the source of each value.

use super::problem::{ConfigError, Problem};
use figment::providers::{Env, Format as _, Serialized, Toml};
use figment::value::Dict;
use figment::{Figment, Profile, Provider as _};
use mux_raft_io::text_file;
use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Prefix of the environment variables. [`SEPARATOR`] separates the section from the key.
const PREFIX: &str = "MUX__";
const SEPARATOR: &str = "__";

/// Maximum length of a key that is quoted in a syntax error. Longer text is not a valid key and could be a secret.
const KEY_LENGTH_MAX: usize = 24;

/// The source of a configuration value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValueSource {
    /// The key is not set, so the default applies.
    Default,
    /// The configuration file.
    File,
    /// The environment variable with this name.
    Environment(String),
    /// A `--set` flag for this key.
    Flag(String),
}

impl fmt::Display for ValueSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File => f.write_str("file"),
            Self::Environment(name) => write!(f, "environment variable {name}"),
            Self::Flag(key) => write!(f, "flag --set {key}"),
        }
    }
}

/// The configuration sources. Flags override the environment, which overrides the file.
pub struct ConfigSources {
    file: PathBuf,
    figment: Figment,
}

impl ConfigSources {
    /// Reads the file (`section.key = value`), the environment and the flags (`section.key=value`, as TOML values or
    /// bare text). Also returns a problem for each malformed flag.
    ///
    /// # Errors
    /// Returns [`ConfigError`] if the file cannot be read or is not valid TOML.
    pub fn read(file: &Path, overrides: &[String]) -> Result<(Self, Vec<Problem>), ConfigError> {
        let fail = |problem| ConfigError { file: file.to_owned(), problems: vec![problem] };
        let bytes = std::fs::read(file).map_err(|error| {
            let remedy = match error.kind() {
                ErrorKind::NotFound => {
                    "pass the correct path with --config, or create a cluster with `muxd init`"
                }
                _ => "make the file readable by this user, or pass the correct path with --config",
            };
            fail(Problem::new("(file)", error.to_string(), remedy))
        })?;
        let text = text_file::text(&bytes)
            .map_err(|error| fail(Problem::new("(file)", error.to_string(), "save the file as UTF-8")))?;
        if let Err(error) = text.parse::<toml::Table>() {
            let at = error.span().map_or(0, |span| span.start);
            // Do not use the error's `Display` output. It quotes the line, which may contain the seed.
            let wrong = format!("invalid TOML: {}: {}", place_of(&text, at), error.message());
            return Err(fail(Problem::new("(file)", wrong, remedy_at(&text, at))));
        }
        let environment = Env::prefixed(PREFIX).split(SEPARATOR).lowercase(true);
        let mut figment = Figment::new().merge(Toml::string(&text)).merge(environment);
        let mut problems = Vec::new();
        for given in overrides {
            match given.split_once('=') {
                Some((key, value)) => {
                    figment = figment.merge(Serialized::default(key.trim(), flag_value(value)));
                }
                None => {
                    let problem =
                        Problem::new(given, "the --set flag has no value", "write --set section.key=value");
                    problems.push(problem);
                }
            }
        }
        Ok((Self { file: file.to_owned(), figment }, problems))
    }

    /// Returns the merged values of all sources.
    pub fn merged(&self) -> Result<Dict, ConfigError> {
        let data = self.figment.data().map_err(|error| ConfigError {
            file: self.file.clone(),
            problems: vec![Problem::new("(environment)", error.to_string(), "correct the value")],
        })?;
        Ok(data.get(&Profile::Default).cloned().unwrap_or_default())
    }

    /// Returns the source of `section.key`. A list element has the same source as its list.
    pub fn origin(&self, key: &str) -> ValueSource {
        let key = key.split_once('[').map_or(key, |(list, _)| list);
        let Some(metadata) = self.figment.find_metadata(key) else { return ValueSource::Default };
        if metadata.name.contains("environment") {
            ValueSource::Environment(variable(key))
        } else if metadata.name.starts_with("TOML") {
            ValueSource::File
        } else {
            ValueSource::Flag(key.to_owned())
        }
    }

    /// Describes where the operator can change `key`: the file, an environment variable or a flag.
    pub fn place(&self, key: &str) -> String {
        match self.origin(key) {
            ValueSource::Default | ValueSource::File => self.file.display().to_string(),
            other => other.to_string(),
        }
    }
}

/// Describes the line, column and key at byte offset `at`.
fn place_of(text: &str, at: usize) -> String {
    let before = text.get(..at).unwrap_or(text);
    let (lines, last) =
        before.rsplit_once('\n').map_or((0, before), |(lines, last)| (lines.matches('\n').count() + 1, last));
    let (line, column) = (lines + 1, last.chars().count() + 1);
    let key = text.lines().nth(lines).and_then(|line| line.split_once('=')).map(|(key, _)| key.trim());
    // Base64 can also end in `=`, so quote only text that looks like a key.
    let is_key = |key: &&str| {
        key.len() <= KEY_LENGTH_MAX && key.chars().all(|c| c.is_ascii_lowercase() || matches!(c, '_' | '.'))
    };
    match key.filter(|key| !key.is_empty()).filter(is_key) {
        Some(key) => format!("line {line}, column {column}, at {key}"),
        None => format!("line {line}, column {column}"),
    }
}

/// Suggests a fix for a syntax error at byte offset `at`. Text copied from web pages and word processors often contains
/// look-alike spaces and quotes.
fn remedy_at(text: &str, at: usize) -> String {
    let looks_right = |c: &char| {
        (c.is_whitespace() && !c.is_ascii()) || matches!(c, '“' | '”' | '„' | '‘' | '’' | '«' | '»')
    };
    let line = text.get(..at).map_or(0, |before| before.matches('\n').count());
    match text.lines().nth(line).and_then(|line| line.chars().find(looks_right)) {
        Some(copied) => format!(
            "retype the line: it contains U+{:04X}, which only looks like a space or a quotation mark",
            u32::from(copied)
        ),
        None => "correct that line; strings must be in quotes".to_owned(),
    }
}

/// Reports environment variables that have no effect because their name looks misspelled. `keys` lists the valid
/// configuration keys, as `section.key`.
pub fn misnamed(variables: impl Iterator<Item = String>, keys: &[String]) -> Vec<Problem> {
    let letters = |name: &str| name.replace(['_', '.'], "").to_uppercase();
    let is_read =
        |name: &str| name.get(..PREFIX.len()).is_some_and(|start| start.eq_ignore_ascii_case(PREFIX));
    let mut found = Vec::new();
    for name in variables.filter(|name| !is_read(name)) {
        if let Some(key) = keys.iter().find(|key| letters(&variable(key)) == letters(&name)) {
            let mut problem =
                Problem::new(key, "the variable is ignored", format!("rename it to {}", variable(key)));
            problem.place = ValueSource::Environment(name).to_string();
            found.push(problem);
        }
    }
    found
}

/// Returns the name of the environment variable for `key`.
pub(super) fn variable(key: &str) -> String {
    format!("{PREFIX}{}", key.replace('.', SEPARATOR).to_uppercase())
}

fn flag_value(text: &str) -> toml::Value {
    let bare = || toml::Value::String(text.to_owned());
    match format!("value = {text}").parse::<toml::Table>() {
        Ok(mut table) => table.remove("value").unwrap_or_else(bare),
        Err(_) => bare(),
    }
}
