//! The receipt of a saved backup, with which a job verifies a stored copy without decrypting it.

use super::local;
use crate::muxcli::Failure;
use digest_io::IoWrapper;
use mux_proto::mux::v1::ConfirmBackupRequest;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

const RECEIPT_BYTES_MAX: u64 = 1_024;

/// The checksum and size of a backup file that was verified when it was saved.
#[derive(PartialEq)]
pub(super) struct Receipt {
    pub(super) sha256: String,
    pub(super) bytes: u64,
    /// The backup's log time and cluster. Empty in a receipt from before 0.8.0.
    pub(super) backup: ConfirmBackupRequest,
}

impl Receipt {
    pub(super) fn of(path: &Path, backup: ConfirmBackupRequest) -> Result<Self, Failure> {
        let mut hasher = IoWrapper(Sha256::new());
        let bytes = File::open(path).and_then(|mut file| std::io::copy(&mut file, &mut hasher));
        let bytes = bytes.map_err(|error| local(path, &error))?;
        Ok(Self { sha256: hex::encode(hasher.0.finalize()), bytes, backup })
    }

    /// Writes the receipt. Replaces only another receipt, so that a wrong path cannot destroy a backup.
    pub(super) fn write(&self, path: &Path) -> Result<(), Failure> {
        let is_other = |file: File| {
            let mut start = Vec::new();
            file.take(RECEIPT_BYTES_MAX).read_to_end(&mut start).is_err()
                || !(start.is_empty() || Self::parse(&start).is_some())
        };
        if File::open(path).is_ok_and(is_other) {
            return Err(Failure::Refused(format!(
                "the backup was saved, but {} exists and is not a receipt: pass another file name to --receipt",
                path.display()
            )));
        }
        let fields = json!({
            "sha256": self.sha256,
            "bytes": self.bytes,
            "log_time_ms": self.backup.log_time_ms,
            "cluster_id": hex::encode(&self.backup.cluster_id),
        });
        std::fs::write(path, format!("{fields}\n")).map_err(|error| local(path, &error))
    }

    /// Returns the receipt at `path` if it belongs to `backup`.
    pub(super) fn check(path: &Path, backup: &Path) -> Result<Self, Failure> {
        let receipt =
            Self::parse(&std::fs::read(path).map_err(|error| local(path, &error))?).ok_or_else(|| {
                let name = path.display();
                Failure::Refused(format!(
                    "{name} is not a receipt: pass the file that `backup save --receipt` wrote"
                ))
            })?;
        if receipt != Self::of(backup, receipt.backup.clone())? {
            return Err(Failure::Refused(format!(
                "{} does not match the receipt {}: it is damaged or is another backup; store the backup again",
                backup.display(),
                path.display()
            )));
        }
        Ok(receipt)
    }

    fn parse(text: &[u8]) -> Option<Self> {
        let fields: Value = serde_json::from_slice(text).ok()?;
        Some(Self {
            sha256: fields.get("sha256")?.as_str()?.to_owned(),
            bytes: fields.get("bytes")?.as_u64()?,
            backup: ConfirmBackupRequest {
                log_time_ms: fields["log_time_ms"].as_u64().unwrap_or(0),
                cluster_id: hex::decode(fields["cluster_id"].as_str().unwrap_or_default()).ok()?.into(),
            },
        })
    }
}
