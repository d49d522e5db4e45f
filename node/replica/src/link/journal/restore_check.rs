//! Checks a front node once after a restore, before it may receive a payment of an earlier invoice.
//!
//! The same steps withdraw a payment from a fenced replica. An accepted invoice stays with that replica, whose application
//! may have paid out, so they are repeated when it is no longer accepted.

use super::late_receipts::LateReader;
use super::{JournalError, ReceiptSource};
use mux_proto::lnrpc::Channel;
use mux_proto::mux::proxy::v1::{
    CheckFenceRequest, UpdateJournalRequest, fence_status::Verdict, journal_gap::Kind,
};
use mux_raft::machine::Command;
use mux_raft::machine::restore::{PENDING_PER_ENTRY_MAX, PendingHtlc, RecoveryCommand};
use mux_raft::types::PaymentHash;
use muxd_front_node::{LndClient, NodeKind};

/// The proxy's limit for a cursor.
const CURSOR_BYTES_MAX: usize = 64;

/// Returns the payments that a fenced replica could settle through this endpoint, and that this cluster has not accepted.
pub(super) fn due_withdrawals(source: &ReceiptSource, client: &LndClient) -> Vec<PaymentHash> {
    source.consensus.state().read(|state| {
        let payments = state.sets().unaccepted_fenced_payments(source.node);
        // Another endpoint of the node does not have the receipt of such a settle.
        let here = payments.filter(|(_, proxy)| !source.can_bypass || *proxy == client.endpoint());
        here.map(|(hash, _)| *hash).collect()
    })
}

/// Reads the journal if the restore could not, or if another cluster has written to it since.
///
/// Then reports the journal's cursor, and the pending HTLCs of a node whose journal may not name them all.
pub(super) async fn check(source: &ReceiptSource, client: &LndClient) -> Result<(), JournalError> {
    let (node, consensus) = (source.node, &source.consensus);
    let propose = |command| consensus.propose(Command::Recovery(command), None);
    let withdrawn = due_withdrawals(source, client);
    if !withdrawn.is_empty() {
        let withdrawn_hashes = withdrawn.iter().map(|hash| hash.0.to_vec().into()).collect();
        let fence = client.check_fence(CheckFenceRequest { withdrawn_hashes, ..Default::default() }).await?;
        if fence.is_some_and(|fence| fence.verdict() != Verdict::Current) {
            return Ok(());
        }
    }
    let status = client.update_journal(UpdateJournalRequest::default()).await?;
    let cursor = status.as_ref().map(|status| status.cursor.iter().copied().take(CURSOR_BYTES_MAX).collect());
    let has_fenced_settle =
        status.iter().flat_map(|status| &status.gaps).any(|gap| gap.kind() == Kind::FencedSettle);
    let is_unread = has_fenced_settle
        || (status.is_none() && !withdrawn.is_empty())
        || consensus.state().read(|state| {
            state.restore.awaits_journal(&node) || state.restore.has_journal_changed(&node, cursor.as_ref())
        });
    match (LateReader::new(source, client).filter(|_| is_unread), &status) {
        (Some(reader), Some(status)) => reader.read(status).await?,
        // Another endpoint may have the journal.
        (Some(reader), None) if !source.can_bypass || !withdrawn.is_empty() => reader.give_up().await?,
        _ => {}
    }
    for hashes in withdrawn.chunks(PENDING_PER_ENTRY_MAX) {
        propose(RecoveryCommand::FinishWithdrawal { node, hashes: hashes.to_vec() }).await?;
    }
    if !consensus.state().read(|state| state.restore.awaits_check(&node)) {
        return Ok(());
    }
    if consensus.state().read(|state| {
        state.restore.has_gap_at(&node) || state.restore.has_journal_changed(&node, cursor.as_ref())
    }) {
        let pending: Vec<_> = client.list_channels_patiently().await?.iter().flat_map(held_htlcs).collect();
        for htlcs in pending.chunks(PENDING_PER_ENTRY_MAX) {
            propose(RecoveryCommand::NotePending { node, htlcs: htlcs.to_vec() }).await?;
        }
        // Core Lightning delivers the HTLCs of a closing channel at once. LND's call needs an optional permission and the
        // chain backend.
        if client.kind() == NodeKind::Lnd && client.has_unconfirmed_close().await.unwrap_or(true) {
            propose(RecoveryCommand::NoteClosing { node }).await?;
        }
    }
    propose(RecoveryCommand::FinishCheck { node, cursor }).await?;
    Ok(())
}

pub(super) fn held_htlcs(channel: &Channel) -> impl Iterator<Item = PendingHtlc> {
    let held = channel.pending_htlcs.iter().filter(|htlc| htlc.incoming && htlc.forwarding_channel == 0);
    held.filter_map(|htlc| {
        let hash = PaymentHash::try_from(&*htlc.hash_lock).ok()?;
        Some(PendingHtlc {
            chan_id: channel.chan_id,
            htlc_id: htlc.htlc_index,
            hash,
            expiry: htlc.expiration_height,
        })
    })
}
