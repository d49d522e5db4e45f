//! The operator, who takes backups, restores one of them, and accepts the gaps.

use super::{Disaster, SharedReplicaConfig};
use crate::sim::coverage::Condition;
use crate::sim::host::HostClock;
use crate::sim::lnd::SimLndConnector;
use mux_raft::backup::{
    BackupFrames, BackupLabel, RecoveredBooks, RestoreError, RestorePlan, inspect, restore_to_storage,
};
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::recovery::{RecoveryCommand, RestoreGap};
use mux_raft::machine::{Command, State};
use mux_raft::types::ReplicaId;
use muxd::restore::JournalSources;
use rand::Rng as _;
use rand::seq::IndexedRandom as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[derive(Clone, Debug)]
pub(super) struct Backup {
    path: PathBuf,
    /// The gaps that had been reported for the cluster at that time.
    gaps: Vec<RestoreGap>,
    is_of_restored_cluster: bool,
    was_restored: bool,
}

impl Disaster {
    /// Saves the state of any running replica, which may lag behind.
    pub(super) fn take_backup(&mut self) -> Result<(), String> {
        let running = self.hosts.iter().filter_map(|host| Some((host.id(), host.replica()?)));
        let running: Vec<_> = running.filter(|(_, one)| one.read(State::event_sequence) > 0).collect();
        let Some((id, running)) = running.choose(&mut self.rng) else { return Ok(()) };
        let (cluster_id, now_ms) = (self.fronts.config.api.cluster_id, HostClock::wall_at(self.now));
        let frames =
            BackupFrames::of(running.replica.state(), cluster_id, BackupLabel::default(), *id, now_ms);
        let frames =
            frames.collect::<Result<Vec<_>, _>>().map_err(|error| format!("a backup failed: {error}"))?;
        let path = self.dir.join(format!("backup-{}", self.backups.len()));
        std::fs::write(&path, frames.concat()).map_err(|error| format!("cannot save a backup: {error}"))?;
        self.log(format_args!("backup {} is taken", self.backups.len()));
        let is_of_restored_cluster = running.read(State::generation) > 0;
        self.backups.push(Backup {
            path,
            gaps: self.gaps.clone(),
            is_of_restored_cluster,
            was_restored: false,
        });
        Ok(())
    }

    /// Returns the number of a random backup, often the newest or one that was restored before.
    pub(super) fn choose_backup(&mut self) -> usize {
        match (self.backups.iter().position(|one| one.was_restored), self.rng.random_range(0..3)) {
            (Some(same), 0) => same,
            (_, 1) => self.backups.len() - 1,
            _ => self.rng.random_range(0..self.backups.len()),
        }
    }

    /// Starts a new cluster from a backup.
    pub(super) fn restore(&mut self, number: usize) -> Result<(), String> {
        let backup = self.backups[number].clone();
        self.backups[number].was_restored = true;
        self.coverage.met_if(Condition::BackupRestoredTwice, backup.was_restored);
        self.coverage.met_if(Condition::RestoredClusterRestored, backup.is_of_restored_cluster);
        self.log(format_args!("backup {number} is restored"));
        Arc::make_mut(&mut self.fronts).config.api.cluster_id = self.rng.random();
        let first = 10 * ReplicaId::from(self.shop.history().restores + 1) + 1;
        let cluster =
            SharedReplicaConfig::new(&[first], &self.dir, &self.config, Arc::clone(&self.fronts), None);
        self.members = if self.rng.random_bool(0.3) { self.hosts.len() } else { 1 };
        for (host, id) in self.hosts[..self.members].iter_mut().zip(first..) {
            host.move_to(&cluster, id);
        }
        let void_open = self.rng.random_bool(0.3);
        let mut gaps = self.restore_disk(&backup.path, void_open)?;
        self.coverage.met_if(Condition::RestoredWithoutGap, gaps.is_empty() && !void_open);
        self.coverage.met_if(Condition::VoidedWithoutGap, gaps.is_empty() && void_open);
        if !gaps.is_empty() && !void_open {
            // The restore advises this when it reports a gap.
            gaps = self.restore_disk(&backup.path, true)?;
        }
        self.gaps = backup.gaps;
        self.add_gaps(gaps)?;
        self.shop.note_restore();
        (0..self.members).for_each(|at| self.start_replica(at));
        let joining = self.hosts[1..self.members].iter().map(|host| (host.id(), host.address()));
        self.clients.spawn(self.shop.clone().add_members(joining.collect()));
        Ok(())
    }

