//! Decodes any node's BOLT 11 invoice by LND's rules.
//!
//! `lightning-invoice` is not enough for that. It requires a payment secret, skips LND's blinded paths, and verifies the
//! signature over its own encoding of the fields, which drops leading zeros and then yields an unrelated key.
//!
//! Like LND, this accepts control characters in a description, so that a payee's memo cannot make an invoice unpayable.

use bitcoin::bech32::Fe32;
use bitcoin::secp256k1::{Message, PublicKey, Secp256k1, ecdsa::Signature};
use bytes::{Buf as _, Bytes};
use lightning_invoice::{Bolt11ParseError, RawBolt11Invoice, RawTaggedField, SignedRawBolt11Invoice};
use mux_machine::types::PaymentHash;
use mux_proto::lnrpc::{BlindedHop, BlindedPath, BlindedPaymentPath};
use sha2::{Digest as _, Sha256};
use std::mem::replace;
use std::str::FromStr;

/// The number of characters of the signature and the checksum.
const TRAILER_CHARS: usize = 104 + 6;

/// The tag of a field with a blinded path (bLIP 39).
pub const BLINDED_PATH_TAG: u8 = 20;

const PICO_BTC_PER_MSAT: u64 = 10;

/// The reason why a text is not an invoice. Except for `Syntax`, the messages are LND's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ForeignInvoiceError {
    /// The encoding is invalid.
    #[error("{0}")]
    Syntax(Bolt11ParseError),
    /// The fields or the signature are invalid.
    #[error("{0}")]
    Invalid(String),
}

/// An invoice with a valid signature. It dereferences to its other fields.
#[derive(Clone, Debug, PartialEq, derive_more::Deref)]
pub struct ForeignInvoice {
    text: String,
    #[deref]
    raw: RawBolt11Invoice,
    /// The payment hash.
    pub hash: PaymentHash,
    /// The key that signed the invoice. With blinded paths, it is not a node's.
    pub payee: PublicKey,
    /// `None` if the payer chooses the amount.
    pub amount_msat: Option<u64>,
    /// The blinded paths.
    pub blinded_paths: Vec<BlindedPaymentPath>,
}

impl ForeignInvoice {
    /// Returns the payment request as it was signed.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns whether the `basic_mpp` feature is set, either as required or as optional.
    #[must_use]
    pub fn allows_parts(&self) -> bool {
        self.feature_bits().iter().any(|bit| matches!(bit, 16 | 17))
    }

    /// Returns the numbers of the feature bits that are set (BOLT 9).
    #[must_use]
    pub fn feature_bits(&self) -> Vec<u32> {
        set_bits(self.raw.features().map_or(&[][..], |features| features.le_flags()).iter().copied())
            .collect()
    }
}

impl FromStr for ForeignInvoice {
    type Err = ForeignInvoiceError;

    fn from_str(text: &str) -> Result<Self, ForeignInvoiceError> {
        let signed = decode(text)?;
        check_fields(&signed).map_err(ForeignInvoiceError::Invalid)?;
        let is_high_s =
            signed.payee_pub_key().is_some() && low_s(&signed) != signed.signature().0.to_standard();
        let invoice = Self::verified(text, signed)?;
        if is_high_s {
            return Err(invalid("invoice signature is not in low-S form"));
        }
        Ok(invoice)
    }
}

fn invalid(why: &str) -> ForeignInvoiceError {
    ForeignInvoiceError::Invalid(why.into())
}

fn decode(text: &str) -> Result<SignedRawBolt11Invoice, ForeignInvoiceError> {
    text.parse().map_err(|error| match error {
        Bolt11ParseError::DescriptionDecodeError(_) => invalid("description is not valid UTF-8"),
        error => ForeignInvoiceError::Syntax(error),
    })
}

impl ForeignInvoice {
    /// Reads the request of a recorded payment. It may have malformed fields, which an earlier release accepted.
    ///
    /// # Errors
    /// The text is no invoice.
    pub fn stored(text: &str) -> Result<Self, ForeignInvoiceError> {
        Self::verified(text, decode(text)?)
    }

