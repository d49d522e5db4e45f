//! The commands for outgoing payments: `muxcli pay`, `muxcli payment …` and `muxcli budget …`.

mod admin;
mod args;
mod budget;
mod confirm;
mod events;
mod history;
mod keyed;
mod outcome;
mod pay;
mod status;
mod view;

pub(super) use admin::{explain_denial, reconcile};
pub(super) use args::{BudgetCommand, PayArgs, PaymentCommand, parse_ppm};
pub(super) use budget::run as budget;
pub(super) use confirm::confirm;
pub(super) use pay::run as pay;
pub(super) use status::get as status;
pub(super) use view::{PAYMENT_HEADER, budget_json, left_msat, payment_json, payment_row};

use super::connect::Client;
use super::failure::Failure;
use super::output;

pub(super) async fn payment(
    mut client: Client,
    command: PaymentCommand,
    as_json: bool,
) -> Result<(), Failure> {
    let text = match command {
        PaymentCommand::List(args) => return history::list(&mut client, &args, as_json).await,
        PaymentCommand::Watch { after } => return events::watch(client, after, as_json).await,
        PaymentCommand::Show { hash } => history::show(&mut client, &hash, as_json).await?,
        PaymentCommand::Status => status::run(&mut client, as_json).await?,
        PaymentCommand::Resolve(args) => admin::resolve(&mut client, args, as_json).await?,
        PaymentCommand::Exclusive { node, off } => {
            admin::set_exclusive(&mut client, &node, !off, as_json).await?
        }
        PaymentCommand::Reconcile { former_replicas_stopped, payer } => {
            admin::reconcile(&mut client, former_replicas_stopped, payer, as_json).await?
        }
    };
    output::print(&text)
}
