//! Watches the data directory's volume, and keeps the cluster's reserve of disk space.
//!
//! Every replica measures its volume, and keeps its Raft log within a part of it. The leader records the headroom of a
//! quorum in the Raft log: see [`crate::machine::books::disk_space`].
//!
//! * `volume`: the pure rules, from the measured sizes to the headroom. `forecast`: the time until the disk is full.
//! * `ballast`: the file that is deleted when the disk is full.

pub(super) mod ballast;
mod forecast;
mod volume;

use super::core::{LocalReplica, ReplicaCore};
use super::peer_status::{self, PeerStatus};
use crate::blocking::BlockingWork;
use crate::machine::books::disk_space::{DiskSpaceCommand, DiskStage, Headroom};
use crate::machine::{Command, State};
use crate::snapshot::SnapshotDirectory;
use forecast::Forecast;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;
use volume::{Volume, VolumeUse};

/// The interval between measurements, which also check that the replica's files exist.
const INTERVAL: Duration = Duration::from_secs(2);
/// The interval while the headroom is below [`TIGHT_BYTES`], which applications can use up within seconds.
const TIGHT_INTERVAL: Duration = Duration::from_millis(200);
const TIGHT_BYTES: u64 = 256 << 20;
/// With plenty of space, the ballast file is not urgent, and does not compete with the replica's start.
const BALLAST_AFTER: Duration = Duration::from_secs(30);
/// The minimum interval between the snapshots that release pruned records.
const RELEASE_INTERVAL: Duration = Duration::from_secs(2);

/// How long the leader relies on a voter's last report, so that one late response does not let a small disk decide.
const REPORT_KEPT: Duration = Duration::from_secs(10);
/// How long a new leader waits for the first report of every voter.
const FIRST_REPORT_MAX: Duration = Duration::from_secs(2);
/// The headroom of a volume that cannot be measured. It keeps no reserve, and an alarm says so.
const UNMEASURED: Headroom = Headroom { bytes: u64::MAX, reserve_bytes: 0 };

/// What the tasks of this module share with the rest of the replica.
#[derive(Debug, Default)]
pub(crate) struct DiskMonitor {
    headroom: Mutex<Option<Headroom>>,
    /// See [`Replica::fit_to_volume`](super::Replica::fit_to_volume).
    pub(super) fits_to_volume: AtomicBool,
}

impl DiskMonitor {
    /// Returns this replica's latest measurement.
    pub(super) fn headroom(&self) -> Option<Headroom> {
        *self.headroom.lock()
    }
}

fn interval(headroom: Option<Headroom>) -> Duration {
    if headroom.is_some_and(|headroom| headroom.bytes < TIGHT_BYTES) { TIGHT_INTERVAL } else { INTERVAL }
}

/// Measures this replica's volume for as long as it runs.
#[allow(clippy::cast_precision_loss, reason = "gauges are floats")]
pub(super) async fn watch_volume(core: Arc<ReplicaCore>, snapshots: SnapshotDirectory) {
    let (local, started) = (&core.local, Instant::now());
    let (mut forecast, mut has_failed) = (Forecast::default(), false);
    let (mut released, mut release_at) = (0, started);
    let mut stage = DiskStage::Normal;
    loop {
        let (here, snapshots) = (Arc::clone(local), snapshots.clone());
        let (fits, is_settled) =
            (core.disk.fits_to_volume.load(Ordering::Relaxed), started.elapsed() >= BALLAST_AFTER);
        let work = move || {
            here.latch.check_files();
            let used = measure(&here, &snapshots)?;
            let is_due = fits && (is_settled || used.headroom().bytes < TIGHT_BYTES);
            if is_due && used.has_space_for_ballast() && here.latch.reason().is_none() {
                ballast::create(&here.data_dir, used.volume.ballast_bytes());
            }
            Ok(used)
        };
        let measured = local.peers.blocking().run(BlockingWork::Snapshot, work).await;
        let measured = measured.map_err(io::Error::other).flatten();
        let headroom = measured.as_ref().map_or(UNMEASURED, VolumeUse::headroom);
        *core.disk.headroom.lock() = Some(headroom);
        metrics::gauge!("mux_disk_reserve_bytes").set(headroom.reserve_bytes as f64);
        match &measured {
            Ok(used) => {
                export(used, forecast.seconds_until_full(started.elapsed(), used.usable_bytes()));
                if fits {
                    limit_log(local, used).await;
                }
            }
            Err(error) if !has_failed && local.latch.reason().is_none() => {
                tracing::error!(%error, "cannot measure the free disk space, so this replica cannot keep a reserve");
            }
            Err(_) => {}
        }
        has_failed = measured.is_err();
        let (current, first_kept) =
            local.cell.read(|state| (state.books.disk_stage(), state.books.archive_tip().first));
        metrics::gauge!("mux_disk_stage").set(f64::from(current as u8));
        if std::mem::replace(&mut stage, current) != current {
            log_stage(current);
        }
        // The archive deletes pruned records only after a snapshot, and an idle cluster takes one in about an hour.
        let is_short = headroom.stage_after(current) != DiskStage::Normal;
        let has_space = measured.as_ref().is_ok_and(VolumeUse::has_space_for_snapshot);
        if is_short && has_space && first_kept > released && Instant::now() >= release_at {
            (released, release_at) = (first_kept, Instant::now() + RELEASE_INTERVAL);
            // A trigger fails only after Raft has stopped, which another task reports.
            let _ = local.raft.trigger().snapshot().await;
        }
        local.beat.next(interval(Some(headroom))).await;
    }
}

