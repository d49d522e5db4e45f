//! Encrypts and authenticates the records of the proxies' journals.
//!
//! The ciphertext is `version: u8 ‖ salt: 16 ‖ ChaCha20-Poly1305 of the record`. Each record has its own key, which is
//! derived from the version, the salt, the front node and the record's time.

use crate::mac::hmac;
use mux_machine::machine::receipt::JournalRecord;
use mux_machine::types::NodePubkey;
use mux_proto::mux::proxy::v1::SealedRecord;
use rand::CryptoRng;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use zeroize::Zeroizing;

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 17;

/// The key of the receipt journals.
#[derive(Clone)]
pub struct JournalKey(pub(super) Zeroizing<[u8; 32]>);

impl JournalKey {
    /// Encrypts a record for the journal of a front node.
    pub fn seal(&self, node: &NodePubkey, record: &JournalRecord, rng: &mut impl CryptoRng) -> SealedRecord {
        let (time_ms, mut header, mut body) =
            (record.origin().time_ms, [VERSION; HEADER_BYTES], record.encode());
        rng.fill_bytes(&mut header[1..]);
        let (key, nonce) = self.record_key(&header, node, time_ms);
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut body)
            .expect("a record should be below 256 GiB");
        SealedRecord { time_ms, ciphertext: [header.as_slice(), &body].concat().into() }
    }

    /// Decrypts a record. Returns `None` if it was changed, or is from another seed, front node or format.
    #[must_use]
    pub fn open(&self, node: &NodePubkey, sealed: &SealedRecord) -> Option<JournalRecord> {
        let (header, body) =
            sealed.ciphertext.split_first_chunk().filter(|(header, _)| header[0] == VERSION)?;
        let (key, nonce) = self.record_key(header, node, sealed.time_ms);
        JournalRecord::decode(key.open_in_place(nonce, Aad::empty(), &mut body.to_vec()).ok()?)
    }

    /// Returns a public value that differs between seeds.
    #[must_use]
    pub fn fingerprint(&self) -> [u8; 8] {
        let digest = hmac(self.0.as_slice(), &[b"fingerprint"]);
        std::array::from_fn(|at| digest[at])
    }

    fn record_key(
        &self,
        header: &[u8; HEADER_BYTES],
        node: &NodePubkey,
        time_ms: u64,
    ) -> (LessSafeKey, Nonce) {
        let bytes = Zeroizing::new(hmac(self.0.as_slice(), &[header, &node.0, &time_ms.to_be_bytes()]));
        let key =
            UnboundKey::new(&CHACHA20_POLY1305, bytes.as_slice()).expect("the key should have 32 bytes");
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::{ClusterKeys, ClusterSeed};
    use mux_machine::machine::State;

    const NODE: NodePubkey = NodePubkey([2; 33]);

    fn key(seed: u8) -> JournalKey {
        ClusterKeys::derive(&ClusterSeed::from_bytes([seed; 32])).journal().clone()
    }

    #[test]
    fn a_record_opens_only_unchanged_and_with_its_seed_and_node() {
        let mut cluster = State::default().cluster_record();
        cluster.front_nodes.insert(NODE, "alice".into());
        let record = JournalRecord::Cluster(cluster);
        let sealed = key(1).seal(&NODE, &record, &mut rand::rng());
        assert!(!sealed.ciphertext.windows(5).any(|bytes| bytes == b"alice"));
        assert_eq!(key(1).open(&NODE, &sealed), Some(record));
        assert_eq!(key(2).open(&NODE, &sealed), None);
        assert_eq!(key(1).open(&NodePubkey([3; 33]), &sealed), None);
        assert_eq!(key(1).open(&NODE, &SealedRecord { time_ms: 1, ..sealed.clone() }), None);
        for at in 0..sealed.ciphertext.len() {
            let mut changed = sealed.ciphertext.to_vec();
            changed[at] ^= 1;
            for ciphertext in [changed.into(), sealed.ciphertext.slice(..at)] {
                assert_eq!(key(1).open(&NODE, &SealedRecord { time_ms: 0, ciphertext }), None, "{at}");
            }
        }
    }
}
