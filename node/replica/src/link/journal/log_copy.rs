//! Copies the committed Raft log to a proxy, on the link owner. The proxy stores the writer's position, so the next
//! owner continues there.

use super::cursor::Cursor;
use super::fence::FenceView;
use super::{JournalError, ReceiptSource};
use crate::link::FrontNodeView;
use futures::stream::{FuturesUnordered, StreamExt as _};
use mux_proto::mux::proxy::v1::journal_gap::Kind;
use mux_proto::mux::proxy::v1::{AppendLogRequest, CheckFenceRequest, CloseGaps, JournalGap, JournalStatus};
use mux_raft::backup::LogChunk;
use mux_raft::machine::State;
use mux_raft::types::{LogIndex, LogTimeMs};
use muxd_common::task;
use muxd_front_node::LndClient;
use muxd_lightning::keys::JournalKey;
use parking_lot::RwLock;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The longest time between two writes while there are new entries.
const INTERVAL: Duration = Duration::from_millis(200);

/// The pause after a failure.
const RETRY: Duration = Duration::from_millis(500);

/// Never returns.
pub(in crate::link) async fn copy_log(source: &ReceiptSource, client: &LndClient, fence: &RwLock<FenceView>) {
    loop {
        source.until_compared().await;
        let has_copy = matches!(&*fence.read(), FenceView::Present(status) if status.log.is_some());
        if let Some(key) = source.key.as_ref().filter(|_| has_copy && owns_link(source)) {
            // The proxy's status shows a copy that cannot be written, and the link reports a proxy that is unreachable.
            if let Err(error) = Box::pin(LogWriter { source, client, key }.run()).await {
                tracing::debug!(%error, "cannot copy the Raft log to a proxy; retrying");
                sleep(RETRY).await;
            }
        }
        sleep(INTERVAL).await;
    }
}

pub(super) fn owns_link(source: &ReceiptSource) -> bool {
    let me = source.consensus.status().borrow().id;
    source.consensus.state().read(|state| {
        state
            .cluster
            .front_node(&source.node)
            .and_then(|front| front.session.as_ref())
            .is_some_and(|session| session.owner == me)
    })
}

/// Returns the generation and the last entry of a copy, if a cluster with this seed wrote it.
pub fn log_position(status: &JournalStatus, key: &JournalKey) -> Option<(u64, LogIndex)> {
    Cursor::decode(&status.cursor, key).map(|cursor| (cursor.generation, cursor.after))
}

/// Asks each of these nodes' proxies once, and returns whether one's copy has this entry.
pub async fn is_copied(views: impl Iterator<Item = FrontNodeView>, entry: LogIndex) -> bool {
    any_copy(views, |client| async move { client.has_log_entry(entry).await.unwrap_or(false) }).await
}

/// Like [`is_copied`], but a restore must also be able to replay the copy up to the entry. A view cannot show that: it is up
/// to a second old, and the write that stores the entry can open a hole, as the first one after a restore does.
pub(crate) async fn is_replayable(views: impl Iterator<Item = FrontNodeView>, entry: LogIndex) -> bool {
    any_copy(views, |client| async move {
        if !client.has_log_entry(entry).await.unwrap_or(false) {
            return false;
        }
        let fence = Box::pin(client.check_fence(CheckFenceRequest::default())).await.ok().flatten();
        // A proxy that has just started has neither its cursor nor its gaps yet.
        fence.and_then(|fence| fence.log).is_some_and(|copy| !copy.cursor.is_empty() && is_whole(&copy))
    })
    .await
}

/// Returns whether a restore could replay this copy alone from the last backup, or else its base, to its end.
pub(crate) fn is_whole(copy: &JournalStatus) -> bool {
    holes(copy).next().is_none() && copy.write_error.is_empty() && copy.volatile_reason.is_empty()
}

/// Runs `ask` for each proxy with a copy, until one returns true.
async fn any_copy<F: Future<Output = bool> + Send + 'static>(
    views: impl Iterator<Item = FrontNodeView>,
    ask: impl Fn(LndClient) -> F,
) -> bool {
    let call = |view: FrontNodeView| {
        let has_copy = matches!(view.fence, FenceView::Present(status) if status.log.is_some());
        // A dropped call would reset its stream, and many resets close the connection that carries the HTLCs.
        view.client.filter(|_| has_copy).map(|client| task::spawn(ask(client)))
    };
    let calls: FuturesUnordered<_> = views.filter_map(call).collect();
    calls.any(|is_stored| std::future::ready(matches!(is_stored, Ok(true)))).await
}

