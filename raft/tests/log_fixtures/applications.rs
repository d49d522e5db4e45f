//! The commands for applications in a fixture's log.

use crate::support::bolt12::{offer_payment, offer_record, put_offer, set_disabled};
use crate::support::{add_application, app, hash, owned_htlc, owned_invoice, whole_htlc};
use mux_raft::machine::applications::offers::OfferRecord;
use mux_raft::machine::applications::*;
use mux_raft::machine::model::InvoiceKind;
use mux_raft::machine::model::parts::PayerNotes;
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
    commands
        .chain(commands_of_takeover(state))
        .chain(owned_records(state))
        .chain(commands_of_offers(state))
        .collect()
}

/// Returns a takeover by a new application, with one open and one settled invoice.
fn commands_of_takeover(state: &State) -> Vec<Command> {
    use mux_raft::machine::applications::takeovers::{NodeScan, NodeSettlement, TakeoverCommand};
    let node = state.cluster.front_nodes().next().unwrap().node;
    let settlement = Some(NodeSettlement { node_index: 8, invoice: vec![1, 2, 3] });
    let steps = [
        TakeoverCommand::Begin(NodeScan {
            id: 5,
            node,
            add_index: 9,
            settle_index: 7,
            payment_index: 0,
            final_until: 2,
        }),
        TakeoverCommand::List { scan: 5, hashes: vec![hash(1), hash(2)], is_last: true },
        TakeoverCommand::Resolve { hash: hash(1), settlement },
    ];
    let steps = steps.map(|step| ApplicationCommand::Takeover(app(3), step));
    [add_application(3)].into_iter().chain(steps).map(Command::from).collect()
}

/// Returns two BOLT 12 offers, and an HTLC for the first at each connected front node.
fn commands_of_offers(state: &State) -> Vec<Command> {
    let expires_at_ms = state.time_ms() + 3_600_000;
    let expiring = OfferRecord { expires_at_ms: Some(expires_at_ms), ..offer_record(1, 11) };
    let commands = [ApplicationCommand::PutOffer(expiring), put_offer(0, 12), set_disabled(12, true)];
    let htlcs = state.cluster.front_nodes().filter_map(|front| {
        let (session, height) = (front.session.as_ref()?.id, front.tip?.height);
        let mut htlc = owned_htlc(1, whole_htlc(232, 9_000));
        htlc.terms.expires_at_ms = expires_at_ms;
        (htlc.outgoing_expiry, htlc.incoming_expiry) = (height + 200, height + 280);
        htlc.auto_fail_height = height + 261;
        let notes = PayerNotes { offer_payment: Some(offer_payment(11)), ..PayerNotes::default() };
        Some(Command::for_htlcs(front.node, session, vec![htlc], vec![notes]))
    });
    commands.into_iter().map(|command| Command::Application(Box::new(command))).chain(htlcs).collect()
}

fn owned_records(state: &State) -> [Command; 3] {
    let mut invoice = owned_invoice(1, 230, InvoiceKind::Stored);
    invoice.terms.expires_at_ms = state.time_ms() + 3_600_000;
    let node = state.cluster.front_nodes().next().unwrap().node;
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
