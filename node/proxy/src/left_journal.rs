//! Notices a receipt journal that stayed next to `proxy.toml` when the proxy moved to systemd.

use muxd_common::config::Problem;
use std::fs;
use std::path::Path;

/// The file in which `muxd setup` remembers the node, `--alias` and `--host`. It marks the directories that the command manages.
pub(super) const SETUP_RECORD: &str = "setup.toml";

/// Returns whether a proxy has kept its journal in `state_dir`.
pub(super) fn has_journal(state_dir: &Path) -> bool {
    fs::read_dir(state_dir.join("journal")).is_ok_and(|mut entries| entries.next().is_some())
}

/// Returns a warning if the proxy in `base` had a journal before it got `unit_dir` as its state directory.
///
/// It is an error while the journal can still be moved, except for a hand-written configuration.
pub(super) fn check(base: &Path, unit_dir: &Path, errors: &mut Vec<Problem>) -> Option<Problem> {
    let former = base.join("firewall");
    let real = |dir: &Path| fs::canonicalize(dir.join("journal")).ok();
    if !has_journal(&former) || real(&former) == real(unit_dir) {
        return None;
    }
    let (old, new) = (former.display(), unit_dir.display());
    let wrong = format!("{old} contains a receipt journal, but the state directory is now {new}");
    if has_journal(unit_dir) || !base.join(SETUP_RECORD).exists() {
        let remedy =
            "back up the cluster, then archive the old directory: a restore of an earlier backup needs it";
        return Some(Problem::new("journal.dir", wrong, remedy));
    }
    errors.push(Problem::new("journal.dir", wrong, format!("stop the proxy, and run `mv -T {old} {new}`")));
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_journal_in_the_former_state_directory_causes_a_warning_or_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let (base, former, unit) = (dir.path(), dir.path().join("firewall"), dir.path().join("unit"));
        let add_journal = |state: &Path| fs::create_dir_all(state.join("journal/entry")).unwrap();
        let warning_and_errors = |state: &Path| {
            let mut errors = Vec::new();
            (check(base, state, &mut errors).is_some(), errors.len())
        };
        add_journal(&former);
        assert_eq!(warning_and_errors(&unit), (true, 0));
        fs::write(base.join(SETUP_RECORD), "").unwrap();
        assert_eq!(warning_and_errors(&unit), (false, 1));
        assert_eq!(warning_and_errors(&former), (false, 0));
        fs::rename(&former, &unit).unwrap();
        assert_eq!(warning_and_errors(&unit), (false, 0));
        add_journal(&former);
        assert_eq!(warning_and_errors(&unit), (true, 0));
    }
}
