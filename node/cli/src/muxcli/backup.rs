//! `muxcli backup …` and `muxcli restore …`.

mod receipt;
mod verifier;

use super::args::{BackupCommand, ConnectionArgs};
use super::connect::Client;
use super::failure::Failure;
use super::gaps;
use super::one_replica;
use super::output::{json, pairs, render};
use crate::backup_encryption::{BackupFile, is_encrypted};
use crate::formats::{Formats, Recipients};
use mux_proto::mux::v1::{
    AcceptRestorationRequest, ConfirmBackupRequest, GetStatusRequest, SaveBackupRequest,
};
use mux_raft::backup::{self, BackupError, BackupOutline, BackupSource};
use mux_raft::machine::model::InvoiceState;
use muxd_api::handlers::UNCONFIRMED_BACKUP;
use muxd_common::time::format_ms;
use receipt::Receipt;
use serde_json::{Value, json as value};
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use tonic::metadata::MetadataValue;
use verifier::StreamVerifier;

pub(super) async fn run(
    command: &BackupCommand,
    target: &ConnectionArgs,
    as_json: bool,
    formats: &dyn Formats,
) -> Result<String, Failure> {
    match command {
        BackupCommand::Save { file, without_quorum, recipients, receipt } => {
            let recipients = (!recipients.is_empty()).then(|| formats.recipients(recipients));
            let recipients = recipients.transpose().map_err(Failure::usage)?;
            if receipt.as_ref() == Some(file) {
                return Err(Failure::Usage(
                    "--receipt would overwrite the backup: choose another file name".into(),
                ));
            }
            let client = Client::connect(target).await?;
            if *without_quorum {
                one_replica::confirm(&client, target).await?;
            }
            let mut request = client.stream(SaveBackupRequest { without_quorum: *without_quorum });
            if receipt.is_some() {
                request.metadata_mut().insert(UNCONFIRMED_BACKUP, MetadataValue::from_static("true"));
            }
            let summary = save(&client, request, file, recipients.as_deref()).await?;
            match receipt {
                Some(receipt) => Receipt::of(file, confirmation(&summary))?.write(receipt)?,
                // The backup is saved, so a failure to report it does not fail the command.
                None => drop(confirm(&client, confirmation(&summary)).await),
            }
            show(&summary, file, as_json)
        }
        BackupCommand::Inspect { file, identity, receipt: None } => {
            show(&inspect(file, identity.as_deref(), formats)?, file, as_json)
        }
        BackupCommand::Inspect { file, identity, receipt: Some(receipt) } => {
            let Receipt { sha256, bytes, mut backup } = Receipt::check(receipt, file)?;
            let text = if is_encrypted(file) && identity.is_none() {
                let text = pairs([("Size", format!("{bytes} bytes, encrypted, matches the receipt"))]);
                render(as_json, &value!({ "bytes": bytes, "sha256": sha256 }), &text)
            } else {
                let summary = inspect(file, identity.as_deref(), formats)?;
                backup = confirmation(&summary);
                show(&summary, file, as_json)?
            };
            confirm(&Client::connect(target).await?, backup).await?;
            Ok(text)
        }
    }
}

/// The options of a command that ends a procedure after which earlier backups are outdated.
#[derive(Debug, clap::Args)]
pub struct FinalBackup {
    /// Then save a backup, as `muxcli backup save` does. The file must not exist yet.
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,
    /// Encrypt that backup to this age public key (age1…). Can be repeated.
    #[arg(long = "recipient", env = "MUXCLI_BACKUP_RECIPIENTS", value_delimiter = ',', value_name = "KEY")]
    recipients: Vec<String>,
}

impl FinalBackup {
    /// Saves the backup if it was asked for, and returns what is left for the operator to do.
    pub(super) async fn save(&self, client: &Client, formats: &dyn Formats) -> Result<String, Failure> {
        let Some(file) = &self.backup else {
            return Ok("Take a backup, because earlier ones are outdated.".into());
        };
        let recipients = (!self.recipients.is_empty()).then(|| formats.recipients(&self.recipients));
        let recipients = recipients.transpose().map_err(Failure::usage)?;
        let request = client.stream(SaveBackupRequest { without_quorum: false });
        let summary = save(client, request, file, recipients.as_deref()).await?;
        drop(confirm(client, confirmation(&summary)).await);
        Ok(format!("A verified backup is in {}. Store it away from the replicas.", file.display()))
    }
}

