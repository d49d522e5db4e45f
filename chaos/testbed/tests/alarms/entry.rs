//! What is promised for each alarm.

use crate::observer::Surface;
use std::time::Duration;

pub(crate) struct Entry {
    /// The check of `muxcli doctor` that must not be "ok".
    pub(crate) area: &'static str,
    /// The time from the fault until a replica raises the alarm, without the delays of the metric and of Prometheus.
    pub(crate) within: Duration,
    /// Whether this is a check that could not be made. No other entry counts as raised while it is shown as one.
    pub(crate) is_unchecked: bool,
    pub(crate) surfaces: &'static [Surface],
}

impl Entry {
    pub(crate) fn of(alarm: &str) -> Self {
        let area = match alarm {
            "MuxNoQuorum" | "MuxReplicaMissing" => "replicas",
            "MuxCertificateEnds" | "MuxReloadFails" => "certificates",
            "MuxNoStream" => "nodes",
            "MuxProxyAway" => "proxies",
            "MuxPaymentNearDeadline" => "payments",
            "MuxWebhookFails" => "webhooks",
            _ => panic!("the alarm {alarm} is unknown"),
        };
        Self { area, within: Duration::from_secs(30), is_unchecked: false, surfaces: &Surface::ALL }
    }
}
