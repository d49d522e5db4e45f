//! Generates the OpenAPI 3.0 document from the protobuf descriptors and their comments.

use super::json::MessageDescriptors;
use super::table::{RestRoute, field_of, first_rules};
use muxd_access::rpc::{RPCS, Rpc, Verb};
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{FieldDescriptor, FileDescriptor, Kind, MessageDescriptor, MethodDescriptor};
use serde_json::{Map, Value, json};

/// Returns the OpenAPI document of all routes as JSON.
pub(super) fn describe(messages: &MessageDescriptors) -> String {
    let scope = "The part of LND's REST interface that replicas serve, and the JSON routes of mux.v1. \
        Subscriptions return a stream with one JSON object per line.";
    document(messages, first_rules(), env!("CARGO_PKG_VERSION"), scope).to_string()
}

fn rpc_of(rule: &RestRoute) -> Option<&'static Rpc> {
    RPCS.iter().find(|rpc| rpc.name() == rule.call)
}

fn document(
    messages: &MessageDescriptors,
    rules: impl Iterator<Item = RestRoute>,
    version: &str,
    scope: &str,
) -> Value {
    let mut paths = Map::new();
    let mut schemas = Schemas { messages, all: Map::new() };
    for rule in rules {
        let Some(method) = messages.method(rule.call) else { continue };
        let described = operation(&mut schemas, &rule, &method);
        let path = paths.entry(rule.template).or_insert_with(|| json!({}));
        if let Some(path) = path.as_object_mut() {
            path.insert(rule.verb.name().to_ascii_lowercase(), described);
        }
    }
    schemas.all.insert("Error".to_owned(), error());
    json!({
        "openapi": "3.0.3",
        "info": {
            "title": "The multiplexer's REST interface",
            "version": version,
            "description": format!("{scope} Bytes are base64 (in URLs: the URL-safe alphabet), 64-bit integers are strings."),
        },
        "security": [{ "macaroon": [] }],
        "paths": paths,
        "components": {
            "schemas": schemas.all,
            "securitySchemes": {
                "macaroon": {
                    "type": "apiKey",
                    "in": "header",
                    "name": "Grpc-Metadata-macaroon",
                    "description": "A macaroon in hexadecimal.",
                },
            },
            "responses": {
                "Error": {
                    "description": "An error, with its gRPC code.",
                    "content": { "application/json": { "schema": reference("Error") } },
                },
            },
        },
    })
}

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

fn error() -> Value {
    json!({
        "type": "object",
        "required": ["code", "message", "details"],
        "properties": {
            "code": { "type": "integer", "description": "The gRPC status code." },
            "message": { "type": "string" },
            "details": { "type": "array", "items": {} },
        },
    })
}

fn operation(schemas: &mut Schemas<'_>, rule: &RestRoute, method: &MethodDescriptor) -> Value {
    let answer = schemas.message(&method.output());
    let answer = if method.is_server_streaming() {
        json!({
            "type": "object",
            "description": "A line of the stream.",
            "properties": { "result": answer, "error": reference("Error") },
        })
    } else {
        answer
    };
    let mut described = json!({
        "operationId": rule.call.replace('/', "."),
        "tags": [method.parent_service().name()],
        "description": comment(&method.parent_file(), method.path()),
        "parameters": parameters(schemas, rule, method),
        "responses": {
            "200": {
                "description": if method.is_server_streaming() { "A stream." } else { "The response." },
                "content": { "application/json": { "schema": answer } },
            },
            "default": { "$ref": "#/components/responses/Error" },
        },
    });
    if let Some(described) = described.as_object_mut() {
        if rule.verb == Verb::Post {
            let schema = schemas.message(&method.input());
            let content = json!({ "application/json": { "schema": schema } });
            described.insert("requestBody".to_owned(), json!({ "content": content }));
        }
        if rpc_of(rule).is_some_and(|rpc| rpc.permissions.is_none()) {
            described.insert("security".to_owned(), json!([]));
        }
    }
    described
}

fn parameters(schemas: &mut Schemas<'_>, rule: &RestRoute, method: &MethodDescriptor) -> Vec<Value> {
    let in_path: Vec<&str> = rule.template.split('/').filter_map(field_of).collect();
    let input = method.input();
    let messages = schemas.messages;
    let fields = messages.fields_of(&input).iter().filter(|field| {
        let is_text = !field.is_map() && field.kind().as_message().is_none();
        in_path.contains(&field.name()) || rule.verb != Verb::Post && is_text
    });
    let mut all: Vec<Value> = fields
        .map(|field| {
            let is_in_path = in_path.contains(&field.name());
            json!({
                "name": field.name(),
                "in": if is_in_path { "path" } else { "query" },
                "required": is_in_path,
                "description": comment(&input.parent_file(), field.path()),
                "schema": schemas.value(field),
            })
        })
        .collect();
    if rpc_of(rule).is_some_and(|rpc| rpc.takes_idempotency_key()) {
        all.push(json!({
            "name": "Idempotency-Key",
            "in": "header",
            "description": "Repeating a request with the same key returns the same invoice or payment.",
            "schema": { "type": "string" },
        }));
    }
    all
}

