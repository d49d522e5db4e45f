//! Queries the firewall of a front node's proxy.

use super::error::ApiError;
use mux_proto::mux::v1 as proto;
use muxd_firewall::text;
use muxd_front_node::{LndClient, LndError};
use muxd_replica::link::FrontNodeView;
use std::time::Duration;
use tokio::time::timeout;

/// The state of a firewall that this replica cannot query.
pub(crate) const UNREACHABLE: &str = "unreachable";

/// The warning for a proxy whose rules are older than the cluster's.
pub(crate) const OLD_RULES: &str = "the proxy has not received the latest rules yet";

/// Asks a front node's proxy for its status, and sets its `state` even if that fails.
pub(crate) async fn proxy_status(
    view: &FrontNodeView,
    with_peers: bool,
    revision: u64,
    limit: Duration,
) -> proto::FirewallStatus {
    let call =
        async { proxy_of(view)?.firewall_status(with_peers).await.map_err(|error| failed(view, &error)) };
    let status = timeout(limit, call).await;
    match status.unwrap_or_else(|_| Err(ApiError::Unavailable("its proxy did not respond in time".into()))) {
        Ok(status) => completed(status, revision),
        Err(error) => proto::FirewallStatus {
            state: if is_direct(view) { "absent" } else { UNREACHABLE }.into(),
            error: error.to_string(),
            ..Default::default()
        },
    }
}

/// Adds the state, and a warning if the proxy's rules are older than `revision`.
fn completed(mut status: proto::FirewallStatus, revision: u64) -> proto::FirewallStatus {
    status.state = text::state_name(status.enforcing).into();
    if status.revision < revision {
        status.warnings.push(OLD_RULES.into());
    }
    status
}

pub(crate) fn is_direct(view: &FrontNodeView) -> bool {
    view.client.as_ref().is_some_and(|client| !client.is_shared())
}

pub(crate) fn proxy_of(view: &FrontNodeView) -> Result<&LndClient, ApiError> {
    match &view.client {
        Some(client) if client.is_shared() => Ok(client),
        Some(_) => Err(ApiError::Precondition(format!(
            "{} has no firewall: run `muxd proxy` next to its LND",
            view.alias
        ))),
        None => Err(ApiError::Unavailable(format!("this replica is not connected to {}", view.alias))),
    }
}

pub(crate) fn failed(view: &FrontNodeView, error: &LndError) -> ApiError {
    ApiError::Unavailable(format!("the call to the proxy of {} failed: {error}", view.alias))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_with_older_rules_gets_a_warning() {
        let status = |revision| completed(proto::FirewallStatus { revision, ..Default::default() }, 5);
        assert_eq!([4, 5, 6].map(|revision| status(revision).warnings.len()), [1, 0, 0]);
        assert_eq!(status(5).state, "observes");
    }
}
