//! The reference and the metadata of an invoice, and the event types of a webhook.

use super::applications::{add_webhook, shared_cluster};
use super::extensions::stored;
use super::*;
use mux_raft::machine::restore::RecoveryCommand;
use mux_raft::machine::restore::receipt::JournalRecord;
use std::collections::BTreeSet;

fn annotation(reference: &str) -> Option<Box<Annotation>> {
    Annotation::new(reference.into(), [("customer".into(), "Zoë".into())]).unwrap()
}

fn annotated(command: Command, reference: &str) -> Command {
    command.extended(|extension| extension.annotation = annotation(reference))
}

#[test]
fn an_annotation_is_limited_in_bytes_and_entries_and_hidden_from_debug_output() {
    let check = |reference: String, entries: usize, value_bytes: usize| {
        let metadata = (0..entries).map(|number| (format!("{number:02}"), "v".repeat(value_bytes)));
        Annotation::new(reference, metadata).map(|made| made.map(|made| made.size()))
    };
    assert_eq!(check(String::new(), 0, 0), Ok(None));
    assert_eq!(check("é".repeat(64), 20, 48), Ok(Some(1_128)));
    assert_eq!(check("é".repeat(64) + "x", 0, 0), Err(AnnotationTooLarge::Reference));
    assert_eq!(check(String::new(), 21, 0), Err(AnnotationTooLarge::Metadata));
    assert_eq!(check(String::new(), 1, 999), Err(AnnotationTooLarge::Metadata));
    assert!(!format!("{:?}", annotation("order-17")).contains("order-17"));
}

#[test]
fn an_annotation_survives_the_log_a_snapshot_a_receipt_and_the_archive() {
    let plain = Command::AddInvoice(Box::new(new_invoice(1, InvoiceKind::Stored, 1000)));
    // This invoice also has a preimage, which shares a stored field with the annotation.
    let with_preimage =
        Command::AddInvoiceWithPreimage(Box::new(new_invoice(1, InvoiceKind::Hold, 1000)), preimage(1));
    for (add, kind) in [(plain, InvoiceKind::Stored), (with_preimage, InvoiceKind::Hold)] {
        let (mut world, command) = (raised(1), annotated(add.clone(), "order-17"));
        assert_eq!(command.level(), 15);
        world.run(postcard::from_bytes(&postcard::to_vec(&command).unwrap()).unwrap());
        assert_eq!(world.run(annotated(add, "other")), rejected(Rejection::InvoiceExists(hash(1))));
        assert_eq!(world.find(1).annotation, annotation("order-17"));

        world.propose(1, of_kind(kind, whole_htlc(1, 1)));
        world.settle_with(1, None, (kind == InvoiceKind::Hold).then(|| preimage(1)), false);
        assert_eq!(world.state_of(1), InvoiceState::Settling);
        world.assert_snapshot_is_complete();
        let receipt = Box::new(world.state.receipt(&hash(1)).unwrap());
        assert_eq!(receipt.invoice.annotation, annotation("order-17"));
        let record = JournalRecord::Receipt(receipt.clone());
        assert_eq!(JournalRecord::decode(&record.encode()), Some(record));
        let late = RecoveryCommand::AddReceipt { receipt, are_numbers_free: true };
        assert_eq!(Command::Recovery(late).level(), 15);

        world.end(1, 1, FinalOutcome::Settled);
        assert!(world.state.receiving.invoice(&hash(1)).is_none() && !stored(&world).is_empty());
        assert_eq!(world.find(1).annotation, annotation("order-17"));
    }
}

#[test]
fn a_webhook_keeps_its_event_types_until_they_are_replaced_or_it_is_removed() {
    let settled = BTreeSet::from(["invoice.settled".to_owned()]);
    let selecting = |command: Command, types: &BTreeSet<String>| {
        command.extended(|extension| extension.event_types = Some(types.clone()))
    };
    let url = "https://shop.example".to_owned();
    let change = Command::PutWebhook { id: Some(1), url, description: "changed".into(), active: true };
    let add = selecting(Command::Application(Box::new(add_webhook(1))), &settled);
    assert_eq!(add.level(), 15);
    let mut world = shared_cluster();
    for (command, expected) in [
        (add, Some(&settled)),
        (change.clone(), Some(&settled)),
        (selecting(change.clone(), &BTreeSet::new()), None),
        (selecting(change, &settled), Some(&settled)),
        (Command::RemoveWebhook { id: 1 }, None),
    ] {
        world.run(command);
        assert_eq!(world.state.applications.event_types(1), expected);
        world.assert_snapshot_is_complete();
    }
}
