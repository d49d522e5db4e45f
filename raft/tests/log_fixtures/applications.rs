//! The commands for applications in a fixture's log.

use crate::support::{add_application, app, hash, owned_invoice};
use mux_raft::machine::applications::*;
use mux_raft::machine::model::InvoiceKind;
use mux_raft::machine::sending::*;
use mux_raft::machine::{Command, DeadLetter, DeliveryCursor, State};
use mux_raft::types::Msat;

/// Returns every kind of command, an owned invoice, an owned payment and a refused one.
pub(crate) fn commands_of_applications(state: &State) -> Vec<Command> {
    let (id, owner) = (app(1), Some(app(1)));
    let privileges =
        [Privilege::Baking, Privilege::SignMessage, Privilege::Webhooks, Privilege::Administration].into();
    let settings =
        ApplicationSettings { calls_per_second_max: Some(5), open_invoices_max: Some(6), privileges };
    let limits = BudgetLimits { payment_max_msat: Msat(7), day_max_msat: Msat(8), ..Default::default() };
    let address = |name: &str| LightningAddress {
        name: name.into(),
        owner,
        description: "text".into(),
        min_sat: 1,
        max_sat: 2,
        comment_max: 3,
        success_message: "thanks".into(),
        success_url: "https://pay.example".into(),
    };
    let letter =
        |sequence| DeadLetter { sequence, hash: hash(1), attempts: 2, error: "503".into(), time_ms: 3 };
    let (url, permissions) = ("https://app.example".into(), ["invoices:read".into()].into());
    let commands = [
        add_application(1),
        add_application(2),
        ApplicationCommand::Configure { id, settings },
        ApplicationCommand::SetBudget { id, limits: Some(limits) },
        ApplicationCommand::PutRootKey(NewRootKey {
            id: 88,
            application: owner,
            name: "till".into(),
            permissions,
            revoke_others: true,
        }),
        ApplicationCommand::PutAddress(address("shop")),
        ApplicationCommand::PutAddress(address("bar")),
        ApplicationCommand::RemoveAddress { name: "bar".into() },
        ApplicationCommand::AddWebhook(NewWebhook {
            owner,
            url,
            description: "app".into(),
            active: true,
            payments: false,
        }),
        ApplicationCommand::SetWebhookPayments { id: 1, enabled: true },
        ApplicationCommand::RaiseIndexes { add_index: 5_000, settle_index: 4_000, payment_index: 3_000 },
        ApplicationCommand::NotePaymentDeliveries {
            id: 1,
            told: DeliveryCursor::all_until(901),
            dead: vec![letter(900), letter(901)],
        },
        ApplicationCommand::RemovePaymentDeadLetter { id: 1, sequence: 900 },
        ApplicationCommand::Remove { id: app(2) },
    ];
    let commands = commands.into_iter().map(|command| Command::Application(Box::new(command)));
    commands.chain(owned_records(state)).collect()
}

fn owned_records(state: &State) -> [Command; 3] {
    let mut invoice = owned_invoice(1, 230, InvoiceKind::Stored);
    invoice.terms.expires_at_ms = state.time_ms() + 3_600_000;
    let node = state.front_nodes().next().unwrap().node;
    let start = |owner: u8| {
        let tag = AttemptTag([owner; 16]);
        let payment = NewPayment {
            hash: hash(231),
            id: tag,
            root_key: app(owner).budget_key(),
            order: PaymentOrder::default(),
            amount_msat: Msat(5),
            fee_limit_msat: Msat(0),
            timeout_ms: 60_000,
        };
        let attempt = Ok(AttemptRequest { node, tag, expires_at_ms: 1, timeout_s: 2, fence_ms: 3 });
        Command::Sending(Box::new(SendingCommand::Start { payment, follows: 0, attempt }))
    };
    [Command::AddInvoice(Box::new(invoice)), start(1), start(2)]
}
