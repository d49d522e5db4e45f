//! The output of `--version`, such as `0.11.0 (0123456789ab)`. Includes the commit if it was known at build time.
//!
//! The commit comes from the build's `MUX_COMMIT` variable, or else from the git checkout. This file is part of the
//! binaries and not the library, so that a new commit rebuilds only the binaries.

use std::sync::LazyLock;

/// Number of hexadecimal digits of the commit hash to show.
const DIGITS: usize = 12;

type CommitHash = [u8; DIGITS];

static VERSION: LazyLock<String> = LazyLock::new(|| {
    let version = env!("CARGO_PKG_VERSION");
    match COMMIT {
        Some(commit) => format!("{version} ({})", String::from_utf8_lossy(&commit)),
        None => version.to_owned(),
    }
});

const COMMIT: Option<CommitHash> = match option_env!("MUX_COMMIT") {
    Some(told) if !told.is_empty() => digits_at(told.as_bytes(), 0),
    _ => CHECKED_OUT,
};

/// The checked-out commit, from git's `HEAD` reflog. Evaluated at compile time, so the reflog is not embedded in the
/// binary.
#[cfg(checkout)]
const CHECKED_OUT: Option<CommitHash> = last_in_journal(include_bytes!(env!("MUX_GIT_JOURNAL")));
#[cfg(not(checkout))]
const CHECKED_OUT: Option<CommitHash> = None;

/// Returns the version of this program.
pub(crate) fn version() -> &'static str {
    &VERSION
}

/// Returns the new commit of the last reflog line, which is its second field. The first field is the previous commit.
#[cfg_attr(not(checkout), allow(dead_code))]
const fn last_in_journal(journal: &[u8]) -> Option<CommitHash> {
    let mut start = journal.len().saturating_sub(1);
    while start > 0 && journal[start - 1] != b'\n' {
        start -= 1;
    }
    while start < journal.len() && journal[start] != b' ' {
        start += 1;
    }
    digits_at(journal, start + 1)
}

const fn digits_at(text: &[u8], start: usize) -> Option<CommitHash> {
    let mut digits = [0; DIGITS];
    let mut at = 0;
    while at < DIGITS {
        if start + at >= text.len() || !text[start + at].is_ascii_hexdigit() {
            return None;
        }
        digits[at] = text[start + at];
        at += 1;
    }
    Some(digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_commit_is_read_from_the_git_reflog() {
        let (old, new) =
            ("00112233445566778899aabbccddeeff00112233", "ffeeddccbbaa99887766554433221100ffeeddcc");
        let line = |before: &str, after: &str| {
            format!("{before} {after} A. Name <a@example> 1797849754 +0000\tcommit: x\n")
        };
        let journal = line(&"0".repeat(40), old) + &line(old, new);
        assert_eq!(last_in_journal(journal.as_bytes()), Some(*b"ffeeddccbbaa"));
        assert_eq!(last_in_journal(line(&"0".repeat(40), old).as_bytes()), Some(*b"001122334455"));
        for none in ["", "\n", "unknown", "0011 22"] {
            assert_eq!(last_in_journal(none.as_bytes()), None, "{none:?}");
        }
    }

    #[test]
    fn text_that_is_not_a_commit_hash_is_left_out_of_the_version() {
        assert_eq!(digits_at(b"unknown", 0), None);
        assert!(version().starts_with(env!("CARGO_PKG_VERSION")));
    }
}
