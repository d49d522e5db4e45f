//! Compares the cluster's history with the newest heads that a proxy keeps.
//!
//! The heads are in the last records of its journals. Replicas seal those, so a proxy can withhold a head, but cannot invent one. The
//! cursors are not sealed: they say where to read, and can stop only their own link.

use super::cursor::{Cursor, tail_ms};
use super::fence::{FenceView, ask_fence};
use super::{JournalError, JournalView, ReceiptSource};
use mux_proto::mux::proxy::v1::{CheckFenceRequest, FenceStatus, SealedRecord, fence_status::Verdict};
use mux_raft::backup::{BasePiece, LogChunk};
use mux_raft::machine::restore::history::Head;
use mux_raft::machine::restore::receipt::JournalRecord;
use mux_raft::mutant::{Mutant, planted};
use mux_raft::suspension::MarkCause;
use mux_raft::types::NodePubkey;
use muxd_common::time::format_ms;
use muxd_front_node::{Dialer, LndClient, LndError};
use muxd_lightning::keys::JournalKey;
use parking_lot::RwLock;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The pause after a comparison, and after a failed one.
const INTERVAL: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_millis(200);

const UNPROVEN: &str = "the node is not used, because its journal's position is beyond this cluster's, and no sealed record \
     shows why. Restore a backup if the replicas' data was rolled back. Otherwise stop the proxy, and delete its journal directory";

const OF_RESTORED: &str = "its proxy has served a restored copy of this cluster. If that was a rehearsal, stop the copy and the \
     proxy, delete the proxy's journal directory, and start the proxy again. Otherwise use the restored cluster";

/// What a proxy has shown, if it gave no reason to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::link) enum Evidence {
    /// A head of this generation, which the cluster has reached.
    Head,
    /// Nothing, although the node has a journal or may have one at another endpoint.
    NoHead,
    /// The node has no journal.
    NoJournal,
}

/// A finished comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::link) struct Comparison {
    /// The revision of the cluster's suspension at which the proxy was asked.
    pub(in crate::link) revision: u64,
    pub(in crate::link) evidence: Evidence,
}

/// The ends of a proxy's receipt journal and of its copy of the Raft log.
#[derive(Default)]
pub(super) struct Tails {
    pub(super) heads: Vec<Head>,
    cursors: [Option<Cursor>; 2],
}

impl Tails {
    /// A read is the only call that a proxy always answers from its files, even while it starts.
    pub(super) async fn read(
        client: &LndClient,
        key: &JournalKey,
        node: &NodePubkey,
    ) -> Result<Self, LndError> {
        let read = async |is_log: bool, since_ms: u64| {
            let opened =
                if is_log { client.read_log(since_ms).await } else { client.read_journal(since_ms).await };
            let (mut reader, mut heads) = (opened?, Vec::new());
            loop {
                let message = reader.message().await?;
                heads.extend(message.records.iter().filter_map(|sealed| head_of(key, node, sealed)));
                if let Some(status) = message.status {
                    return Ok::<_, LndError>((heads, status.cursor));
                }
            }
        };
        let tail = async |is_log| {
            let since_ms = tail_ms(&read(is_log, u64::MAX).await?.1, key);
            if let Some(since_ms) = since_ms { read(is_log, since_ms).await } else { Ok(Default::default()) }
        };
        let (receipts, log) = tokio::try_join!(Box::pin(tail(false)), Box::pin(tail(true)))?;
        Ok(Self {
            cursors: [&receipts.1, &log.1].map(|one| Cursor::decode(one, key)),
            heads: [receipts.0, log.0].concat(),
        })
    }
}

fn head_of(key: &JournalKey, node: &NodePubkey, sealed: &SealedRecord) -> Option<Head> {
    if let Some(JournalRecord::Receipt(receipt)) = key.open(node, sealed) {
        return Some(receipt.head());
    }
    match key.open_log(node, sealed) {
        Some(chunk) => Some(LogChunk::decode(&chunk)?.head(sealed.time_ms)),
        None => Some(BasePiece::decode(&key.open_base(node, sealed)?)?.head),
    }
}

/// Compares the cluster with the proxy of one connection.
pub(in crate::link) struct Comparer<'a> {
    pub(in crate::link) source: &'a ReceiptSource,
    pub(in crate::link) dialer: &'a Dialer,
    pub(in crate::link) client: &'a LndClient,
    pub(in crate::link) alias: &'a str,
}

