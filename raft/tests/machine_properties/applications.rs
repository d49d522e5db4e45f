//! Random commands for applications. They share a few ids and names, so that many of them conflict.

use super::super::support::bolt12::{put_offer, set_disabled};
use super::super::support::{add_application, app, hash, node};
use mux_raft::machine::applications::takeovers::{NodeScan, TakeoverCommand};
use mux_raft::machine::applications::*;
use mux_raft::machine::sending::BudgetLimits;
use proptest::prelude::*;

/// Omits `RaiseIndexes` and a takeover's settlements, because an invariant requires indexes without gaps.
pub fn application_commands() -> impl Strategy<Value = Vec<ApplicationCommand>> {
    let one = (0..16_u8, 1..=2_u8, 1..=3_u64, any::<bool>());
    prop::collection::vec(
        one.prop_map(|(kind, owner, number, flag)| command(kind, owner, number, flag)),
        1..8,
    )
}

fn command(kind: u8, application: u8, number: u64, flag: bool) -> ApplicationCommand {
    let (id, owner, name) = (app(application), Some(app(application)), format!("name{number}"));
    match kind {
        0 => ApplicationCommand::Remove { id },
        1 => {
            let settings =
                ApplicationSettings { open_invoices_max: flag.then_some(number), ..Default::default() };
            ApplicationCommand::Configure { id, settings }
        }
        2 => ApplicationCommand::SetBudget { id, limits: flag.then(BudgetLimits::default) },
        3 => ApplicationCommand::PutRootKey(NewRootKey {
            id: number,
            application: owner,
            name,
            revoke_others: flag,
            ..Default::default()
        }),
        4 => ApplicationCommand::PutAddress(LightningAddress { name, owner, ..Default::default() }),
        5 => ApplicationCommand::RemoveAddress { name },
        6 => ApplicationCommand::AddWebhook(NewWebhook {
            owner,
            url: format!("https://{name}.example"),
            description: name,
            active: true,
            payments: flag,
        }),
        7 => ApplicationCommand::SetWebhookPayments { id: number, enabled: flag },
        8 => put_offer(application, number),
        9 => set_disabled(number, flag),
        10 => {
            let scan = NodeScan {
                id: number,
                node: node(1),
                add_index: 0,
                settle_index: 0,
                payment_index: 0,
                final_until: 0,
            };
            ApplicationCommand::Takeover(id, TakeoverCommand::Begin(scan))
        }
        11 => {
            let list = TakeoverCommand::List { scan: number, hashes: vec![hash(1)], is_last: flag };
            ApplicationCommand::Takeover(id, list)
        }
        12 => ApplicationCommand::Takeover(id, TakeoverCommand::Resolve { hash: hash(1), settlement: None }),
        _ => add_application(application),
    }
}
