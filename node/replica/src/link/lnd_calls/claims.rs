//! Verifies whether LND or its peer spent an HTLC output on chain.
//!
//! Up to 0.20.3 and 0.21.2, LND records an HTLC as settled once it knows the preimage and the output is spent, even by the
//! peer's timeout transaction (lnd#10869). An on-chain result therefore enters the Raft log only from here, with one of two proofs:
//!
//! * LND recorded the settlement before the HTLC expired, when the peer could not yet spend the output.
//! * The blocks contain the spending witness (`scan`, `spends`). On LND's own commitment, this proof is also faster:
//!   LND records the settlement only after the CSV delay.
//!
//! All state here is a cache: the next link owner derives the same result from LND.

mod scan;
mod spends;

use super::finals::HtlcUpdate;
use crate::link::view::CurrentConnection;
use mux_raft::blocking::BlockingRunner;
use mux_raft::machine::command::FinalOutcome;
use mux_raft::machine::model::{FinalState, Htlc};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::BlockHeight;
use muxd_front_node::{LndClient, LndError, RENEW_JOIN_FILE, Refusal};
use scan::{BlockReader, ChannelScan};
use spends::SpendProof;
use std::collections::BTreeMap;
use tokio::sync::{mpsc, watch};

/// Number of confirmations after which a spend counts as final, even if LND has no record of it or its record
/// disagrees.
const CONFIRMATIONS: BlockHeight = 6;

/// An unresolved HTLC that has an output on a confirmed commitment.
#[derive(Clone)]
pub(super) struct OnChainClaim {
    pub(super) htlc: Htlc,
    /// Whether LND has recorded the HTLC as settled on chain.
    pub(super) is_recorded: bool,
    /// Whether the payment has a part in another channel of the node.
    pub(super) is_split: bool,
}

/// Verifies the on-chain HTLCs that the resolution lookups (`finals`) publish. This is a separate task because it waits
/// for LND's chain backend.
pub(super) async fn verify(
    client: LndClient,
    blocking: BlockingRunner,
    mut published: watch::Receiver<Vec<OnChainClaim>>,
    findings: mpsc::Sender<HtlcUpdate>,
) {
    let blocks = BlockReader { client: &client, blocking: &blocking };
    let mut verifier = ClaimVerifier { blocks, scans: BTreeMap::new() };
    while published.changed().await.is_ok() {
        let claims = published.borrow_and_update().clone();
        verifier.scans.retain(|chan_id, _| claims.iter().any(|claim| claim.htlc.key.chan_id == *chan_id));
        for claim in claims {
            if let Some(outcome) = verifier.outcome(&claim).await {
                let _ = findings.send(HtlcUpdate::Final(claim.htlc.key.into(), outcome)).await;
            }
        }
    }
}

/// Warns if the macaroon does not permit reading blocks, so that it can be replaced before a channel closes.
pub(in crate::link) async fn check_permissions(
    client: LndClient,
    alias: String,
    connection: CurrentConnection,
) {
    let is_denied = !client.may_read_blocks().await;
    connection.update_protection(|gaps| gaps.cannot_read_blocks = is_denied);
    if is_denied {
        tracing::warn!(
            front_node = %alias,
            "the macaroon does not permit reading blocks: an HTLC that LND reports as settled on chain after its expiry, as it \
             does after a protective force-close, cannot be verified and becomes UNCONFIRMED; to add \
             uri:/chainrpc.ChainKit/GetBlockHash and uri:/chainrpc.ChainKit/GetBlock, {RENEW_JOIN_FILE}"
        );
    }
}

struct ClaimVerifier<'a> {
    blocks: BlockReader<'a>,
    /// The scan progress, by channel id.
    scans: BTreeMap<u64, ChannelScan>,
}

