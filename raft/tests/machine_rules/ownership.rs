//! The invoices and events of applications, in memory, in the archive and after pruning.

use super::applications::shared_cluster;
use super::*;
use mux_raft::archive::{InvoiceOrder, InvoicePage, Selection};
use mux_raft::consensus::StateCell;
use mux_raft::machine::applications::{ApplicationCommand, ApplicationSettings};
use std::collections::BTreeMap;

const HOUR_MS: u64 = 3_600_000;

/// Checks that the indexes and counts of both applications equal the filtered lists of the cluster.
pub(crate) fn assert_views_match(world: &MachineHarness) {
    world.assert_snapshot_is_complete();
    let cell = StateCell::new(world.state.clone(), world.archive.clone());
    for owner in 1..=2 {
        let scoped = cell.scoped(scope_of(owner));
        let list = |order| {
            let page = InvoicePage { order, first: 1, last: u64::MAX, newest_first: true, limit: usize::MAX };
            let mut own = cell.list_invoices(page).unwrap();
            for found in &own {
                let is_found = scoped.find_invoice(&found.invoice.hash).unwrap().is_some();
                assert_eq!(is_found, found.invoice.owner() == Some(app(owner)));
            }
            own.retain(|found| found.invoice.owner() == Some(app(owner)));
            assert_eq!(scoped.list_invoices(page).unwrap(), own);
            assert_eq!(scoped.list_invoices(InvoicePage { limit: 1, ..page }).unwrap().last(), own.first());
            own
        };
        let [added, ..] = [InvoiceOrder::Added, InvoiceOrder::Decided, InvoiceOrder::Settled].map(list);
        let mut counts = BTreeMap::<InvoiceState, u64>::new();
        added.iter().for_each(|found| *counts.entry(found.invoice.state).or_default() += 1);
        assert_eq!(scoped.read(|state| state.invoice_counts()), counts);
        for (state, newest_first, limit) in
            counts.keys().flat_map(|state| [(*state, true, 1), (*state, false, 2)])
        {
            let selection = Selection::invoices(&[state], 0..u64::MAX);
            let (mut page, mut selected) =
                (InvoicePage::following(InvoiceOrder::Added, 0, newest_first, limit), Vec::new());
            while let found @ [.., last] = &scoped.select_invoices(page, selection.as_ref()).unwrap()[..] {
                page = page.after(last.invoice.add_index);
                selected.extend(found.iter().filter(|one| one.invoice.state == state).cloned());
            }
            selected.sort_by_key(|one| !one.invoice.add_index);
            assert!(selected.iter().eq(added.iter().filter(|one| one.invoice.state == state)), "{state:?}");
        }
    }
}

fn prune(world: &mut MachineHarness) {
    world.run(Command::SetRetention { keep_finished_ms: Some(HOUR_MS) });
    world.time_ms += 3 * HOUR_MS;
    world.blocks(EXPIRY + 1);
    (0..3).for_each(|_| drop(world.run(Command::Tick)));
}

fn cancel_unseen(world: &mut MachineHarness, owner: u8, hash: PaymentHash) -> Reply {
    let NewInvoice { terms, secret, .. } = owned_invoice(owner, 0, InvoiceKind::Stateless);
    world.run(Command::CancelInvoice { hash, scope: CancelScope::Unseen { terms, secret } })
}

#[test]
fn lists_and_counts_follow_invoices_through_their_whole_life() {
    let mut world = shared_cluster();
    world.add(9, InvoiceKind::Stored, 1000);
    for invoice in 1..=6 {
        world.add_owned(1 + invoice % 2, invoice, InvoiceKind::Stored);
    }
    let mut lasting = owned_invoice(1, 7, InvoiceKind::Hold);
    lasting.terms.expires_at_ms += 99 * HOUR_MS;
    world.run(Command::AddInvoice(Box::new(lasting)));
    assert_views_match(&world);
    for invoice in [1_u8, 2, 8] {
        world.judge(1, owned_htlc(1 + invoice % 2, whole_htlc(invoice, invoice.into())));
        assert_views_match(&world);
        world.end(1, invoice.into(), FinalOutcome::Settled);
    }
    world.hold(1, owned_htlc(1, part(4, 4, 400, 1000)));
    world.cancel(3, CancelScope::Invoice);
    assert_eq!(world.state.open_stored_invoices(app(1)), 3);
    for _ in 0..2 {
        assert_views_match(&world);
        prune(&mut world);
    }
    assert_views_match(&world);
    assert_eq!(world.state.scoped(scope_of(1)).invoice_counts(), BTreeMap::from([(InvoiceState::Open, 1)]));
    assert_eq!(
        [1, 2].map(|owner| world.state.applications.received_by(app(owner))),
        [Msat(2000), Msat(1000)]
    );
}

