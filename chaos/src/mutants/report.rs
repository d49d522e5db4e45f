use super::disk::{ROUNDS, SEED, StorageResult};
use crate::provenance::Provenance;
use comfy_table::{Table, presets::ASCII_MARKDOWN};
use serde::Serialize;
use std::fmt;

/// Maximum length of a table cell, in characters. Longer texts are truncated.
const HOW_CHARS_MAX: usize = 160;

/// Truncates and escapes `text` for a Markdown table cell.
fn cell(text: &str) -> String {
    let text = text.replace('\n', " ").replace('|', "\\|");
    let short: String = text.chars().take(HOW_CHARS_MAX).collect();
    if short.len() < text.len() { format!("{short} …") } else { text }
}

#[derive(Clone, Debug, Serialize)]
pub(super) struct MutantResult {
    pub(super) name: &'static str,
    pub(super) description: &'static str,
    pub(super) caught: bool,
    /// The violation that exposed the mutant.
    pub(super) how: Option<String>,
    pub(super) seed: Option<u64>,
    /// Number of seeds that ran, including the one that detected the mutant.
    pub(super) seeds: u64,
    /// Wall-clock time since the first seed started, in seconds.
    pub(super) seconds: f64,
    /// Seeds that also fail without the mutant, and therefore prove nothing.
    pub(super) unsound: Vec<String>,
    /// Seeds that produced no result, with or without the mutant.
    pub(super) errors: Vec<String>,
    /// The result of the storage suite, for a disk mutant.
    pub(super) on_disk: Option<StorageResult>,
}

impl MutantResult {
    /// Returns whether any tool that should have detected the mutant did not.
    fn survived(&self) -> bool {
        !self.caught || matches!(self.on_disk, Some(StorageResult::Nothing { .. } | StorageResult::Failed(_)))
    }
}

impl fmt::Display for MutantResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, seeds, seconds) = (self.name, self.seeds, self.seconds);
        match (self.seed, &self.how) {
            (None, _) if !self.errors.is_empty() => write!(f, "{name}: NO RESULT from {seeds} seeds")?,
            (Some(seed), Some(how)) => write!(f, "{name}: seed {seed} in {seconds:.1} s: {how}")?,
            _ => write!(f, "{name}: SURVIVED {seeds} seeds in {seconds:.1} s")?,
        }
        if let Some(on_disk) = &self.on_disk {
            write!(f, "\n  on a real disk: {on_disk}")?;
        }
        self.errors.iter().try_for_each(|error| write!(f, "\n  ERROR: {error}"))?;
        self.unsound.iter().try_for_each(|problem| write!(f, "\n  UNSOUND: {problem}"))
    }
}

#[derive(Debug, Serialize)]
pub(super) struct MutantsReport {
    run: Provenance,
    /// Simulated seconds per seed.
    seconds: u64,
    budget_seconds: u64,
    pub(super) mutants: Vec<MutantResult>,
    /// The result of the storage suite without a mutant, if the suite ran.
    sound_on_disk: Option<StorageResult>,
}

impl MutantsReport {
    pub(super) fn new(seconds: u64, budget_seconds: u64, sound_on_disk: Option<StorageResult>) -> Self {
        Self { run: Provenance::here(), seconds, budget_seconds, mutants: Vec::new(), sound_on_disk }
    }

    fn survivors(&self) -> usize {
        self.mutants.iter().filter(|found| found.survived()).count()
    }

    /// Returns whether all mutants were detected and the storage suite passes without them.
    pub(super) fn is_good(&self) -> bool {
        let unsound =
            matches!(self.sound_on_disk, Some(StorageResult::Noticed { .. } | StorageResult::Failed(_)));
        self.survivors() == 0 && !unsound
    }

    pub(super) fn json(&self) -> String {
        serde_json::to_string(self).unwrap_or_default() + "\n"
    }

    pub(super) fn table(&self) -> Table {
        let mut table = Table::new();
        let header = ["Mutant", "Bug", "Violation", "Seed", "Seeds", "Time"];
        table.load_style(ASCII_MARKDOWN).set_header(header);
        for found in &self.mutants {
            let seed = found.seed.map_or_else(|| "–".to_owned(), |seed| seed.to_string());
            let how = match (&found.how, found.unsound.first(), found.errors.first()) {
                (_, Some(problem), _) => format!("INCONCLUSIVE: {problem}"),
                (_, None, Some(error)) => format!("NO RESULT: {error}"),
                (Some(how), None, None) => how.clone(),
                (None, None, None) => "SURVIVED".to_owned(),
            };
            let how = cell(&how);
            let (name, time) = (format!("`{}`", found.name), format!("{:.1} s", found.seconds));
            table.add_row([name, found.description.to_owned(), how, seed, found.seeds.to_string(), time]);
        }
        table
    }

    fn disk_table(&self) -> Table {
        let mut table = Table::new();
        table.load_style(ASCII_MARKDOWN).set_header(["Mutant", "Violation"]);
        let sound = self.sound_on_disk.iter().map(|on_disk| ("none".to_owned(), on_disk));
        let mutants = self.mutants.iter();
        let mutants =
            mutants.filter_map(|found| Some((format!("`{}`", found.name), found.on_disk.as_ref()?)));
        for (name, on_disk) in sound.chain(mutants) {
            table.add_row([name, cell(&on_disk.to_string())]);
        }
        table
    }

    pub(super) fn markdown(&self) -> String {
        let (all, left) = (self.mutants.len(), self.survivors());
        let (caught, seconds, budget) = (all - left, self.seconds, self.budget_seconds);
        let machine = &self.run.machine;
        format!(
            "# Mutation tests\n\nGenerated by `cargo run --release -p mux-chaos --features mutants --bin mutants -- \
             --markdown FILE`, on {machine}.\n\nEach deliberate bug in `raft/machine/src/mutant.rs` is enabled alone. The simulation \
             then runs seeds, each with {seconds} simulated seconds of faults, until it finds a violation or {budget} s have \
             passed. Every seed up to the one that caught the bug also passed without it.\n\n{caught} of {all} were caught. \
             *Seeds* is the number of seeds needed, and *Time* the wall-clock time. `--only NAME --seed S` reproduces a result \
             as long as the sources are unchanged.\n\n{}\n\n## On a real disk\n\nThe following mutants also run in the storage \
             suite, on a real file system that is shut down so that it loses unsynced data ({ROUNDS} rounds, seed \
             {SEED}).\n\n{}\n",
            self.table(),
            self.disk_table()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(name: &'static str, seed: Option<u64>) -> MutantResult {
        MutantResult {
            name,
            description: "x",
            caught: seed.is_some(),
            how: None,
            seed,
            seeds: 1,
            seconds: 0.5,
            unsound: Vec::new(),
            errors: Vec::new(),
            on_disk: None,
        }
    }

    #[test]
    fn a_mutant_with_an_error_is_listed_and_fails_the_report() {
        let mut report = MutantsReport::new(30, 120, None);
        let errors = vec!["seed 1: it hangs".to_owned()];
        report.mutants.push(MutantResult { caught: false, errors, ..found("one", None) });
        assert!(report.markdown().contains("NO RESULT: seed 1: it hangs"), "{}", report.markdown());
        assert!(!report.is_good(), "an error must fail the run");
    }

    #[test]
    fn the_page_counts_caught_mutants() {
        let mut report = MutantsReport::new(30, 120, None);
        report.mutants.push(found("one", Some(31)));
        report.mutants.push(found("two", None));
        let page = report.markdown();
        assert!(page.contains("\n1 of 2 were caught."), "{page}");
        assert!(!report.is_good());
    }
}
