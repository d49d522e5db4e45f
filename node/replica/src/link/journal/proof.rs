//! Proves from LND's own records that a journal lacks no payment, although its proxy was down for a while.
//!
//! Replicas may have used another proxy in that time. But LND numbers the HTLCs of a channel consecutively, and stores
//! the outcome of each. If the cluster knows every recent HTLC that is settled or pending, nothing is missing. Any other
//! settled HTLC, even a forward or a payment of LND's own invoice, leaves the gap. Any other pending one is *unexplained*,
//! which affects only its own payment hash.

use super::restore_check::held_htlcs;
use mux_proto::lnrpc::Channel;
use mux_proto::mux::proxy::v1::JournalGap;
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use mux_raft::archive::{Archive, InvoiceOrder};
use mux_raft::machine::model::InvoiceState;
use mux_raft::machine::restore::PendingHtlc;
use mux_raft::machine::restore::receipt::Receipt;
use mux_raft::machine::{ArchiveTip, ArchiveUnreadable, State};
use mux_raft::types::{BlockHeight, LogTimeMs, NodePubkey};
use muxd_front_node::{LndClient, LndError, NodeKind};
use std::collections::{BTreeMap, BTreeSet};

/// The number of the latest payments that are read from the archive.
const PAYMENTS_MAX: usize = 10_000;

/// The number of lookups after which the attempt is given up.
const LOOKUPS_MAX: u32 = 5_000;

/// The time in which an HTLC reaches the Raft log after a later one of its channel has been decided.
const REORDERING_MAX_MS: LogTimeMs = 60_000;

/// The number of consecutive ids without a record that mark the end of a channel's HTLCs.
const UNUSED_IDS: u64 = 4;

/// A channel id and an HTLC id.
type HtlcId = (u64, u64);

/// Returns whether the gap only says that no proxy was using the journal.
pub fn is_provable(gap: &JournalGap) -> bool {
    matches!(gap.kind(), Kind::Crashed | Kind::Unused)
}

/// The recent HTLCs of one front node that a restored cluster knows.
pub struct KnownHtlcs {
    node: NodePubkey,
    /// The HTLCs whose outcome the cluster has, or will look up.
    recorded: BTreeSet<HtlcId>,
    /// The HTLCs that the cluster only expects LND to replay.
    pub(super) proposed: BTreeSet<HtlcId>,
    /// For each channel, an HTLC before which everything is in the restored state.
    anchors: BTreeMap<u64, u64>,
    /// A block height from before the gap.
    pub(super) height: BlockHeight,
}

impl KnownHtlcs {
    pub fn in_memory(state: &State, node: NodePubkey) -> Self {
        let recorded =
            state.receiving.htlcs_of(&node).map(|htlc| (htlc.key.chan_id, htlc.key.htlc_id)).collect();
        let height = state.cluster.front_node(&node).and_then(|front| front.tip).map_or(0, |tip| tip.height);
        Self { node, recorded, proposed: BTreeSet::new(), anchors: BTreeMap::new(), height }
    }

    /// Adds the latest payments. The restored state is complete until `complete_ms`. Blocks.
    pub fn add_archived(
        &mut self,
        archive: &dyn Archive,
        tip: &ArchiveTip,
        complete_ms: LogTimeMs,
    ) -> Result<(), ArchiveUnreadable> {
        for paid in archive.invoices(tip, InvoiceOrder::Decided, 1..=u64::MAX, true, PAYMENTS_MAX)? {
            for key in paid.htlcs.iter().map(|htlc| htlc.key).filter(|key| key.node == self.node) {
                self.recorded.insert((key.chan_id, key.htlc_id));
                if paid.invoice.decided_at_ms.saturating_add(REORDERING_MAX_MS) <= complete_ms {
                    let anchor = self.anchors.entry(key.chan_id).or_default();
                    *anchor = key.htlc_id.max(*anchor);
                }
            }
        }
        Ok(())
    }

    pub fn add_receipt(&mut self, receipt: &Receipt) {
        let own =
            |key: &mux_raft::types::CircuitKey| (key.node == self.node).then_some((key.chan_id, key.htlc_id));
        let htlcs = receipt.htlcs.iter().filter_map(|htlc| own(&htlc.key));
        let is_installed =
            receipt.invoice.state.is_decided() || receipt.invoice.state == InvoiceState::Accepted;
        if is_installed { &mut self.recorded } else { &mut self.proposed }.extend(htlcs);
        self.proposed.extend(receipt.offered.keys().filter_map(own));
    }

    /// Returns the unexplained HTLCs, if the node has received nothing else. An error or a missing permission proves nothing.
    pub async fn explain_node(&self, client: &LndClient) -> Option<Vec<PendingHtlc>> {
        // Core Lightning's proxy keeps these records itself.
        if client.kind() != NodeKind::Lnd {
            return None;
        }
        Box::pin(self.explain_channels(client)).await.ok()?
    }

    async fn explain_channels(&self, client: &LndClient) -> Result<Option<Vec<PendingHtlc>>, LndError> {
        let (channels, mut lookups) = (client.list_channels_patiently().await?, 0);
        if client.has_closing_channel().await?
            || client.closed_channels().await?.iter().any(|one| one.close_height >= self.height)
        {
            return Ok(None);
        }
        for channel in &channels {
            if !self.explain_channel(client, channel, &mut lookups).await? {
                return Ok(None);
            }
        }
        let is_known = |id| self.recorded.contains(&id) || self.proposed.contains(&id);
        let held = channels.iter().flat_map(held_htlcs);
        Ok(Some(held.filter(|htlc| !is_known((htlc.chan_id, htlc.htlc_id))).collect()))
    }

    async fn explain_channel(
        &self,
        client: &LndClient,
        channel: &Channel,
        lookups: &mut u32,
    ) -> Result<bool, LndError> {
        let (chan_id, incoming) =
            (channel.chan_id, channel.pending_htlcs.iter().filter(|htlc| htlc.incoming));
        let pending: BTreeSet<_> = incoming.map(|htlc| htlc.htlc_index).collect();
        let anchor = self.anchors.get(&chan_id).copied();
        let (mut id, mut last_used) = (anchor.map_or(0, |anchor| anchor + 1), anchor);
        while id <= last_used.unwrap_or(0) + UNUSED_IDS {
            *lookups += 1;
            let outcome = client.lookup_htlc(chan_id, id).await?;
            if *lookups > LOOKUPS_MAX
                || (outcome.is_some_and(|one| one.settled) && !self.recorded.contains(&(chan_id, id)))
            {
                return Ok(false);
            }
            if outcome.is_some() || pending.contains(&id) {
                last_used = Some(id);
            }
            id += 1;
        }
        // LND has no records from before it was told to store them, so the search may have ended too early.
        Ok(last_used.is_some() || (channel.total_satoshis_received == 0 && pending.is_empty()))
    }
}
