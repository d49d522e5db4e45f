//! Tests that a link deducts the inbound discount of an HTLC's channel from the fee of the route hint.

use super::lnd::{TestLnd, until};
use super::payments::{AMOUNT, CHANNEL, hash, htlc, new_log, start_links};
use mux_proto::lndsim::v1::AddHtlcRequest;
use mux_proto::routerrpc::ResolveHoldForwardAction::{self as Action, Fail, Settle};
use mux_raft::consensus::Consensus as _;
use mux_raft::local::LocalConsensus;
use mux_testbed::lndsim::core::Command;
use muxd_replica::link::{LinkPhase, Links};
use std::sync::Arc;

const FEE_MSAT: u32 = 1_000;
const FULL_MSAT: u64 = AMOUNT + FEE_MSAT as u64;
const GET_CHAN_INFO: &str = "/lnrpc.Lightning/GetChanInfo";

struct DiscountFixture {
    lnd: TestLnd,
    log: Arc<LocalConsensus>,
    links: Links,
}

impl DiscountFixture {
    async fn start(lnd: TestLnd) -> Self {
        let (mut config, log) = (lnd.links_config(), new_log());
        config.front_nodes[0].policy.fee_base_msat = FEE_MSAT;
        let links = start_links(config, Arc::clone(&log) as _);
        until("the link is up", || links.status()[0].phase == LinkPhase::Up && lnd.has_interceptor()).await;
        lnd.until_channels_are_listed().await;
        Self { lnd, log, links }
    }

    fn set_fee(&self, chan_id: u64, base_msat: i32, rate_ppm: i32) {
        self.lnd.run(Command::SetInboundFee { chan_id, base_msat, rate_ppm });
    }

    /// Adds an HTLC. Payments must be numbered like their HTLCs, from 0.
    fn add(&self, payment: u8, incoming_amount_msat: u64) {
        self.lnd.add(AddHtlcRequest { incoming_amount_msat, ..htlc(payment) });
    }

    async fn answer(&self, payment: u8) -> Action {
        let find = || self.lnd.actions().into_iter().find(|(htlc_id, _)| *htlc_id == u64::from(payment));
        until("the HTLC is answered", || find().is_some()).await;
        find().unwrap().1
    }

    async fn pay(&self, payment: u8, incoming_amount_msat: u64) -> Action {
        self.add(payment, incoming_amount_msat);
        self.answer(payment).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_htlc_needs_the_hint_fee_less_the_current_discount_of_its_own_channel() {
    let rig = DiscountFixture::start(TestLnd::start().await).await;
    // The discount of the other channels does not count.
    rig.set_fee(0, -5_000, 0);
    let mut payment = 0;
    for (base_msat, rate_ppm, fee_msat) in
        [(-1, 0, 999), (-100, -10_050, 790), (0, 0, 1_000), (300, 0, 1_000), (-5_000, 0, 0)]
    {
        rig.set_fee(CHANNEL, base_msat, rate_ppm);
        assert_eq!(rig.pay(payment, AMOUNT + fee_msat - 1).await, Fail, "{base_msat} {rate_ppm}");
        assert_eq!(rig.pay(payment + 1, AMOUNT + fee_msat).await, Settle, "{base_msat} {rate_ppm}");
        let paid = rig.log.state().find_invoice(&hash(payment + 1)).unwrap().unwrap().htlcs;
        assert_eq!(
            (paid[0].outgoing_amount_msat.0, paid[0].incoming_amount_msat.0),
            (AMOUNT, AMOUNT + fee_msat)
        );
        payment += 2;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lookup_that_hangs_fails_only_the_discounted_htlc() {
    let rig = DiscountFixture::start(TestLnd::start().await).await;
    rig.set_fee(CHANNEL, -1, 0);
    rig.lnd.run(Command::BlockGraph(true));
    rig.add(0, FULL_MSAT - 1);
    assert_eq!(rig.pay(1, FULL_MSAT).await, Settle);
    assert_eq!(rig.lnd.actions(), [(1, Settle)]);
    assert_eq!(rig.answer(0).await, Fail);
    rig.lnd.run(Command::BlockGraph(false));
    assert_eq!(rig.pay(2, FULL_MSAT - 1).await, Settle);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_macaroon_that_cannot_read_policies_is_reported_and_needs_the_whole_fee() {
    let lnd = TestLnd::start().await;
    lnd.node.refuse_admin_macaroon(GET_CHAN_INFO, "permission denied");
    let rig = DiscountFixture::start(lnd).await;
    until("the gap is reported", || rig.links.views()[0].protection.cannot_read_policies).await;
    rig.set_fee(CHANNEL, -1, 0);
    assert_eq!(rig.pay(0, FULL_MSAT - 1).await, Fail);
    assert_eq!(rig.pay(1, FULL_MSAT).await, Settle);
}
