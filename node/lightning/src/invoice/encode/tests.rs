use super::*;
use crate::blinding::{BlindedHop, BlindedInvoice, PaymentPath};
use crate::invoice::{Hint, InvoiceDescription, InvoiceHash, InvoiceSpec, create, recreate};
use crate::keys::{ClusterKeys, ClusterSeed, Network};
use crate::wrapper::{with_paths, wrap};
use bitcoin::hashes::{Hash as _, sha256};
use lightning_invoice::{Currency, InvoiceBuilder, SignedRawBolt11Invoice};
use mux_machine::machine::model::FrontNodePolicy;
use mux_machine::types::{Msat, PaymentHash};
use muxd_common::input::foreign_invoice::ForeignInvoice;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use rand::{SeedableRng as _, rngs::StdRng};
use std::collections::BTreeSet;
use std::time::Duration;

const NOW_S: u64 = 1_799_000_000;
const MEMO: &str = "Order 9f3c1b7e5d2a8c6f0e1b3d47a9c5e2f8b6d0a4c7e1f at Coffee Shop";

fn key() -> SecretKey {
    SecretKey::from_slice(&[7; 32]).unwrap()
}

fn signed_by_library(invoice: RawBolt11Invoice) -> String {
    invoice.sign::<_, ()>(|digest| Ok(SECP256K1.sign_ecdsa_recoverable(digest, &key()))).unwrap().to_string()
}

/// Counts the readings without the code under test: spells out every split of the signed bytes, and parses it.
fn readings(text: &str) -> usize {
    let (prefix, data) = text.rsplit_once('1').unwrap();
    let groups: Vec<_> = data[..data.len() - 6].chars().map(|c| Fe32::from_char(c).unwrap()).collect();
    let (data, signature) = groups.split_at(groups.len() - 104);
    let bytes = data.iter().copied().chain([Fe32::Q; 2]).fes_to_bytes().take((data.len() * 5).div_ceil(8));
    let message: Vec<_> = prefix.bytes().chain(bytes).collect();
    let network = prefix.find(|c: char| c.is_ascii_digit()).unwrap_or(prefix.len());
    let read = |at: usize, length: usize| {
        let prefix = Hrp::parse(str::from_utf8(&message[..at]).ok()?).ok()?;
        let data = message[at..].iter().copied().bytes_to_fes().take(length).chain(signature.iter().copied());
        let text: String = data.with_checksum::<Bech32>(&prefix).chars().collect();
        let invoice: SignedRawBolt11Invoice = text.parse().ok()?;
        let has_description = invoice.description().is_some() || invoice.description_hash().is_some();
        invoice.payment_hash().filter(|_| has_description).map(drop)
    };
    let lengths = |at: usize| 8 * (message.len() - at - 1) / 5 + 1..=8 * (message.len() - at) / 5;
    (network..=network + 21).map(|at| lengths(at).filter_map(|length| read(at, length)).count()).sum()
}

fn keys() -> ClusterKeys {
    ClusterKeys::derive(&ClusterSeed::from_bytes([1; 32]))
}

