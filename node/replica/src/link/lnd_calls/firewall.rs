//! Sends the firewall rules from the Raft log to a front node's proxy.
//!
//! Every replica does this, so the proxy gets a change as soon as any replica that reaches it has applied the change.

use mux_proto::mux::proxy::v1::ClusterRules;
use mux_raft::consensus::Consensus;
use mux_raft::machine::State;
use muxd_firewall::raft_log::rules_in;
use muxd_front_node::{LndClient, LoggedErrors};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The interval between checks of the applied state.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The interval at which unchanged rules are sent again. A client can reconnect to a restarted proxy unnoticed.
const REPEAT_INTERVAL: Duration = Duration::from_secs(10);

/// The pause after a failed call.
const RETRY: Duration = Duration::from_millis(500);

/// Keeps the proxy's rules up to date. Never returns.
pub(crate) async fn distribute_rules(client: &LndClient, consensus: &dyn Consensus, alias: &str) {
    let (mut sent, mut logged_errors) = (None, LoggedErrors::default());
    loop {
        let is_due = |state: &State| {
            let is_sent = |(revision, at): (u64, Instant)| {
                revision == state.cluster.firewall_revision() && at.elapsed() < REPEAT_INTERVAL
            };
            state.takes_new_work() && !sent.is_some_and(is_sent)
        };
        let due = consensus.state().read(|state| {
            is_due(state).then(|| ClusterRules {
                rules: Some(rules_in(state)),
                revision: state.cluster.firewall_revision(),
                read_at_ms: state.time_ms(),
            })
        });
        if let Some(rules) = due {
            let revision = rules.revision;
            match client.set_firewall_rules(rules).await {
                Ok(true) => {
                    sent = Some((revision, Instant::now()));
                    logged_errors.forget();
                }
                // This replica lags behind another one.
                Ok(false) => sleep(RETRY).await,
                Err(error) => {
                    if logged_errors.is_news(&error.to_string()) {
                        tracing::warn!(front_node = alias, %error, "cannot send the firewall rules to the proxy; retrying");
                    }
                    sleep(RETRY).await;
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
