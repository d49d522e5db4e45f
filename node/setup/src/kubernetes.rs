//! What a replica does when the Helm chart runs it: it learns the zones of the pods, records the bootstrap, and delays a
//! shutdown that would cost the quorum.
//!
//! Payments never depend on the Kubernetes API. A failed call is logged and repeated.

mod bootstrap_record;
mod client;
mod spare;

pub use bootstrap_record::BootstrapRecord;
pub use spare::await_spare;

use anyhow::Context as _;
use client::ApiClient;
use mux_raft::consensus::RaftStatus;
use muxd_common::task;
use muxd_replica::zones::Zones;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// The variable in which the chart passes the name of the StatefulSet, if the pod may call the Kubernetes API.
const STATEFULSET: &str = "MUXD_KUBERNETES_STATEFULSET";

/// The variable with which the chart requires the replicas to survive the loss of a zone.
const NEEDS_ZONES: &str = "MUXD_KUBERNETES_NEEDS_ZONES";

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the ordinal of the pod behind a member's Raft address, or `None` if that is not a pod of `statefulset`.
#[must_use]
pub fn ordinal_of(address: &str, statefulset: &str) -> Option<usize> {
    let (host, _port) = address.rsplit_once(':')?;
    let rest = host.strip_prefix(statefulset)?.strip_prefix('-')?;
    let ordinal = rest[..rest.find(|letter: char| !letter.is_ascii_digit())?].parse().ok()?;
    hosts_of(&format!("{statefulset}-{ordinal}"), statefulset)
        .iter()
        .any(|own| own == host)
        .then_some(ordinal)
}

/// Returns the host names that the chart gives a pod: its own Service, and the name that chart 0.1.0 used.
fn hosts_of(pod: &str, statefulset: &str) -> [String; 2] {
    [format!("{pod}-raft"), format!("{pod}.{statefulset}-replicas")]
}

/// Starts the calls to the Kubernetes API, if the chart has enabled them. Dropping the handle stops them.
pub fn spawn(
    zones: Zones,
    record: Option<BootstrapRecord>,
    raft: watch::Receiver<RaftStatus>,
) -> Option<AbortOnDropHandle<()>> {
    let statefulset = std::env::var(STATEFULSET).ok()?;
    let api =
        ApiClient::in_pod().inspect_err(|why| tracing::warn!("{STATEFULSET} is ignored: {why:#}")).ok()?;
    Some(AbortOnDropHandle::new(task::spawn(async move {
        let recording = async {
            if let Some(record) = record {
                record.keep(&api, &statefulset, raft).await;
            }
        };
        tokio::join!(follow_zones(&api, &statefulset, &zones), recording);
    })))
}

/// Lists the EndpointSlices of the headless Service. Unlike Nodes, a namespaced Role can read them.
async fn endpoint_slices(api: &ApiClient, statefulset: &str) -> anyhow::Result<Value> {
    // With resourceVersion=0, the API server answers from its cache.
    let query = format!(
        "endpointslices?resourceVersion=0&labelSelector=kubernetes.io/service-name%3D{statefulset}-replicas"
    );
    api.get("apis/discovery.k8s.io/v1", &query).await
}

/// Returns the number of ready pods of `statefulset`.
///
/// # Errors
/// If this pod cannot read the EndpointSlices of the headless Service.
pub async fn ready_pods(statefulset: &str) -> anyhow::Result<usize> {
    let slices = endpoint_slices(&ApiClient::in_pod()?, statefulset).await?;
    count_ready(&slices).with_context(|| format!("the Service {statefulset}-replicas does not exist"))
}

/// Returns `None` without a slice, because a Service has one even if it has no pods.
fn count_ready(slices: &Value) -> Option<usize> {
    let slices = slices["items"].as_array().filter(|slices| !slices.is_empty())?;
    let endpoints = slices.iter().filter_map(|slice| slice["endpoints"].as_array()).flatten();
    // The Service publishes every pod as `ready`, so only `serving` shows the pod's own condition.
    Some(endpoints.filter(|pod| pod["conditions"]["serving"] != false).count())
}