fn spec(amount_msat: u64, description: InvoiceDescription) -> InvoiceSpec {
    let policy = FrontNodePolicy { scid: 9 << 60, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
    InvoiceSpec {
        hash: InvoiceHash::Stored,
        amount_msat: Msat(amount_msat),
        description,
        label: None,
        expiry_s: 3_600,
        min_final_cltv: 80,
        fallback: None,
        hints: vec![Hint { node: keys().node_pubkey(), policy }],
    }
}

fn issue(spec: &InvoiceSpec, now_s: u64) -> String {
    create(&keys(), Network::Mainnet, spec, now_s, &mut StdRng::seed_from_u64(1)).unwrap().payment_request
}

fn raw(text: &str) -> RawBolt11Invoice {
    text.parse::<SignedRawBolt11Invoice>().unwrap().into_parts().0
}

#[test]
fn the_payment_request_equals_that_of_lightning_invoice_for_every_padding() {
    let mut paddings = BTreeSet::new();
    for length in 0..10 {
        // Each of these expiries is one 5-bit group longer than the previous one.
        let invoice = InvoiceBuilder::new(Currency::Regtest)
            .payment_hash(sha256::Hash::from_byte_array([5; 32]))
            .description("tea".into())
            .amount_milli_satoshis(10_u64.pow(length))
            .duration_since_epoch(Duration::from_secs(NOW_S))
            .expiry_time(Duration::from_secs(32_u64.pow(length)))
            .build_raw()
            .unwrap();
        paddings.insert(invoice.to_raw().1.len() % 8);
        assert_eq!(signed(invoice.clone(), &key()), Some(signed_by_library(invoice)));
    }
    assert_eq!(paddings.len(), 8);
}

#[test]
fn a_memo_that_is_ambiguous_in_front_of_the_hash_has_one_reading() {
    let text = issue(&spec(1_234_000, InvoiceDescription::Plain(MEMO.into())), NOW_S);
    let mut description_first = raw(&text);
    description_first.data.tagged_fields.swap(0, 1);
    assert_eq!((readings(&text), readings(&signed_by_library(description_first))), (1, 2));
}

#[test]
fn hashes_that_imitate_fields_get_a_filler() {
    // With the last five characters of `12340n` as data, a field ends 45 groups into the payment hash. These groups continue
    // with another payment hash, an empty description, and a field that ends where the real description hash does.
    let hash = |tail: &str| -> [u8; 32] {
        let groups = format!("{tail:q>52}");
        let bytes = groups.chars().map(|c| Fe32::from_char(c).unwrap()).fes_to_bytes();
        bytes.collect::<Vec<_>>().try_into().unwrap()
    };
    let spec = InvoiceSpec {
        hash: InvoiceHash::Hold(PaymentHash(hash("pp5qqqq"))),
        ..spec(1_234_000, InvoiceDescription::Hash(hash("dqqlqpq")))
    };
    let text = issue(&spec, NOW_S);
    let mut hash_first = raw(&text);
    hash_first.data.tagged_fields.retain(|field| matches!(field, RawTaggedField::KnownSemantics(_)));
    assert_eq!((readings(&text), readings(&signed_by_library(hash_first))), (1, 2));
    assert_eq!(
        text.parse::<lightning_invoice::Bolt11Invoice>().unwrap().amount_milli_satoshis(),
        Some(1_234_000)
    );
}

fn blinded(hash: PaymentHash, amount_msat: u64, created_at_s: u64) -> BlindedInvoice {
    let node = key().public_key(SECP256K1);
    let path = PaymentPath {
        first_node: node,
        path_key: node,
        hops: vec![BlindedHop { node_id: node, encrypted_data: hash.0.to_vec() }],
        fee_base_msat: 0,
        fee_ppm: 0,
        cltv_delta: 100,
        htlc_min_msat: 0,
        htlc_max_msat: u64::MAX,
    };
    let (amount_msat, paths) = (Msat(amount_msat.max(1)), vec![path; 2]);
    BlindedInvoice { hash, amount_msat, created_at_s, expiry_s: 7_200, paths, allows_mpp: true }
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), cases: 300, ..Config::default() })]

    /// Characters that repeat make the most second readings, because they imitate the same fields again and again.
    #[test]
    fn new_recreated_and_wrapped_requests_have_one_reading_and_a_valid_description(
        (digits, zeros) in (0..100_000_u64, 0..9_u32),
        now_s in 1_700_000_000..4_000_000_000_u64,
        memo in prop_oneof!["[ -~]{0,200}", "[0-9a-f ]{40,120}", "[ !@Bh\u{1}\n]{0,300}", ".{0,100}"],
        seed: u64,
    ) {
        let (amount_msat, rng) = (digits * 10_u64.pow(zeros), &mut StdRng::seed_from_u64(seed));
        let spec = spec(amount_msat, InvoiceDescription::Plain(memo.clone()));
        let issued = create(&keys(), Network::Mainnet, &spec, now_s, rng).unwrap();
        let again = recreate(&keys(), Network::Regtest, &spec, now_s, &issued.hash, &issued.secret).unwrap();
        let wrapper = wrap(&blinded(issued.hash, amount_msat, now_s), Network::Mainnet, &memo, rng).unwrap();
        let narrowed = with_paths(&wrapper.parse().unwrap(), &[1], rng);
        prop_assert_ne!(&narrowed, &wrapper);
        for text in [issued.payment_request, again, wrapper, narrowed] {
            prop_assert_eq!(readings(&text), 1, "{}", text);
            let invoice: ForeignInvoice = text.parse().unwrap();
            prop_assert_eq!(&invoice.description().unwrap().as_inner().0, &description::with_spaces(&memo));
        }
    }

    /// Fields of short types and lengths, and early timestamps, make second readings common.
    #[test]
    fn whatever_is_signed_has_one_reading(
        (amount_msat, now_s) in (1..10_000_000_u64, prop_oneof![0..1_u64 << 28, 0..1_u64 << 35]),
        fields in prop::collection::vec(prop_oneof!["q{1,9}", "pp5", "lq[qpzry]", "[qp5l]{1,9}"], 0..60),
    ) {
        let mut invoice = InvoiceBuilder::new(Currency::Bitcoin)
            .description(String::new())
            .payment_hash(sha256::Hash::from_byte_array([0; 32]))
            .amount_milli_satoshis(amount_msat)
            .duration_since_epoch(Duration::from_secs(now_s))
            .build_raw()
            .unwrap();
        let data: Vec<_> = fields.concat().chars().map(|c| Fe32::from_char(c).unwrap()).collect();
        let length = [data.len() / 32, data.len() % 32].map(|group| Fe32::try_from(group as u8).unwrap());
        invoice.data.tagged_fields.push(RawTaggedField::UnknownSemantics([&[Fe32::L], &length[..], &data].concat()));
        if let Some(text) = signed(invoice, &key()) {
            prop_assert_eq!(readings(&text), 1, "{}", text);
        } else {
            prop_assert!(now_s < 1 << 28, "only a timestamp before 1979 can lead to the real payment hash");
        }
    }
}
