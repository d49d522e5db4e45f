//! Budgets: the limits within which the macaroons of one root key may pay.
//!
//! A payment in flight reserves its amount and its fee limit. A payment that succeeded is charged to the hour in which
//! it ended.

use super::{Sending, SendingHandler};
use crate::machine::applications::Applications;
use crate::machine::model::payment::{BudgetLimits, Failure, FailureReason};
use crate::machine::model::reply::{Reason, Rejection, Reply};
use crate::mutant::{Mutant, planted};
use crate::types::{LogTimeMs, Msat};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of budgets, including revoked ones.
pub const BUDGETS_MAX: usize = 1_000;

/// The maximum length of a budget's name.
pub const BUDGET_NAME_BYTES_MAX: usize = 64;

const HOUR_MS: LogTimeMs = 3_600_000;

/// A root key's right to pay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Budget {
    /// A name for display.
    pub name: String,
    /// The limits.
    pub limits: BudgetLimits,
    /// The charged msat by hour since the Unix epoch.
    spent: BTreeMap<u64, u64>,
}

impl Budget {
    /// Returns the charges of the current hour and of the 24 hours before it.
    #[must_use]
    pub fn spent_msat(&self, now_ms: LogTimeMs) -> u64 {
        self.spent.range(first_hour(now_ms)..).map(|(_, msat)| *msat).fold(0, u64::saturating_add)
    }

    pub(super) fn charge(&mut self, now_ms: LogTimeMs, msat: u64) {
        self.spent = self.spent.split_off(&first_hour(now_ms));
        let hour = self.spent.entry(now_ms / HOUR_MS).or_default();
        *hour = hour.saturating_add(msat);
    }
}

fn first_hour(now_ms: LogTimeMs) -> u64 {
    (now_ms / HOUR_MS).saturating_sub(24)
}

impl Sending {
    /// Returns the amounts and fee limits of a root key's payments in flight.
    #[must_use]
    pub fn reserved_msat(&self, root_key: u64) -> u64 {
        let own = self.all_in_flight().filter(|payment| payment.root_key == root_key);
        own.flat_map(|payment| [payment.amount_msat.0, payment.fee_limit_msat.0]).fold(0, u64::saturating_add)
    }

    pub(crate) fn active_budget(&self, applications: &Applications, root_key: u64) -> Option<&Budget> {
        let is_revoked = applications.root_keys.get(&root_key).is_some_and(|key| key.revoked);
        self.budgets.get(&root_key).filter(|_| !is_revoked)
    }

    /// Checks a new payment against its budget, and returns its fee limit.
    pub(crate) fn check_budget(
        &self,
        applications: &Applications,
        time_ms: LogTimeMs,
        root_key: u64,
        amount: Msat,
        fee_limit: Msat,
    ) -> Result<Msat, Failure> {
        let refuse = |detail| Err(Failure::new(FailureReason::OverBudget, detail));
        let Some(budget) = self.active_budget(applications, root_key) else {
            return refuse(format!("root key {root_key} has no budget"));
        };
        let limits = budget.limits;
        if amount > limits.payment_max_msat {
            return refuse(format!("the budget allows at most {} per payment", limits.payment_max_msat));
        }
        let fee_limit = fee_limit.min(limits.fee_max(amount));
        let reserved = if planted(Mutant::SendIgnoresReserved) { 0 } else { self.reserved_msat(root_key) };
        let used = budget.spent_msat(time_ms).saturating_add(reserved);
        let left = Msat(limits.day_max_msat.0.saturating_sub(used));
        if amount.checked_add(fee_limit).is_none_or(|cost| cost > left) {
            return refuse(format!("the budget has {left} left of its {} per day", limits.day_max_msat));
        }
        Ok(fee_limit)
    }

    /// Checks that a root key may have a budget with this name.
    pub(crate) fn check_new_budget(
        &self,
        applications: &Applications,
        root_key: u64,
        name: &str,
    ) -> Result<(), Rejection> {
        let invalid = |why| Err(Rejection::Invalid(why));
        if name.is_empty() || name.len() > BUDGET_NAME_BYTES_MAX {
            return invalid(Reason::BudgetNameLength(BUDGET_NAME_BYTES_MAX));
        }
        let mut others = self.budgets.keys().filter(|id| **id != root_key);
        if others.any(|id| self.active_budget(applications, *id).is_some_and(|budget| budget.name == name)) {
            return invalid(Reason::BudgetNameTaken(name.to_owned()));
        }
        if self.budgets.contains_key(&root_key) {
            return Ok(());
        }
        if root_key == 0 || applications.root_keys.contains_key(&root_key) {
            return invalid(Reason::RootKeyNotNew(root_key));
        }
        if self.budgets.len() >= BUDGETS_MAX {
            return invalid(Reason::TooManyBudgets(BUDGETS_MAX));
        }
        Ok(())
    }

    pub(crate) fn put_budget(&mut self, root_key: u64, name: &str, limits: BudgetLimits) {
        let budget = self.budgets.entry(root_key).or_default();
        (budget.name, budget.limits) = (name.to_owned(), limits);
    }

    pub(crate) fn remove_budget(&mut self, root_key: u64) {
        self.budgets.remove(&root_key);
    }
}

impl SendingHandler<'_> {
    pub(super) fn set_budget(&mut self, root_key: u64, name: &str, limits: BudgetLimits) -> Reply {
        let unreserved = self.applications.check_unreserved(self.rules, root_key);
        if let Err(rejection) =
            unreserved.and_then(|()| self.sending.check_new_budget(self.applications, root_key, name))
        {
            return Reply::Rejected(rejection);
        }
        let registered = self.applications.set_root_key(root_key, false);
        if registered == Reply::Done {
            self.sending.put_budget(root_key, name, limits);
        }
        registered
    }
}
