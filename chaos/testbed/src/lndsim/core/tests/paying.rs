//! Outgoing payments.

use super::{super::SendPayment, *};
use crate::lndsim::payee::{DEFAULT_FEE_MSAT, ForeignInvoice, PayeeBehavior, RouteResult};
use mux_proto::{
    lnrpc::{PaymentFailureReason as Reason, payment::PaymentStatus as Status},
    routerrpc::{RouteFeeRequest, SendPaymentRequest},
};

const AMOUNT_MSAT: u64 = 50_000;
const FUNDS_MSAT: u64 = 1_000_000_000;
const TAG: u64 = 65_537;

fn funded() -> Fixture {
    let mut fixture = Fixture::new();
    fixture.open(OUT_CHAN, 1_000_000);
    fixture
}

fn invoice(n: u8, behavior: impl Into<PayeeBehavior>) -> ForeignInvoice {
    ForeignInvoice { behavior: behavior.into(), ..ForeignInvoice::new([n; 32], AMOUNT_MSAT, 0) }
}

/// Returns a behavior whose first HTLC fails after 10 s, and whose second one is settled after another 10 s.
fn slow() -> PayeeBehavior {
    PayeeBehavior { failing_routes: 1, hold_ms: 10_000, ..PayeeBehavior::default() }
}

fn request(invoice: &ForeignInvoice) -> SendPaymentRequest {
    SendPaymentRequest { payment_request: invoice.encode(), fee_limit_sat: 10, ..Default::default() }
}

impl Fixture {
    fn send(&mut self, request: SendPaymentRequest, deadline_ms: Option<u64>) -> Result<Reply, Rejected> {
        let send = SendPayment { request, deadline_ms, caller_is_gone: false, is_relayed: false };
        self.apply(Input::SendPayment(Box::new(send)))
    }

    /// Lets time pass, and returns the payment's status and failure reason.
    fn status_after(&mut self, ms: u64, invoice: &ForeignInvoice) -> (Status, Reason) {
        self.now_ms += ms;
        self.apply(Input::Tick).unwrap();
        let payment = self.core.payment(&invoice.hash()).unwrap();
        (payment.status(), payment.failure_reason())
    }

    fn spent_msat(&self) -> u64 {
        FUNDS_MSAT - self.core.db.channels[&OUT_CHAN].local_msat
    }
}

#[test]
fn a_payment_reports_each_state_and_ends_with_its_route_and_fee() {
    let (mut fixture, invoice) = (funded(), invoice(1, RouteResult::Succeed));
    let first_hop_custom_records = [(TAG, vec![7].into())].into();
    fixture.send(SendPaymentRequest { first_hop_custom_records, ..request(&invoice) }, None).unwrap();
    fixture.status_after(0, &invoice);
    let updates: Vec<_> = (fixture.others.iter())
        .filter_map(|output| if let Output::Payment(payment) = output { Some(payment) } else { None })
        .collect();
    let statuses: Vec<_> = updates.iter().map(|payment| payment.status()).collect();
    assert_eq!(statuses, [Status::Initiated, Status::InFlight, Status::Succeeded]);
    let paid = updates[2];
    assert_eq!(paid.payment_preimage, hex::encode(invoice.preimage().0));
    assert_eq!(paid.first_hop_custom_records[&TAG], vec![7]);
    let route = paid.htlcs[0].route.as_ref().unwrap();
    assert_eq!((paid.fee_msat, route.total_fees_msat, route.hops.len()), (1_234, 1_234, 2));
    assert_eq!(fixture.spent_msat(), AMOUNT_MSAT + DEFAULT_FEE_MSAT);
    assert_eq!(fixture.core.payouts().payouts.len(), 1);
}

