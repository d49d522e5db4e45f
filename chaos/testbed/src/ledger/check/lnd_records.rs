//! Rules that compare the records of the LND nodes with those of the payer and the cluster.

use super::{CheckContext, is_decided_too_late, is_lost_by_lnd, name};
use crate::ledger::{HtlcView, PartOutcome};
use mux_proto::mux::v1::InvoiceState;
use mux_raft::types::NodePubkey;
use std::collections::BTreeSet;

/// Checks that the payer and the LND nodes agree on which parts were settled.
pub(super) fn money_agrees(cx: &mut CheckContext<'_>) {
    let mut settled_parts: BTreeSet<(NodePubkey, u64, u64)> = BTreeSet::new();
    let mut foreign = BTreeSet::new();
    for payment in cx.payments {
        for part in &payment.parts {
            let key = (part.front, part.chan_id, part.htlc_id);
            if payment.order.foreign {
                foreign.insert(key);
            } else if matches!(part.end, Some(PartOutcome::Settled { .. })) {
                settled_parts.insert(key);
            }
        }
    }
    for lnd in &cx.view.lnds {
        for htlc in &lnd.htlcs {
            let key = (lnd.node, htlc.chan_id, htlc.htlc_id);
            let paid = settled_parts.remove(&key);
            if foreign.contains(&key) {
                continue;
            }
            if htlc.node_paid && !paid {
                cx.report(
                    "received_unpaid",
                    format!("{}: LND received money that the payer did not pay", name(lnd, htlc)),
                );
            }
            if paid && !htlc.node_paid && !is_lost_by_lnd(htlc) {
                cx.report(
                    "paid_unreceived",
                    format!("{}: the payer paid, but LND received nothing", name(lnd, htlc)),
                );
            }
        }
    }
    for (node, chan_id, htlc_id) in settled_parts {
        cx.report(
            "paid_unknown_htlc",
            format!("{} {chan_id}/{htlc_id}: no LND has a record of this HTLC", node.short()),
        );
    }
}

/// Checks that the LND nodes received the amounts that the cluster reports, per invoice and in total.
pub(super) fn sums_agree(cx: &mut CheckContext<'_>) {
    let (mut lnd_sum, mut cluster_sum) = (0_u64, 0_u64);
    for hash in cx.hashes() {
        let received: u64 = cx
            .htlcs(&hash)
            .iter()
            .filter(|(_, htlc)| htlc.node_paid)
            .map(|(_, htlc)| htlc.outgoing_amount_msat)
            .sum();
        lnd_sum += received;
        let Some(invoice) = cx.invoice(&hash) else {
            if received > 0 {
                cx.report("received_for_unknown_invoice", format!("hash {hash}: {received} msat"));
            }
            continue;
        };
        cluster_sum += invoice.received_msat;
        if invoice.received_msat != received {
            cx.report(
                "received_differs",
                format!(
                    "hash {hash}: the LND nodes received {received} msat, but the cluster reports {} ({:?})",
                    invoice.received_msat, invoice.state
                ),
            );
        }
        if !invoice.is_at_rest() {
            cx.report(
                "not_final_at_the_end",
                format!("hash {hash}: {:?} {:?}", invoice.state, invoice.htlcs),
            );
        }
    }
    if lnd_sum != cluster_sum {
        cx.report(
            "sums_differ",
            format!("LND received {lnd_sum} msat, the cluster reports {cluster_sum} msat"),
        );
    }
}

