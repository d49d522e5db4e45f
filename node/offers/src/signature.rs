//! Validates and signs the fields of BOLT 12 messages.

use lightning::offers::invoice::UnsignedBolt12Invoice;
use lightning::offers::invoice_request::UnsignedInvoiceRequest;
use lightning::offers::merkle::TaggedHash;
use lightning::offers::parse::Bolt12ParseError;
use lightning::util::ser::Writeable as _;
use muxd_lightning::onion::message::TlvStream;
use secp256k1::schnorr::Signature;
use secp256k1::{Keypair, SECP256K1};

/// The rule of BOLT 12 that a message breaks.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    /// The TLV stream or one of its values cannot be read.
    #[error("a field is malformed, or required and unknown")]
    Encoding,
    /// The fields contradict each other. The text is LDK's name of the rule.
    #[error("its fields break a rule of BOLT 12 ({0})")]
    Rule(String),
    /// The signature is not by the key that the message names.
    #[error("its signature does not match")]
    Signature,
}

impl From<Bolt12ParseError> for Violation {
    fn from(error: Bolt12ParseError) -> Self {
        match error {
            Bolt12ParseError::InvalidSemantics(rule) => Self::Rule(format!("{rule:?}")),
            Bolt12ParseError::InvalidSignature(_) => Self::Signature,
            _ => Self::Encoding,
        }
    }
}

/// Returns a signed invoice request.
///
/// # Errors
/// The fields are not a valid request of this payer.
pub fn sign_request(fields: &TlvStream, payer: &Keypair) -> Result<Vec<u8>, Violation> {
    let signed = UnsignedInvoiceRequest::try_from(fields.encode())?
        .sign(|request: &UnsignedInvoiceRequest| Ok(sign(request.tagged_hash(), payer)));
    Ok(signed.map_err(|_| Violation::Signature)?.encode())
}

/// Returns a signed invoice.
///
/// # Errors
/// The fields are not a valid invoice of this node.
pub fn sign_invoice(fields: &TlvStream, node: &Keypair) -> Result<Vec<u8>, Violation> {
    let signed = UnsignedBolt12Invoice::try_from(fields.encode())?
        .sign(|invoice: &UnsignedBolt12Invoice| Ok(sign(invoice.tagged_hash(), node)));
    Ok(signed.map_err(|_| Violation::Signature)?.encode())
}

fn sign(hash: &TaggedHash, key: &Keypair) -> Signature {
    SECP256K1.sign_schnorr_no_aux_rand(hash.as_digest(), key)
}

/// Parses a message, and verifies its signature if its kind has one. The framing is checked first, because LDK's
/// hashing assumes complete records and panics otherwise.
pub(crate) fn parse<T: TryFrom<Vec<u8>, Error = Bolt12ParseError>>(
    bytes: &[u8],
) -> Result<(T, TlvStream), Violation> {
    let fields = TlvStream::decode(bytes).ok_or(Violation::Encoding)?;
    Ok((T::try_from(bytes.to_vec())?, fields))
}
