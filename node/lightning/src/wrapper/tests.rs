use super::*;
use crate::blinding::BlindedHop;
use mux_machine::types::{Msat, PaymentHash};
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use secp256k1::SECP256K1;

fn key(byte: u8) -> PublicKey {
    SecretKey::from_slice(&[byte; 32]).unwrap().public_key(SECP256K1)
}

/// Returns a path whose hops have this much data.
fn path(sizes: &[usize]) -> PaymentPath {
    let hop =
        |(byte, size): (u8, &usize)| BlindedHop { node_id: key(byte), encrypted_data: vec![byte; *size] };
    PaymentPath {
        first_node: key(1),
        path_key: key(2),
        hops: (3..).zip(sizes).map(hop).collect(),
        fee_base_msat: 7,
        fee_ppm: 8,
        cltv_delta: 100,
        htlc_min_msat: 9,
        htlc_max_msat: 50_000,
    }
}

/// Returns a path over the nodes with these keys.
fn over(bytes: &[u8]) -> PaymentPath {
    let hops = bytes.iter().map(|byte| BlindedHop { node_id: key(*byte), encrypted_data: vec![1] }).collect();
    PaymentPath { first_node: key(bytes[0]), hops, ..path(&[]) }
}

fn invoice(paths: Vec<PaymentPath>) -> BlindedInvoice {
    let (hash, amount_msat) = (PaymentHash([5; 32]), Msat(12_345));
    BlindedInvoice { hash, amount_msat, created_at_s: 1_000, expiry_s: 7_200, paths, allows_mpp: true }
}

fn wrapped(invoice: &BlindedInvoice) -> Result<ForeignInvoice, WrapError> {
    let text = wrap(invoice, Network::Regtest, &"é".repeat(400), &mut StdRng::seed_from_u64(1))?;
    Ok(text.parse().unwrap())
}

#[test]
fn a_wrapper_has_the_terms_a_padded_delta_and_no_secret() {
    let wrapper = wrapped(&invoice(vec![path(&[252, 253])])).unwrap();
    assert_eq!((wrapper.hash, wrapper.amount_msat), (PaymentHash([5; 32]), Some(12_345)));
    assert_eq!(wrapper.data.timestamp.as_unix_timestamp(), 1_000);
    assert_eq!(wrapper.expiry_time().unwrap().as_seconds(), 7_200);
    assert_eq!(wrapper.description().unwrap().as_inner().0, "é".repeat(319));
    assert_eq!(wrapper.feature_bits(), [9, 15, 17]);
    assert!(wrapper.payment_secret().is_none() && wrapper.min_final_cltv_expiry_delta().is_none());
    let terms = &wrapper.blinded_paths[0];
    assert_eq!((terms.base_fee_msat, terms.proportional_fee_rate, terms.total_cltv_delta), (7, 8, 103));
    assert_eq!((terms.htlc_min_msat, terms.htlc_max_msat), (9, 50_000));
    let route = terms.blinded_path.as_ref().unwrap();
    assert_eq!(route.introduction_node, key(1).serialize().to_vec());
    assert_eq!(route.blinding_point, key(2).serialize().to_vec());
    assert_eq!(route.blinded_hops[1].blinded_node, key(4).serialize().to_vec());
    assert_eq!(route.blinded_hops[1].encrypted_data, vec![4_u8; 253]);
}

#[test]
fn an_invoice_without_mpp_is_paid_in_one_part() {
    let paths = vec![PaymentPath { htlc_max_msat: 12_344, ..path(&[50, 50]) }, path(&[50, 50])];
    let wrapper = wrapped(&BlindedInvoice { allows_mpp: false, ..invoice(paths) }).unwrap();
    assert_eq!((wrapper.feature_bits(), wrapper.blinded_paths.len()), (vec![9, 15], 1));
}

#[test]
fn the_delta_of_a_single_hop_counts_towards_the_cltv_limit() {
    let wrapper = wrapped(&invoice(vec![path(&[535])])).unwrap();
    assert_eq!(wrapper.min_final_cltv_expiry_delta().unwrap().0, 100);
}

