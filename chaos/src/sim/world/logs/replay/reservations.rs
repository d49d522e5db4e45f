//! Checks after each entry that a reserved invoice waits for its internal payment.
//!
//! A proxy may have the reservation and no later entry, so a restore would contradict any other outcome.

use crate::sim::coverage::{Condition, Coverage};
use mux_raft::machine::model::{Event, EventKind, InvoiceKind};
use mux_raft::machine::receiving::internal::InternalCommand;
use mux_raft::machine::{Command, State};
use mux_raft::types::PaymentHash;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct ReservationChecker {
    /// The reserved invoices, each with whether the delivery settles it.
    reserved: BTreeMap<PaymentHash, bool>,
    /// The indexes of the payments that have made their reservation.
    payments: BTreeSet<u64>,
}

impl ReservationChecker {
    /// Checks one entry, and returns the invoice that it has reserved. `state` is the state after it.
    pub(super) fn check_entry(
        &mut self,
        state: &State,
        command: Option<&Command>,
        events: &[Event],
        coverage: &Coverage,
    ) -> Result<Option<PaymentHash>, String> {
        for Event { hash, kind, .. } in events {
            match (kind, self.reserved.get(hash)) {
                (EventKind::HtlcJoined { key, .. }, _) if key.node.is_internal() => {
                    _ = self.reserved.remove(hash)
                }
                (EventKind::HtlcJoined { .. }, Some(_))
                | (EventKind::Canceled | EventKind::Expired, Some(true)) => {
                    return Err(format!("internal: {hash} was reserved, but has the event {kind:?}"));
                }
                _ => {}
            }
        }
        self.reserved.retain(|hash, _| state.sending.internal_payment(hash).is_some());
        match command {
            Some(Command::OfferHtlcs { offers, .. } | Command::OfferHtlcsWithRecords { offers, .. }) => {
                let is_reserved = offers.iter().any(|one| self.reserved.contains_key(&one.hash));
                coverage.met_if(Condition::ReservedRefusedHtlc, is_reserved);
            }
            Some(Command::Internal(command)) => {
                if let InternalCommand::Reserve { hash, id, claim } = &**command
                    && state
                        .sending
                        .internal_payment(hash)
                        .is_some_and(|one| one.id == *id && self.payments.insert(one.index))
                {
                    self.reserved.insert(
                        *hash,
                        state.cluster.settings().auto_settle && claim.terms.kind != InvoiceKind::Hold,
                    );
                    return Ok(Some(*hash));
                }
            }
            _ => {}
        }
        Ok(None)
    }
}
