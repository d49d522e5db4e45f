use crate::link::core::HtlcResponse;
use crate::link::lnd_calls::watch::InboundLiquidity;
use metrics::{counter, gauge, histogram};
use muxd_front_node::NodeKind;
use std::time::Duration;

pub(super) struct LinkMetrics {
    node: String,
    opened: bool,
    outstanding: Option<usize>,
}

impl LinkMetrics {
    pub(super) fn new(alias: &str) -> Self {
        let metrics = Self { node: alias.to_owned(), opened: false, outstanding: None };
        metrics.stream_up(false, None);
        metrics.room(InboundLiquidity::default());
        // Create the counters at zero, so that the first event shows as an increase.
        for (name, node) in
            ["mux_htlc_intercepted_total", "mux_lnd_stream_reconnects_total", "mux_htlc_rescue_alarms_total"]
                .map(|name| (name, metrics.node.clone()))
        {
            counter!(name, "node" => node).increment(0);
        }
        histogram!("mux_lnd_stream_gap_seconds", "node" => metrics.node.clone()).record_many(0.0, 0);
        metrics
    }

    pub(super) fn kind(&self, kind: NodeKind) {
        gauge!("mux_front_node_info", "node" => self.node.clone(), "kind" => kind.label()).set(1.0);
    }

    pub(super) fn intercepted(&self) {
        counter!("mux_htlc_intercepted_total", "node" => self.node.clone()).increment(1);
    }

    pub(super) fn answered(&self, answer: &HtlcResponse) {
        let (action, reason) = answer.action.labels();
        let node = self.node.clone();
        counter!("mux_htlc_verdicts_total", "node" => node, "action" => action, "reason" => reason)
            .increment(1);
        if action != "resume" {
            let result = if action == "settle" { "settled" } else { "failed" };
            counter!("mux_htlc_results_total", "result" => result).increment(1);
        }
        let seconds = Duration::from_millis(answer.waited_ms).as_secs_f64();
        histogram!("mux_htlc_answer_duration_seconds", "node" => self.node.clone()).record(seconds);
    }

    /// Records whether the stream is held. `empty_for` is an upper bound on how long the interceptor slot was empty
    /// before.
    pub(super) fn stream_up(&self, up: bool, empty_for: Option<Duration>) {
        gauge!("mux_lnd_stream_up", "node" => self.node.clone()).set(if up { 1.0 } else { 0.0 });
        if let Some(empty_for) = empty_for {
            histogram!("mux_lnd_stream_gap_seconds", "node" => self.node.clone())
                .record(empty_for.as_secs_f64());
        }
    }

    pub(super) fn room(&self, room: InboundLiquidity) {
        for (state, channels) in [("active", room.active), ("inactive", room.inactive)] {
            let gauge = gauge!("mux_front_node_channels", "node" => self.node.clone(), "state" => state);
            gauge.set(f64::from(u32::try_from(channels).unwrap_or(u32::MAX)));
        }
        gauge!("mux_front_node_receivable_msat", "node" => self.node.clone())
            .set(room.receivable_msat as f64);
    }

    /// Records the number of HTLCs that are pending in LND but not delivered.
    pub(super) fn undelivered(&self, htlcs: usize) {
        gauge!("mux_link_unoffered_htlcs", "node" => self.node.clone())
            .set(f64::from(u32::try_from(htlcs).unwrap_or(u32::MAX)));
    }

    /// Counts an attempt to open the stream as a reconnect, except for the first attempt.
    pub(super) fn opening(&mut self) {
        if std::mem::replace(&mut self.opened, true) {
            counter!("mux_lnd_stream_reconnects_total", "node" => self.node.clone()).increment(1);
        }
    }

    pub(super) fn alarm(&self) {
        counter!("mux_htlc_rescue_alarms_total", "node" => self.node.clone()).increment(1);
    }

    /// Records the number of HTLCs for the virtual node that await a response on this stream.
    pub(super) fn outstanding(&mut self, held: usize) {
        // This runs on every tick, so skip unchanged values.
        if self.outstanding.replace(held) == Some(held) {
            return;
        }
        gauge!("mux_link_outstanding_htlcs", "node" => self.node.clone())
            .set(f64::from(u32::try_from(held).unwrap_or(u32::MAX)));
    }
}
