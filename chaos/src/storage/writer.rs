//! The child process that runs a replica and writes to it until a fault occurs.

use super::ledger::{AckLine, hash_of, text_of};
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::command::CancelScope;
use mux_raft::machine::{Command, Reply};
use mux_raft::replica::{
    BootstrapPolicy, Replica, ReplicaConfig, ReplicaDependencies, SnapshotConfig, StartError, Timing,
    TlsPaths,
};
use mux_raft::testing::MemoryNetwork;
use mux_raft::types::Msat;
use rustix::process::{Resource, Rlimit, Signal, getrlimit, setrlimit};
use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

const PROPOSERS: usize = 12;

/// Invoice lifetime, in milliseconds. It is long enough that nothing expires during a run.
const EXPIRES_IN_MS: u64 = 365 * 24 * 3_600_000;

/// Timeout for a single replica to become leader.
pub(super) const LEADS: Duration = Duration::from_secs(20);

/// A configuration with very frequent snapshots, because most of the risky code paths involve snapshots.
pub(super) const SNAPSHOTS: SnapshotConfig =
    SnapshotConfig { logs_since_last: 150, keep_logs: 100, purge_batch: 30 };

/// A configuration without snapshots, so that no log space is reused and the log file keeps growing.
const NO_SNAPSHOTS: SnapshotConfig =
    SnapshotConfig { logs_since_last: 10_000_000, keep_logs: 10_000_000, purge_batch: 30 };

pub(super) fn log_of(dir: &Path) -> PathBuf {
    dir.join("data/log/db")
}

/// Starts a single-replica cluster with all its files under `dir`.
pub(super) async fn start(dir: &Path, snapshot: SnapshotConfig) -> Result<Arc<Replica>, StartError> {
    let none = Path::new("");
    let config = ReplicaConfig {
        cluster_id: [0x57; 32],
        id: 1,
        data_dir: dir.join("data"),
        listen: ([127, 0, 0, 1], 0).into(),
        initial_members: BTreeMap::from([(1, "nowhere:1".to_owned())]),
        founding: BootstrapPolicy::default(),
        comes_back: false,
        tls: TlsPaths {
            ca: none.into(),
            cert: none.into(),
            key: none.into(),
            domain: TlsPaths::DEFAULT_DOMAIN.into(),
        },
        timing: Timing::default(),
        snapshot,
        wall_offset_ms: 0,
    };
    let net = Some(MemoryNetwork::default().net_of(config.id));
    Replica::start_with(config, ReplicaDependencies { net, ..ReplicaDependencies::default() }).await
}

/// Waits until the replica is leader, and returns the term.
pub(super) async fn wait_for_leadership(replica: &Replica) -> Option<u64> {
    let mut status = replica.status();
    let leads = status.wait_for(|status| status.leads);
    Some(tokio::time::timeout(LEADS, leads).await.ok()?.ok()?.term)
}

/// Blocks the thread that reaches `point` for the `nth` time. It does not panic, because the replica would react to a
/// panic.
fn stop_at(point: String, nth: u64) {
    let met = AtomicU64::new(0);
    mux_raft::fault::on_threads_without(Some(Arc::new(move |name| {
        if name == point && met.fetch_add(1, Ordering::SeqCst) + 1 == nth {
            print_line(format_args!("point {name}"));
            loop {
                std::thread::park();
            }
        }
    })));
}

fn print_line(what: std::fmt::Arguments<'_>) {
    let mut out = std::io::stdout().lock();
    // A write error means that the parent has exited, and this child will follow soon.
    let _ = writeln!(out, "{what}").and_then(|()| out.flush());
}

/// Limits all files to the log's current size plus `more` bytes. A write across the limit is short, and the next one
/// fails with EFBIG.
fn limit(dir: &Path, more: u64) -> std::io::Result<u64> {
    // Handle SIGXFSZ, which would otherwise kill the process. The handler stays installed after the drop.
    let ignored = SignalKind::from_raw(Signal::XFSZ.as_raw());
    drop(signal(ignored)?);
    let limit = std::fs::metadata(log_of(dir))?.len() + more;
    setrlimit(Resource::Fsize, Rlimit { current: Some(limit), ..getrlimit(Resource::Fsize) })?;
    Ok(limit)
}

pub(super) fn main(dir: &Path, first: u64, point: Option<(String, u64)>, short: Option<u64>) -> ExitCode {
    if let Some((point, nth)) = point {
        stop_at(point, nth);
    }
    let Ok(runtime) = tokio::runtime::Builder::new_multi_thread().worker_threads(4).enable_all().build()
    else {
        return ExitCode::FAILURE;
    };
    runtime.block_on(async {
        let replica = match start(dir, if short.is_some() { NO_SNAPSHOTS } else { SNAPSHOTS }).await {
            Ok(replica) => replica,
            Err(error) => {
                print_line(format_args!("refused {error}"));
                return ExitCode::FAILURE;
            }
        };
        let write = async {
            let Some(term) = wait_for_leadership(&replica).await else { return };
            print_line(format_args!("{}", AckLine::Leads { term }));
            // Wait until the first leader has set the log time. Before that, new invoices would expire immediately.
            let mut applied = replica.cell().watch();
            while replica.state().read(|state| state.time_ms()) == 0 {
                if applied.changed().await.is_err() {
                    return;
                }
            }
            if let Some(more) = short {
                match limit(dir, more) {
                    Ok(limit) => print_line(format_args!("limit {limit}")),
                    Err(error) => return print_line(format_args!("refused {error}")),
                }
            }
            let next = AtomicU64::new(first);
            let proposers = (0..PROPOSERS).map(|_| propose(&replica, &next));
            futures::future::join_all(proposers).await;
        };
        tokio::select! {
            () = write => print_line(format_args!("stopped without a reason")),
            reason = replica.stopped() => print_line(format_args!("stopped {reason}")),
        }
        ExitCode::FAILURE
    })
}

/// Adds invoices and cancels every second one, which moves it to the archive, until a proposal fails.
async fn propose(replica: &Replica, next: &AtomicU64) {
    loop {
        let number = next.fetch_add(1, Ordering::SeqCst);
        let expires_at_ms = replica.state().read(|state| state.time_ms()) + EXPIRES_IN_MS;
        let expires_at_ms = expires_at_ms / 1_000 * 1_000;
        let mut invoice = crate::invoice::stored(hash_of(number), [9; 32], Msat(1_000), expires_at_ms);
        invoice.payment_request = text_of(number);
        let added = replica.propose(Command::AddInvoice(Box::new(invoice)), None).await;
        match added.map(|committed| committed.reply) {
            Ok(Reply::InvoiceAdded { .. }) => print_line(format_args!("{}", AckLine::Added(number))),
            Ok(other) => return print_line(format_args!("stopped {other:?} for invoice {number}")),
            Err(_) => return std::future::pending().await,
        }
        if number.is_multiple_of(2) {
            let cancel = Command::CancelInvoice { hash: hash_of(number), scope: CancelScope::Invoice };
            match replica.propose(cancel, None).await.map(|committed| committed.reply) {
                Ok(Reply::Done) => print_line(format_args!("{}", AckLine::Canceled(number))),
                Ok(other) => return print_line(format_args!("stopped {other:?} for the cancel of {number}")),
                Err(_) => return std::future::pending().await,
            }
        }
    }
}
