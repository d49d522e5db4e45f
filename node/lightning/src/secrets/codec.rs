use super::Issuer;
use super::terms::{HAS_SHORT_LABEL, TermsError, is_owned, pack, unpack};
use crate::mac::hmac;
use mux_machine::machine::model::{InvoiceKind, InvoiceTerms};
use mux_machine::types::{PaymentHash, PaymentSecret, Preimage};
use rand::CryptoRng;
use std::fmt;
use std::ops::Range;
use subtle::{Choice, ConstantTimeEq as _};
use zeroize::Zeroizing;

type CodecKey = Zeroizing<[u8; 32]>;
type PackedTerms = Zeroizing<[u8; 16]>;

/// Length of a label in bytes: long enough that an unlabelled secret does not match a known label by chance. The other
/// 9 bytes of the IV are random (7 after a restore), which is enough to distinguish invoices with the same expiry second
/// and amount.
const LABEL_BYTES: usize = 7;
/// Length of an owned invoice's label in bytes. It leaves 7 random bytes (5 after a restore).
const SHORT_LABEL_BYTES: usize = 5;
/// What is read from an owned invoice without a label. No shortened label equals it.
const NO_LABEL: Label = Label([0xff; LABEL_BYTES]);

/// A tag in the payment secret that identifies an invoice's purpose, such as a Lightning address, without any stored
/// state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Label([u8; LABEL_BYTES]);

impl Label {
    /// Returns the label as [`SecretCodec::label_of`] reads it from an invoice that an application owns.
    #[must_use]
    pub fn shortened(mut self) -> Self {
        self.0[SHORT_LABEL_BYTES..].fill(0);
        self
    }
}

/// Returns the bytes of the IV that hold the label.
fn label_place(packed: &[u8; 16]) -> Range<usize> {
    let owner_at = InvoiceTerms::OWNER_BYTES.start;
    if is_owned(packed) { owner_at - SHORT_LABEL_BYTES..owner_at } else { 16 - LABEL_BYTES..16 }
}

/// Creates and verifies payment secrets. Holds three independent keys, which are zeroized on drop.
#[derive(Clone)]
pub struct SecretCodec {
    preimage: CodecKey,
    encryption: CodecKey,
    authentication: CodecKey,
}

impl SecretCodec {
    /// Creates a codec from its three independent keys.
    pub fn new(preimage: CodecKey, encryption: CodecKey, authentication: CodecKey) -> Self {
        Self { preimage, encryption, authentication }
    }

    /// Issues a new secret and the hash derived from it, for a stored or stateless invoice.
    ///
    /// # Errors
    /// The terms do not fit into a secret, or they are for a hold invoice (use [`Self::issue_for_hash`]).
    pub fn issue(
        &self,
        terms: &InvoiceTerms,
        rng: &mut (impl CryptoRng + ?Sized),
    ) -> Result<(PaymentSecret, PaymentHash), TermsError> {
        self.issue_labelled(terms, None, rng)
    }

    /// Issues a secret like [`Self::issue`], with an optional label that [`Self::label_of`] can recover.
    pub fn issue_labelled(
        &self,
        terms: &InvoiceTerms,
        label: Option<Label>,
        rng: &mut (impl CryptoRng + ?Sized),
    ) -> Result<(PaymentSecret, PaymentHash), TermsError> {
        self.issue_as(Issuer::default(), terms, label, rng)
    }

    /// Issues a secret like [`Self::issue_labelled`]. `issuer` replaces the key epoch and parts of the IV.
    pub fn issue_as(
        &self,
        issuer: Issuer,
        terms: &InvoiceTerms,
        label: Option<Label>,
        rng: &mut (impl CryptoRng + ?Sized),
    ) -> Result<(PaymentSecret, PaymentHash), TermsError> {
        if terms.kind == InvoiceKind::Hold {
            return Err(TermsError::Kind(terms.kind));
        }
        let mut packed = pack(terms)?;
        let mut iv = [0; 16];
        rng.fill_bytes(&mut iv);
        issuer.stamp(terms.kind, &mut iv, &mut packed);
        if let Some(label) = label {
            let place = label_place(&packed);
            let masked = self.mask(&iv[..place.start], label);
            iv[place.clone()].copy_from_slice(&masked.0[..place.len()]);
            if is_owned(&packed) {
                packed[0] |= HAS_SHORT_LABEL;
            }
        }
        let secret = self.seal(&iv, &packed);
        let hash = self.own_preimage(&secret).payment_hash();
        Ok((secret, hash))
    }

    /// Issues the secret of a hold invoice for a client-supplied hash. The same terms and hash give the same secret.
    ///
    /// # Errors
    /// The terms do not fit into a secret, or they are not for a hold invoice.
    pub fn issue_for_hash(
        &self,
        terms: &InvoiceTerms,
        hash: &PaymentHash,
    ) -> Result<PaymentSecret, TermsError> {
        self.issue_for_hash_as(Issuer::default(), terms, hash)
    }

