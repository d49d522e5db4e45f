//! From the merged layers to typed sections, finding every key that is unknown, missing or of the wrong kind.
//!
//! A key that is wrong is noted and replaced by the example's value, and reading goes on: so one run finds all
//! mistakes. A configuration with such a key is never used.

use super::layers::variable;
use super::problem::Problem;
use crate::input::switch::switch;
use figment::error::Kind;
use figment::value::{Dict, Value};
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;

/// Names this similar are suggested (Jaro-Winkler; 1 is equal).
const SIMILAR: f64 = 0.8;

/// Nobody reads on: with so many mistakes the file is another one, or was damaged.
const MISTAKES_MAX: usize = 100;

/// What serde calls one.
const A_SWITCH: &str = "a boolean";

/// Where it begins in what a parser says.
const REMEDY: &str = ": write ";

/// Takes one section after the other out of what was given.
pub struct Reader<'a> {
    /// A valid value for every key.
    pub example: &'a Dict,
    problems: Vec<Problem>,
    replaced: BTreeSet<String>,
}

impl<'a> Reader<'a> {
    pub fn new(example: &'a Dict) -> Self {
        Self { example, problems: Vec::new(), replaced: BTreeSet::new() }
    }

    /// What is left belongs nowhere. Everything that is wrong, and the keys whose value is the example's.
    pub fn finish(mut self, left: &Dict) -> (Vec<Problem>, BTreeSet<String>) {
        for name in left.keys().take(MISTAKES_MAX) {
            let known: Vec<&str> = self.example.keys().map(String::as_str).collect();
            self.unknown("", name, &known);
        }
        if self.is_full() {
            self.problems.truncate(MISTAKES_MAX);
            let wrong =
                format!("there are more mistakes than these {MISTAKES_MAX}, and nobody looked further");
            let remedy = "see whether it is the right file, or mend these first";
            self.problems.push(Problem::new("all of it", wrong, remedy));
        }
        (self.problems, self.replaced)
    }

    pub fn section<T: DeserializeOwned>(&mut self, given: &mut Dict, name: &str) -> T {
        let model = self.example.get(name).and_then(Value::as_dict).cloned().unwrap_or_default();
        let value = given.remove(name).unwrap_or_else(|| Dict::new().into());
        let value = self.dict(name, value);
        self.table(name, value, &model)
    }

    /// `[[name]]` blocks.
    pub fn tables<T: DeserializeOwned>(&mut self, given: &mut Dict, name: &str) -> Vec<T> {
        let models = self.example.get(name).and_then(Value::as_array).and_then(|all| all.first());
        let model = models.and_then(Value::as_dict).cloned().unwrap_or_default();
        let mut read = Vec::new();
        for (at, one) in self.list(name, given.remove(name)).into_iter().enumerate() {
            let path = format!("{name}[{at}]");
            let one = self.dict(&path, one);
            read.push(self.table(&path, one, &model));
        }
        read
    }

    pub fn list(&mut self, path: &str, value: Option<Value>) -> Vec<Value> {
        match value {
            None => Vec::new(),
            Some(Value::Array(_, list)) => list,
            Some(_) => {
                self.replaced.insert(path.to_owned());
                let remedy = format!("write one [[{path}]] block for each");
                self.problems.push(Problem::new(path, "it must be a list of tables", remedy));
                Vec::new()
            }
        }
    }

    pub fn dict(&mut self, path: &str, value: Value) -> Dict {
        match value {
            Value::Dict(_, dict) => dict,
            _ => {
                self.replaced.insert(path.to_owned());
                let remedy = format!("write [{path}] and its keys below");
                self.problems.push(Problem::new(path, "it must be a table", remedy));
                Dict::new()
            }
        }
    }

    fn is_full(&self) -> bool {
        self.problems.len() >= MISTAKES_MAX
    }

