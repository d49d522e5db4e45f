//! The commands with references, idempotency keys and event types in a fixture's log.

use crate::support;
use mux_raft::machine::model::{Annotation, InvoiceKind, PayDetails, PaymentKey, Recipient};
use mux_raft::machine::restore::RecoveryCommand;
use mux_raft::machine::sending::{AttemptRequest, AttemptTag, NewPayment, SendingCommand};
use mux_raft::machine::{Command, State};
use mux_raft::types::{Msat, OfferId};

/// Returns commands that add an invoice and a webhook. One keyed payment stays in flight, and one is over its budget.
pub(crate) fn commands_of_annotations(state: &State) -> Vec<Command> {
    let annotation = || Annotation::new("order-17".into(), [("customer".into(), "4".into())]).unwrap();
    let node = state.cluster.front_nodes().next().unwrap().node;
    let pay = |number: u8, amount_msat: u64, recipient: Recipient| {
        let tag = AttemptTag([number; 16]);
        let payment = NewPayment {
            hash: support::hash(number),
            id: tag,
            root_key: 77,
            order: Default::default(),
            amount_msat: Msat(amount_msat),
            fee_limit_msat: Msat(5),
            timeout_ms: 60_000,
        };
        let attempt = Ok(AttemptRequest { node, tag, expires_at_ms: 1, timeout_s: 2, fence_ms: 3 });
        let key = Some(PaymentKey { id: [number; 32], request: [1; 32] });
        let details = PayDetails { key, annotation: annotation(), recipient: Some(recipient) };
        Command::Sending(Box::new(SendingCommand::Start { payment, follows: 0, attempt }))
            .extended(|extension| extension.pay_details = details)
    };
    let mut invoice = support::new_invoice(240, InvoiceKind::Stored, 1_000);
    invoice.terms.expires_at_ms = state.time_ms() + 3_600_000;
    let url = "https://shop.example/settled".to_owned();
    vec![
        Command::AddInvoice(Box::new(invoice)).extended(|extension| extension.annotation = annotation()),
        pay(241, 100, Recipient::Name("tips@pay.example".into())),
        pay(242, 100_000, Recipient::Offer(OfferId([2; 32]))),
        Command::PutWebhook { id: None, url, description: String::new(), active: true }
            .extended(|extension| extension.event_types = Some(["invoice.settled".to_owned()].into())),
        Command::Recovery(RecoveryCommand::AcceptLostKeys),
    ]
}
