use super::{DAY_MS, Day};
use crate::sim::coverage::Condition;
use mux_raft::machine::command::{Command, FinalOutcome, HtlcFinal, HtlcOffer, NewInvoice};
use mux_raft::machine::model::{InvoiceKind, InvoiceTerms, Verdict};
use mux_raft::machine::reply::{OfferReply, Reply};
use mux_raft::types::{BlockHeight, CircuitKey, Msat, PaymentHash, PaymentSecret, Preimage};
use rand::Rng as _;
use std::ops::RangeInclusive;

/// That somebody pays, in one step.
const PAYS: f64 = 0.05;
const CHAN_ID: u64 = 7;
const AMOUNT: Msat = Msat(1_000);
/// Blocks that the invoice asks for, and those that an HTLC has: few, so that many run short in a day.
const MIN_FINAL_CLTV: u16 = 18;
const BLOCKS: RangeInclusive<BlockHeight> = 40..=60;
/// Blocks before LND's own deadline at which applications settle. Some are late.
const SETTLED_AT: RangeInclusive<i64> = -8..=20;
/// LND fails what is held so many blocks before its expiry.
const LND_FAILS: BlockHeight = 19;

/// An invoice that waits for its application, with the one HTLC that pays it.
#[derive(Debug)]
pub(super) struct Hold {
    /// Over which node.
    pub(super) front: usize,
    htlc_id: u64,
    preimage: Preimage,
    /// The cluster has had the preimage from the start, so the settlement preconditions apply.
    pub(super) is_preimage_given: bool,
    secret: PaymentSecret,
    pub(super) expiry: BlockHeight,
    /// The chain's height at which the application settles it.
    settled_at: BlockHeight,
    /// The log knows the HTLC.
    taken: bool,
    asked: bool,
    /// One way or the other.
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

impl Day {
    /// Somebody may pay an invoice over one of the nodes.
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
        let hold = Hold {
            front,
            htlc_id: self.fronts[front].next_htlc,
            preimage,
            is_preimage_given: self.rng.random_bool(0.8),
            secret,
            expiry,
            settled_at: BlockHeight::try_from(settled_at).unwrap_or(expiry),
            taken: false,
            asked: false,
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

    /// Each is offered until the log has it, settled when its application wants to, and ended by its LND node.
    pub(super) fn go_on_with_holds(&mut self) {
        let open: Vec<PaymentHash> = self.holds.keys().copied().collect();
        for hash in open {
            let Some(hold) = self.holds.get(&hash) else { continue };
            if !hold.taken {
                self.offer(hash);
            } else if hold.decided {
                self.end(hash);
            } else if !hold.asked && self.height >= hold.settled_at {
                let preimage = Some(hold.preimage.clone());
                self.apply(Command::SettleInvoice { hash, set_id: None, preimage, keep_intent: true });
                if let Some(hold) = self.holds.get_mut(&hash) {
                    hold.asked = true;
                    if !hold.is_preimage_given && !hold.decided {
                        self.wrong
                            .push(format!("hold invoice {hash} was not decided when it got its preimage"));
                    }
                }
            }
        }
    }

    fn offer(&mut self, hash: PaymentHash) {
        let Some(hold) = self.holds.get(&hash) else { return };
        let front = &self.fronts[hold.front];
        let (node, Some(session)) = (front.node, front.session) else { return };
        let offer = HtlcOffer {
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
        // Blocks may have run short while nobody could take it.
        let is_late = expiry < self.height + BLOCKS.start();
        match self.apply(Command::OfferHtlcs { node, session, offers: vec![offer] }) {
            Some(Reply::Offers(replies)) => match replies.first() {
                Some(OfferReply::Stale) => {
                    self.coverage.met_times(Condition::NoHeight, u64::from(is_first));
                }
                Some(OfferReply::Decided(Verdict::Fail(reason))) if !is_late => {
                    self.wrong.push(format!("{hash} was refused at height {}: {reason:?}", self.height));
                }
                reply => {
                    let refused = matches!(reply, Some(OfferReply::Decided(_)));
                    if let Some(hold) = self.holds.get_mut(&hash) {
                        (hold.taken, hold.decided) = (true, refused);
                    }
                }
            },
            other => self.wrong.push(format!("an offer was answered with {other:?}")),
        }
    }

    /// LND says how the HTLC ended.
    fn end(&mut self, hash: PaymentHash) {
        let Some(hold) = self.holds.remove(&hash) else { return };
        let (node, htlc_id) = (self.fronts[hold.front].node, hold.htlc_id);
        let settled =
            self.state.verdict(&CircuitKey { node, chan_id: CHAN_ID, htlc_id }) == Some(Verdict::Settle);
        let outcome = if settled { FinalOutcome::Settled } else { FinalOutcome::Failed };
        self.apply(Command::HtlcFinals {
            node,
            finals: vec![HtlcFinal { chan_id: CHAN_ID, htlc_id, outcome }],
        });
    }
}
