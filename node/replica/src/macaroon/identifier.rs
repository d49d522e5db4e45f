//! The macaroon identifier: a protobuf message of LND's bakery that holds the permissions and the root key ID.

use super::Permission;
use mux_raft::types::ApplicationId;
use prost::Message as _;

/// The version byte that precedes the protobuf message.
const VERSION: u8 = 3;

#[derive(Clone, PartialEq, prost::Message)]
struct MacaroonId {
    #[prost(bytes = "vec", tag = "1")]
    nonce: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    storage_id: Vec<u8>,
    #[prost(message, repeated, tag = "3")]
    ops: Vec<Op>,
    /// Our own field, which LND's clients ignore. It is 0, and therefore not encoded, in a cluster-wide macaroon.
    #[prost(fixed32, tag = "100")]
    application: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Op {
    #[prost(string, tag = "1")]
    entity: String,
    #[prost(string, repeated, tag = "2")]
    actions: Vec<String>,
}

/// A decoded identifier. Trust it only after verifying the macaroon's signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Identifier {
    pub(super) root_key: RootKeyId,
    pub(super) application: Option<ApplicationId>,
    pub(super) permissions: Vec<Permission>,
}

/// A root key ID. Ours are always decimal numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RootKeyId {
    Number(u64),
    Other(Vec<u8>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IdentifierError {
    Version,
    Message,
    Nothing,
}

impl IdentifierError {
    /// Returns LND's error message.
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Version => "invalid ID",
            Self::Message => "cannot retrieve macaroon: cannot unmarshal macaroon id",
            Self::Nothing => "cannot retrieve macaroon: no operations found in macaroon",
        }
    }
}

/// Encodes an identifier as LND's bakery does, with the permissions sorted, deduplicated and grouped by entity.
pub(super) fn encode(
    root_key: u64,
    application: Option<ApplicationId>,
    nonce: &[u8; 16],
    permissions: &[Permission],
) -> Vec<u8> {
    let mut sorted = permissions.to_vec();
    sorted.sort();
    sorted.dedup();
    let mut ops: Vec<Op> = Vec::new();
    for Permission { entity, action } in sorted {
        match ops.last_mut().filter(|op| op.entity == entity) {
            Some(op) => op.actions.push(action),
            None => ops.push(Op { entity, actions: vec![action] }),
        }
    }
    let application = application.map_or(0, |id| id.0.get());
    let message =
        MacaroonId { nonce: nonce.to_vec(), storage_id: root_key.to_string().into(), ops, application };
    let mut bytes = vec![VERSION];
    bytes.extend(message.encode_to_vec());
    bytes
}

pub(super) fn decode(bytes: &[u8]) -> Result<Identifier, IdentifierError> {
    let Some((&VERSION, message)) = bytes.split_first() else { return Err(IdentifierError::Version) };
    let id = MacaroonId::decode(message).map_err(|_| IdentifierError::Message)?;
    if id.ops.first().is_none_or(|op| op.actions.is_empty()) {
        return Err(IdentifierError::Nothing);
    }
    let each = |op: Op| {
        let Op { entity, actions } = op;
        actions.into_iter().map(move |action| Permission { entity: entity.clone(), action })
    };
    let permissions = id.ops.into_iter().flat_map(each).collect();
    Ok(Identifier {
        root_key: root_key(id.storage_id),
        application: ApplicationId::new(id.application),
        permissions,
    })
}

/// Returns the permissions that a macaroon of this cluster or of LND claims, without verifying it.
pub(crate) fn permissions_of(macaroon: &[u8]) -> Vec<Permission> {
    let identifier =
        super::Macaroon::parse(macaroon).ok().and_then(|macaroon| decode(macaroon.identifier()).ok());
    identifier.map(|identifier| identifier.permissions).unwrap_or_default()
}

/// Parses a root key ID. Only the canonical spelling counts as a number (`07` is not 7), so a revoked key has no
/// aliases.
fn root_key(name: Vec<u8>) -> RootKeyId {
    let number = std::str::from_utf8(&name).ok().and_then(|text| text.parse::<u64>().ok());
    match number.filter(|number| number.to_string().as_bytes() == name) {
        Some(number) => RootKeyId::Number(number),
        None => RootKeyId::Other(name),
    }
}
