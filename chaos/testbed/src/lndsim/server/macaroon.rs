//! Macaroons as a client sees them: opaque bytes that are valid, invalid, or lack a permission.

use std::path::Path;

use hex::FromHexError;
use rand::{Rng, SeedableRng as _, rngs::StdRng};
use tonic::{Status, metadata::MetadataMap};

use super::running::StartError;

pub(super) const ADMIN_FILE: &str = "admin.macaroon";
const LIMITED_FILE: &str = "multiplexer.macaroon";
/// The first byte of an LND macaroon.
const VERSION: u8 = 2;
/// The only call that the limited macaroon does not permit.
const ADMIN_ONLY: &str = "/lnrpc.Lightning/CloseChannel";

pub(super) struct Macaroons {
    pub(super) admin: Vec<u8>,
    limited: Vec<u8>,
    /// `--no-macaroons`: authentication is disabled.
    pub(super) are_off: bool,
}

impl Macaroons {
    /// Loads or creates the macaroons in `dir`: `admin.macaroon` permits everything, and `multiplexer.macaroon`
    /// everything except closing channels.
    pub(super) fn load_or_create(dir: &Path) -> Result<Self, StartError> {
        let load = |name: &str| {
            let path = dir.join(name);
            if !path.exists() {
                std::fs::write(&path, new(&mut rand::rng())).map_err(StartError::Disk)?;
            }
            std::fs::read(&path).map_err(StartError::Disk)
        };
        Ok(Self { admin: load(ADMIN_FILE)?, limited: load(LIMITED_FILE)?, are_off: false })
    }

    pub(super) fn of_seed(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        Self { admin: new(&mut random), limited: new(&mut random), are_off: false }
    }

    /// Checks a request's macaroon as LND does (macaroons/service.go and its libraries). The errors are plain Go
    /// errors, with the code Unknown.
    #[allow(clippy::result_large_err)] // tonic's own error type
    pub(super) fn check(&self, metadata: &MetadataMap, uri: &str) -> Result<(), Status> {
        if self.are_off {
            return Ok(());
        }
        let values: Vec<_> = metadata.get_all("macaroon").iter().collect();
        let [value] = values.as_slice() else {
            return Err(Status::unknown(format!("expected 1 macaroon, got {}", values.len())));
        };
        let bytes = hex::decode(value.as_bytes()).map_err(|error| Status::unknown(not_hex(error)))?;
        self.verify(&bytes, uri).map_err(Status::unknown)
    }

    /// Checks that a macaroon permits a call. Returns LND's error text if it does not.
    pub(super) fn verify(&self, bytes: &[u8], uri: &str) -> Result<(), &'static str> {
        if let Some(text) = unreadable(bytes) {
            return Err(text);
        }
        if bytes == self.admin {
            return Ok(());
        }
        if bytes != self.limited {
            return Err("verification failed: signature mismatch after caveat verification");
        }
        if uri == ADMIN_ONLY { Err("permission denied") } else { Ok(()) }
    }
}

/// Returns the parse error for bytes that are not an LND macaroon (gopkg.in/macaroon.v2, `UnmarshalBinary`).
fn unreadable(bytes: &[u8]) -> Option<&'static str> {
    match bytes.first() {
        None => Some("empty macaroon data"),
        Some(&VERSION) => None,
        // LND reads this as the first packet length of the v1 format. The usual cause is a hex-encoded macaroon.
        Some(b'0'..=b'9' | b'a'..=b'f') => Some("unmarshal v1: packet size too big"),
        Some(_) => Some("cannot determine data format of binary-encoded macaroon"),
    }
}

/// Returns the error text of Go's encoding/hex.
fn not_hex(error: FromHexError) -> String {
    match error {
        FromHexError::InvalidHexCharacter { c, .. } => {
            format!("encoding/hex: invalid byte: U+{:04X} '{c}'", u32::from(c))
        }
        FromHexError::OddLength | FromHexError::InvalidStringLength => {
            "encoding/hex: odd length hex string".to_owned()
        }
    }
}

fn new(random: &mut impl Rng) -> Vec<u8> {
    let mut bytes = vec![0x02, 0x01, 0x03, b'l', b'n', b'd', 0x02, 0x20];
    bytes.extend(random.random::<[u8; 32]>());
    bytes.extend([0x00, 0x00, 0x06, 0x20]);
    bytes.extend(random.random::<[u8; 32]>());
    bytes
}
