//! Tests the failure that a payer receives for each fail reason in the Raft log.

use super::world::{AMOUNT, DecodedFailure, HEIGHT, PaymentFixture, incorrect_details};
use mux_raft::machine::model::{DetailsCause, FailReason, TemporaryCause};
use muxd_lightning::htlc::{Failure, FrontNodeCode};
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_lightning::screen::{InterceptedHtlc, Screened, answer_for, answer_recorded};

#[test]
fn recorded_failure_reasons_are_encoded_as_bolt_4_failure_messages() {
    let world = PaymentFixture::new();
    let outcome = world.run();
    let Screened::Offer(proposed) = &outcome.screened else { panic!("not accepted") };
    let failure_key = outcome.virtual_key(&world);
    let decoded = |reason| outcome.at_payer(&answer_for(reason, proposed.outgoing_amount_msat, &failure_key));
    for cause in [DetailsCause::UnknownInvoice, DetailsCause::AlreadyPaid, DetailsCause::TooSoon] {
        let reason = FailReason::IncorrectDetails { height: 812_345, cause };
        assert_eq!(decoded(reason), incorrect_details(AMOUNT, 812_345), "one voice");
    }
    assert_eq!(
        decoded(FailReason::MppTimeout),
        DecodedFailure::VirtualNode { code: 23, data: String::new() }
    );
    assert_eq!(
        decoded(FailReason::Temporary { cause: TemporaryCause::GateClosed }),
        DecodedFailure::VirtualNode { code: 23, data: String::new() },
        "payers hold what the front node says against it"
    );
}

#[test]
fn a_replay_of_a_failed_htlc_gets_the_same_bytes_at_every_replica() {
    let world = PaymentFixture::new();
    let outcome = world.run();
    let Screened::Offer(proposed) = &outcome.screened else { panic!("not accepted") };
    let failure_key = outcome.virtual_key(&world);
    let htlc = InterceptedHtlc { auto_fail_height: 1, ..world.htlc(&outcome.onion) };
    let other_replica = ClusterKeys::derive(&ClusterSeed::from_bytes([1; 32]));
    for reason in [
        FailReason::IncorrectDetails { height: HEIGHT, cause: DetailsCause::Expired },
        FailReason::MppTimeout,
        FailReason::Temporary { cause: TemporaryCause::NoHeight },
    ] {
        assert_eq!(
            answer_recorded(&other_replica, &htlc, reason),
            answer_for(reason, proposed.outgoing_amount_msat, &failure_key)
        );
    }
    let broken = InterceptedHtlc { onion: &[], ..htlc };
    assert_eq!(
        answer_recorded(&other_replica, &broken, FailReason::MppTimeout),
        Failure::Code(FrontNodeCode::InvalidOnionKey),
        "a failure it must be, whatever comes"
    );
}

#[test]
fn debug_output_hides_the_payment_secret_failure_key_and_failure_message() {
    let mut world = PaymentFixture::new();
    let secret = hex::encode(world.secret.0);
    let outcome = world.run();
    let text = format!("{:?} {:?}", outcome.screened, outcome.virtual_key(&world));
    assert!(text.contains("PaymentSecret(…)") && text.contains("FailureKey(…)"), "{text}");
    assert!(!text.contains(&secret));
    world.secret.0[0] ^= 1;
    let text = format!("{:?}", world.run().screened);
    assert!(text.contains("Message(…)"), "{text}");
}
