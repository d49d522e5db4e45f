//! The steps that a disaster run with internal payments adds.

use super::Disaster;
use crate::check::disaster::{FinalRecords, IssuedInvoice};
use crate::sim::coverage::Condition;
use crate::sim::host::HostId;
use crate::sim::random;
use crate::sim::sending::KeyedPayouts;
use crate::sim::world::replica_host::ReplicaHost;
use crate::sim::world::sending_checks;
use mux_raft::machine::State;
use mux_raft::machine::receiving::internal::INTERNAL_CHAN_ID;
use mux_raft::types::{CircuitKey, NodePubkey};
use std::time::Duration;

/// The number of orders that start just before a disaster.
const BURST: usize = 8;

/// The time for which the replicas then run without reaching a proxy. They do not notice that yet.
const CUT_OFF: Duration = Duration::from_millis(500);

/// The time limit for two reconciliations of the outgoing payments, and for the last payments, in seconds.
const FINISH_WITHIN_S: u32 = 300;

impl Disaster {
    pub(super) fn start_own_order(&self) {
        if let Some(own) = self.own.as_ref().filter(|_| self.members > 0 && !self.shop.is_closed()) {
            self.clients.spawn(own.at_first(self.members).order());
        }
    }

    pub(super) fn start_keyed_payouts(&self) {
        if let Some(keyed) = self.keyed.clone() {
            self.network.name(&KeyedPayouts::SERVER.to_string(), self.clients.id());
            self.clients.spawn(keyed.run(self.port.clone()));
        }
    }

    /// Lets internal payments go on while their entries reach no proxy. Returns the blocked directions.
    pub(super) fn cut_off_copies(&mut self) -> Result<Vec<(HostId, HostId)>, String> {
        if self.own.is_none() {
            return Ok(Vec::new());
        }
        (0..BURST).for_each(|_| self.start_own_order());
        let delay = random::time_in(&mut self.rng, &(100..=400));
        self.run_for(delay)?;
        let replicas = self.hosts.iter().map(ReplicaHost::host_id);
        let cut: Vec<_> =
            replicas.flat_map(|from| self.lnds.iter().map(move |lnd| (from, lnd.proxy_host_id()))).collect();
        self.log(format_args!("no replica reaches a proxy"));
        cut.iter().for_each(|(from, to)| self.network.hold(*from, *to));
        self.run_for(CUT_OFF)?;
        let waits = self
            .leader()
            .is_some_and(|leader| leader.read(|state| state.receiving.promised_invoices().count() > 0));
        self.coverage.met_if(Condition::InternalAwaitedCopy, waits);
        Ok(cut)
    }

    /// Reports a backup, once no restore can follow.
    pub(super) fn confirm_backup(&self) {
        if let Some((own, leader)) = self.own.as_ref().zip(self.leader()) {
            let (cluster_id, time_ms) = (self.fronts.config.api.cluster_id, leader.read(State::time_ms));
            self.clients.spawn(own.at_first(self.members).confirm_backup(cluster_id, time_ms));
        }
    }

    /// Reconciles the outgoing payments, repeats every idempotency key, and pays every own invoice again.
    pub(super) fn finish_own_payments(&mut self) -> Result<(), String> {
        // `pay_all_again` waits for the keyed payouts, which end only after this call.
        if let Some(sending) = self.sending.as_ref().filter(|_| self.keyed.is_some()) {
            sending.stop();
        }
        let own = self.own.as_ref().map(|own| own.at_first(self.members).pay_all_again());
        let Some(task) = own.and_then(|own| self.clients.spawn(own)) else { return Ok(()) };
        for _ in 0..FINISH_WITHIN_S {
            self.accept_gaps();
            self.confirm_backup();
            if self.run_until(Duration::from_secs(1), |_| task.is_finished())? {
                return Ok(());
            }
        }
        Err(format!("internal: the payments did not end within {FINISH_WITHIN_S} s without faults"))
    }

    /// Returns the violations in the keyed payouts and the own invoices. Adds the latter to the records, so that the other checks cover them too.
    pub(super) fn check_own_payments(&self, records: &mut FinalRecords) -> Vec<String> {
        let Some((own, leader)) = self.own.as_ref().zip(self.leader()) else { return Vec::new() };
        let cell = leader.replica.cell();
        for payment in own.paid(&cell) {
            let key =
                CircuitKey { node: NodePubkey::INTERNAL, chan_id: INTERNAL_CHAN_ID, htlc_id: payment.index };
            records.received.entry(payment.hash).or_default().insert(key, payment.amount_msat.0);
        }
        let issued =
            |(hash, amount_msat)| (hash, IssuedInvoice { amount_msat, restores: 0, is_paid_out: false });
        self.shop.history().invoices.extend(own.amounts().into_iter().map(issued));
        let payouts = sending_checks::payouts(&self.lnds, &self.coverage);
        let of_keys = self.keyed.as_ref().map(|keyed| keyed.check(&payouts)).unwrap_or_default();
        [of_keys, own.check(&cell, &self.lnds, payouts)].concat()
    }
}