#[test]
fn an_unusable_path_is_skipped_and_causes_an_error_if_it_is_the_only_path() {
    let good = || path(&[252, 255]);
    for (bad, expected) in [
        (path(&[252, 256]), "has 640 bytes and LND reads at most 639"),
        (path(&[536]), "has 634 bytes and LND reads at most 633"),
        (path(&[]), "malformed"),
        (path(&[50, 0]), "malformed"),
        (PaymentPath { first_node: key(4), ..good() }, "malformed"),
        (PaymentPath { first_node: LND_TARGET_KEY.parse().unwrap(), ..good() }, "malformed"),
        (PaymentPath { cltv_delta: u16::MAX, ..good() }, "lock the funds"),
        (PaymentPath { htlc_min_msat: 12_346, ..good() }, "limits"),
        (PaymentPath { htlc_max_msat: 8, ..good() }, "limits"),
    ] {
        let error = wrapped(&invoice(vec![bad.clone()])).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(wrapped(&invoice(vec![bad, good()])).unwrap().blinded_paths.len(), 1);
    }
    assert_eq!(wrapped(&invoice(Vec::new())), Err(WrapError::NoPath));
}

#[test]
fn the_error_for_eclairs_default_paths_names_their_length_and_its_option() {
    let error = wrapped(&invoice(vec![path(&[54, 54, 54, 54, 226]); 2])).unwrap_err();
    assert_eq!(error, WrapError::PathTooLong { bytes: 674, bytes_max: 639, hops: 5 });
    for note in ["", "1234"] {
        let text = error.explain(note);
        assert!(text.contains("674 bytes") && text.contains("eclair") && !text.contains("note"), "{text}");
    }
    assert!(wrapped(&invoice(vec![path(&[54, 54, 54, 226])])).is_ok(), "the remedy should work");
}

#[test]
fn the_error_for_a_note_in_every_hop_names_the_longest_note_that_fits() {
    let with_note = |bytes: usize| wrapped(&invoice(vec![path(&[147 + bytes; 3])]));
    assert!(with_note(11).is_ok());
    for bytes in [12, 24, 64] {
        let text = with_note(bytes).unwrap_err().explain(&"x".repeat(bytes));
        assert!(text.contains("shorten the note to 11 bytes") && !text.contains("eclair"), "{text}");
    }
}

#[test]
fn terms_that_bolt_11_cannot_express_are_refused() {
    for (msat, created_at_s) in [(0, 1), (u64::MAX, 1), (1_000, u64::MAX)] {
        let odd = BlindedInvoice { amount_msat: Msat(msat), created_at_s, ..invoice(vec![path(&[50])]) };
        assert_eq!(wrapped(&odd), Err(WrapError::OutOfRange));
    }
}

#[test]
fn a_wrapper_with_many_paths_stays_200_bytes_below_the_payment_size_limit() {
    for size in [1, 100, 535] {
        let wrapper = wrapped(&invoice(vec![path(&[size]); 40])).unwrap();
        assert!(wrapper.blinded_paths.len() >= 3 && wrapper.text().len() <= ORDER_BYTES_MAX - 200);
    }
}

#[test]
fn a_subset_of_the_paths_keeps_the_other_terms() {
    let all = wrapped(&invoice(vec![over(&[1, 2]), over(&[1, 3]), over(&[1, 4])])).unwrap();
    let some: ForeignInvoice = with_paths(&all, &[0, 2], &mut StdRng::seed_from_u64(2)).parse().unwrap();
    let expected = wrapped(&invoice(vec![over(&[1, 2]), over(&[1, 4])])).unwrap();
    assert_eq!(*some, *expected);
}

#[test]
fn a_path_that_crosses_an_earlier_one_is_skipped() {
    let kept = |second| wrapped(&invoice(vec![over(&[1, 2, 3]), over(second)])).unwrap().blinded_paths.len();
    let crossing: [&[u8]; 7] = [&[1, 4, 2, 5], &[1, 2], &[3, 4], &[4, 1], &[4, 3, 5], &[4, 3], &[1, 2, 3]];
    assert_eq!(crossing.map(kept), [1; 7]);
    let separate: [&[u8]; 3] = [&[1, 4, 5], &[4, 5], &[1]];
    assert_eq!(separate.map(kept), [2; 3]);
}
