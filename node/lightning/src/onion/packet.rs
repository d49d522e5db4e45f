//! One layer of an onion packet: version ‖ ephemeral key ‖ hop payloads ‖ HMAC.

use super::cipher::{self, KeyType, OnionSecret};
use super::payload::{PayloadError, PayloadFault};
use super::tlv::read_bigsize;
use secp256k1::{PublicKey, SECP256K1, Scalar, SecretKey};
use std::ops::RangeInclusive;

/// Length of an onion packet, in bytes.
pub const ONION_PACKET_BYTES: usize = ENVELOPE_BYTES + HOP_PAYLOADS_BYTES;

pub(super) const HOP_PAYLOADS_BYTES: usize = 1300;
pub(super) const HMAC_BYTES: usize = 32;
/// The bytes around the hop payloads: the version, the ephemeral key and the HMAC.
const ENVELOPE_BYTES: usize = 1 + 33 + HMAC_BYTES;

/// The reason why an onion cannot be decrypted. There is then no shared secret to encrypt a failure with, so the front
/// node must generate the failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeelError {
    /// The packet is not [`ONION_PACKET_BYTES`] long.
    #[error("invalid onion length: {0} bytes")]
    Length(usize),
    /// The version is not 0: `invalid_onion_version`.
    #[error("unsupported onion version {0}")]
    Version(u8),
    /// The ephemeral key is not a valid curve point: `invalid_onion_key`.
    #[error("the onion's ephemeral public key is not valid")]
    Key,
    /// The packet was altered, or is for another node or payment hash: `invalid_onion_hmac`.
    #[error("the onion's HMAC does not match")]
    Hmac,
}

/// An onion layer that has been authenticated and decrypted.
pub(super) struct OnionLayer {
    pub(super) shared: OnionSecret,
    ephemeral: PublicKey,
    /// The decrypted hop payloads, followed by the keystream that pads the next packet.
    stream: Vec<u8>,
}

/// This hop's payload and the HMAC for the next hop, within the decrypted onion.
pub(super) struct HopFrame<'a> {
    pub(super) payload: &'a [u8],
    /// Byte offset of the payload in the decrypted stream.
    pub(super) offset: usize,
    pub(super) next_hmac: &'a [u8],
}

impl OnionLayer {
    /// Opens a payment onion.
    pub(super) fn open(secret: &SecretKey, associated_data: &[u8], onion: &[u8]) -> Result<Self, PeelError> {
        Self::open_sized(secret, associated_data, onion, HOP_PAYLOADS_BYTES..=HOP_PAYLOADS_BYTES)
    }

    /// Opens an onion whose hop payloads have one of `sizes`.
    pub(super) fn open_sized(
        secret: &SecretKey,
        associated_data: &[u8],
        onion: &[u8],
        sizes: RangeInclusive<usize>,
    ) -> Result<Self, PeelError> {
        // Check the version first, because another version may have a different length.
        match onion.first() {
            None => return Err(PeelError::Length(0)),
            Some(0) => {}
            Some(version) => return Err(PeelError::Version(*version)),
        }
        let Some(size) = onion.len().checked_sub(ENVELOPE_BYTES).filter(|size| sizes.contains(size)) else {
            return Err(PeelError::Length(onion.len()));
        };
        let (head, tail) = onion.split_at(1 + 33);
        let (hop_payloads, hmac) = tail.split_at(size);
        let ephemeral = PublicKey::from_slice(&head[1..]).map_err(|_| PeelError::Key)?;
        let shared = cipher::shared_secret(&ephemeral, secret);
        let mu = cipher::derive(KeyType::Mu, &shared);
        if !cipher::mac_matches(mu.as_slice(), &[hop_payloads, associated_data], hmac) {
            return Err(PeelError::Hmac);
        }
        let mut stream = hop_payloads.to_vec();
        stream.resize(2 * size, 0);
        cipher::xor_stream(&cipher::derive(KeyType::Rho, &shared), &mut stream);
        Ok(Self { shared, ephemeral, stream })
    }

    /// Returns the length of the hop payloads.
    fn size(&self) -> usize {
        self.stream.len() / 2
    }

    pub(super) fn frame(&self) -> Result<HopFrame<'_>, PayloadError> {
        let fault = |fault| PayloadError { tlv_type: 0, offset: 0, fault };
        let decrypted = &self.stream[..self.size()];
        let mut rest = decrypted;
        let length = read_bigsize(&mut rest).map_err(fault)?;
        // Length 0 marks the legacy fixed-size format, and 1 is reserved.
        if length < 2 {
            return Err(fault(PayloadFault::Length));
        }
        let offset = self.size() - rest.len();
        let length = usize::try_from(length).map_err(|_| fault(PayloadFault::Length))?;
        let payload = rest.get(..length).ok_or_else(|| fault(PayloadFault::Length))?;
        let next_hmac = rest[length..].get(..HMAC_BYTES).ok_or_else(|| fault(PayloadFault::Length))?;
        Ok(HopFrame { payload, offset, next_hmac })
    }

    /// Returns [`Self::next_sized`] for a payment onion.
    pub(super) fn next_packet(&self, frame: &HopFrame<'_>) -> Option<[u8; ONION_PACKET_BYTES]> {
        self.next_sized(frame)?.try_into().ok()
    }

    /// Returns the packet for the next hop, padded to its full length. Returns `None` at the final hop, or if the next
    /// ephemeral key is invalid (probability 2^-128).
    pub(super) fn next_sized(&self, frame: &HopFrame<'_>) -> Option<Vec<u8>> {
        if frame.is_last() {
            return None;
        }
        let factor = cipher::blinding_factor(&self.ephemeral, &self.shared);
        let scalar = Scalar::from_be_bytes(*factor).ok()?;
        let ephemeral = self.ephemeral.mul_tweak(SECP256K1, &scalar).ok()?;
        let start = frame.offset + frame.payload.len() + HMAC_BYTES;
        let hop_payloads = &self.stream[start..start + self.size()];
        Some(assemble(&ephemeral, hop_payloads, frame.next_hmac))
    }
}

impl HopFrame<'_> {
    /// Returns whether this is the final hop, which an all-zero HMAC indicates.
    pub(super) fn is_last(&self) -> bool {
        self.next_hmac.iter().all(|byte| *byte == 0)
    }
}

/// Builds an onion packet of version 0.
pub(super) fn assemble(ephemeral: &PublicKey, hop_payloads: &[u8], hmac: &[u8]) -> Vec<u8> {
    [[0].as_slice(), &ephemeral.serialize(), hop_payloads, hmac].concat()
}
