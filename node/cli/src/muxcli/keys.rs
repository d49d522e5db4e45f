//! `muxcli keys …`. Each command delivers the directory's credential key, and then tells the cluster how far to go.

use super::args::ConnectionArgs;
use super::backup::FinalBackup;
use super::certificates::{boxed, connect_all, switch_api};
use super::connect::Client;
use super::failure::{Failure, text};
use super::output::{self, render};
use super::recovery::save_recovery_file;
use crate::formats::Formats;
use clap::{Args, Subcommand};
use mux_proto::mux::v1::{CredentialKeyStatus, GetCredentialKeyRequest, SetCredentialKeyRequest};
use mux_raft::machine::cluster::credential_key::KeyPhase;
use muxd_lightning::keys::ClusterKeys;
use muxd_replica::credentials::KEY_FILE;
use muxd_setup::init::{
    KeyDirectory, deliver_credential_keys, require_replaced_keys, require_retired_raft_keys,
};
use serde_json::json as value;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tonic::{Code, Status};

/// Default timeout for a change, which asks every member and signs the definition's records again.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// `muxcli keys …`
#[derive(Debug, Subcommand)]
pub enum KeysCommand {
    /// Put a new random key in force. The old credentials stay valid until `muxcli keys finish`.
    ///
    /// Replace the TLS keys first, with `muxcli certificates renew`. During an overlap, this creates no further key.
    Rotate {
        /// The cluster directory.
        #[command(flatten)]
        directory: DirectoryArgs,
        /// Rotate although `muxcli certificates renew` has not replaced the TLS keys: they have not leaked, or your own CA
        /// has replaced them.
        #[arg(long)]
        keep_tls_keys: bool,
        /// Confirm that every client has the api.pem from `muxcli certificates renew --replace-keys`, so that the API first
        /// changes to its new key.
        #[arg(long, conflicts_with = "keep_tls_keys")]
        clients_updated: bool,
    },
    /// End the overlap: refuse the old credentials, close their streams, and list those that were still in use.
    Finish {
        /// The cluster directory.
        #[command(flatten)]
        directory: DirectoryArgs,
        /// Finish even if a member is down or lacks the key, or a proxy still accepts the old Raft keys. Such a member
        /// may serve reads to old credentials until it has caught up.
        #[arg(long)]
        force: bool,
        /// Then write a new recovery file for your offline copy, as `muxd recovery-file` does. It must not exist yet.
        #[arg(long, value_name = "FILE")]
        recovery_file: Option<PathBuf>,
        /// The first backup under the new key alone.
        #[command(flatten)]
        backup: FinalBackup,
    },
    /// Give the current key to every replica that lacks it.
    Deliver(DirectoryArgs),
}

/// The argument of all `muxcli keys` commands.
#[derive(Debug, Args)]
pub struct DirectoryArgs {
    /// Cluster directory created by `muxd init`. It must contain the seed.
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
}