/// Clears `needs_backup` of a copy that only began after the last backup, as that of a new front node does, while
/// another copy of the same log has the entries in between. A restore merges the copies, but each proxy knows only its own.
/// This only spares the operator an alarm. The flag of each copy says whether its link is live, so that it is being written.
pub fn excuse_late_copies(copies: Vec<(&mut JournalStatus, bool)>) {
    let (short, others): (Vec<_>, Vec<_>) = copies.into_iter().partition(|(copy, _)| copy.needs_backup);
    for (copy, _) in short {
        let whole = others.iter().filter(|(other, is_written)| *is_written && is_whole(other));
        let covered_ms =
            whole.filter_map(|(other, _)| Cursor::time_if_same_log(&other.cursor, &copy.cursor)).max();
        if late_start_ms(copy).zip(covered_ms).is_some_and(|(start_ms, covered_ms)| start_ms <= covered_ms) {
            copy.needs_backup = false;
        }
    }
}

/// Returns the places after the last backup, or else the base, at which a replay of this copy would end. No backup covers an open gap.
fn holes(copy: &JournalStatus) -> impl Iterator<Item = &JournalGap> {
    copy.gaps.iter().filter(|gap| {
        matches!(gap.kind(), Kind::Pruned | Kind::Damaged | Kind::Skipped)
            && (gap.covered_after_ms == 0 || gap.covered_after_ms > copy.backup_time_ms.max(copy.covered_ms))
    })
}

/// Returns the log time of a copy's first entry, if the copy's only hole since the last backup precedes that entry.
fn late_start_ms(copy: &JournalStatus) -> Option<LogTimeMs> {
    let first_write_ms = copy.gaps.iter().find(|gap| gap.kind() == Kind::NotStarted)?.covered_after_ms;
    let mut holes = holes(copy);
    let hole = holes.next()?;
    let is_at_start = first_write_ms == 0 || hole.covered_after_ms <= first_write_ms;
    (hole.kind() == Kind::Skipped && is_at_start && holes.next().is_none()).then_some(hole.covered_after_ms)
}

struct LogWriter<'a> {
    source: &'a ReceiptSource,
    client: &'a LndClient,
    key: &'a JournalKey,
}

