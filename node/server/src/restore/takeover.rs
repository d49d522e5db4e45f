//! Fences the earlier clusters at the proxies, so that the journals do not change after the restore has read them.

use super::JournalSources;
use futures::future::join_all;
use mux_proto::mux::proxy::v1::fence_status::Verdict;
use mux_proto::mux::proxy::v1::{CheckFenceRequest, FenceStatus};
use mux_raft::machine::State;
use mux_raft::machine::restore::FenceToken;
use mux_raft::types::{NodePubkey, PaymentHash};
use muxd_front_node::{Generation, LndClient};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const INTERVAL: Duration = Duration::from_millis(250);

/// Shorter than the pause after which a proxy starts its wait again.
const CALL_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Longer than any proxy waits while the current cluster shows no quorum.
const WAIT_MAX: Duration = Duration::from_secs(45);

/// A front node and the address of one of its endpoints.
pub(super) type Endpoint = (NodePubkey, String);

/// The result of the takeover.
pub(super) struct Fences {
    pub(super) token: FenceToken,
    /// The endpoints through which no earlier cluster can act. In a dry run, those for which that would be so.
    pub(super) fenced: BTreeSet<Endpoint>,
    /// The payments that a fenced replica may still settle, by hash and front node, with the address of the proxy.
    pub(super) unresolved: BTreeMap<(PaymentHash, NodePubkey), String>,
    /// The alias of a front node that a cluster with a quorum uses. Nothing is fenced then.
    pub(super) used_by_running_cluster: Option<String>,
    /// Whether another restore has followed the backup.
    pub(super) has_later_generation: bool,
}

struct Proxy {
    endpoint: Endpoint,
    alias: String,
    client: LndClient,
}

impl Proxy {
    async fn ask(&self, take_over: bool) -> Option<FenceStatus> {
        let request = CheckFenceRequest { take_over, list_unresolved: take_over, ..Default::default() };
        let call = self.client.check_fence(request);
        let status =
            timeout(if take_over { 2 * CALL_TIMEOUT } else { CALL_TIMEOUT }, call).await.ok()?.ok()??;
        // A fence that is not stored would not survive a restart of the proxy.
        (!take_over || status.save_error.is_empty()).then_some(status)
    }
}

async fn ask_all(proxies: &[Proxy], take_over: bool) -> Vec<Option<FenceStatus>> {
    join_all(proxies.iter().map(|proxy| Box::pin(proxy.ask(take_over)))).await
}

impl JournalSources<'_> {
    /// Chooses the new generation, with the random `id`. Fences all reachable proxies, or none if any sees a quorum.
    pub(super) async fn take_over(&self, state: &State, id: u64, is_dry_run: bool) -> Fences {
        let seed = self.keys.journal().fingerprint();
        let generation = Arc::new(Mutex::new(Generation { seed, token: state.restore.fence_token() }));
        let fronts = self.fronts(state);
        let endpoints = fronts.values().flat_map(|front| front.endpoints.iter().map(move |one| (front, one)));
        let connections = endpoints.map(|(front, endpoint)| {
            let generation = Arc::clone(&generation);
            Box::pin(async move {
                let dialer =
                    self.dialer(front, endpoint).with_generation(Some(Arc::new(move || *generation.lock())));
                let client = dialer.attach().await.ok()?.client;
                let proxy = Proxy {
                    endpoint: (front.node, endpoint.address.clone()),
                    alias: front.alias.clone(),
                    client,
                };
                proxy.ask(false).await.map(|status| (proxy, status.newest_counter))
            })
        });
        let (proxies, counters): (Vec<_>, Vec<_>) = join_all(connections).await.into_iter().flatten().unzip();
        let (own, newest) = (state.restore.fence_token().counter, counters.into_iter().max().unwrap_or(0));
        let token = FenceToken { counter: own.max(newest).saturating_add(1), id };
        generation.lock().token = token;

        let deadline = Instant::now() + WAIT_MAX;
        let having = |verdicts: &[Option<FenceStatus>], wanted: Verdict| -> Vec<&Proxy> {
            let all = proxies.iter().zip(verdicts);
            all.filter(|(_, one)| one.as_ref().is_some_and(|status| status.verdict() == wanted))
                .map(|(proxy, _)| proxy)
                .collect()
        };
        let running = loop {
            let verdicts = ask_all(&proxies, false).await;
            let waiting = having(&verdicts, Verdict::Waiting);
            let running = having(&verdicts, Verdict::Contested).pop();
            let is_decided = waiting.is_empty() && !verdicts.contains(&None);
            if running.is_some() || is_decided || Instant::now() >= deadline {
                break running.or_else(|| waiting.first().copied());
            }
            sleep(INTERVAL).await;
        };
        let taken = if is_dry_run || running.is_some() { Vec::new() } else { ask_all(&proxies, true).await };
        let fenced = if is_dry_run { proxies.iter().collect() } else { having(&taken, Verdict::Current) };
        let unresolved = proxies.iter().zip(&taken).flat_map(|(proxy, status)| {
            let hashes = status.iter().flat_map(|status| &status.unresolved_hashes);
            let (node, address) = &proxy.endpoint;
            hashes.filter_map(move |hash| {
                Some(((PaymentHash::try_from(&**hash).ok()?, *node), address.clone()))
            })
        });
        Fences {
            token,
            fenced: fenced.into_iter().map(|proxy| proxy.endpoint.clone()).collect(),
            unresolved: unresolved.collect(),
            used_by_running_cluster: running.map(|proxy| proxy.alias.clone()),
            has_later_generation: newest > own,
        }
    }
}