    /// Issues a secret like [`Self::issue_for_hash`], which names the owner in `issuer`.
    pub(crate) fn issue_for_hash_as(
        &self,
        issuer: Issuer,
        terms: &InvoiceTerms,
        hash: &PaymentHash,
    ) -> Result<PaymentSecret, TermsError> {
        if terms.kind != InvoiceKind::Hold {
            return Err(TermsError::Kind(terms.kind));
        }
        let (mut iv, mut packed) = ([0; 16], pack(terms)?);
        issuer.stamp(terms.kind, &mut iv, &mut packed);
        Ok(self.seal(&self.external_iv(&packed, hash, &iv[InvoiceTerms::OWNER_BYTES]), &packed))
    }

    /// Returns the terms in a secret if the secret is valid for this hash. Returns `None` for every kind of error.
    #[must_use]
    pub fn open(&self, hash: &PaymentHash, secret: &PaymentSecret) -> Option<InvoiceTerms> {
        let packed = self.packed_terms(secret);
        let terms = unpack(&packed);
        // Always compute both checks and select the result last, so that timing does not reveal the invoice kind.
        let own = self.own_preimage(secret).payment_hash().0.ct_eq(&hash.0);
        let external =
            self.external_iv(&packed, hash, &secret.0[InvoiceTerms::OWNER_BYTES]).ct_eq(&secret.0[..16]);
        let is_external = Choice::from(u8::from(terms.is_some_and(|t| t.kind == InvoiceKind::Hold)));
        let genuine = (own & !is_external) | (external & is_external);
        terms.filter(|_| genuine.into())
    }

    /// Returns the preimage of a stored or stateless invoice. Returns `None` for a hold invoice, or if the secret is
    /// not valid for this hash. Call this only after the settle decision is committed and applied.
    #[must_use]
    pub fn preimage(&self, hash: &PaymentHash, secret: &PaymentSecret) -> Option<Preimage> {
        let terms = self.open(hash, secret)?;
        (terms.kind != InvoiceKind::Hold).then(|| self.own_preimage(secret))
    }

    /// Derives the label for a string. Finding another string with the same label requires the cluster seed.
    #[must_use]
    pub fn label(&self, text: &str) -> Label {
        let mut label = Label([0; LABEL_BYTES]);
        let tag = mac(&self.authentication, &[b"label v1", text.as_bytes()]);
        label.0.copy_from_slice(&tag[..LABEL_BYTES]);
        label
    }

    /// Returns the label in a valid secret of a stored or stateless invoice. An owned invoice gives the
    /// [shortened](Label::shortened) label, and an unlabelled secret a meaningless one.
    #[must_use]
    pub fn label_of(&self, secret: &PaymentSecret) -> Label {
        let packed = self.packed_terms(secret);
        let place = label_place(&packed);
        let mut masked = Label([0; LABEL_BYTES]);
        masked.0[..place.len()].copy_from_slice(&secret.0[place.clone()]);
        let label = self.mask(&secret.0[..place.start], masked);
        match (is_owned(&packed), packed[0] & HAS_SHORT_LABEL != 0) {
            (false, _) => label,
            (true, true) => label.shortened(),
            (true, false) => NO_LABEL,
        }
    }

    /// Returns the payment hash that is derived from this secret, or `None` if the secret is for a hold invoice. A
    /// secret that the cluster did not issue gives a hash that matches no invoice.
    #[must_use]
    pub fn own_hash(&self, secret: &PaymentSecret) -> Option<PaymentHash> {
        let is_external =
            unpack(&self.packed_terms(secret)).is_some_and(|terms| terms.kind == InvoiceKind::Hold);
        (!is_external).then(|| self.own_preimage(secret).payment_hash())
    }

    /// Returns the terms in a secret without checking that the cluster issued it.
    #[must_use]
    pub fn unverified_terms(&self, secret: &PaymentSecret) -> Option<InvoiceTerms> {
        unpack(&self.packed_terms(secret))
    }

    /// Derives the token that permits a payer to query the status of this payment request.
    #[must_use]
    pub fn status_token(&self, payment_request: &str) -> String {
        hex::encode(&mac(&self.authentication, &[b"status token v1", payment_request.as_bytes()])[..16])
    }

    /// Encrypts a client's preimage for storage in the Raft log before the settle decision. Without the cluster seed,
    /// the result is useless to a reader of data directories or backups.
    #[must_use]
    pub fn seal_preimage(&self, hash: &PaymentHash, preimage: &Preimage) -> Preimage {
        let pad = mac(&self.encryption, &[b"caller's preimage v1", &hash.0]);
        let mut sealed = preimage.clone();
        sealed.0.iter_mut().zip(pad.iter()).for_each(|(byte, pad)| *byte ^= pad);
        sealed
    }

    /// Recovers a hold invoice's preimage from the value in the Raft log. That value is encrypted, or in plaintext if
    /// it arrived with the settle request. Call this only after the settle decision is committed and applied.
    #[must_use]
    pub fn open_preimage(&self, hash: &PaymentHash, kept: &Preimage) -> Preimage {
        if kept.payment_hash() == *hash { kept.clone() } else { self.seal_preimage(hash, kept) }
    }

