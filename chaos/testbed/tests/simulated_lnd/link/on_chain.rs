//! Tests that a link proves the claim of an HTLC on chain, also if its zero-conf channel was opened and closed between
//! two lookups, or if the link moves.

use super::lnd::{TestLnd, until};
use super::payments::{AMOUNT, hash, htlc, new_log, start_links};
use super::takeover::ReplicaView;
use mux_proto::lndsim::v1::{
    AddHtlcRequest, ForceCloseRequest, MineBlocksRequest, OpenChannelRequest, SetStageLimitRequest, Stage,
};
use mux_raft::consensus::Consensus;
use mux_raft::local::LocalConsensus;
use mux_raft::machine::model::InvoiceState;
use mux_testbed::lndsim::core::Command;
use muxd_replica::link::{LinkPhase, Links};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// LND's first alias scid.
const ALIAS: u64 = 16_000_000 << 40;

struct ClaimFixture {
    lnd: TestLnd,
    log: Arc<LocalConsensus>,
    links: Links,
}

impl ClaimFixture {
    /// Starts a link that knows only what the Raft log has.
    async fn start(lnd: TestLnd, log: Arc<LocalConsensus>) -> Self {
        let replica = Arc::clone(&log);
        Self::start_on(lnd, log, replica).await
    }

    async fn start_on(lnd: TestLnd, log: Arc<LocalConsensus>, replica: Arc<dyn Consensus>) -> Self {
        let links = start_links(lnd.links_config(), replica);
        until("the link is up", || links.status()[0].phase == LinkPhase::Up && lnd.has_interceptor()).await;
        Self { lnd, log, links }
    }

    async fn pay_and_close(&self, payment: u8) {
        let chan_id = ALIAS + u64::from(payment);
        self.open_with_part(chan_id, payment, AMOUNT);
        self.close(chan_id).await;
    }

    /// Opens a channel whose peer never signs, and adds an HTLC that is large enough for an output.
    fn open_with_part(&self, chan_id: u64, payment: u8, outgoing_amount_msat: u64) {
        let lnd = &self.lnd;
        lnd.run(Command::OpenChannel(OpenChannelRequest { chan_id, csv_delay: 360, ..Default::default() }));
        let limit = Stage::Mailbox.into();
        lnd.run(Command::SetStageLimit(SetStageLimitRequest { chan_id, limit, release_after_ms: 0 }));
        lnd.add(AddHtlcRequest {
            chan_id,
            incoming_amount_msat: 1_000_000,
            outgoing_amount_msat,
            ..htlc(payment)
        });
    }

    /// Force-closes a channel once its HTLC is settled, and waits until the Raft log has that HTLC as on chain.
    async fn close(&self, chan_id: u64) {
        let lnd = &self.lnd;
        let is_answered = |on_chain: bool| {
            let htlcs = lnd.node.ledger().htlcs;
            let mut answers =
                htlcs.iter().filter(|htlc| htlc.chan_id == chan_id).flat_map(|htlc| &htlc.answers);
            answers.any(|answer| answer.on_chain == on_chain)
        };
        until("the HTLC is settled", || is_answered(false)).await;
        lnd.run(Command::ForceClose(ForceCloseRequest { chan_id, ..Default::default() }));
        let is_recorded = || self.unresolved().contains(&(chan_id, true));
        until("the HTLC is settled on chain", || is_answered(true) && is_recorded()).await;
    }

    /// Returns the channel of each unresolved HTLC, and whether the HTLC is on chain.
    fn unresolved(&self) -> Vec<(u64, bool)> {
        let node = self.lnd.pubkey();
        self.log.state().read(|state| {
            state.receiving.unresolved_htlcs(&node).map(|htlc| (htlc.key.chan_id, htlc.on_chain)).collect()
        })
    }

    fn mine(&self, blocks: u32) {
        self.lnd.run(Command::MineBlocks(MineBlocksRequest { blocks }));
    }

