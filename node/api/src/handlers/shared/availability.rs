//! What a caller may know about the cluster's ability to send, and the headline that says it.

use super::context::Context;
use mux_proto::mux::v1::Headline;
use mux_raft::machine::State;
use mux_raft::machine::sending::OutgoingPayment;
use muxd_common::input::amount::format_amount;
use muxd_replica::sending::{Availability, Payer, amount_within};

/// Returns what the caller can send. An application sees no amount above what its own budget allows.
pub(crate) fn of_caller(context: &Context) -> Availability {
    let mut availability = context.sender.availability(context.scope());
    let Some(id) = context.scope().application() else { return availability };
    availability.demand_msat = 0;
    context.read(|state| {
        let (payment_max_msat, allowed_msat) = allowance(state.unscoped(), id.budget_key());
        for Payer { node, .. } in &mut availability.payers {
            // The exact balance would reveal the other applications' payments.
            node.outbound_msat = node.outbound_msat.min(payment_max_msat);
            node.sendable_msat = node.sendable_msat.min(allowed_msat);
            let open = state.payments_in_flight().filter_map(OutgoingPayment::open_attempt);
            let here = open.filter(|attempt| attempt.request.node.0[..] == node.pub_key[..]);
            node.in_flight = u32::try_from(here.count()).unwrap_or(u32::MAX);
            node.last_error.clear();
        }
    });
    availability
}

/// Returns a budget's limit per payment, and the largest amount that it allows now.
fn allowance(state: &State, root_key: u64) -> (u64, u64) {
    let Some(budget) = state.sending.budgets().get(&root_key) else { return (0, 0) };
    let used_msat = budget.spent_msat(state.time_ms()).saturating_add(state.sending.reserved_msat(root_key));
    let left_msat = budget.limits.day_max_msat.0.saturating_sub(used_msat);
    let payment_max_msat = budget.limits.payment_max_msat.0;
    (payment_max_msat, amount_within(left_msat, &budget.limits).min(payment_max_msat))
}

/// Returns the sending headline for the caller.
pub(crate) fn headline(context: &Context) -> Headline {
    describe(&of_caller(context))
}

pub(crate) fn describe(availability: &Availability) -> Headline {
    let Availability { payers, halt, has_budget, .. } = availability;
    let largest_msat = availability.largest_payment_msat();
    let (state, text) = if payers.is_empty() {
        ("off", "No front node has the right to pay.".to_owned())
    } else if let Some(why) = halt {
        ("down", fails_because(why))
    } else if let Some(text) = total_failure(payers) {
        ("down", text)
    } else if !has_budget {
        ("off", "Sending is off, because there is no budget.".to_owned())
    } else if let Some(payer) = payers.iter().find(|payer| payer.is_unchecked()) {
        ("unchecked", format!("It is unknown whether {} can pay.", payer.node.alias))
    } else if largest_msat == 0 {
        ("down", fails_because("the budget is used up"))
    } else {
        let sending =
            format!("Sending payments of up to about {}", format_amount(largest_msat / 1_000 * 1_000));
        match obstacles(payers)[..] {
            [] if availability.low_liquidity_msat().is_some() => {
                ("degraded", format!("{sending}, but outbound liquidity is low."))
            }
            [] => ("ok", format!("{sending}.")),
            ref some => ("degraded", format!("{sending}, but {}.", some.join(" and "))),
        }
    };
    Headline { state: state.to_owned(), text }
}

/// Returns the effect and the causes if there are paying nodes and none of them can pay.
pub(crate) fn total_failure(payers: &[Payer]) -> Option<String> {
    let all = obstacles(payers);
    (!all.is_empty() && all.len() == payers.len()).then(|| fails_because(&all.join(" and ")))
}

fn obstacles(payers: &[Payer]) -> Vec<String> {
    let describe = |payer: &Payer| Some(format!("{} cannot pay ({})", payer.node.alias, payer.obstacle?));
    payers.iter().filter_map(describe).collect()
}

fn fails_because(why: &str) -> String {
    format!("Outgoing payments fail, because {why}.")
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::mux::v1::PayingNode;
    use muxd_replica::sending::Obstacle;

    fn payer(alias: &str, sendable_msat: u64, obstacle: Option<Obstacle>) -> Payer {
        let node = PayingNode { alias: alias.into(), sendable_msat, ..Default::default() };
        Payer { node, obstacle, is_probed: true, ..Default::default() }
    }

    #[test]
    fn the_headline_promises_an_amount_only_if_a_checked_node_can_send_it() {
        let (alice, bob) =
            (payer("alice", 5_000_500, None), payer("bob", 9_000_000, Some(Obstacle::Disabled)));
        let with = |payers: &[&Payer]| Availability {
            payers: payers.iter().copied().cloned().collect(),
            halt: None,
            has_budget: true,
            demand_msat: 0,
        };
        for (availability, state, text) in [
            (with(&[]), "off", "No front node has the right to pay."),
            (with(&[&alice]), "ok", "Sending payments of up to about 5,000 sat."),
            (with(&[&alice, &bob]), "degraded", "5,000 sat, but bob cannot pay (it is disabled)."),
            (
                Availability { demand_msat: 1, ..with(&[&alice]) },
                "degraded",
                "but outbound liquidity is low.",
            ),
            (with(&[&bob]), "down", "Outgoing payments fail, because bob cannot pay (it is disabled)."),
            (with(&[&Payer { is_probed: false, ..alice.clone() }]), "unchecked", "whether alice can pay."),
            (with(&[&Payer { error: "timed out".into(), ..alice.clone() }]), "unchecked", "alice can pay."),
            (with(&[&payer("alice", 0, None)]), "down", "the budget is used up."),
            (Availability { has_budget: false, ..with(&[&alice]) }, "off", "there is no budget."),
            (Availability { halt: Some("it is halted"), ..with(&[&alice]) }, "down", "it is halted."),
        ] {
            let headline = describe(&availability);
            assert!(headline.state == state && headline.text.ends_with(text), "{text}: {headline:?}");
            assert!(state != "down" || availability.largest_payment_msat() == 0, "{text}");
        }
    }
}
