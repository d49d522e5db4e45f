use super::{DEFAULT_EXPIRY_S, currency};
use crate::keys::{ClusterKeys, Network};
use bitcoin::hashes::Hash as _;
use lightning_invoice::{
    Bolt11Invoice, Bolt11InvoiceDescriptionRef, ParseOrSemanticError, SignedRawBolt11Invoice,
};
use mux_machine::machine::model::InvoiceTerms;
use mux_machine::types::{ApplicationId, PaymentHash, PaymentSecret};
use muxd_common::input::payment_request::without_prefix;

/// A decoded invoice that this cluster issued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OwnInvoice {
    /// The payment hash.
    pub hash: PaymentHash,
    /// The payment secret.
    pub secret: PaymentSecret,
    /// The terms encoded in the payment secret. They take precedence over the fields of the payment request.
    pub terms: InvoiceTerms,
    /// The plain description. Empty if the invoice has a description hash.
    pub description: String,
    /// The description hash, if the invoice has one.
    pub description_hash: Option<[u8; 32]>,
}

impl OwnInvoice {
    /// Returns the application that owns the invoice.
    #[must_use]
    pub fn owner(&self) -> Option<ApplicationId> {
        self.terms.owner(&self.secret)
    }
}

/// The reason why a string is not an invoice of this cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// The string is not a valid BOLT 11 payment request.
    #[error("not a payment request: {0}")]
    Malformed(String),
    /// The invoice is for another network.
    #[error("the payment request is not for {0}")]
    OtherNetwork(Network),
    /// Another node signed the invoice.
    #[error("the payment request was not issued by this cluster")]
    NotOurs,
    /// The virtual node signed the invoice, but its payment secret is invalid: it was created with other keys, or not
    /// by [`super::create`].
    #[error("the payment request's secret was not issued by this cluster")]
    SecretNotOurs,
}

/// Returns whether a retry has the expiry and fallback addresses of the first invoice. A default expiry also matches
/// [`DEFAULT_EXPIRY_S`], which LND's API used before feature level 15.
#[must_use]
pub fn have_same_conditions(first: &str, retry: &str, is_default_expiry: bool) -> bool {
    let [Ok(first), Ok(retry)] = [first, retry].map(str::parse::<SignedRawBolt11Invoice>) else {
        return false;
    };
    let had_default = first.expiry_time().is_some_and(|expiry| expiry.as_seconds() == DEFAULT_EXPIRY_S);
    first.fallbacks() == retry.fallbacks()
        && (first.expiry_time() == retry.expiry_time() || (is_default_expiry && had_default))
}

fn read(text: &str) -> Result<Bolt11Invoice, ParseOrSemanticError> {
    without_prefix(text).parse()
}

/// Parses an invoice that this cluster issued. Accepts upper case and a `lightning:` prefix.
///
/// # Errors
/// [`ParseError`]. An expired invoice is not an error here, because the state machine checks expiry.
pub fn parse(keys: &ClusterKeys, network: Network, text: &str) -> Result<OwnInvoice, ParseError> {
    let invoice = read(text).map_err(|error| ParseError::Malformed(format!("{error}")))?;
    if invoice.currency() != currency(network) {
        return Err(ParseError::OtherNetwork(network));
    }
    // Decoding has already verified the signature against this key, which is either the payee field or recovered from
    // the signature.
    if invoice.get_payee_pub_key() != *keys.node_public() {
        return Err(ParseError::NotOurs);
    }
    let hash = PaymentHash(invoice.payment_hash().to_byte_array());
    let secret = PaymentSecret(invoice.payment_secret().0);
    let terms = keys.secrets().open(&hash, &secret).ok_or(ParseError::SecretNotOurs)?;
    let (description, description_hash) = match invoice.description() {
        Bolt11InvoiceDescriptionRef::Direct(text) => (text.as_inner().0.clone(), None),
        Bolt11InvoiceDescriptionRef::Hash(hash) => (String::new(), Some(hash.0.to_byte_array())),
    };
    Ok(OwnInvoice { hash, secret, terms, description, description_hash })
}