impl ClaimVerifier<'_> {
    async fn outcome(&mut self, claim: &OnChainClaim) -> Option<FinalOutcome> {
        let OnChainClaim { htlc, is_recorded, .. } = claim;
        let reason = match self.prove(claim).await {
            Ok(Some(outcome)) => return Some(outcome),
            Ok(None) => "the blocks do not prove that LND's claim spent the output".to_owned(),
            Err(error @ LndError::Refused(Refusal::Macaroon { .. })) => error.to_string(),
            Err(error) => {
                tracing::warn!(circuit_key = %htlc.key, %error, "cannot verify an on-chain HTLC yet; retrying");
                return None;
            }
        };
        if !is_recorded || htlc.final_state == FinalState::Unconfirmed {
            return None;
        }
        tracing::warn!(
            circuit_key = %htlc.key, payment_hash = %htlc.hash, %reason,
            "LND reports an HTLC as settled on chain, but the peer may have timed it out: the HTLC does not count as paid without proof from the chain"
        );
        // Report no outcome for an expired HTLC that has no decision, which only happens after a restore from a backup.
        // An outcome would reopen an invoice that may be paid.
        htlc.verdict.map(|_| FinalOutcome::Unconfirmed)
    }

    async fn prove(&mut self, claim: &OnChainClaim) -> Result<Option<FinalOutcome>, LndError> {
        if self.blocks.client.kind().properties().proves_claims {
            return Ok(claim.is_recorded.then_some(FinalOutcome::Settled));
        }
        // Read the chain tip after LND's resolution record, so that the spend in that record is at this height or
        // below.
        let tip = self.blocks.client.notifier_height().await?;
        if claim.is_recorded && (tip < claim.htlc.incoming_expiry || planted(Mutant::TrustsOnChainRecord)) {
            return Ok(Some(FinalOutcome::Settled));
        }
        let chan_id = claim.htlc.key.chan_id;
        // Only LND's record proves that the channel is among the force-closed ones: LND may have lost its database, or
        // have reported another part without a channel id. The claim of that part would then pass for this one.
        let needs_exact = claim.is_split && !claim.is_recorded;
        let located = match self.scans.get(&chan_id).map(|scan| scan.is_exact) {
            Some(true) => None,
            None if !needs_exact => {
                Box::pin(ChannelScan::locate_or_include(&self.blocks, claim, tip)).await?
            }
            Some(false) | None => ChannelScan::locate(&self.blocks, claim, tip).await?,
        };
        self.scans.extend(located.map(|scan| (chan_id, scan)));
        let Some(scan) = self.scans.get_mut(&chan_id).filter(|scan| scan.is_exact || !needs_exact) else {
            return Ok(None);
        };
        let proof = scan.advance(&self.blocks, claim, tip).await?;
        Ok(conclude(proof, claim.is_recorded, tip))
    }
}

fn conclude(proof: SpendProof, is_recorded: bool, tip: BlockHeight) -> Option<FinalOutcome> {
    let is_deep = |height: BlockHeight| tip.saturating_add(1).saturating_sub(height) >= CONFIRMATIONS;
    match proof {
        SpendProof::Claimed(height) => (is_recorded || is_deep(height)).then_some(FinalOutcome::Settled),
        SpendProof::TimedOut(height) => is_deep(height).then_some(FinalOutcome::Failed),
        SpendProof::Pending | SpendProof::Ambiguous => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spend_needs_six_confirmations_unless_lnd_agrees_with_it() {
        assert_eq!(conclude(SpendProof::Claimed(100), true, 100), Some(FinalOutcome::Settled));
        assert_eq!(conclude(SpendProof::Claimed(100), false, 104), None);
        assert_eq!(conclude(SpendProof::Claimed(100), false, 105), Some(FinalOutcome::Settled));
        assert_eq!(conclude(SpendProof::TimedOut(100), true, 104), None);
        assert_eq!(conclude(SpendProof::TimedOut(100), true, 105), Some(FinalOutcome::Failed));
        assert_eq!(conclude(SpendProof::Ambiguous, true, 500), None);
    }
}
