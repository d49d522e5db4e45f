//! The HTLCs that a link has given up, or would give up, around a restore.

use super::*;
use crate::refusals::refuse;

#[test]
fn an_old_htlc_that_was_failed_back_after_a_flood_revives_no_hold_invoice() {
    let mut old = raised(2);
    old.add(1, InvoiceKind::Hold, 1000);
    (10..500).for_each(|htlc_id| refuse(&mut old, htlc_id));
    assert!(!old.state.is_refused(&key(1, 1)), "the link must not rely on the floor");
    refuse(&mut old, 1);
    let (mut new, _) = Restore { read: vec![2], ..Restore::backup_of(&old) }.start();
    let htlcs = vec![PendingHtlc { chan_id: 7, htlc_id: 1, hash: hash(1), expiry: EXPIRY }];
    new.run(Command::Recovery(RecoveryCommand::NotePending { node: node(1), htlcs }));
    (1..=2).for_each(|number| check(&mut new, number, 1));
    assert_eq!(new.judge(1, hold_part(1, 1, 1000)), Verdict::Fail(FailReason::MppTimeout));
}
