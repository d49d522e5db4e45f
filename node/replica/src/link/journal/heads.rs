//! Compares the cluster's history with the newest heads that a proxy keeps.
//!
//! The heads are in the last receipts and the last chunks of the Raft log. Replicas seal those, so a proxy can withhold a head,
//! but cannot invent one. The journals' cursors are not sealed: they say where to read, and can stop only their own link.

use super::cursor::{Cursor, tail_ms};
use super::fence::{FenceView, ask_fence};
use super::{JournalError, JournalView, ReceiptSource};
use mux_proto::mux::proxy::v1::{JournalStatus, SealedRecord, UpdateJournalRequest};
use mux_raft::backup::LogChunk;
use mux_raft::machine::State;
use mux_raft::machine::history::Head;
use mux_raft::machine::receipt::JournalRecord;
use mux_raft::mutant::{Mutant, planted};
use mux_raft::suspension::MarkCause;
use mux_raft::types::NodePubkey;
use muxd_common::time::format_ms;
use muxd_front_node::{LndClient, LndError};
use muxd_lightning::keys::JournalKey;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const RETRY: Duration = Duration::from_millis(200);

/// How long a journal may stay unreadable before its cursor alone is compared. A sick disk must not stop payments.
const READ_WAIT: Duration = Duration::from_secs(5);

const UNPROVEN: &str = "the node is not used, because its journal's position is beyond this cluster's, and no sealed record \
     shows why. Restore a backup if the replicas' data was rolled back. Otherwise stop the proxy, and delete its journal directory";

/// What a proxy has shown, if it gave no reason to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::link) enum Evidence {
    /// A head of this generation, which the cluster has reached.
    Head,
    /// Nothing, although the node has a journal or may have one at another endpoint.
    NoHead,
    /// Nothing yet, because the journal's records could not be read.
    Unread,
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

/// Returns the latest head of each generation and term in the last records of a proxy's journals.
pub(super) async fn newest_heads(
    client: &LndClient,
    (key, node): (&JournalKey, &NodePubkey),
    receipts: &JournalStatus,
    log: Option<&JournalStatus>,
) -> Result<Vec<Head>, LndError> {
    let written_ms = |status: &JournalStatus| tail_ms(&status.cursor, key);
    let mut newest = BTreeMap::new();
    for (is_log, time_ms) in [(false, written_ms(receipts)), (true, log.and_then(written_ms))] {
        let mut reader = match time_ms {
            None => continue,
            Some(time_ms) if is_log => client.read_log(time_ms).await?,
            Some(time_ms) => client.read_journal(time_ms).await?,
        };
        loop {
            let message = reader.message().await?;
            for head in message.records.iter().filter_map(|sealed| head_of(key, node, sealed)) {
                let term = (head.origin.generation, head.last_command.map(|last| last.id));
                let known = newest.entry(term).or_insert(head);
                if known.origin < head.origin {
                    *known = head;
                }
            }
            if message.status.is_some() {
                break;
            }
        }
    }
    Ok(newest.into_values().collect())
}

fn head_of(key: &JournalKey, node: &NodePubkey, sealed: &SealedRecord) -> Option<Head> {
    match key.open(node, sealed) {
        Some(JournalRecord::Receipt(receipt)) => Some(receipt.head()),
        Some(_) => None,
        None => Some(LogChunk::decode(&key.open_log(node, sealed)?)?.head(sealed.time_ms)),
    }
}

/// Returns whether the head shows that the cluster lacks data. A restored cluster reads the journals of other generations instead,
/// and one that an operator has resumed ignores them.
fn is_lacking(state: &State, head: &Head, revision: u64) -> bool {
    (head.origin.generation == state.generation() || (state.generation() == 0 && revision == 0))
        && !state.has_reached(head)
        && !planted(Mutant::HeadNotCompared)
}

