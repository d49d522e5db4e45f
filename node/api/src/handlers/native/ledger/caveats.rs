//! Finds what the rows of a period do not show.

use crate::handlers::shared::context::Context;
use crate::handlers::shared::restore_gaps::describe_gap;
use mux_raft::machine::State;
use mux_raft::machine::model::InvoiceState;
use mux_raft::types::Scope;
use muxd_common::time::format_ms;
use std::ops::Range;

const DAY_MS: u64 = 86_400_000;

pub(super) const PRUNED: &str = "the retention setting has removed records that may belong to this period, so \
                                 incoming payments are missing or lack their details";

#[derive(Default)]
pub(super) struct Caveats {
    /// Why money may be in no period's ledger.
    pub(super) gaps: Vec<String>,
    /// Other reasons why the totals may differ from the channel balances.
    pub(super) notes: Vec<String>,
}

impl Caveats {
    pub(super) fn of(context: &Context, scope: Scope, period: &Range<u64>) -> Self {
        let (mut caveats, is_unreconciled) = (Self::default(), context.sender.needs_reconciliation());
        context.read_cluster(|state| {
            let span = state.cluster.calendar().span(period);
            if is_unreconciled && state.unreconciled_since_ms().is_some_and(|since_ms| since_ms < span.end) {
                let gap = "outgoing payments since the backup are missing until an operator runs \
                           `muxcli payment reconcile`";
                caveats.gaps.push(gap.into());
            }
            let pruned_until_ms = state.ledger().and_then(|ledger| ledger.pruned_until_ms(scope));
            if pruned_until_ms.is_some_and(|until_ms| span.start <= until_ms) {
                caveats.gaps.push(PRUNED.into());
            }
            caveats.add_restores(state, scope, period);
            caveats.add_namesakes(state, scope);
            caveats.add_unfinished(state, scope, &span);
            if scope == Scope::Cluster && state.receiving.unexpected_settles().next().is_some() {
                let note = "a front node has settled an HTLC that the cluster had failed, and its row has an owner \
                            only if its invoice was known: compare with `muxcli htlc list`";
                caveats.notes.push(note.into());
            }
        });
        caveats
    }

    /// Accepting a gap lets subscribers resume, but recovers no payment, so accepted gaps count too.
    fn add_restores(&mut self, state: &State, scope: Scope, period: &Range<u64>) {
        // A restore on a clock that was ahead has recorded ends in the future.
        let closed = state.restore.restored().filter(|restored| restored.closed);
        let latest_ms = closed.map_or(u64::MAX, |restored| restored.closes_at_ms.saturating_add(DAY_MS));
        let overlaps = |from_ms: u64, to_ms: u64| {
            let dates = state.cluster.calendar().period(&(from_ms..to_ms.min(latest_ms)));
            dates.start < period.end && period.start <= dates.end
        };
        for gap in state.restore.all_restore_gaps().filter(|gap| overlaps(gap.from_ms, gap.to_ms)) {
            self.gaps.push(format!(
                "a restore may lack incoming payments ({})",
                describe_gap(&state.cluster.calendar().dated_gap(gap))
            ));
        }
        // A restore below feature level 12 read no journals.
        if let Some(restored) = state.restore.restored().filter(|_| state.restore.generation() == 0)
            && overlaps(restored.time_ms, if restored.closed { restored.closes_at_ms } else { u64::MAX })
        {
            let backup = format_ms(restored.time_ms);
            self.gaps.push(format!(
                "incoming payments between the backup of {backup} and its restore are missing"
            ));
        }
        for lost in state.restore.restored_periods().filter(|lost| overlaps(lost.start, lost.end)) {
            let when = format!(
                "between the backup of {} and its restore",
                format_ms(state.cluster.calendar().date(lost.start))
            );
            self.notes.push(format!(
                "payments {when} are dated by the records that survived, so their times can differ from those in an \
                 earlier export"
            ));
            let error_at = |time_ms: u64| time_ms - state.cluster.calendar().date(time_ms);
            if error_at(lost.end.min(latest_ms)) > error_at(lost.start) {
                self.gaps
                    .push(format!("payments {when} may be dated in the future, because the time was ahead"));
            }
            if !state.sending.nodes_used_for_sending().is_empty() {
                let list = if scope == Scope::Cluster { &mut self.notes } else { &mut self.gaps };
                list.push(format!(
                    "outgoing payments {when} have no application, so only the whole ledger has them"
                ));
            }
        }
    }

    fn add_namesakes(&mut self, state: &State, scope: Scope) {
        let Some(own) = scope.application().and_then(|id| state.applications.application(id)) else { return };
        for removed in state
            .applications
            .all_applications()
            .values()
            .filter(|one| one.is_removed && one.name == own.name)
        {
            let id = removed.id;
            self.notes.push(format!(
                "a removed application had the same name: an operator exports its rows with `--app {id}`"
            ));
        }
    }

    fn add_unfinished(&mut self, state: &State, scope: Scope, period: &Range<u64>) {
        let (unreported, state) = (state.books.unreported_invoices(), state.scoped(scope));
        let missing = unreported
            .iter()
            .filter(|&(hash, time_ms)| period.contains(time_ms) && state.invoice(hash).is_some())
            .count();
        if missing > 0 {
            self.gaps.push(format!(
                "{missing} incoming payments from before a restore are missing until their front nodes report how they \
                 ended: see `muxcli htlc list`"
            ));
        }
        let incoming = state
            .invoices_decided(1..=u64::MAX)
            .filter(|one| one.state == InvoiceState::Settling && one.decided_at_ms < period.end)
            .filter(|one| !unreported.contains_key(&one.hash))
            .count();
        let outgoing = state.payments_in_flight().filter(|one| one.created_at_ms < period.end).count();
        if incoming + outgoing > 0 {
            self.notes.push(format!(
                "{incoming} incoming and {outgoing} outgoing payments are not final yet: they get their rows in the \
                 period in which they end"
            ));
        }
    }
}
