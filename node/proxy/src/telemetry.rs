//! Metrics of a proxy.

use super::health::{GRACE, ProxyHealth};
use super::routing::{ClientRole, HtlcRouter};
use metrics::{counter, gauge, histogram};
use muxd_lightning::htlc::HtlcAction;
use std::time::Duration;
use tokio::time::Instant;

/// The interval between updates of the per-client gauges.
const INTERVAL: Duration = Duration::from_secs(1);

/// The value of the `client` label for all replicas.
const CLUSTER: &str = "cluster";

pub(super) struct ProxyMetrics {
    interceptors: Vec<String>,
    updated_at: Option<Duration>,
    /// The time since which the proxy has not held the interceptor slot.
    empty_since: Option<Instant>,
    pub(super) health: ProxyHealth,
}

impl ProxyMetrics {
    pub(super) fn new(interceptors: Vec<String>) -> Self {
        gauge!("mux_proxy_seat_held").set(0.0);
        Self::lnd_waiting(false);
        // Create the counters at zero, so that the first response shows as an increase.
        for action in ["settle", "fail", "resume"] {
            counter!("mux_proxy_answers_total", "action" => action).increment(0);
        }
        Self {
            interceptors,
            updated_at: None,
            empty_since: Some(Instant::now()),
            health: ProxyHealth::default(),
        }
    }

    /// Records whether the proxy holds the interceptor slot.
    pub(super) fn slot_held(&mut self, is_held: bool) {
        gauge!("mux_proxy_seat_held").set(if is_held { 1.0 } else { 0.0 });
        if !is_held {
            self.empty_since.get_or_insert_with(Instant::now);
        } else if let Some(since) = self.empty_since.take() {
            histogram!("mux_proxy_seat_gap_seconds").record(since.elapsed().as_secs_f64());
        }
    }

    /// Records whether LND waits to start, as it does until it wins its leader election.
    pub(super) fn lnd_waiting(is_waiting: bool) {
        gauge!("mux_proxy_lnd_waiting").set(u8::from(is_waiting));
    }

    /// Records the latency that the proxy added to a client's response that arrived at `received_at`.
    pub(super) fn record_latency(received_at: Instant) {
        histogram!("mux_proxy_added_seconds").record(received_at.elapsed().as_secs_f64());
    }

    /// Counts a response to LND.
    pub(super) fn answered(action: &HtlcAction) {
        let action = match action {
            HtlcAction::Settle(_) => "settle",
            HtlcAction::Fail(_) => "fail",
            HtlcAction::Resume(_) => "resume",
        };
        counter!("mux_proxy_answers_total", "action" => action).increment(1);
    }

    /// Updates the gauges for connected clients and for the HTLCs that wait for them, and the proxy's health.
    pub(super) fn update_gauges(&mut self, router: &HtlcRouter, now: Duration) {
        if self.updated_at.is_some_and(|at| now.saturating_sub(at) < INTERVAL) {
            return;
        }
        self.updated_at = Some(now);
        let others = self.interceptors.iter().enumerate();
        let others = others.map(|(place, name)| (ClientRole::Interceptor(place), name.as_str()));
        let mut absent = Vec::new();
        for (role, name) in others.chain([(ClientRole::Exclusive, CLUSTER)]) {
            let (htlcs, oldest) = router.waiting_for(role);
            let age = oldest.map_or(Duration::ZERO, |since| now.saturating_sub(since));
            let clients = router.clients_as(role);
            if matches!(role, ClientRole::Interceptor(_)) && clients == 0 && age >= GRACE {
                absent.push(name.to_owned());
            }
            gauge!("mux_proxy_clients", "client" => name.to_owned()).set(clients as f64);
            gauge!("mux_proxy_htlcs", "client" => name.to_owned()).set(htlcs as f64);
            gauge!("mux_proxy_oldest_htlc_seconds", "client" => name.to_owned()).set(age.as_secs_f64());
        }
        self.health.observe(self.empty_since.is_none(), absent, now);
    }
}