pub(super) async fn run(
    command: &KeysCommand,
    target: &ConnectionArgs,
    as_json: bool,
    formats: &dyn Formats,
) -> Result<(), Failure> {
    let (DirectoryArgs { dir }, finishes, force) = match command {
        KeysCommand::Rotate { directory, .. } | KeysCommand::Deliver(directory) => (directory, false, false),
        KeysCommand::Finish { directory, force, .. } => (directory, true, *force),
    };
    let mut directory = KeyDirectory::open(dir).map_err(Failure::usage)?;
    if matches!(command, KeysCommand::Rotate { clients_updated: true, .. }) {
        Box::pin(switch_api(dir, target)).await?;
    }
    let replicas = connect_all(dir, ConnectionArgs { macaroon: None, ..target.clone() }).await?;
    let logged = logged_phase(&replicas, &directory, dir).await?;
    directory.follow(logged).map_err(Failure::refused)?;
    if let KeysCommand::Rotate { keep_tls_keys, .. } = command
        && !directory.phase().overlaps
    {
        if !keep_tls_keys {
            require_replaced_keys(&directory).map_err(|why| {
                Failure::Refused(format!(
                    "{why:#}. Nothing was changed. If no TLS key has leaked, or your own CA has replaced them, pass \
                     --keep-tls-keys"
                ))
            })?;
        }
        directory.add_key().map_err(Failure::refused)?;
    }
    let KeyPhase { number, fingerprint, overlaps } = directory.phase();
    let has_begun = number == logged.number;
    if number == 0 || (finishes && overlaps && !has_begun) {
        return Err(Failure::Refused("no rotation has begun: run `muxcli keys rotate`".into()));
    }

    // Until the rotation has begun, some replicas know only the previous key.
    let known = directory.previous_keys().filter(|_| !has_begun).unwrap_or_else(|| directory.keys());
    let mut problems = deliver(dir, with_keys(&replicas, &known)?).await;
    let warning =
        if finishes { check_raft_keys(dir, with_keys(&replicas, &known)?, force).await? } else { None };
    let (fingerprint, overlaps) = (fingerprint.to_vec().into(), overlaps && !finishes);
    let request = SetCredentialKeyRequest { number, fingerprint, overlaps, force };
    let status = match ask(&with_keys(&replicas, &directory.keys())?, Some(&request)).await {
        Ok(status) => status,
        Err(error) if error.code() == Code::Unauthenticated => {
            return Err(lacking(
                "no replica that was asked has the new key, so it is not in force",
                dir,
                &problems,
            ));
        }
        Err(error) if error.code() == Code::FailedPrecondition => {
            return Err(lacking(&text(&error), dir, &problems));
        }
        Err(error) => return Err(Failure::of_write(error)),
    };
    directory.save_macaroons().map_err(Failure::refused)?;
    if !status.overlaps && directory.phase().overlaps {
        directory.follow(phase_of(&status)).map_err(Failure::refused)?;
        // This takes the previous key off the replicas' disks. The Raft log has already retired it.
        problems.extend(deliver(dir, with_keys(&replicas, &directory.keys())?).await);
    }
    let mut steps = Vec::from_iter(warning);
    let saved = Box::pin(save_copies(command, &directory, &replicas, formats, &mut steps)).await;
    output::print(&format_status(&status, dir, steps, as_json))?;
    saved?;
    match status.replicas.iter().filter(|replica| !replica.error.is_empty()).count() {
        0 => Ok(()),
        count => {
            let why = format!(
                "the key is in force, but {count} of {} replicas have not confirmed it",
                status.replicas.len()
            );
            Err(lacking(&why, dir, &problems))
        }
    }
}

/// Writes the files that a restore needs from now on, and adds what is left to do with them to `steps`.
async fn save_copies(
    command: &KeysCommand,
    directory: &KeyDirectory,
    replicas: &[Client],
    formats: &dyn Formats,
    steps: &mut Vec<String>,
) -> Result<(), Failure> {
    let reminders = directory.update_recovery_file();
    let KeysCommand::Finish { directory: DirectoryArgs { dir }, recovery_file, backup, .. } = command else {
        steps.extend(reminders);
        return Ok(());
    };
    let mut client = with_keys(replicas, &directory.keys())?.swap_remove(0);
    match recovery_file {
        Some(file) => steps.push(save_recovery_file(&mut client, dir, file).await?),
        None => steps.extend(reminders),
    }
    steps.push(backup.save(&client, formats).await?);
    Ok(())
}

/// Refuses to finish while replaced Raft keys are still accepted. Returns a warning for the operator.
async fn check_raft_keys(dir: &Path, replicas: Vec<Client>, force: bool) -> Result<Option<String>, Failure> {
    match Box::pin(require_retired_raft_keys(dir, &boxed(replicas))).await {
        Ok(warning) => Ok(warning),
        Err(why) if force => Ok(Some(format!("WARNING: {why:#}."))),
        Err(why) => Err(Failure::Refused(format!("{why:#}. Then repeat the command, or pass --force"))),
    }
}

fn with_keys(replicas: &[Client], keys: &ClusterKeys) -> Result<Vec<Client>, Failure> {
    replicas.iter().map(|replica| replica.with_keys(keys)).collect()
}

