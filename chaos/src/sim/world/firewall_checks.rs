//! Checks the proxies' firewalls: they refuse only new forwards, their counts do not drift, and they have the rules of
//! the Raft log.

use super::environment::{Driver, Environment};
use super::{CHECK_INTERVAL, availability::AvailabilityTracker};
use crate::ledger::LndView;
use crate::sim::{coverage::Condition, lnd::LndHost};
use mux_proto::lndsim::v1::HtlcEntry;
use mux_proto::mux::v1::firewall_service_client::FirewallServiceClient;
use mux_proto::mux::v1::{GetFirewallRulesRequest, GetFirewallStatusRequest};
use mux_raft::network::PeerChannel;
use muxd_lightning::keys::is_virtual_scid;
use std::time::Duration;
use tonic::{Request, Status};

/// The time limit for an idle firewall to correct its counts. It compares them with LND's channel list every 15 s.
const RECONCILED_WITHIN: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A forward that an available node resumed this many milliseconds after its only delivery was in a queue.
const QUEUED_MIN_MS: u64 = 1_000;

/// Waits until each firewall counts no pending HTLC and has the cluster's rules. The cluster must be idle.
pub(super) fn check_firewalls(driver: &mut impl Driver) {
    for at in (0..driver.env().lnds.len()).filter(|_| driver.env().swarm.lnds.proxies).collect::<Vec<_>>() {
        let deadline = driver.env().now + RECONCILED_WITHIN;
        while let Some(problem) = firewall_problem(driver, at).filter(|_| driver.env().is_fine()) {
            if driver.env().now >= deadline {
                let alias = driver.env().lnds[at].alias();
                let text = format!("the firewall of {alias}, idle for {RECONCILED_WITHIN:?}: {problem}");
                return driver.env().violated(text);
            }
            driver.run_for(POLL_INTERVAL);
        }
    }
}

fn firewall_problem(driver: &mut impl Driver, at: usize) -> Option<String> {
    let lnd: &LndHost = &driver.env().lnds[at];
    let proxy = lnd.endpoints().first().and_then(|address| driver.env().payers.channel(address))?;
    let (replica, macaroon) = (driver.env().payers.replica_channel(at)?, hex::encode(lnd.macaroon()));
    let mut result = driver.env().payers.call(compare(proxy, macaroon, replica));
    let deadline = driver.env().now + RECONCILED_WITHIN;
    while driver.env().now < deadline && driver.env().is_fine() {
        driver.run_for(CHECK_INTERVAL);
        if let Ok(result) = result.try_recv() {
            return result.unwrap_or_else(|status| Some(format!("a call failed: {status}")));
        }
    }
    Some("a call got no response".into())
}

/// Removes the responses with which a firewall was allowed to refuse a forward. The later checks report every other
/// FAIL of a forward, and every FAIL in the front node's name, such as one for the virtual node.
pub(super) fn excuse_refused_forwards(
    env: &Environment,
    availability: &AvailabilityTracker,
    since_ms: u64,
    lnds: &mut [LndView],
) {
    for lnd in lnds {
        for htlc in &mut lnd.htlcs {
            let queued = queued_until(htlc).filter(|until_ms| {
                *until_ms > since_ms && availability.was_available(&lnd.node, htlc.added_unix_ms, *until_ms)
            });
            env.coverage.met_if(Condition::ForwardQueued, queued.is_some());
            env.coverage.met_if(Condition::ForwardRefused, remove_refusal(htlc, since_ms));
        }
    }
}

/// Returns how a proxy's firewall differs from an idle one with the cluster's rules, if it does.
async fn compare(
    proxy: PeerChannel,
    macaroon: String,
    replica: PeerChannel,
) -> Result<Option<String>, Status> {
    let mut proxy = FirewallServiceClient::with_interceptor(proxy, move |mut request: Request<()>| {
        request.metadata_mut().insert("macaroon", macaroon.parse().expect("the macaroon should be ASCII"));
        Ok(request)
    });
    let status = proxy.get_firewall_status(GetFirewallStatusRequest::default()).await?.into_inner();
    let Some(status) = status.front_nodes.first() else { return Ok(Some("it returned no status".into())) };
    for (what, traffic) in [("forwards", status.forwards), ("HTLCs for the virtual node", status.receiving)] {
        let traffic = traffic.unwrap_or_default();
        if (traffic.pending, traffic.pending_msat, traffic.queued) != (0, 0, 0) {
            return Ok(Some(format!("it still counts {what}: {traffic:?}")));
        }
    }
    let theirs = proxy.get_firewall_rules(GetFirewallRulesRequest {}).await?.into_inner();
    let logged = FirewallServiceClient::new(replica)
        .get_firewall_rules(GetFirewallRulesRequest {})
        .await?
        .into_inner();
    Ok((theirs != logged).then(|| format!("it has the rules {theirs:?}, but the Raft log has {logged:?}")))
}

/// Returns when a forward was resumed, if it waited long enough to have been queued.
fn queued_until(htlc: &HtlcEntry) -> Option<u64> {
    let resumed = htlc.answers.first().filter(|_| htlc.offers == 1 && htlc.forwarded_chan_id != 0)?;
    (resumed.unix_ms >= htlc.added_unix_ms + QUEUED_MIN_MS).then_some(resumed.unix_ms)
}

/// Removes a forward's first response if it is a FAIL from `since_ms` on, and LND never forwarded the HTLC. Returns
/// whether it did.
fn remove_refusal(htlc: &mut HtlcEntry, since_ms: u64) -> bool {
    let is_refused = !is_virtual_scid(htlc.outgoing_requested_chan_id)
        && htlc.forwarded_chan_id == 0
        && htlc.answers.first().is_some_and(|answer| answer.action == "FAIL" && answer.unix_ms >= since_ms);
    if is_refused {
        htlc.answers.remove(0);
    }
    is_refused
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::lnd::FORWARD_CHANNEL;
    use mux_proto::lndsim::v1::ClientAnswer;

    #[test]
    fn only_the_refusal_of_a_new_forward_is_excused() {
        let virtual_scid = (0..1 << 24).map(|block| block << 40).find(|scid| is_virtual_scid(*scid)).unwrap();
        for (scid, forwarded_chan_id, actions, unix_ms, is_excused) in [
            (FORWARD_CHANNEL, 0, &["FAIL"][..], 50, true),
            (FORWARD_CHANNEL, 0, &["FAIL"], 49, false),
            (FORWARD_CHANNEL, 0, &["RESUME", "FAIL"], 50, false),
            (FORWARD_CHANNEL, FORWARD_CHANNEL, &["FAIL"], 50, false),
            (virtual_scid, 0, &["FAIL"], 50, false),
        ] {
            let answer =
                |action: &&str| ClientAnswer { action: (*action).into(), unix_ms, ..Default::default() };
            let mut htlc = HtlcEntry {
                outgoing_requested_chan_id: scid,
                forwarded_chan_id,
                answers: actions.iter().map(answer).collect(),
                ..HtlcEntry::default()
            };
            assert_eq!(remove_refusal(&mut htlc, 50), is_excused, "{htlc:?}");
            assert_eq!(htlc.answers.is_empty(), is_excused);
        }
    }
}