    fn verified(text: &str, signed: SignedRawBolt11Invoice) -> Result<Self, ForeignInvoiceError> {
        let text = text.to_lowercase();
        let payee = signer(&text, &signed).ok_or_else(|| invalid("invalid invoice signature"))?;
        let (raw, ..) = signed.into_parts();
        let hash = raw.payment_hash().ok_or_else(|| invalid("no payment hash found"))?;
        let hash = PaymentHash(*hash.0.as_ref());
        let paths = raw.data.tagged_fields.iter().filter_map(|field| match field {
            RawTaggedField::UnknownSemantics(field) if field.first()?.to_u8() == BLINDED_PATH_TAG => {
                field.get(3..)
            }
            _ => None,
        });
        let blinded_paths: Option<Vec<_>> = paths.map(blinded_path).collect();
        let blinded_paths = blinded_paths.ok_or_else(|| invalid("invalid blinded path"))?;
        if !blinded_paths.is_empty() && !raw.private_routes().is_empty() {
            return Err(invalid("cannot have both route hints and blinded payment paths"));
        }
        match (raw.description(), raw.description_hash()) {
            (Some(_), Some(_)) => return Err(invalid("both description and description hash set")),
            (None, None) => return Err(invalid("neither description nor description hash set")),
            _ => {}
        }
        let amount_msat = match raw.amount_pico_btc() {
            None if raw.hrp.raw_amount.is_some() => return Err(invalid("the amount is out of range")),
            Some(amount) if !amount.is_multiple_of(PICO_BTC_PER_MSAT) => {
                return Err(invalid(&format!("amount {amount} pBTC not expressible in msat")));
            }
            amount => amount.map(|amount| amount / PICO_BTC_PER_MSAT),
        };
        Ok(Self { text, raw, hash, payee, amount_msat, blinded_paths })
    }
}

/// Refuses a second payment hash or secret, and a field of fixed length that has another length.
fn check_fields(invoice: &RawBolt11Invoice) -> Result<(), String> {
    let (mut has_hash, mut has_secret) = (false, false);
    for field in &invoice.data.tagged_fields {
        // `lightning-invoice` treats a field of the wrong length as unknown.
        let (tag, groups) = match field {
            RawTaggedField::KnownSemantics(field) => (field.tag().to_char(), None),
            RawTaggedField::UnknownSemantics(field) => (field[0].to_char(), Some(field.len() - 3)),
        };
        let expected = match tag {
            'p' if replace(&mut has_hash, true) => {
                return Err("invoice contains multiple payment hashes".into());
            }
            's' if replace(&mut has_secret, true) => {
                return Err("invoice contains multiple payment addresses".into());
            }
            'p' | 's' | 'h' => 52,
            'n' => 53,
            _ => continue,
        };
        if let Some(groups) = groups {
            return Err(format!(
                "invalid data length for fixed length field: got {groups} groups, expected {expected}"
            ));
        }
    }
    Ok(())
}

fn low_s(signed: &SignedRawBolt11Invoice) -> Signature {
    let mut signature = signed.signature().0.to_standard();
    signature.normalize_s();
    signature
}

/// Returns the key that signed the text, if it matches the payee field.
fn signer(text: &str, signed: &SignedRawBolt11Invoice) -> Option<PublicKey> {
    let (prefix, data) = text.rsplit_once('1')?;
    let data = data.get(..data.len().checked_sub(TRAILER_CHARS)?)?;
    let groups: Vec<_> = data.chars().map(|group| Fe32::from_char(group).ok()).collect::<Option<_>>()?;
    let message = Message::from_digest(
        Sha256::new_with_prefix(prefix).chain_update(to_bytes(&groups)).finalize().into(),
    );
    let (secp, signature) = (Secp256k1::verification_only(), signed.signature().0);
    match signed.payee_pub_key() {
        Some(named) => secp.verify_ecdsa(&message, &low_s(signed), &named.0).ok().map(|()| named.0),
        None => secp.recover_ecdsa(&message, &signature).ok(),
    }
}

/// Packs groups of five bits into bytes, and pads the last byte with zeros.
fn to_bytes(groups: &[Fe32]) -> Vec<u8> {
    let bits: Vec<_> =
        groups.iter().flat_map(|group| (0..5).rev().map(|bit| group.to_u8() >> bit & 1)).collect();
    bits.chunks(8).map(|bits| bits.iter().zip((0..8).rev()).map(|(bit, at)| bit << at).sum()).collect()
}

/// Returns the numbers of the set bits, given the least significant byte first.
fn set_bits(bytes: impl Iterator<Item = u8>) -> impl Iterator<Item = u32> {
    (0..).zip(bytes).flat_map(|(at, byte): (u32, u8)| {
        (0..8).filter(move |bit| byte >> bit & 1 == 1).map(move |bit| at * 8 + bit)
    })
}