/// Asks the cluster which key is in force. The directory's newest one may not have reached it.
async fn logged_phase(
    replicas: &[Client],
    directory: &KeyDirectory,
    dir: &Path,
) -> Result<KeyPhase, Failure> {
    let mut response = ask(&with_keys(replicas, &directory.keys())?, None).await;
    if let Some(previous) = directory.previous_keys().filter(|_| response.is_err()) {
        response = ask(&with_keys(replicas, &previous)?, None).await;
    }
    response.as_ref().map(phase_of).map_err(|error| match error.code() {
        Code::Unauthenticated => Failure::Refused(format!(
            "the cluster refuses the keys in {}: that directory needs the cluster's seed and its current {KEY_FILE}",
            dir.display()
        )),
        Code::Unavailable => Failure::Unavailable(format!(
            "{} (if no replica has the credential key, copy {} next to the seed file of one)",
            text(error),
            dir.join(KEY_FILE).display()
        )),
        _ => Failure::of_read(error.clone()),
    })
}

fn phase_of(status: &CredentialKeyStatus) -> KeyPhase {
    let fingerprint = <[u8; 16]>::try_from(&status.fingerprint[..]).unwrap_or_default();
    KeyPhase { number: status.number, fingerprint, overlaps: status.overlaps }
}

/// Reads or changes the phase at the first replica that has the caller's key and a quorum.
async fn ask(
    replicas: &[Client],
    change: Option<&SetCredentialKeyRequest>,
) -> Result<CredentialKeyStatus, Status> {
    let mut failure: Option<Status> = None;
    for replica in replicas {
        let mut api = replica.credential_key();
        let response = match change {
            Some(change) => {
                api.set_credential_key(
                    replica.request_within(change.clone(), replica.timeout_or(CHANGE_TIMEOUT)),
                )
                .await
            }
            None => api.get_credential_key(replica.request(GetCredentialKeyRequest {})).await,
        };
        match response {
            Ok(response) => return Ok(response.into_inner()),
            Err(error) if matches!(error.code(), Code::Unauthenticated | Code::Unavailable) => {
                failure.get_or_insert(error);
            }
            Err(error) => return Err(error),
        }
    }
    Err(failure.unwrap_or_else(|| Status::unavailable("no replica is reachable")))
}

/// Returns why replicas did not get the key. They may have it from their own files, which the cluster checks.
async fn deliver(dir: &Path, replicas: Vec<Client>) -> Vec<String> {
    deliver_credential_keys(dir, &boxed(replicas)).await.unwrap_or_else(|why| vec![format!("{why:#}")])
}

fn lacking(why: &str, dir: &Path, problems: &[String]) -> Failure {
    let causes: Vec<String> = problems.iter().map(|problem| format!("\n  {problem}")).collect();
    Failure::Refused(format!(
        "{why}{}\nCorrect the cause, or copy {} next to each replica's seed file, or into the Secret. Then repeat the \
         command",
        causes.concat(),
        dir.join(KEY_FILE).display()
    ))
}

fn format_status(status: &CredentialKeyStatus, dir: &Path, mut steps: Vec<String>, as_json: bool) -> String {
    let previous = if status.overlaps { "are still valid" } else { "are refused" };
    let mut page =
        format!("Credential key {} is in force. The previous key's credentials {previous}.\n", status.number);
    let mut replicas = Vec::new();
    for replica in &status.replicas {
        let (id, error, used) = (replica.replica_id, &replica.error, &replica.old_credentials);
        replicas
            .push(value!({ "id": id, "has_key": error.is_empty(), "error": error, "old_credentials": used }));
        page += &match (error.as_str(), used.as_slice()) {
            ("", []) => format!("Replica {id} has the key, and has seen no old credential.\n"),
            ("", used) => {
                format!("Replica {id} has the key. Old credentials that it accepted: {}.\n", used.join(", "))
            }
            (error, _) => format!("Replica {id} FAILED: {error}\n"),
        };
    }
    steps.push(
        "On Kubernetes, replace the Secret now with the output of `muxd kubernetes-secret`.".to_owned(),
    );
    if status.overlaps {
        let dir = dir.display();
        steps.push(format!(
            "Give every client a new macaroon. Those in {dir} are new, and `muxcli app rotate NAME --keep-old`, `muxcli \
             budget bake`, `muxcli bakemacaroon` and `muxd bake-budget-admin` issue the others. Give each webhook receiver \
             the output of `muxcli webhook secret ID`. Then run: muxcli keys finish --dir {dir} --recovery-file FILE \
             --backup FILE"
        ));
    }
    for step in &steps {
        page += &format!("\n{step}\n");
    }
    let result = value!({ "number": status.number, "overlaps": status.overlaps, "replicas": replicas, "next_steps": steps });
    render(as_json, &result, &page)
}
