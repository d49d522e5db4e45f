//! The operator, who takes backups, restores one of them, and accepts the gaps.

use super::{Disaster, FrontNodeConfig, SharedReplicaConfig};
use crate::sim::coverage::Condition;
use crate::sim::host::HostClock;
use crate::sim::lnd::SimLndConnector;
use crate::sim::sending::KeyedPayouts;
use mux_raft::archive::{Archive, MemoryArchive};
use mux_raft::backup::{
    BackupFrames, BackupLabel, ReplayLimit, RestoreError, RestorePlan, VerifiedBackup, inspect,
    restore_members,
};
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::restore::{RecoveryCommand, RestoreGap};
use mux_raft::machine::{Command, State};
use mux_raft::types::{BackupKey, ReplicaId};
use muxd_server::restore::{JournalSources, Recovered, RecoveryOptions};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[derive(Clone, Debug)]
pub(super) struct Backup {
    path: PathBuf,
    is_of_restored_cluster: bool,
    /// Whether the entries that the proxies have copied may not follow its state.
    is_after_rollback: bool,
    was_restored: bool,
}

fn sources(fronts: &FrontNodeConfig, net: Arc<SimLndConnector>) -> JournalSources<'_> {
    let FrontNodeConfig { config, security, keys, .. } = fronts;
    JournalSources {
        check_files: None,
        links: &config.links,
        security,
        net,
        keys,
        keyring: None,
        copies: &[],
    }
}

impl Disaster {
    /// Saves the state of any running replica, which may lag behind.
    pub(super) fn take_backup(&mut self) -> Result<(), String> {
        let running = self.hosts.iter().filter_map(|host| Some((host.id(), host.replica()?)));
        let running: Vec<_> =
            running.filter(|(_, one)| one.read(|state| state.receiving.event_sequence()) > 0).collect();
        let Some((id, running)) = running.choose(&mut self.rng) else { return Ok(()) };
        let (cluster_id, now_ms) = (self.fronts.config.api.cluster_id, HostClock::wall_at(self.now));
        let frames =
            BackupFrames::of(running.replica.state(), cluster_id, BackupLabel::default(), *id, now_ms)
                .sealed(&self.backup_key());
        let frames =
            frames.collect::<Result<Vec<_>, _>>().map_err(|error| format!("a backup failed: {error}"))?;
        let path = self.dir.join(format!("backup-{}", self.backups.len()));
        std::fs::write(&path, frames.concat()).map_err(|error| format!("cannot save a backup: {error}"))?;
        self.log(format_args!("backup {} is taken", self.backups.len()));
        let is_of_restored_cluster = running.read(|state| state.restore.generation()) > 0;
        let is_after_rollback = self.rollback.is_some();
        self.backups.push(Backup { path, is_of_restored_cluster, is_after_rollback, was_restored: false });
        Ok(())
    }

    fn backup_key(&self) -> BackupKey {
        self.fronts.keys.journal().for_backups()
    }

    /// Adds the newest base of the proxies to the backups. Fails if they lack one although the lost cluster was healthy.
    fn take_base(&mut self, is_after_rollback: bool) -> Result<(), String> {
        let (fronts, net, dir) = (
            Arc::clone(&self.fronts),
            self.connector(),
            self.dir.join(format!("bases-{}", self.backups.len())),
        );
        std::fs::create_dir(&dir).map_err(|error| error.to_string())?;
        let save = async move { sources(&fronts, net).save_base(&dir, u64::MAX).await };
        let path = match self.call("the base", Box::pin(save))? {
            Ok(path) => path,
            Err(_) if self.old.copied.is_none() => return Ok(()),
            Err(error) => return Err(format!("the proxies of a healthy cluster have no base: {error}")),
        };
        let state = inspect(&path, Some(&self.backup_key())).map_err(|error| error.to_string())?.state;
        self.coverage.met(Condition::BaseRestored);
        self.backups.push(Backup {
            path,
            is_of_restored_cluster: state.restore.generation() > 0,
            is_after_rollback,
            was_restored: false,
        });
        Ok(())
    }

