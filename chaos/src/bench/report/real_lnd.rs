//! Prints the results of `bench real-lnd`.

use super::{number, table};
use crate::bench::{FigureSummary, RealLndResults};
use crate::progress::ProgressLog;

pub(super) fn print(progress: &ProgressLog, results: &RealLndResults) {
    let cell = |of: &FigureSummary| format!("{} ({}–{})", number(of.median), number(of.min), number(of.max));
    let mut all =
        table(&["Median (range)", "plain LND", "cluster", "ratio", "ratio of a trivial interceptor"]);
    for (figure, cluster) in &results.cluster {
        let plain = results.plain.get(figure).map_or_else(String::new, cell);
        let ratio = results.ratios.get(figure).map_or_else(String::new, cell);
        let floor = results.interceptor_ratios.get(figure).map_or_else(String::new, cell);
        all.add_row([figure.to_string(), plain, cell(cluster), ratio, floor]);
    }
    progress.print(&format!(
        "\n{all}\nCPU times and counts are per payment. Each ratio compares the set-ups within a round."
    ));
}
