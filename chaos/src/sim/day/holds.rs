use super::{DAY_MS, DaySimulation};
use crate::sim::coverage::Condition;
use mux_raft::machine::command::{Command, FinalOutcome, HtlcFinal, NewInvoice, ProposedHtlc};
use mux_raft::machine::model::reply::{HtlcReply, Reply};
use mux_raft::machine::model::{InvoiceKind, InvoiceTerms, Verdict};
use mux_raft::types::{BlockHeight, CircuitKey, Msat, PaymentHash, PaymentSecret, Preimage};
use rand::RngExt as _;
use std::ops::RangeInclusive;

/// The probability of a new payment in each step.
const PAYS: f64 = 0.05;
const CHAN_ID: u64 = 7;
const AMOUNT: Msat = Msat(1_000);
/// The final CLTV delta of each invoice (`MIN_FINAL_CLTV`), and the blocks until a new HTLC expires (`BLOCKS`). Both
/// are low so that many HTLCs reach their deadline within a day.
const MIN_FINAL_CLTV: u16 = 18;
const BLOCKS: RangeInclusive<BlockHeight> = 40..=60;
/// The application settles this many blocks before LND auto-fails the HTLC. Negative values are too late.
const SETTLED_AT: RangeInclusive<i64> = -8..=20;
/// LND fails a held HTLC this many blocks before its expiry.
const LND_FAILS: BlockHeight = 19;

/// An invoice that waits for its application to settle it, with the single HTLC that pays it.
#[derive(Debug)]
pub(super) struct HeldPayment {
    /// The index of the front node that received the HTLC.
    pub(super) front: usize,
    htlc_id: u64,
    preimage: Preimage,
    /// Whether the cluster has known the preimage since the invoice was created. If so, it may decide to settle only if
    /// the usual preconditions hold, such as enough blocks before expiry.
    pub(super) is_preimage_given: bool,
    secret: PaymentSecret,
    pub(super) expiry: BlockHeight,
    /// The chain height at which the application settles the invoice.
    settled_at: BlockHeight,
    /// Whether the state machine has recorded the HTLC.
    taken: bool,
    settle_requested: bool,
    /// Whether the HTLC was decided, either to settle or to fail.
    pub(super) decided: bool,
}

fn terms(now_ms: u64) -> InvoiceTerms {
    InvoiceTerms {
        kind: InvoiceKind::Hold,
        amount_msat: AMOUNT,
        expires_at_ms: now_ms + DAY_MS,
        min_final_cltv: MIN_FINAL_CLTV,
        key_epoch: 0,
    }
}

impl DaySimulation {
    /// Starts a payment through a random node, with probability [`PAYS`].
    pub(super) fn pay(&mut self) {
        if !self.rng.random_bool(PAYS) {
            return;
        }
        let front = self.rng.random_range(0..self.fronts.len());
        let (preimage, secret) = (Preimage(self.rng.random()), PaymentSecret(self.rng.random()));
        let expiry = self.height + self.rng.random_range(BLOCKS);
        let lnd_fails_at = i64::from(expiry - mux_raft::machine::model::LND_INTERCEPT_DELTA);
        let settled_at = lnd_fails_at - self.rng.random_range(SETTLED_AT);
        let (hash, terms) = (preimage.payment_hash(), terms(self.time_ms));
        let invoice = NewInvoice {
            hash,
            secret: secret.clone(),
            terms,
            payment_request: String::new(),
            description: String::new(),
            description_hash: None,
        };
        let hold = HeldPayment {
            front,
            htlc_id: self.fronts[front].next_htlc,
            preimage,
            is_preimage_given: self.rng.random_bool(0.8),
            secret,
            expiry,
            settled_at: BlockHeight::try_from(settled_at).unwrap_or(expiry),
            taken: false,
            settle_requested: false,
            decided: false,
        };
        self.fronts[front].next_htlc += 1;
        self.apply(if hold.is_preimage_given {
            Command::AddInvoiceWithPreimage(Box::new(invoice), hold.preimage.clone())
        } else {
            Command::AddInvoice(Box::new(invoice))
        });
        self.holds.insert(hash, hold);
    }

    /// Advances each payment: proposes its HTLC until it is recorded, settles it when the application wants to, and
    /// reports LND's final resolution.
    pub(super) fn advance_holds(&mut self) {
        let open: Vec<PaymentHash> = self.holds.keys().copied().collect();
        for hash in open {
            let Some(hold) = self.holds.get(&hash) else { continue };
            if !hold.taken {
                self.propose_htlc(hash);
            } else if hold.decided {
                self.end(hash);
            } else if !hold.settle_requested && self.height >= hold.settled_at {
                let preimage = Some(hold.preimage.clone());
                self.apply(Command::SettleInvoice { hash, set_id: None, preimage, keep_intent: true });
                if let Some(hold) = self.holds.get_mut(&hash) {
                    hold.settle_requested = true;
                    if !hold.is_preimage_given && !hold.decided {
                        self.wrong.push(format!(
                            "hold invoice {hash} was not decided when its preimage was supplied"
                        ));
                    }
                }
            }
        }
    }

    fn propose_htlc(&mut self, hash: PaymentHash) {
        let Some(hold) = self.holds.get(&hash) else { return };
        let front = &self.fronts[hold.front];
        let (node, Some(session)) = (front.node, front.session) else { return };
        let proposed = ProposedHtlc {
            chan_id: CHAN_ID,
            htlc_id: hold.htlc_id,
            hash,
            secret: hold.secret.clone(),
            terms: terms(self.time_ms),
            total_msat: AMOUNT,
            outgoing_amount_msat: AMOUNT,
            incoming_amount_msat: AMOUNT,
            outgoing_expiry: hold.expiry,
            incoming_expiry: hold.expiry,
            auto_fail_height: hold.expiry - LND_FAILS,
            on_chain: false,
        };
        let (expiry, is_first) = (hold.expiry, front.tip.is_none());
        // The HTLC may have come too close to expiry while no replica could propose it.
        let is_late = expiry < self.height + BLOCKS.start();
        match self.apply(Command::OfferHtlcs { node, session, offers: vec![proposed] }) {
            Some(Reply::Offers(replies)) => match replies.first() {
                Some(HtlcReply::Stale) => {
                    self.coverage.met_if(Condition::NoHeight, is_first);
                }
                Some(HtlcReply::Decided(Verdict::Fail(reason))) if !is_late => {
                    self.wrong.push(format!("{hash} was rejected at height {}: {reason:?}", self.height));
                }
                reply => {
                    let refused = matches!(reply, Some(HtlcReply::Decided(_)));
                    if let Some(hold) = self.holds.get_mut(&hash) {
                        (hold.taken, hold.decided) = (true, refused);
                    }
                }
            },
            other => self.wrong.push(format!("unexpected reply to OfferHtlcs: {other:?}")),
        }
    }

    /// Applies LND's final resolution of the HTLC.
    fn end(&mut self, hash: PaymentHash) {
        let Some(hold) = self.holds.remove(&hash) else { return };
        let (node, htlc_id) = (self.fronts[hold.front].node, hold.htlc_id);
        let settled = self.state.receiving.verdict(&CircuitKey { node, chan_id: CHAN_ID, htlc_id })
            == Some(Verdict::Settle);
        let outcome = if settled { FinalOutcome::Settled } else { FinalOutcome::Failed };
        self.apply(Command::HtlcFinals {
            node,
            finals: vec![HtlcFinal { chan_id: CHAN_ID, htlc_id, outcome }],
        });
    }
}
