//! The subcommands `muxd restore` and `muxd recovery-file`.

use super::journal_copy::JournalDirectory;
use super::{TestOverrides, print, raft_address, usage_error, warn};
use crate::backup_encryption::BackupFile;
use crate::formats::Formats;
use crate::muxcli::confirm_recovery_file;
use crate::recovery_file::{WorkDirectory, load_all, write_recovery_file};
use anyhow::{Context as _, bail};
use clap::Args;
use mux_raft::backup::{ReplayLimit, VerifiedBackup};
use mux_raft::machine::State;
use muxd_common::input::address::Address;
use muxd_front_node::join::JoinFile;
use muxd_lightning::keys::ClusterKeys;
use muxd_server::restore::{FileCheck, JournalCopy, RecoveryOptions, RestoreReport, RestoreRequest};
use muxd_setup::init::{RecoveryFile, RestoredChanges};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, PoisonError};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Exit code of a restore that has gaps. Also that of a dry run with an outdated file.
const EXIT_GAPS: u8 = 3;

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(super) struct RestoreArgs {
    /// The recovery file from `muxd init` or `muxd recovery-file`. The restore then creates the files of all replicas.
    #[arg(long, value_name = "FILE", conflicts_with = "overrides")]
    recovery_file: Option<PathBuf>,
    /// Directory for the new cluster's files. It must be empty or not exist yet.
    #[arg(long, value_name = "DIR", requires = "recovery_file")]
    dir: Option<PathBuf>,
    /// A newer join file than the one in the recovery file, or that of a node that was added since. Can be repeated.
    #[arg(long, value_name = "FILE", requires = "recovery_file")]
    join: Vec<PathBuf>,
    /// A replica's new Raft address, once per replica. Default: the addresses in the recovery file.
    #[arg(long, value_name = "HOST:PORT", requires = "recovery_file", value_parser = raft_address)]
    raft_address: Vec<Address>,
    /// Report what a restore would recover, and change nothing. It is safe while the cluster runs, and needs the space of
    /// one replica in TMPDIR.
    #[arg(long)]
    dry_run: bool,
    /// Replay the Raft log only until this time, such as 2026-03-31T12:00:00Z. Later received payments are still recovered.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    replay_until: Option<u64>,
    /// Do not replay the Raft log on BACKUP. Received payments are still recovered.
    #[arg(long, conflicts_with = "replay_until", requires = "backup")]
    no_replay: bool,
    /// Refuse new payments of all earlier invoices even if there is no gap, and cancel the open ones.
    #[arg(long)]
    void_open: bool,
    /// Read a front node's journal from a directory, because the node or its proxy is down. Repeat the flag for more
    /// nodes.
    #[arg(long, value_name = "ALIAS=DIR")]
    journal: Vec<JournalDirectory>,
    /// The age identity file that decrypts an encrypted backup.
    #[arg(long, env = "MUXD_BACKUP_IDENTITY", value_name = "FILE", hide_env_values = true)]
    identity: Option<PathBuf>,
    /// Instead of --recovery-file: the configuration of the new cluster's only replica, or of any replica for --dry-run.
    #[arg(long, env = "MUXD_CONFIG", value_name = "FILE", required_unless_present = "recovery_file")]
    config: Option<PathBuf>,
    /// Override a key of --config. Can be repeated.
    #[arg(long = "set", value_name = "SECTION.KEY=VALUE")]
    overrides: Vec<String>,
    /// With --config: confirm that the restore creates a new cluster with a new name.
    #[arg(long, required_unless_present_any = ["recovery_file", "dry_run"])]
    new_cluster: bool,
    /// With --config: fail if the old cluster is still running, as a restore from a recovery file does.
    #[arg(long)]
    unless_running: bool,
    #[arg(long, hide = true)]
    print_config: bool,
    /// Backup file created by `muxcli backup save`. Default: the newest one that a proxy keeps, which needs its space in TMPDIR.
    #[arg(value_name = "BACKUP")]
    backup: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(super) struct RecoveryFileArgs {
    /// Cluster directory created by `muxd init` or `muxd restore`.
    #[arg(long, value_name = "DIR", required_unless_present = "config")]
    dir: Option<PathBuf>,
    /// A replica's current configuration, to use instead of those in DIR. Can be repeated. An initial member that is not
    /// named is restored with a copy of the first.
    #[arg(long, value_name = "FILE")]
    config: Vec<PathBuf>,
    /// The file to create.
    #[arg(long, value_name = "FILE")]
    save_to: PathBuf,
}

fn parse_time(text: &str) -> anyhow::Result<u64> {
    let time = OffsetDateTime::parse(text.trim(), &Rfc3339).ok();
    time.and_then(|time| u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok())
        .context("expected a time with its offset from UTC, such as 2026-03-31T12:00:00Z")
}

pub(super) fn save_recovery_file(args: &RecoveryFileArgs) -> anyhow::Result<()> {
    let (file, replicas) = write_recovery_file(args.dir.as_deref(), &args.config, &args.save_to)?;
    match confirm_recovery_file(args.dir.as_deref(), args.config.first().map(PathBuf::as_path), &file) {
        Ok(true) => {}
        Ok(false) => {
            warn("the cluster has newer keys than this file: use the directory in which they were replaced")
        }
        Err(failure) => {
            warn(format_args!("the cluster could not confirm that this file has its current keys: {failure}"))
        }
    }
    print(&format!(
        "The recovery file of {replicas} replicas is in {}. Store it offline: it has the seed, the TLS keys and the macaroons.\n",
        args.save_to.display()
    ))
}

pub(super) fn run(args: &RestoreArgs, overrides: TestOverrides, formats: &dyn Formats) -> ExitCode {
    let printed =
        restore(args, overrides, formats).and_then(|report| print(&report.text).map(|()| report.has_gaps));
    match printed {
        Ok(true) => ExitCode::from(EXIT_GAPS),
        Ok(false) => ExitCode::SUCCESS,
        Err(why) => usage_error(&format!("{why:#}")),
    }
}

fn restore(
    args: &RestoreArgs,
    overrides: TestOverrides,
    formats: &dyn Formats,
) -> anyhow::Result<RestoreReport> {
    let work = || work_directory(args);
    let mut first_work = Some(work()?);
    let file = args.recovery_file.as_ref().map(|path| RecoveryFile::read(path).map(|file| (file, path)));
    let file = file.transpose().map_err(anyhow::Error::msg)?;
    let joins: Vec<_> = args.join.iter().map(|path| JoinFile::read(path)).collect::<Result<_, _>>()?;
    let copies: Vec<Box<dyn JournalCopy>> =
        args.journal.iter().map(|copy| Box::new(copy.clone()) as _).collect();
    let restorer = Restorer { args, overrides, copies };
    let given = Vec::from_iter(args.config.clone());
    let (seed, seed_source) = if let Some((file, path)) = &file {
        (file.seed().map_err(anyhow::Error::msg)?, format!("in {}", path.display()))
    } else {
        let (replicas, security) = load_all(&given, &args.overrides)?;
        (replicas[0].1.seed(&security).map_err(anyhow::Error::msg)?, replicas[0].1.seed_source(&security))
    };
    let keys = Arc::new(ClusterKeys::derive(&seed));
    let (seed, key) = ((&keys, seed_source.as_str()), keys.journal().for_backups());

    let (path, _temporary) = match &args.backup {
        Some(path) => (path.clone(), None),
        None => {
            let temporary = WorkDirectory::temporary()?;
            let changes = RestoredChanges { joins: joins.clone(), ..Default::default() };
            let configs = match &file {
                Some((file, _)) => {
                    file.unpack(&temporary.path, &changes).map_err(anyhow::Error::msg)?.configs
                }
                None => given.clone(),
            };
            let save =
                |request: &RestoreRequest<'_>| request.save_base(&temporary.path).map_err(anyhow::Error::msg);
            (restorer.with_request(&configs, seed, None, None, save)?, Some(temporary))
        }
    };
    let source = BackupFile { path: &path, identity: args.identity.as_deref(), formats };
    let backup = VerifiedBackup::new(&source, Some(&key)).map_err(anyhow::Error::msg)?;
    let restore_into =
        |configs: &[PathBuf], mut work: Option<WorkDirectory>, check_files: Option<FileCheck<'_>>| {
            let report = restorer
                .with_request(configs, seed, work.as_ref(), check_files, |request| request.run(&backup))?;
            work.iter_mut().for_each(|work| work.is_kept = !args.dry_run);
            Ok(report)
        };
    let Some((file, _)) = file else { return restore_into(&given, first_work.flatten(), None) };
    let compare = |state: &State| file.compare_with(state).map_err(anyhow::Error::msg);
    let known = Mutex::new(compare(&backup.summary.state)?);
    let latest = || known.lock().unwrap_or_else(PoisonError::into_inner);
    // The replay can show that the members or the keys have changed since the backup. The restore then starts once more.
    loop {
        let is_first = first_work.is_some();
        let work = first_work.take().map_or_else(work, Ok)?.context("a recovery file needs a directory")?;
        let last_known = latest().0.clone();
        let changes =
            RestoredChanges { joins: joins.clone(), raft_addresses: args.raft_address.clone(), last_known };
        let unpacked = file.unpack(&work.path, &changes).map_err(anyhow::Error::msg)?;
        let check_files = |state: &State| {
            compare(state).into_iter().for_each(|found| *latest() = found);
            latest().0 == changes.last_known
        };
        let result = restore_into(&unpacked.configs, Some(work), Some(&check_files));
        let (last_known, outdated) = latest().clone();
        if result.is_ok() || last_known == changes.last_known || !is_first {
            unpacked.warnings.iter().for_each(warn);
            let mut report = result?;
            let warnings: String = outdated.iter().map(|why| format!("WARNING: {why}.\n\n")).collect();
            report.text.insert_str(0, &warnings);
            report.has_gaps |= args.dry_run && !outdated.is_empty();
            return Ok(report);
        }
    }
}

