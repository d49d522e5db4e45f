//! Finds the final resolutions of HTLCs that are unresolved in the Raft log.
//!
//! The task subscribes to HTLC events first and then looks up each HTLC, so a resolution during the subscription setup
//! is not missed. It repeats the lookups from the applied state on every reconnect and on a timer, so no result depends
//! on LND sending an event.

use super::claims::OnChainClaim;
use crate::link::core::HtlcId;
use mux_proto::lnrpc::LookupHtlcResolutionResponse;
use mux_raft::consensus::Consensus;
use mux_raft::machine::State;
use mux_raft::machine::command::FinalOutcome;
use mux_raft::machine::model::{Htlc, UNCONFIRMED_AFTER_BLOCKS, Verdict};
use mux_raft::types::{BlockHeight, NodePubkey};
use muxd_front_node::{EventSelection, LndClient, LndError, NodeKind, adapter};
use muxd_lightning::htlc::{HtlcEvent, HtlcEventKind};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{sleep, timeout};

/// Delay before reopening a subscription that ended.
const SUBSCRIBE_RETRY: Duration = Duration::from_millis(500);

/// New information from LND about an HTLC.
pub(crate) enum HtlcUpdate {
    Event(HtlcEvent),
    /// A final resolution from a lookup.
    Final(HtlcId, FinalOutcome),
    /// The HTLC went on chain after the node had stored its preimage, so the node does not deliver it again.
    OnChain(HtlcId),
}

/// Sends HTLC events and resolutions to `findings` until its receiver is dropped, and publishes the HTLCs that need
/// verification in `claims`.
pub(super) async fn follow(
    client: LndClient,
    consensus: Arc<dyn Consensus>,
    node: NodePubkey,
    interval: Duration,
    claims: watch::Sender<Vec<OnChainClaim>>,
    findings: mpsc::Sender<HtlcUpdate>,
) {
    let (client, consensus, findings) = (&client, &*consensus, &findings);
    let mut follower =
        ResolutionTracker { client, consensus, node, findings, claims, unlisted: BTreeSet::new() };
    while !findings.is_closed() {
        if let Err(error) = Box::pin(follower.follow_once(interval)).await {
            tracing::debug!(front_node = %node.short(), %error, "the HTLC event subscription failed; retrying");
        }
        sleep(SUBSCRIBE_RETRY).await;
    }
}

struct ResolutionTracker<'a> {
    client: &'a LndClient,
    consensus: &'a dyn Consensus,
    node: NodePubkey,
    findings: &'a mpsc::Sender<HtlcUpdate>,
    /// The HTLCs whose result must be verified on chain, as of the last round of lookups.
    claims: watch::Sender<Vec<OnChainClaim>>,
    /// The HTLCs that had neither a listed channel nor a resolution in the last round of lookups.
    unlisted: BTreeSet<HtlcId>,
}

impl ResolutionTracker<'_> {
    async fn follow_once(&mut self, interval: Duration) -> Result<(), LndError> {
        let Self { client, node, findings, .. } = *self;
        let mut events = client.htlc_events_of(EventSelection::ForLink).await?;
        let spent = Notify::new();
        let listen = async {
            loop {
                let event =
                    events.message().await.map_err(|status| client.error("SubscribeHtlcEvents", &status))?;
                let Some(event) = event.as_ref().map(adapter::event_from_lnd) else { return Ok(()) };
                if matches!(event.kind, HtlcEventKind::Final { settled: true, offchain: false }) {
                    spent.notify_one();
                }
                if !matches!(event.kind, HtlcEventKind::Other)
                    && findings.send(HtlcUpdate::Event(event)).await.is_err()
                {
                    return Ok(());
                }
            }
        };
        let look_up = async {
            loop {
                if let Err(error) = self.look_up_all().await {
                    tracing::warn!(front_node = %node.short(), %error, "failed to look up the resolutions of HTLCs; retrying later");
                }
                let _ = timeout(interval, spent.notified()).await;
            }
        };
        tokio::select! {
            ended = listen => ended,
            () = look_up => Ok(()),
        }
    }

    async fn look_up_all(&mut self) -> Result<(), LndError> {
        let Self { client, node, findings, .. } = *self;
        let (open, height) = self.consensus.state().read(|state| {
            let open: Vec<Htlc> = state.receiving.unresolved_htlcs(&node).cloned().collect();
            (open, state.nodes().height_for(&node))
        });
        if open.is_empty() {
            return Ok(());
        }
        // LND writes the resolution record when it removes the HTLC from the commitment. So list the channels first: an
        // HTLC that is no longer pending there must have its record in the lookup that follows.
        let channels = client.list_channels_patiently().await?;
        let pending: BTreeSet<HtlcId> = channels
            .iter()
            .flat_map(|channel| channel.pending_htlcs.iter().map(move |htlc| (channel.chan_id, htlc)))
            .filter(|(_, htlc)| htlc.incoming)
            .map(|(chan_id, htlc)| HtlcId { chan_id, htlc_id: htlc.htlc_index })
            .collect();
        let listed: BTreeSet<u64> = channels.iter().map(|channel| channel.chan_id).collect();
        let (mut resolved_channels, mut claims) = (None, Vec::new());
        let was_unlisted = std::mem::take(&mut self.unlisted);
        for htlc in open.into_iter().filter(|htlc| !pending.contains(&HtlcId::from(htlc.key))) {
            let id = HtlcId::from(htlc.key);
            let record = match client.lookup_htlc(id.chan_id, id.htlc_id).await {
                Ok(record) => record,
                // An error for one HTLC must not block the lookups of the others.
                Err(error @ LndError::Rpc { .. }) => {
                    tracing::warn!(front_node = %node.short(), chan_id = id.chan_id, %error, "failed to look up the resolution of an HTLC; retrying later");
                    continue;
                }
                Err(error) => return Err(error),
            };
            let over = if record.is_some() {
                false
            } else if listed.contains(&id.chan_id) {
                is_long_expired(htlc.incoming_expiry, height)
            } else {
                let resolved = match &resolved_channels {
                    Some(resolved) => resolved,
                    None => &*resolved_channels.insert(fetch_resolved(client).await?),
                };
                // LND may have written the resolution between the lookup above and the list of closed channels, so it
                // is looked up again below.
                resolved.contains(&id.chan_id) || is_long_expired(htlc.incoming_expiry, height)
            };
            let record = match record {
                None if over => client.lookup_htlc(id.chan_id, id.htlc_id).await?,
                record => record,
            };
            let is_recorded = record.is_some_and(|record| record.settled && !record.offchain);
            let is_unlisted = record.is_none() && !listed.contains(&id.chan_id);
            self.unlisted.extend(is_unlisted.then_some(id));
            let is_settled = htlc.verdict == Some(Verdict::Settle);
            let is_on_chain = is_settled
                && (htlc.on_chain
                    || is_recorded
                    || (is_unlisted && is_closed(client, id, &was_unlisted).await));
            if is_on_chain && !htlc.on_chain {
                let _ = findings.send(HtlcUpdate::OnChain(id)).await;
            }
            if is_recorded || (record.is_none() && is_on_chain) {
                let is_split = self.consensus.state().read(|state| has_part_in_other_channel(state, &htlc));
                claims.push(OnChainClaim { htlc, is_recorded, is_split });
            }
            if let Some(outcome) = conclude(record, over).filter(|_| !is_recorded)
                && findings.send(HtlcUpdate::Final(id, outcome)).await.is_err()
            {
                return Ok(());
            }
        }
        self.claims.send_replace(claims);
        Ok(())
    }
}

