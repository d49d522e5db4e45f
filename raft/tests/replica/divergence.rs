//! A replica whose state diverges from the others' stops.

use crate::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use crate::invoices::{add_until, cancel, hash};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::model::{Invoice, InvoiceState};
use mux_raft::machine::{State, level};
use mux_raft::members::MemberChange;
use mux_raft::types::{Msat, PaymentHash};
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// A log time that is never reached.
const NEVER_MS: u64 = 9_000_000_000_000;

const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Corrupts a state as faulty memory would, by replacing the bytes `from` with `to` in its encoding.
fn replace(state: &mut State, from: &[u8], to: &[u8]) {
    let mut bytes = state.encode_snapshot();
    let at = bytes.windows(from.len()).position(|window| window == from).unwrap();
    bytes.splice(at..at + from.len(), to.iter().copied());
    bytes.truncate(bytes.len() - 4);
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    *state = State::decode_snapshot(&bytes).unwrap();
}

/// Corrupts a replica's rolling hash. The replica must have applied an entry, because the first hash is all zeros.
fn damage(cluster: &Cluster, id: u64) {
    cluster.replica(id).cell().write(|state| {
        let hash = state.chain_hash();
        let mut damaged = hash;
        damaged[0] ^= 1;
        replace(state, &hash, &damaged);
    });
}

/// Changes an invoice on one replica without changing the rolling hash.
fn alter(cluster: &Cluster, id: u64, hash: PaymentHash, change: impl FnOnce(&mut Invoice)) {
    cluster.replica(id).cell().write(|state| {
        let sound = state.receiving.invoice(&hash).unwrap().clone();
        let mut other = sound.clone();
        change(&mut other);
        replace(state, &postcard::to_vec(&sound).unwrap(), &postcard::to_vec(&other).unwrap());
        assert!(*state.receiving.invoice(&hash).unwrap() == other && other != sound);
    });
}

/// The log output of the current thread, which includes all replicas if the test uses a single-threaded runtime.
#[derive(Clone, Default)]
struct LogCapture(Arc<Mutex<Vec<u8>>>);

impl LogCapture {
    fn listen(&self) -> tracing::subscriber::DefaultGuard {
        let lines = self.clone();
        let subscriber =
            tracing_subscriber::fmt().with_ansi(false).with_writer(move || lines.clone()).finish();
        tracing::subscriber::set_default(subscriber)
    }

    /// Returns the lines that contain `words`.
    fn with(&self, words: &str) -> Vec<String> {
        let lines = self.0.lock();
        let lines = String::from_utf8_lossy(&lines);
        lines.lines().filter(|line| line.contains(words)).map(ToOwned::to_owned).collect()
    }
}