fn confirmation(BackupOutline { header, .. }: &BackupOutline) -> ConfirmBackupRequest {
    ConfirmBackupRequest { log_time_ms: header.log_time_ms, cluster_id: header.cluster_id.to_vec().into() }
}

/// Reports a stored backup to the replica, for its metrics and the proxies' journals.
async fn confirm(client: &Client, backup: ConfirmBackupRequest) -> Result<(), Failure> {
    client.cluster().confirm_backup(client.request(backup)).await.map(drop).map_err(Failure::of_read)
}

/// Saves the backup under another name, and renames it once it is verified.
async fn save(
    client: &Client,
    request: tonic::Request<SaveBackupRequest>,
    file: &Path,
    recipients: Option<&dyn Recipients>,
) -> Result<BackupOutline, Failure> {
    if file.exists() {
        return Err(Failure::Refused(format!("{} already exists: choose another file name", file.display())));
    }
    let unfinished = unfinished_path(file);
    let summary = write(client, request, &unfinished, recipients).await.inspect_err(|_| {
        let _ = std::fs::remove_file(&unfinished);
    })?;
    std::fs::rename(&unfinished, file).map_err(|error| local(file, &error))?;
    let parent =
        file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or_else(|| Path::new("."));
    File::open(parent).and_then(|parent| parent.sync_all()).map_err(|error| local(parent, &error))?;
    Ok(summary)
}

/// Writes the backup to `path`, syncs it and verifies it.
async fn write(
    client: &Client,
    request: tonic::Request<SaveBackupRequest>,
    path: &Path,
    recipients: Option<&dyn Recipients>,
) -> Result<BackupOutline, Failure> {
    let failed = |error| local(path, &error);
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(path).map_err(failed)?;
    let Some(recipients) = recipients else {
        download(client, request, |data| file.write_all(data).map_err(failed)).await?;
        file.sync_all().map_err(failed)?;
        return verify(&path.to_owned());
    };
    // The file cannot be read back without a private key, so verify the backup before it is encrypted.
    let mut verifier = StreamVerifier::start(path).map_err(failed)?;
    let mut encrypted = recipients.encrypt(file).map_err(failed)?;
    download(client, request, |data| {
        verifier.write_all(data).and_then(|()| encrypted.write_all(data)).map_err(failed)
    })
    .await?;
    encrypted.finish().and_then(|file| file.sync_all()).map_err(failed)?;
    verifier.finish()
}

/// Passes each chunk of the backup to `take`. The call has no overall deadline, because a backup can be large.
async fn download(
    client: &Client,
    request: tonic::Request<SaveBackupRequest>,
    mut take: impl FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut pieces = client.cluster().save_backup(request).await.map_err(Failure::of_read)?.into_inner();
    while let Some(piece) = pieces.message().await.map_err(Failure::of_read)? {
        take(&piece.data)?;
    }
    Ok(())
}

fn verify(source: &dyn BackupSource) -> Result<BackupOutline, Failure> {
    let path = source.path();
    let file = source.open().map_err(|source| BackupError::Io { path: path.to_owned(), source });
    file.and_then(|file| backup::verify(path, file)).map_err(|error| Failure::Refused(error.to_string()))
}

fn inspect(file: &Path, identity: Option<&Path>, formats: &dyn Formats) -> Result<BackupOutline, Failure> {
    verify(&BackupFile { path: file, identity, formats })
}

fn unfinished_path(file: &Path) -> PathBuf {
    let mut name = file.file_name().unwrap_or_default().to_os_string();
    name.push(".unfinished");
    file.with_file_name(name)
}

fn local(path: &Path, error: &std::io::Error) -> Failure {
    Failure::Refused(format!("{}: {error}", path.display()))
}

fn show(summary: &BackupOutline, file: &Path, as_json: bool) -> Result<String, Failure> {
    let bytes = file.metadata().map_err(|error| local(file, &error))?.len();
    let records = summary.header.archive.next.saturating_sub(summary.header.archive.first);
    Ok(render(as_json, &to_json(summary, records, bytes), &to_text(summary, records, bytes)))
}