/// Checks that no HTLC is both settled and failed, that HTLCs for the virtual node are never resumed, that forwarded
/// HTLCs are never settled or failed, and that none is forwarded twice. Ignores responses to already resolved HTLCs,
/// which have no effect.
pub(super) fn answers_never_contradict(cx: &mut CheckContext<'_>) {
    let foreign = cx.hashes_of(|payment| payment.foreign);
    let mut found = Vec::new();
    for (hash, htlcs) in &cx.by_hash {
        for (lnd, htlc) in htlcs {
            let living = htlc.answers.iter().filter(|answer| !answer.ghost);
            let actions: Vec<&str> = living.map(|answer| answer.action.as_str()).collect();
            let settle_at = actions.iter().position(|action| *action == "SETTLE");
            let fail_at = actions.iter().rposition(|action| *action == "FAIL");
            match (settle_at, fail_at) {
                (Some(settle), Some(fail)) if fail > settle => {
                    found.push(("failed_after_settle", format!("{}: {actions:?}", name(lnd, htlc))));
                }
                (Some(_), Some(_)) => {
                    found.push(("answered_both_ways", format!("{}: {actions:?}", name(lnd, htlc))));
                }
                _ => {}
            }
            let resumed = actions.iter().any(|action| action.starts_with("RESUME"));
            if foreign.contains(hash) && (settle_at.is_some() || fail_at.is_some()) {
                found.push(("foreign_htlc_not_resumed", format!("{}: {actions:?}", name(lnd, htlc))));
            }
            if !foreign.contains(hash) && resumed {
                found.push(("own_htlc_resumed", format!("{}: {actions:?}", name(lnd, htlc))));
            }
            if htlc.paid_on > 1 {
                found.push(("paid_on_twice", format!("{}: {} times", name(lnd, htlc), htlc.paid_on)));
            }
        }
    }
    for (rule, evidence) in found {
        cx.report(rule, evidence);
    }
}

/// Checks that every HTLC of a set that the cluster decided to settle was paid, and that the invoice is PARTIAL if LND
/// lost one.
pub(super) fn sets_are_whole(cx: &mut CheckContext<'_>) {
    for hash in cx.hashes() {
        let Some(invoice) = cx.invoice(&hash) else { continue };
        let entries = cx.htlcs(&hash).to_vec();
        let entry_of = |part: &HtlcView| {
            entries.iter().find(|(lnd, htlc)| {
                lnd.node.0.as_slice() == part.front
                    && htlc.chan_id == part.chan_id
                    && htlc.htlc_id == part.htlc_id
            })
        };
        let winners: Vec<_> = invoice.htlcs.iter().filter(|part| part.verdict == "settle").collect();
        let mut lost = 0;
        for part in &winners {
            if let Some((lnd, htlc)) =
                entry_of(part).filter(|(_, htlc)| is_decided_too_late(htlc, invoice) && !cx.is_hold(&hash))
            {
                cx.report("decided_when_gone", format!("hash {hash}: {}", name(lnd, htlc)));
            }
            match entry_of(part) {
                None => cx.report("settled_unknown_htlc", format!("hash {hash}: {part:?}")),
                Some((_, htlc)) if htlc.node_paid => {}
                Some((lnd, htlc)) if cx.is_lost(&hash, htlc, invoice) => {
                    lost += 1;
                    if invoice.state == InvoiceState::Settled {
                        cx.report("lost_part_hidden", format!("hash {hash}: {}", name(lnd, htlc)));
                    }
                }
                Some((lnd, htlc)) => {
                    cx.report("part_not_settled", format!("hash {hash}: {}", name(lnd, htlc)));
                }
            }
        }
        let paid = entries.iter().filter(|(_, htlc)| htlc.node_paid).count();
        if paid > winners.len() - lost {
            cx.report(
                "settled_beyond_the_set",
                format!("hash {hash}: {paid} HTLCs were paid, but the settled set has {}", winners.len()),
            );
        }
        if invoice.state == InvoiceState::Partial && lost == 0 {
            cx.report("partial_without_loss", format!("hash {hash}"));
        }
    }
}

/// Checks that the LND nodes recorded no incorrect client behavior.
pub(super) fn no_complaints(cx: &mut CheckContext<'_>) {
    for lnd in &cx.view.lnds {
        for complaint in &lnd.complaints {
            cx.report("lnd_complains", format!("{}: {complaint}", lnd.alias));
        }
    }
}
