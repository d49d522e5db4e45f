//! Onion messages (BOLT 4) that carry BOLT 12 messages.

pub use crate::path::{FirstNode, MessagePath};
use crate::path::{NEXT_NODE_ID, NEXT_PATH_KEY_OVERRIDE, random_key, relay_hops};
use mux_proto::mux::proxy::v1 as proto;
use muxd_lightning::blinding::{BlindedHop, Unblinder, blind};
use muxd_lightning::onion::PeelError;
use muxd_lightning::onion::message::{TlvStream, build_packet, open_packet};
use muxd_lightning::onion::payer::OnionError;
use rand::CryptoRng;
use secp256k1::{PublicKey, SecretKey};

/// The longest reply path. A stranger chooses the path, and the reply has to contain it.
pub(crate) const REPLY_PATH_BYTES_MAX: usize = 4_096;
/// The most hops in a reply path. Each costs a key exchange.
pub(crate) const REPLY_PATH_HOPS_MAX: usize = 20;
/// The longest packet that fits into a BOLT 8 message, after its type, the path key and the length.
const PACKET_BYTES_MAX: usize = 65_535 - 2 - 33 - 2;

/// TLV types in a hop's payload. Contents have the types from 64.
const REPLY_PATH: u64 = 2;
const ENCRYPTED_DATA: u64 = 4;
const INVOICE_REQUEST: u64 = 64;
const INVOICE: u64 = 66;
const INVOICE_ERROR: u64 = 68;

/// An onion message between two peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OnionMessage {
    /// The key from which the receiving peer derives its blinded key.
    pub path_key: PublicKey,
    /// The version, the ephemeral key, the hop data and the HMAC.
    pub packet: Vec<u8>,
}

impl From<OnionMessage> for proto::OnionMessage {
    fn from(message: OnionMessage) -> Self {
        Self { path_key: message.path_key.serialize().to_vec().into(), packet: message.packet.into() }
    }
}

impl TryFrom<proto::OnionMessage> for OnionMessage {
    type Error = MessageError;

    fn try_from(message: proto::OnionMessage) -> Result<Self, MessageError> {
        if message.packet.len() > PACKET_BYTES_MAX {
            return Err(PeelError::Length(message.packet.len()).into());
        }
        Ok(Self { path_key: public_key(&message.path_key)?, packet: message.packet.to_vec() })
    }
}

/// The TLV stream of a BOLT 12 message, which has not been validated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Contents {
    /// An `invoice_request`.
    InvoiceRequest(Vec<u8>),
    /// An `invoice`.
    Invoice(Vec<u8>),
    /// An `invoice_error`.
    InvoiceError(Vec<u8>),
}

impl Contents {
    /// Returns the TLV stream.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        let (Self::InvoiceRequest(bytes) | Self::Invoice(bytes) | Self::InvoiceError(bytes)) = self;
        bytes
    }
}

/// A decrypted message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Received {
    /// What the sender wrote.
    pub contents: Contents,
    /// Where the sender expects the answer.
    pub reply_path: Option<MessagePath>,
}

