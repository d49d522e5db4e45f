//! `muxd restore`: creates the data directories of a new cluster from a backup and the proxies' journals.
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
use mux_raft::backup::{
    BackupHeader, RestoreError, RestorePlan, RestoredMember, VerifiedBackup, restore_members,
};
use mux_raft::clock::OffsetClock;
use mux_raft::store::SledEngine;
use muxd_front_node::{ClientIdentity, TlsNet};
use muxd_replica::NodeWiring;
use muxd_replica::config::{Config, Security};
use muxd_replica::credentials::Keyring;
use muxd_replica::joined::JoinedNet;
use payment_list::PaymentList;
use std::path::PathBuf;
use std::sync::Arc;

/// Everything that `muxd restore` was given.
pub struct RestoreRequest<'a> {
    /// The configuration of each member of the new cluster, with its path. The first one's front nodes are read.
    pub replicas: &'a [(PathBuf, Config)],
    pub security: &'a Security,
    pub keyring: Arc<Keyring>,
    /// Where the seed is from, for messages.
    pub seed_source: &'a str,
    pub backup: &'a VerifiedBackup<'a>,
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
    pub fn run(&self) -> anyhow::Result<RestoreReport> {
        let members = self.members()?;
        self.keyring.reload()?;
        self.check_label(&self.backup.summary.header)?;
        let (mut options, mut divergence) = (self.options, None);
        loop {
            match self.attempt(&members, options, divergence.as_deref()) {
                // The archive has the entries of the failed replay, so the restore starts again.
                Err(error @ RestoreError::Diverged { verified, .. }) if verified < options.replay.index => {
                    (options.replay.index, divergence) = (verified, Some(error.to_string()));
                }
                ended => return ended.map_err(anyhow::Error::msg),
            }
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

    fn check_label(&self, header: &BackupHeader) -> anyhow::Result<()> {
        let (backup, found, own) =
            (self.backup.path().display(), &header.label, self.keyring.seed_keys().node_pubkey().to_string());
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
        options: RecoveryOptions,
        divergence: Option<&str>,
    ) -> Result<RestoreReport, RestoreError> {
        let (cluster, keys, RestoredMember { replica, address, data_dir }) =
            (&self.config().cluster, &**self.keyring.seed_keys(), members[0].clone());
        let cluster_id =
            if options.is_dry_run { rand::random() } else { keys.cluster_id(&cluster.name, cluster.network) };
        let plan = RestorePlan {
            backup: self.backup.path().to_owned(),
            data_dir,
            cluster_id,
            replica,
            address,
            void_open: options.void_open,
        };
        let (links, raft) = (NodeConfig::of(self.config(), keys).links, &self.config().raft);
        // A proxy with `lnd.client_ca` requires a replica's certificate.
        let net = TlsNet::with_identity(ClientIdentity::new(&raft.tls_cert, &raft.tls_key));
        let clock = OffsetClock::new(NodeWiring::default().clock, self.overrides.wall_offset_ms);
        let sources = JournalSources {
            links: &links,
            security: self.security,
            net: Arc::new(JoinedNet { net, macaroons: None }),
            keys,
            keyring: Some(Arc::clone(&self.keyring)),
            copies: self.copies,
            check_files: self.check_files,
        };
        let failed = |error| RestoreError::Storage(format!("{}: {error}", plan.data_dir.display()));
        let mut found = None;
        let storage = (&SledEngine::opener() as _, &DiskArchives as _);
        let summary =
            restore_members((&plan, &members[1..]), self.backup, storage, &mut |state, archive, dir| {
                let mut list = PaymentList::create(dir).map_err(failed)?;
                // On its own thread, because the caller may be inside a runtime. The worker answers the proxies' pings.
                let recover = || {
                    let runtime =
                        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
                    let (rng, add) =
                        (&mut rand::make_rng(), &mut |one: &_, calendar: &_| list.add(one, calendar));
                    runtime.map_err(failed)?.block_on(Box::pin(sources.recover(
                        (state, &**archive, Some(dir)),
                        options,
                        (&clock, rng),
                        add,
                    )))
                };
                let recovered = std::thread::scope(|scope| scope.spawn(recover).join())
                    .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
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
        Ok(RestoreReport { text: report.text(&payments), has_gaps: !state.restore_gaps().is_empty() })
    }
}
