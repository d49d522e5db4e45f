//! Measures how long the front nodes had no interceptor, as reported by the simulated LND nodes.

use crate::cluster::Cluster;
use anyhow::Result;

/// The number of interceptor streams that each node had accepted at one point in time.
pub(super) struct InterceptorGapMeter(Vec<u64>);

impl InterceptorGapMeter {
    pub(super) async fn look(cluster: &Cluster) -> Result<Self> {
        let mut accepted = Vec::new();
        for lnd in &cluster.lnds {
            accepted.push(lnd.state().await?.streams_accepted);
        }
        Ok(Self(accepted))
    }

    /// For each interceptor stream that a node accepted since this meter was created, returns how long the node had
    /// been without an interceptor, in microseconds. The nodes measure with millisecond resolution.
    pub(super) async fn unheld_us(&self, cluster: &Cluster) -> Result<Vec<u64>> {
        let mut all = Vec::new();
        for (lnd, before) in cluster.lnds.iter().zip(&self.0) {
            let state = lnd.state().await?;
            all.extend(newest(&state.unheld_ms, state.streams_accepted.saturating_sub(*before)));
        }
        Ok(all.into_iter().map(|ms: u64| ms.saturating_mul(1_000)).collect())
    }
}

fn newest(all: &[u64], count: u64) -> &[u64] {
    let skipped = all.len().saturating_sub(usize::try_from(count).unwrap_or(usize::MAX));
    all.get(skipped..).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_gaps_are_counted() {
        assert_eq!(newest(&[900, 3, 4], 2), [3, 4]);
        assert_eq!(newest(&[900], 0), [0; 0]);
        assert_eq!(newest(&[3, 4], 7), [3, 4], "the node keeps only the newest gaps");
    }
}