impl Comparer<'_> {
    /// Compares until the proxy has shown a head at the present revision of the suspension. Never returns.
    pub(in crate::link) async fn keep_compared(
        self,
        view: &RwLock<FenceView>,
        publish: &(dyn Fn(JournalView) + Sync),
    ) {
        let (source, suspension) = (self.source, self.source.consensus.state().suspension());
        loop {
            let (revision, mut pause) = (suspension.revision(), INTERVAL);
            let is_done = source
                .compared
                .borrow()
                .is_some_and(|done| done.revision == revision && done.evidence != Evidence::NoHead);
            if !is_done && suspension.mark().is_none() {
                let compare = async {
                    self.compare(ask_fence(source, self.client, self.alias, view).await?, revision).await
                };
                match Box::pin(compare).await {
                    Ok(evidence) => drop(
                        source
                            .compared
                            .send_replace(evidence.map(|evidence| Comparison { revision, evidence })),
                    ),
                    // The loss of the quorum has its own alarm.
                    Err(JournalError::Consensus(_)) => pause = RETRY,
                    Err(error) => {
                        if matches!(error, JournalError::Refused(_)) {
                            source.compare_again();
                        } else {
                            pause = RETRY;
                        }
                        publish(JournalView::Failing(error.to_string()));
                    }
                }
            }
            sleep(pause).await;
        }
    }

    /// Returns `None` if the comparison has suspended the cluster.
    pub(in crate::link) async fn compare_once(self, revision: u64) -> Result<Option<Evidence>, JournalError> {
        self.compare(self.client.check_fence(CheckFenceRequest::default()).await?, revision).await
    }

    async fn compare(
        &self,
        fence: Option<FenceStatus>,
        revision: u64,
    ) -> Result<Option<Evidence>, JournalError> {
        let (source, cell, fence) = (self.source, self.source.consensus.state(), fence.unwrap_or_default());
        let Some(key) = &source.key else { return Ok(Some(source.without_journal())) };
        let read = async |client: &LndClient| Box::pin(Tails::read(client, key, &source.node)).await;
        let Tails { mut heads, cursors: [receipts, log] } =
            if fence.log.is_some() { read(self.client).await? } else { Tails::default() };
        // After a failover of LND, only the proxy of the former leader has a recent head.
        for endpoint in (0..self.dialer.endpoint_count())
            .filter(|_| source.can_bypass && cell.suspension().awaits_proxies())
        {
            let other = async { read(&self.dialer.connect_to_proxy(endpoint).await.ok()??).await.ok() };
            heads.extend(
                timeout(2 * INTERVAL, Box::pin(other))
                    .await
                    .into_iter()
                    .flatten()
                    .flat_map(|tails| tails.heads),
            );
        }
        let (generation, is_used) =
            cell.read(|state| (state.restore.generation(), state.has_used(&source.node)));
        // A restored cluster reads the journals of other generations instead, and one that an operator has resumed ignores them.
        let counts = |head: &&Head| {
            head.origin.generation == generation || (is_used && generation == 0 && revision == 0)
        };
        let lacking = || {
            let lacking =
                cell.read(|state| heads.iter().filter(counts).find(|head| !state.has_reached(head)));
            lacking.filter(|_| !planted(Mutant::HeadNotCompared))
        };
        let has_reached_cursors = || {
            source.look_up(move |cell| {
                let has_log = cell.read(|state| !log.is_some_and(|cursor| cursor.is_beyond_log(state)));
                let has_event = receipts.map_or(Ok(true), |cursor| cursor.has_its_event(cell))?;
                Ok((has_log && has_event) || planted(Mutant::HeadNotCompared))
            })
        };
        if (lacking().is_some() || !has_reached_cursors().await?) && !planted(Mutant::HeadWithoutBarrier) {
            // This replica may only be lagging.
            source.consensus.unconfirmed_read_barrier().await?;
        }
        if let Some(head) = lacking() {
            let (alias, date) = (
                self.alias,
                format_ms(cell.read(|state| state.cluster.calendar().date(head.origin.time_ms))),
            );
            let reason = format!(
                "this cluster's data is outdated: the proxy of {alias} has records of {date}, which the replicas lack"
            );
            cell.suspension().suspend(revision, MarkCause::Outdated, reason);
            return Ok(None);
        }
        let has_later = fence.verdict() == Verdict::Conflicting
            || heads.iter().any(|head| head.origin.generation > generation);
        if fence.verdict() == Verdict::Superseded || (has_later && !is_used) {
            return if cell.suspension().mark().is_some() {
                Ok(None)
            } else {
                Err(JournalError::Refused(OF_RESTORED))
            };
        }
        if !has_reached_cursors().await? {
            return Err(JournalError::Refused(UNPROVEN));
        }
        let without_head = if fence.log.is_some() { Evidence::NoHead } else { source.without_journal() };
        let has_head = heads.iter().any(|head| head.origin.generation == generation);
        Ok(Some(if has_head { Evidence::Head } else { without_head }))
    }
}
