//! The end of a run: lets all payments finish, pays every invoice again, and compares the records.

use super::Disaster;
use crate::check::disaster::FinalRecords;
use crate::sim::coverage::Condition;
use crate::sim::sending::OwnPayments;
use crate::sim::world::ledger_checks;
use crate::sim::world::replica_host::ReplicaHost;
use mux_raft::archive::{FoundInvoice, InvoiceOrder, InvoicePage};
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::State;
use mux_raft::machine::model::InvoiceState;
use mux_raft::types::{CircuitKey, PaymentHash};
use std::collections::BTreeMap;
use std::time::Duration;

const STEP: Duration = Duration::from_secs(1);

/// The number of steps in which a payment finishes unless it needs blocks.
const STEPS_WITHOUT_BLOCKS: u32 = 25;

/// The number of steps after which every HTLC has expired.
const STEPS_MAX: u32 = 125;

const BLOCKS_PER_STEP: u32 = 2;

/// The time that the subscribers get to catch up.
const DELIVERY: Duration = Duration::from_secs(20);

impl Disaster {
    /// Returns the violations.
    pub(super) fn audit(&mut self) -> Result<Vec<String>, String> {
        self.log(format_args!("all faults end"));
        self.shop.set_closed(true);
        self.heal()?;
        self.finish_payments()?;
        self.call("a new payment", self.shop.clone().sell_one())?;
        self.finish_own_payments()?;
        self.clients.spawn(self.shop.clone().pay_all_again());
        self.finish_payments()?;
        let books = self.read_books()?;
        // A gap that a late journal has closed excuses nothing.
        let gaps = self
            .leader()
            .map(|leader| leader.read(|state| state.restore.all_restore_gaps().cloned().collect()));
        let mut records =
            FinalRecords { received: self.read_ledgers(&books), books, gaps: gaps.unwrap_or_default() };
        self.coverage.met_if(Condition::JournalReadLate, records.gaps.is_empty() && !self.gaps.is_empty());
        let is_missing = |hash| !records.books.contains_key(hash);
        self.coverage.met_if(Condition::PaymentLostInGap, records.received.keys().any(is_missing));
        let own_violations = self.check_own_payments(&mut records);
        let deadline = self.now + DELIVERY;
        loop {
            self.accept_gaps();
            self.run_for(STEP)?;
            let violations = self.shop.history().check(&records);
            if violations.is_empty() || self.now >= deadline {
                let violations =
                    [own_violations, violations, self.shop.check_blinded(&records.books)].concat();
                return Ok(if violations.is_empty() { self.check_ledger(&records) } else { violations });
            }
        }
    }

    fn check_ledger(&self, records: &FinalRecords) -> Vec<String> {
        let members = self.hosts[..self.members].iter().filter_map(ReplicaHost::replica);
        let ahead = members.max_by_key(|one| one.applied_index());
        let mut moved = ledger_checks::incoming(&self.lnds, &records.gaps);
        ledger_checks::add_outgoing(
            &mut moved,
            &self.lnds,
            self.sending.as_ref(),
            &self.config,
            &self.coverage,
        );
        ledger_checks::compare(ahead, &self.fronts, &moved, self.chain.height())
    }

    /// Runs until no payment is in flight, or until the checks can report those that are stuck.
    fn finish_payments(&mut self) -> Result<(), String> {
        let is_final =
            |state: &State| state.receiving.decided_from(1).all(|one| one.state != InvoiceState::Settling);
        for step in 0..STEPS_MAX {
            self.confirm_backup();
            self.accept_gaps();
            self.run_for(STEP)?;
            let is_paying =
                self.shop.in_flight() > 0 || self.own.as_ref().is_some_and(OwnPayments::is_paying_outside);
            if !is_paying && self.leader().is_some_and(|leader| leader.read(is_final)) {
                break;
            }
            if step >= STEPS_WITHOUT_BLOCKS {
                self.mine(BLOCKS_PER_STEP);
            }
        }
        Ok(())
    }

    /// Returns the leader's invoices, and records their indexes.
    pub(super) fn read_books(&self) -> Result<BTreeMap<PaymentHash, FoundInvoice>, String> {
        let Some(leader) = self.leader() else { return Ok(BTreeMap::new()) };
        let page = InvoicePage {
            order: InvoiceOrder::Added,
            first: 1,
            last: u64::MAX,
            newest_first: false,
            limit: 100_000,
        };
        let books = leader.replica.state().list_invoices(page).map_err(|error| error.to_string())?;
        books.iter().for_each(|found| self.shop.history().note_indexes(&found.invoice));
        Ok(books.into_iter().map(|found| (found.invoice.hash, found)).collect())
    }

    /// Returns the amounts that the front nodes received, and adds the history of each HTLC to the trace.
    ///
    /// After a force-close, LND claims an HTLC by itself if it knows the preimage. No interceptor can prevent that, so
    /// such a claim of a repeated payment is left out.
    fn read_ledgers(
        &self,
        books: &BTreeMap<PaymentHash, FoundInvoice>,
    ) -> BTreeMap<PaymentHash, BTreeMap<CircuitKey, u64>> {
        let mut received = BTreeMap::<_, BTreeMap<_, _>>::new();
        for lnd in &self.lnds {
            let htlcs: Vec<_> = lnd.running().into_iter().flat_map(|node| node.ledger().htlcs).collect();
            for htlc in &htlcs {
                let Ok(hash) = PaymentHash::try_from(&*htlc.payment_hash) else { continue };
                let key = CircuitKey { node: lnd.node(), chan_id: htlc.chan_id, htlc_id: htlc.htlc_id };
                self.log(format_args!(
                    "{} {key} of {hash}: added at {}, delivered {} times, paid: {}, {:?}, {:?}",
                    lnd.alias(),
                    htlc.added_unix_ms,
                    htlc.offers,
                    htlc.node_paid,
                    htlc.r#final,
                    htlc.answers
                ));
                let is_repeated = || {
                    let paid =
                        htlcs.iter().filter(|one| one.node_paid && one.payment_hash == htlc.payment_hash);
                    paid.flat_map(|one| &one.r#final).any(|end| end.unix_ms < htlc.added_unix_ms)
                };
                let is_own_claim = htlc.r#final.as_ref().is_some_and(|end| !end.offchain)
                    && htlc.answers.iter().all(|answer| answer.action != "SETTLE")
                    && !books.get(&hash).is_some_and(|found| found.htlcs.iter().any(|one| one.key == key));
                if htlc.node_paid && !(is_own_claim && is_repeated()) {
                    received.entry(hash).or_default().insert(key, htlc.outgoing_amount_msat);
                }
            }
        }
        received
    }
}