async fn follow_zones(api: &ApiClient, statefulset: &str, zones: &Zones) {
    let mut failures = FailureLog::default();
    loop {
        let slices = endpoint_slices(api, statefulset).await;
        if let Some(slices) = failures.check(slices, "cannot learn the replicas' zones") {
            zones.learn(zones_by_host(&slices, statefulset));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until the pods of a new cluster run in zones of which none has a majority, if the chart requires that.
///
/// The scheduler cannot ensure it: `minDomains` would also keep the survivors of a lost zone from restarting.
pub async fn await_zones(replicas: usize) {
    let statefulset =
        std::env::var(STATEFULSET).ok().filter(|_| replicas > 1 && std::env::var_os(NEEDS_ZONES).is_some());
    let (Some(statefulset), Ok(api)) = (statefulset, ApiClient::in_pod()) else { return };
    let (mut failures, mut reported) = (FailureLog::default(), BTreeMap::new());
    while let Some(slices) =
        failures.check(endpoint_slices(&api, &statefulset).await, "cannot check the zones")
    {
        let zones: BTreeMap<_, _> =
            zones_by_pod(&slices).map(|(pod, zone)| (pod.to_owned(), zone.to_owned())).collect();
        if survives_any_zone(&zones, replicas) {
            return;
        }
        if zones != reported {
            tracing::warn!(
                zones = %serde_json::json!(zones),
                "the new cluster waits until its {replicas} pods run in three zones, so that no zone holds a majority. To accept \
                 fewer zones, install the chart again with scheduling.zoneSpread=ScheduleAnyway"
            );
        }
        reported = zones;
        sleep(Duration::from_secs(1)).await;
    }
}

/// A pod without a zone may end up in any.
fn survives_any_zone(zones: &BTreeMap<String, String>, replicas: usize) -> bool {
    let outside = |zone| zones.values().filter(|other| *other != zone).count();
    !zones.is_empty() && zones.values().all(|zone| outside(zone) > replicas / 2)
}

fn zones_by_pod(slices: &Value) -> impl Iterator<Item = (&str, &str)> {
    let slices = slices["items"].as_array().into_iter().flatten();
    let endpoints = slices.filter_map(|slice| slice["endpoints"].as_array()).flatten();
    endpoints.filter_map(|pod| Some((pod["targetRef"]["name"].as_str()?, pod["zone"].as_str()?)))
}

fn zones_by_host(slices: &Value, statefulset: &str) -> Vec<(String, String)> {
    zones_by_pod(slices)
        .flat_map(|(pod, zone)| hosts_of(pod, statefulset).map(|host| (host, zone.to_owned())))
        .collect()
}

/// Logs a repeated failure only once.
#[derive(Default)]
struct FailureLog {
    last: Option<String>,
}

impl FailureLog {
    fn check<T>(&mut self, outcome: anyhow::Result<T>, what: &str) -> Option<T> {
        let error = outcome.as_ref().err().map(|error| format!("{error:#}"));
        if let Some(error) = error.as_ref().filter(|_| error != self.last) {
            tracing::warn!(
                error,
                "{what} through the Kubernetes API: check the chart values rbac.create, networkPolicy.kubernetesApiPorts and \
                 networkPolicy.kubernetesApiTo"
            );
        }
        self.last = error;
        outcome.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_new_cluster_starts_only_if_no_zone_can_hold_a_majority() {
        for (placed, replicas, expected) in [
            ("", 3, false),
            ("aaa", 3, false),
            ("aab", 3, false),
            ("ab", 3, false),
            ("abc", 3, true),
            ("abca", 5, false),
            ("abcab", 5, true),
        ] {
            let zones =
                placed.char_indices().map(|(pod, zone)| (pod.to_string(), zone.to_string())).collect();
            assert_eq!(survives_any_zone(&zones, replicas), expected, "{placed} of {replicas}");
        }
    }

    #[test]
    fn a_pod_ordinal_is_parsed_only_from_addresses_that_the_chart_generates() {
        assert_eq!(ordinal_of("mux-4-raft:7401", "mux"), Some(4));
        assert_eq!(ordinal_of("mux-0.mux-replicas:7401", "mux"), Some(0));
        for other in
            ["mux-b-0-raft:7401", "mux-1.example:7401", "mux-1-0-raft:7401", "mux-1:7401", "mux-", ""]
        {
            assert_eq!(ordinal_of(other, "mux"), None, "{other}");
        }
    }

    #[test]
    fn only_serving_pods_of_an_existing_service_count_as_ready() {
        let pods = [true, false].map(|serving| json!({"conditions": {"ready": true, "serving": serving}}));
        assert_eq!(count_ready(&json!({"items": [{"endpoints": pods}]})), Some(1));
        assert_eq!(count_ready(&json!({"items": [{"endpoints": null}]})), Some(0));
        assert_eq!(count_ready(&json!({"items": []})), None);
    }

    #[test]
    fn endpoints_without_a_zone_are_skipped() {
        let endpoints =
            json!([{"targetRef": {"name": "mux-1"}, "zone": "b"}, {"targetRef": {"name": "mux-2"}}]);
        let slices = json!({"items": [{"endpoints": null}, {"endpoints": endpoints}]});
        let expected = ["mux-1-raft", "mux-1.mux-replicas"].map(|host| (host.to_owned(), "b".to_owned()));
        assert_eq!(zones_by_host(&slices, "mux"), expected);
    }
}