#[test]
fn the_limit_counts_open_stored_invoices_and_does_not_use_up_a_request_id() {
    let mut world = shared_cluster();
    let settings = ApplicationSettings { open_invoices_max: Some(1), ..Default::default() };
    world.manage(ApplicationCommand::Configure { id: app(1), settings });
    world.hold(1, owned_htlc(1, part(9, 9, 400, 1000)));
    world.add_owned(2, 8, InvoiceKind::Stored);
    assert_eq!(world.add_owned(1, 1, InvoiceKind::Hold), Reply::InvoiceAdded { add_index: 3 });
    let add = Command::AddInvoice(Box::new(owned_invoice(1, 2, InvoiceKind::Stored)));
    let request = Some(RequestId([7; 16]));
    assert!(matches!(world.run_as(request, add.clone()), Reply::Rejected(Rejection::LimitReached(_))));
    world.cancel(1, CancelScope::Invoice);
    for _ in 0..2 {
        assert_eq!(world.run_as(request, add.clone()), Reply::InvoiceAdded { add_index: 4 });
    }
}

#[test]
fn canceling_a_stateless_invoice_spares_another_owners_hold_invoice_until_level_14() {
    for (feature_level, is_displaced) in [(level::SINCE.squatters - 1, false), (level::SINCE.squatters, true)]
    {
        let mut world = MachineHarness::auto(2).at_level(feature_level);
        (1..=2).for_each(|number| world.manage(add_application(number)));
        world.add_owned(2, 1, InvoiceKind::Hold);
        let reply = cancel_unseen(&mut world, 1, hash(1));
        let expected = if is_displaced {
            (Reply::Done, InvoiceState::Canceled, Some(app(1)))
        } else {
            (rejected(Rejection::UnknownInvoice(hash(1))), InvoiceState::Open, Some(app(2)))
        };
        assert_eq!((reply, world.state_of(1), world.find(1).owner()), expected);
    }
}

#[test]
fn a_subscriber_skips_the_events_of_others_and_notices_only_its_own_pruning() {
    let mut world = shared_cluster();
    let own = [2, 3, 300, 4_000];
    for sequence in 1..=4_700_u64 {
        let mut hash = PaymentHash([0; 32]);
        hash.0[..8].copy_from_slice(&sequence.to_be_bytes());
        cancel_unseen(&mut world, if own.contains(&sequence) { 1 } else { 2 }, hash);
    }
    let read = |cell: &StateCell, after, limit| {
        let page = cell.scoped(scope_of(1)).event_page(after, limit).unwrap();
        let sequences: Vec<_> = page.events.iter().map(|event| event.sequence).collect();
        (sequences, page.reached, page.follows_pruning)
    };
    let cell = StateCell::new(world.state.clone(), world.archive.clone());
    assert_eq!(world.state.receiving.first_event_in_memory(), 513);
    assert_eq!(read(&cell, 0, 9), (own.to_vec(), 4_700, false));
    assert_eq!(read(&cell, 2, 2), (vec![3, 300], 300, false));
    let is_recent = |after| cell.scoped(scope_of(1)).recent_event_page(after, 9).is_some();
    assert_eq!([299, 300].map(is_recent), [false, true]);
    assert_eq!(cell.list_events(0, usize::MAX).unwrap().len(), 4_700);
    assert_eq!(world.state.scoped(scope_of(1)).event_count_after(300), 1);

    prune(&mut world);
    world.assert_snapshot_is_complete();
    let cell = StateCell::new(world.state.clone(), world.archive.clone());
    assert_eq!(read(&cell, 3, 9), (vec![4_000], 4_700, true));
    assert_eq!(read(&cell, 300, 9), (vec![4_000], 4_700, false));
    assert!(cell.scoped(Scope::Cluster).event_page(300, 9).unwrap().follows_pruning);
}

#[test]
fn an_owned_invoice_of_an_earlier_cluster_does_not_change_the_snapshots_of_level_11() {
    let mut world = MachineHarness::auto(1).at_level(level::SINCE.sending);
    world.judge(1, owned_htlc(1, whole_htlc(1, 1)));
    world.end(1, 1, FinalOutcome::Settled);
    world.assert_snapshot_is_complete();
    assert_eq!(world.find(1).owner(), Some(app(1)));
}

#[test]
fn level_11_cancels_an_invoice_whatever_its_owner_as_older_replicas_do() {
    let mut world = MachineHarness::auto(1).at_level(level::SINCE.sending);
    world.add(1, InvoiceKind::Hold, 1000);
    assert_eq!(cancel_unseen(&mut world, 1, hash(1)), Reply::Done);
    assert_eq!(world.find(1).state, InvoiceState::Canceled);
}
