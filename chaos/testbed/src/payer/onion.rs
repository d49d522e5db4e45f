//! Builds onions as a real payer does, for the route through the front node to the virtual node. A test checks that
//! LDK builds the same bytes; LDK itself would add much to the build time of the demo.
//!
//! The simulated front node does not implement Sphinx, so this module removes its layer, as LND does before it delivers
//! an HTLC to the interceptor. The payer knows the session key, so it can derive every hop's shared secret without any
//! node's private key. The layer's MAC is verified, so a packet that a front node would reject is rejected here too.
//! The forwarding instructions are read from the packet, not copied from the route.

use chacha20::{
    ChaCha20,
    cipher::{KeyIvInit as _, StreamCipher as _},
};
use hmac::{Hmac, KeyInit as _, Mac as _};
use mux_raft::types::{BlockHeight, Msat, NodePubkey, PaymentHash, PaymentSecret};
use muxd_lightning::onion::payer::{Onion, PayloadBuilder, build_onion};
use secp256k1::{PublicKey, SECP256K1, Scalar, SecretKey};
use sha2::{Digest as _, Sha256};

const HOP_DATA_LEN: usize = 1300;
const HMAC_LEN: usize = 32;

/// Length in bytes of the onion packet in `update_add_htlc` (BOLT 4).
const PACKET_LEN: usize = 1 + 33 + HOP_DATA_LEN + HMAC_LEN;

