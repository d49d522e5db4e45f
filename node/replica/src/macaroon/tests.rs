use super::format::keyed;
use super::identifier;
use super::*;
use mux_raft::types::ApplicationId;
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use proptest::prelude::*;
use std::collections::BTreeSet;

/// A macaroon baked by LND (`macaroons.Service.NewMacaroon`) with the root key `[7; 32]`, for info:write, info:read
/// (twice) and invoices:read.
const OF_LND: &str = "0201036c6e64023d030a10d97a306904b67b7fde152313f41130441201301a130a04696e666f12047265616412057772697465\
                      1a100a08696e766f6963657312047265616400000620f845074f4678d405f757888ade35ec451a1a06468f507a0602633f4ea2976440";

const NOW_MS: u64 = 1_700_000_000_000;
const CALL: &str = "/lnrpc.Lightning/AddInvoice";

fn keys(seed: u8) -> ClusterKeys {
    ClusterKeys::derive(&ClusterSeed::from_bytes([seed; 32]))
}

fn bakery() -> Bakery {
    Bakery::new(&keys(1))
}

fn caller() -> Caller {
    Caller { address: Some("10.1.2.3".parse().unwrap()), now_ms: NOW_MS }
}

fn permissions(words: &str) -> Vec<Permission> {
    words.split(' ').map(|word| word.parse().unwrap()).collect()
}

fn baked(words: &str) -> Macaroon {
    bakery().bake(7, &permissions(words), &[5; 16])
}

/// Checks a macaroon for `invoices:write`. Returns LND's error message, or an empty string on success.
fn said(bytes: &[u8]) -> String {
    let permitted = bakery().verify(bytes, &caller(), &|id| id == 13);
    let result = permitted.and_then(|permitted| permitted.check([("invoices", "write")], CALL));
    result.map_or_else(|refusal| refusal.to_string(), |()| String::new())
}

#[test]
fn a_macaroon_is_byte_identical_to_the_macaroon_that_lnd_bakes() {
    let bytes = hex::decode(OF_LND).unwrap();
    let theirs = Macaroon::parse(&bytes).unwrap();
    assert!(theirs.is_signed_with(&[7; 32]));
    assert!(!theirs.is_signed_with(&[8; 32]));
    let nonce = hex::decode("d97a306904b67b7fde152313f4113044").unwrap();
    let identifier = identifier::encode(
        0,
        None,
        &nonce.try_into().unwrap(),
        &permissions("info:write info:read invoices:read info:read"),
    );
    let ours = Macaroon::new(&[7; 32], "lnd", identifier);
    assert_eq!(hex::encode(ours.to_bytes()), OF_LND);
    assert_eq!(ours, theirs);
}

#[test]
fn root_keys_never_change() {
    // Computed independently from the key-derivation labels. If this value changes, all issued macaroons become
    // invalid.
    const SIGNATURE: &str = "ad497c39a5b7386cc7ee6a8b31c843ce7627bac20ee896ba70a54b354b1f3161";
    let macaroon = baked("info:read").to_bytes();
    assert_eq!(hex::encode(macaroon.last_chunk::<32>().unwrap()), SIGNATURE);
}

#[test]
fn an_applications_key_never_changes_and_is_valid_for_no_other_scope() {
    let (shop, all) = (ApplicationId::new(1).unwrap(), Permission::of_application());
    let key = keyed(keys(1).macaroon_root(), b"application 00000001 root key 7");
    assert!(bakery().bake_application(shop, 7, &all, &[0; 16]).is_signed_with(&key));
    let paying = bakery().bake_paying_application(shop, 7, &all, &[0; 16]);
    assert!(
        paying.is_signed_with(&keyed(keys(1).macaroon_root(), b"paying application 00000001 root key 7"))
    );
    for claimed in [None, ApplicationId::new(u32::MAX)] {
        let bytes = Macaroon::new(&key, "lnd", identifier::encode(7, claimed, &[0; 16], &all)).to_bytes();
        assert_eq!(bakery().verify(&bytes, &caller(), &|_| false), Err(Refusal::Foreign));
    }
}

#[test]
fn a_macaroon_authorizes_a_call_only_with_the_required_permission() {
    for enough in
        ["invoices:write", "invoices:read invoices:write info:read", "uri:/lnrpc.Lightning/AddInvoice"]
    {
        assert_eq!(said(&baked(enough).to_bytes()), "", "{enough}");
    }
    for less in ["invoices:read", "uri:/lnrpc.Lightning/ListInvoices", "info:write"] {
        assert_eq!(said(&baked(less).to_bytes()), "permission denied", "{less}");
    }
    assert_eq!(said(&AdminToken::derive(&keys(1)).to_file_bytes()), "");
}

#[test]
fn invalid_macaroons_are_refused_with_lnds_error_messages() {
    let foreign = "verification failed: signature mismatch after caveat verification";
    let mut changed = baked("invoices:write").to_bytes();
    let last = changed.len() - 1;
    changed[last] ^= 1;
    assert_eq!(said(&changed), foreign);
    assert_eq!(
        said(&Bakery::new(&keys(2)).bake(7, &permissions("invoices:write"), &[5; 16]).to_bytes()),
        foreign
    );
    assert_eq!(said(&hex::decode(OF_LND).unwrap()), foreign);
    assert_eq!(
        said(&bakery().bake(13, &permissions("invoices:write"), &[5; 16]).to_bytes()),
        "cannot retrieve macaroon: cannot get macaroon: root key with id 13 doesn't exist"
    );
    assert_eq!(said(b""), "empty macaroon data");
    assert_eq!(said(&[0xff; 32]), "cannot determine data format of binary-encoded macaroon");
    assert_eq!(said(&[2, 1]), "unmarshal v2: varint value extends past end of buffer");
    let in_digits = hex::encode(baked("invoices:write").to_bytes());
    assert_eq!(said(in_digits.as_bytes()), "unmarshal v1: packet size too big");
    let with = |identifier: &[u8]| said(&Macaroon::new(&[1; 32], "lnd", identifier.to_vec()).to_bytes());
    assert_eq!(with(&[]), "invalid ID");
    assert_eq!(with(&[2, 1]), "invalid ID");
    assert_eq!(with(&[3]), "cannot retrieve macaroon: no operations found in macaroon");
    assert_eq!(with(&[3, 0xff]), "cannot retrieve macaroon: cannot unmarshal macaroon id");
}

