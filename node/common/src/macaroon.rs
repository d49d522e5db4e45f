//! Macaroons: the version 2 binary format of libmacaroons, and the signature chain.
//!
//! A macaroon consists of a version byte, a section with location and identifier, one section per caveat, an empty
//! section and the signature. A field consists of a varint type, a varint length and the data. A zero byte ends a
//! section.

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;
use subtle::ConstantTimeEq as _;
use zeroize::Zeroizing;

const VERSION: u8 = 2;

const END: u64 = 0;
const LOCATION: u64 = 1;
const IDENTIFIER: u64 = 2;
const VERIFICATION: u64 = 4;
const SIGNATURE: u64 = 6;

/// The largest varint that the format allows.
const NUMBER_MAX: u64 = 0x7fff_ffff;

/// The HMAC key with which all macaroon libraries derive a fixed-length key from a root key.
const KEY_GENERATOR: &[u8] = b"macaroons-key-generator";

/// A signature or a key. Both are secret: a signature authorizes calls, and a key signs macaroons.
type Secret = Zeroizing<[u8; 32]>;

/// A macaroon parse error. The messages mirror those of LND's macaroon library.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The input is empty.
    #[error("empty macaroon data")]
    Empty,
    /// The input is in neither the version 1 nor the version 2 format.
    #[error("cannot determine data format of binary-encoded macaroon")]
    Unknown,
    /// The input starts like the version 1 format but is invalid. Usually it is a macaroon that is still hex-encoded.
    #[error("unmarshal v1: packet size too big")]
    First,
    /// The input is in the version 1 format, which LND also rejects.
    #[error("unknown macaroon version: v1")]
    Old,
    /// The input is in the version 2 format but is invalid.
    #[error("unmarshal v2: {0}")]
    Second(&'static str),
}

/// A macaroon. Its signature is a secret: it is wiped from memory, and never printed.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("Macaroon({} caveats, …)", self.caveats.len())]
pub struct Macaroon {
    location: Vec<u8>,
    identifier: Vec<u8>,
    caveats: Vec<Caveat>,
    signature: Secret,
}

/// A condition that restricts a macaroon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caveat {
    location: Vec<u8>,
    /// The condition, which is text in a first-party caveat.
    pub condition: Vec<u8>,
    /// The verification ID of a third-party caveat. Empty for a first-party caveat.
    verification: Vec<u8>,
}

impl Caveat {
    /// Returns whether another service must discharge the caveat.
    #[must_use]
    pub fn is_third_party(&self) -> bool {
        !self.verification.is_empty()
    }
}

impl Macaroon {
    /// Creates a macaroon without caveats.
    pub fn new(root_key: &[u8; 32], location: &str, identifier: Vec<u8>) -> Self {
        let signature = first_signature(root_key, &identifier);
        Self { location: location.into(), identifier, caveats: Vec::new(), signature }
    }

    /// Adds a first-party caveat, which restricts the macaroon. This does not require the root key.
    #[must_use]
    pub fn with_caveat(mut self, condition: &str) -> Self {
        let caveat = Caveat { location: vec![], condition: condition.into(), verification: vec![] };
        self.signature = next_signature(&self.signature, &caveat);
        self.caveats.push(caveat);
        self
    }

    /// Returns the identifier, which holds the permissions and the root key ID.
    #[must_use]
    pub fn identifier(&self) -> &[u8] {
        &self.identifier
    }

    /// Returns the caveats, oldest first.
    #[must_use]
    pub fn caveats(&self) -> &[Caveat] {
        &self.caveats
    }

    /// Verifies the signature chain against `root_key`. The comparison takes constant time.
    pub fn is_signed_with(&self, root_key: &[u8; 32]) -> bool {
        let first = first_signature(root_key, &self.identifier);
        let last = self.caveats.iter().fold(first, |signature, caveat| next_signature(&signature, caveat));
        last.as_slice().ct_eq(self.signature.as_slice()).into()
    }

    /// Returns the binary encoding, which macaroon files contain and clients send in hexadecimal.
    #[must_use]
    pub fn to_bytes(&self) -> Zeroizing<Vec<u8>> {
        let caveats = self.caveats.iter();
        let fields = caveats.map(|c| c.location.len() + c.condition.len() + c.verification.len() + 32);
        // Reserve enough capacity, so that no reallocation leaves a copy of the signature in memory.
        let room = self.location.len() + self.identifier.len() + fields.sum::<usize>() + 128;
        let mut bytes = Zeroizing::new(Vec::with_capacity(room));
        bytes.push(VERSION);
        push_optional(&mut bytes, LOCATION, &self.location);
        push(&mut bytes, IDENTIFIER, &self.identifier);
        push_number(&mut bytes, END);
        for caveat in &self.caveats {
            push_optional(&mut bytes, LOCATION, &caveat.location);
            push(&mut bytes, IDENTIFIER, &caveat.condition);
            push_optional(&mut bytes, VERIFICATION, &caveat.verification);
            push_number(&mut bytes, END);
        }
        push_number(&mut bytes, END);
        push(&mut bytes, SIGNATURE, self.signature.as_slice());
        bytes
    }

    /// Parses a macaroon. Like LND, ignores trailing bytes.
    ///
    /// # Errors
    /// The bytes are not a version 2 macaroon.
    pub fn parse(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut rest = match bytes {
            [] => return Err(Malformed::Empty),
            [VERSION, rest @ ..] => FieldReader(rest),
            [b'0'..=b'9' | b'a'..=b'f', ..] => return Err(first_format(bytes)),
            _ => return Err(Malformed::Unknown),
        };
        Self::read(&mut rest).map_err(Malformed::Second)
    }

