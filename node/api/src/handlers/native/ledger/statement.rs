//! The statement of a period: its opening totals, what moved, and its closing totals.

use super::caveats::Caveats;
use super::format::named_total;
use super::{is_closed, period_of, scope_of, unbooked_error};
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use mux_proto::mux::v1::{Consistency, GetStatementRequest, Statement, StatementLine};
use mux_raft::archive::LedgerView;
use mux_raft::machine::ArchiveUnreadable;
use mux_raft::machine::books::ledger::Sums;
use mux_raft::types::{ApplicationId, NodePubkey, Scope};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

pub(super) async fn get(context: &Arc<Context>, request: GetStatementRequest) -> Result<Statement, ApiError> {
    let period = period_of(request.from_ms, request.to_ms)?;
    context.barrier(Consistency::Linearizable.into()).await?;
    let (scope, own) = (scope_of(context, &request.application)?, Arc::clone(context));
    let work = context.console_work(move |cell, _| {
        let ledger = cell.unscoped().scoped(scope).ledger();
        ledger.map(|ledger| read(&own, scope, &ledger, &period)).transpose()
    });
    work.await?.ok_or_else(unbooked_error)
}

/// The sums before a period, and those in it.
#[derive(Clone, Copy, Default)]
struct Line([Sums; 2]);

impl Line {
    fn add(&mut self, at: usize, more: Sums) {
        self.0[at] = self.0[at].combine(more, u64::saturating_add);
    }

    fn named(
        self,
        context: &Context,
        owner: Option<ApplicationId>,
        node: Option<NodePubkey>,
    ) -> StatementLine {
        let (Self([before, within]), names) = (self, named_total(context, owner, node));
        StatementLine {
            application: names.application,
            front_node: names.front_node,
            front_node_key: names.front_node_key,
            opening_msat: before.net_msat(),
            received_msat: within.received_msat,
            hint_fee_msat: within.hint_fee_msat,
            sent_msat: within.sent_msat,
            routing_fee_msat: within.routing_fee_msat,
            lost_msat: within.lost_msat,
            closing_msat: before.net_msat().saturating_add(within.net_msat()),
        }
    }
}

fn read(
    context: &Context,
    scope: Scope,
    ledger: &LedgerView<'_>,
    period: &Range<u64>,
) -> Result<Statement, ArchiveUnreadable> {
    let earlier = 0..period.start;
    let (mut total, mut owners, mut nodes) =
        (Line::default(), BTreeMap::<_, Line>::new(), BTreeMap::<_, Line>::new());
    for (at, dates) in [&earlier, period].into_iter().enumerate() {
        for ((owner, node), sums) in ledger.totals(dates)?.0 {
            total.add(at, sums);
            owners.entry(owner).or_default().add(at, sums);
            if node != Some(NodePubkey::INTERNAL) {
                nodes.entry(node).or_default().add(at, sums);
            }
        }
    }
    let Caveats { mut gaps, mut notes } = Caveats::of(context, scope, period);
    let [lacking_before, lacking] = total.0.map(|sums| sums.incomplete_payments);
    if lacking > 0 {
        gaps.push(format!(
            "a restore did not recover all parts of {lacking} payments, which an export names"
        ));
    }
    if lacking_before > 0 || (!earlier.is_empty() && !Caveats::of(context, scope, &earlier).gaps.is_empty()) {
        notes.push("an earlier period has gaps, so the opening and closing totals may lack payments".into());
    }
    let mut applications: Vec<_> =
        owners.into_iter().map(|(owner, line)| line.named(context, owner, None)).collect();
    applications.sort_by(|one, other| one.application.cmp(&other.application));
    Ok(Statement {
        applications,
        front_nodes: nodes.into_iter().map(|(node, line)| line.named(context, None, node)).collect(),
        total: Some(total.named(context, None, None)),
        gaps,
        notes,
        closed: is_closed(context, ledger, period),
    })
}
