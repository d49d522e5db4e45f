use crate::machine::model::InvoiceState;
use crate::machine::model::archive::ArchiveTip;
use crate::machine::{LogPosition, State};
use crate::types::{BackupKey, LogTimeMs, ReplicaId};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::hmac;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

// The console checks the framing too, in `node/console/assets/backup-check.js`.
pub(super) const MAGIC: &[u8; 8] = b"MUXBKUP\x01";
pub(super) const SEALED_MAGIC: &[u8; 8] = b"MUXBKUP\x02";

pub(super) const HEADER: u8 = 1;
pub(super) const STATE: u8 = 2;
pub(super) const RECORDS: u8 = 3;
pub(super) const END: u8 = 4;

/// The size of a frame's kind and length fields, in bytes.
pub(super) const FRAME_HEAD_BYTES: usize = 5;

/// The maximum payload size in bytes. A larger frame is invalid.
pub(super) const PAYLOAD_BYTES_MAX: usize = 16 << 20;

/// The identity of the cluster that a backup was taken from. A restoring replica must have the same seed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupLabel {
    /// The cluster's name.
    pub cluster_name: String,
    /// The Bitcoin network: bitcoin, testnet, signet or regtest.
    pub network: String,
    /// The virtual node's public key in hex, which identifies the seed.
    pub node_pubkey: String,
    /// The version of the program that wrote the backup.
    pub version: String,
}

impl BackupLabel {
    /// Returns the label of a backup that this version writes.
    #[must_use]
    pub fn new(cluster_name: &str, network: &str, node: &impl ToString) -> Self {
        let version = env!("CARGO_PKG_VERSION").into();
        Self {
            cluster_name: cluster_name.into(),
            network: network.into(),
            node_pubkey: node.to_string(),
            version,
        }
    }
}

/// The metadata at the start of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHeader {
    /// The cluster's id.
    pub cluster_id: [u8; 32],
    /// The cluster's identity, for display and for validation before a restore.
    pub label: BackupLabel,
    /// The replica that took the backup.
    pub replica: ReplicaId,
    /// The time of the backup by that replica's wall clock, in milliseconds since the Unix epoch.
    pub taken_at_ms: u64,
    /// The position of the last Raft log entry that the backup includes.
    pub at: LogPosition,
    /// Log time of the last included entry.
    pub log_time_ms: LogTimeMs,
    /// The cluster's feature level.
    pub feature_level: u16,
    /// The state's rolling hash.
    pub state_hash: [u8; 32],
    /// The range of archive records in the backup.
    pub archive: ArchiveTip,
}

/// What a backup tells without its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupOutline {
    pub header: BackupHeader,
    pub invoices: BTreeMap<InvoiceState, u64>,
    pub unresolved_htlcs: usize,
}

impl BackupOutline {
    pub(super) fn of(header: BackupHeader, state: &State) -> Self {
        let unresolved_htlcs = state
            .cluster
            .front_nodes()
            .map(|front| state.receiving.unresolved_htlcs(&front.node).count())
            .sum();
        Self { header, invoices: state.invoice_counts(), unresolved_htlcs }
    }
}

/// Encrypts or decrypts the payloads of one backup, in their order. Its key depends on the first frame, which it thus authenticates.
#[derive(Clone, Debug)]
pub(super) struct Cipher {
    key: LessSafeKey,
    payloads: u64,
}

impl Cipher {
    pub(super) fn new(key: &BackupKey, first_payload: &[u8]) -> Self {
        let bytes = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key.0.as_slice()), first_payload);
        let key = UnboundKey::new(&CHACHA20_POLY1305, bytes.as_ref()).expect("the key should have 32 bytes");
        Self { key: LessSafeKey::new(key), payloads: 0 }
    }

    pub(super) fn seal(&mut self, kind: u8, payload: &mut Vec<u8>) {
        let nonce = self.next_nonce();
        self.key
            .seal_in_place_append_tag(nonce, Aad::from([kind]), payload)
            .expect("a payload should be below 256 GiB");
    }

    pub(super) fn open<'a>(&mut self, kind: u8, payload: &'a mut [u8]) -> Option<&'a mut [u8]> {
        let nonce = self.next_nonce();
        self.key.open_in_place(nonce, Aad::from([kind]), payload).ok()
    }

    fn next_nonce(&mut self) -> Nonce {
        self.payloads += 1;
        let mut nonce = [0; 12];
        nonce[4..].copy_from_slice(&self.payloads.to_be_bytes());
        Nonce::assume_unique_for_key(nonce)
    }
}

/// The final frame of a backup, with totals for verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct EndFrame {
    pub(super) state_bytes: u64,
    pub(super) records: u64,
    /// The archive's hash, or in a sealed backup that of all earlier payloads.
    pub(super) hash: [u8; 32],
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RecordsFrame {
    pub(super) first: u64,
    pub(super) records: Vec<Vec<u8>>,
}

pub(super) fn frame(kind: u8, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("a frame's payload should be smaller than 4 GiB");
    let mut bytes = Vec::with_capacity(payload.len().saturating_add(FRAME_HEAD_BYTES).saturating_add(4));
    bytes.push(kind);
    bytes.extend(length.to_le_bytes());
    bytes.extend(payload);
    let crc = crc32c::crc32c(&bytes);
    bytes.extend(crc.to_le_bytes());
    bytes
}
