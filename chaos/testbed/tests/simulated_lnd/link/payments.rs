//! Test HTLCs, and a screener that checks only the base fee. A payment is identified by the byte that fills its preimage.

use mux_proto::lndsim::v1::AddHtlcRequest;
use mux_raft::consensus::Consensus;
use mux_raft::local::LocalConsensus;
use mux_raft::machine::Command;
use mux_raft::machine::command::ProposedHtlc;
use mux_raft::machine::model::{FailReason, FrontNodePolicy, InvoiceKind, InvoiceTerms};
use mux_raft::types::{Msat, PaymentHash, PaymentSecret, Preimage};
use muxd_lightning::htlc::{Failure, FrontNodeCode, HtlcRequest};
use muxd_lightning::screen::{HtlcScreener, RejectCause, ScreenContext, Screened};
use muxd_replica::NodeWiring;
use muxd_replica::config::Security;
use muxd_replica::definition::Definition;
use muxd_replica::link::{Links, LinksConfig};
use parking_lot::{Condvar, Mutex};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

pub(super) const HEIGHT: u32 = 800;
const SCID: u64 = 9_000_000 << 40;
pub(super) const POLICY: FrontNodePolicy =
    FrontNodePolicy { scid: SCID, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
pub(super) const CHANNEL: u64 = 77;
pub(super) const AMOUNT: u64 = 10_000;
pub(super) const TIME: u64 = 1_700_000_000_000;

pub(super) fn hash(payment: u8) -> PaymentHash {
    Preimage([payment; 32]).payment_hash()
}

#[derive(Default)]
pub(super) struct TestScreener {
    blocked: Mutex<bool>,
    unblocked: Condvar,
    asked: AtomicBool,
}

impl TestScreener {
    /// Makes every preimage request block, which stalls the link.
    pub(super) fn block(&self) {
        *self.blocked.lock() = true;
    }

    /// Unblocks the requests for a preimage.
    pub(super) fn unblock(&self) {
        *self.blocked.lock() = false;
        self.unblocked.notify_all();
    }

    /// Returns whether a preimage has been requested.
    pub(super) fn was_asked(&self) -> bool {
        self.asked.load(Ordering::SeqCst)
    }
}

impl HtlcScreener for TestScreener {
    fn may_be_ours(&self, scid: u64) -> bool {
        scid == SCID
    }

    fn screen(&self, request: &HtlcRequest, context: &ScreenContext) -> Screened {
        if request.incoming_amount_msat
            < request.outgoing_amount_msat + u64::from(context.policy.fee_base_msat)
        {
            let failure = Failure::Code(FrontNodeCode::InvalidOnionKey);
            return Screened::Reject { failure, cause: RejectCause::IncomingAmount };
        }
        let key = request.id.unwrap();
        let payment = (0..=u8::MAX).find(|payment| request.payment_hash == hash(*payment).0[..]).unwrap();
        Screened::Offer(Box::new(ProposedHtlc {
            chan_id: key.chan_id,
            htlc_id: key.htlc_id,
            hash: hash(payment),
            secret: PaymentSecret([payment; 32]),
            terms: InvoiceTerms {
                kind: InvoiceKind::Stateless,
                amount_msat: Msat(AMOUNT),
                expires_at_ms: TIME + 3_600_000,
                min_final_cltv: 18,
                key_epoch: 0,
            },
            total_msat: Msat(AMOUNT),
            outgoing_amount_msat: Msat(request.outgoing_amount_msat),
            incoming_amount_msat: Msat(request.incoming_amount_msat),
            outgoing_expiry: request.outgoing_expiry,
            incoming_expiry: request.incoming_expiry,
            auto_fail_height: u32::try_from(request.auto_fail_height).unwrap(),
            on_chain: false,
        }))
    }

    fn failure(&self, _: &HtlcRequest, _: FailReason) -> Failure {
        Failure::Code(FrontNodeCode::InvalidOnionKey)
    }

    fn preimage(&self, _: &PaymentHash, secret: &PaymentSecret) -> Option<Preimage> {
        self.asked.store(true, Ordering::SeqCst);
        let mut blocked = self.blocked.lock();
        while *blocked {
            // The simulated LND shares the runtime, and must keep running.
            tokio::task::block_in_place(|| self.unblocked.wait(&mut blocked));
        }
        Some(Preimage(secret.0))
    }
}

/// Returns the Raft log of a new cluster that takes payments.
pub(super) fn new_log() -> Arc<LocalConsensus> {
    let log = LocalConsensus::new(1, TIME);
    log.commit(Command::raise_feature_level(), None);
    Arc::new(log)
}

/// Starts the links with a [`TestScreener`].
pub(super) fn start_links(config: LinksConfig, consensus: Arc<dyn Consensus>) -> Links {
    let definition = Definition::without_key(config.definition(&Security::default()));
    Links::start(config, definition, consensus, Arc::new(TestScreener::default()), NodeWiring::default())
}

/// Returns an HTLC that pays the virtual node.
pub(super) fn htlc(payment: u8) -> AddHtlcRequest {
    AddHtlcRequest {
        chan_id: CHANNEL,
        payment_hash: hash(payment).0.to_vec().into(),
        outgoing_amount_msat: AMOUNT,
        outgoing_expiry: HEIGHT + 120,
        incoming_amount_msat: AMOUNT,
        incoming_expiry: HEIGHT + 200,
        outgoing_requested_chan_id: SCID,
        onion_blob: vec![payment; 1366].into(),
        ..AddHtlcRequest::default()
    }
}

/// Returns an HTLC for another node.
pub(super) fn forward() -> AddHtlcRequest {
    AddHtlcRequest { outgoing_requested_chan_id: 5, ..htlc(9) }
}