/// Returns whether the unlisted channel of an HTLC is on chain. LND also omits channels that still need a force-close.
async fn is_closed(client: &LndClient, htlc: HtlcId, was_unlisted: &BTreeSet<HtlcId>) -> bool {
    match client.kind() {
        NodeKind::Lnd => client.is_close_confirmed(htlc.chan_id).await.unwrap_or(false),
        // One round is not enough: a cooperative close can begin just before the node records the last resolution.
        NodeKind::Cln => was_unlisted.contains(&htlc),
    }
}

fn has_part_in_other_channel(state: &State, htlc: &Htlc) -> bool {
    let mut parts = state.receiving.sets_of(&htlc.hash).flat_map(|set| &set.parts);
    parts.any(|part| part.node == htlc.key.node && part.chan_id != htlc.key.chan_id)
}

async fn fetch_resolved(client: &LndClient) -> Result<BTreeSet<u64>, LndError> {
    Ok(client.closed_channels().await?.iter().map(|channel| channel.chan_id).collect())
}

fn is_long_expired(incoming_expiry: BlockHeight, height: Option<BlockHeight>) -> bool {
    height.is_some_and(|height| height > incoming_expiry.saturating_add(UNCONFIRMED_AFTER_BLOCKS))
}

/// Converts a lookup result to an outcome. `over` means that LND will not write a resolution record any more.
pub(super) fn conclude(record: Option<LookupHtlcResolutionResponse>, over: bool) -> Option<FinalOutcome> {
    match record {
        Some(LookupHtlcResolutionResponse { settled: true, offchain: true }) => Some(FinalOutcome::Settled),
        // Only `claims` can distinguish LND's claim from the peer's timeout spend.
        Some(LookupHtlcResolutionResponse { settled: true, offchain: false }) => {
            Some(FinalOutcome::Unconfirmed)
        }
        Some(LookupHtlcResolutionResponse { settled: false, .. }) => Some(FinalOutcome::Failed),
        None => over.then_some(FinalOutcome::Unconfirmed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_outcome_needs_an_off_chain_record_and_is_otherwise_pending_or_unconfirmed() {
        let record = |settled| Some(LookupHtlcResolutionResponse { settled, offchain: true });
        assert_eq!(conclude(record(true), false), Some(FinalOutcome::Settled));
        assert_eq!(conclude(record(false), true), Some(FinalOutcome::Failed));
        let on_chain = LookupHtlcResolutionResponse { settled: true, offchain: false };
        assert_eq!(conclude(Some(on_chain), false), Some(FinalOutcome::Unconfirmed));
        assert_eq!(conclude(None, false), None);
        assert_eq!(conclude(None, true), Some(FinalOutcome::Unconfirmed));
    }

    #[test]
    fn an_htlc_is_long_expired_only_more_than_144_blocks_after_its_expiry() {
        assert!(!is_long_expired(1_000, None));
        assert!(!is_long_expired(1_000, Some(1_144)));
        assert!(is_long_expired(1_000, Some(1_145)));
    }
}
