//! Compares two responses field by field.

use super::exceptions::{Difference, EXCEPTIONS};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, Kind, ReflectMessage as _, Value};
use std::collections::{BTreeMap, BTreeSet};
use tonic::Status;

/// The fields with Unix times. The two sides handle a step at slightly different times.
const TIMES: [&str; 5] = ["creation_date", "settle_date", "accept_time", "resolve_time", "timestamp"];
const TIME_TOLERANCE_S: i64 = 10;

/// The combinations of an invoice's state and its last HTLC's state that a run must compare.
const STATES: [(&str, &str); 6] = [
    ("OPEN", ""),
    ("OPEN", "ACCEPTED"),
    ("ACCEPTED", "ACCEPTED"),
    ("SETTLED", "SETTLED"),
    ("CANCELED", ""),
    ("CANCELED", "CANCELED"),
];

/// The values of a response by path, such as `htlcs.0.state`. An error has the single path `error`.
pub type Fields = BTreeMap<String, String>;

pub struct Comparison {
    pool: DescriptorPool,
    /// The values that each side chooses for itself, such as hashes, each with a name that is the same on both sides.
    names: [BTreeMap<String, String>; 2],
    /// Whether the two sides may learn an outcome at different times, and a lost payment may leave a gap in the settle index.
    pub allows_late_outcomes: bool,
    responses: usize,
    states: BTreeSet<(String, String)>,
    used: BTreeSet<&'static str>,
    /// The first example of each unexpected difference, by call and field.
    unexpected: BTreeMap<(String, String), String>,
}

impl Comparison {
    pub fn new() -> Self {
        Self {
            pool: DescriptorPool::decode(mux_proto::LND_DESCRIPTORS).unwrap(),
            names: Default::default(),
            allows_late_outcomes: false,
            responses: 0,
            states: BTreeSet::new(),
            used: BTreeSet::new(),
            unexpected: BTreeMap::new(),
        }
    }

    /// Declares that LND's value and the replica's value correspond to each other.
    pub fn name(&mut self, name: &str, values: [String; 2]) {
        for (names, value) in self.names.iter_mut().zip(values) {
            names.insert(value, format!("<{name}>"));
        }
    }

    /// Compares the responses of LND and the replica, which are messages of the type `kind`.
    pub fn responses<T: Message>(&mut self, call: &str, kind: &str, responses: &[Result<T, Status>; 2]) {
        let [lnd, own] = [0, 1].map(|side| {
            let mut fields = Fields::new();
            match &responses[side] {
                Ok(message) => {
                    let mut dynamic = DynamicMessage::new(self.pool.get_message_by_name(kind).unwrap());
                    dynamic.transcode_from(message).unwrap();
                    flatten_message("", &dynamic, &mut fields);
                }
                Err(status) => {
                    drop(fields.insert("error".into(), format!("{:?}: {}", status.code(), status.message())))
                }
            }
            for value in fields.values_mut() {
                let word = value.rsplit(' ').next().unwrap_or_default();
                if let Some(name) = self.names[side].get(word) {
                    *value = value.replace(word, name);
                }
            }
            fields
        });
        self.fields(call, &lnd, &own);
    }

    /// Compares two values that are not protobuf messages.
    pub fn values(&mut self, call: &str, path: &str, values: [impl std::fmt::Debug; 2]) {
        let [lnd, own] = values.map(|value| Fields::from([(path.to_owned(), format!("{value:?}"))]));
        self.fields(call, &lnd, &own);
    }

    fn fields(&mut self, call: &str, lnd: &Fields, own: &Fields) {
        self.responses += 1;
        let last_htlc = lnd.iter().rfind(|(path, _)| path.starts_with("htlcs.") && path.ends_with(".state"));
        let state = lnd.get("state").cloned().unwrap_or_default();
        self.states.insert((state, last_htlc.map(|(_, state)| state.clone()).unwrap_or_default()));
        let has_error = lnd.contains_key("error") || own.contains_key("error");
        for path in lnd.keys().chain(own.keys()).filter(|path| !has_error || *path == "error") {
            let difference = Difference { call, path, lnd, own };
            let (field, (expected, found)) = (difference.field(), difference.values());
            let is_close = difference.numbers().is_some_and(|(expected, found)| {
                TIMES.iter().any(|time| field.ends_with(time)) && (expected - found).abs() <= TIME_TOLERANCE_S
            });
            let is_late = self.allows_late_outcomes
                && ["settle_date", "settle_index", "htlcs.resolve_time"].contains(&field.as_str())
                && difference.numbers().is_some_and(|(expected, found)| expected > 0 && found > 0);
            if expected == found || is_close || is_late {
                continue;
            }
            if let Some((name, _)) = EXCEPTIONS.iter().find(|(_, applies)| applies(&difference)) {
                self.used.insert(name);
            } else {
                let example =
                    format!("{path}, state {:?}: LND {expected:?}, replica {found:?}", lnd.get("state"));
                self.unexpected.entry((call.to_owned(), field)).or_insert(example);
            }
        }
    }

    pub fn assert_no_differences(&self) {
        println!("          {} pairs of responses compared", self.responses);
        let unexpected = self.unexpected.iter().map(|((call, _), example)| format!("{call}: {example}"));
        assert!(self.unexpected.is_empty(), "{}", unexpected.collect::<Vec<_>>().join("\n"));
    }

    /// Fails on any unexpected difference, on an exception that was never needed, and on a state that never occurred.
    pub fn finish(self) {
        self.assert_no_differences();
        let unused = EXCEPTIONS.iter().filter(|(name, _)| !self.used.contains(name));
        let unseen = STATES
            .iter()
            .filter(|(invoice, htlc)| !self.states.contains(&((*invoice).into(), (*htlc).into())));
        let problems: Vec<_> = unused
            .map(|(name, _)| format!("this exception was never needed: {name}"))
            .chain(unseen.map(|states| format!("these states never occurred: {states:?}")))
            .collect();
        assert!(problems.is_empty(), "{}", problems.join("\n"));
    }
}

fn flatten_message(prefix: &str, message: &DynamicMessage, fields: &mut Fields) {
    let is_unset = |field: &FieldDescriptor| field.supports_presence() && !message.has_field(field);
    for field in message.descriptor().fields().filter(|field| !is_unset(field)) {
        flatten(format!("{prefix}{}", field.name()), &message.get_field(&field), &field.kind(), fields);
    }
}

fn flatten(path: String, value: &Value, kind: &Kind, fields: &mut Fields) {
    let text = match (value, kind) {
        (Value::Message(message), _) => return flatten_message(&format!("{path}."), message, fields),
        (Value::List(items), _) => {
            return (0..)
                .zip(items)
                .for_each(|(at, item)| flatten(format!("{path}.{at}"), item, kind, fields));
        }
        (Value::Map(entries), _) => {
            for (key, item) in entries {
                flatten(format!("{path}.{}", Value::from(key.clone())), item, kind, fields);
            }
            return;
        }
        (Value::EnumNumber(number), Kind::Enum(names)) => names.get_value(*number).unwrap().name().to_owned(),
        (Value::Bytes(bytes), _) => hex::encode(bytes),
        (Value::String(text), _) => text.clone(),
        (other, _) => other.to_string(),
    };
    fields.insert(path, text);
}
