//! The figures of `bench real-lnd`, and their summary over the rounds.

use serde::Serialize;
use std::collections::BTreeMap;

/// What `bench real-lnd` measures. CPU times and counts are per payment under load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, derive_more::Display)]
#[serde(rename_all = "snake_case")]
pub enum Figure {
    /// Payments per second under load.
    #[display("payments/s")]
    PaymentsPerS,
    /// CPU time of both payers.
    #[display("CPU ms, payers")]
    PayersCpuMs,
    /// CPU time of all front nodes.
    #[display("CPU ms, front nodes")]
    FrontNodesCpuMs,
    /// CPU time of all replicas.
    #[display("CPU ms, replicas")]
    ReplicasCpuMs,
    /// CPU time of all proxies and their standbys.
    #[display("CPU ms, proxies")]
    ProxiesCpuMs,
    /// Entries written by the average replica.
    #[display("Raft entries")]
    RaftEntries,
    /// Syncs of the Raft log by the average replica.
    #[display("log syncs per replica")]
    LogSyncs,
    /// Syncs of all receipt journals.
    #[display("journal syncs")]
    JournalSyncs,
    /// Voluntary context switches of all replicas.
    #[display("context switches, replicas")]
    ReplicasSwitches,
    /// Voluntary context switches of all proxies and their standbys.
    #[display("context switches, proxies")]
    ProxiesSwitches,
    /// Median duration of a payment with no other in flight.
    #[display("p50 ms, one at a time")]
    P50Ms,
}

/// The figures of one set-up in one round.
pub(super) type Figures = BTreeMap<Figure, f64>;

/// One figure over all rounds.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct FigureSummary {
    /// The median.
    pub median: f64,
    /// The lowest value.
    pub min: f64,
    /// The highest value.
    pub max: f64,
    /// The value of each round, in order.
    pub rounds: Vec<f64>,
}

pub(super) fn summarize(rounds: &[Figures]) -> BTreeMap<Figure, FigureSummary> {
    let summary = |figure: &Figure| {
        let rounds: Vec<f64> = rounds.iter().map(|round| round[figure]).collect();
        let (mut sorted, last) = (rounds.clone(), rounds.len() - 1);
        sorted.sort_by(f64::total_cmp);
        let median = f64::midpoint(sorted[last / 2], sorted[last.div_ceil(2)]);
        (*figure, FigureSummary { median, min: sorted[0], max: sorted[last], rounds })
    };
    rounds.first().into_iter().flat_map(Figures::keys).map(summary).collect()
}

/// Divides a set-up's figures by those of plain LND, round by round.
pub(super) fn ratios(plain: &[Figures], cluster: &[Figures]) -> Vec<Figures> {
    let divide = |(plain, cluster): (&Figures, &Figures)| -> Figures {
        plain.iter().map(|(figure, value)| (*figure, cluster[figure] / value)).collect()
    };
    plain.iter().zip(cluster).map(divide).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_pair_the_rounds_and_omit_what_plain_lnd_lacks() {
        let plain = [1.0, 4.0].map(|ms| Figures::from([(Figure::P50Ms, ms)]));
        let cluster = [3.0, 4.0].map(|ms| Figures::from([(Figure::P50Ms, ms), (Figure::LogSyncs, 1.0)]));
        let expected = FigureSummary { median: 2.0, min: 1.0, max: 3.0, rounds: vec![3.0, 1.0] };
        assert_eq!(summarize(&ratios(&plain, &cluster)), BTreeMap::from([(Figure::P50Ms, expected)]));
    }
}
