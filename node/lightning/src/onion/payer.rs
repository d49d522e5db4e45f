//! The payer's side of BOLT 4: builds onions and decodes failures. Only simulations and tests build payment onions.
//! Payloads are not validated, so tests can send invalid ones.

use super::cipher::{self, KeyType};
use super::failure_key::FailureKey;
use super::packet::{HMAC_BYTES, HOP_PAYLOADS_BYTES, ONION_PACKET_BYTES, assemble};
use super::tlv::{truncated_bytes, write_bigsize, write_record};
use mux_machine::types::{BlockHeight, Msat, PaymentHash, PaymentSecret};
use secp256k1::{PublicKey, SECP256K1, Scalar, SecretKey};
use zeroize::Zeroizing;

/// An onion packet and the secrets that the payer needs to decode failures.
#[derive(Clone, Debug)]
pub struct Onion {
    /// The packet for the first hop.
    pub packet: [u8; ONION_PACKET_BYTES],
    /// The shared secret of each hop, in route order.
    pub shared_secrets: Vec<[u8; 32]>,
}

/// The reason why an onion cannot be built.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OnionError {
    /// The route is empty, or its payloads are too large.
    #[error("the route does not fit into an onion")]
    DoesNotFit,
    /// A derived ephemeral key is invalid (probability 2^-128).
    #[error("the session key produces an invalid ephemeral key")]
    SessionKey,
}

/// A failure that the payer has decrypted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceivedFailure {
    /// Zero-based index of the hop that sent the failure.
    pub source_index: usize,
    /// The BOLT 4 failure code, including its flags.
    pub code: u16,
    /// The failure data that follows the code.
    pub data: Vec<u8>,
}

/// Builds a hop payload. Records are written in the order in which they are added, even if that order is invalid.
#[derive(Clone, Debug, Default)]
pub struct PayloadBuilder(Vec<u8>);

impl PayloadBuilder {
    /// Starts a payload with the required amount and CLTV expiry.
    #[must_use]
    pub fn new(amount: Msat, cltv: BlockHeight) -> Self {
        Self::default().record(2, &truncated_bytes(amount.0)).record(4, &truncated_bytes(u64::from(cltv)))
    }

    /// Adds the outgoing channel of a forwarding hop.
    #[must_use]
    pub fn scid(self, scid: u64) -> Self {
        self.record(6, &scid.to_be_bytes())
    }

    /// Adds the payment secret and total amount for the final hop.
    #[must_use]
    pub fn payment_data(self, secret: &PaymentSecret, total: Msat) -> Self {
        self.record(8, &[secret.0.as_slice(), &truncated_bytes(total.0)].concat())
    }

    /// Adds an arbitrary record.
    #[must_use]
    pub fn record(mut self, tlv_type: u64, value: &[u8]) -> Self {
        write_record(&mut self.0, tlv_type, value);
        self
    }

    /// Returns the length-prefixed payload that [`build_onion`] expects.
    #[must_use]
    pub fn framed(self) -> Vec<u8> {
        frame(&self.0)
    }
}

/// Prefixes a payload with its length.
#[must_use]
pub fn frame(payload: &[u8]) -> Vec<u8> {
    let mut framed = Vec::with_capacity(payload.len() + 3);
    write_bigsize(&mut framed, payload.len() as u64);
    framed.extend_from_slice(payload);
    framed
}

/// Builds the onion for a route. Each hop is a public key and a length-prefixed payload.
///
/// # Errors
/// [`OnionError::DoesNotFit`] if the route is empty or too long.
pub fn build_onion(
    session_key: &SecretKey,
    hops: &[(PublicKey, Vec<u8>)],
    hash: &PaymentHash,
) -> Result<Onion, OnionError> {
    let (packet, shared_secrets) = build_sized(session_key, hops, &hash.0, HOP_PAYLOADS_BYTES)?;
    Ok(Onion { packet: packet.try_into().map_err(|_| OnionError::DoesNotFit)?, shared_secrets })
}

/// Returns the bytes that the hops occupy in a packet.
pub(super) fn occupied_bytes(hops: &[(PublicKey, Vec<u8>)]) -> usize {
    hops.iter().map(|(_, payload)| payload.len() + HMAC_BYTES).sum()
}