fn blinded_path(groups: &[Fe32]) -> Option<BlindedPaymentPath> {
    let data = &mut Bytes::from(to_bytes(groups));
    data.truncate(groups.len() * 5 / 8);
    let mut path = BlindedPaymentPath {
        base_fee_msat: data.try_get_u32().ok()?.into(),
        proportional_fee_rate: data.try_get_u32().ok()?,
        total_cltv_delta: data.try_get_u16().ok()?.into(),
        htlc_min_msat: data.try_get_u64().ok()?,
        htlc_max_msat: data.try_get_u64().ok()?,
        ..BlindedPaymentPath::default()
    };
    let length = data.try_get_u16().ok()?;
    path.features =
        set_bits(take(data, length.into())?.iter().rev().copied()).map(u32::cast_signed).collect();
    let blinding_point = take_key(data)?;
    let blinded_hops: Vec<_> =
        (0..data.try_get_u8().ok()?).map(|_| blinded_hop(data)).collect::<Option<_>>()?;
    let introduction_node = blinded_hops.first()?.blinded_node.clone();
    path.blinded_path = Some(BlindedPath { introduction_node, blinding_point, blinded_hops });
    Some(path)
}

fn blinded_hop(data: &mut Bytes) -> Option<BlindedHop> {
    let blinded_node = take_key(data)?;
    // A BigSize. A field has at most 639 bytes, so the longer forms cannot be valid.
    let length = match data.try_get_u8().ok()? {
        short @ ..0xfd => short.into(),
        0xfd => data.try_get_u16().ok().filter(|length| *length >= 0xfd)?,
        _ => return None,
    };
    Some(BlindedHop { blinded_node, encrypted_data: take(data, length.into())? })
}

fn take_key(data: &mut Bytes) -> Option<Bytes> {
    take(data, 33).filter(|key| PublicKey::from_slice(key).is_ok())
}

