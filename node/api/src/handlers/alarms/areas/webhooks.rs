//! The delivery of webhook events.

use super::*;
use mux_proto::mux::v1::WebhookFailure;
use muxd_replica::webhook::{LatestFailures, is_refused_destination};

entries! {
    // A failed attempt fires no alert, and a dead letter does so for an hour. The old query bridges a leader change.
    WEBHOOK_FAILS = Entry::warning("MuxWebhookFails", &[Area::Webhooks], "Run `muxcli webhook test` with the webhook's id, and fix the error that it shows.")
        .needs(&[Need::Quorum, Need::Reports])
        .alert(0, &[], "{job}: a webhook event has been undelivered for 10 minutes, became a dead letter, or was missed")
        .only(r#"cause=~"undelivered|missed""#)
        .query(r#"sum by (job, namespace) (increase(mux_webhook_deliveries_total{result="dead"}[1h])) > 0"#);
}

pub(super) const CHECKS: &[Check] = &[
    Check::Metric("mux_webhook_oldest_undelivered_seconds", Condition::Above(600.0), |_, _| {
        let summary =
            "An application misses events, because its webhook has not acknowledged one for ten minutes.";
        fails("undelivered", summary.into())
    }),
    Check::Metric("mux_webhook_dead_letters", Condition::Above(0.0), |_, _| {
        let summary = "An application has missed events, because its webhook has dead letters.";
        let remedy = "Once the receiver works, send each again with `muxcli webhook redeliver`, or run `muxcli webhook discard`.";
        fails("dead_letters", summary.into()).remedy(remedy)
    }),
    Check::Cluster(|context, _| {
        context.read_cluster(|state| {
            let has_missed = |id: &u64| {
                [false, true].iter().any(|kind| state.applications.missed_events(*id, *kind).is_some())
            };
            state
                .applications
                .webhooks()
                .map(|webhook| webhook.id)
                .filter(has_missed)
                .map(of_missed_events)
                .collect()
        })
    }),
    Check::Replica(|context, _| {
        let failures = context.webhook_failures.get().map(LatestFailures::all).unwrap_or_default();
        failures.iter().map(of_failure).collect()
    }),
];

fn fails(cause: &str, summary: String) -> Finding {
    WEBHOOK_FAILS.raise(summary).about(Label::Cause, cause)
}

fn of_missed_events(id: u64) -> Finding {
    let summary =
        format!("Webhook {id} has missed events, because retention removed them before they were delivered.");
    let remedy = "Let its application look up its pending orders and payouts, and then run `muxcli webhook discard --all`.";
    fails("missed", summary).remedy(remedy).about(Label::Webhook, &id.to_string())
}

/// The finding omits the receiver's error, which only those who may list the webhook can read.
fn of_failure(failure: &WebhookFailure) -> Finding {
    let id = failure.webhook_id;
    let finding = if is_refused_destination(&failure.error) {
        let summary = format!(
            "The leader sends nothing to webhook {id}, because its webhooks.allow lacks the destination's network."
        );
        let remedy = "Run `muxcli settings --webhooks-allow`, or correct the key in the leader's muxd.toml if it is set there.";
        fails("refused", summary).remedy(remedy)
    } else {
        fails("receiver", format!("The events of webhook {id} are delayed, because its receiver is failing."))
    };
    finding.about(Label::Webhook, &id.to_string())
}