/// Compares the proxy on a new connection, after each change of the suspension, and when a writer asks for it. Never returns.
pub(in crate::link) async fn keep_compared(
    source: &ReceiptSource,
    client: &LndClient,
    (alias, fence): (&str, &RwLock<FenceView>),
    publish: &(dyn Fn(JournalView) + Sync),
) {
    let (mut suspension, mut compared) =
        (source.consensus.state().suspension().subscribe(), source.compared.subscribe());
    let mut comparer = Comparer { source, client, alias, fence, failing_since: None };
    loop {
        let (revision, is_marked) = {
            let own = suspension.borrow_and_update();
            (own.record.revision, own.record.mark.is_some())
        };
        let done =
            compared.borrow_and_update().filter(|done| done.revision == revision).map(|done| done.evidence);
        if done == Some(Evidence::Unread) && !is_marked {
            sleep(READ_WAIT).await;
        } else if is_marked || done.is_some() {
            tokio::select! {
                biased;
                _ = suspension.changed() => {}
                _ = compared.changed() => {}
            }
            continue;
        }
        match Box::pin(comparer.compare(revision)).await {
            Ok(evidence) => {
                source.compared.send_replace(evidence.map(|evidence| Comparison { revision, evidence }));
            }
            // The loss of the quorum has its own alarm.
            Err(JournalError::Consensus(_)) => sleep(RETRY).await,
            Err(error) => {
                publish(JournalView::Failing(error.to_string()));
                sleep(RETRY).await;
            }
        }
    }
}

struct Comparer<'a> {
    source: &'a ReceiptSource,
    client: &'a LndClient,
    alias: &'a str,
    fence: &'a RwLock<FenceView>,
    /// Since when the proxy has responded without sending its records.
    failing_since: Option<Instant>,
}

impl Comparer<'_> {
    /// Returns `None` if the cluster is suspended, or the revision has changed.
    async fn compare(&mut self, revision: u64) -> Result<Option<Evidence>, JournalError> {
        let (source, consensus) = (self.source, &self.source.consensus);
        let Some(key) = source.key.as_ref().filter(|_| self.client.is_shared()) else {
            return Ok(Some(source.without_journal()));
        };
        let log = ask_fence(source, self.client, self.alias, self.fence).await?.and_then(|status| status.log);
        let Some((receipts, heads)) = self.read(key, log.as_ref()).await? else {
            return Ok(Some(source.without_journal()));
        };
        let lacking = || {
            consensus
                .state()
                .read(|state| heads.iter().flatten().find(|head| is_lacking(state, head, revision)).copied())
        };
        let [receipts, log] =
            [Some(&receipts), log.as_ref()].map(|status| Cursor::decode(&status?.cursor, key));
        let has_reached_cursors = || {
            source.look_up(move |cell| {
                let has_log = cell.read(|state| !log.is_some_and(|cursor| cursor.is_beyond_log(state)));
                let has_event = receipts.map_or(Ok(true), |cursor| cursor.has_its_event(cell))?;
                Ok((has_log && has_event) || planted(Mutant::HeadNotCompared))
            })
        };
        if (lacking().is_some() || !has_reached_cursors().await?) && !planted(Mutant::HeadWithoutBarrier) {
            // This replica may only be lagging.
            consensus.unconfirmed_read_barrier().await?;
        }
        if let Some(head) = lacking() {
            let date_ms = consensus.state().read(|state| state.calendar().date(head.origin.time_ms));
            let reason = format!(
                "this cluster's data is outdated: the proxy of {} has records of {}, which the replicas lack",
                self.alias,
                format_ms(date_ms)
            );
            consensus.state().suspension().suspend(revision, MarkCause::Outdated, reason);
            return Ok(None);
        }
        if !has_reached_cursors().await? {
            return Err(JournalError::Refused(UNPROVEN));
        }
        let generation = consensus.state().read(State::generation);
        let Some(heads) = heads else { return Ok(Some(Evidence::Unread)) };
        let has_head = heads.iter().any(|head| head.origin.generation == generation);
        Ok(Some(if has_head { Evidence::Head } else { Evidence::NoHead }))
    }

    /// Returns the status of the receipt journal and the heads, as far as they can be read, or `None` if there is no journal.
    async fn read(
        &mut self,
        key: &JournalKey,
        log: Option<&JournalStatus>,
    ) -> Result<Option<(JournalStatus, Option<Vec<Head>>)>, JournalError> {
        let mut receipts = JournalStatus::default();
        let read = async {
            let Some(status) = self.client.update_journal(UpdateJournalRequest::default()).await? else {
                return Ok(None);
            };
            receipts = status;
            newest_heads(self.client, (key, &self.source.node), &receipts, log).await.map(Some)
        };
        let since = self.failing_since.take().unwrap_or_else(Instant::now);
        match timeout(READ_WAIT, Box::pin(read)).await {
            Ok(Ok(heads)) => Ok(heads.map(|heads| (receipts, Some(heads)))),
            Ok(Err(error)) if since.elapsed() < READ_WAIT => {
                self.failing_since = Some(since);
                Err(JournalError::Proxy(error))
            }
            Ok(Err(_)) | Err(_) => Ok(Some((receipts, None))),
        }
    }
}