fn take(data: &mut Bytes, length: usize) -> Option<Bytes> {
    (length <= data.len()).then(|| data.split_to(length))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::seeded;
    use bitcoin::bech32::ByteIterExt as _;
    use bitcoin::secp256k1::SecretKey;
    use bitcoin::secp256k1::ecdsa::{RecoverableSignature, RecoveryId};
    use lightning_invoice::{Currency, PositiveTimestamp, RawDataPart, RawHrp};
    use proptest::prelude::*;

    fn key() -> (SecretKey, PublicKey) {
        let secret = SecretKey::from_slice(&[7; 32]).unwrap();
        (secret, secret.public_key(&Secp256k1::new()))
    }

    /// Signs an invoice with a hash, a description and these fields, given by tag.
    fn signed(fields: &[(u8, &[u8])]) -> String {
        let field = |(tag, bytes): &(u8, &[u8])| {
            let data: Vec<_> = bytes.iter().copied().bytes_to_fes().collect();
            let header = [usize::from(*tag), data.len() / 32, data.len() % 32];
            let header = header.map(|group| Fe32::try_from(u8::try_from(group).unwrap()).unwrap());
            RawTaggedField::UnknownSemantics([&header[..], &data].concat())
        };
        let tagged_fields = [(1, &[5; 32][..]), (13, b"tea")].iter().chain(fields).map(field).collect();
        let raw = RawBolt11Invoice {
            hrp: RawHrp { currency: Currency::Regtest, raw_amount: None, si_prefix: None },
            data: RawDataPart {
                timestamp: PositiveTimestamp::from_unix_timestamp(1).unwrap(),
                tagged_fields,
            },
        };
        raw.sign(|hash| Ok::<_, ()>(Secp256k1::new().sign_ecdsa_recoverable(hash, &key().0)))
            .unwrap()
            .to_string()
    }

    fn path() -> Vec<u8> {
        let node = key().1.serialize();
        let terms =
            hex::decode("00000001000000020003000000000000000400000000000000050002 0100".replace(' ', ""))
                .unwrap();
        [&terms[..], &node, &[1], &node, &[2, 0xaa, 0xbb]].concat()
    }

    #[test]
    fn a_leading_zero_in_the_features_does_not_change_the_payee() {
        let features = (5, &[0, 0, 0, 0x41, 0][..]);
        for text in [signed(&[features]), signed(&[features, (19, &key().1.serialize())])] {
            let invoice: ForeignInvoice = text.to_uppercase().parse().unwrap();
            assert_eq!(
                (invoice.payee, invoice.feature_bits(), invoice.text()),
                (key().1, vec![8, 14], &*text)
            );
        }
        let other = SecretKey::from_slice(&[8; 32]).unwrap().public_key(&Secp256k1::new()).serialize();
        let error = signed(&[(19, &other)]).parse::<ForeignInvoice>().unwrap_err();
        assert_eq!(error.to_string(), "invalid invoice signature");
    }

    #[test]
    fn a_second_hash_or_secret_or_a_fixed_field_of_another_length_is_refused() {
        let error =
            |fields: &[(u8, &[u8])]| signed(fields).parse::<ForeignInvoice>().unwrap_err().to_string();
        for hash in [&[5; 32][..], &[6; 32], &[6; 31]] {
            assert_eq!(error(&[(1, hash)]), "invoice contains multiple payment hashes");
        }
        assert_eq!(error(&[(16, &[1; 32]), (16, &[2; 32])]), "invoice contains multiple payment addresses");
        for (tag, expected) in [(16, 52), (23, 52), (19, 53)] {
            let text =
                format!("invalid data length for fixed length field: got 50 groups, expected {expected}");
            assert_eq!(error(&[(tag, &[1; 31])]), text);
        }
        assert_eq!(error(&[(13, &[0xff])]), "description is not valid UTF-8");
    }

    #[test]
    fn a_stored_request_with_a_malformed_field_keeps_its_hash_and_paths() {
        let text = signed(&[(1, &[6; 32]), (19, &[1; 31]), (BLINDED_PATH_TAG, &path())]);
        let invoice = ForeignInvoice::stored(&text).unwrap();
        assert_eq!((invoice.hash, invoice.blinded_paths.len()), (PaymentHash([5; 32]), 1));
    }

    #[test]
    fn a_high_s_signature_is_refused_only_with_a_payee_field() {
        let with_high_s = |text: String| {
            let (raw, _, signature) = text.parse::<SignedRawBolt11Invoice>().unwrap().into_parts();
            let (id, mut bytes) = signature.0.serialize_compact();
            let negated = SecretKey::from_slice(&bytes[32..]).unwrap().negate();
            bytes[32..].copy_from_slice(&negated.secret_bytes());
            let id = RecoveryId::from_i32(id.to_i32() ^ 1).unwrap();
            let signed = raw.sign(|_| RecoverableSignature::from_compact(&bytes, id)).unwrap();
            signed.to_string().parse::<ForeignInvoice>().map(|invoice| invoice.payee)
        };
        assert_eq!(with_high_s(signed(&[])), Ok(key().1));
        let error = with_high_s(signed(&[(19, &key().1.serialize())])).unwrap_err();
        assert_eq!(error.to_string(), "invoice signature is not in low-S form");
    }

    #[test]
    fn a_complete_blinded_path_is_decoded_and_a_truncated_one_is_refused() {
        let invoice: ForeignInvoice = signed(&[(BLINDED_PATH_TAG, &path())]).parse().unwrap();
        let node = Bytes::from(key().1.serialize().to_vec());
        let hop = BlindedHop { blinded_node: node.clone(), encrypted_data: vec![0xaa, 0xbb].into() };
        let expected = BlindedPaymentPath {
            blinded_path: Some(BlindedPath {
                introduction_node: node.clone(),
                blinding_point: node,
                blinded_hops: vec![hop],
            }),
            base_fee_msat: 1,
            proportional_fee_rate: 2,
            total_cltv_delta: 3,
            htlc_min_msat: 4,
            htlc_max_msat: 5,
            features: vec![8],
        };
        assert_eq!(invoice.blinded_paths, [expected]);
        for length in 0..path().len() {
            assert!(
                signed(&[(BLINDED_PATH_TAG, &path()[..length])]).parse::<ForeignInvoice>().is_err(),
                "{length}"
            );
        }
    }

    proptest! {
        #![proptest_config(seeded())]

        #[test]
        fn a_damaged_path_is_refused_or_has_an_introduction_node(at in 0..path().len(), byte in any::<u8>()) {
            let mut damaged = path();
            damaged[at] = byte;
            if let Ok(invoice) = signed(&[(BLINDED_PATH_TAG, &damaged)]).parse::<ForeignInvoice>() {
                let path = invoice.blinded_paths[0].blinded_path.as_ref().unwrap();
                prop_assert!(PublicKey::from_slice(&path.introduction_node).is_ok());
            }
        }
    }
}
