//! An operator's corrections of the time.

use super::*;
use mux_raft::machine::cluster::clock::ClockCommand;
use mux_raft::machine::model::{DetailsCause, InvoiceKind, InvoiceState};
use mux_raft::machine::{Command, Reply};

const DAY_MS: u64 = 86_400_000;

fn confirm(rig: &mut MachineHarness, date_ms: u64) {
    assert_eq!(rig.run(Command::Clock(ClockCommand::Confirm { date_ms })), Reply::Done);
    rig.time_ms = rig.state.time_ms();
    rig.report_all();
}

#[test]
fn an_earlier_date_changes_no_record_and_makes_no_expired_invoice_payable() {
    let mut rig = MachineHarness::auto(1);
    rig.add(1, InvoiceKind::Stored, 1_000);
    confirm(&mut rig, NOW + DAY_MS);
    let (expired, ahead_ms) = (rig.find(1), rig.state.time_ms());
    assert_eq!((expired.state, ahead_ms), (InvoiceState::Expired, NOW + DAY_MS));

    confirm(&mut rig, NOW + 5_000);
    assert!(rig.state.time_ms() > ahead_ms && rig.state.date_ms().abs_diff(NOW + 5_000) < 1_000);
    assert_eq!(rig.find(1), expired);
    assert_eq!(rig.state.cluster.calendar().date(expired.finalized_at_ms), NOW + DAY_MS);
    assert_eq!(
        details(rig.judge(1, of_kind(InvoiceKind::Stateless, whole_htlc(2, 1)))),
        DetailsCause::Expired
    );
}

#[test]
fn an_offer_that_has_expired_stays_inactive_when_the_date_goes_back() {
    use crate::support::bolt12::{offer_id, offer_record};
    use mux_raft::machine::{applications::ApplicationCommand::PutOffer, applications::offers::OfferRecord};
    let mut rig = crate::applications::shared_cluster();
    for (number, days) in [(1, 1), (2, 3)] {
        rig.manage(PutOffer(OfferRecord {
            expires_at_ms: Some(NOW + days * DAY_MS),
            ..offer_record(1, number)
        }));
    }
    confirm(&mut rig, NOW + 2 * DAY_MS);
    confirm(&mut rig, NOW);
    let is_active =
        |number| rig.state.applications.offer(&offer_id(number)).unwrap().is_active(rig.state.date_ms());
    assert_eq!([1, 2].map(is_active), [false, true]);
}

#[test]
fn a_repeated_confirmation_changes_nothing_and_a_later_step_keeps_the_correction() {
    let mut rig = MachineHarness::auto(1);
    confirm(&mut rig, NOW - DAY_MS);
    let calendar = rig.state.cluster.calendar().clone();
    rig.pass(5_000);
    confirm(&mut rig, NOW - DAY_MS);
    confirm(&mut rig, NOW + DAY_MS);
    assert_eq!((rig.state.cluster.calendar(), calendar.offset_ms()), (&calendar, DAY_MS));
    assert_eq!((rig.state.date_ms(), rig.state.time_ms()), (NOW + DAY_MS, NOW + 2 * DAY_MS));
}
