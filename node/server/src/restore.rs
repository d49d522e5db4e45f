//! `muxd restore`: creates the data directories of a new cluster from the proxies' journals, and a backup or their base.
//!
//! * `recovery` has the steps. `logs` reads the copies of the Raft log, `takeover` fences the proxies, and `journals` and
//!   `generations` read the receipts. `time` checks the clock, and `credential_key` the rotations of that key.
//! * `payment_list` and `report` write what the operator reads.

mod credential_key;
mod generations;
mod journals;
mod logs;
mod payment_list;
mod recovery;
mod report;
mod takeover;
mod time;

pub use journals::{FileCheck, JournalCopy, JournalSources};
pub use recovery::{PaymentSink, Recovered, RecoveryOptions};

use crate::server::{NodeConfig, TestOverrides};
use anyhow::bail;
use mux_raft::archive::DiskArchives;
use mux_raft::backup::{RestoreError, RestorePlan, RestoredMember, VerifiedBackup, restore_members};
use mux_raft::clock::OffsetClock;
use mux_raft::store::SledEngine;
use muxd_front_node::{ClientIdentity, TlsNet};
use muxd_replica::NodeWiring;
use muxd_replica::config::Security;
use muxd_replica::credentials::Keyring;
use muxd_replica::joined::JoinedNet;
use muxd_replica::link::LinksConfig;
use muxd_setup::config::Config;
use payment_list::PaymentList;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Everything that `muxd restore` was given.
pub struct RestoreRequest<'a> {
    /// The configuration of each member of the new cluster, with its path. The first one's front nodes are read.
    pub replicas: &'a [(PathBuf, Config)],
    pub security: &'a Security,
    pub keyring: Arc<Keyring>,
    /// Where the seed is from, for messages.
    pub seed_source: &'a str,
    pub check_files: Option<FileCheck<'a>>,
    pub copies: &'a [Box<dyn JournalCopy>],
    pub options: RecoveryOptions,
    pub overrides: TestOverrides,
}

/// The result of a restore, for the operator.
pub struct RestoreReport {
    pub text: String,
    pub has_gaps: bool,
}

