//! Finds a closed channel's commitment transaction, and reads the blocks from there on.

use super::spends::{CommitmentSpends, HtlcTerms, SpendProof, spender};
use super::{CONFIRMATIONS, OnChainClaim};
use bitcoin::{Block, OutPoint};
use bytes::Bytes;
use mux_raft::blocking::{BlockingRunner, BlockingWork};
use mux_raft::types::BlockHeight;
use muxd_front_node::{LndClient, LndError, RENEW_JOIN_FILE, Refusal};
use muxd_lightning::keys::SCID_BLOCK_MAX;
use tonic::Code;

/// Maximum number of blocks to search: before an HTLC's expiry for the commitment, and after it for the spend.
const SEARCH_BLOCKS: BlockHeight = 2_016;

/// Reads blocks from a front node's best chain.
pub(super) struct BlockReader<'a> {
    pub(super) client: &'a LndClient,
    pub(super) blocking: &'a BlockingRunner,
}

impl BlockReader<'_> {
    /// Fetches the block at this height, and its hash.
    async fn at(&self, height: BlockHeight) -> Result<(Block, Bytes), LndError> {
        let hash = self.client.block_hash(height).await?;
        let raw = self.client.raw_block(hash.clone()).await?;
        let decoded =
            self.blocking.run(BlockingWork::Screen, move || bitcoin::consensus::deserialize(&raw)).await;
        let Ok(Ok(block)) = decoded else {
            let message = format!("cannot decode block {height}");
            return Err(LndError::Rpc { call: "GetBlock", code: Code::DataLoss, message });
        };
        Ok((block, hash))
    }

    /// Returns the funding output that a short channel id refers to, or `None` for the alias of a zero-conf channel.
    async fn funding(&self, chan_id: u64, tip: BlockHeight) -> Result<Option<OutPoint>, LndError> {
        let [h0, h1, h2, t0, t1, t2, o0, o1] = chan_id.to_be_bytes();
        let height = u32::from_be_bytes([0, h0, h1, h2]);
        if height > tip {
            return Ok(None);
        }
        let (block, _) = self.at(height).await?;
        let transaction = block.txdata.get(u32::from_be_bytes([0, t0, t1, t2]) as usize);
        Ok(transaction.map(|tx| OutPoint::new(tx.compute_txid(), u16::from_be_bytes([o0, o1]).into())))
    }
}

pub(super) struct ChannelScan {
    /// Whether the scan follows the HTLC's own channel, and not all force-closed ones.
    pub(super) is_exact: bool,
    spends: CommitmentSpends,
    first: BlockHeight,
    /// The height and hash of the last block that was read.
    last: Option<(BlockHeight, Bytes)>,
}

impl ChannelScan {
    /// Starts the scan a few blocks before `close_height`, because a reorg may move the commitment transaction.
    fn new(fundings: &[OutPoint], close_height: BlockHeight) -> Self {
        Self {
            is_exact: true,
            spends: CommitmentSpends::new(fundings),
            first: close_height.saturating_sub(CONFIRMATIONS),
            last: None,
        }
    }

    /// Starts a scan of the HTLC's channel. Returns `None` if its funding output is unknown, which lasts until LND lists
    /// the channel as closed and resolved.
    pub(super) async fn locate(
        blocks: &BlockReader<'_>,
        claim: &OnChainClaim,
        tip: BlockHeight,
    ) -> Result<Option<Self>, LndError> {
        let chan_id = claim.htlc.key.chan_id;
        let closed = blocks.client.closed_channels().await?;
        if let Some(channel) = closed.iter().find(|channel| channel.chan_id == chan_id) {
            let funding = channel.channel_point.parse::<OutPoint>().ok();
            return Ok(funding.map(|funding| Self::new(&[funding], channel.close_height)));
        }
        let funding = match blocks.client.channel_point(chan_id) {
            Some(point) => point.parse::<OutPoint>().ok(),
            None => blocks.funding(chan_id, tip).await?,
        };
        let Some(funding) = funding else { return Ok(None) };
        Self::search(blocks, &[funding], claim, tip).await.map(Some)
    }

