//! Writes messages as JSON, exactly as LND's REST gateway does: original field names, 64-bit integers as strings, bytes
//! in base64, and enum values by name. Every field that is not part of a `oneof` is written, even if it has its default
//! value.
//!
//! prost-reflect's serializer cannot reproduce LND's output: it omits unset message fields instead of writing `null`,
//! orders fields by number instead of by declaration, and does not sort map keys.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;
use prost_reflect::prost_types::FileDescriptorSet;
use prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, MethodDescriptor,
    ReflectMessage as _, Value,
};
use std::collections::HashMap;
use std::fmt::Write as _;

/// The protobuf descriptors of all messages, and a JSON writer for them.
#[derive(Debug)]
pub struct MessageDescriptors {
    /// All descriptors.
    pub pool: DescriptorPool,
    /// Each message's fields in declaration order, which is also their order in JSON.
    fields: HashMap<String, Vec<FieldDescriptor>>,
}

/// Whether to escape HTML characters, such as `<` as `\u003c`. LND escapes them only in streams, whose messages pass
/// through Go's JSON encoder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HtmlEscaping {
    /// Write them unchanged.
    Plain,
    /// Escape them.
    Escaped,
}

impl MessageDescriptors {
    /// Decodes a file descriptor set, and adds the files of `mux.v1`.
    ///
    /// # Errors
    /// The descriptors are invalid.
    pub fn new(descriptors: &[u8]) -> anyhow::Result<Self> {
        let mut pool = DescriptorPool::decode(descriptors).map_err(anyhow::Error::msg)?;
        let own = FileDescriptorSet::decode(mux_proto::DESCRIPTORS).map_err(anyhow::Error::msg)?;
        let own = own.file.into_iter().filter(|file| file.package() == "mux.v1");
        pool.add_file_descriptor_protos(own).map_err(anyhow::Error::msg)?;
        let in_order = |message: MessageDescriptor| {
            let described = message.descriptor_proto().field.iter();
            let fields = described.filter_map(|field| message.get_field_by_name(field.name())).collect();
            (message.full_name().to_owned(), fields)
        };
        let fields = pool.all_messages().map(in_order).collect();
        Ok(Self { pool, fields })
    }

    /// Returns the descriptor of the RPC named `service/method`.
    pub fn method(&self, call: &str) -> Option<MethodDescriptor> {
        let (service, name) = call.split_once('/')?;
        self.pool.get_service_by_name(service)?.methods().find(|method| method.name() == name)
    }

    /// Returns a message's fields in declaration order.
    pub fn fields_of(&self, message: &MessageDescriptor) -> &[FieldDescriptor] {
        self.fields.get(message.full_name()).map_or(&[], Vec::as_slice)
    }

    /// Appends a message to `out` as JSON.
    pub fn write(&self, message: &DynamicMessage, markup: HtmlEscaping, out: &mut String) {
        JsonWriter { messages: self, markup, out }.message(message);
    }
}

/// Appends `text` to `out` as a JSON string.
pub(crate) fn write_text(text: &str, markup: HtmlEscaping, out: &mut String) {
    out.push('"');
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' if markup == HtmlEscaping::Escaped => escaped(c, out),
            '\0'..' ' => escaped(c, out),
            _ => out.push(c),
        }
    }
    out.push('"');
}

fn escaped(c: char, out: &mut String) {
    plainly(out, format_args!("\\u{:04x}", u32::from(c)));
}

/// Appends formatted text without escaping. Writing to a `String` cannot fail.
fn plainly(out: &mut String, what: std::fmt::Arguments<'_>) {
    let _ = out.write_fmt(what);
}

struct JsonWriter<'a> {
    messages: &'a MessageDescriptors,
    markup: HtmlEscaping,
    out: &'a mut String,
}

impl JsonWriter<'_> {
    fn message(&mut self, message: &DynamicMessage) {
        self.out.push('{');
        let mut first = true;
        for field in self.messages.fields_of(&message.descriptor()) {
            let is_there = message.has_field(field);
            if !is_there && field.containing_oneof().is_some() {
                continue;
            }
            if !std::mem::take(&mut first) {
                self.out.push(',');
            }
            plainly(self.out, format_args!("\"{}\":", field.name()));
            let is_message = matches!(field.kind(), Kind::Message(_)) && !field.is_list() && !field.is_map();
            if !is_there && is_message {
                self.out.push_str("null");
            } else {
                self.value(&message.get_field(field), &field.kind());
            }
        }
        self.out.push('}');
    }

    fn value(&mut self, value: &Value, kind: &Kind) {
        match value {
            Value::Bool(value) => plainly(self.out, format_args!("{value}")),
            Value::I32(value) => plainly(self.out, format_args!("{value}")),
            Value::U32(value) => plainly(self.out, format_args!("{value}")),
            Value::I64(value) => plainly(self.out, format_args!("\"{value}\"")),
            Value::U64(value) => plainly(self.out, format_args!("\"{value}\"")),
            Value::F32(value) => self.float(f64::from(*value)),
            Value::F64(value) => self.float(*value),
            Value::String(text) => write_text(text, self.markup, self.out),
            Value::Bytes(bytes) => {
                self.out.push('"');
                STANDARD.encode_string(bytes, self.out);
                self.out.push('"');
            }
            Value::EnumNumber(number) => {
                let value = kind.as_enum().and_then(|kind| kind.get_value(*number));
                match value {
                    Some(value) => plainly(self.out, format_args!("\"{}\"", value.name())),
                    None => plainly(self.out, format_args!("{number}")),
                }
            }
            Value::Message(message) => self.message(message),
            Value::List(values) => self.list(values, kind),
            Value::Map(entries) => self.map(entries, kind),
        }
    }

    /// Writes a float, with strings for NaN and the infinities. None of the messages served today has a float field.
    fn float(&mut self, value: f64) {
        if value.is_finite() {
            plainly(self.out, format_args!("{value}"));
        } else if value.is_nan() {
            self.out.push_str("\"NaN\"");
        } else {
            self.out.push_str(if value > 0.0 { "\"Infinity\"" } else { "\"-Infinity\"" });
        }
    }

    fn list(&mut self, values: &[Value], kind: &Kind) {
        self.out.push('[');
        for (place, value) in values.iter().enumerate() {
            if place > 0 {
                self.out.push(',');
            }
            self.value(value, kind);
        }
        self.out.push(']');
    }

    fn map(&mut self, entries: &HashMap<MapKey, Value>, kind: &Kind) {
        let Some(entry) = kind.as_message() else { return };
        let kind = entry.map_entry_value_field().kind();
        let mut sorted: Vec<(&MapKey, &Value)> = entries.iter().collect();
        sorted.sort_unstable_by_key(|(key, _)| *key);
        self.out.push('{');
        for (place, (key, value)) in sorted.into_iter().enumerate() {
            if place > 0 {
                self.out.push(',');
            }
            match key {
                MapKey::String(key) => write_text(key, self.markup, self.out),
                MapKey::Bool(key) => plainly(self.out, format_args!("\"{key}\"")),
                MapKey::I32(key) => plainly(self.out, format_args!("\"{key}\"")),
                MapKey::I64(key) => plainly(self.out, format_args!("\"{key}\"")),
                MapKey::U32(key) => plainly(self.out, format_args!("\"{key}\"")),
                MapKey::U64(key) => plainly(self.out, format_args!("\"{key}\"")),
            }
            self.out.push(':');
            self.value(value, &kind);
        }
        self.out.push('}');
    }
}