#[test]
fn a_payment_in_two_parts_succeeds_with_its_whole_value_only_after_its_last_part_has_ended() {
    for (result, divisor) in [(RouteResult::SettleOnePart, 2), (RouteResult::SettlePartsApart, 1)] {
        let (mut fixture, invoice) =
            (funded(), invoice(1, PayeeBehavior { hold_ms: 1_000, ..result.into() }));
        fixture.send(request(&invoice), None).unwrap();
        for (ms, status) in [(0, Status::InFlight), (1_000, Status::InFlight), (1_000, Status::Succeeded)] {
            assert_eq!(fixture.status_after(ms, &invoice).0, status, "{result:?}");
        }
        let paid = fixture.core.payment(&invoice.hash()).unwrap();
        let reported = (paid.value_msat.unsigned_abs(), paid.fee_msat.unsigned_abs());
        assert_eq!(reported, (AMOUNT_MSAT, DEFAULT_FEE_MSAT / divisor));
        assert_eq!(fixture.spent_msat(), (AMOUNT_MSAT + DEFAULT_FEE_MSAT) / divisor);
        assert_eq!(fixture.core.payouts().payouts[0].amount_msat, AMOUNT_MSAT / divisor);
    }
}

#[test]
fn only_a_failed_payment_can_be_sent_again() {
    let (mut fixture, invoice) = (funded(), invoice(1, PayeeBehavior { failing_routes: 0, ..slow() }));
    fixture.send(SendPaymentRequest { fee_limit_sat: 0, ..request(&invoice) }, None).unwrap();
    assert_eq!(fixture.status_after(0, &invoice), (Status::Failed, Reason::FailureReasonNoRoute));
    fixture
        .command(Command::SetPaying(ctl::SetPayingRequest { pathfinding_ms: Some(5), ..Default::default() }));
    assert_eq!(fixture.send(request(&invoice), None), Ok(Reply::Paying(invoice.hash(), 2)));
    for (ms, text) in
        [(0, "payment already exists"), (5, "payment is in transition"), (10_000, "invoice is already paid")]
    {
        fixture.status_after(ms, &invoice);
        assert_eq!(fixture.send(request(&invoice), None), Err(Rejected::Exists(text)));
    }
}

#[test]
fn a_payment_fails_with_the_reason_for_a_refusal_no_route_or_insufficient_balance() {
    let mut fixture = funded();
    let by_node = vec![("a".to_owned(), RouteResult::NoRoute.into())];
    let too_large = ForeignInvoice::new([3; 32], FUNDS_MSAT, 0);
    for (invoice, reason) in [
        (invoice(1, RouteResult::Refuse), Reason::FailureReasonIncorrectPaymentDetails),
        (ForeignInvoice { by_node, ..invoice(2, RouteResult::Succeed) }, Reason::FailureReasonNoRoute),
        (too_large, Reason::FailureReasonInsufficientBalance),
    ] {
        fixture.send(request(&invoice), None).unwrap();
        assert_eq!(fixture.status_after(0, &invoice), (Status::Failed, reason));
    }
    assert_eq!((fixture.spent_msat(), fixture.core.payouts().payouts), (0, vec![]));
}

#[test]
fn a_timeout_a_deadline_and_a_cancellation_stop_only_new_htlcs() {
    let (timeout, canceled) = (Reason::FailureReasonTimeout, Reason::FailureReasonCanceled);
    for (timeout_seconds, cancelable, deadline_ms, cancels, end) in [
        (5, false, None, false, (Status::Failed, timeout)),
        (0, true, Some(5_000), false, (Status::Failed, timeout)),
        (0, true, None, true, (Status::Failed, canceled)),
        (0, false, Some(5_000), false, (Status::Succeeded, Reason::FailureReasonNone)),
        (15, true, Some(15_000), false, (Status::Succeeded, Reason::FailureReasonNone)),
    ] {
        let (mut fixture, invoice) = (funded(), invoice(1, slow()));
        fixture
            .send(SendPaymentRequest { timeout_seconds, cancelable, ..request(&invoice) }, deadline_ms)
            .unwrap();
        fixture.status_after(0, &invoice);
        if cancels {
            fixture.apply(Input::CancelPayment(invoice.hash(), 1)).unwrap();
        }
        assert_eq!(fixture.status_after(9_000, &invoice).0, Status::InFlight);
        fixture.status_after(1_000, &invoice);
        assert_eq!(fixture.status_after(10_000, &invoice), end);
    }
}