    /// Like [`Self::locate`], but includes every force-closed channel if the HTLC's is an unknown zero-conf channel. An
    /// alias does not refer to a funding output, and LND lists a closing channel without its id.
    pub(super) async fn locate_or_include(
        blocks: &BlockReader<'_>,
        claim: &OnChainClaim,
        tip: BlockHeight,
    ) -> Result<Option<Self>, LndError> {
        let (located, chan_id) = (Self::locate(blocks, claim, tip).await?, claim.htlc.key.chan_id);
        if located.is_some() || (chan_id >> 40) <= u64::from(SCID_BLOCK_MAX) {
            return Ok(located);
        }
        let points = blocks.client.force_closed_points().await;
        if matches!(points, Err(LndError::Refused(Refusal::Macaroon { .. }))) {
            tracing::warn!(
                circuit_key = %claim.htlc.key,
                "cannot verify an on-chain HTLC of a zero-conf channel until LND has resolved the channel; to add \
                 uri:/lnrpc.Lightning/PendingChannels to the macaroon, {RENEW_JOIN_FILE}"
            );
        }
        let fundings: Option<Vec<OutPoint>> = points?.iter().map(|point| point.parse().ok()).collect();
        // The list has the HTLC's channel, unless LND has resolved it in the meantime.
        match (Self::locate(blocks, claim, tip).await?, fundings) {
            (None, Some(fundings)) if !fundings.is_empty() => {
                let scan = Self::search(blocks, &fundings, claim, tip).await?;
                Ok(Some(Self { is_exact: false, ..scan }))
            }
            (located, _) => Ok(located),
        }
    }

    /// Searches backwards for the earliest commitment. One that a reorganization has removed is found when it confirms
    /// again.
    async fn search(
        blocks: &BlockReader<'_>,
        fundings: &[OutPoint],
        claim: &OnChainClaim,
        tip: BlockHeight,
    ) -> Result<Self, LndError> {
        // Search no later than the expiry: had the commitment confirmed after it, LND would report the HTLC as failed.
        let latest = tip.min(claim.htlc.incoming_expiry);
        let (mut missing, mut earliest) = (fundings.to_vec(), latest);
        for height in (latest.saturating_sub(SEARCH_BLOCKS)..=latest).rev() {
            let ((block, _), before) = (blocks.at(height).await?, missing.len());
            missing.retain(|funding| spender(&block.txdata, *funding).is_none());
            if missing.len() < before {
                earliest = height;
            }
            if missing.is_empty() {
                break;
            }
        }
        Ok(Self::new(fundings, earliest))
    }

    /// Reads blocks up to `tip`, or until further blocks cannot change the result for this HTLC.
    pub(super) async fn advance(
        &mut self,
        blocks: &BlockReader<'_>,
        OnChainClaim { htlc, is_recorded, .. }: &OnChainClaim,
        tip: BlockHeight,
    ) -> Result<SpendProof, LndError> {
        if let Some((height, hash)) = &self.last
            && (*height > tip || blocks.client.block_hash(*height).await? != *hash)
        {
            self.restart();
        }
        let terms = HtlcTerms::from(htlc);
        let next = self.last.as_ref().map_or(self.first, |(height, _)| height.saturating_add(1));
        // LND writes its record only after the output was spent, by either side, so the spend is at `tip` or below.
        let last =
            if *is_recorded { tip } else { tip.min(htlc.incoming_expiry.saturating_add(SEARCH_BLOCKS)) };
        for height in next..=last {
            if self.spends.proof(&terms) != SpendProof::Pending {
                break;
            }
            let (block, hash) = blocks.at(height).await?;
            if self.last.as_ref().is_some_and(|(_, last)| last[..] != block.header.prev_blockhash[..]) {
                self.restart();
                let message = format!("the chain was reorganized below block {height}");
                return Err(LndError::Rpc { call: "GetBlock", code: Code::Aborted, message });
            }
            self.spends.add_block(height, &block.txdata);
            self.last = Some((height, hash));
        }
        Ok(if *is_recorded { self.spends.proof_if_spent(&terms) } else { self.spends.proof(&terms) })
    }

    /// Discards the data from a branch that is no longer the best chain.
    fn restart(&mut self) {
        self.spends.clear();
        self.last = None;
    }
}
