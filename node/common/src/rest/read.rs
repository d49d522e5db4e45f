//! Parses messages from JSON as strictly as LND's REST gateway does: unknown and duplicate fields are errors.
//!
//! prost-reflect's deserializer cannot replace this module: it accepts duplicate fields, and its error messages differ from LND's
//! and from those of our releases.

use anyhow::anyhow;
use base64::Engine as _;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::Number;
use std::collections::HashMap;
use std::fmt;

/// Accepts base64 with or without padding.
const LENIENT: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);

/// Parses a message. Like LND, treats empty input as an empty message and ignores anything after the first JSON value.
///
/// # Errors
/// The JSON is invalid or does not match the message type. The error gives the position.
pub fn read(kind: &MessageDescriptor, text: &[u8]) -> anyhow::Result<DynamicMessage> {
    if text.iter().all(u8::is_ascii_whitespace) {
        return Ok(DynamicMessage::new(kind.clone()));
    }
    // serde_json rejects nesting deeper than 128 levels.
    let mut reader = serde_json::Deserializer::from_slice(text);
    Message(kind).deserialize(&mut reader).map_err(|error| anyhow!(position_first(&error.to_string())))
}

/// Moves the line and column to the start of a serde_json error message, as in LND's messages.
fn position_first(error: &str) -> String {
    match error.rsplit_once(" at line ") {
        Some((what, place)) => format!("proto: (line {}): {what}", place.replace(" column ", ":")),
        None => format!("proto: {error}"),
    }
}

struct Message<'a>(&'a MessageDescriptor);

impl<'de> DeserializeSeed<'de> for Message<'_> {
    type Value = DynamicMessage;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<DynamicMessage, D::Error> {
        from.deserialize_map(self)
    }
}

impl<'de> Visitor<'de> for Message<'_> {
    type Value = DynamicMessage;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<DynamicMessage, A::Error> {
        let mut message = DynamicMessage::new(self.0.clone());
        let mut seen = Vec::new();
        while let Some(name) = entries.next_key::<String>()? {
            let field = self.0.get_field_by_json_name(&name).or_else(|| self.0.get_field_by_name(&name));
            let field = field.ok_or_else(|| A::Error::custom(format!("unknown field {name:?}")))?;
            if seen.contains(&field.number()) {
                return Err(A::Error::custom(format!("duplicate field {name:?}")));
            }
            seen.push(field.number());
            let Some(value) = entries.next_value_seed(FieldVisitor(&field))? else { continue };
            if let Some(oneof) = field.containing_oneof()
                && oneof.fields().any(|other| message.has_field(&other))
            {
                return Err(A::Error::custom(format!("{name:?}: {} is already set", oneof.full_name())));
            }
            message.set_field(&field, value);
        }
        Ok(message)
    }
}

/// Deserializes a field's value. `null` leaves the field unset.
struct FieldVisitor<'a>(&'a FieldDescriptor);

impl<'de> DeserializeSeed<'de> for FieldVisitor<'_> {
    type Value = Option<Value>;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Option<Value>, D::Error> {
        from.deserialize_option(self)
    }
}

impl<'de> Visitor<'de> for FieldVisitor<'_> {
    type Value = Option<Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_none<E>(self) -> Result<Option<Value>, E> {
        Ok(None)
    }

    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<Option<Value>, D::Error> {
        let kind = self.0.kind();
        let value = if self.0.is_map() {
            let entry = kind.as_message().ok_or_else(|| D::Error::custom("the field is not a map"))?;
            from.deserialize_map(MapVisitor(entry))?
        } else if self.0.is_list() {
            from.deserialize_seq(ListVisitor(&kind))?
        } else {
            SingleValue(&kind).deserialize(from)?
        };
        Ok(Some(value))
    }
}

struct ListVisitor<'a>(&'a Kind);

impl<'de> Visitor<'de> for ListVisitor<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut values: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(value) = values.next_element_seed(SingleValue(self.0))? {
            list.push(value);
        }
        Ok(Value::List(list))
    }
}

struct MapVisitor<'a>(&'a MessageDescriptor);