/// The payer could not build a valid onion. This is never the cluster's fault.
#[derive(Debug, thiserror::Error)]
pub enum OnionError {
    /// The route cannot be encoded.
    #[error("cannot build the onion: {0}")]
    Build(#[from] muxd_lightning::onion::payer::OnionError),
    /// An amount or an expiry is out of range.
    #[error("cannot build the onion: an amount or an expiry is too large")]
    Overflow,
    /// A key in the invoice is not a valid curve point.
    #[error("not a public key: {0}")]
    Key(#[from] secp256k1::Error),
    /// The front node's layer does not verify or does not parse.
    #[error("the front node's onion layer is invalid: {0}")]
    Layer(&'static str),
}

/// The last hop, from a front node to the virtual node, as the invoice's hint describes it.
#[derive(Clone, Debug)]
pub struct HintedHop {
    /// The front node.
    pub front: NodePubkey,
    /// The virtual node: the invoice's signer.
    pub payee: NodePubkey,
    /// Virtual short channel id.
    pub scid: u64,
    /// The front node's fee for the hop, from the hint's policy.
    pub fee_msat: u64,
    /// The hint's CLTV delta, in blocks.
    pub cltv_delta: u16,
}

/// The parameters of one part of a payment.
#[derive(Clone, Debug)]
pub struct PartTerms {
    /// The amount that the virtual node receives.
    pub amount_msat: u64,
    /// The total amount of the payment.
    pub total_msat: u64,
    /// The block height as the payer sees it.
    pub height: BlockHeight,
    /// The final CLTV delta in blocks: the invoice's minimum plus the payer's safety margin.
    pub final_cltv: u32,
    /// The payment hash.
    pub hash: PaymentHash,
    /// The payment secret: the invoice's, unless the payment is deliberately invalid.
    pub secret: PaymentSecret,
}

/// An HTLC after the front node has removed its onion layer.
pub struct BuiltOnion {
    /// The packet for the virtual node, 1366 bytes.
    pub packet: Vec<u8>,
    /// The amount of the payer's HTLC to the front node.
    pub incoming_amount_msat: u64,
    /// The expiry height of the payer's HTLC to the front node.
    pub incoming_expiry: BlockHeight,
    /// The amount that the onion instructs the front node to forward.
    pub outgoing_amount_msat: u64,
    /// The expiry height of the outgoing HTLC.
    pub outgoing_expiry: BlockHeight,
    /// The short channel ID to forward to.
    pub outgoing_scid: u64,
    /// The shared secrets for decoding failures, front node first.
    pub secrets: HopSecrets,
}

/// The shared secrets of the route's hops, front node first. Not printable.
#[derive(Clone)]
pub struct HopSecrets(pub [[u8; 32]; 2]);

/// Builds the onion of one part and removes the front node's layer.
///
/// # Errors
/// [`OnionError`] if the route or the amounts cannot be encoded in an onion.
pub fn build(hop: &HintedHop, terms: &PartTerms) -> Result<BuiltOnion, OnionError> {
    let (Onion { packet, shared_secrets }, incoming_amount_msat, incoming_expiry) =
        two_hops(hop, terms, &session_key()?)?;
    let layer = take_layer_off(&packet, &shared_secrets[0], &terms.hash)?;
    let order = ForwardPayload::parse(&layer.payload)?;
    Ok(BuiltOnion {
        packet: layer.next_packet,
        incoming_amount_msat,
        incoming_expiry,
        outgoing_amount_msat: order.amount_msat,
        outgoing_expiry: order.expiry,
        outgoing_scid: order.scid,
        secrets: HopSecrets([shared_secrets[0], shared_secrets[1]]),
    })
}

/// Builds a single-hop onion for the virtual node, equivalent to what a front node would forward. Faster than
/// [`build`], for load tests.
///
/// # Errors
/// [`OnionError`] if the route or the amounts cannot be encoded in an onion.
pub fn build_last_hop(hop: &HintedHop, terms: &PartTerms) -> Result<LastHopOnion, OnionError> {
    let (payee, expiry) = last_hop(hop, terms)?;
    let onion = build_onion(&session_key()?, &[payee], &terms.hash)?;
    Ok(LastHopOnion { packet: onion.packet.to_vec(), amount_msat: terms.amount_msat, expiry })
}

pub(super) fn session_key() -> Result<SecretKey, secp256k1::Error> {
    SecretKey::from_slice(&rand::random::<[u8; 32]>())
}

/// A node's key and its payload.
type Hop = (PublicKey, Vec<u8>);

/// Returns the hop of the virtual node, and the expiry of its HTLC.
fn last_hop(hop: &HintedHop, terms: &PartTerms) -> Result<(Hop, BlockHeight), OnionError> {
    let expiry = terms.height.checked_add(terms.final_cltv).ok_or(OnionError::Overflow)?;
    let payload = PayloadBuilder::new(Msat(terms.amount_msat), expiry)
        .payment_data(&terms.secret, Msat(terms.total_msat));
    Ok(((PublicKey::from_slice(&hop.payee.0)?, payload.framed()), expiry))
}

/// Returns the onion for the front node, with the amount and expiry of its HTLC.
fn two_hops(
    hop: &HintedHop,
    terms: &PartTerms,
    session_key: &SecretKey,
) -> Result<(Onion, u64, BlockHeight), OnionError> {
    let (payee, expiry) = last_hop(hop, terms)?;
    let forward = PayloadBuilder::new(Msat(terms.amount_msat), expiry).scid(hop.scid).framed();
    Ok((
        build_onion(session_key, &[(PublicKey::from_slice(&hop.front.0)?, forward), payee], &terms.hash)?,
        terms.amount_msat.checked_add(hop.fee_msat).ok_or(OnionError::Overflow)?,
        expiry.checked_add(hop.cltv_delta.into()).ok_or(OnionError::Overflow)?,
    ))
}

/// The result of [`build_last_hop`].
pub struct LastHopOnion {
    /// The packet for the virtual node, 1366 bytes.
    pub packet: Vec<u8>,
    /// The amount in the onion's payload.
    pub amount_msat: u64,
    /// The expiry height in the onion's payload.
    pub expiry: BlockHeight,
}

fn blinding_factor(ephemeral: &PublicKey, secret: &[u8; 32]) -> Scalar {
    let digest = Sha256::new().chain_update(ephemeral.serialize()).chain_update(secret).finalize();
    Scalar::from_be_bytes(digest.into())
        .expect("a SHA-256 digest should be a valid secp256k1 scalar (below the group order)")
}

/// Derives a BOLT 4 sub-key from a hop's shared secret.
pub(super) fn sub_key(kind: &[u8], secret: &[u8; 32]) -> [u8; 32] {
    mac(kind, &[secret])
}

pub(super) fn mac(key: &[u8], chunks: &[&[u8]]) -> [u8; 32] {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC should accept a key of any length");
    for chunk in chunks {
        mac.update(chunk);
    }
    mac.finalize().into_bytes().into()
}

/// Adds a front node's obfuscation layer to a failure packet, as LND does with a packet from its interceptor.
#[must_use]
pub fn obfuscate_failure(packet: &[u8], secret: &[u8; 32]) -> Vec<u8> {
    let mut bytes = packet.to_vec();
    ChaCha20::new(&sub_key(b"ammag", secret).into(), &[0; 12].into()).apply_keystream(&mut bytes);
    bytes
}

struct PeeledLayer {
    payload: Vec<u8>,
    next_packet: Vec<u8>,
    #[cfg(test)]
    is_final: bool,
}

fn take_layer_off(packet: &[u8], secret: &[u8; 32], hash: &PaymentHash) -> Result<PeeledLayer, OnionError> {
    if packet.len() != PACKET_LEN {
        return Err(OnionError::Layer("the packet is not 1366 bytes long"));
    }
    let (hop_data, hmac) = packet[34..].split_at(HOP_DATA_LEN);
    if mac(&sub_key(b"mu", secret), &[hop_data, &hash.0]) != hmac {
        return Err(OnionError::Layer("MAC does not verify"));
    }
    let mut data = [0_u8; HOP_DATA_LEN * 2];
    data[..HOP_DATA_LEN].copy_from_slice(hop_data);
    ChaCha20::new(&sub_key(b"rho", secret).into(), &[0; 12].into()).apply_keystream(&mut data);
    let (payload_len, prefix) = big_size(&data)?;
    let payload_len = usize::try_from(payload_len).map_err(|_| OnionError::Layer("payload too long"))?;
    let end = prefix + payload_len;
    if end + HMAC_LEN > HOP_DATA_LEN {
        return Err(OnionError::Layer("payload too long"));
    }
    let ephemeral = PublicKey::from_slice(&packet[1..34])?;
    let next = ephemeral.mul_tweak(SECP256K1, &blinding_factor(&ephemeral, secret))?;
    let next_hmac = &data[end..end + HMAC_LEN];
    let mut next_packet = Vec::with_capacity(PACKET_LEN);
    next_packet.push(0);
    next_packet.extend_from_slice(&next.serialize());
    next_packet.extend_from_slice(&data[end + HMAC_LEN..end + HMAC_LEN + HOP_DATA_LEN]);
    next_packet.extend_from_slice(next_hmac);
    Ok(PeeledLayer {
        payload: data[prefix..end].to_vec(),
        next_packet,
        #[cfg(test)]
        is_final: next_hmac.iter().all(|byte| *byte == 0),
    })
}

/// Decodes a BOLT 1 `bigsize`, and returns the value and its encoded length.
fn big_size(bytes: &[u8]) -> Result<(u64, usize), OnionError> {
    let short = OnionError::Layer("truncated bigsize");
    let (width, start) = match bytes.first() {
        None => return Err(short),
        Some(0xfd) => (2, 1),
        Some(0xfe) => (4, 1),
        Some(0xff) => (8, 1),
        Some(_) => (1, 0),
    };
    let value = bytes.get(start..start + width).ok_or(short)?;
    Ok((truncated_u64(value), start + width))
}

pub(super) fn truncated_u64(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |value, byte| (value << 8) | u64::from(*byte))
}

/// The payload of a forwarding hop: TLV types 2, 4 and 6 of BOLT 4.
#[derive(Default)]
struct ForwardPayload {
    amount_msat: u64,
    expiry: BlockHeight,
    scid: u64,
}

impl ForwardPayload {
    fn parse(mut payload: &[u8]) -> Result<Self, OnionError> {
        let mut order = Self::default();
        while !payload.is_empty() {
            let (kind, kind_len) = big_size(payload)?;
            let (len, len_len) = big_size(&payload[kind_len..])?;
            let start = kind_len + len_len;
            let len = usize::try_from(len).map_err(|_| OnionError::Layer("TLV too long"))?;
            let value = payload.get(start..start + len).ok_or(OnionError::Layer("truncated TLV"))?;
            match kind {
                2 => order.amount_msat = truncated_u64(value),
                4 => {
                    order.expiry = truncated_u64(value)
                        .try_into()
                        .map_err(|_| OnionError::Layer("expiry out of range"))?;
                }
                6 => order.scid = truncated_u64(value),
                _ => {}
            }
            payload = &payload[start + len..];
        }
        if order.scid == 0 {
            Err(OnionError::Layer("the payload has no outgoing short channel ID"))
        } else {
            Ok(order)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use lightning::{
        ln::{channelmanager::RecipientOnionFields, onion_utils::create_payment_onion},
        routing::router::{Path, RouteHop},
        types::{
            features::{ChannelFeatures, NodeFeatures},
            payment,
        },
        util::ser::Writeable as _,
    };
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
    use secp256k1::ecdh::SharedSecret;

    fn key(byte: u8) -> (SecretKey, NodePubkey) {
        let secret = SecretKey::from_slice(&[byte; 32]).unwrap();
        (secret, NodePubkey(secret.public_key(SECP256K1).serialize()))
    }

    fn terms() -> PartTerms {
        PartTerms {
            amount_msat: 40_000,
            total_msat: 100_000,
            height: 800_000,
            final_cltv: 83,
            hash: PaymentHash([9; 32]),
            secret: PaymentSecret([5; 32]),
        }
    }

    fn route_hop(
        pubkey: PublicKey,
        short_channel_id: u64,
        fee_msat: u64,
        cltv_expiry_delta: u32,
    ) -> RouteHop {
        RouteHop {
            pubkey,
            node_features: NodeFeatures::empty(),
            short_channel_id,
            channel_features: ChannelFeatures::empty(),
            fee_msat,
            cltv_expiry_delta,
            maybe_announced_channel: true,
        }
    }

    #[test]
    fn ldk_builds_the_same_onions() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..200 {
            // The numbers have every length, because their encoding depends on it.
            let [amount_msat, total_msat, fee_msat, scid, height] = [59, 60, 59, 63, 28].map(|bits| {
                let most = 1_u64 << random.random_range(0..=bits);
                random.random_range(1..=most)
            });
            let [front, payee, (session_key, _)] = [(); 3].map(|()| key(random.random_range(1..255)));
            let hop =
                HintedHop { front: front.1, payee: payee.1, scid, fee_msat, cltv_delta: random.random() };
            let terms = PartTerms {
                amount_msat,
                total_msat,
                height: height.try_into().unwrap(),
                final_cltv: random.random_range(1..2_016),
                hash: PaymentHash(random.random()),
                secret: PaymentSecret(random.random()),
            };
            let hops = vec![
                route_hop(front.0.public_key(SECP256K1), 0, fee_msat, hop.cltv_delta.into()),
                route_hop(payee.0.public_key(SECP256K1), scid, amount_msat, terms.final_cltv),
            ];
            let ldk = create_payment_onion(
                SECP256K1,
                &Path { hops, blinded_tail: None },
                &session_key,
                total_msat,
                &RecipientOnionFields::secret_only(payment::PaymentSecret(terms.secret.0)),
                terms.height,
                &payment::PaymentHash(terms.hash.0),
                &None,
                None,
                sub_key(b"pad", &session_key.secret_bytes()),
            )
            .unwrap();
            let own = two_hops(&hop, &terms, &session_key).unwrap();
            assert_eq!(
                (own.0.packet.to_vec(), own.1, own.2),
                (ldk.0.encode(), ldk.1, ldk.2),
                "{hop:?} {terms:?}"
            );
        }
    }

    #[test]
    fn the_front_nodes_hop_uses_the_fee_cltv_delta_and_scid_of_the_route_hint() {
        let (_, front) = key(1);
        let (_, payee) = key(2);
        let hop = HintedHop { front, payee, scid: 9_000_000 << 40, fee_msat: 7, cltv_delta: 80 };
        let built = build(&hop, &terms()).unwrap();
        assert_eq!(built.outgoing_amount_msat, 40_000);
        assert_eq!(built.incoming_amount_msat, 40_007);
        assert_eq!(built.outgoing_expiry, 800_083);
        assert_eq!(built.incoming_expiry, 800_163);
        assert_eq!(built.outgoing_scid, hop.scid);
        assert_eq!(built.packet.len(), PACKET_LEN);
    }

    #[test]
    fn virtual_node_can_open_the_last_layer_with_its_own_key() {
        let (_, front) = key(1);
        let (payee_key, payee) = key(2);
        let hop = HintedHop { front, payee, scid: 9_000_000 << 40, fee_msat: 0, cltv_delta: 80 };
        let built = build(&hop, &terms()).unwrap();
        let packet = built.packet;
        let secret =
            SharedSecret::new(&PublicKey::from_slice(&packet[1..34]).unwrap(), &payee_key).secret_bytes();
        assert_eq!(secret, built.secrets.0[1], "payer and payee derive the same secret");
        let layer = take_layer_off(&packet, &secret, &terms().hash).unwrap();
        assert!(layer.is_final);
        assert!(layer.payload.windows(32).any(|window| window == [5; 32]), "carries the payment secret");
    }

    #[test]
    fn a_last_hop_packet_has_the_same_final_payload_as_the_full_onion() {
        let (_, front) = key(1);
        let (payee_key, payee) = key(2);
        let hop = HintedHop { front, payee, scid: 9_000_000 << 40, fee_msat: 7, cltv_delta: 80 };
        let open = |packet: &[u8]| {
            let secret =
                SharedSecret::new(&PublicKey::from_slice(&packet[1..34]).unwrap(), &payee_key).secret_bytes();
            take_layer_off(packet, &secret, &terms().hash).unwrap()
        };
        let (whole, last) = (build(&hop, &terms()).unwrap(), build_last_hop(&hop, &terms()).unwrap());
        assert_eq!(open(&whole.packet).payload, open(&last.packet).payload);
        assert!(open(&last.packet).is_final);
        assert_eq!((last.amount_msat, last.expiry), (whole.outgoing_amount_msat, whole.outgoing_expiry));
    }

    #[test]
    fn broken_mac_is_refused() {
        let (_, front) = key(1);
        let (payee_key, payee) = key(2);
        let hop = HintedHop { front, payee, scid: 9_000_000 << 40, fee_msat: 0, cltv_delta: 80 };
        let mut built = build(&hop, &terms()).unwrap();
        built.packet[100] ^= 1;
        let packet = built.packet;
        let secret =
            SharedSecret::new(&PublicKey::from_slice(&packet[1..34]).unwrap(), &payee_key).secret_bytes();
        assert!(matches!(take_layer_off(&packet, &secret, &terms().hash), Err(OnionError::Layer(_))));
    }
}