    /// Returns the number of a random backup, often the newest, the proxies' base or one that was restored before.
    pub(super) fn choose_backup(&mut self) -> Result<usize, String> {
        if self.rng.random_ratio(1, 4) {
            self.take_base(Self::rolls_back(self.config.seed))?;
            return Ok(self.backups.len() - 1);
        }
        Ok(match (self.backups.iter().position(|one| one.was_restored), self.rng.random_range(0..3)) {
            (Some(same), 0) => same,
            (_, 1) => self.backups.len() - 1,
            _ => self.rng.random_range(0..self.backups.len()),
        })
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
        let cluster = SharedReplicaConfig::new(
            &[first],
            &self.dir,
            &self.config,
            Arc::clone(&self.fronts),
            self.sending.clone(),
        );
        self.members = if self.rng.random_bool(0.3) { self.hosts.len() } else { 1 };
        for (host, id) in self.hosts[..self.members].iter_mut().zip(first..) {
            host.move_to(&cluster, id);
        }
        let loses_payments = Self::loses_journal(self.config.seed) || Self::delays_journal(self.config.seed);
        let (void_open, now_ms) =
            (self.rng.random_bool(0.3) && !loses_payments, HostClock::wall_at(self.now));
        let replay = match self.rng.random_range(0..if loses_payments { 3 } else { 10 }) {
            0..3 => ReplayLimit { index: 0, ..ReplayLimit::NONE },
            3 => ReplayLimit { date_ms: now_ms - self.rng.random_range(0..20_000), ..ReplayLimit::NONE },
            _ => ReplayLimit::NONE,
        };
        let mut options =
            RecoveryOptions { void_open, replay, is_dry_run: false, refuses_running_cluster: true };
        let (recovered, gaps) = loop {
            match self.restore_disk(&backup.path, options) {
                // As `muxd restore` does. Without a rollback, a replay that diverges is a bug.
                Err(RestoreError::Diverged { verified, .. })
                    if backup.is_after_rollback && verified < options.replay.index =>
                {
                    self.log(format_args!("the restore starts again, and replays up to entry {verified}"));
                    options.replay.index = verified;
                    // The recorded state at this index is from the history before the rollback.
                    self.old.states.retain(|(_, index), _| *index != verified);
                    self.hosts[0].move_to(&cluster, first);
                }
                ended => break ended.map_err(|error| format!("the restore failed: {error}"))?,
            }
        };
        let replay = options.replay;
        if let Some(own) = &self.own {
            self.faults.may_lack_internal |= replay != ReplayLimit::NONE || self.old.copied.is_none();
            own.note_restore(&gaps);
        }
        self.keyed.iter().for_each(KeyedPayouts::note_restore);
        self.check_replay(&recovered, replay == ReplayLimit::NONE)?;
        self.expect_old_majority(&recovered);
        self.coverage.met_if(Condition::RestoredWithoutGap, gaps.is_empty() && !void_open);
        self.coverage.met_if(Condition::VoidedWithoutGap, gaps.is_empty() && void_open);
        self.gaps.clear();
        self.add_gaps(gaps)?;
        self.shop.note_restore();
        (0..self.members).for_each(|at| self.start_replica(at));
        let joining = self.hosts[1..self.members].iter().map(|host| (host.id(), host.address()));
        self.clients.spawn(self.shop.clone().add_members(joining.collect()));
        Ok(())
    }

    /// Tries to restore the first backup while the cluster runs.
    pub(super) fn restore_by_mistake(&mut self) -> Result<(), String> {
        let mut state = inspect(&self.backups[0].path, Some(&self.backup_key()))
            .map_err(|error| error.to_string())?
            .state;
        let replay = ReplayLimit { index: 0, ..ReplayLimit::NONE };
        let options =
            RecoveryOptions { void_open: false, replay, is_dry_run: false, refuses_running_cluster: true };
        // The only front node may have no proxy.
        if !self.has_fences() {
            return Ok(());
        }
        match self.recover_state(&mut state, Arc::new(MemoryArchive::default()), options) {
            Err(RestoreError::Refused(why)) if why.contains("still running") => {
                self.coverage.met(Condition::MistakenRestoreRefused);
                Ok(())
            }
            other => Err(format!("fence: a restore of a running cluster was not refused: {other:?}")),
        }
    }