/// Measures the volume, after halving the ballast file if it is full. Blocks.
fn measure(local: &LocalReplica, snapshots: &SnapshotDirectory) -> io::Result<VolumeUse> {
    let dir = &local.data_dir;
    ballast::release_half_if_full(dir, Volume::of(dir)?);
    Ok(VolumeUse {
        archive: local.cell.archive().space(),
        volume: Volume::of(dir)?,
        ballast_bytes: ballast::bytes(dir),
        snapshot_bytes: snapshots.latest_bytes(),
        owed_bytes: local.cell.read(|state| state.books.disk_owed_bytes()),
    })
}

/// Snapshots and purges the Raft log earlier than configured, if it has outgrown its part of the volume.
async fn limit_log(local: &LocalReplica, used: &VolumeUse) {
    let bytes_max = used.volume.log_bytes_max();
    let Some(upto) = local.log.last_beyond(bytes_max).and_then(|_| local.log.last_beyond(bytes_max / 2))
    else {
        return;
    };
    // A trigger fails only after Raft has stopped, which another task reports.
    if used.has_space_for_snapshot()
        && local.with_metrics(|metrics| metrics.snapshot.is_none_or(|last| last.index < upto))
    {
        let _ = local.raft.trigger().snapshot().await;
    }
    let _ = local.raft.trigger().purge_log(upto).await;
}

#[allow(clippy::cast_precision_loss, reason = "gauges are floats")]
fn export(used: &VolumeUse, full_in_seconds: f64) {
    metrics::gauge!("mux_disk_headroom_bytes").set(used.headroom().bytes as f64);
    metrics::gauge!("mux_disk_full_in_seconds").set(full_in_seconds);
}

fn log_stage(stage: DiskStage) {
    match stage {
        DiskStage::Normal => tracing::info!("the cluster has enough disk space again"),
        DiskStage::Shares => tracing::warn!("disk space is low: each application is limited to its share"),
        DiskStage::NoRecords => tracing::error!(
            "disk space is very low: the cluster refuses stored invoices, offers and outgoing payments; expand the \
             volumes or shorten the retention"
        ),
        DiskStage::NoPayments => tracing::error!(
            "disk space is nearly used up: the cluster refuses all new payments; expand the volumes or shorten the \
             retention"
        ),
    }
}

/// On the leader, records the headroom of a quorum whenever it has changed enough.
pub(super) async fn record_headroom(core: Arc<ReplicaCore>) {
    let (local, mut of_quorum) = (&core.local, None);
    let (mut reports, mut leads_since) = (BTreeMap::<_, (Instant, Headroom)>::new(), Instant::now());
    loop {
        let own = core.disk.headroom();
        local.beat.next(interval(own).min(interval(of_quorum))).await;
        if local.leader() != Some(local.id) || !local.cell.read(State::takes_new_work) {
            (of_quorum, leads_since) = (None, Instant::now());
            continue;
        }
        let others: BTreeMap<_, _> = local.other_voters().into_iter().collect();
        let statuses = peer_status::ask(local, others.iter()).await;
        let reported = statuses.iter().map(|(id, status)| (*id, reported_by(status)));
        let all = reported.chain([(local.id, core.disk.headroom())]);
        reports.extend(all.filter_map(|(id, headroom)| Some((id, (Instant::now(), headroom?)))));
        reports.retain(|_, (at, _)| at.elapsed() < REPORT_KEPT);
        if leads_since.elapsed() < FIRST_REPORT_MAX && !others.keys().all(|id| reports.contains_key(id)) {
            continue;
        }
        let all = reports.iter().map(|(id, (_, headroom))| (*id, *headroom)).collect();
        let voters =
            local.with_metrics(|metrics| metrics.membership_config.membership().get_joint_config().clone());
        of_quorum = volume::of_quorum(&voters, &all);
        if let Some(headroom) = of_quorum
            && local.cell.read(|state| state.books.is_disk_measurement_due(headroom))
        {
            let command = Command::DiskSpace(DiskSpaceCommand::Measured(headroom));
            let deadline = Instant::now() + local.timing.propose;
            let attempt = core.proposer.propose_here(&command, None, deadline).await;
            tracing::trace!(?attempt, ?headroom, "recording the disk space of a quorum");
        }
    }
}

fn reported_by(status: &PeerStatus) -> Option<Headroom> {
    Some(Headroom { bytes: status.disk_headroom_bytes?, reserve_bytes: status.disk_reserve_bytes })
}
