//! Encrypts and authenticates the records of the proxies' journals.
//!
//! The ciphertext is `version: u8 ‖ salt: 16 ‖ ChaCha20-Poly1305 of the record`. Each record has its own key, which is
//! derived from the version, the salt, the front node and the record's time. The version also tells the kinds of record
//! apart.

use crate::mac::hmac;
use mux_machine::machine::restore::receipt::JournalRecord;
use mux_machine::machine::sending::AttemptTag;
use mux_machine::types::{BackupKey, NodePubkey};
use mux_proto::mux::proxy::v1::SealedRecord;
use rand::CryptoRng;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use zeroize::Zeroizing;

/// The versions of a [`JournalRecord`], of a chunk of the Raft log, and of a piece of a base.
const RECORD: u8 = 1;
const LOG_CHUNK: u8 = 2;
const BASE_PIECE: u8 = 3;

const HEADER_BYTES: usize = 17;

/// The key of the receipt journals.
#[derive(Clone)]
pub struct JournalKey(pub(super) Zeroizing<[u8; 32]>);

impl JournalKey {
    /// Encrypts a record for the journal of a front node.
    pub fn seal(&self, node: &NodePubkey, record: &JournalRecord, rng: &mut impl CryptoRng) -> SealedRecord {
        self.seal_bytes(RECORD, node, record.origin().time_ms, record.encode(), rng)
    }

    /// Decrypts a record. Returns `None` if it was changed, or is from another seed, front node or format.
    #[must_use]
    pub fn open(&self, node: &NodePubkey, sealed: &SealedRecord) -> Option<JournalRecord> {
        JournalRecord::decode(&self.open_bytes(RECORD, node, sealed)?)
    }

    /// Encrypts a chunk of the Raft log. `time_ms` must not be earlier than any of its entries.
    pub fn seal_log(
        &self,
        node: &NodePubkey,
        time_ms: u64,
        chunk: Vec<u8>,
        rng: &mut impl CryptoRng,
    ) -> SealedRecord {
        self.seal_bytes(LOG_CHUNK, node, time_ms, chunk, rng)
    }

    /// Decrypts a chunk of the Raft log, like [`Self::open`].
    #[must_use]
    pub fn open_log(&self, node: &NodePubkey, sealed: &SealedRecord) -> Option<Vec<u8>> {
        self.open_bytes(LOG_CHUNK, node, sealed)
    }

    /// Encrypts a piece of a base. `time_ms` is the log time of its state.
    pub fn seal_base(
        &self,
        node: &NodePubkey,
        time_ms: u64,
        piece: Vec<u8>,
        rng: &mut impl CryptoRng,
    ) -> SealedRecord {
        self.seal_bytes(BASE_PIECE, node, time_ms, piece, rng)
    }

    /// Decrypts a piece of a base, like [`Self::open`].
    #[must_use]
    pub fn open_base(&self, node: &NodePubkey, sealed: &SealedRecord) -> Option<Vec<u8>> {
        self.open_bytes(BASE_PIECE, node, sealed)
    }

    /// Returns the key of the backups. Like this one, it depends only on the seed.
    #[must_use]
    pub fn for_backups(&self) -> BackupKey {
        BackupKey(hmac(self.0.as_slice(), &[b"backups"]))
    }

    /// Returns a tag by which every cluster with this seed recognizes its payment in a node's records.
    #[must_use]
    pub fn sign_tag(&self, nonce: [u8; 8]) -> AttemptTag {
        let mac = hmac(self.0.as_slice(), &[b"payment tag", &nonce]);
        let bytes = [&nonce, &mac[..4], &AttemptTag::SIGNED_SUFFIX].concat();
        AttemptTag(std::array::from_fn(|at| bytes[at]))
    }

    /// Returns whether a cluster with another seed signed the tag.
    #[must_use]
    pub fn is_foreign_tag(&self, tag: &AttemptTag) -> bool {
        tag.is_signed() && self.sign_tag(std::array::from_fn(|at| tag.0[at])) != *tag
    }

    fn seal_bytes(
        &self,
        version: u8,
        node: &NodePubkey,
        time_ms: u64,
        mut body: Vec<u8>,
        rng: &mut impl CryptoRng,
    ) -> SealedRecord {
        let mut header = [version; HEADER_BYTES];
        rng.fill_bytes(&mut header[1..]);
        let (key, nonce) = self.record_key(&header, node, time_ms);
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut body)
            .expect("a record should be below 256 GiB");
        SealedRecord { time_ms, ciphertext: [header.as_slice(), &body].concat().into() }
    }

    fn open_bytes(&self, version: u8, node: &NodePubkey, sealed: &SealedRecord) -> Option<Vec<u8>> {
        let (header, body) =
            sealed.ciphertext.split_first_chunk().filter(|(header, _)| header[0] == version)?;
        let ((key, nonce), mut body) = (self.record_key(header, node, sealed.time_ms), body.to_vec());
        let length = key.open_in_place(nonce, Aad::empty(), &mut body).ok()?.len();
        body.truncate(length);
        Some(body)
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
    fn log_chunks_and_attempt_tags_are_valid_only_under_their_own_seed() {
        let sealed = key(1).seal_log(&NODE, 5, b"entries".to_vec(), &mut rand::rng());
        assert_eq!(key(1).open_log(&NODE, &sealed).unwrap(), b"entries");
        assert_eq!((key(2).open_log(&NODE, &sealed), key(1).open(&NODE, &sealed)), (None, None));
        let (signed, unsigned) = (key(1).sign_tag([7; 8]), AttemptTag([7; 16]));
        assert!(signed.is_signed() && !key(1).is_foreign_tag(&signed) && key(2).is_foreign_tag(&signed));
        assert!(!key(2).is_foreign_tag(&unsigned));
    }

    #[test]
    fn a_record_decrypts_only_if_unmodified_and_with_its_own_seed_and_node() {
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