    async fn until_proved(&self, payment: u8) {
        let state =
            || self.log.state().find_invoice(&hash(payment)).unwrap().map(|found| found.invoice.state);
        until("the invoice is SETTLED", || state() == Some(InvoiceState::Settled)).await;
        assert!(
            self.lnd.node.ledger().htlcs.iter().all(|htlc| htlc.r#final.is_none()),
            "the CSV delay has ended"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_on_a_short_lived_zero_conf_channel_is_proved_without_pending_channels() {
    let lnd = TestLnd::start().await;
    lnd.node.refuse_admin_macaroon("/lnrpc.Lightning/PendingChannels", "permission denied");
    let rig = ClaimFixture::start(lnd, new_log()).await;
    rig.pay_and_close(1).await;
    rig.mine(6);
    // A new stream looks the HTLCs up at once.
    rig.lnd.run(Command::EndStream);
    rig.until_proved(1).await;
}

/// Otherwise no verification would ever end while the link moves more often than an owner can read the blocks.
#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_loses_the_link_while_it_reads_blocks_still_proves_the_claim() {
    let log = new_log();
    let replica = ReplicaView::new(&log, 1);
    let rig = ClaimFixture::start_on(TestLnd::start().await, log, Arc::clone(&replica) as _).await;
    rig.pay_and_close(1).await;
    rig.mine(6);
    rig.lnd.stall_backend(true);
    let reads = || rig.lnd.node.admitted_calls("/chainrpc.ChainKit/GetBlockHash");
    let before = reads();
    rig.lnd.run(Command::EndStream);
    until("the link owner waits for a block", || reads() > before).await;

    // Replica 2 does not run, so only the former owner can find the proof.
    replica.stays.store(true, Ordering::SeqCst);
    let assign = mux_raft::machine::Command::AssignLink { node: rig.lnd.pubkey(), replica: Some(2) };
    rig.log.propose(assign, None).await.unwrap();
    until("the former owner releases the stream", || !rig.lnd.has_interceptor()).await;
    rig.lnd.stall_backend(false);
    rig.until_proved(1).await;
    assert!(!rig.lnd.has_interceptor(), "the link has moved back");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_never_saw_the_zero_conf_channels_proves_their_claims() {
    let first = ClaimFixture::start(TestLnd::start().await, new_log()).await;
    first.pay_and_close(1).await;
    // The scan must start at the earlier commitment, and continue to the later one.
    first.mine(10);
    first.pay_and_close(2).await;
    first.links.stop().await;
    until("the slot is free", || !first.lnd.has_interceptor()).await;
    first.mine(6);
    let second = ClaimFixture::start(first.lnd, first.log).await;
    second.until_proved(1).await;
    second.until_proved(2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_claim_of_an_equal_part_does_not_settle_a_part_whose_channel_lnd_has_lost() {
    let (lost, kept) = (ALIAS, ALIAS + 1);
    let first = ClaimFixture::start(TestLnd::start().await, new_log()).await;
    first.open_with_part(lost, 1, AMOUNT / 2);
    first.open_with_part(kept, 1, AMOUNT / 2);
    first.close(lost).await;
    first.links.stop().await;

    // This node has the same key, but only one of the channels.
    let second = ClaimFixture::start(TestLnd::start().await, first.log).await;
    second.open_with_part(kept, 1, AMOUNT / 2);
    second.close(kept).await;
    second.mine(6);
    second.lnd.run(Command::EndStream);
    // The link verifies claims in the order of their channel ids.
    until("only the lost part is unresolved", || second.unresolved() == [(lost, true)]).await;
}

/// LND 0.22 stores the preimage of a settle that reaches the channel's link, and then claims without the interceptor.
#[tokio::test(flavor = "multi_thread")]
async fn a_claim_is_proved_although_lnd_does_not_deliver_its_htlc_from_the_chain() {
    let rig = ClaimFixture::start(TestLnd::start().await, new_log()).await;
    let (lnd, chan_id) = (&rig.lnd, ALIAS + 1);
    lnd.set_flags(|flags| flags.version = Some("0.22.0-beta".into()));
    rig.open_with_part(chan_id, 1, AMOUNT);
    lnd.run(Command::SetStageLimit(SetStageLimitRequest {
        chan_id,
        limit: Stage::Sent.into(),
        release_after_ms: 0,
    }));
    until("the peer has the preimage", || lnd.node.ledger().htlcs[0].preimage_revealed).await;
    lnd.run(Command::ForceClose(ForceCloseRequest { chan_id, wait_for_block: true, ..Default::default() }));
    // A new stream looks the HTLCs up at once.
    for _ in 0..2 {
        let lookups = || lnd.node.admitted_calls("/lnrpc.Lightning/PendingChannels");
        let before = lookups();
        lnd.run(Command::EndStream);
        until("the link sees that the close is unconfirmed", || lookups() > before).await;
    }
    assert_eq!(rig.unresolved(), [(chan_id, false)], "such a channel may still need a force-close");
    rig.mine(13);
    lnd.run(Command::EndStream);
    rig.until_proved(1).await;
    assert_eq!((rig.unresolved(), lnd.node.ledger().htlcs[0].offers), (Vec::new(), 1));
}
