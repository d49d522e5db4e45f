//! `muxcli restore finish`: the steps that follow the start of a restored cluster.

use super::backup::FinalBackup;
use super::connect::{Client, ClusterApi};
use super::failover::CallEffect;
use super::failure::Failure;
use super::output::{self, render};
use super::{gaps, sending};
use crate::formats::Formats;
use clap::Args;
use mux_proto::mux::v1::{GetStatusRequest, RestorationStatus};
use serde_json::json as value;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Covers an election, the wait for all proxies, and the front nodes' replays.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Arguments of `muxcli restore finish`.
#[derive(Debug, Args)]
pub struct FinishArgs {
    #[command(flatten)]
    backup: FinalBackup,
    /// Confirm that no replica of the original cluster can still reach a front node, and reconcile the outgoing payments
    /// as `muxcli payment reconcile` does.
    #[arg(long)]
    former_replicas_stopped: bool,
    /// A node that has had the right to pay since the backup. Repeat the flag to name all of them.
    #[arg(long, value_name = "NODE", requires = "former_replicas_stopped")]
    payer: Vec<String>,
}

pub(super) async fn finish(
    client: &mut Client,
    args: FinishArgs,
    as_json: bool,
    formats: &dyn Formats,
) -> Result<(), Failure> {
    let deadline = Instant::now() + client.timeout_or(WAIT_TIMEOUT);
    let (restoration, backup) = loop {
        let attempt = match restoration(client).await {
            Ok(found) if found.in_doubt.is_empty() || Instant::now() >= deadline => {
                args.backup.save(client, formats).await.map(|backup| (found, backup))
            }
            Ok(_) => {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            Err(failure) => Err(failure),
        };
        match attempt {
            Err(Failure::Unavailable(_)) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            ended => break ended?,
        }
    };
    let mut steps = vec![backup];
    let sending = Box::pin(resume_sending(client, args)).await;
    steps.extend(sending.clone().ok().flatten());
    let mut page =
        format!("The restored cluster has a quorum. Undetermined HTLCs: {}.\n", restoration.in_doubt.len());
    if !restoration.gaps.is_empty() {
        page += &format!("Payments in these gaps may be missing:\n{}", gaps::to_text(&restoration.gaps));
    }
    page.extend(steps.iter().map(|step| format!("\n{step}\n")));
    let (in_doubt, gaps) = (&restoration.in_doubt, gaps::to_json(&restoration.gaps));
    output::print(&render(
        as_json,
        &value!({ "in_doubt": in_doubt, "gaps": gaps, "next_steps": steps }),
        &page,
    ))?;
    sending?;
    if in_doubt.is_empty() {
        return Ok(());
    }
    Err(Failure::Refused(
        "the cluster is not ready while HTLCs are undetermined: start their front nodes, which `muxcli status` names, or end \
         the wait with `muxcli restore accept`"
            .into(),
    ))
}

async fn restoration(client: &mut Client) -> Result<RestorationStatus, Failure> {
    let status = client.call(CallEffect::Reads, GetStatusRequest {}, ClusterApi::get_status).await?;
    if !status.quorum {
        return Err(Failure::Unavailable("the cluster has no quorum: start the other replicas".into()));
    }
    status.restoration.ok_or_else(|| {
        Failure::Refused(
            "this cluster does not come from a restore: pass a restored replica's configuration".into(),
        )
    })
}

/// Returns what the operator must know about outgoing payments.
async fn resume_sending(client: &mut Client, args: FinishArgs) -> Result<Option<String>, Failure> {
    if args.former_replicas_stopped {
        let text = sending::reconcile(client, true, args.payer, false).await?;
        return Ok(Some(format!("Sending is on, because {}.", text.trim_end())));
    }
    let status = sending::status(client).await?;
    Ok((status.needs_reconciliation && !status.nodes.is_empty()).then(|| {
        "Sending is off. Unless the restore's report says that it resumes by itself, run `muxcli payment reconcile`.".into()
    }))
}
