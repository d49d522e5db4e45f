//! Checks that `lnd_requests.txt` declares every RPC and request field of LND's API, and that its refusals are true.

use super::server::{Server, ServerOptions};
use bytes::{BufMut as _, Bytes};
use muxd_access::rpc;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};
use std::collections::{BTreeMap, BTreeSet};
use tonic::{Code, Status};
use tower::ServiceExt as _;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Treatment {
    Served,
    /// The error contains this text.
    Refused(&'static str),
    NoEffect,
}

/// The treatment of each field of an RPC, by its path. The empty path stands for a whole RPC.
type Fields = BTreeMap<&'static str, Treatment>;

/// Returns the declarations by `package.Service/Method`.
fn declarations() -> BTreeMap<String, Fields> {
    let (mut rpcs, mut service) = (BTreeMap::<_, Fields>::new(), "");
    for line in
        include_str!("lnd_requests.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        if line.starts_with('[') {
            service = line.trim_matches(['[', ']']);
            continue;
        }
        let mut columns = line.split('|').map(str::trim);
        let [methods, treatment, fields] = std::array::from_fn(|_| columns.next().unwrap_or_default());
        let treatment = match treatment.split_once(": ") {
            None if treatment == "served" => Treatment::Served,
            Some(("refused", text)) => Treatment::Refused(text),
            Some(("no effect", _reason)) => Treatment::NoEffect,
            _ => panic!("expected `served`, `refused: TEXT` or `no effect: REASON`: {line}"),
        };
        for method in methods.split(' ') {
            let declared = rpcs.entry(format!("{service}/{method}")).or_default();
            for field in fields.split(' ') {
                assert_eq!(declared.insert(field, treatment), None, "{method} {field} is declared twice");
            }
        }
    }
    rpcs
}

/// Returns the request message of each RPC in the descriptors.
fn requests() -> BTreeMap<String, MessageDescriptor> {
    let pool = DescriptorPool::decode(mux_proto::LND_DESCRIPTORS).unwrap();
    let methods = pool.services().flat_map(|service| service.methods().collect::<Vec<_>>());
    methods.map(|one| (format!("{}/{}", one.parent_service().full_name(), one.name()), one.input())).collect()
}

/// Adds the paths that need a declaration. A message that is refused or has no effect covers its own fields.
fn collect_paths(message: &MessageDescriptor, prefix: &str, declared: &Fields, paths: &mut BTreeSet<String>) {
    for field in message.fields() {
        let path = format!("{prefix}{}", field.name());
        let is_covered = declared.get(path.as_str()).is_some_and(|treatment| *treatment != Treatment::Served);
        match field.kind() {
            Kind::Message(inner) if !field.is_map() && !is_covered => {
                collect_paths(&inner, &format!("{path}."), declared, paths);
            }
            _ => drop(paths.insert(path)),
        }
    }
}

#[test]
fn every_rpc_and_request_field_is_declared() {
    let (declarations, requests) = (declarations(), requests());
    for name in requests.keys() {
        assert!(declarations.contains_key(name), "declare {name} in lnd_requests.txt");
    }
    for (name, declared) in &declarations {
        let is_refused = matches!(declared.get(""), Some(Treatment::Refused(_)));
        assert_eq!(
            rpc::find(&format!("/{name}")).is_none(),
            is_refused,
            "{name} contradicts the table of RPCs"
        );
        if is_refused {
            continue;
        }
        let mut paths = BTreeSet::new();
        collect_paths(&requests[name], "", declared, &mut paths);
        let named = declared.keys().filter(|path| !path.is_empty()).map(|path| (*path).to_owned()).collect();
        let wrong: Vec<_> = paths.symmetric_difference(&named).collect();
        assert!(wrong.is_empty(), "{name}: these fields are not declared, or do not exist: {wrong:?}");
    }
}

/// Returns a value that is not the field's default.
fn sample(field: &FieldDescriptor) -> Value {
    let one = match field.kind() {
        Kind::Message(inner) => Value::Message(DynamicMessage::new(inner)),
        Kind::Bool => Value::Bool(true),
        Kind::String => Value::String("1".into()),
        Kind::Bytes => Value::Bytes(Bytes::from_static(&[1])),
        Kind::Uint64 => Value::U64(1),
        other => panic!("add a sample of {other:?}"),
    };
    if field.is_list() { Value::List(vec![one]) } else { one }
}

async fn error_of(server: &Server, name: &str, message: &[u8]) -> Status {
    let mut frame = vec![0];
    frame.put_u32(message.len().try_into().unwrap());
    frame.extend(message);
    let request = http::Request::post(format!("/{name}")).header("content-type", "application/grpc");
    let body = tonic::body::Body::new(axum::body::Body::from(frame));
    let response = server.link().await.oneshot(request.body(body).unwrap()).await.unwrap();
    Status::from_header_map(response.headers()).unwrap_or_else(|| panic!("{name} is not refused"))
}

#[tokio::test]
async fn every_declared_refusal_has_its_text() {
    let server = Server::start_with(ServerOptions { front_nodes: 2, ..Default::default() }).await;
    let requests = requests();
    for (name, declared) in declarations() {
        for (path, treatment) in declared {
            let Treatment::Refused(text) = treatment else { continue };
            let mut message = Vec::new();
            if !path.is_empty() {
                let (mut request, field) = (
                    DynamicMessage::new(requests[&name].clone()),
                    requests[&name].get_field_by_name(path).unwrap(),
                );
                request.set_field(&field, sample(&field));
                message = request.encode_to_vec();
            }
            let error = error_of(&server, &name, &message).await;
            assert!(error.message().contains(text), "{name} {path}: {error}");
            assert!(!path.is_empty() || error.code() == Code::Unimplemented, "{name}: {error}");
            let names_nodes = |text: &str| text.contains("(n1, n2)");
            assert_eq!(names_nodes(error.message()), names_nodes(text), "{name} {path}: {error}");
        }
    }
}