    /// Reads one table, key by key if need be.
    pub fn table<T: DeserializeOwned>(&mut self, path: &str, mut given: Dict, model: &Dict) -> T {
        // Each turn mends one key, or takes it out of its quotes; a table has no more than this many.
        for _ in 0..=given.len().saturating_add(model.len()).saturating_mul(2) {
            match Value::from(given.clone()).deserialize::<T>() {
                Ok(read) => return read,
                Err(_) if self.is_full() => {
                    self.replaced.insert(path.to_owned());
                    break;
                }
                Err(error) => self.mend(path, &error, &mut given, model),
            }
        }
        Value::from(model.clone()).deserialize().expect("the example has a value of every key")
    }

    fn mend(&mut self, path: &str, error: &figment::Error, given: &mut Dict, model: &Dict) {
        match &error.kind {
            Kind::UnknownField(name, known) => {
                given.remove(name);
                self.unknown(path, name, known);
            }
            Kind::MissingField(name) => {
                let key = format!("{path}.{name}");
                let remedy = match path.contains('[') {
                    true => "add it".to_owned(),
                    false => format!("set it in the file, by --set, or in {}", variable(&key)),
                };
                self.problem(&key, "it is missing".to_owned(), &remedy);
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

    pub fn unknown(&mut self, path: &str, name: &str, known: &[&str]) {
        let key = if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
        let similar = |known: &&&str| strsim::jaro_winkler(name, known);
        let best = known.iter().max_by(|a, b| similar(a).total_cmp(&similar(b)));
        let elsewhere = self.example.iter().find(|(_, section)| {
            section.as_dict().is_some_and(|section| section.contains_key(name)) && !path.is_empty()
        });
        let remedy = match (best.filter(|best| similar(best) >= SIMILAR), elsewhere) {
            (Some(best), _) => format!("did you mean {best:?}? There are: {}", known.join(", ")),
            (None, Some((section, _))) => format!("it belongs into [{section}]"),
            (None, None) => format!("remove it, or use one of: {}", known.join(", ")),
        };
        self.problems.push(Problem::new(key, "there is no such key", remedy));
    }
}

/// The number, or yes or no, that somebody put in quotes. `None`: it is neither, or was not quoted.
fn unquoted(value: &Value, expected: &str) -> Option<Value> {
    let text = value.as_str()?.trim();
    if expected == A_SWITCH {
        return switch(text).ok().map(Value::from);
    }
    text.parse::<u64>().map(Value::from).or_else(|_| text.parse::<f64>().map(Value::from)).ok()
}

/// Whether this key names a file with a secret.
fn is_file_of_secret(name: &str) -> bool {
    matches!(name, "seed_file" | "tls_key" | "macaroon")
}

/// What a key takes, for people who do not write programs.
fn in_words(expected: &impl ToString) -> String {
    match expected.to_string().as_str() {
        "u8" => format!("a whole number up to {}", u8::MAX),
        "u16" => format!("a whole number up to {}", u16::MAX),
        "u32" => format!("a whole number up to {}", u32::MAX),
        "u64" | "usize" => "a whole number".into(),
        "f32" | "f64" => "a number".into(),
        A_SWITCH => "true or false".into(),
        other => other.into(),
    }
}

fn explain(kind: &Kind, name: &str) -> (String, String) {
    match kind {
        Kind::UnknownVariant(value, known) => {
            (format!("{value:?} is not allowed"), format!("use one of: {}", known.join(", ")))
        }
        // What was found may be the secret itself instead of its file's name.
        Kind::InvalidType(..) | Kind::InvalidValue(..) if is_file_of_secret(name) => {
            ("it must be the path of a file".to_owned(), "write the path in quotes".to_owned())
        }
        Kind::InvalidType(found, expected) | Kind::InvalidValue(found, expected) => {
            (format!("it is {found}, but must be {}", in_words(expected)), "correct the value".to_owned())
        }
        // Parsers say what to write instead.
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
