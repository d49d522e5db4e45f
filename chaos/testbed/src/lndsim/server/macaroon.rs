//! Macaroons as a client sees them: bytes that are valid, invalid, expired, or lack a permission.

use std::path::Path;

use hex::FromHexError;
use parking_lot::Mutex;
use rand::{Rng, RngExt as _, SeedableRng as _, rngs::StdRng};
use tonic::{Status, metadata::MetadataMap};

use super::{caveats, paying, running::StartError};

pub(super) const ADMIN_FILE: &str = "admin.macaroon";
pub(super) const PAYING_FILE: &str = "paying.macaroon";
const LIMITED_FILE: &str = "multiplexer.macaroon";
/// The first byte of an LND macaroon.
const VERSION: u8 = 2;
/// The only call that the limited macaroon does not permit.
const ADMIN_ONLY: &str = "/lnrpc.Lightning/CloseChannel";
/// The calls that only the paying macaroon permits. It permits no others.
const PAYING_ONLY: [&str; 4] =
    [paying::SEND, paying::TRACK, "/routerrpc.Router/EstimateRouteFee", "/lnrpc.Lightning/ListPayments"];

pub(super) struct Macaroons {
    pub(super) admin: Vec<u8>,
    pub(super) paying: Vec<u8>,
    limited: Vec<u8>,
    /// The macaroons from `BakeMacaroon`, each with the calls that it permits. They end with the process.
    baked: Mutex<Vec<(Vec<u8>, Vec<String>)>>,
    /// `--no-macaroons`: authentication is disabled.
    pub(super) are_off: bool,
    /// The URI prefix of the calls for which the admin macaroon is refused, and the error text.
    pub(super) admin_refusal: Mutex<Option<(&'static str, &'static str)>>,
}

impl Macaroons {
    /// Loads or creates the macaroons in `dir`: `paying.macaroon` permits the calls about outgoing payments, and
    /// `admin.macaroon` all others. `multiplexer.macaroon` is like `admin.macaroon`, but cannot close channels.
    pub(super) fn load_or_create(dir: &Path) -> Result<Self, StartError> {
        let load = |name: &str| {
            let path = dir.join(name);
            if !path.exists() {
                std::fs::write(&path, new(&mut rand::rng())).map_err(StartError::Disk)?;
            }
            std::fs::read(&path).map_err(StartError::Disk)
        };
        Ok(Self {
            admin: load(ADMIN_FILE)?,
            limited: load(LIMITED_FILE)?,
            paying: load(PAYING_FILE)?,
            baked: Mutex::default(),
            are_off: false,
            admin_refusal: Mutex::default(),
        })
    }

    pub(super) fn of_seed(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        Self {
            admin: new(&mut random),
            limited: new(&mut random),
            paying: new(&mut random),
            baked: Mutex::default(),
            are_off: false,
            admin_refusal: Mutex::default(),
        }
    }

    /// Returns a new macaroon that permits exactly these calls.
    pub(super) fn bake(&self, uris: Vec<String>) -> Vec<u8> {
        let macaroon = new(&mut rand::rng());
        self.baked.lock().push((macaroon.clone(), uris));
        macaroon
    }

    /// Checks a request's macaroon as LND does (macaroons/service.go and its libraries). The errors are plain Go
    /// errors, with the code Unknown.
    #[allow(clippy::result_large_err)] // tonic's own error type
    pub(super) fn check(&self, metadata: &MetadataMap, uri: &str, now_ms: u64) -> Result<(), Status> {
        if self.are_off {
            return Ok(());
        }
        let values: Vec<_> = metadata.get_all("macaroon").iter().collect();
        let [value] = values.as_slice() else {
            return Err(Status::unknown(format!("expected 1 macaroon, got {}", values.len())));
        };
        let bytes = hex::decode(value.as_bytes()).map_err(|error| Status::unknown(not_hex(error)))?;
        self.verify(&bytes, uri, now_ms).map_err(Status::unknown)
    }

    /// Checks that a macaroon permits a call. Returns LND's error text if it does not.
    pub(super) fn verify(&self, bytes: &[u8], uri: &str, now_ms: u64) -> Result<(), String> {
        if let Some(text) = unreadable(bytes) {
            return Err(text.to_owned());
        }
        if let Some((prefix, text)) = *self.admin_refusal.lock()
            && uri.starts_with(prefix)
            && bytes == self.admin
        {
            return Err(text.to_owned());
        }
        let (pays, baked) = (PAYING_ONLY.contains(&uri), self.baked.lock());
        let (conditions, permits) =
            [(&self.admin, !pays), (&self.limited, !pays && uri != ADMIN_ONLY), (&self.paying, pays)]
                .into_iter()
                .chain(baked.iter().map(|(macaroon, uris)| (macaroon, uris.iter().any(|one| one == uri))))
                .find_map(|(original, permits)| Some((caveats::added_to(original, bytes)?, permits)))
                .ok_or("verification failed: signature mismatch after caveat verification")?;
        conditions.into_iter().try_for_each(|condition| caveats::check(condition, now_ms))?;
        if permits { Ok(()) } else { Err("permission denied".to_owned()) }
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
    bytes.push(0x00);
    bytes.extend(caveats::BEFORE_SIGNATURE);
    bytes.extend(random.random::<[u8; 32]>());
    bytes
}
