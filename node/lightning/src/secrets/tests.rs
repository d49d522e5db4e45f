use super::*;
use crate::keys::{ClusterKeys, ClusterSeed};
use mux_machine::machine::model::{InvoiceKind, InvoiceTerms};
use mux_machine::machine::restore::RestoreMark;
use mux_machine::types::{ApplicationId, Msat, PaymentHash, PaymentSecret, Preimage};
use proptest::prelude::*;
use std::collections::HashSet;

fn codec(seed: u8) -> SecretCodec {
    ClusterKeys::derive(&ClusterSeed::from_bytes([seed; 32])).secrets().clone()
}

fn terms(kind: InvoiceKind) -> InvoiceTerms {
    InvoiceTerms {
        kind,
        amount_msat: Msat(123_456_789),
        expires_at_ms: 1_800_000_000_000,
        min_final_cltv: 80,
        key_epoch: KEY_EPOCH,
    }
}

fn shop() -> Issuer {
    let mark = RestoreMark { key_epoch: std::num::NonZeroU8::MIN, prefix: [1, 2] };
    Issuer { mark: Some(mark), owner: ApplicationId::new(0x0a0b_0c0d), ..Issuer::default() }
}

/// Returns a valid secret and its hash for each invoice kind, first without an owner and then with one.
fn genuine() -> Vec<(InvoiceTerms, PaymentHash, PaymentSecret)> {
    let codec = codec(1);
    let mut all = Vec::new();
    for (issuer, preimage) in [(Issuer::default(), Preimage([9; 32])), (shop(), Preimage([8; 32]))] {
        let issued = |kind| InvoiceTerms { key_epoch: issuer.key_epoch(kind), ..terms(kind) };
        for kind in [InvoiceKind::Stored, InvoiceKind::Stateless] {
            let (secret, hash) = codec.issue_as(issuer, &terms(kind), None, &mut rand::rng()).unwrap();
            all.push((issued(kind), hash, secret));
        }
        let hash = preimage.payment_hash();
        let secret = codec.issue_for_hash_as(issuer, &terms(InvoiceKind::Hold), &hash).unwrap();
        all.push((issued(InvoiceKind::Hold), hash, secret));
    }
    all
}

#[test]
fn a_genuine_payment_secret_decodes_to_its_invoice_terms() {
    for (terms, hash, secret) in genuine() {
        assert_eq!(codec(1).open(&hash, &secret), Some(terms));
    }
}

/// An independent program computed these values from the seed and the derivation labels.
#[test]
fn payment_secrets_of_earlier_versions_are_still_decoded() {
    let parse = |text: &str| PaymentSecret(hex::decode(text).unwrap().try_into().unwrap());
    let own = parse("07070707070707070707070707070707a84a7829f14cb6e442c40a20d78ba2b9");
    let hash = "50a7bd691afda703a00ac1bd27f98603a64b15c730db76d7f53f8069d95e37c2".parse().unwrap();
    assert_eq!(codec(1).open(&hash, &own), Some(terms(InvoiceKind::Stored)));
    let hold = parse("ce7929aeb0b6835650c86fea985a8e9bb8710d752a4acbed9fe0d23372a19855");
    assert_eq!(codec(1).open(&PaymentHash([5; 32]), &hold), Some(terms(InvoiceKind::Hold)));
}

