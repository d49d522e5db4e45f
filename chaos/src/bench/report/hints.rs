//! Prints the results of `bench hints`.

use super::table;
use crate::bench::{HintResults, HintRuleStats};
use crate::progress::ProgressLog;

pub(super) fn print(progress: &ProgressLog, hints: &HintResults) {
    let mut paid = table(&["Route hints: paid, %", "payments", "three hints", "all nodes"]);
    let mut attempts = table(&["Route hints: attempts", "three hints", "all nodes"]);
    for row in hints.scenarios.iter().chain(&hints.amounts) {
        let rules = [&row.new, &row.all];
        let rates = [row.name.clone(), row.payments.to_string()].into_iter().chain(rules.map(success_rate));
        paid.add_row(rates);
        let means = rules.map(|rule| format!("{:.2} ± {:.2}", rule.attempts, rule.attempts_margin));
        attempts.add_row([row.name.clone()].into_iter().chain(means));
    }
    progress.print(&format!("\n{paid}\n\n{attempts}"));
    progress
        .print("With 95 % intervals. Attempts are means over the payments that succeeded under both rules.");
}

fn success_rate(rule: &HintRuleStats) -> String {
    let [low, high] = rule.paid_interval;
    format!("{:.1} ({low:.0}–{high:.0})", rule.paid_percent)
}