/// The schemas that the document refers to, collected for `components.schemas`.
struct Schemas<'a> {
    messages: &'a MessageDescriptors,
    all: Map<String, Value>,
}

impl Schemas<'_> {
    /// Returns a reference to a message's schema, and adds the schema on first use.
    fn message(&mut self, message: &MessageDescriptor) -> Value {
        let name = message.full_name();
        if !self.all.contains_key(name) {
            // Insert a placeholder first, so that recursive messages terminate.
            self.all.insert(name.to_owned(), Value::Null);
            let messages = self.messages;
            let mut properties = Map::new();
            for field in messages.fields_of(message) {
                properties.insert(field.name().to_owned(), self.field(field));
            }
            let described = json!({
                "type": "object",
                "description": comment(&message.parent_file(), message.path()),
                "properties": properties,
                "additionalProperties": false,
            });
            self.all.insert(name.to_owned(), described);
        }
        reference(name)
    }

    fn field(&mut self, field: &FieldDescriptor) -> Value {
        let mut schema = self.value(field);
        if schema.get("$ref").is_some() {
            // OpenAPI 3.0 allows no other keys next to `$ref`.
            schema = json!({ "allOf": [schema], "nullable": true });
        }
        let text = comment(&field.parent_message().parent_file(), field.path());
        if let Some(schema) = schema.as_object_mut() {
            if !text.is_empty() {
                schema.insert("description".to_owned(), text.into());
            }
            if field.field_descriptor_proto().options.as_ref().is_some_and(|options| options.deprecated()) {
                schema.insert("deprecated".to_owned(), true.into());
            }
        }
        schema
    }

    fn value(&mut self, field: &FieldDescriptor) -> Value {
        let kind = field.kind();
        if field.is_map() {
            let values = kind.as_message().map(MessageDescriptor::map_entry_value_field);
            let values = values.map_or(Value::Null, |values| self.one(&values.kind()));
            return json!({ "type": "object", "additionalProperties": values });
        }
        let one = self.one(&kind);
        if field.is_list() { json!({ "type": "array", "items": one }) } else { one }
    }

    fn one(&mut self, kind: &Kind) -> Value {
        match kind {
            Kind::Bool => json!({ "type": "boolean" }),
            Kind::String => json!({ "type": "string" }),
            Kind::Bytes => json!({ "type": "string", "format": "byte" }),
            Kind::Float | Kind::Double => json!({ "type": "number" }),
            Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => {
                json!({ "type": "integer", "format": "int32", "minimum": i32::MIN, "maximum": i32::MAX })
            }
            Kind::Uint32 | Kind::Fixed32 => {
                json!({ "type": "integer", "format": "int64", "minimum": 0, "maximum": u32::MAX })
            }
            Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => {
                json!({ "type": "string", "format": "int64", "pattern": "^(0|-?[1-9][0-9]{0,18})$" })
            }
            Kind::Uint64 | Kind::Fixed64 => {
                json!({ "type": "string", "format": "uint64", "pattern": "^(0|[1-9][0-9]{0,19})$" })
            }
            Kind::Enum(kind) => {
                let names: Vec<String> = kind.values().map(|value| value.name().to_owned()).collect();
                json!({ "type": "string", "enum": names })
            }
            Kind::Message(message) => self.message(message),
        }
    }
}

/// Returns the leading comment of an item in a `.proto` file, joined into one line.
fn comment(file: &FileDescriptor, path: &[i32]) -> String {
    let file: &FileDescriptorProto = file.file_descriptor_proto();
    let locations = file.source_code_info.iter().flat_map(|info| &info.location);
    let text =
        locations.filter(|place| place.path == path).find_map(|place| place.leading_comments.as_deref());
    text.unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rest::MESSAGES;
    use mux_raft::machine::applications::Privilege;
    use std::collections::BTreeSet;

    fn is_for_applications(rule: &RestRoute) -> bool {
        rule.call.starts_with("mux.v1.")
            && !rule.call.starts_with("mux.v1.ConsoleService/")
            && rpc_of(rule).unwrap().applications.permits(&BTreeSet::from([Privilege::Webhooks]))
    }

    #[test]
    fn the_committed_openapi_file_describes_the_calls_of_applications() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/shop/openapi.json");
        let scope = "The JSON routes of mux.v1 that an application may call.";
        let current = document(&MESSAGES, first_rules().filter(is_for_applications), "1", scope);
        assert_eq!(current["paths"]["/mux/v1/pay"]["post"]["parameters"][0]["name"], "Idempotency-Key");
        for other in ["/v1/invoices", "/mux/v1/login", "/mux/v1/backup", "/mux/v1/firewall/rules"] {
            assert!(current["paths"].get(other).is_none(), "{other}");
        }
        if std::env::var_os("MUX_WRITE_OPENAPI").is_some() {
            std::fs::write(path, format!("{current:#}\n")).unwrap();
        }
        let committed: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
        assert!(
            committed == current,
            "openapi.json is outdated; regenerate it with: MUX_WRITE_OPENAPI=1 cargo test -p muxd-api openapi"
        );
    }
}
