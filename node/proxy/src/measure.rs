//! Metrics of a proxy.

use super::seat::{Role, Seat};
use metrics::{counter, gauge, histogram};
use muxd_lightning::htlc::HtlcAction;
use std::time::Duration;
use tokio::time::Instant;

/// Between two looks at the seat.
const INTERVAL: Duration = Duration::from_secs(1);

/// Stands for the replicas in the label `client`.
const CLUSTER: &str = "cluster";

pub(super) struct Measure {
    interceptors: Vec<String>,
    looked_at: Option<Duration>,
    /// Since when LND's seat was not the proxy's.
    empty_since: Option<Instant>,
}

impl Measure {
    pub(super) fn new(interceptors: Vec<String>) -> Self {
        gauge!("mux_proxy_seat_held").set(0.0);
        Self { interceptors, looked_at: None, empty_since: Some(Instant::now()) }
    }

    /// The seat is the proxy's, or is not any more.
    pub(super) fn seat(&mut self, is_held: bool) {
        gauge!("mux_proxy_seat_held").set(if is_held { 1.0 } else { 0.0 });
        if !is_held {
            self.empty_since.get_or_insert_with(Instant::now);
        } else if let Some(since) = self.empty_since.take() {
            histogram!("mux_proxy_seat_gap_seconds").record(since.elapsed().as_secs_f64());
        }
    }

    /// A client's answer was judged, and is on its way to LND or to the next client.
    pub(super) fn judged(came: Instant) {
        histogram!("mux_proxy_added_seconds").record(came.elapsed().as_secs_f64());
    }

    /// LND was answered.
    pub(super) fn answered(action: &HtlcAction) {
        let action = match action {
            HtlcAction::Settle(_) => "settle",
            HtlcAction::Fail(_) => "fail",
            HtlcAction::Resume(_) => "resume",
        };
        counter!("mux_proxy_answers_total", "action" => action).increment(1);
    }

    /// Who is there, and what waits for whom.
    pub(super) fn look(&mut self, seat: &Seat, now: Duration) {
        if self.looked_at.is_some_and(|at| now.saturating_sub(at) < INTERVAL) {
            return;
        }
        self.looked_at = Some(now);
        let others = self.interceptors.iter().enumerate();
        let others = others.map(|(place, name)| (Role::Interceptor(place), name.as_str()));
        for (role, name) in others.chain([(Role::Alone, CLUSTER)]) {
            let (htlcs, oldest) = seat.waiting_for(role);
            let age = oldest.map_or(Duration::ZERO, |since| now.saturating_sub(since));
            gauge!("mux_proxy_clients", "client" => name.to_owned()).set(seat.clients_as(role) as f64);
            gauge!("mux_proxy_htlcs", "client" => name.to_owned()).set(htlcs as f64);
            gauge!("mux_proxy_oldest_htlc_seconds", "client" => name.to_owned()).set(age.as_secs_f64());
        }
    }
}