    fn read(rest: &mut FieldReader<'_>) -> Result<Self, &'static str> {
        let (location, identifier) = match rest.section()?.as_slice() {
            [(IDENTIFIER, identifier)] => (&[][..], *identifier),
            [(LOCATION, location), (IDENTIFIER, identifier)] => (*location, *identifier),
            _ => return Err("invalid macaroon header"),
        };
        let mut caveats = Vec::new();
        loop {
            let section = rest.section()?;
            if section.is_empty() {
                break;
            }
            caveats.push(caveat(&section)?);
        }
        let (kind, bytes) = rest.field()?;
        if kind != SIGNATURE {
            return Err("unexpected field found instead of signature");
        }
        let signature = bytes.try_into().map_err(|_| "signature has unexpected length")?;
        let (location, identifier) = (location.to_vec(), identifier.to_vec());
        Ok(Self { location, identifier, caveats, signature: Zeroizing::new(signature) })
    }
}

fn caveat(section: &[(u64, &[u8])]) -> Result<Caveat, &'static str> {
    let (location, rest) = match section {
        [(LOCATION, location), rest @ ..] => (*location, rest),
        rest => (&[][..], rest),
    };
    let [(IDENTIFIER, condition), rest @ ..] = rest else { return Err("no identifier in caveat") };
    let verification = match rest {
        [] if !location.is_empty() => return Err("location not allowed in first party caveat"),
        [] => &[][..],
        [(VERIFICATION, verification)] => *verification,
        [_] => return Err("invalid field found in caveat"),
        _ => return Err("extra fields found in caveat"),
    };
    Ok(Caveat { location: location.into(), condition: condition.to_vec(), verification: verification.into() })
}

/// Chooses the error for input that looks like version 1, whose packets start with their length in four hexadecimal
/// digits.
fn first_format(bytes: &[u8]) -> Malformed {
    let digits = bytes.get(..4).and_then(|digits| std::str::from_utf8(digits).ok());
    match digits.and_then(|digits| usize::from_str_radix(digits, 16).ok()) {
        Some(length) if length <= bytes.len() => Malformed::Old,
        _ => Malformed::First,
    }
}

struct FieldReader<'a>(&'a [u8]);

impl<'a> FieldReader<'a> {
    /// Reads the fields of one section. Their types must be strictly ascending.
    fn section(&mut self) -> Result<Vec<(u64, &'a [u8])>, &'static str> {
        let mut fields = Vec::new();
        loop {
            if self.0.is_empty() {
                return Err("section extends past end of buffer");
            }
            let field = self.field()?;
            if field.0 == END {
                return Ok(fields);
            }
            if fields.last().is_some_and(|(former, _)| field.0 <= *former) {
                return Err("fields out of order");
            }
            fields.push(field);
        }
    }

    fn field(&mut self) -> Result<(u64, &'a [u8]), &'static str> {
        let kind = self.number()?;
        if kind == END {
            return Ok((END, &[]));
        }
        let length = usize::try_from(self.number()?).unwrap_or(usize::MAX);
        let (bytes, rest) = self.0.split_at_checked(length).ok_or("field data extends past end of buffer")?;
        self.0 = rest;
        Ok((kind, bytes))
    }

    /// Reads a varint: seven bits per byte, least significant first, with the high bit set in all bytes but the last.
    fn number(&mut self) -> Result<u64, &'static str> {
        const OUT_OF_RANGE: &str = "varint value out of range";
        let mut number: u64 = 0;
        // A long varint can still be a small number that is padded with zeros. Go reads at most ten bytes.
        for at in 0..10 {
            let (byte, rest) = self.0.split_first().ok_or("varint value extends past end of buffer")?;
            self.0 = rest;
            if at == 9 && *byte > 1 {
                return Err(OUT_OF_RANGE);
            }
            number |= u64::from(byte & 0x7f) << (7 * at);
            if byte & 0x80 == 0 {
                return if number > NUMBER_MAX { Err(OUT_OF_RANGE) } else { Ok(number) };
            }
        }
        Err(OUT_OF_RANGE)
    }
}

fn push_optional(bytes: &mut Vec<u8>, kind: u64, data: &[u8]) {
    if !data.is_empty() {
        push(bytes, kind, data);
    }
}

fn push(bytes: &mut Vec<u8>, kind: u64, data: &[u8]) {
    push_number(bytes, kind);
    push_number(bytes, data.len() as u64);
    bytes.extend_from_slice(data);
}

fn push_number(bytes: &mut Vec<u8>, number: u64) {
    prost::encoding::encode_varint(number, bytes);
}

fn first_signature(root_key: &[u8; 32], identifier: &[u8]) -> Secret {
    keyed(keyed(KEY_GENERATOR, root_key).as_slice(), identifier)
}

fn next_signature(signature: &Secret, caveat: &Caveat) -> Secret {
    if !caveat.is_third_party() {
        return keyed(signature.as_slice(), &caveat.condition);
    }
    let both = [&caveat.verification, &caveat.condition].map(|part| keyed(signature.as_slice(), part));
    let both = Zeroizing::new([*both[0], *both[1]].concat());
    keyed(signature.as_slice(), &both)
}

/// Returns the HMAC-SHA256 of `text`.
#[must_use]
pub fn keyed(key: &[u8], text: &[u8]) -> Secret {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC should accept any key");
    mac.update(text);
    Zeroizing::new(mac.finalize().into_bytes().into())
}