#[test]
fn a_request_past_its_deadline_is_recorded_and_sends_no_htlc() {
    for (sql_store, status) in [(false, Status::Failed), (true, Status::Initiated)] {
        let (mut fixture, invoice) = (funded(), invoice(1, RouteResult::Succeed));
        let sql_store = Some(sql_store);
        fixture.command(Command::SetPaying(ctl::SetPayingRequest { sql_store, ..Default::default() }));
        fixture.send(SendPaymentRequest { cancelable: true, ..request(&invoice) }, Some(0)).unwrap();
        assert_eq!(fixture.status_after(100_000, &invoice).0, status);
        fixture.command(Command::Restart(ctl::RestartRequest::default()));
        assert_eq!((fixture.status_after(0, &invoice).0, fixture.spent_msat()), (Status::Failed, 0));
    }
}

#[test]
fn after_a_crash_the_node_awaits_its_htlcs_and_sends_no_new_ones() {
    let mut fixture = funded();
    let (held, retried) = (invoice(1, PayeeBehavior { failing_routes: 0, ..slow() }), invoice(2, slow()));
    for invoice in [&held, &retried] {
        fixture.send(request(invoice), None).unwrap();
        fixture.status_after(0, invoice);
    }
    fixture.core = Core::start(Settings::default(), HEIGHT, fixture.records.clone(), 2);
    fixture.power(Power::ServerActive);
    assert_eq!(fixture.core.payouts().htlcs_in_flight, 2);
    assert_eq!(fixture.status_after(10_000, &held).0, Status::Succeeded);
    assert_eq!(fixture.status_after(0, &retried), (Status::Failed, Reason::FailureReasonNoRoute));
    assert_eq!(fixture.send(request(&retried), None), Ok(Reply::Paying(retried.hash(), 3)));
}

#[test]
fn payments_are_listed_in_pages_and_by_date() {
    let mut fixture = funded();
    for n in 1..=4 {
        let invoice = invoice(n, if n == 2 { RouteResult::Refuse } else { RouteResult::Succeed });
        fixture.now_ms = u64::from(n) * 1_000;
        fixture.send(request(&invoice), None).unwrap();
        fixture.status_after(0, &invoice);
    }
    let all = lnrpc::ListPaymentsRequest { include_incomplete: true, ..Default::default() };
    for (request, indices) in [
        (lnrpc::ListPaymentsRequest::default(), vec![1, 3, 4]),
        (lnrpc::ListPaymentsRequest { index_offset: 1, max_payments: 2, ..all }, vec![2, 3]),
        (lnrpc::ListPaymentsRequest { reversed: true, max_payments: 2, ..all }, vec![3, 4]),
        (lnrpc::ListPaymentsRequest { reversed: true, index_offset: 3, ..all }, vec![1, 2]),
        (lnrpc::ListPaymentsRequest { creation_date_start: 3, ..all }, vec![3, 4]),
    ] {
        let page = fixture.core.list_payments(&request).unwrap();
        assert_eq!(page.payments.iter().map(|payment| payment.payment_index).collect::<Vec<_>>(), indices);
        assert_eq!(Some(&page.last_index_offset), indices.last());
    }
}

#[test]
fn an_estimate_gives_the_fee_or_the_failure_reason() {
    let estimate = |result| {
        let request = RouteFeeRequest { payment_request: invoice(1, result).encode(), ..Default::default() };
        let estimate = funded().core.estimate_route_fee(&request).unwrap();
        (estimate.routing_fee_msat, estimate.failure_reason())
    };
    assert_eq!(estimate(RouteResult::Succeed), (1_234, Reason::FailureReasonNone));
    assert_eq!(estimate(RouteResult::NoRoute), (0, Reason::FailureReasonNoRoute));
}

#[test]
fn a_probe_locks_the_amount_until_the_receiver_refuses_it() {
    let (mut fixture, held) = (funded(), invoice(1, PayeeBehavior { hold_ms: 10_000, ..Default::default() }));
    let request = RouteFeeRequest { payment_request: held.encode(), ..Default::default() };
    fixture.apply(Input::Probe(Box::new(request))).unwrap();
    fixture.apply(Input::Tick).unwrap();
    assert_eq!(fixture.spent_msat(), AMOUNT_MSAT + DEFAULT_FEE_MSAT);
    assert_eq!(fixture.core.payment(&held.hash()), None, "the probe has another hash");
    fixture.now_ms += 10_000;
    fixture.apply(Input::Tick).unwrap();
    assert_eq!((fixture.spent_msat(), fixture.core.payouts().open_payments), (0, 0));
}
