use super::rounds::{ROUNDS_THAT_COUNT, StorageFault};
use crate::provenance::Provenance;
use comfy_table::{Table, presets::ASCII_MARKDOWN};
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Debug, Default, Serialize)]
pub(super) struct StorageReport {
    pub(super) run: Provenance,
    pub(super) seed: u64,
    pub(super) rounds: BTreeMap<StorageFault, u64>,
    /// Number of power cuts and kills at each fault point.
    pub(super) points: BTreeMap<&'static str, u64>,
    /// Required fault points and conditions that a sufficiently long run did not reach.
    pub(super) missed: Vec<&'static str>,
    /// Number of corrupted data directories that the replica refused to use. `unharmed` counts those in which the
    /// corruption was harmless.
    pub(super) refused: u64,
    pub(super) unharmed: u64,
    /// Number of rounds in which a log write was actually short: partly written, with the rest rejected.
    pub(super) short: u64,
    /// Number of distinct acknowledgements that the replica made.
    pub(super) acknowledged: u64,
    /// Number of acknowledgement checks. Each round rechecks all acknowledgements for the current data directory.
    pub(super) looked_for: u64,
    /// Number of acknowledgement checks in rounds without a violation.
    pub(super) found: u64,
    /// Differences from the acknowledged state, and other misbehavior.
    pub(super) violations: Vec<String>,
}

impl StorageReport {
    /// Records the reader's output (`reply`) from a round that checked `acknowledgements` acknowledgements.
    pub(super) fn record_verification(&mut self, acknowledgements: u64, reply: &str) {
        self.looked_for += acknowledgements;
        match reply {
            "good" => self.found += acknowledgements,
            other => self.violations.push(other.to_owned()),
        }
    }

    pub(super) fn is_good(&self) -> bool {
        self.violations.is_empty() && self.missed.is_empty()
    }

    /// Returns whether the run has too few rounds to be conclusive.
    fn is_short(&self) -> bool {
        self.rounds.values().sum::<u64>() < ROUNDS_THAT_COUNT
    }

    fn acknowledgements(&self) -> String {
        format!(
            "Acknowledgements: {} in total, all rechecked after every round: {} checks, {} passed.",
            self.acknowledged, self.looked_for, self.found
        )
    }

    pub(super) fn print(&self, json: bool) {
        let mut table = Table::new();
        table.load_style(ASCII_MARKDOWN).set_header(["Fault", "times"]);
        for (kind, times) in &self.rounds {
            table.add_row([kind.text().to_owned(), times.to_string()]);
        }
        for (point, times) in &self.points {
            table.add_row([format!("… at {point}"), times.to_string()]);
        }
        println!("\n{table}");
        println!(
            "Corrupted data directories: {} refused, {} harmless. Short writes: {}.",
            self.refused, self.unharmed, self.short
        );
        println!("{}", self.acknowledgements());
        for violation in &self.violations {
            println!("VIOLATION: {violation}");
        }
        if !self.missed.is_empty() {
            println!("The run does not count, because these never occurred: {}.", self.missed.join(", "));
        }
        if self.is_short() {
            println!("Fewer than {ROUNDS_THAT_COUNT} rounds: this is only a smoke test.");
        }
        if json {
            println!("{}", serde_json::to_string(self).unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledgements_and_verifications_are_counted_separately() {
        let mut report = StorageReport::default();
        report.record_verification(3, "good");
        report.record_verification(5, "good");
        report.acknowledged += 5;
        let summary = report.acknowledgements();
        assert!(summary.contains("5 in total") && summary.contains("8 checks, 8 passed"), "{summary}");
        assert!(report.violations.is_empty());
    }

    #[test]
    fn a_verification_with_losses_is_not_reported_as_successful() {
        let mut report = StorageReport::default();
        report.record_verification(3, "good");
        report.record_verification(4, "bad 1 discrepancies: invoice 2 is lost");
        report.acknowledged += 4;
        let json = serde_json::to_value(&report).unwrap();
        for (field, count) in [("acknowledged", 4), ("looked_for", 7), ("found", 3)] {
            assert_eq!(json[field], count, "{field}");
        }
        assert_eq!(report.violations, ["bad 1 discrepancies: invoice 2 is lost"]);
    }
}
