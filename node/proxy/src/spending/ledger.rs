//! The pure accounting of the proxy's cap. A request counts with its fee limit until LND reports what it cost.

use anyhow::bail;
use mux_proto::lnrpc::Payment;
use mux_proto::lnrpc::payment::PaymentStatus;
use muxd_front_node::{TAG_RECORD, settled_msat};
use std::collections::BTreeMap;

pub(super) const DAY_S: u64 = 86_400;

/// The most requests in a day. This bounds the memory that a replica can make the proxy use.
const REQUESTS_MAX: usize = 500_000;

struct Charge {
    started_s: u64,
    msat: u64,
    /// Whether `msat` is the limit per payment, because an earlier process sent the request and it is in flight.
    is_assumed: bool,
    /// Whether LND has reported the end of the payment.
    has_ended: bool,
}

/// The cluster's payments of the last day, by tag.
pub(super) struct Ledger {
    payment_max_msat: u64,
    day_max_msat: u64,
    charges: BTreeMap<Vec<u8>, Charge>,
}

impl Ledger {
    pub(super) fn new(payment_max_msat: u64, day_max_msat: u64) -> Self {
        Self { payment_max_msat, day_max_msat, charges: BTreeMap::new() }
    }

    /// Updates a payment's charge from LND's record. Ignores payments that the cluster did not send.
    pub(super) fn observe(&mut self, payment: &Payment) {
        let Some(tag) = payment.first_hop_custom_records.get(&TAG_RECORD) else { return };
        let value_msat = payment.value_msat.unsigned_abs();
        let created_s = payment.creation_time_ns.unsigned_abs().div_ceil(1_000_000_000);
        // LND does not report the fee limit of a payment in flight.
        let charge = self.charges.entry(tag.to_vec()).or_insert_with(|| Charge {
            started_s: created_s,
            msat: self.payment_max_msat.max(value_msat),
            is_assumed: true,
            has_ended: false,
        });
        // A replica can reuse a tag that the ledger has forgotten. The old record must not release the new charge.
        if created_s.saturating_add(DAY_S / 2) < charge.started_s {
            return;
        }
        charge.has_ended = has_ended(payment);
        charge.is_assumed &= !charge.has_ended;
        match payment.status() {
            PaymentStatus::Succeeded if let Some(cost_msat) = cost_msat(payment) => charge.msat = cost_msat,
            PaymentStatus::Failed => charge.msat = 0,
            _ if charge.msat == 0 => charge.msat = self.payment_max_msat.max(value_msat),
            _ => {}
        }
    }

    /// Like [`Self::observe`], for a record that may be older than what the ledger knows.
    pub(super) fn observe_late(&mut self, payment: &Payment) {
        let tag = payment.first_hop_custom_records.get(&TAG_RECORD);
        if has_ended(payment) || tag.is_some_and(|tag| !self.charges.contains_key(&tag[..])) {
            self.observe(payment);
        }
    }

    /// Returns the start of the oldest payment whose end could lower its charge.
    pub(super) fn oldest_open_s(&self) -> Option<u64> {
        self.charges
            .values()
            .filter(|charge| !charge.has_ended && charge.msat > 0)
            .map(|charge| charge.started_s)
            .min()
    }

    pub(super) fn release(&mut self, tag: &[u8]) {
        if let Some(charge) = self.charges.get_mut(tag) {
            charge.msat = 0;
        }
    }

    pub(super) fn has_room(&mut self, msat: u64, now_s: u64) -> bool {
        self.used_msat(now_s).saturating_add(msat) <= self.day_max_msat
    }

    fn used_msat(&mut self, now_s: u64) -> u64 {
        self.charges.retain(|_, charge| charge.started_s.saturating_add(DAY_S) >= now_s);
        self.charges.values().map(|charge| charge.msat).fold(0, u64::saturating_add)
    }

    /// Returns the most that a new request may cost.
    pub(super) fn cost_max_msat(&mut self, now_s: u64) -> u64 {
        let used_msat = self.used_msat(now_s);
        self.day_max_msat.saturating_sub(used_msat).min(self.payment_max_msat)
    }

    /// Returns whether the end of a payment could raise [`Self::cost_max_msat`].
    pub(super) fn may_allow_more(&mut self, now_s: u64) -> bool {
        self.cost_max_msat(now_s) < self.payment_max_msat && self.oldest_open_s().is_some()
    }

    /// Returns whether only assumed charges leave no room for a request.
    pub(super) fn may_get_room(&mut self, msat: u64, now_s: u64) -> bool {
        !self.has_room(msat, now_s) && {
            let known = self.charges.values().filter(|charge| !charge.is_assumed);
            known.map(|charge| charge.msat).fold(msat, u64::saturating_add) <= self.day_max_msat
        }
    }

    /// Charges a request, or explains why it is not allowed.
    pub(super) fn charge(&mut self, tag: &[u8], msat: u64, now_s: u64) -> anyhow::Result<()> {
        if msat > self.payment_max_msat {
            bail!(
                "its amount and fee limit exceed sending.payment_max_sat ({})",
                self.payment_max_msat / 1_000
            );
        }
        if !self.has_room(msat, now_s) || self.charges.len() >= REQUESTS_MAX {
            bail!(
                "sending.day_max_sat ({}) or {REQUESTS_MAX} requests per day are reached",
                self.day_max_msat / 1_000
            );
        }
        // The failure of an earlier request with the tag would release this one's charge.
        if self.charges.contains_key(tag) {
            bail!("its tag was used before");
        }
        let charge = Charge { started_s: now_s, msat, is_assumed: false, has_ended: false };
        self.charges.insert(tag.to_vec(), charge);
        Ok(())
    }
}

fn has_ended(payment: &Payment) -> bool {
    matches!(payment.status(), PaymentStatus::Succeeded | PaymentStatus::Failed)
}

/// Returns what a payment that succeeded cost, if its record shows that. In a listing without hops, LND's SQL store
/// reports every fee as 0, but it still has the amount of each HTLC.
fn cost_msat(payment: &Payment) -> Option<u64> {
    let whole_msat = payment.value_msat.unsigned_abs().saturating_add(payment.fee_msat.unsigned_abs());
    settled_msat(payment).or_else(|| (payment.fee_msat != 0).then_some(whole_msat))
}
