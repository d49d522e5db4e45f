//! The end of a round. All faults are lifted, and every replica must serve payments again within a time limit.

use super::{
    clients::{invoice_request, roster::ReplicaList},
    faults::FaultEngine,
    round::RunContext,
};
use crate::{
    cluster::ReplicaClient,
    ledger::{check::Violation, unix_ms},
    payer::{Payer, PaymentPlan},
};
use anyhow::Result;
use mux_proto::{
    lndsim::v1::channel_entry::Status,
    mux::v1::{InvoiceState, Settings},
};
use mux_raft::types::PaymentHash;
use std::time::Duration;
use tokio::{task::JoinSet, time::Instant};

/// Timeout for every replica to work again.
const HEAL_MAX: Duration = Duration::from_secs(60);

/// Timeout for the payments in flight to resolve.
const REST_MAX: Duration = Duration::from_secs(240);

/// Time after which only on-chain HTLCs, which need blocks, should still be pending.
const CHAIN_AFTER: Duration = Duration::from_secs(8);

/// Number of blocks mined at a time, and the interval between them, while HTLCs are on chain.
const BLOCKS: u32 = 12;
const BLOCKS_EVERY: Duration = Duration::from_secs(2);

const RETRY_DELAY: Duration = Duration::from_millis(50);

/// How far wrong clocks on the replicas may move log time ahead, in milliseconds.
const AHEAD_MAX_MS: u64 = 60_000;

const FRESH_MSAT: u64 = 90_000;

/// Turns auto-settle on or off, retrying at each replica in turn.
pub(super) async fn set_auto_settle(roster: &ReplicaList, auto_settle: bool) -> Result<()> {
    let deadline = Instant::now() + HEAL_MAX;
    let settings = Settings { auto_settle: Some(auto_settle), ..Settings::default() };
    let clients = roster.all();
    for (_, client) in clients.iter().cycle() {
        match client.update_settings(settings).await {
            Ok(()) => return Ok(()),
            Err(error) if Instant::now() > deadline => return Err(error.into()),
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
    Ok(())
}

/// Creates, pays and looks up an invoice through each replica. Returns the milliseconds until all were settled.
pub(super) async fn heal(
    engine: &mut FaultEngine,
    world: &RunContext,
    payer: &Payer,
) -> Result<u64, Violation> {
    let began = Instant::now();
    let violation = |evidence: String| Violation { rule: "not_healed", evidence };
    engine.cluster.wait_ready(HEAL_MAX).await.map_err(|error| violation(error.to_string()))?;
    let log_time_ms = engine.cluster.statuses().await.iter().map(|status| status.log_time_ms).max();
    let ahead_ms = log_time_ms.unwrap_or(0).saturating_sub(unix_ms());
    if ahead_ms > AHEAD_MAX_MS {
        return Err(Violation { rule: "log_time_ahead", evidence: format!("by {ahead_ms} ms") });
    }
    let mut paid = JoinSet::new();
    for (id, client) in world.roster.all() {
        // Reset the payer's mission control, which has recorded the failures during the faults.
        let payer = payer.forgiving();
        paid.spawn(async move {
            let fresh = tokio::time::timeout(HEAL_MAX, pay_new_invoice(&client, &payer)).await;
            match fresh {
                Ok(Ok(())) => Ok(()),
                Ok(Err(why)) => Err(format!("replica-{id}: {why}")),
                Err(_) => Err(format!(
                    "replica-{id}: could not create, pay and settle an invoice within {HEAL_MAX:?}"
                )),
            }
        });
    }
    while let Some(ended) = paid.join_next().await {
        let ended = ended.unwrap_or_else(|error| Err(error.to_string()));
        ended.map_err(violation)?;
    }
    Ok(u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX))
}

async fn pay_new_invoice(client: &ReplicaClient, payer: &Payer) -> Result<(), String> {
    let request = invoice_request("fresh", FRESH_MSAT);
    let made = loop {
        match client.add_invoice(request.clone()).await {
            Ok(made) => break made,
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    };
    let hash = PaymentHash::try_from(made.hash.as_ref()).map_err(|error| error.to_string())?;
    payer
        .pay(&PaymentPlan::new("fresh, after the faults", made.payment_request, 2))
        .await
        .map_err(|error| error.to_string())?;
    loop {
        match client.invoice(hash).await {
            Ok(Some(invoice)) if invoice.state() == InvoiceState::Settled => return Ok(()),
            _ => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

/// Waits for all clients to finish, and mines blocks while channels are closing on chain.
pub(super) async fn wait_until_idle(engine: &mut FaultEngine, mut work: JoinSet<()>) -> Vec<Violation> {
    let began = Instant::now();
    let mut mined = began + CHAIN_AFTER;
    let mut violations = Vec::new();
    loop {
        match tokio::time::timeout(BLOCKS_EVERY, work.join_next()).await {
            Ok(None) if !any_on_chain(engine).await => return violations,
            Ok(None) => tokio::time::sleep(BLOCKS_EVERY).await,
            Ok(Some(Err(error))) => {
                violations.push(Violation { rule: "client_failed", evidence: error.to_string() });
            }
            Ok(Some(Ok(()))) | Err(_) => {}
        }
        if began.elapsed() > REST_MAX {
            let evidence = format!("{} clients are still busy {REST_MAX:?} after the last fault", work.len());
            violations.push(Violation { rule: "no_rest", evidence });
            return violations;
        }
        if mined.elapsed() >= BLOCKS_EVERY && Instant::now() > mined && any_on_chain(engine).await {
            mined = Instant::now();
            // If a node does not respond, the next iteration retries.
            let _ = super::faults::mine(&engine.cluster.lnds, BLOCKS).await;
        }
    }
}

/// Returns whether any closed channel is not yet fully resolved.
async fn any_on_chain(engine: &FaultEngine) -> bool {
    for lnd in &engine.cluster.lnds {
        let Ok(state) = lnd.state().await else { return true };
        let waits = |status| matches!(status, Status::Closing | Status::ForceClosed);
        if state.channels.iter().any(|channel| waits(channel.status())) {
            return true;
        }
    }
    false
}
