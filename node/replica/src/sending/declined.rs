//! Notes the sends that are declined without a record, in at most one Raft entry per second and budget.

use super::Sender;
use super::timers::{CALL_TIMEOUT, RETRY_PAUSE};
use mux_raft::machine::sending::{DECLINED_MAX, SendingCommand};
use mux_raft::types::{ApplicationId, PaymentHash, Scope};
use muxd_common::task;
use std::sync::Arc;
use tokio::time::{Instant, sleep};

/// The most hashes in one note, which must fit into an entry of 7 KB.
const NOTE_MAX: usize = 1_500;

impl Sender {
    /// Makes every replica track this hash as FAILED for this budget while it has no payment, even if the call ends now.
    pub fn note_declined(self: &Arc<Self>, root_key: u64, hash: &PaymentHash) {
        if self.read(|state| state.sending.was_declined(root_key, hash)) {
            return;
        }
        let quota = self.quota(Scope::of(ApplicationId::of_budget_key(root_key)), Some(root_key));
        let mut waiting = quota.declined.lock();
        let has_task = !waiting.is_empty();
        if waiting.len() < DECLINED_MAX {
            waiting.insert(hash.into());
        }
        drop(waiting);
        if has_task {
            return;
        }
        let sender = Arc::clone(self);
        task::spawn(self.stop.clone().run_until_cancelled_owned(Box::pin(async move {
            let mut has_more = true;
            while has_more {
                let _turn = quota.pace_note().await;
                let hashes = {
                    let mut waiting = quota.declined.lock();
                    has_more = waiting.len() > NOTE_MAX;
                    std::iter::from_fn(|| waiting.pop_first()).take(NOTE_MAX).collect()
                };
                let command = SendingCommand::NoteDeclined { root_key, hashes };
                // Meanwhile, later sends wait for the next note.
                while let Err(error) = sender.commit(command.clone(), Instant::now() + CALL_TIMEOUT).await {
                    tracing::debug!(root_key, %error, "could not note declined sends yet");
                    sleep(RETRY_PAUSE).await;
                }
            }
        })));
    }
}
