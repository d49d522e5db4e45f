//! The HTLCs that a link has given up, or would give up, around a restore.

use super::*;
use crate::refusals::refuse;

#[test]
fn an_old_htlc_that_was_failed_back_after_a_flood_revives_no_hold_invoice() {
    let mut old = raised(2);
    old.add(1, InvoiceKind::Hold, 1000);
    (10..500).for_each(|htlc_id| refuse(&mut old, htlc_id));
    assert!(!old.state.receiving.is_refused(&key(1, 1)), "the link must not rely on the floor");
    refuse(&mut old, 1);
    let (mut new, _) = Restore { read: vec![2], ..Restore::backup_of(&old) }.start();
    let htlcs = vec![PendingHtlc { chan_id: 7, htlc_id: 1, hash: hash(1), expiry: EXPIRY }];
    new.run(Command::Recovery(RecoveryCommand::NotePending { node: node(1), htlcs }));
    (1..=2).for_each(|number| check(&mut new, number, 1));
    assert_eq!(new.judge(1, hold_part(1, 1, 1000)), Verdict::Fail(FailReason::MppTimeout));
}

#[test]
fn only_a_pending_htlc_or_a_part_of_a_set_in_the_backup_may_have_been_accepted() {
    let mut old = raised(2);
    old.add(1, InvoiceKind::Hold, 1000);
    old.hold(2, part(2, 1, 400, 1000));
    let mut restore = Restore::backup_of(&old);
    restore.journal(&old, 1, &[key(1, 1)]);
    let (mut new, _) = restore.start();
    assert!(new.state.sets().awaits_earlier_htlcs(&node(1), hash(3)));
    (1..=2).for_each(|number| check(&mut new, number, 1));
    assert!(!new.state.sets().awaits_earlier_htlcs(&node(1), hash(3)));
    let later = issued_by(&new, part(3, 2, 400, 1000));
    new.hold(2, later);
    for (invoice, htlc_id, expected) in [(1, 1, true), (1, 2, false), (2, 2, true), (3, 2, false)] {
        let may_be_accepted = new.state.sets().may_lack_accepted_htlc(&key(1, htlc_id), hash(invoice));
        assert_eq!(may_be_accepted, expected, "invoice {invoice}, HTLC {htlc_id}");
    }
}
