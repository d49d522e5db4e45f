//! Peers that jam a front node with unpaid parts, forwards to invented scids, and forwards that the next hop holds.
//!
//! Junk parts are not in the payment ledger, so the final comparison reports any that LND collects.

use super::kind::PaymentKind;
use super::runner::PaymentRunner;
use crate::nemesis::clients::invoice_request;
use crate::payer::invoice::PayableInvoice;
use crate::payer::onion::{self, HintedHop, PartTerms};
use crate::payer::{FrontPeer, NewHtlc, RetryPolicy};
use crate::sim::lnd::FORWARD_CHANNEL;
use crate::sim::random;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// The largest junk part. All junk parts of a set together are smaller than any honest part.
pub const JUNK_MAX_MSAT: u64 = 10;

/// The number of junk parts for the peer's own invoice. The range spans the share and the slots of a small channel.
const OWN_PARTS: RangeInclusive<usize> = 10..=35;
const OWN_INVOICE_MSAT: u64 = 1_000_000;

/// The choices for the number of junk parts for an honest payer's invoice. The last one can fill a set.
const VICTIM_PARTS: [usize; 4] = [1, 3, 8, 36];
const VICTIMS: usize = 2;

const INVENTED_SCIDS: RangeInclusive<usize> = 1..=6;
const HELD_FORWARDS: RangeInclusive<usize> = 4..=32;

/// The interval between two HTLCs of a jamming peer, in milliseconds.
const PAUSE_MS: RangeInclusive<u64> = 0..=20;

/// An attack on the front node with this index.
#[derive(Clone, Copy, Debug)]
pub enum JammingAttack {
    /// Junk parts for the peer's own invoice and for those of honest payers, and forwards to invented scids.
    Flood(usize),
    /// Many forwards, which the next hop holds.
    SlowForwards(usize),
}

impl PaymentRunner {
    /// Starts an attack in new tasks.
    pub(super) fn begin_attack(&self, attack: JammingAttack, rng: &mut StdRng) {
        let mut forward = |at, count, scid| {
            let (count, rng) = (rng.random_range(count), StdRng::from_rng(rng));
            tokio::spawn(self.clone().send_forwards(at, scid, count, rng));
        };
        match attack {
            JammingAttack::SlowForwards(at) => forward(at, HELD_FORWARDS, Some(FORWARD_CHANNEL)),
            JammingAttack::Flood(at) => {
                forward(at, INVENTED_SCIDS, None);
                tokio::spawn(self.clone().flood_own_invoice(at, StdRng::from_rng(rng)));
                for _ in 0..VICTIMS {
                    let parts = rng.random_range(1..=4);
                    let kinds =
                        [PaymentKind::Pay, PaymentKind::Pay, PaymentKind::Stateless, PaymentKind::Held];
                    let kind = kinds[rng.random_range(0..kinds.len())](parts);
                    self.begin_payment(kind, true, rng);
                }
            }
        }
    }

    /// Sends forwards without retrying them. Without an `scid`, each names a channel that does not exist.
    async fn send_forwards(self, at: usize, scid: Option<u64>, count: usize, mut rng: StdRng) {
        let give_up_after = Duration::from_secs(3_600);
        let once = RetryPolicy { retry_for: Duration::ZERO, give_up_after, ..RetryPolicy::default() };
        for _ in (0..count).take_while(|_| !self.clients.is_over()) {
            let scid = scid.unwrap_or_else(|| FORWARD_CHANNEL + rng.random_range(1..1 << 16));
            let (payer, amount_msat) =
                (self.payer.with_patience(once.clone()), rng.random_range(1_000..900_000));
            tokio::spawn(async move { payer.pay_foreign(at, scid, amount_msat).await });
            sleep(random::time_in(&mut rng, &PAUSE_MS)).await;
        }
    }

    async fn flood_own_invoice(self, at: usize, mut rng: StdRng) {
        let request = invoice_request("junk", OWN_INVOICE_MSAT);
        let Ok(made) = self.clients.roster.any(&mut rng).add_invoice(request).await else { return };
        let parts = rng.random_range(OWN_PARTS);
        self.send_junk((made.payment_request, OWN_INVOICE_MSAT), Some(at), parts, rng).await;
    }

    /// Starts sending junk parts for an honest payer's invoice, and returns when that payer should start.
    pub(super) async fn flood_invoice(&self, payment_request: &str, amount_msat: u64, rng: &mut StdRng) {
        let parts = VICTIM_PARTS[rng.random_range(0..VICTIM_PARTS.len())];
        let invoice = (payment_request.to_owned(), amount_msat);
        tokio::spawn(self.clone().send_junk(invoice, None, parts, StdRng::from_rng(rng)));
        sleep(random::time_in(rng, &(0..=1_000))).await;
    }

    /// Sends junk parts through the node with index `at`, or through random nodes. Either all parts name the invoice's
    /// amount as their total, or they vary between that amount and three larger ones.
    async fn send_junk(
        self,
        (payment_request, amount_msat): (String, u64),
        at: Option<usize>,
        parts: usize,
        mut rng: StdRng,
    ) {
        let Ok(invoice) = PayableInvoice::parse(&payment_request) else { return };
        let (peers, excess_max) = (self.payer.peers(), if rng.random_bool(0.5) { 0 } else { 3 });
        for _ in (0..parts).take_while(|_| !self.clients.is_over()) {
            let Some(peer) = at.map_or_else(|| peers.choose(&mut rng), |at| peers.get(at)) else { return };
            let total_msat = amount_msat + rng.random_range(0..=excess_max);
            let part_msat = rng.random_range(1..=JUNK_MAX_MSAT);
            tokio::spawn(send_part(Arc::clone(peer), invoice.clone(), part_msat, total_msat));
            sleep(random::time_in(&mut rng, &PAUSE_MS)).await;
        }
    }
}

/// Locks in one part with a valid onion. Returns `None` if the invoice does not name the node, or the node is down or
/// has no free slot.
async fn send_part(
    peer: Arc<dyn FrontPeer>,
    invoice: PayableInvoice,
    amount_msat: u64,
    total_msat: u64,
) -> Option<()> {
    let hint = invoice.hints.iter().find(|hint| hint.front == peer.node())?;
    let hop = HintedHop {
        front: hint.front,
        payee: invoice.payee,
        scid: hint.scid,
        fee_msat: hint.fee_msat(amount_msat)?,
        cltv_delta: hint.cltv_delta,
    };
    let terms = PartTerms {
        amount_msat,
        total_msat,
        height: peer.height().await.ok()?,
        // The same safety margin as an honest payer's.
        final_cltv: invoice.min_final_cltv + 3,
        hash: invoice.hash,
        secret: invoice.secret,
    };
    let built = onion::build(&hop, &terms).expect("a junk part should have a valid onion");
    let htlc = NewHtlc {
        hash: Some(invoice.hash),
        incoming_amount_msat: built.incoming_amount_msat,
        outgoing_amount_msat: built.outgoing_amount_msat,
        incoming_expiry: built.incoming_expiry,
        outgoing_expiry: built.outgoing_expiry,
        outgoing_scid: built.outgoing_scid,
        onion: built.packet.into(),
        ..NewHtlc::default()
    };
    peer.add_htlc(htlc).await.ok().map(drop)
}
