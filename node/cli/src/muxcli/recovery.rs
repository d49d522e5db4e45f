//! `muxcli cluster resume`, and the call that tells the cluster of a new recovery file.

use super::args::ConnectionArgs;
use super::certificates::connect_all;
use super::connect::{Client, RecoveryApi};
use super::failover::CallEffect;
use super::failure::Failure;
use super::output::render;
use super::sending::confirm;
use crate::recovery_file::write_recovery_file;
use mux_proto::mux::v1::{ConfirmRecoveryFileRequest, ResumeClusterRequest};
use muxd_common::input::shown::line;
use muxd_setup::init::RecoveryFile;
use serde_json::json as value;
use std::path::Path;
use std::time::Duration;

/// Covers an election and the wait for all proxies.
const RESUME_TIMEOUT: Duration = Duration::from_secs(30);

/// The cluster may be unreachable from the machine that writes a recovery file.
const CONFIRM_TIMEOUT_SECS: u64 = 3;

pub(super) async fn resume(
    client: &mut Client,
    is_confirmed: bool,
    as_json: bool,
) -> Result<String, Failure> {
    if !is_confirmed {
        confirm(
            "The cluster will act on the data that it has. If it lacks payments, or a restored cluster has received any, their \
             invoices can be paid again, and payouts can be repeated. A restore is the safe repair.\n",
            "Resume the cluster?",
        )?;
    }
    let limit = client.timeout_or(RESUME_TIMEOUT);
    let response = client
        .call_within(limit, CallEffect::Once, ResumeClusterRequest {}, RecoveryApi::resume_cluster)
        .await?;
    let text = match response.former_reason.as_str() {
        "" => "The cluster is not suspended, so nothing was changed.\n".to_owned(),
        reason => format!("The cluster serves again. Before: {}\n", line(reason)),
    };
    Ok(render(as_json, &value!({ "former_reason": response.former_reason }), &text))
}

/// Tells the cluster that a recovery file was written, and returns whether it has the current keys. Uses
/// the replica of `config`, or else those of the cluster directory. Blocks.
pub(crate) fn confirm_recovery_file(
    dir: Option<&Path>,
    config: Option<&Path>,
    file: &RecoveryFile,
) -> Result<bool, Failure> {
    let target = ConnectionArgs {
        rpc: Vec::new(),
        tls_cert: None,
        tls_client_cert: None,
        tls_client_key: None,
        macaroon: dir.map(|dir| dir.join("admin.macaroon")),
        config: config.filter(|_| dir.is_none()).map(Path::to_owned),
        timeout: Some(CONFIRM_TIMEOUT_SECS),
    };
    let call = async {
        let mut client = connect_all(dir.unwrap_or_else(|| Path::new(".")), target).await?.swap_remove(0);
        report_keys(&mut client, file).await
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failure::Refused(error.to_string()))?.block_on(Box::pin(call))
}

/// Writes the recovery file of a cluster directory, tells the cluster, and returns what is left for the operator to do.
pub(super) async fn save_recovery_file(
    client: &mut Client,
    dir: &Path,
    to: &Path,
) -> Result<String, Failure> {
    let (file, _) = write_recovery_file(Some(dir), &[], to).map_err(Failure::refused)?;
    let to = to.display();
    if !report_keys(client, &file).await? {
        return Err(Failure::Refused(format!(
            "the cluster has newer keys than {to}: run `muxd recovery-file` in the directory in which they were replaced"
        )));
    }
    Ok(format!("The new recovery file is in {to}. Store it offline, and destroy the old one."))
}

async fn report_keys(client: &mut Client, file: &RecoveryFile) -> Result<bool, Failure> {
    let request = ConfirmRecoveryFileRequest {
        issuers: file.issuers().iter().map(|one| one.0.concat().into()).collect(),
        credential_key: Some(
            file.credential_key_number().map_err(|error| Failure::Refused(error.to_string()))?,
        ),
    };
    Ok(client.call(CallEffect::Idempotent, request, RecoveryApi::confirm_recovery_file).await?.is_current)
}
