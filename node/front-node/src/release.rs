//! The releases of LND and Core Lightning, and what the cluster can rely on in each.

use crate::kind::NodeKind;
use std::fmt;

/// The text before the version that a proxy reports for a Core Lightning node.
pub const CLN_PREFIX: &str = "Core Lightning ";

/// The text after that version if the node keeps its held HTLCs when the plugin dies.
pub const KEEPS_HTLCS: &str = " with important-plugin";

/// The releases of one implementation that matter. A test compares them with the table of backends in `docs/promises.md`.
struct Milestones {
    name: &'static str,
    oldest: &'static str,
    /// The first release that can still claim a held HTLC after a force-close and a restart, on any channel.
    first_with_holds: &'static str,
    newest_tested: &'static str,
}

const LND: Milestones =
    Milestones { name: "LND ", oldest: "0.21.7", first_with_holds: "0.22.0", newest_tested: "0.22.0" };
const CLN: Milestones = Milestones {
    name: CLN_PREFIX,
    oldest: "26.06.10",
    first_with_holds: "26.06.10",
    newest_tested: "26.12.1",
};

/// The release that a front node runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRelease {
    /// The implementation.
    pub kind: NodeKind,
    /// The numbers, such as `0.22.0`. Empty if the node reports none, which counts as too old.
    numbers: String,
    /// Whether the node's setup keeps held HTLCs, which only Core Lightning's may not.
    keeps_htlcs: bool,
}

impl NodeRelease {
    /// Reads the `version` of `GetInfo`, such as `0.22.0-beta commit=…` or `Core Lightning v26.12rc1`.
    #[must_use]
    pub fn of(version: &str) -> Self {
        let (kind, version) =
            version.strip_prefix(CLN_PREFIX).map_or((NodeKind::Lnd, version), |rest| (NodeKind::Cln, rest));
        let mut parts = version.trim_start_matches('v').split(|c: char| !c.is_ascii_digit() && c != '.');
        let keeps_htlcs = kind == NodeKind::Lnd || version.contains(KEEPS_HTLCS);
        Self { kind, numbers: parts.next().unwrap_or_default().to_owned(), keeps_htlcs }
    }

    /// Returns whether the release is new enough for a cluster.
    #[must_use]
    pub fn is_supported(&self) -> bool {
        ordinal(&self.numbers) >= ordinal(self.milestones().oldest)
    }

    /// Returns whether a payer cannot take back an accepted hold invoice at this node.
    ///
    /// LND before 0.22 loses the id of a channel that was pending at its start when that channel is force-closed. Core
    /// Lightning before 26.06.10 fails the held HTLCs of a closing channel when it starts.
    #[must_use]
    pub fn carries_holds(&self) -> bool {
        self.keeps_htlcs && ordinal(&self.numbers) >= ordinal(self.milestones().first_with_holds)
    }

    /// Describes what a node of this kind needs to carry hold invoices.
    #[must_use]
    pub fn needed_for_holds(&self) -> String {
        let Milestones { name, first_with_holds, .. } = self.milestones();
        let setup = match self.kind {
            NodeKind::Lnd => "",
            NodeKind::Cln => {
                ", a proxy of 0.11.0 or later, and the plugin of that release as an `important-plugin`"
            }
        };
        format!("{name}{first_with_holds} or later{setup}")
    }

    /// Checks that the node may be added to a cluster.
    ///
    /// # Errors
    /// The release is too old. The message says what to do.
    pub fn check(&self) -> anyhow::Result<()> {
        let Milestones { oldest, newest_tested, .. } = self.milestones();
        anyhow::ensure!(
            self.is_supported(),
            "{self} has bugs that can lose payments: upgrade it to {newest_tested}, or at least to {oldest}"
        );
        Ok(())
    }

    /// Describes the release if it is newer than every tested one.
    #[must_use]
    pub fn untested(&self) -> Option<String> {
        let newest = self.milestones().newest_tested;
        (ordinal(&self.numbers) > ordinal(newest))
            .then(|| format!("{self}, which is newer than the newest tested version, {newest}"))
    }

    const fn milestones(&self) -> Milestones {
        match self.kind {
            NodeKind::Lnd => LND,
            NodeKind::Cln => CLN,
        }
    }
}

impl fmt::Display for NodeRelease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers = if self.numbers.is_empty() { "of an unknown version" } else { &self.numbers };
        write!(f, "{}{numbers}", self.milestones().name)
    }
}

fn ordinal(numbers: &str) -> Vec<u32> {
    numbers.split('.').map_while(|number| number.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_and_the_newest_tested_releases_are_those_in_the_manuals_table_of_backends() {
        let page = include_str!("../../../docs/promises.md");
        let header = page.lines().find(|line| line.starts_with("| guarantee | LND")).unwrap();
        let numbers = header.split(' ').map(|word| NodeRelease::of(word).numbers);
        assert_eq!(
            numbers.filter(|numbers| !numbers.is_empty()).collect::<Vec<_>>(),
            [LND.newest_tested, LND.oldest, CLN.newest_tested, CLN.oldest]
        );
    }

    #[test]
    fn a_version_shows_whether_a_node_is_supported_carries_holds_and_is_untested() {
        for (version, expected) in [
            ("", [false, false, false]),
            ("beta", [false, false, false]),
            ("0.20.8-beta", [false, false, false]),
            ("0.21.6-beta commit=v0.21.9", [false, false, false]),
            ("0.21.7-beta", [true, false, false]),
            ("0.21.99-beta", [true, false, false]),
            ("0.22.0-beta commit=v0.22.0-beta", [true, true, false]),
            ("0.100.0-beta.rc1", [true, true, true]),
            ("Core Lightning basedon", [false, false, false]),
            ("Core Lightning 26.06rc1", [false, false, false]),
            ("Core Lightning v26.06.9 with important-plugin", [false, false, false]),
            ("Core Lightning v26.06.10-modded with important-plugin", [true, true, false]),
            ("Core Lightning v26.12 with important-plugin", [true, true, false]),
            ("Core Lightning v26.12", [true, false, false]),
            ("Core Lightning v40.03 with important-plugin", [true, true, true]),
        ] {
            let release = NodeRelease::of(version);
            let found = [release.is_supported(), release.carries_holds(), release.untested().is_some()];
            assert_eq!(found, expected, "{version}");
        }
    }

    #[test]
    fn the_refusal_names_the_release_and_the_upgrade() {
        assert_eq!(
            NodeRelease::of("0.21.2-beta").check().unwrap_err().to_string(),
            "LND 0.21.2 has bugs that can lose payments: upgrade it to 0.22.0, or at least to 0.21.7"
        );
    }
}