impl RestoreRequest<'_> {
    /// In a dry run, the caller supplies a temporary data directory, and removes it.
    pub fn run(&self, backup: &VerifiedBackup<'_>) -> anyhow::Result<RestoreReport> {
        let members = self.members()?;
        self.keyring.reload()?;
        self.check_label(backup)?;
        let (mut options, mut divergence) = (self.options, None);
        loop {
            match self.attempt(&members, backup, options, divergence.as_deref()) {
                // The archive has the entries of the failed replay, so the restore starts again.
                Err(error @ RestoreError::Diverged { verified, .. }) if verified < options.replay.index => {
                    (options.replay.index, divergence) = (verified, Some(error.to_string()));
                }
                ended => return ended.map_err(anyhow::Error::msg),
            }
        }
    }

    /// Saves the newest base that a proxy has in `dir`, and returns its file, which is a backup.
    pub fn save_base(&self, dir: &Path) -> Result<PathBuf, RestoreError> {
        let links = self.links();
        block_on(async || Box::pin(self.sources(&links).save_base(dir, self.options.replay.date_ms)).await)
    }

    fn links(&self) -> LinksConfig {
        NodeConfig::of(self.config(), self.keyring.seed_keys()).links
    }

    fn sources<'b>(&'b self, links: &'b LinksConfig) -> JournalSources<'b> {
        // A proxy with `lnd.client_ca` requires a replica's certificate.
        let raft = &self.config().raft;
        let net = TlsNet::with_identity(ClientIdentity::new(&raft.tls_cert, &raft.tls_key));
        JournalSources {
            links,
            security: self.security,
            net: Arc::new(JoinedNet { net, macaroons: None }),
            keys: self.keyring.seed_keys(),
            keyring: Some(Arc::clone(&self.keyring)),
            copies: self.copies,
            check_files: self.check_files,
        }
    }

    fn config(&self) -> &Config {
        &self.replicas[0].1
    }

    fn members(&self) -> anyhow::Result<Vec<RestoredMember>> {
        let member = |(path, config): &(PathBuf, Config)| {
            let (path, replica, initial) =
                (path.display(), config.cluster.replica_id, &config.cluster.initial_members);
            let address = match initial.get(&replica) {
                _ if self.options.is_dry_run => "",
                None => {
                    bail!(
                        "{path}: cluster.initial_members does not list replica {replica}: add it, because it will be the \
                         new cluster's first member"
                    );
                }
                // Any other initial members would start with empty directories and bootstrap a second cluster with this name.
                Some(_) if initial.len() > self.replicas.len() => {
                    bail!(
                        "{path}: cluster.initial_members must list only replica {replica}: the new cluster starts with one \
                         member, and the others are added later. To restore all of them, use --recovery-file"
                    );
                }
                Some(address) => address,
            };
            Ok(RestoredMember {
                replica,
                address: address.to_owned(),
                data_dir: config.raft.data_dir.clone(),
            })
        };
        self.replicas.iter().map(member).collect()
    }

    fn check_label(&self, backup: &VerifiedBackup<'_>) -> anyhow::Result<()> {
        let header = &backup.summary.header;
        let (backup, found, own) =
            (backup.path().display(), &header.label, self.keyring.seed_keys().node_pubkey().to_string());
        if header.at.index == 0 {
            bail!(
                "{backup} is empty: replica {} had no data when it was saved. Use a backup from another replica",
                header.replica
            );
        }
        if found.node_pubkey != own {
            bail!(
                "{backup} is a backup of virtual node {}, but the seed {} belongs to {own}: use the seed of the cluster \
                 that made the backup",
                found.node_pubkey,
                self.seed_source
            );
        }
        let network = self.config().cluster.network.name();
        if found.network != network {
            bail!("the backup is for network {}, but cluster.network is {network}", found.network);
        }
        Ok(())
    }

    fn attempt(
        &self,
        members: &[RestoredMember],
        backup: &VerifiedBackup<'_>,
        options: RecoveryOptions,
        divergence: Option<&str>,
    ) -> Result<RestoreReport, RestoreError> {
        let (cluster, keys, RestoredMember { replica, address, data_dir }) =
            (&self.config().cluster, &**self.keyring.seed_keys(), members[0].clone());
        let cluster_id =
            if options.is_dry_run { rand::random() } else { keys.cluster_id(&cluster.name, cluster.network) };
        let (plan, links) = (RestorePlan { data_dir, cluster_id, replica, address }, self.links());
        let clock = OffsetClock::new(NodeWiring::default().clock, self.overrides.wall_offset_ms);
        let sources = self.sources(&links);
        let failed = |error| RestoreError::Storage(format!("{}: {error}", plan.data_dir.display()));
        let mut found = None;
        let storage = (&SledEngine::opener() as _, &DiskArchives as _);
        let summary = restore_members(&plan, &members[1..], backup, storage, &mut |state, archive, dir| {
            let mut list = PaymentList::create(dir).map_err(failed)?;
            let recovered = block_on(async || {
                let (rng, add) =
                    (&mut rand::make_rng(), &mut |one: &_, calendar: &_| list.add(one, calendar));
                Box::pin(sources.recover((state, &**archive, Some(dir)), options, (&clock, rng), add)).await
            })?;
            let kept_in = (!options.is_dry_run).then_some(plan.data_dir.as_path());
            let (voided, payments) =
                (recovered.payments.voided, list.finish(&recovered.payments, kept_in).map_err(failed)?);
            found = Some((recovered, payments, state.clone()));
            Ok(voided)
        })?;
        let (recovered, payments, state) = found.expect("a restore that succeeds has converted the state");
        let report = report::Report {
            request: self,
            summary: &summary,
            recovered: &recovered,
            state: &state,
            definition: &sources.definition(&state),
            divergence,
        };
        Ok(RestoreReport { text: report.text(&payments), has_gaps: !state.restore.restore_gaps().is_empty() })
    }
}

/// Runs `work` on its own thread, because the caller may be inside a runtime. A worker answers the proxies' pings meanwhile.
fn block_on<T: Send>(work: impl AsyncFnOnce() -> Result<T, RestoreError> + Send) -> Result<T, RestoreError> {
    let run = || {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
        runtime.map_err(|error| RestoreError::Storage(error.to_string()))?.block_on(work())
    };
    std::thread::scope(|scope| scope.spawn(run).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
