//! What a macaroon permits, and which root key signed it: bytes to the format, a message to LND's bakery.

use super::Permission;
use prost::Message as _;

/// Of the bakery's identifiers; comes before the message.
const VERSION: u8 = 3;

#[derive(Clone, PartialEq, prost::Message)]
struct MacaroonId {
    #[prost(bytes = "vec", tag = "1")]
    nonce: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    storage_id: Vec<u8>,
    #[prost(message, repeated, tag = "3")]
    ops: Vec<Op>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Op {
    #[prost(string, tag = "1")]
    entity: String,
    #[prost(string, repeated, tag = "2")]
    actions: Vec<String>,
}

/// What a macaroon says of itself. True only if the signature is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Identifier {
    pub(super) root_key: RootKeyId,
    pub(super) permissions: Vec<Permission>,
}

/// How a root key is called: a number in decimal. Others are never ours.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RootKeyId {
    Number(u64),
    Other(Vec<u8>),
}

/// Why an identifier is not the bakery's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unreadable {
    Version,
    Message,
    Nothing,
}

impl Unreadable {
    /// In LND's words.
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Version => "invalid ID",
            Self::Message => "cannot retrieve macaroon: cannot unmarshal macaroon id",
            Self::Nothing => "cannot retrieve macaroon: no operations found in macaroon",
        }
    }
}

/// Sorted, each permission once, those of an entity together, as the bakery writes them.
pub(super) fn encode(root_key: u64, nonce: &[u8; 16], permissions: &[Permission]) -> Vec<u8> {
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
    let message = MacaroonId { nonce: nonce.to_vec(), storage_id: root_key.to_string().into(), ops };
    let mut bytes = vec![VERSION];
    bytes.extend(message.encode_to_vec());
    bytes
}

pub(super) fn decode(bytes: &[u8]) -> Result<Identifier, Unreadable> {
    let Some((&VERSION, message)) = bytes.split_first() else { return Err(Unreadable::Version) };
    let id = MacaroonId::decode(message).map_err(|_| Unreadable::Message)?;
    if id.ops.first().is_none_or(|op| op.actions.is_empty()) {
        return Err(Unreadable::Nothing);
    }
    let each = |op: Op| {
        let Op { entity, actions } = op;
        actions.into_iter().map(move |action| Permission { entity: entity.clone(), action })
    };
    let permissions = id.ops.into_iter().flat_map(each).collect();
    Ok(Identifier { root_key: root_key(id.storage_id), permissions })
}

/// One number has one name: `07` is not 7, or a revoked key would have others.
fn root_key(name: Vec<u8>) -> RootKeyId {
    let number = std::str::from_utf8(&name).ok().and_then(|text| text.parse::<u64>().ok());
    match number.filter(|number| number.to_string().as_bytes() == name) {
        Some(number) => RootKeyId::Number(number),
        None => RootKeyId::Other(name),
    }
}