#[test]
fn caveats_are_satisfied_or_refused_with_lnds_error_messages() {
    let with = |caveat: &str| said(&baked("invoices:write").with_caveat(caveat).to_bytes());
    for holds in [
        "time-before 2999-01-01T00:00:00.123456789+01:00",
        "time-before 2023-11-14T22:13:20.000000001Z",
        "ipaddr 10.1.2.3",
        "ipaddr ::ffff:10.1.2.3",
        "iprange 10.1.0.0/16",
        "iprange 0.0.0.0/0",
    ] {
        assert_eq!(with(holds), "", "{holds}");
    }
    for (caveat, why) in [
        ("foo bar", "caveat not recognized"),
        ("time-before 2020-01-01T00:00:00Z", "macaroon has expired"),
        ("time-before 2023-11-14T22:13:20Z", "macaroon has expired"),
        ("ipaddr 10.1.2.4", "macaroon locked to different IP address"),
        ("ipaddr x", "macaroon locked to different IP address"),
        ("iprange 10.2.0.0/16", "macaroon locked to different IP range"),
        ("iprange ::/0", "macaroon locked to different IP range"),
        ("iprange x", "unable to parse macaroon IP range: invalid CIDR address: x"),
        ("iprange 10.1.2.3/33", "unable to parse macaroon IP range: invalid CIDR address: 10.1.2.3/33"),
        ("lnd-custom", "expected custom caveat, got empty string"),
        ("lnd-custom  a", "unexpected white space found in caveat condition"),
        (
            "lnd-custom a b",
            "cannot accept macaroon with custom caveat 'a', no middleware registered to handle it",
        ),
    ] {
        assert_eq!(with(caveat), format!("caveat {caveat:?} not satisfied: {why}"));
    }
    assert!(with("time-before x").starts_with("caveat \"time-before x\" not satisfied: parsing time \"x\""));
    assert_eq!(with(""), "cannot parse caveat \"\": empty caveat");
    assert_eq!(with(" x"), "cannot parse caveat \" x\": caveat starts with space character");
    let nowhere = Caller { address: None, ..caller() };
    let bound = baked("invoices:write").with_caveat(&ip_caveat("10.1.2.3".parse().unwrap()));
    assert_eq!(bakery().verify(&bound.to_bytes(), &nowhere, &|_| false).unwrap_err().reason(), "caveat");
    let ends = baked("invoices:write").with_caveat(&expiry_caveat(NOW_MS).unwrap());
    assert_eq!(bakery().verify(&ends.to_bytes(), &caller(), &|_| false).unwrap_err().reason(), "expired");
}

#[test]
fn secrets_do_not_print() {
    let text = format!("{:?} {:?}", baked("info:read"), bakery());
    assert_eq!(text, "Macaroon(0 caveats, …) Bakery(…)");
}

fn words() -> impl Strategy<Value = Vec<(String, String)>> {
    proptest::collection::vec(("[a-z]{0,6}", "[ -~]{0,20}"), 1..6)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_bytes_round_trip_or_fail_to_parse_and_never_authorize_a_call(bytes in proptest::collection::vec(any::<u8>(), 0..100), second: bool) {
        let bytes = if second { [&[2], bytes.as_slice()].concat() } else { bytes };
        if let Ok(macaroon) = Macaroon::parse(&bytes) {
            prop_assert_eq!(Macaroon::parse(&macaroon.to_bytes()).unwrap(), macaroon);
        }
        prop_assert_ne!(said(&bytes), "");
    }

    #[test]
    fn a_truncated_or_altered_macaroon_is_refused(
        caveat in "[ -~]{1,40}", at: prop::sample::Index, change in 1_u8..,
    ) {
        let macaroon = baked("invoices:write").with_caveat("ipaddr 10.1.2.3").with_caveat(&caveat);
        let mut bytes = macaroon.to_bytes().to_vec();
        prop_assert_eq!(&Macaroon::parse(&bytes).unwrap(), &macaroon);
        prop_assert!(Macaroon::parse(&bytes[..at.index(bytes.len())]).is_err());
        let at = at.index(bytes.len());
        bytes[at] ^= change;
        // The location, "lnd", is not signed.
        prop_assume!(!(1..6).contains(&at));
        prop_assert!(bakery().verify(&bytes, &caller(), &|_| false).is_err());
    }

    #[test]
    fn an_identifier_round_trips_its_root_key_id_and_permissions(words in words(), id: u64) {
        let asked: Vec<_> =
            words.iter().map(|(entity, action)| Permission::of(entity, action)).collect();
        let identifier = identifier::decode(&identifier::encode(id, None, &[0; 16], &asked)).unwrap();
        prop_assert_eq!(identifier.root_key, identifier::RootKeyId::Number(id));
        let (asked, baked): (BTreeSet<_>, BTreeSet<_>) =
            (asked.into_iter().collect(), identifier.permissions.into_iter().collect());
        prop_assert_eq!(asked, baked);
    }
}
