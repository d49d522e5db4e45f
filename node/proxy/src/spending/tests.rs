use super::ledger::DAY_S;
use super::*;
use bitcoin::hashes::{Hash as _, sha256};
use bitcoin::secp256k1::{Secp256k1, SecretKey};
use lightning_invoice::{Currency, InvoiceBuilder, PaymentSecret};
use mux_proto::lnrpc::htlc_attempt::HtlcStatus;
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_proto::lnrpc::{HtlcAttempt, Payment, Route};

const NOW_S: u64 = 1_700_000_000;

fn request(amount_msat: Option<u64>) -> SendPaymentRequest {
    let mut invoice = InvoiceBuilder::new(Currency::Regtest)
        .description(String::new())
        .payment_hash(sha256::Hash::from_byte_array([1; 32]))
        .payment_secret(PaymentSecret([2; 32]))
        .duration_since_epoch(Duration::from_secs(NOW_S))
        .min_final_cltv_expiry_delta(80);
    if let Some(amount_msat) = amount_msat {
        invoice = invoice.amount_milli_satoshis(amount_msat);
    }
    let key = SecretKey::from_slice(&[3; 32]).unwrap();
    let invoice = invoice.build_signed(|hash| Secp256k1::new().sign_ecdsa_recoverable(hash, &key)).unwrap();
    SendPaymentRequest {
        payment_request: invoice.to_string(),
        first_hop_custom_records: [(TAG_RECORD, vec![9; 16].into())].into(),
        ..SendPaymentRequest::default()
    }
}

fn record(tag: u8, status: PaymentStatus, value_msat: i64, fee_msat: i64) -> Payment {
    Payment {
        first_hop_custom_records: [(TAG_RECORD, vec![tag].into())].into(),
        status: status.into(),
        value_msat,
        fee_msat,
        creation_time_ns: NOW_S.cast_signed() * 1_000_000_000,
        ..Payment::default()
    }
}

#[test]
fn a_request_is_charged_its_amount_plus_fee_limit_or_refused_if_the_cost_is_unclear() {
    let cost = |request| claim(&request).map(|claim| claim.cost_msat);
    assert_eq!(cost(SendPaymentRequest { fee_limit_sat: 2, ..request(Some(5_000)) }).unwrap(), 7_000);
    assert_eq!(cost(SendPaymentRequest { amt: 3, fee_limit_msat: 1, ..request(None) }).unwrap(), 3_001);
    let details = SendPaymentRequest {
        payment_request: String::new(),
        payment_hash: vec![1; 32].into(),
        ..request(None)
    };
    assert_eq!(cost(SendPaymentRequest { amt: 3, fee_limit_sat: 1, ..details.clone() }).unwrap(), 4_000);
    for wrong in [
        SendPaymentRequest { amp: true, ..details },
        SendPaymentRequest { fee_limit_msat: -1, ..request(Some(5_000)) },
        SendPaymentRequest { amt: i64::MAX, ..request(None) },
        SendPaymentRequest { amp: true, ..request(Some(5_000)) },
        SendPaymentRequest { payment_request: String::new(), amt: 1, ..request(None) },
        SendPaymentRequest { first_hop_custom_records: Default::default(), ..request(Some(5_000)) },
    ] {
        assert!(cost(wrong.clone()).is_err(), "{wrong:?}");
    }
}

#[test]
fn the_cap_counts_fee_limits_until_lnd_reports_the_cost() {
    let mut ledger = Ledger::new(600, 1_000);
    assert!(ledger.charge(&[1], 601, NOW_S).unwrap_err().to_string().contains("payment_max_sat"));
    ledger.charge(&[1], 600, NOW_S).unwrap();
    ledger.observe(&record(1, PaymentStatus::InFlight, 400, 0));
    assert!(ledger.charge(&[2], 500, NOW_S).unwrap_err().to_string().contains("day_max_sat"));
    ledger.observe(&record(1, PaymentStatus::Succeeded, 400, 100));
    ledger.charge(&[2], 500, NOW_S).unwrap();
    ledger.observe(&record(2, PaymentStatus::Failed, 500, 0));
    assert!(ledger.charge(&[2], 500, NOW_S).unwrap_err().to_string().contains("used before"));
    assert!(!ledger.has_room(501, NOW_S + DAY_S));
    assert!(ledger.has_room(1_000, NOW_S + DAY_S + 1));
}

#[test]
fn a_fee_that_lnd_omits_is_taken_from_the_htlcs_or_else_counts_as_the_fee_limit() {
    let htlc = |status: HtlcStatus, total_amt_msat| HtlcAttempt {
        status: status.into(),
        route: Some(Route { total_amt_msat, ..Route::default() }),
        ..HtlcAttempt::default()
    };
    let parts =
        vec![htlc(HtlcStatus::Succeeded, 70), htlc(HtlcStatus::Failed, 70), htlc(HtlcStatus::Succeeded, 80)];
    for (htlcs, cost_msat) in [(parts, 150), (vec![htlc(HtlcStatus::Succeeded, 0)], 500), (vec![], 500)] {
        let mut ledger = Ledger::new(600, 1_000);
        ledger.charge(&[1], 500, NOW_S).unwrap();
        ledger.observe(&Payment { htlcs, ..record(1, PaymentStatus::Succeeded, 100, 0) });
        assert!(ledger.has_room(1_000 - cost_msat, NOW_S) && !ledger.has_room(1_001 - cost_msat, NOW_S));
    }
}

