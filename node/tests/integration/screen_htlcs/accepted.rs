//! Valid HTLCs, forwards and on-chain HTLCs.

use super::world::{AMOUNT, FEE, INCOMING_EXPIRY, OUTGOING_EXPIRY, PaymentFixture};
use mux_raft::machine::command::ProposedHtlc;
use mux_raft::machine::model::InvoiceKind;
use mux_raft::types::Msat;
use muxd_lightning::onion::payer::PayloadBuilder;
use muxd_lightning::screen::{InterceptedHtlc, Screened};

#[test]
fn a_valid_htlc_is_accepted_with_all_fields_that_the_raft_log_needs() {
    for kind in [InvoiceKind::Stored, InvoiceKind::Stateless, InvoiceKind::Hold] {
        let world = PaymentFixture::with_kind(kind);
        assert_eq!(
            world.accepted(),
            ProposedHtlc {
                chan_id: 7,
                htlc_id: 3,
                hash: world.hash,
                secret: world.secret.clone(),
                terms: world.terms,
                total_msat: AMOUNT,
                outgoing_amount_msat: AMOUNT,
                incoming_amount_msat: Msat(AMOUNT.0 + FEE.0),
                outgoing_expiry: OUTGOING_EXPIRY,
                incoming_expiry: INCOMING_EXPIRY,
                auto_fail_height: INCOMING_EXPIRY - 19,
                on_chain: false,
            }
        );
    }
}

#[test]
fn an_htlc_with_a_higher_amount_and_expiry_than_required_is_accepted() {
    let mut world = PaymentFixture::new();
    world.spoil_htlc = |htlc| {
        htlc.incoming_amount_msat = Msat(u64::MAX);
        htlc.incoming_expiry += 1000;
        htlc.outgoing_amount_msat = Msat(AMOUNT.0 + 1);
        htlc.outgoing_expiry += 1;
    };
    assert_eq!(world.accepted().outgoing_amount_msat, Msat(AMOUNT.0 + 1));
}

#[test]
fn one_part_of_many_carries_the_total() {
    let world = PaymentFixture::new();
    let payload = PayloadBuilder::new(Msat(1), 1).payment_data(&world.secret, Msat(u64::MAX)).framed();
    assert_eq!(world.payload(payload).accepted().total_msat, Msat(u64::MAX));
}

#[test]
fn odd_records_and_metadata_are_ignored() {
    let world = PaymentFixture::new();
    let payload = world.honest_payload().record(16, b"metadata").record(65_537, b"app").framed();
    world.payload(payload).accepted();
}

#[test]
fn a_valid_htlc_is_accepted_without_a_known_block_height() {
    let mut world = PaymentFixture::new();
    world.height = None;
    world.accepted();
}

#[test]
fn a_foreign_scid_is_resumed_whatever_its_onion() {
    let mut world = PaymentFixture::new();
    world.spoil_htlc = |htlc| htlc.scid = 900_000 << 40;
    world.spoil_onion = |onion| onion.clear();
    assert!(matches!(world.run().screened, Screened::Foreign));
    // An unassigned scid in the virtual range, and then LND's sentinel for forwarding by node id.
    world.spoil_htlc = |htlc| htlc.scid ^= 1;
    assert!(matches!(world.run().screened, Screened::Foreign));
    world.spoil_htlc = |htlc| htlc.scid = u64::MAX;
    assert!(matches!(world.run().screened, Screened::Foreign));
}

#[test]
fn on_chain_htlcs_are_recognized_by_the_auto_fail_height() {
    let htlc = PaymentFixture::new().htlc(&[]);
    let on_chain = |auto_fail_height, incoming_expiry| {
        InterceptedHtlc { incoming_expiry, auto_fail_height, ..htlc }.is_on_chain()
    };
    assert!(!on_chain(800_000 - 19, 800_000));
    assert!(!on_chain(799_999, 800_000));
    assert!(on_chain(800_000, 800_000));
    assert!(on_chain(i32::MAX, 800_000));
    assert!(!on_chain(i32::MAX, u32::MAX));
    // No off-chain HTLC has these heights, so they count as on chain, where only SETTLE is a valid response.
    assert!(on_chain(0, 800_000));
    assert!(on_chain(-1, 800_000));
    assert!(on_chain(i32::MIN, u32::MAX));
}

#[test]
fn a_valid_on_chain_htlc_is_accepted_and_marked_as_on_chain() {
    let mut world = PaymentFixture::new();
    world.spoil_htlc = |htlc| htlc.auto_fail_height = htlc.incoming_expiry as i32;
    let proposed = world.accepted();
    assert!(proposed.on_chain);
    assert_eq!(proposed.auto_fail_height, INCOMING_EXPIRY);
    world.spoil_htlc = |htlc| htlc.auto_fail_height = -5;
    let proposed = world.accepted();
    assert!(proposed.on_chain);
    assert_eq!(proposed.auto_fail_height, 0);
}

#[test]
fn foreign_and_bad_on_chain_htlcs_get_no_answer_at_all() {
    let mut world = PaymentFixture::new();
    world.spoil_htlc = |htlc| {
        htlc.auto_fail_height = htlc.incoming_expiry as i32;
        htlc.scid = 1;
    };
    assert!(matches!(world.run().screened, Screened::Silent));
    world.spoil_htlc = |htlc| htlc.auto_fail_height = htlc.incoming_expiry as i32;
    world.secret.0[0] ^= 1;
    assert!(matches!(world.run().screened, Screened::Silent));
    world.spoil_onion = |onion| onion.clear();
    assert!(matches!(world.run().screened, Screened::Silent));
}
