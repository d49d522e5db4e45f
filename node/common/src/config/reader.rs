//! Deserializes the merged configuration into typed sections, and reports every unknown, missing or mistyped key.
//!
//! An invalid value is recorded and replaced by the example's value, so that one pass finds all errors. A configuration
//! with a replaced value is never used.

use super::layers::variable;
use super::problem::Problem;
use crate::input::switch::switch;
use figment::error::Kind;
use figment::value::{Dict, Value};
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;

/// Minimum Jaro-Winkler similarity for suggesting a key name. Identical names score 1.
const SIMILAR: f64 = 0.8;

/// Maximum number of errors to report. A file with more errors is probably the wrong file, or corrupt.
const MISTAKES_MAX: usize = 100;

/// The text with which serde's type errors say that a boolean was expected.
const EXPECTED_BOOLEAN: &str = "a boolean";

/// The separator between the cause and the suggested fix in error messages from [`crate::input`].
const REMEDY: &str = ": write ";

/// Deserializes a configuration section by section, and collects the errors.
pub struct ConfigReader<'a> {
    /// The parsed example configuration. Its values stand in for invalid ones, so that checking can continue.
    pub example: &'a Dict,
    problems: Vec<Problem>,
    replaced: BTreeSet<String>,
}

impl<'a> ConfigReader<'a> {
    /// Creates a reader that replaces invalid values with those in `example`.
    pub fn new(example: &'a Dict) -> Self {
        Self { example, problems: Vec::new(), replaced: BTreeSet::new() }
    }

    /// Reports the keys in `left`, which no section consumed, as unknown. Returns all problems, and the keys whose
    /// invalid values were replaced with values from the example file.
    pub fn finish(mut self, left: &Dict) -> (Vec<Problem>, BTreeSet<String>) {
        for name in left.keys().take(MISTAKES_MAX) {
            let known: Vec<&str> = self.example.keys().map(String::as_str).collect();
            self.unknown("", name, &known);
        }
        if self.is_full() {
            self.problems.truncate(MISTAKES_MAX);
            let wrong = format!("too many errors: only the first {MISTAKES_MAX} are shown");
            let remedy = "check that this is the right file, or fix these errors first";
            self.problems.push(Problem::new("(file)", wrong, remedy));
        }
        (self.problems, self.replaced)
    }

    /// Removes the section `name` from `given` and deserializes it.
    pub fn section<T: DeserializeOwned>(&mut self, given: &mut Dict, name: &str) -> T {
        let model = self.example.get(name).and_then(Value::as_dict).cloned().unwrap_or_default();
        let value = given.remove(name).unwrap_or_else(|| Dict::new().into());
        let value = self.dict(name, value);
        self.table(name, value, &model)
    }

    /// Reads all `[[name]]` blocks.
    pub fn tables<T: DeserializeOwned>(&mut self, given: &mut Dict, name: &str) -> Vec<T> {
        let models = self.example.get(name).and_then(Value::as_array).and_then(|all| all.first());
        let model = models.and_then(Value::as_dict).cloned().unwrap_or_default();
        self.blocks(name, given.remove(name), &model)
    }

    /// Deserializes each table of the list at `path`.
    pub fn blocks<T: DeserializeOwned>(&mut self, path: &str, list: Option<Value>, model: &Dict) -> Vec<T> {
        let mut read = Vec::new();
        for (at, one) in self.list(path, list).into_iter().enumerate() {
            let path = format!("{path}[{at}]");
            let one = self.dict(&path, one);
            read.push(self.table(&path, one, model));
        }
        read
    }

    /// Returns the elements of `value`, and records an error at `path` if it is set but is not a list.
    pub fn list(&mut self, path: &str, value: Option<Value>) -> Vec<Value> {
        match value {
            None => Vec::new(),
            Some(Value::Array(_, list)) => list,
            Some(_) => {
                self.replaced.insert(path.to_owned());
                let remedy = format!("write one [[{path}]] block per entry");
                self.problems.push(Problem::new(path, "expected a list of tables", remedy));
                Vec::new()
            }
        }
    }

    /// Returns `value` as a table, and records an error at `path` if it is not one.
    pub fn dict(&mut self, path: &str, value: Value) -> Dict {
        match value {
            Value::Dict(_, dict) => dict,
            _ => {
                self.replaced.insert(path.to_owned());
                let remedy = format!("write [{path}] followed by its keys");
                self.problems.push(Problem::new(path, "expected a table", remedy));
                Dict::new()
            }
        }
    }

    fn is_full(&self) -> bool {
        self.problems.len() >= MISTAKES_MAX
    }

    /// Deserializes one table, and records and replaces invalid keys one at a time.
    pub fn table<T: DeserializeOwned>(&mut self, path: &str, mut given: Dict, model: &Dict) -> T {
        // A key needs at most two iterations: one to unquote its value, and one to replace it.
        for _ in 0..=given.len().saturating_add(model.len()).saturating_mul(2) {
            match Value::from(given.clone()).deserialize::<T>() {
                Ok(read) => return read,
                Err(_) if self.is_full() => {
                    self.replaced.insert(path.to_owned());
                    break;
                }
                Err(error) => self.recover(path, &error, &mut given, model),
            }
        }
        Value::from(model.clone()).deserialize().expect("all values in the example file should be valid")
    }