#[test]
fn every_flipped_bit_of_secret_or_hash_is_refused() {
    for (_, hash, secret) in genuine() {
        for bit in 0..256 {
            let mut wrong = secret.clone();
            wrong.0[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(codec(1).open(&hash, &wrong), None, "secret bit {bit}");
            assert_eq!(codec(1).preimage(&hash, &wrong), None, "secret bit {bit}");
            let mut wrong = hash;
            wrong.0[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(codec(1).open(&wrong, &secret), None, "hash bit {bit}");
        }
    }
}

#[test]
fn every_term_is_bound_to_the_hash() {
    let hash = PaymentHash([5; 32]);
    let base = terms(InvoiceKind::Hold);
    let secret = codec(1).issue_for_hash(&base, &hash).unwrap();
    let changed = [
        InvoiceTerms { amount_msat: Msat(123_456_788), ..base },
        InvoiceTerms { expires_at_ms: base.expires_at_ms + 1000, ..base },
        InvoiceTerms { min_final_cltv: 81, ..base },
    ];
    for other in changed {
        let other_secret = codec(1).issue_for_hash(&other, &hash).unwrap();
        assert_ne!(secret, other_secret);
        // Combine the IV of one secret with the encrypted terms of the other.
        let mut mixed = secret.clone();
        mixed.0[16..].copy_from_slice(&other_secret.0[16..]);
        assert_eq!(codec(1).open(&hash, &mixed), None);
    }
}

#[test]
fn a_payment_secret_is_refused_with_the_hash_of_another_invoice() {
    let all = genuine();
    for (at, (_, hash, _)) in all.iter().enumerate() {
        for (other, (_, _, secret)) in all.iter().enumerate() {
            assert_eq!(codec(1).open(hash, secret).is_some(), at == other);
        }
    }
}

#[test]
fn a_payment_secret_is_refused_by_another_cluster() {
    for (_, hash, secret) in genuine() {
        assert_eq!(codec(2).open(&hash, &secret), None);
    }
}

#[test]
fn a_preimage_that_matches_the_hash_is_derived_except_for_hold_invoices() {
    for (terms, hash, secret) in genuine() {
        let preimage = codec(1).preimage(&hash, &secret);
        assert_eq!(preimage.is_some(), terms.kind != InvoiceKind::Hold);
        if let Some(preimage) = preimage {
            assert_eq!(preimage.payment_hash(), hash);
        }
    }
}

#[test]
fn equal_terms_give_distinct_hashes_and_ciphertexts() {
    let codec = codec(1);
    let mut hashes = HashSet::new();
    let mut sealed = HashSet::new();
    for _ in 0..1000 {
        let (secret, hash) = codec.issue(&terms(InvoiceKind::Stored), &mut rand::rng()).unwrap();
        assert!(hashes.insert(hash));
        assert!(sealed.insert(secret.0[16..].to_vec()), "equal terms must give different ciphertexts");
    }
}

#[test]
fn the_payment_secret_of_a_hold_invoice_is_deterministic() {
    let hash = PaymentHash([5; 32]);
    let hold = terms(InvoiceKind::Hold);
    assert_eq!(codec(1).issue_for_hash(&hold, &hash), codec(1).issue_for_hash(&hold, &hash));
}

#[test]
fn invalid_terms_are_refused_with_an_error_that_names_the_term() {
    let stored = terms(InvoiceKind::Stored);
    let issue = |terms: InvoiceTerms| codec(1).issue(&terms, &mut rand::rng()).map(|_| ());
    let too_much = SECRET_AMOUNT_MSAT_MAX + 1;
    assert_eq!(
        issue(InvoiceTerms { amount_msat: Msat(too_much), ..stored }),
        Err(TermsError::Amount(too_much))
    );
    assert_eq!(issue(InvoiceTerms { expires_at_ms: 1001, ..stored }), Err(TermsError::Expiry(1001)));
    let too_late = (EXPIRY_S_MAX + 1) * 1000;
    assert_eq!(issue(InvoiceTerms { expires_at_ms: too_late, ..stored }), Err(TermsError::Expiry(too_late)));
    assert_eq!(issue(InvoiceTerms { key_epoch: 1, ..stored }), Err(TermsError::KeyEpoch(1)));
    assert_eq!(issue(terms(InvoiceKind::Hold)), Err(TermsError::Kind(InvoiceKind::Hold)));
    assert_eq!(
        codec(1).issue_for_hash(&stored, &PaymentHash([0; 32])),
        Err(TermsError::Kind(InvoiceKind::Stored))
    );
}

#[test]
fn debug_output_of_the_codec_hides_its_keys() {
    assert_eq!(format!("{:?}", codec(1)), "SecretCodec(…)");
}

proptest! {
    #[test]
    fn all_valid_terms_round_trip_through_a_payment_secret(
        amount in 0..=SECRET_AMOUNT_MSAT_MAX,
        expiry_s in 0..=EXPIRY_S_MAX,
        min_final_cltv: u16,
        hash: [u8; 32],
        which in 0..3,
    ) {
        let kind = [InvoiceKind::Stored, InvoiceKind::Stateless, InvoiceKind::Hold][which as usize];
        let terms = InvoiceTerms {
            kind, amount_msat: Msat(amount), expires_at_ms: expiry_s * 1000, min_final_cltv, key_epoch: KEY_EPOCH,
        };
        let (secret, hash) = if kind == InvoiceKind::Hold {
            (codec(1).issue_for_hash(&terms, &PaymentHash(hash)).unwrap(), PaymentHash(hash))
        } else {
            codec(1).issue(&terms, &mut rand::rng()).unwrap()
        };
        prop_assert_eq!(codec(1).open(&hash, &secret), Some(terms));
    }

    #[test]
    fn a_random_payment_secret_and_hash_are_refused(hash: [u8; 32], secret: [u8; 32]) {
        prop_assert_eq!(codec(1).open(&PaymentHash(hash), &PaymentSecret(secret)), None);
    }
}

#[test]
fn only_the_issuing_cluster_can_decode_the_label_in_a_payment_secret() {
    let (codec, terms) = (codec(1), terms(InvoiceKind::Stateless));
    let label = codec.label("shop@pay.example");
    assert_ne!(label, codec.label("bar@pay.example"));
    let issue = |label| codec.issue_labelled(&terms, label, &mut rand::rng()).unwrap();
    let mut ends = HashSet::new();
    for _ in 0..100 {
        let (secret, hash) = issue(Some(label));
        assert_eq!((codec.open(&hash, &secret), codec.label_of(&secret)), (Some(terms), label));
        assert_ne!(self::codec(2).label_of(&secret), label);
        assert!(ends.insert(secret.0[9..16].to_vec()), "the masked label must differ in every secret");
        assert_ne!(codec.label_of(&issue(None).0), label);
    }
}

#[test]
fn every_kind_of_secret_encodes_its_owner_and_only_a_stateless_one_its_restore_epoch() {
    let read: Vec<_> =
        genuine().iter().map(|(terms, _, secret)| (terms.owner(secret), terms.restore_epoch())).collect();
    let owner = shop().owner;
    assert_eq!(read, [(None, 0), (None, 0), (None, 0), (owner, 0), (owner, 1), (owner, 0)]);
}

#[test]
fn a_secret_with_an_owner_also_encodes_a_mark_and_a_shortened_label() {
    let codec = codec(1);
    let label = codec.label("shop@pay.example");
    for kind in [InvoiceKind::Stored, InvoiceKind::Stateless] {
        let issue = |label| codec.issue_as(shop(), &terms(kind), label, &mut rand::rng()).unwrap();
        let (secret, hash) = issue(Some(label));
        let opened = codec.open(&hash, &secret).unwrap();
        assert_eq!(
            (InvoiceTerms { key_epoch: KEY_EPOCH, ..opened }, opened.owner(&secret)),
            (terms(kind), shop().owner)
        );
        assert_eq!(codec.label_of(&secret), label.shortened());
        assert!(kind == InvoiceKind::Stored || secret.0.starts_with(&[1, 2]));
        let unlabelled = codec.label_of(&issue(None).0);
        assert_ne!(unlabelled, unlabelled.shortened(), "it must match no shortened label");
    }
}