impl io::Write for LogCapture {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().extend(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the leader's `mux_state_differs` metric for a peer.
fn differs(metrics: &PrometheusHandle, peer: u64) -> Option<f64> {
    let series = format!("mux_state_differs{{peer=\"{peer}\"}} ");
    metrics.render().lines().find_map(|line| line.strip_prefix(&series)?.parse().ok())
}

async fn stops(cluster: &Cluster, id: u64) -> String {
    tokio::time::timeout(WAIT_TIMEOUT, cluster.replica(id).stopped()).await.expect("the replica kept running")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_diverged_follower_stops_and_the_other_replicas_keep_committing() {
    let mut cluster = Cluster::start(3).await;
    let follower = cluster.follower().await;
    cluster.commit(follower).await;
    damage(&cluster, follower);
    let leader = cluster.working_leader().await;
    let reason = stops(&cluster, follower).await;
    assert!(reason.contains("that of the leader") && reason.contains("under a new id"), "{reason}");
    cluster.stop(follower).await;
    cluster.commit(leader).await;
    cluster.converged().await;
    // The replica's disk was not corrupted, so it agrees with the others after a restart.
    cluster.start_one(follower).await;
    cluster.commit(follower).await;
    cluster.converged().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_diverges_from_the_majority_stops_instead_of_the_followers() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.working_leader().await;
    damage(&cluster, leader);
    cluster.commit(leader).await;
    let reason = stops(&cluster, leader).await;
    assert!(reason.contains("that of a majority"), "{reason}");
    cluster.stop(leader).await;
    cluster.working_leader().await;
    cluster.converged().await;
    assert!(cluster.running.values().all(|replica| replica.status().borrow().fatal.is_none()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_diverged_follower_stops_even_if_that_loses_the_quorum() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let silent = (1..=3).find(|id| ![leader, follower].contains(id)).unwrap();
    cluster.commit(follower).await;
    cluster.stop(silent).await;
    damage(&cluster, follower);
    // Another entry may expose the difference first, and this proposal then finds no quorum.
    tokio::select! {
        _ = async { while cluster.propose(leader).await.is_err() { tokio::time::sleep(RETRY_PAUSE).await } } => {}
        _ = stops(&cluster, follower) => {}
    }
    stops(&cluster, follower).await;
    eventually("no quorum is left", || !cluster.status(leader).quorum).await;
}

const TOLD_TO_STOP: &str = "a replica's state has diverged from the leader's: ordering it to stop";
const STOPS: &str = "stopping the replica: it cannot continue safely";

/// The archive's hash, which is part of the state hash, covers every field of an invoice.
#[tokio::test]
async fn a_diverged_invoice_on_a_follower_is_detected_only_when_the_invoice_is_archived() {
    let (lines, recorder) = (LogCapture::default(), PrometheusBuilder::new().build_recorder());
    let (_log, metrics) = (lines.listen(), recorder.handle());
    let _metrics = metrics::set_default_local_recorder(&recorder);
    let mut cluster = Cluster::prepare(3);
    // Stay below the feature level that archives unpaid invoices, so that the test can alter one in memory.
    cluster.levels = (1..=3).map(|id| (id, level::SINCE.unpaid_archive - 1)).collect();
    cluster.start_all().await;
    let leader = cluster.leader().await;
    eventually("the level rises", || cluster.status(leader).feature_level == level::SINCE.unpaid_archive - 1)
        .await;
    add_until(&cluster, leader, 1, 100, NEVER_MS).await.unwrap();
    cluster.converged().await;
    let follower = cluster.follower().await;
    let third = (1..=3).find(|id| ![leader, follower].contains(id)).unwrap();
    alter(&cluster, follower, hash(1), |invoice| invoice.terms.amount_msat = Msat(1_001));

    // Unrelated entries produce the same replies and events, so the hashes still match.
    add_until(&cluster, leader, 2, 100, NEVER_MS).await.unwrap();
    cluster.commit(follower).await;
    cluster.converged().await;
    let amount_of = |id| {
        let found = cluster.replica(id).state().find_invoice(&hash(1)).unwrap().unwrap();
        found.invoice.terms.amount_msat
    };
    assert_eq!((amount_of(leader), amount_of(follower)), (Msat(1_000), Msat(1_001)));
    assert_eq!((lines.with(STOPS), lines.with(TOLD_TO_STOP)), (vec![], vec![]));

    cancel(&cluster, leader, 1).await.unwrap();
    let reason = stops(&cluster, follower).await;
    assert!(reason.contains("that of the leader") && reason.contains("under a new id"), "{reason}");
    let told = lines.with(TOLD_TO_STOP);
    assert!(!told.is_empty() && told.iter().all(|line| line.contains(&format!("replica={follower} "))));
    let stopped = lines.with(STOPS);
    assert_eq!(stopped.len(), 1, "{stopped:?}");
    assert!(stopped[0].contains(&reason), "{stopped:?}");
    assert_eq!((differs(&metrics, follower), differs(&metrics, third)), (Some(1.0), Some(0.0)));

    // The others keep running. The next leader has found no divergence, so the alarm clears.
    cluster.stop(follower).await;
    let leader = cluster.working_leader().await;
    cluster.converged().await;
    let transferred = async {
        while cluster.replica(leader).transfer_leader(None).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, transferred).await.unwrap();
    eventually("the former leader shows nothing", || differs(&metrics, follower) == Some(0.0)).await;

    // The diverged record is in the replica's archive and does not match the Raft log, so a restart does not help.
    let refused = cluster.try_start(follower).await.unwrap_err().to_string();
    assert!(
        refused.contains("record 0 differs from the one derived") && refused.contains("under a new id"),
        "{refused}"
    );
}

#[tokio::test]
async fn the_divergence_metric_clears_when_the_diverged_replica_is_removed() {
    let recorder = PrometheusBuilder::new().build_recorder();
    let metrics = recorder.handle();
    let _metrics = metrics::set_default_local_recorder(&recorder);
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    cluster.commit(follower).await;
    damage(&cluster, follower);
    cluster.commit(leader).await;
    stops(&cluster, follower).await;
    assert_eq!(differs(&metrics, follower), Some(1.0));
    cluster.stop(follower).await;
    let leader = cluster.leader().await;
    let remove = MemberChange::Remove { id: follower, force: false };
    cluster.replica(leader).change_members(remove).await.unwrap();
    eventually("no replica has diverged", || differs(&metrics, follower) == Some(0.0)).await;
}

/// At a level without an archive, the hash covers only replies and events.
#[tokio::test]
async fn a_diverged_invoice_on_the_leader_is_detected_from_its_reply_and_the_leader_stops() {
    let lines = LogCapture::default();
    let _log = lines.listen();
    let mut cluster = Cluster::prepare(3);
    cluster.levels = (1..=3).map(|id| (id, level::FIRST)).collect();
    cluster.start_all().await;
    let leader = cluster.leader().await;
    add_until(&cluster, leader, 1, 100, NEVER_MS).await.unwrap();
    cluster.converged().await;
    alter(&cluster, leader, hash(1), |invoice| invoice.state = InvoiceState::Expired);
    cluster.commit(leader).await;
    cluster.converged().await;

    // The leader replies that the invoice has expired, while the others cancel it.
    cancel(&cluster, leader, 1).await.unwrap();
    let reason = stops(&cluster, leader).await;
    assert!(reason.contains("that of a majority") && reason.contains("under a new id"), "{reason}");
    assert_eq!(lines.with(TOLD_TO_STOP), Vec::<String>::new(), "no other replica is blamed");
    let stopped = lines.with(STOPS);
    assert!(stopped.len() == 1 && stopped[0].contains(&reason), "{stopped:?}");
    cluster.stop(leader).await;
    cluster.working_leader().await;
    cluster.converged().await;
    for replica in cluster.running.values() {
        let found = replica.state().find_invoice(&hash(1)).unwrap().unwrap();
        assert_eq!(found.invoice.state, InvoiceState::Canceled);
    }
    cluster.start_one(leader).await;
    cluster.commit(leader).await;
    cluster.converged().await;
    assert_eq!(lines.with(STOPS).len(), 1);
}