/// Builds a packet with `capacity` bytes of hop payloads. Also returns each hop's shared secret.
pub(super) fn build_sized(
    session_key: &SecretKey,
    hops: &[(PublicKey, Vec<u8>)],
    associated_data: &[u8],
    capacity: usize,
) -> Result<(Vec<u8>, Vec<[u8; 32]>), OnionError> {
    if hops.is_empty() || occupied_bytes(hops) > capacity {
        return Err(OnionError::DoesNotFit);
    }
    let shared_secrets = shared_secrets(session_key, hops.iter().map(|(key, _)| key))?;
    let filler = filler(hops, &shared_secrets, capacity);
    let mut payloads = vec![0; capacity];
    let session_bytes = Zeroizing::new(session_key.secret_bytes());
    cipher::xor_stream(&cipher::derive(KeyType::Pad, &session_bytes), &mut payloads);
    let mut hmac = [0; HMAC_BYTES];
    for (at, ((_, payload), shared)) in hops.iter().zip(&shared_secrets).enumerate().rev() {
        let size = payload.len() + HMAC_BYTES;
        payloads.copy_within(..capacity - size, size);
        payloads[..payload.len()].copy_from_slice(payload);
        payloads[payload.len()..size].copy_from_slice(&hmac);
        cipher::xor_stream(&cipher::derive(KeyType::Rho, shared), &mut payloads);
        if at + 1 == hops.len() {
            payloads[capacity - filler.len()..].copy_from_slice(&filler);
        }
        let mu = cipher::derive(KeyType::Mu, shared);
        hmac = cipher::mac(mu.as_slice(), &[&payloads, associated_data]);
    }
    let packet = assemble(&session_key.public_key(SECP256K1), &payloads, &hmac);
    Ok((packet, shared_secrets))
}

/// Derives the secret that the payer shares with each hop.
///
/// # Errors
/// [`OnionError::SessionKey`], with negligible probability.
pub fn shared_secrets<'a>(
    session_key: &SecretKey,
    route: impl IntoIterator<Item = &'a PublicKey>,
) -> Result<Vec<[u8; 32]>, OnionError> {
    let mut ephemeral = *session_key;
    let mut secrets = Vec::new();
    for hop in route {
        let shared = cipher::shared_secret(hop, &ephemeral);
        let factor = cipher::blinding_factor(&ephemeral.public_key(SECP256K1), &shared);
        let scalar = Scalar::from_be_bytes(*factor).map_err(|_| OnionError::SessionKey)?;
        ephemeral = ephemeral.mul_tweak(&scalar).map_err(|_| OnionError::SessionKey)?;
        secrets.push(*shared);
    }
    Ok(secrets)
}

/// Removes the layers of a failure packet one by one until the HMAC identifies the source hop. Returns `None` if no hop
/// matches or the message is malformed.
#[must_use]
pub fn read_failure(shared_secrets: &[[u8; 32]], packet: &[u8]) -> Option<ReceivedFailure> {
    let mut packet = packet.to_vec();
    for (source_index, shared) in shared_secrets.iter().enumerate() {
        FailureKey::new(Zeroizing::new(*shared)).wrap(&mut packet);
        let (mac, body) = packet.split_at_checked(32)?;
        if cipher::mac_matches(cipher::derive(KeyType::Um, shared).as_slice(), &[body], mac) {
            let (length, rest) = body.split_at_checked(2)?;
            let length = usize::from(u16::from_be_bytes(length.try_into().ok()?));
            let (code, data) = rest.get(..length)?.split_at_checked(2)?;
            let code = u16::from_be_bytes(code.try_into().ok()?);
            return Some(ReceivedFailure { source_index, code, data: data.to_vec() });
        }
    }
    None
}

/// Computes the BOLT 4 filler: the padding that the forwarding hops append and that the final hop sees after its
/// payload.
fn filler(hops: &[(PublicKey, Vec<u8>)], shared_secrets: &[[u8; 32]], capacity: usize) -> Vec<u8> {
    let mut filler: Vec<u8> = Vec::new();
    let forwarding = hops.len().saturating_sub(1);
    for ((_, payload), shared) in hops.iter().zip(shared_secrets).take(forwarding) {
        let size = payload.len() + HMAC_BYTES;
        let start = capacity - filler.len();
        let mut stream = vec![0; capacity + size];
        cipher::xor_stream(&cipher::derive(KeyType::Rho, shared), &mut stream);
        filler.resize(filler.len() + size, 0);
        for (byte, pad) in filler.iter_mut().zip(&stream[start..]) {
            *byte ^= pad;
        }
    }
    filler
}