impl<'de> Visitor<'de> for MapVisitor<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Value, A::Error> {
        let (keys, values) = (self.0.map_entry_key_field().kind(), self.0.map_entry_value_field().kind());
        let mut map = HashMap::new();
        while let Some(name) = entries.next_key::<String>()? {
            let key = value_of(&keys, Scalar::Text(&name)).and_then(Value::into_map_key);
            let key =
                key.ok_or_else(|| A::Error::custom(format!("invalid value for {keys:?} key: {name:?}")))?;
            if map.insert(key, entries.next_value_seed(SingleValue(&values))?).is_some() {
                return Err(A::Error::custom(format!("duplicate map key {name:?}")));
            }
        }
        Ok(Value::Map(map))
    }
}

/// Deserializes a single value: a scalar or a message.
struct SingleValue<'a>(&'a Kind);

impl<'de> DeserializeSeed<'de> for SingleValue<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Value, D::Error> {
        match self.0 {
            Kind::Message(message) => Message(message).deserialize(from).map(Value::Message),
            _ => from.deserialize_any(self),
        }
    }
}

impl SingleValue<'_> {
    fn take<E: Error>(&self, scalar: Scalar<'_>) -> Result<Value, E> {
        value_of(self.0, scalar)
            .ok_or_else(|| E::custom(format!("invalid value for {:?} type: {scalar}", self.0)))
    }
}

impl Visitor<'_> for SingleValue<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a value of type {:?}", self.0)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        self.take(Scalar::Bool(value))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<Value, E> {
        self.take(Scalar::Integer(value.into()))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<Value, E> {
        self.take(Scalar::Integer(value.into()))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        self.take(Scalar::Float(value))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<Value, E> {
        self.take(Scalar::Text(value))
    }
}

#[derive(Clone, Copy, Debug, derive_more::Display)]
enum Scalar<'a> {
    Bool(bool),
    Integer(i128),
    Float(f64),
    #[display("{_0:?}")]
    Text(&'a str),
}

fn value_of(kind: &Kind, scalar: Scalar<'_>) -> Option<Value> {
    match (kind, scalar) {
        (Kind::Bool, Scalar::Bool(value)) => Some(Value::Bool(value)),
        (Kind::String, Scalar::Text(text)) => Some(Value::String(text.to_owned())),
        (Kind::Bytes, Scalar::Text(text)) => {
            let alphabet = if text.contains(['-', '_']) { &URL_SAFE } else { &STANDARD };
            GeneralPurpose::new(alphabet, LENIENT).decode(text).ok().map(|bytes| Value::Bytes(bytes.into()))
        }
        (Kind::Enum(kind), Scalar::Text(text)) => {
            kind.get_value_by_name(text).map(|value| Value::EnumNumber(value.number()))
        }
        (Kind::Enum(_), _) => integer(scalar)?.try_into().ok().map(Value::EnumNumber),
        (Kind::Int32 | Kind::Sint32 | Kind::Sfixed32, _) => integer(scalar)?.try_into().ok().map(Value::I32),
        (Kind::Int64 | Kind::Sint64 | Kind::Sfixed64, _) => integer(scalar)?.try_into().ok().map(Value::I64),
        (Kind::Uint32 | Kind::Fixed32, _) => integer(scalar)?.try_into().ok().map(Value::U32),
        (Kind::Uint64 | Kind::Fixed64, _) => integer(scalar)?.try_into().ok().map(Value::U64),
        (Kind::Double, Scalar::Float(value)) => Some(Value::F64(value)),
        (Kind::Double, Scalar::Integer(value)) => value.to_string().parse().ok().map(Value::F64),
        (Kind::Double, Scalar::Text(text)) => text.parse().ok().map(Value::F64),
        _ => None,
    }
}

/// Converts a JSON number or numeric string, which may have an exponent, to an integer.
fn integer(scalar: Scalar<'_>) -> Option<i128> {
    match scalar {
        Scalar::Bool(_) => None,
        Scalar::Integer(value) => Some(value),
        // An integer that overflows 64 bits arrives as a float, possibly rounded to `i64::MIN`, so the bounds are
        // exclusive.
        Scalar::Float(value) => {
            let is_whole = value.fract() == 0.0 && value > i64::MIN as f64 && value < u64::MAX as f64;
            is_whole.then_some(value as i128)
        }
        Scalar::Text(text) if text.trim().len() < text.len() => None,
        Scalar::Text(text) => {
            let number: Number = serde_json::from_str(text).ok()?;
            let whole = number.as_i64().map(i128::from).or_else(|| number.as_u64().map(i128::from));
            whole.or_else(|| integer(Scalar::Float(number.as_f64()?)))
        }
    }
}