    fn recover(&mut self, path: &str, error: &figment::Error, given: &mut Dict, model: &Dict) {
        match &error.kind {
            Kind::UnknownField(name, known) => {
                given.remove(name);
                self.unknown(path, name, known);
            }
            Kind::MissingField(name) => {
                let key = format!("{path}.{name}");
                let remedy = match path.contains('[') {
                    true => "add the key".to_owned(),
                    false => format!("set it in the file, with --set, or in {}", variable(&key)),
                };
                self.problem(&key, "this required key is missing".to_owned(), &remedy);
                self.replace(given, model, name);
            }
            kind => {
                let name = error.path.first().cloned().unwrap_or_default();
                if let Kind::InvalidType(_, expected) = kind
                    && let Some(value) =
                        given.get(&name).and_then(|value| unquoted(value, &expected.to_string()))
                {
                    given.insert(name, value);
                    return;
                }
                let rest = error.path.get(1..).unwrap_or_default().join(".");
                let key = format!("{path}.{name}");
                let shown = if rest.is_empty() { key.clone() } else { format!("{key}.{rest}") };
                let (wrong, remedy) = explain(kind, &name);
                self.problem(&shown, wrong, &remedy);
                self.replaced.insert(key);
                self.replace(given, model, &name);
            }
        }
    }

    fn problem(&mut self, key: &str, wrong: String, remedy: &str) {
        self.replaced.insert(key.to_owned());
        self.problems.push(Problem::new(key, wrong, remedy));
    }

    fn replace(&self, given: &mut Dict, model: &Dict, name: &str) {
        match model.get(name) {
            Some(value) => given.insert(name.to_owned(), value.clone()),
            None => given.remove(name),
        };
    }

    /// Records that the key `name` in the table `path` is unknown, and suggests one of the `known` keys.
    pub fn unknown(&mut self, path: &str, name: &str, known: &[&str]) {
        let key = if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
        let similar = |known: &&&str| strsim::jaro_winkler(name, known);
        let best = known.iter().max_by(|a, b| similar(a).total_cmp(&similar(b)));
        let elsewhere = self.example.iter().find(|(_, section)| {
            section.as_dict().is_some_and(|section| section.contains_key(name)) && !path.is_empty()
        });
        let remedy = match (best.filter(|best| similar(best) >= SIMILAR), elsewhere) {
            (Some(best), _) => format!("did you mean {best:?}? Valid keys: {}", known.join(", ")),
            (None, Some((section, _))) => format!("move it to [{section}]"),
            (None, None) => format!("remove it, or use one of: {}", known.join(", ")),
        };
        self.problems.push(Problem::new(key, "unknown key", remedy));
    }
}

/// Converts a quoted number or boolean to its value. Returns `None` for any other value.
fn unquoted(value: &Value, expected: &str) -> Option<Value> {
    let text = value.as_str()?.trim();
    if expected == EXPECTED_BOOLEAN {
        return switch(text).ok().map(Value::from);
    }
    text.parse::<u64>().map(Value::from).or_else(|_| text.parse::<f64>().map(Value::from)).ok()
}

/// Returns whether the key `name` holds the path of a secret file.
fn is_file_of_secret(name: &str) -> bool {
    matches!(name, "seed_file" | "tls_key" | "macaroon")
}

/// Translates serde's name of an expected type into plain words.
fn in_words(expected: &impl ToString) -> String {
    match expected.to_string().as_str() {
        "u8" => format!("a whole number up to {}", u8::MAX),
        "u16" => format!("a whole number up to {}", u16::MAX),
        "u32" => format!("a whole number up to {}", u32::MAX),
        "u64" | "usize" => "a whole number".into(),
        "f32" | "f64" => "a number".into(),
        EXPECTED_BOOLEAN => "true or false".into(),
        other => other.into(),
    }
}

fn explain(kind: &Kind, name: &str) -> (String, String) {
    match kind {
        Kind::UnknownVariant(value, known) => {
            (format!("{value:?} is not allowed"), format!("use one of: {}", known.join(", ")))
        }
        // Do not quote the value, which may be the secret itself instead of its path.
        Kind::InvalidType(..) | Kind::InvalidValue(..) if is_file_of_secret(name) => {
            ("expected the path of a file".to_owned(), "write the path in quotes".to_owned())
        }
        Kind::InvalidType(found, expected) | Kind::InvalidValue(found, expected) => {
            (format!("found {found}, expected {}", in_words(expected)), "correct the value".to_owned())
        }
        // Errors from `crate::input` already include a suggested fix.
        Kind::Message(why) if why.contains(REMEDY) => {
            let (wrong, remedy) = why.split_once(REMEDY).unwrap_or((why.as_str(), ""));
            (wrong.to_owned(), format!("write {remedy}"))
        }
        Kind::Message(why) if name == "pubkey" => {
            (why.clone(), "copy identity_pubkey (66 hexadecimal digits) from `lncli getinfo`".to_owned())
        }
        other => (other.to_string(), "correct the value".to_owned()),
    }
}