    /// Does what `muxd restore` does, on the first host's disk. Returns the gaps.
    fn restore_disk(&mut self, backup: &Path, void_open: bool) -> Result<Vec<RestoreGap>, String> {
        let failed = |error: RestoreError| format!("the restore failed: {error}");
        let state = inspect(backup).map_err(|error| failed(error.into()))?.state;
        let (fronts, now_ms) = (Arc::clone(&self.fronts), HostClock::wall_at(self.now));
        let net = Arc::new(SimLndConnector::new(self.port.clone(), Arc::clone(&fronts.macaroons)));
        let read = async move {
            let mut books = RecoveredBooks::new(&state, None)?;
            let sources =
                JournalSources { links: &fronts.config.links, net, keys: &fronts.keys, copies: &[] };
            sources.read(&state, &mut books, now_ms).await.map(|()| books)
        };
        let mut books = Some(self.call("the journals", read)?.map_err(failed)?);
        let host = &mut self.hosts[0];
        host.wipe();
        let plan = RestorePlan {
            backup: backup.to_owned(),
            data_dir: host.data_dir(),
            cluster_id: self.fronts.config.api.cluster_id,
            replica: host.id(),
            address: host.address(),
            void_open,
        };
        let (engine, archive, mut gaps) = (host.disk().engine(), host.disk().archive(), Vec::new());
        restore_to_storage(&plan, (&*engine, &*archive), &mut |state, archive, _| {
            let books = books.take().expect("a restore converts the state once");
            let now = (HostClock::wall_at(self.now), &mut self.rng);
            let report = books.apply((state, archive), now, void_open, &mut |_| Ok(()))?;
            self.log(format_args!("void_open: {void_open}, {report:?}"));
            self.coverage.met_times(Condition::PaymentRecovered, report.payments);
            self.coverage.met_if(Condition::AnnouncedAgain, !report.announced_again.is_empty());
            self.shop.history().announced_again.extend(report.announced_again);
            gaps = state.restore_gaps().to_vec();
            Ok(report.voided)
        })
        .map_err(failed)?;
        Ok(gaps)
    }

    /// Records the gaps that the cluster finds after its start.
    pub(super) fn note_gaps(&mut self) -> Result<(), String> {
        let gaps = self.leader().map(|leader| leader.read(|state| state.restore_gaps().to_vec()));
        self.add_gaps(gaps.unwrap_or_default())
    }

    fn add_gaps(&mut self, gaps: Vec<RestoreGap>) -> Result<(), String> {
        for gap in gaps {
            if !self.faults.explains(&gap) {
                return Err(format!("a gap was reported without a cause: {gap:?}"));
            }
            if !self.gaps.contains(&gap) {
                self.log(format_args!("{gap:?}"));
                self.shop.history().had_gaps = true;
                self.gaps.push(gap);
            }
        }
        Ok(())
    }

    /// Accepts the gaps once every subscriber has got its error.
    pub(super) fn accept_gaps(&self) {
        let Some(host) = self.hosts.iter().find(|host| host.leads()) else { return };
        let leader = host.replica().filter(|leader| leader.read(|state| !state.unaccepted_gaps().is_empty()));
        let history = self.shop.history();
        let mut refusals =
            history.subscriptions.values().map(|one| one.refusal.as_ref().map(|(restores, _)| *restores));
        if let Some(leader) = leader.filter(|_| refusals.all(|restores| restores == Some(history.restores))) {
            self.log(format_args!("the operator accepts the gaps"));
            self.coverage.met(Condition::GapAccepted);
            let (replica, command) =
                (Arc::clone(&leader.replica), Command::Recovery(RecoveryCommand::AcceptGaps));
            host.spawn(async move { drop(replica.propose(command, None).await) });
        }
    }
}