fn to_text(summary: &BackupOutline, records: u64, bytes: u64) -> String {
    let (header, counts) = (&summary.header, &summary.invoices);
    let invoices = counts.values().copied().fold(0, u64::saturating_add);
    let label = &header.label;
    pairs([
        ("Cluster", format!("{} ({})", label.cluster_name, label.network)),
        ("Node", label.node_pubkey.clone()),
        (
            "Taken",
            format!(
                "{} by replica {}, version {}",
                format_ms(header.taken_at_ms),
                header.replica,
                label.version
            ),
        ),
        ("Log time", format_ms(header.log_time_ms)),
        ("Feature level", header.feature_level.to_string()),
        ("Invoices", format!("{invoices} in memory, {records} records in the archive")),
        ("Open", open_invoices(counts.get(&InvoiceState::Open).copied().unwrap_or(0))),
        ("Unresolved", format!("{} HTLCs", summary.unresolved_htlcs)),
        ("Size", format!("{bytes} bytes, verified")),
    ])
}

fn open_invoices(open: u64) -> String {
    match open {
        0 => "no invoices".into(),
        1 => "1 invoice; if no journal covers the time since, muxd restore --void-open prevents a second payment"
            .into(),
        _ => format!(
            "{open} invoices; if no journal covers the time since, muxd restore --void-open prevents a second payment"
        ),
    }
}

fn to_json(summary: &BackupOutline, records: u64, bytes: u64) -> Value {
    let header = &summary.header;
    let counts: serde_json::Map<String, Value> = summary
        .invoices
        .iter()
        .map(|(state, count)| (format!("{state:?}").to_lowercase(), (*count).into()))
        .collect();
    value!({
        "cluster_name": header.label.cluster_name,
        "cluster_id": hex::encode(header.cluster_id),
        "network": header.label.network,
        "pub_key": header.label.node_pubkey,
        "version": header.label.version,
        "replica": header.replica,
        "taken_at_ms": header.taken_at_ms,
        "index": header.at.index,
        "term": header.at.term,
        "log_time_ms": header.log_time_ms,
        "feature_level": header.feature_level,
        "state_hash": hex::encode(header.state_hash),
        "archive_records": records,
        "invoices": counts,
        "unresolved_htlcs": summary.unresolved_htlcs,
        "bytes": bytes,
    })
}

pub(super) async fn accept(client: &mut Client, as_json: bool) -> Result<String, Failure> {
    let request = client.request(AcceptRestorationRequest::default());
    let answer = client.cluster().accept_restoration(request).await.map_err(Failure::of_write)?;
    let given_up = answer.into_inner().given_up;
    if as_json {
        return Ok(json(&value!({ "given_up": given_up })));
    }
    let mut text = format!("stopped waiting for LND to report on {} HTLCs:\n", given_up.len());
    for htlc in given_up {
        text.push_str(&htlc);
        text.push('\n');
    }
    Ok(text)
}

pub(super) async fn accept_gaps(client: &Client, as_json: bool) -> Result<String, Failure> {
    let status =
        client.cluster().get_status(client.request(GetStatusRequest {})).await.map_err(Failure::of_read)?;
    if status.into_inner().restoration.is_none_or(|restored| restored.gaps.is_empty()) {
        return Err(Failure::Refused(
            "there is nothing to accept: this cluster does not come from a restore with gaps".into(),
        ));
    }
    let request = client.request(AcceptRestorationRequest { gaps: true, lost_keys: false });
    let accepted =
        client.cluster().accept_restoration(request).await.map_err(Failure::of_write)?.into_inner().gaps;
    let text = format!("subscribers can now resume across these gaps:\n{}", gaps::to_text(&accepted));
    Ok(render(as_json, &value!({ "gaps": gaps::to_json(&accepted) }), &text))
}

/// Lets unknown idempotency keys pay again.
pub(super) async fn accept_lost_keys(client: &Client, as_json: bool) -> Result<String, Failure> {
    let request = client.request(AcceptRestorationRequest { gaps: false, lost_keys: true });
    client.cluster().accept_restoration(request).await.map_err(Failure::of_write)?;
    Ok(render(as_json, &value!({ "accepted": true }), "unknown idempotency keys can pay again\n"))
}
