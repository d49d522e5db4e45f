//! Prints the results of `bench features`.

use super::{number, table};
use crate::bench::{FeatureFigure, FeatureResults, FeatureRun};
use crate::progress::ProgressLog;

pub(super) fn print(progress: &ProgressLog, results: &FeatureResults) {
    let FeatureResults { small, large, lnd } = results;
    let sizes = [small, large].map(|run| format!("{} invoices", run.invoices));
    let mut header = vec!["Feature (ms)", "interface", &sizes[0], &sizes[1], "growth"];
    header
        .extend(lnd.iter().map(|(store, _)| *store).chain((!lnd.is_empty()).then_some("to the faster LND")));
    let mut rows = table(&header);
    for FeatureFigure { name, interface, value } in &large.figures {
        let same = |run: &FeatureRun| {
            Some(run.figures.iter().find(|one| one.name == *name && one.interface == *interface)?.value)
        };
        let early = same(small).filter(|early| *early > 0.0);
        let cells = [early, Some(*value), early.map(|early| value / early)]
            .map(|cell| cell.map(number).unwrap_or_default());
        let mut row = [[name.clone(), (*interface).to_owned()].as_slice(), &cells].concat();
        let theirs = Vec::from_iter(lnd.iter().filter_map(|(_, run)| same(run)));
        row.extend(
            theirs
                .iter()
                .copied()
                .chain(theirs.iter().copied().reduce(f64::min).map(|best| value / best))
                .map(number),
        );
        rows.add_row(row);
    }
    progress.print(&format!("\n{rows}"));
}