impl LogWriter<'_> {
    /// Writes until the session ends, a write is lost or a gap opens.
    async fn run(self) -> Result<(), JournalError> {
        let consensus = &self.source.consensus;
        let first = self.client.append_log(AppendLogRequest::default()).await?;
        if !first.write_error.is_empty() {
            return Ok(());
        }
        consensus.read_barrier().await?;
        let (generation, applied, time_ms) = consensus
            .state()
            .read(|state| (state.restore.generation(), state.applied().index, state.time_ms()));
        let stored = log_position(&first, self.key).filter(|(own, _)| *own == generation);
        let mut last = stored.map_or(0, |(_, last)| last);
        if last > applied {
            self.source.compare_again();
            return Ok(());
        }
        // The open gaps end once the copy has every entry that was committed after they were seen.
        let mut close =
            Some(CloseGaps { revision: first.gap_revision, time_ms: time_ms.max(1), is_caught_up: true });
        let mut awaited = consensus.state().watch_awaited();
        while owns_link(self.source) {
            awaited.mark_unchanged();
            let Some(chunk) = consensus.applied_entries(last + 1) else {
                let _ = timeout(INTERVAL, awaited.changed()).await;
                continue;
            };
            let request = self.request(&chunk, last);
            last = request.last_index;
            let (cursor, close_gaps) = (request.cursor.clone(), close.take_if(|_| last >= applied));
            let status = self.client.append_log(AppendLogRequest { close_gaps, ..request }).await?;
            let has_new_gap = close.is_none() && status.gaps.iter().any(|gap| gap.covered_after_ms == 0);
            if status.cursor != cursor || has_new_gap {
                break;
            }
            if status.write_error.is_empty() && status.volatile_reason.is_empty() {
                consensus.state().suspension().note_stored_head();
            }
            if !chunk.is_full() {
                let _ = timeout(INTERVAL, awaited.changed()).await;
            }
        }
        Ok(())
    }

    /// `stored` is the last entry of this generation that the copy has, or 0.
    fn request(&self, chunk: &LogChunk, stored: LogIndex) -> AppendLogRequest {
        let (first_index, last_index) = chunk.indexes();
        let time_ms = self.source.consensus.state().read(State::time_ms);
        let is_skipping = first_index > stored + 1;
        AppendLogRequest {
            entries: Some(self.key.seal_log(&self.source.node, time_ms, chunk.encode(), &mut rand::rng())),
            cursor: Cursor { generation: chunk.generation, after: last_index, time_ms }.encode(self.key),
            last_index,
            skipped_until_ms: if is_skipping { chunk.first_time_ms().unwrap_or(time_ms) } else { 0 },
            close_gaps: None,
            base_time_ms: (stored == 0).then_some(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::mux::proxy::v1::JournalGap;

    /// Returns a copy that was first written at log time 500, and last at `until_ms`.
    fn copy(until_ms: LogTimeMs, holes: &[(Kind, LogTimeMs)]) -> JournalStatus {
        let gaps = holes.iter().copied().chain([(Kind::NotStarted, 500)]).map(|(kind, covered_after_ms)| {
            JournalGap { kind: kind.into(), covered_after_ms, ..Default::default() }
        });
        JournalStatus {
            gaps: gaps.collect(),
            cursor: [0, 0, until_ms, 0].map(u64::to_be_bytes).concat().into(),
            needs_backup: !holes.is_empty(),
            ..Default::default()
        }
    }

    /// A proxy asks for a backup only once the gap has closed.
    fn with_open_damage() -> JournalStatus {
        JournalStatus { needs_backup: false, ..copy(900, &[(Kind::Damaged, 0)]) }
    }

    #[test]
    fn a_copy_with_a_hole_is_not_whole_even_if_another_excuses_it() {
        let (mut sound, mut late) = (copy(900, &[]), copy(900, &[(Kind::Skipped, 400)]));
        excuse_late_copies(vec![(&mut sound, false), (&mut late, true)]);
        assert!(late.needs_backup, "internal payments have no copy that is whole and written");
        excuse_late_copies(vec![(&mut sound, true), (&mut late, false)]);
        assert!(is_whole(&sound) && !late.needs_backup);
        assert!(is_whole(&JournalStatus { backup_time_ms: 400, ..late.clone() }));
        let volatile = JournalStatus { volatile_reason: "tmpfs".into(), ..sound.clone() };
        let failing = JournalStatus { write_error: "disk full".into(), ..sound };
        for copy in [late, with_open_damage(), volatile, failing] {
            assert!(!is_whole(&copy), "{copy:?}");
        }
    }

    #[test]
    fn a_copy_that_began_after_the_backup_needs_no_backup_while_another_has_the_earlier_entries() {
        let late = (Kind::Skipped, 400);
        let cursor = [7, 0, 900, 0].map(u64::to_be_bytes).concat().into();
        let of_other_generation = JournalStatus { cursor, ..copy(900, &[]) };
        for (holes, other, needs_backup) in [
            (vec![late], Some(copy(900, &[])), false),
            (vec![late], None, true),
            (vec![late], Some(of_other_generation), true),
            (vec![late], Some(copy(399, &[])), true),
            (vec![late], Some(copy(900, &[late])), true),
            (vec![late], Some(JournalStatus::default()), true),
            (vec![late], Some(JournalStatus { volatile_reason: "tmpfs".into(), ..copy(900, &[]) }), true),
            (vec![late], Some(with_open_damage()), true),
            (vec![late, (Kind::Damaged, 700)], Some(copy(900, &[])), true),
            (vec![(Kind::Pruned, 400)], Some(copy(900, &[])), true),
            (vec![(Kind::Skipped, 700)], Some(copy(900, &[])), true),
        ] {
            let mut copies: Vec<_> = [copy(900, &holes)].into_iter().chain(other).collect();
            excuse_late_copies(copies.iter_mut().map(|copy| (copy, true)).collect());
            assert_eq!(copies[0].needs_backup, needs_backup, "{copies:?}");
        }
    }
}