/// The reason why a message cannot be built or read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// The route is empty or ends at another node, or the path has no hop.
    #[error("the route does not lead to the blinded path")]
    Route,
    /// The packet cannot be built.
    #[error(transparent)]
    Build(#[from] OnionError),
    /// The packet cannot be decrypted.
    #[error(transparent)]
    Packet(#[from] PeelError),
    /// A key or the payload violates BOLT 4.
    #[error("the onion message is malformed")]
    Malformed,
    /// The message continues to another node, or has other contents.
    #[error("the onion message has no invoice request, invoice or invoice error for this node")]
    Unsupported,
    /// The reply path exceeds a limit.
    #[error("the reply path has more than {REPLY_PATH_BYTES_MAX} bytes or {REPLY_PATH_HOPS_MAX} hops")]
    ReplyPath,
}

/// Builds a message for the first node of `route`. The route's last node is the first node of `path`.
///
/// # Errors
/// The route does not lead to the path, or the message exceeds 32 KiB.
pub fn seal(
    route: &[PublicKey],
    path: &MessagePath,
    contents: &Contents,
    reply_path: Option<&MessagePath>,
    rng: &mut (impl CryptoRng + ?Sized),
) -> Result<OnionMessage, MessageError> {
    let tlv_type = match contents {
        Contents::InvoiceRequest(_) => INVOICE_REQUEST,
        Contents::Invoice(_) => INVOICE,
        Contents::InvoiceError(_) => INVOICE_ERROR,
    };
    let payload = TlvStream::default()
        .with_optional(REPLY_PATH, reply_path.map(MessagePath::encode))
        .with(tlv_type, contents.bytes());
    seal_payload(route, path, payload, rng)
}

/// Builds an empty message that `front` forwards to its peer `transport`. Also returns the path key that arrives there.
pub fn probe(
    front: &PublicKey,
    transport: &PublicKey,
    rng: &mut (impl CryptoRng + ?Sized),
) -> (OnionMessage, PublicKey) {
    let (path, arriving) = MessagePath::along(&random_key(rng), &[*front, *transport], transport);
    let message = seal_payload(&[*front], &path, TlvStream::default(), rng);
    (message.expect("two hops without contents should fit into a packet"), arriving)
}

fn seal_payload(
    route: &[PublicKey],
    path: &MessagePath,
    payload: TlvStream,
    rng: &mut (impl CryptoRng + ?Sized),
) -> Result<OnionMessage, MessageError> {
    let (end, (recipient, relays)) = route.last().zip(path.hops.split_last()).ok_or(MessageError::Route)?;
    if matches!(path.first_node, FirstNode::Key(first) if first != *end) {
        return Err(MessageError::Route);
    }
    let (path_key, approach) = if route.len() == 1 {
        (path.path_key, Vec::new())
    } else {
        let blinded = blind(&random_key(rng), &relay_hops(route, Some(&path.path_key)));
        (blinded.path_key, blinded.hops)
    };
    let layer = |hop: &BlindedHop, payload: TlvStream| {
        (hop.node_id, payload.with(ENCRYPTED_DATA, hop.encrypted_data.as_slice()).encode())
    };
    let mut layers: Vec<_> =
        approach.iter().chain(relays).map(|hop| layer(hop, TlvStream::default())).collect();
    layers.push(layer(recipient, payload));
    Ok(OnionMessage { path_key, packet: build_packet(&random_key(rng), &layers)? })
}

/// Decrypts a message that ends at `node`. Anyone can build a path to a node, so the caller must check that it expects
/// the message's path key.
///
/// # Errors
/// The message is for another node, is malformed, or exceeds a limit.
pub fn open(node: &SecretKey, message: &OnionMessage) -> Result<Received, MessageError> {
    let Layer { payload, next_packet, .. } = Layer::open(&Unblinder::new(node, &message.path_key), message)?;
    let is_ignored = |tlv_type: u64| tlv_type < INVOICE_REQUEST && tlv_type % 2 == 1;
    let mut types = payload
        .types()
        .filter(|&tlv_type| !matches!(tlv_type, REPLY_PATH | ENCRYPTED_DATA) && !is_ignored(tlv_type));
    let bytes = |tlv_type| payload.get(tlv_type).unwrap_or_default().to_vec();
    let contents = match (types.next(), types.next(), next_packet) {
        (Some(INVOICE_REQUEST), None, None) => Contents::InvoiceRequest(bytes(INVOICE_REQUEST)),
        (Some(INVOICE), None, None) => Contents::Invoice(bytes(INVOICE)),
        (Some(INVOICE_ERROR), None, None) => Contents::InvoiceError(bytes(INVOICE_ERROR)),
        _ => return Err(MessageError::Unsupported),
    };
    Ok(Received { contents, reply_path: payload.get(REPLY_PATH).map(read_reply_path).transpose()? })
}

/// Does a relaying node's work, for simulations and tests. Returns the next peer and the message for it.
///
/// # Errors
/// The message is for another node, ends at this one, or does not name the next peer by its key.
pub fn relay(node: &SecretKey, message: &OnionMessage) -> Result<(PublicKey, OnionMessage), MessageError> {
    let unblinder = Unblinder::new(node, &message.path_key);
    let Layer { data, next_packet, .. } = Layer::open(&unblinder, message)?;
    let (peer, packet) = data.get(NEXT_NODE_ID).zip(next_packet).ok_or(MessageError::Malformed)?;
    let path_key =
        data.get(NEXT_PATH_KEY_OVERRIDE).map_or_else(|| Ok(unblinder.next_path_key()), public_key)?;
    Ok((public_key(peer)?, OnionMessage { path_key, packet }))
}

struct Layer {
    /// What the sender wrote.
    payload: TlvStream,
    /// What the path's creator wrote.
    data: TlvStream,
    next_packet: Option<Vec<u8>>,
}

impl Layer {
    fn open(unblinder: &Unblinder, message: &OnionMessage) -> Result<Self, MessageError> {
        let (payload, next_packet) = open_packet(&unblinder.onion_key(), &message.packet)?;
        let payload = TlvStream::decode(&payload).ok_or(MessageError::Malformed)?;
        let data = payload.get(ENCRYPTED_DATA).and_then(|data| TlvStream::decode(&unblinder.decrypt(data)?));
        Ok(Self { payload, data: data.ok_or(MessageError::Malformed)?, next_packet })
    }
}

fn read_reply_path(bytes: &[u8]) -> Result<MessagePath, MessageError> {
    if bytes.len() > REPLY_PATH_BYTES_MAX {
        return Err(MessageError::ReplyPath);
    }
    let path = MessagePath::decode(bytes).ok_or(MessageError::Malformed)?;
    (path.hops.len() <= REPLY_PATH_HOPS_MAX).then_some(path).ok_or(MessageError::ReplyPath)
}

fn public_key(bytes: &[u8]) -> Result<PublicKey, MessageError> {
    PublicKey::from_slice(bytes).map_err(|_| MessageError::Malformed)
}
