//! Parses request fields from a URL's path and query.

use super::url;
use anyhow::{Context as _, anyhow, bail};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage as _, Value};

/// Sets a field from a path segment.
///
/// # Errors
/// The field is unknown or its value is invalid. The message mirrors grpc-gateway's.
pub fn from_path(message: &mut DynamicMessage, name: &str, text: &str) -> anyhow::Result<()> {
    let Some(field) = message.descriptor().get_field_by_name(name) else {
        bail!("missing parameter {name}");
    };
    let value = value_of(&field, text, IntegerBase::Any)
        .map_err(|error| anyhow!("type mismatch, parameter: {name}, error: {error:#}"))?;
    message.set_field(&field, value);
    Ok(())
}

/// Sets fields from the query. Skips unknown names, and the fields in `taken`, which the path has already set.
///
/// # Errors
/// The query or a value is invalid. The message mirrors grpc-gateway's.
pub fn from_query(
    message: &mut DynamicMessage,
    query: &str,
    taken: &[(&'static str, String)],
) -> anyhow::Result<()> {
    for (mut name, mut values) in url::parameters(query)? {
        // A map entry is written as `map[key]=value`.
        if let Some((map, key)) = name.strip_suffix(']').and_then(|name| name.rsplit_once('[')) {
            values.insert(0, key.to_owned());
            name = map.to_owned();
        }
        let path: Vec<&str> = name.split('.').collect();
        let first = path.first().and_then(|first| field_named(&message.descriptor(), first));
        if first.is_some_and(|first| taken.iter().any(|(name, _)| *name == first.name())) {
            continue;
        }
        populate(message, &path, &values)?;
    }
    Ok(())
}

/// Finds a field by its protobuf name or its JSON name.
fn field_named(message: &MessageDescriptor, name: &str) -> Option<FieldDescriptor> {
    message.get_field_by_name(name).or_else(|| message.get_field_by_json_name(name))
}

fn populate(message: &mut DynamicMessage, path: &[&str], values: &[String]) -> anyhow::Result<()> {
    let Some((name, rest)) = path.split_first() else { return Ok(()) };
    let Some(field) = field_named(&message.descriptor(), name) else { return Ok(()) };
    if !rest.is_empty() {
        return match message.get_field_mut(&field) {
            Value::Message(inner) => populate(inner, rest, values),
            _ => Err(anyhow!("invalid path: {name:?} is not a message")),
        };
    }
    if let Some(oneof) = field.containing_oneof()
        && oneof.fields().any(|other| message.has_field(&other))
    {
        bail!("field already set for oneof {:?}", oneof.name());
    }
    let parsed = |what: &str, text: &String| {
        value_of(&field, text, IntegerBase::Ten).with_context(|| format!("parsing {what} {:?}", field.name()))
    };
    if let (Kind::Message(entry), [key, value]) = (field.kind(), values)
        && field.is_map()
    {
        let part = |what: &str, of: FieldDescriptor, text: &String| {
            value_of(&of, text, IntegerBase::Ten)
                .with_context(|| format!("parsing map {what} {:?}", field.name()))
        };
        let key = part("key", entry.map_entry_key_field(), key)?.into_map_key();
        let value = part("value", entry.map_entry_value_field(), value)?;
        if let (Some(key), Value::Map(map)) = (key, message.get_field_mut(&field)) {
            map.insert(key, value);
        }
        return Ok(());
    }
    if field.is_list() {
        let list: anyhow::Result<Vec<Value>> = values.iter().map(|text| parsed("list", text)).collect();
        message.set_field(&field, Value::List(list?));
        return Ok(());
    }
    match values {
        [text] => {
            message.set_field(&field, parsed("field", text)?);
            Ok(())
        }
        _ => Err(anyhow!("too many values for field {:?}: {}", field.name(), values.join(", "))),
    }
}

/// The number bases that are accepted for integers. grpc-gateway accepts `0x10` in a path, but not in a query.
#[derive(Clone, Copy)]
enum IntegerBase {
    Ten,
    Any,
}

fn value_of(field: &FieldDescriptor, text: &str, base: IntegerBase) -> anyhow::Result<Value> {
    match field.kind() {
        _ if field.is_map() => Err(anyhow!("unsupported message type: {:?}", field.full_name())),
        Kind::Bool => match text {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(Value::Bool(true)),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(Value::Bool(false)),
            _ => Err(wrong_number("ParseBool", text, "invalid syntax")),
        },
        Kind::String => Ok(Value::String(text.to_owned())),
        Kind::Bytes => {
            // An unescaped `+` in a query arrives as a space.
            let bytes = STANDARD.decode(text.replace(' ', "+")).or_else(|_| URL_SAFE.decode(text));
            bytes.map(|bytes| Value::Bytes(bytes.into())).context("illegal base64 data")
        }
        Kind::Enum(kind) => {
            let by_name = kind.get_value_by_name(text);
            let value = by_name.or_else(|| text.parse().ok().and_then(|number| kind.get_value(number)));
            let value = value.with_context(|| format!("{text:?} is not a valid value"))?;
            Ok(Value::EnumNumber(value.number()))
        }
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => signed(text, base, Value::I32),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => signed(text, base, Value::I64),
        Kind::Uint32 | Kind::Fixed32 => unsigned(text, base, Value::U32),
        Kind::Uint64 | Kind::Fixed64 => unsigned(text, base, Value::U64),
        Kind::Double => {
            text.parse().map(Value::F64).map_err(|_| wrong_number("ParseFloat", text, "invalid syntax"))
        }
        Kind::Float | Kind::Message(_) => Err(anyhow!("unsupported message type: {:?}", field.full_name())),
    }
}

fn wrong_number(reader: &str, text: &str, why: &str) -> anyhow::Error {
    anyhow!("strconv.{reader}: parsing {text:?}: {why}")
}

/// Splits a number into its digits and its radix.
fn digits(text: &str, base: IntegerBase) -> (&str, u32) {
    let IntegerBase::Any = base else { return (text, 10) };
    match text.as_bytes() {
        [b'0', b'x' | b'X', ..] => (&text[2..], 16),
        [b'0', b'b' | b'B', ..] => (&text[2..], 2),
        [b'0', b'o' | b'O', ..] => (&text[2..], 8),
        [b'0', _, ..] => (text, 8),
        _ => (text, 10),
    }
}

/// Parses an unsigned number. Returns `Ok(None)` if it overflows `u64`.
fn magnitude(text: &str, base: IntegerBase) -> Result<Option<u64>, ()> {
    let (digits, radix) = digits(text, base);
    if digits.is_empty() || !digits.chars().all(|digit| digit.is_digit(radix)) {
        return Err(());
    }
    Ok(u64::from_str_radix(digits, radix).ok())
}

fn unsigned<N: TryFrom<u64>>(text: &str, base: IntegerBase, made: fn(N) -> Value) -> anyhow::Result<Value> {
    let wrong = |why| wrong_number("ParseUint", text, why);
    let number = magnitude(text, base).map_err(|()| wrong("invalid syntax"))?;
    let number = number.and_then(|number| N::try_from(number).ok());
    number.map(made).ok_or_else(|| wrong("value out of range"))
}

fn signed<N: TryFrom<i128>>(text: &str, base: IntegerBase, made: fn(N) -> Value) -> anyhow::Result<Value> {
    let wrong = |why| wrong_number("ParseInt", text, why);
    let (sign, plain) = match text.strip_prefix('-') {
        Some(plain) => (-1, plain),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    let number = magnitude(plain, base).map_err(|()| wrong("invalid syntax"))?;
    let number = number.and_then(|number| N::try_from(i128::from(number).saturating_mul(sign)).ok());
    number.map(made).ok_or_else(|| wrong("value out of range"))
}