    /// Does what `muxd restore` does, on the first host's disk. Also returns the gaps.
    fn restore_disk(
        &mut self,
        backup: &Path,
        options: RecoveryOptions,
    ) -> Result<(Recovered, Vec<RestoreGap>), RestoreError> {
        let host = &self.hosts[0];
        let plan = RestorePlan {
            data_dir: host.data_dir(),
            cluster_id: self.fronts.config.api.cluster_id,
            replica: host.id(),
            address: host.address(),
        };
        let (engine, archive, mut found) = (host.disk().engine(), host.disk().archive(), None);
        let (backup, key) = (backup.to_owned(), self.backup_key());
        let verified = VerifiedBackup::new(&backup, Some(&key))?;
        restore_members(&plan, &[], &verified, (&*engine, &*archive), &mut |state, archive, _| {
            let recovered = self.recover_state(state, Arc::clone(archive), options)?;
            let report = &recovered.payments;
            self.log(format_args!("{options:?}, {recovered:?}"));
            self.coverage.met_times(Condition::PaymentRecovered, report.payments);
            self.coverage.met_if(Condition::AnnouncedAgain, !report.announced_again.is_empty());
            self.shop.history().announced_again.extend(report.announced_again.iter().copied());
            Ok(found.insert((recovered, state.restore.restore_gaps().to_vec())).0.payments.voided)
        })?;
        Ok(found.expect("a restore that succeeds has converted the state"))
    }

    fn connector(&self) -> Arc<SimLndConnector> {
        Arc::new(SimLndConnector::new(self.port.clone(), Arc::clone(&self.fronts.macaroons)))
    }

    /// Runs the steps that call the proxies on the clients' host.
    fn recover_state(
        &mut self,
        state: &mut State,
        archive: Arc<dyn Archive>,
        options: RecoveryOptions,
    ) -> Result<Recovered, RestoreError> {
        let (fronts, mut own, mut rng) =
            (Arc::clone(&self.fronts), state.clone(), StdRng::from_rng(&mut self.rng));
        let net = self.connector();
        let clock = self.clients.clock().expect("the clients' host never crashes").clone();
        let recover = async move {
            let recovered = sources(&fronts, net)
                .recover((&mut own, &*archive, None), options, (&clock, &mut rng), &mut |_, _| Ok(()))
                .await;
            (own, recovered)
        };
        let (own, recovered) = self.call("the restore", Box::pin(recover)).map_err(RestoreError::Storage)?;
        *state = own;
        recovered
    }

    /// Records the gaps that the cluster finds after its start.
    pub(super) fn note_gaps(&mut self) -> Result<(), String> {
        let gaps = self.leader().map(|leader| leader.read(|state| state.restore.restore_gaps().to_vec()));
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

    /// Accepts the gaps once every subscriber has got its error. One that had passed the restore before a gap was found, and
    /// has resumed since, gets none.
    pub(super) fn accept_gaps(&self) {
        let Some(host) = self.hosts.iter().find(|host| host.leads()) else { return };
        let leader =
            host.replica().filter(|leader| leader.read(|state| !state.restore.unaccepted_gaps().is_empty()));
        let history = self.shop.history();
        let generation = leader.map_or(0, |leader| leader.read(|state| state.restore.generation()));
        let awaits_no_error = history.subscriptions.values().all(|one| {
            one.resumed_after > generation
                || one.refusal.as_ref().is_some_and(|(restores, _)| *restores == history.restores)
        });
        if let Some(leader) = leader.filter(|_| awaits_no_error) {
            self.log(format_args!("the operator accepts the gaps"));
            self.coverage.met(Condition::GapAccepted);
            let (replica, command) =
                (Arc::clone(&leader.replica), Command::Recovery(RecoveryCommand::AcceptGaps));
            host.spawn(async move { drop(replica.propose(command, None).await) });
        }
    }
}
