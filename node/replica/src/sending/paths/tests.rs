use super::*;
use crate::sending::choice::{Answer, Candidate, Choice, choose};
use crate::sending::core;
use crate::sending::records::{failure, restrict_paths};
use FailureReason::{Error, InsufficientBalance, NoRoute, Timeout};
use mux_proto::lnrpc::{Failure, Hop, Route};
use mux_proto::routerrpc::SendPaymentRequest;
use mux_raft::machine::sending::AttemptTag;
use mux_raft::types::{Msat, PaymentHash};
use muxd_lightning::blinding::{BlindedHop, BlindedInvoice, PaymentPath};
use muxd_lightning::keys::Network;
use muxd_lightning::wrapper::wrap;
use rand::SeedableRng as _;
use rand::rngs::StdRng;
use secp256k1::{PublicKey, SECP256K1, SecretKey};

const ALICE: u8 = 1;
const BOB: u8 = 2;

fn key(byte: u8) -> PublicKey {
    SecretKey::from_slice(&[byte; 32]).unwrap().public_key(SECP256K1)
}

fn node(byte: u8) -> NodePubkey {
    NodePubkey(key(byte).serialize())
}

/// Each path is given by its first node, which is also its path key, and its number of hops. It takes 1,000 msat.
fn invoice(msat: u64, paths: &[(u8, u8)]) -> ForeignInvoice {
    let path = |&(first, hops): &(u8, u8)| PaymentPath {
        first_node: key(first),
        path_key: key(first),
        hops: (0..hops)
            .map(|at| BlindedHop { node_id: key(100 + 10 * first + at), encrypted_data: vec![1] })
            .collect(),
        fee_base_msat: 0,
        fee_ppm: 0,
        cltv_delta: 40,
        htlc_min_msat: 1,
        htlc_max_msat: 1_000,
    };
    let (hash, paths) = (PaymentHash([5; 32]), paths.iter().map(path).collect());
    let invoice = BlindedInvoice {
        hash,
        amount_msat: Msat(msat),
        created_at_s: 1,
        expiry_s: 60,
        paths,
        allows_mpp: true,
    };
    wrap(&invoice, Network::Regtest, "", &mut StdRng::seed_from_u64(1)).unwrap().parse().unwrap()
}

/// Returns an HTLC over one ordinary hop and a blinded path of two.
fn htlc(path: u8, failure_source_index: u32, resolve_time_ns: i64) -> HtlcAttempt {
    let start = Hop { blinding_point: node(path).0.to_vec().into(), ..Hop::default() };
    HtlcAttempt {
        route: Some(Route { hops: vec![Hop::default(), start, Hop::default()], ..Route::default() }),
        failure: Some(Failure { failure_source_index, ..Failure::default() }),
        resolve_time_ns,
        ..HtlcAttempt::default()
    }
}

fn attempt(at: NodePubkey, reason: FailureReason, path: Option<u8>) -> Attempt {
    let cause = path.and_then(|path| explain_failure(&[htlc(path, 2, 0)]));
    Attempt {
        request: core::plan(at, AttemptTag([1; 16]), 0, 0),
        is_seen: true,
        failure: Some(cause.map_or_else(|| failure(reason, ""), Cause::failure)),
    }
}

/// An attempt's expected node and paths, and then its failure and the path that LND's record blames.
type Step<'a> = (u8, &'a [usize], FailureReason, Option<u8>);

/// Asserts that a payment makes exactly these attempts.
#[track_caller]
fn assert_attempts(nodes: &[u8], paths: &[(u8, u8)], steps: &[Step<'_>]) {
    let candidate = |byte: &u8| Candidate {
        node: node(*byte),
        answer: Answer::Confirmed,
        sendable_msat: 5_000,
        has_balance: true,
        fee_msat: None,
    };
    let candidates: Vec<_> = nodes.iter().map(candidate).collect();
    let (paths, mut failed) = (BlindedPaths::of(&invoice(1_000, paths)), Vec::new());
    for &(at, positions, reason, path) in steps {
        assert_eq!(choose(&candidates, &paths, &failed), Some(Choice::Send(node(at))), "{failed:?}");
        assert_eq!(paths.for_attempt(node(at), &failed), positions, "{failed:?}");
        failed.push(attempt(node(at), reason, path));
    }
    assert_eq!(choose(&candidates, &paths, &failed), None);
}

#[test]
fn after_a_path_fails_the_remaining_paths_are_tried_and_no_other_node_retries_it() {
    assert_attempts(
        &[ALICE, BOB],
        &[(7, 2), (8, 2), (9, 2)],
        &[(ALICE, &[0, 1, 2], Error, Some(8)), (ALICE, &[0, 2], Error, Some(7)), (ALICE, &[2], Error, None)],
    );
}

#[test]
fn paths_are_tried_singly_if_lnd_has_deleted_the_failed_htlcs() {
    assert_attempts(
        &[ALICE],
        &[(7, 2), (8, 2)],
        &[
            (ALICE, &[0, 1], Error, None),
            (ALICE, &[0], Timeout, None),
            (ALICE, &[0], NoRoute, None),
            (ALICE, &[1], Error, None),
        ],
    );
}

#[test]
fn an_unreachable_path_of_one_hop_does_not_hide_the_others() {
    assert_attempts(
        &[ALICE, BOB],
        &[(7, 2), (8, 1)],
        &[(ALICE, &[1], NoRoute, None), (ALICE, &[0], NoRoute, None), (BOB, &[1], InsufficientBalance, None)],
    );
}

#[test]
fn a_paying_node_gets_no_path_that_starts_at_that_node() {
    assert_attempts(&[ALICE], &[(ALICE, 2)], &[]);
    assert_attempts(
        &[ALICE, BOB],
        &[(ALICE, 2), (BOB, 2)],
        &[(ALICE, &[1], Error, None), (BOB, &[0], Error, None)],
    );
}

#[test]
fn only_the_first_failure_inside_a_path_is_blamed() {
    assert_eq!(explain_failure(&[htlc(7, 1, 10)]), None);
    let htlcs = [htlc(7, 1, 10), htlc(8, 2, 30), htlc(9, 2, 20)];
    assert_eq!(explain_failure(&htlcs), Some(of_path(&node(9).0)));
}

#[test]
fn lnd_gets_the_remaining_paths_and_parts_that_fit_them() {
    let sent = |msat, max_shard_size_msat, attempts: &[Attempt]| {
        let payment_request = invoice(msat, &[(7, 2), (8, 2)]).text().to_owned();
        let mut message = SendPaymentRequest { payment_request, max_shard_size_msat, ..Default::default() };
        restrict_paths(&mut message, Msat(msat), node(ALICE), attempts);
        (message.payment_request.parse::<ForeignInvoice>().unwrap(), message.max_shard_size_msat)
    };
    assert_eq!(sent(1_000, 0, &[]), (invoice(1_000, &[(7, 2), (8, 2)]), 0));
    assert_eq!(*sent(1_000, 0, &[attempt(node(ALICE), Error, Some(7))]).0, *invoice(1_000, &[(8, 2)]));
    assert_eq!([0, 500, 900].map(|own| sent(2_100, own, &[]).1), [700, 500, 700]);
}
