//! `mux.v1.DecommissionService`: lists the work that a final shutdown of the cluster would abandon.
//!
//! The cluster cannot count unpaid stateless invoices, so an empty list is final only once no front node is left.

use crate::handlers::alarms::areas::backups;
use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use mux_proto::mux::v1::decommission_service_server::DecommissionService;
use mux_proto::mux::v1::{ListUnfinishedWorkRequest, ListUnfinishedWorkResponse, UnfinishedWork};
use mux_raft::archive::ScopedCell;
use mux_raft::machine::model::InvoiceState;
use mux_raft::machine::{ArchiveUnreadable, State};
use mux_raft::types::Scope;
use muxd_replica::webhook::Change;
use std::collections::BTreeMap;
use std::sync::Arc;
use tonic::{Request, Response};

/// The number of events per read. The state machine cannot apply entries during a read.
const BATCH: usize = 256;

/// The implementation of `mux.v1.DecommissionService`.
pub(crate) struct DecommissionApi(pub(crate) Arc<Context>);

#[tonic::async_trait]
impl DecommissionService for DecommissionApi {
    async fn list_unfinished_work(
        &self,
        _: Request<ListUnfinishedWorkRequest>,
    ) -> RpcResult<ListUnfinishedWorkResponse> {
        let context = &self.0;
        context.consensus.read_barrier().await.map_err(ApiError::from)?;
        let mut unfinished = of_restore(context);
        // Webhooks come last, because the work that ends in the meantime creates events.
        let (front_nodes, webhooks) = context.read_cluster(|state| {
            unfinished.extend(of_payments(state));
            let aliases: Vec<String> = state.cluster.front_nodes().map(|front| front.alias.clone()).collect();
            (aliases, WebhookProgress::of_all(state))
        });
        for webhook in webhooks {
            let found = context.look_up_cluster(move |cell| webhook.unfinished(cell.scoped(webhook.scope)));
            unfinished.extend(found.await?);
        }
        Ok(Response::new(ListUnfinishedWorkResponse { unfinished, front_nodes }))
    }
}

fn work(kind: &str, summary: String, remedy: &str) -> UnfinishedWork {
    UnfinishedWork { kind: kind.to_owned(), summary, remedy: remedy.to_owned() }
}

/// Lists the steps of a restore that are left. They need the front nodes, and can add records.
fn of_restore(context: &Context) -> Vec<UnfinishedWork> {
    let mut found = Vec::new();
    if let Some(finding) = context.read_cluster(backups::of_restore) {
        found.push(work("restore", finding.alarm.summary, &finding.alarm.remedy));
    }
    if context.sender.needs_reconciliation() {
        let summary = "The restore may lack outgoing payments.".to_owned();
        found.push(work("reconciliation", summary, "Run `muxcli payment reconcile`."));
    }
    found
}

/// Lists the payments that have not ended, and the sources of new ones.
fn of_payments(state: &State) -> Vec<UnfinishedWork> {
    let counts = state.invoice_counts();
    let invoices = |wanted: InvoiceState| counts.get(&wanted).copied().unwrap_or(0);
    // A node that was removed by force keeps its unresolved HTLCs.
    let htlcs = state
        .cluster
        .all_front_nodes()
        .flat_map(|front| state.receiving.unresolved_htlcs(&front.node))
        .count();
    let rows = [
        (
            "enabled-front-nodes",
            "Enabled front nodes",
            state.cluster.active_front_nodes().count() as u64,
            "Run `muxcli front-node disable` for each.",
        ),
        (
            "active-offers",
            "Active offers",
            state.applications.offers().filter(|offer| offer.is_active(state.date_ms())).count() as u64,
            "Run `muxcli offer disable` for each.",
        ),
        (
            "open-invoices",
            "Open invoices",
            invoices(InvoiceState::Open),
            "Wait until they are paid or expire, or cancel them. `muxcli invoice list --state open` shows them.",
        ),
        (
            "accepted-invoices",
            "Accepted invoices",
            invoices(InvoiceState::Accepted),
            "Let their applications settle or cancel them. `muxcli invoice list --state accepted` shows them.",
        ),
        (
            "unresolved-htlcs",
            "Unresolved HTLCs",
            htlcs as u64,
            "Wait, also for claims on chain. `muxcli htlc list --unresolved` shows them. For an unconfirmed one, see docs/on-chain.md.",
        ),
        (
            "payments-in-flight",
            "Outgoing payments in flight",
            state.sending.payments_in_flight().len() as u64,
            "Wait until they end. `muxcli payment status` shows those in doubt, which you may have to resolve.",
        ),
    ];
    let left = rows.into_iter().filter(|(_, _, count, _)| *count > 0);
    left.map(|(kind, name, count, remedy)| work(kind, format!("{name}: {count}."), remedy)).collect()
}

/// A webhook's checkpoint in the Raft log.
#[derive(Clone, Copy)]
struct WebhookProgress {
    id: u64,
    scope: Scope,
    /// The sequence number up to which all invoice events are complete.
    invoices: u64,
    /// The same for the events of outgoing payments, if the webhook receives them.
    payments: Option<u64>,
    dead_letters: usize,
}

impl WebhookProgress {
    fn of_all(state: &State) -> Vec<Self> {
        let all = state.applications.webhooks().map(|webhook| {
            let payments = state.applications.payment_deliveries(webhook.id);
            Self {
                id: webhook.id,
                scope: Scope::of(state.applications.webhook_owner(webhook.id)),
                invoices: webhook.told.without_gap(),
                payments: payments.map(|payments| payments.told.without_gap()),
                dead_letters: webhook.dead.len() + payments.map_or(0, |payments| payments.dead.len()),
            }
        });
        all.collect()
    }

    fn unfinished(self, cell: ScopedCell<'_>) -> Result<Vec<UnfinishedWork>, ArchiveUnreadable> {
        let (id, mut found) = (self.id, Vec::new());
        if self.has_undelivered_events(cell)? {
            let remedy = format!(
                "Wait. If this lasts, resume the webhook or repair its receiver. `muxcli webhook remove {id}` discards the events."
            );
            found.push(work("webhook-events", format!("Webhook {id} has undelivered events."), &remedy));
        }
        if self.dead_letters > 0 {
            let summary = format!("Dead letters of webhook {id}: {}.", self.dead_letters);
            let remedy = format!(
                "Redeliver those in `muxcli webhook dead-letters {id}`. `muxcli webhook remove {id}` discards them."
            );
            found.push(work("dead-letters", summary, &remedy));
        }
        Ok(found)
    }

    /// Reads the events after the checkpoint, because it can stay behind events that webhooks do not receive.
    fn has_undelivered_events(self, cell: ScopedCell<'_>) -> Result<bool, ArchiveUnreadable> {
        if let Some(after) = self.payments
            && !cell.payment_events(after.saturating_add(1)..=u64::MAX, false, 1)?.is_empty()
        {
            return Ok(true);
        }
        let mut after = self.invoices;
        loop {
            let page = cell.event_page(after, BATCH)?;
            let has_change = page.events.iter().any(|event| Change::of(event, &BTreeMap::new()).is_some());
            if has_change || !page.is_full {
                return Ok(has_change);
            }
            after = page.reached;
        }
    }
}