fn work_directory(args: &RestoreArgs) -> anyhow::Result<Option<WorkDirectory>> {
    match (&args.dir, &args.recovery_file) {
        _ if args.dry_run => WorkDirectory::temporary().map(Some),
        (Some(dir), _) => WorkDirectory::at(dir).map(Some),
        (None, Some(_)) => {
            bail!("pass --dir with an empty directory for the new cluster's files, or --dry-run")
        }
        (None, None) => Ok(None),
    }
}

struct Restorer<'a> {
    args: &'a RestoreArgs,
    overrides: TestOverrides,
    copies: Vec<Box<dyn JournalCopy>>,
}

impl Restorer<'_> {
    /// Calls `run` with the request for the replicas of `configs`. The seed's keys come with a description of its source.
    fn with_request<T>(
        &self,
        configs: &[PathBuf],
        (keys, seed_source): (&Arc<ClusterKeys>, &str),
        work: Option<&WorkDirectory>,
        check_files: Option<FileCheck<'_>>,
        run: impl FnOnce(&RestoreRequest<'_>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let args = self.args;
        let (mut replicas, security) = load_all(configs, &args.overrides)?;
        // Delivered keys and renewed certificates are in the replica's own data directory.
        let keyring = replicas[0].1.keyring(Arc::clone(keys));
        if args.dry_run {
            replicas.truncate(1);
            replicas[0].1 = replicas[0].1.clone().with_renewed_certificates();
            work.iter().for_each(|work| replicas[0].1.raft.data_dir = work.path.join("dry-run"));
        }
        let replay = ReplayLimit {
            index: if args.no_replay { 0 } else { u64::MAX },
            date_ms: args.replay_until.unwrap_or(u64::MAX),
        };
        run(&RestoreRequest {
            replicas: &replicas,
            security: &security,
            keyring,
            seed_source,
            check_files,
            copies: &self.copies,
            options: RecoveryOptions {
                void_open: args.void_open,
                replay,
                is_dry_run: args.dry_run,
                refuses_running_cluster: (args.unless_running || args.recovery_file.is_some())
                    && !args.dry_run,
            },
            overrides: self.overrides,
        })
    }
}
