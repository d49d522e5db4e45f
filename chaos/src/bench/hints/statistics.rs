//! Summarizes payments as success rates and attempts, with 95 % confidence intervals.

use serde::Serialize;

/// The quantile of the normal distribution for a 95 % interval.
const Z: f64 = 1.96;

/// One payment, made once for each rule.
#[derive(Clone, Copy, Debug)]
pub(super) struct Trial {
    /// The amount in percent of the reachable liquidity.
    pub(super) amount_percent: f64,
    /// The attempts with the replica's rule and with all nodes named. `None` if the payment failed.
    pub(super) attempts: [Option<u32>; 2],
}

/// The outcomes of the same payments under each rule.
#[derive(Clone, Debug, Serialize)]
pub struct HintComparison {
    /// What the payments have in common.
    pub name: String,
    /// Number of payments for each rule.
    pub payments: usize,
    /// The replica's rule.
    pub new: HintRuleStats,
    /// Invoices that name every front node.
    pub all: HintRuleStats,
}

/// The outcomes under one rule.
#[derive(Clone, Debug, Serialize)]
pub struct HintRuleStats {
    /// Number of successful payments.
    pub paid: usize,
    /// The success rate, in percent.
    pub paid_percent: f64,
    /// The Wilson score interval of the success rate, in percent.
    pub paid_interval: [f64; 2],
    /// The mean number of attempts. It covers only the payments that succeeded under every rule, so that a rule is not
    /// charged for completing difficult ones.
    pub attempts: f64,
    /// Half the width of the interval of `attempts`.
    pub attempts_margin: f64,
}

impl HintComparison {
    pub(super) fn of(name: String, trials: &[Trial]) -> Self {
        let [new, all] = [0, 1].map(|rule| HintRuleStats::of(trials, rule));
        Self { name, payments: trials.len(), new, all }
    }
}

impl HintRuleStats {
    fn of(trials: &[Trial], rule: usize) -> Self {
        let paid = trials.iter().filter(|trial| trial.attempts[rule].is_some()).count();
        let always_paid = trials.iter().filter(|trial| trial.attempts.iter().all(Option::is_some));
        let attempts: Vec<_> = always_paid.filter_map(|trial| trial.attempts[rule]).map(f64::from).collect();
        let count = attempts.len().max(1) as f64;
        let mean = attempts.iter().sum::<f64>() / count;
        let variance = attempts.iter().map(|one| (one - mean).powi(2)).sum::<f64>() / (count - 1.0).max(1.0);
        let payments = trials.len().max(1) as f64;
        let rate = paid as f64 / payments;
        Self {
            paid,
            paid_percent: rate * 100.0,
            paid_interval: wilson_interval(rate, payments).map(|bound| bound * 100.0),
            attempts: mean,
            attempts_margin: Z * (variance / count).sqrt(),
        }
    }
}

fn wilson_interval(rate: f64, count: f64) -> [f64; 2] {
    let weight = Z * Z / count;
    let margin = (weight * rate * (1.0 - rate) + weight * weight / 4.0).sqrt();
    [-margin, margin].map(|offset| ((rate + weight / 2.0 + offset) / (1.0 + weight)).clamp(0.0, 1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_matches_known_values() {
        let permille = |rate, count| wilson_interval(rate, count).map(|bound| (bound * 1e3).round());
        assert_eq!(permille(0.5, 100.0), [404.0, 596.0]);
        assert_eq!(permille(1.0, 10.0), [722.0, 1_000.0]);
    }

    #[test]
    fn attempts_cover_only_the_payments_that_every_rule_completed() {
        let trials = [[Some(2), Some(3)], [None, Some(9)], [None; 2]]
            .map(|attempts| Trial { amount_percent: 1.0, attempts });
        let all = HintComparison::of(String::new(), &trials);
        assert_eq!((all.new.paid, all.all.paid), (1, 2));
        assert_eq!([all.new.attempts, all.all.attempts], [2.0, 3.0]);
    }
}
