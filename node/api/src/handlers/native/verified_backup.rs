//! Records a verified backup in the metrics, on the replicas and in the proxies' journals.
//!
//! Only this process tells the journals. If this replica restarts before it reaches a proxy, that journal's alarms
//! stay on until the next backup.

use crate::handlers::shared::context::Context;
use crate::handlers::shared::last_backup::{record_backup_saved, record_backup_stored};
use futures::future::join_all;
use mux_proto::mux::proxy::v1::UpdateJournalRequest;
use mux_proto::mux::v1::ConfirmBackupRequest;
use mux_raft::machine::State;
use mux_raft::types::LogTimeMs;
use muxd_common::task;
use muxd_replica::link::{FrontNodeView, JournalView, Links};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn confirm_backup(context: &Arc<Context>, request: &ConfirmBackupRequest) {
    let now_ms = context.wiring.clock.wall_ms();
    record_backup_saved(now_ms);
    record_backup_stored(now_ms);
    // A journal keeps the highest time, so one in the future would silence its alarms.
    let time_ms = request.log_time_ms.min(now_ms.max(context.read_cluster(State::time_ms)));
    let is_own = time_ms > 0 && request.cluster_id[..] == context.config.cluster_id;
    if is_own && context.verified_backup_ms.fetch_max(time_ms, Ordering::Relaxed) == 0 {
        task::spawn(context.stop().run_until_cancelled_owned(update_journals(Arc::clone(context))));
    }
    // A stored receipt from before 0.8.0 names neither the cluster nor the time.
    if is_own || request.cluster_id.is_empty() {
        context.announce_backup(if is_own { context.calendar().date(time_ms) } else { now_ms }).await;
    }
}

/// Never returns, because a proxy may become reachable, or get a new journal, at any time.
async fn update_journals(context: Arc<Context>) {
    loop {
        let time_ms = context.verified_backup_ms.load(Ordering::Relaxed);
        let views = context.running_links.get().map(Links::views).unwrap_or_default();
        join_all(views.into_iter().map(|view| update_journal(view, time_ms))).await;
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn update_journal(view: FrontNodeView, backup_time_ms: LogTimeMs) {
    if let (Some(client), JournalView::Present(status)) = (view.client, view.journal)
        && status.backup_time_ms < backup_time_ms
        && let Err(error) =
            client.update_journal(UpdateJournalRequest { backup_time_ms, ..Default::default() }).await
    {
        tracing::debug!(front_node = view.alias, %error, "cannot report a backup to the proxy; retrying");
    }
}
