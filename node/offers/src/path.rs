//! Blinded paths for onion messages, and the encoding that they share with payment paths.

use lightning::blinded_path::message::BlindedMessagePath;
use lightning::blinded_path::{self as ldk, Direction, IntroductionNode};
use lightning::util::ser::{Readable, Writeable as _};
use muxd_lightning::blinding::{BlindedHop, blind};
use muxd_lightning::onion::message::TlvStream;
use rand::{CryptoRng, RngExt as _};
use secp256k1::{PublicKey, SecretKey};

/// TLV types in a hop's encrypted data.
pub(crate) const NEXT_NODE_ID: u64 = 4;
pub(crate) const NEXT_PATH_KEY_OVERRIDE: u64 = 8;

/// The start of a blinded path: BOLT 1's `sciddir_or_pubkey`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FirstNode {
    /// The node with this key.
    Key(PublicKey),
    /// One end of an announced channel.
    Channel {
        /// The short channel id.
        scid: u64,
        /// Whether the node is the one with the greater key.
        is_second: bool,
    },
}

impl FirstNode {
    /// Returns the 9 or 33 bytes of the wire format.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Key(key) => key.serialize().to_vec(),
            Self::Channel { scid, is_second } => {
                [[u8::from(*is_second)].as_slice(), &scid.to_be_bytes()].concat()
            }
        }
    }

    /// Parses the wire format.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        match bytes {
            [end @ (0 | 1), scid @ ..] => {
                Some(Self::Channel { scid: u64::from_be_bytes(scid.try_into().ok()?), is_second: *end == 1 })
            }
            [2 | 3, ..] => PublicKey::from_slice(bytes).ok().map(Self::Key),
            _ => None,
        }
    }
}

impl From<&IntroductionNode> for FirstNode {
    fn from(node: &IntroductionNode) -> Self {
        match node {
            IntroductionNode::NodeId(key) => Self::Key(*key),
            IntroductionNode::DirectedShortChannelId(end, scid) => {
                Self::Channel { scid: *scid, is_second: *end == Direction::NodeTwo }
            }
        }
    }
}

/// A blinded path for onion messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessagePath {
    /// The node that decrypts the first hop.
    pub first_node: FirstNode,
    /// The path key for that node.
    pub path_key: PublicKey,
    /// From 1 to 255 hops, of which the last is the recipient.
    pub hops: Vec<BlindedHop>,
}

impl MessagePath {
    /// Builds a path along `peers`, which must not be empty. `reader` decrypts what arrives at the last peer. Also
    /// returns the path key that arrives there.
    pub(crate) fn along(session: &SecretKey, peers: &[PublicKey], reader: &PublicKey) -> (Self, PublicKey) {
        debug_assert!(!peers.is_empty());
        let mut hops = relay_hops(peers, None);
        hops.push((*reader, Vec::new()));
        let blinded = blind(session, &hops);
        let path =
            Self { first_node: FirstNode::Key(hops[0].0), path_key: blinded.path_key, hops: blinded.hops };
        (path, blinded.last_path_key)
    }

    /// Returns BOLT 4's `blinded_path`.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode(self.first_node, &self.path_key, &self.hops)
    }

    /// Parses exactly one `blinded_path`.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let path: BlindedMessagePath = Readable::read(&mut bytes).ok()?;
        bytes.is_empty().then(|| Self::from(&path))
    }
}

impl From<&BlindedMessagePath> for MessagePath {
    fn from(path: &BlindedMessagePath) -> Self {
        Self {
            first_node: path.introduction_node().into(),
            path_key: path.blinding_point(),
            hops: hops_from(path.blinded_hops()),
        }
    }
}

pub(crate) fn encode(first_node: FirstNode, path_key: &PublicKey, hops: &[BlindedHop]) -> Vec<u8> {
    let mut bytes = first_node.encode();
    bytes.extend(path_key.serialize());
    // Every reader refuses a count of 0.
    bytes.push(u8::try_from(hops.len()).unwrap_or(0));
    for hop in hops {
        bytes.extend(
            ldk::BlindedHop { blinded_node_id: hop.node_id, encrypted_payload: hop.encrypted_data.clone() }
                .encode(),
        );
    }
    bytes
}

pub(crate) fn hops_from(hops: &[ldk::BlindedHop]) -> Vec<BlindedHop> {
    hops.iter()
        .map(|hop| BlindedHop { node_id: hop.blinded_node_id, encrypted_data: hop.encrypted_payload.clone() })
        .collect()
}

/// Returns each peer but the last, with the data that makes it relay to the next. The last peer gets `last_path_key`
/// if another path starts there.
pub(crate) fn relay_hops(
    peers: &[PublicKey],
    last_path_key: Option<&PublicKey>,
) -> Vec<(PublicKey, Vec<u8>)> {
    let hop = |next: usize| {
        let path_key = last_path_key.filter(|_| next + 1 == peers.len()).map(PublicKey::serialize);
        let data = TlvStream::default()
            .with(NEXT_NODE_ID, peers[next].serialize())
            .with_optional(NEXT_PATH_KEY_OVERRIDE, path_key);
        (peers[next - 1], data.encode())
    };
    (1..peers.len()).map(hop).collect()
}

pub(crate) fn random_key(rng: &mut (impl CryptoRng + ?Sized)) -> SecretKey {
    loop {
        if let Ok(key) = SecretKey::from_slice(&rng.random::<[u8; 32]>()) {
            return key;
        }
    }
}