#[test]
fn a_partly_settled_payment_counts_with_its_settled_htlcs() {
    let htlc = |status: HtlcStatus| HtlcAttempt {
        status: status.into(),
        route: Some(Route { total_amt_msat: 205, ..Route::default() }),
        ..HtlcAttempt::default()
    };
    // The fee is 0 in a listing without hops.
    for fee_msat in [5, 0] {
        let mut ledger = Ledger::new(600, 1_000);
        ledger.charge(&[1], 500, NOW_S).unwrap();
        let htlcs = vec![htlc(HtlcStatus::Succeeded), htlc(HtlcStatus::Failed)];
        ledger.observe(&Payment { htlcs, ..record(1, PaymentStatus::Succeeded, 400, fee_msat) });
        assert!(ledger.has_room(795, NOW_S) && !ledger.has_room(796, NOW_S));
    }
}

#[test]
fn a_restarted_proxy_counts_the_clusters_payments_that_lnd_lists() {
    let mut ledger = Ledger::new(600, 1_000);
    ledger.observe(&record(1, PaymentStatus::Succeeded, 100, 5));
    ledger.observe(&record(2, PaymentStatus::InFlight, 1, 0));
    ledger.observe(&Payment {
        first_hop_custom_records: Default::default(),
        ..record(3, PaymentStatus::Succeeded, 900, 0)
    });
    assert!(ledger.has_room(295, NOW_S) && !ledger.has_room(296, NOW_S));
}

#[tokio::test]
async fn a_replica_cannot_close_a_channel_to_its_own_address() {
    let close = CloseChannelRequest { channel_point: Some(Default::default()), force: true }.encode_to_vec();
    // Field 5 is `delivery_address`.
    let elsewhere = [&close[..], &[5 << 3 | 2, 1, b'x']].concat();
    for (path, message, is_allowed) in [
        ("/lnrpc.Lightning/CloseChannel", &close, true),
        ("/lnrpc.Lightning/CloseChannel", &Vec::new(), true),
        ("/lnrpc.Lightning/CloseChannel", &elsewhere, false),
        ("/lnrpc.Lightning/ListChannels", &elsewhere, true),
    ] {
        let mut request = Request::post(path).body(Body::empty()).unwrap();
        write_message(&mut request, message);
        assert_eq!(restrict_close(&mut request).await.is_ok(), is_allowed, "{path} {message:?}");
        assert!(!is_allowed || read_message(&mut request).await.unwrap() == *message);
    }
}

#[tokio::test]
async fn a_replica_cannot_make_lnd_probe() {
    let to_node =
        RouteFeeRequest { dest: vec![2; 33].into(), amt_sat: 1, ..Default::default() }.encode_to_vec();
    let probe = RouteFeeRequest { payment_request: "lnbc1".into(), ..Default::default() }.encode_to_vec();
    for (path, message, is_allowed) in [
        ("/routerrpc.Router/EstimateRouteFee", &to_node, true),
        ("/routerrpc.Router/EstimateRouteFee", &probe, false),
        ("/routerrpc.Router/EstimateRouteFee", &vec![0xff], false),
        ("/routerrpc.Router/TrackPaymentV2", &probe, true),
    ] {
        let mut request = Request::post(path).body(Body::empty()).unwrap();
        write_message(&mut request, message);
        assert_eq!(refuse_probe(&mut request).await.is_ok(), is_allowed, "{path} {message:?}");
        assert!(!is_allowed || read_message(&mut request).await.unwrap() == *message);
    }
}

#[test]
fn an_old_failed_payment_with_the_same_tag_does_not_release_a_new_charge() {
    let (mut ledger, later_s) = (Ledger::new(600, 1_000), NOW_S + DAY_S + 1);
    ledger.charge(&[1], 600, later_s).unwrap();
    ledger.observe(&record(1, PaymentStatus::Failed, 5, 0));
    assert!(!ledger.has_room(401, later_s));
}

#[test]
fn after_a_reload_a_request_may_wait_for_the_payments_of_the_earlier_process() {
    let mut ledger = Ledger::new(600, 1_000);
    ledger.observe(&record(1, PaymentStatus::InFlight, 10, 0));
    assert!(!ledger.may_get_room(400, NOW_S) && ledger.may_get_room(500, NOW_S));
    ledger.observe(&record(1, PaymentStatus::Succeeded, 10, 1));
    ledger.charge(&[2], 500, NOW_S).unwrap();
    assert!(!ledger.has_room(500, NOW_S) && !ledger.may_get_room(500, NOW_S));
}

#[test]
fn the_highest_cost_is_the_lower_of_the_cap_per_payment_and_the_rest_of_the_day() {
    let mut ledger = Ledger::new(600, 1_000);
    let mut after = |change: &dyn Fn(&mut Ledger)| {
        change(&mut ledger);
        (ledger.cost_max_msat(NOW_S), ledger.may_allow_more(NOW_S))
    };
    assert_eq!(after(&|ledger| ledger.charge(&[1], 400, NOW_S).unwrap()), (600, false));
    assert_eq!(after(&|ledger| ledger.charge(&[2], 600, NOW_S).unwrap()), (0, true));
    assert_eq!(after(&|ledger| ledger.observe_late(&record(1, PaymentStatus::Failed, 400, 0))), (400, true));
    let paid = record(2, PaymentStatus::Succeeded, 500, 1);
    assert_eq!(after(&|ledger| ledger.observe_late(&paid)), (499, false));
    let outdated = record(1, PaymentStatus::InFlight, 400, 0);
    assert_eq!(after(&|ledger| ledger.observe_late(&outdated)), (499, false));
    let of_earlier_process = record(3, PaymentStatus::InFlight, 1, 0);
    assert_eq!(after(&|ledger| ledger.observe_late(&of_earlier_process)), (0, true));
}
