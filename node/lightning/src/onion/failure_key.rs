use super::cipher::{self, KeyType, OnionSecret};
use super::failure::FailureMessage;

/// Length of a failure packet in bytes: the HMAC, the message and padding (256 bytes together), and their two length
/// fields. LND's interceptor accepts only this length.
pub const FAILURE_PACKET_BYTES: usize = 32 + 2 + MESSAGE_AND_PAD_BYTES + 2;

const MESSAGE_AND_PAD_BYTES: usize = 256;

/// The secret shared with a payer, which encrypts the failures returned to that payer (BOLT 4, "Returning Errors"). It
/// is zeroized on drop and never printed.
#[derive(Clone, derive_more::Debug)]
#[debug("FailureKey(…)")]
pub struct FailureKey(OnionSecret);

impl FailureKey {
    pub(super) fn new(shared: OnionSecret) -> Self {
        Self(shared)
    }

    /// Builds the failing hop's packet, `hmac ‖ len ‖ message ‖ padlen ‖ pad`, and applies this hop's encryption layer.
    #[must_use]
    pub fn encrypt(&self, message: &FailureMessage) -> [u8; FAILURE_PACKET_BYTES] {
        let message = message.encode();
        let mut packet = [0; FAILURE_PACKET_BYTES];
        let (mac, body) = packet.split_at_mut(32);
        put(body, 0, &length(message.len()));
        put(body, 2, &message);
        put(body, 2 + message.len(), &length(MESSAGE_AND_PAD_BYTES - message.len()));
        mac.copy_from_slice(&cipher::mac(cipher::derive(KeyType::Um, &self.0).as_slice(), &[body]));
        self.wrap(&mut packet);
        packet
    }

    /// Adds or removes one hop's encryption layer. Both are the same XOR operation.
    pub fn wrap(&self, packet: &mut [u8]) {
        cipher::xor_stream(&cipher::derive(KeyType::Ammag, &self.0), packet);
    }
}

fn put(target: &mut [u8], at: usize, bytes: &[u8]) {
    target[at..at + bytes.len()].copy_from_slice(bytes);
}

/// Encodes a length of at most 256 as two big-endian bytes.
fn length(bytes: usize) -> [u8; 2] {
    let [.., high, low] = bytes.to_be_bytes();
    [high, low]
}
