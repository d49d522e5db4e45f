//! The three layers of a configuration, and which of them each value comes from.

use super::problem::{ConfigError, Problem};
use super::toml_format::Toml;
use figment::providers::{Env, Format as _, Serialized};
use figment::value::Dict;
use figment::{Figment, Profile, Provider as _};
use mux_raft::text_file;
use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Prefix of the environment variables; [`SEPARATOR`] stands between section and key.
const PREFIX: &str = "MUX__";
const SEPARATOR: &str = "__";

/// A key that is longer is none of ours.
const KEY_LENGTH_MAX: usize = 24;

/// Where a value comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// No layer has it.
    Default,
    /// The file.
    File,
    /// This environment variable.
    Environment(String),
    /// `--set` of this key.
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Default => f.write_str("default"),
            Self::File => f.write_str("file"),
            Self::Environment(name) => write!(f, "environment variable {name}"),
            Self::Flag(key) => write!(f, "flag --set {key}"),
        }
    }
}

/// File, environment and flags, the later winning over the earlier.
pub struct Layers {
    file: PathBuf,
    figment: Figment,
}

impl Layers {
    /// Reads the file (`section.key = value`), the environment and the flags (`section.key=value`, as TOML values or
    /// bare text). The problems are those of flags that cannot be read.
    ///
    /// # Errors
    /// [`ConfigError`]: there is no file, or it is not TOML.
    pub fn read(file: &Path, overrides: &[String]) -> Result<(Self, Vec<Problem>), ConfigError> {
        let fail = |problem| ConfigError { file: file.to_owned(), problems: vec![problem] };
        let bytes = std::fs::read(file).map_err(|error| {
            let remedy = match error.kind() {
                ErrorKind::NotFound => {
                    "give the right path with --config, or create a cluster with `muxd init`"
                }
                _ => "make the file readable for this user, or give the right path with --config",
            };
            fail(Problem::new("(file)", error.to_string(), remedy))
        })?;
        let text = text_file::text(&bytes)
            .map_err(|error| fail(Problem::new("(file)", error.to_string(), "save the file as UTF-8")))?;
        if let Err(error) = text.parse::<toml::Table>() {
            let at = error.span().map_or(0, |span| span.start);
            // Its own words for it quote the line, in which the seed may be.
            let wrong = format!("it is not TOML: {}: {}", place_of(&text, at), error.message());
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
                        Problem::new(given, "--set without a value", "write --set section.key=value");
                    problems.push(problem);
                }
            }
        }
        Ok((Self { file: file.to_owned(), figment }, problems))
    }

    /// What the layers say together.
    ///
    /// # Errors
    /// [`ConfigError`]: a layer cannot be read at all.
    pub fn merged(&self) -> Result<Dict, ConfigError> {
        let data = self.figment.data().map_err(|error| ConfigError {
            file: self.file.clone(),
            problems: vec![Problem::new("(environment)", error.to_string(), "correct the value")],
        })?;
        Ok(data.get(&Profile::Default).cloned().unwrap_or_default())
    }

    /// Which layer said `section.key`. Elements of a list come from the layer that gave the list.
    pub fn origin(&self, key: &str) -> Origin {
        let key = key.split_once('[').map_or(key, |(list, _)| list);
        let Some(metadata) = self.figment.find_metadata(key) else { return Origin::Default };
        if metadata.name.contains("environment") {
            Origin::Environment(variable(key))
        } else if metadata.name.starts_with("TOML") {
            Origin::File
        } else {
            Origin::Flag(key.to_owned())
        }
    }

    /// Where an operator has to look for a key: file, variable or flag.
    pub fn place(&self, key: &str) -> String {
        match self.origin(key) {
            Origin::Default | Origin::File => self.file.display().to_string(),
            other => other.to_string(),
        }
    }
}

/// Line, column and key of this byte.
fn place_of(text: &str, at: usize) -> String {
    let before = text.get(..at).unwrap_or(text);
    let (lines, last) =
        before.rsplit_once('\n').map_or((0, before), |(lines, last)| (lines.matches('\n').count() + 1, last));
    let (line, column) = (lines + 1, last.chars().count() + 1);
    let key = text.lines().nth(lines).and_then(|line| line.split_once('=')).map(|(key, _)| key.trim());
    // Base64 may end with the same sign.
    let is_key = |key: &&str| {
        key.len() <= KEY_LENGTH_MAX && key.chars().all(|c| c.is_ascii_lowercase() || matches!(c, '_' | '.'))
    };
    match key.filter(|key| !key.is_empty()).filter(is_key) {
        Some(key) => format!("line {line}, column {column}, at {key}"),
        None => format!("line {line}, column {column}"),
    }
}

/// What to do about a mistake at this byte. Web pages and word processors put characters there that only look right.
fn remedy_at(text: &str, at: usize) -> String {
    let looks_right = |c: &char| {
        (c.is_whitespace() && !c.is_ascii()) || matches!(c, '“' | '”' | '„' | '‘' | '’' | '«' | '»')
    };
    let line = text.get(..at).map_or(0, |before| before.matches('\n').count());
    match text.lines().nth(line).and_then(|line| line.chars().find(looks_right)) {
        Some(copied) => format!(
            "type the line anew: U+{:04X} was copied there, which only looks like a blank or a quotation mark",
            u32::from(copied)
        ),
        None => "correct that line; texts are written in quotes".to_owned(),
    }
}

/// Environment variables that are not read, although they were probably meant for one of these keys (`section.key`).
pub fn misnamed(variables: impl Iterator<Item = String>, keys: &[String]) -> Vec<Problem> {
    let letters = |name: &str| name.replace(['_', '.'], "").to_uppercase();
    let is_read =
        |name: &str| name.get(..PREFIX.len()).is_some_and(|start| start.eq_ignore_ascii_case(PREFIX));
    let mut found = Vec::new();
    for name in variables.filter(|name| !is_read(name)) {
        if let Some(key) = keys.iter().find(|key| letters(&variable(key)) == letters(&name)) {
            let mut problem = Problem::new(key, "it is not read", format!("rename it to {}", variable(key)));
            problem.place = Origin::Environment(name).to_string();
            found.push(problem);
        }
    }
    found
}

/// The environment variable of a key.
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