    fn own_preimage(&self, secret: &PaymentSecret) -> Preimage {
        // The secret contains the encrypted invoice terms, so this HMAC also makes the preimage depend on the terms.
        Preimage(*mac(&self.preimage, &[b"own preimage v1", &secret.0]))
    }

    /// Masks or unmasks a label. Both are the same XOR operation.
    fn mask(&self, random: &[u8], mut label: Label) -> Label {
        let pad = mac(&self.encryption, &[b"label pad v1", random]);
        label.0.iter_mut().zip(pad.iter()).for_each(|(byte, pad)| *byte ^= pad);
        label
    }

    /// Returns the IV of a hold invoice. `owner` is ignored unless the terms say that the invoice is owned.
    fn external_iv(&self, packed: &PackedTerms, hash: &PaymentHash, owner: &[u8]) -> [u8; 16] {
        let owner: &[u8] = if is_owned(packed) { owner } else { &[] };
        let tag = mac(&self.authentication, &[b"external hash v1", packed.as_slice(), &hash.0, owner]);
        let mut iv = [0; 16];
        iv.copy_from_slice(&tag[..16]);
        iv[InvoiceTerms::OWNER_BYTES][..owner.len()].copy_from_slice(owner);
        iv
    }

    fn seal(&self, iv: &[u8; 16], packed: &PackedTerms) -> PaymentSecret {
        let pad = self.pad(iv);
        let mut secret = PaymentSecret([0; 32]);
        let (left, right) = secret.0.split_at_mut(16);
        left.copy_from_slice(iv);
        for ((out, plain), pad) in right.iter_mut().zip(packed.iter()).zip(pad.iter()) {
            *out = plain ^ pad;
        }
        secret
    }

    fn packed_terms(&self, secret: &PaymentSecret) -> PackedTerms {
        let (iv, sealed) = secret.0.split_at(16);
        let pad = self.pad(iv);
        let mut packed = Zeroizing::new([0; 16]);
        for ((out, cipher), pad) in packed.iter_mut().zip(sealed).zip(pad.iter()) {
            *out = cipher ^ pad;
        }
        packed
    }

    /// Returns the one-time pad for an IV. Uses HMAC as the pseudo-random function because the IV is longer than a
    /// stream cipher's nonce. Only 16 bytes are needed.
    fn pad(&self, iv: &[u8]) -> CodecKey {
        mac(&self.encryption, &[b"terms pad v1", iv])
    }
}

impl fmt::Debug for SecretCodec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretCodec(…)")
    }
}

fn mac(key: &CodecKey, parts: &[&[u8]]) -> CodecKey {
    Zeroizing::new(hmac(key.as_slice(), parts))
}

#[cfg(test)]
mod tests {
    use super::super::KEY_EPOCH;
    use super::*;
    use mux_machine::types::Msat;

    #[test]
    fn a_callers_preimage_round_trips_through_encryption_bound_to_its_hash() {
        let codec = SecretCodec::new([1; 32].into(), [2; 32].into(), [3; 32].into());
        let (preimage, other) = (Preimage([7; 32]), Preimage([8; 32]));
        let hash = preimage.payment_hash();
        let sealed = codec.seal_preimage(&hash, &preimage);
        assert_ne!(sealed.payment_hash(), hash);
        assert_eq!(codec.open_preimage(&hash, &sealed).payment_hash(), hash);
        assert_eq!(
            codec.open_preimage(&hash, &preimage).payment_hash(),
            hash,
            "an unencrypted preimage must also be accepted"
        );
        let same_twice = codec.seal_preimage(&other.payment_hash(), &preimage);
        assert_ne!(same_twice.0, sealed.0, "the ciphertext must depend on the payment hash");
    }

    fn terms(kind: InvoiceKind) -> InvoiceTerms {
        InvoiceTerms {
            kind,
            amount_msat: Msat(1),
            expires_at_ms: 1_000,
            min_final_cltv: 80,
            key_epoch: KEY_EPOCH,
        }
    }

    /// A secret must pass the check for the invoice kind that it encodes. Passing the check for another kind is not
    /// enough.
    #[test]
    fn a_secret_that_passes_only_the_check_for_another_invoice_kind_is_refused() {
        let codec = SecretCodec::new([1; 32].into(), [2; 32].into(), [3; 32].into());
        let packed = pack(&terms(InvoiceKind::Hold)).unwrap();
        let secret = codec.seal(&[9; 16], &packed);
        let own_hash = codec.own_preimage(&secret).payment_hash();
        assert_eq!(codec.open(&own_hash, &secret), None);
        assert_eq!(codec.preimage(&own_hash, &secret), None);

        let packed = pack(&terms(InvoiceKind::Stored)).unwrap();
        let hash = PaymentHash([7; 32]);
        let secret = codec.seal(&codec.external_iv(&packed, &hash, &[]), &packed);
        assert_eq!(codec.open(&hash, &secret), None);
        assert_eq!(codec.preimage(&hash, &secret), None);
    }
}
