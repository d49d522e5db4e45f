//! Checks each settle decision against the state that made it, and detects HTLC sets that stay undecided for too long.

use mux_raft::machine::State;
use mux_raft::machine::model::{Event, EventKind, Htlc, LND_INTERCEPT_DELTA, Verdict};
use mux_raft::types::{LogIndex, Msat};

/// Returns the index of the entry that made this event's decision, or `None` if the HTLC set is already final and
/// archived.
pub(super) fn entry_of(state: &State, event: &Event) -> Option<LogIndex> {
    parts(state, event)?.first().map(|part| part.decided_at_index).filter(|index| *index > 0)
}

/// Returns the violations in the decision that this event reports.
pub(super) fn check(state: &State, event: &Event) -> Vec<String> {
    [amount(state, event), verdicts(state, event), deadline(state, event)].into_iter().flatten().collect()
}

/// Returns the parts of the decided HTLC set that are still in the state.
fn parts<'a>(state: &'a State, event: &Event) -> Option<Vec<&'a Htlc>> {
    let EventKind::Settling { .. } = &event.kind else { return None };
    let set = state.receiving.invoice(&event.hash)?.set.as_ref()?;
    Some(set.parts.iter().filter_map(|key| state.receiving.htlc(key)).collect())
}

/// Checks that the decided amount is at least the invoice amount and the payer's announced total, and at most twice the
/// invoice amount (BOLT 4, requirements for the final node).
fn amount(state: &State, event: &Event) -> Option<String> {
    let EventKind::Settling { amount_msat, .. } = &event.kind else { return None };
    let invoice = state.receiving.invoice(&event.hash)?;
    let (invoiced, announced) =
        (invoice.terms.amount_msat, invoice.set.as_ref().map(|set| set.total_msat).unwrap_or_default());
    (!fits(*amount_msat, invoiced, announced)).then(|| {
        format!("invoice {} was settled with {amount_msat}, but its amount is {invoiced} and the payer's MPP total is {announced}", event.hash)
    })
}

/// Returns whether `amount` may settle an invoice. `invoiced` is the invoice amount (0 means any amount), and `announced`
/// is the payer's MPP total.
fn fits(amount: Msat, invoiced: Msat, announced: Msat) -> bool {
    let enough = amount.0 > 0 && amount >= invoiced.max(announced);
    enough && (invoiced.0 == 0 || amount.0 <= invoiced.0.saturating_mul(2))
}

/// Checks that every part of a decided HTLC set is to be settled.
fn verdicts(state: &State, event: &Event) -> Option<String> {
    let differs = |part: &&Htlc| part.verdict != Some(Verdict::Settle);
    let other = parts(state, event)?.into_iter().find(differs)?;
    Some(format!(
        "HTLC {} in the settling set of invoice {} has the decision {:?}",
        other.key, event.hash, other.verdict
    ))
}

/// Checks that no part had reached LND's auto-fail height, according to the height in the state. The check is skipped
/// if later entries were applied, because they may have changed the height.
fn deadline(state: &State, event: &Event) -> Option<String> {
    if entry_of(state, event)? != state.applied().index {
        return None;
    }
    parts(state, event)?.into_iter().find_map(|part| {
        let height = state.cluster.front_node(&part.key.node)?.tip?.height;
        let fails_at = part.incoming_expiry.saturating_sub(LND_INTERCEPT_DELTA);
        let late = height >= fails_at;
        late.then(|| {
            format!(
                "invoice {} was decided at height {height}, but LND fails HTLC {} at height {fails_at}",
                event.hash, part.key
            )
        })
    })
}

/// Finds an undecided HTLC set with a part that has reached LND's auto-fail height. Nodes whose reported height is
/// flagged are skipped. The cluster must fail such a set earlier (docs/promises.md).
pub(super) fn overdue(state: &State) -> Option<String> {
    state.receiving.undecided_sets().find_map(|invoice| {
        let parts = state.receiving.sets_of(&invoice.hash).flat_map(|set| &set.parts).filter_map(|key| state.receiving.htlc(key));
        parts.filter(|part| part.verdict.is_none()).find_map(|part| {
            let front = state.cluster.front_node(&part.key.node).filter(|front| !front.height_flagged)?;
            let height = front.tip?.height;
            let fails_at = part.incoming_expiry.saturating_sub(LND_INTERCEPT_DELTA);
            let late = height >= fails_at;
            late.then(|| {
                let hash = invoice.hash;
                format!("invoice {hash} is still undecided at height {height}, but LND fails HTLC {} at height {fails_at}", part.key)
            })
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn underpayment_and_excessive_overpayment_are_rejected() {
        for (amount, invoiced, announced, right) in [
            (100, 100, 100, true),
            (99, 100, 100, false),
            (200, 100, 200, true),
            (201, 100, 201, false),
            (150, 100, 160, false),
            (100, 0, 100, true),
            (99, 0, 100, false),
            (1, 0, 0, true),
            (0, 0, 0, false),
        ] {
            assert_eq!(
                fits(Msat(amount), Msat(invoiced), Msat(announced)),
                right,
                "{amount} {invoiced} {announced}"
            );
        }
    }
}
