//! Builds an older `muxd` from this repository's history.

use std::{
    path::{Path, PathBuf},
    process::Command,
};

/// Makes a release build of the previous version's last commit under the target directory. Returns the binary and the
/// commit.
///
/// # Errors
/// Fails if there is no Git repository, its history lacks that commit, or the build fails.
pub(super) fn build() -> std::io::Result<(PathBuf, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let root = std::fs::canonicalize(root)?;
    let git = |arguments: &[&str]| output(Command::new("git").arg("-C").arg(&root).args(arguments));
    let raised = git(&["log", "-1", "--format=%h", "-G^version = ", "--", "Cargo.toml"])?;
    let revision = format!("{}~1", raised.trim());
    let commit = git(&["rev-parse", "--short", &revision])?.trim().to_owned();
    let place = tempfile::Builder::new().prefix("mux-previous-").tempdir()?;
    let tree = place.path().join("tree");
    let text = tree.to_string_lossy().into_owned();
    git(&["worktree", "add", "--detach", &text, &revision])?;
    let target = root.join("target").join("previous");
    let built = output(
        Command::new("cargo")
            .args(["build", "--release", "-p", "muxd", "--bin", "muxd", "--target-dir"])
            .arg(&target)
            .current_dir(&tree),
    );
    git(&["worktree", "remove", "--force", &text])?;
    built?;
    Ok((target.join("release").join("muxd"), commit))
}

/// Describes a binary by its version and, if known, its commit.
pub(super) fn name(binary: &Path, commit: Option<&str>) -> String {
    let version = output(Command::new(binary).arg("--version"));
    let version = version.map_or_else(|_| "muxd (unknown version)".to_owned(), |text| text.trim().to_owned());
    match commit {
        Some(commit) => format!("{version} from commit {commit}"),
        None => format!("{version} from an unknown commit"),
    }
}

fn output(command: &mut Command) -> std::io::Result<String> {
    let output = command.output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let why = String::from_utf8_lossy(&output.stderr);
    Err(std::io::Error::other(format!("{command:?}: {}", why.trim())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binary_is_named_by_its_version_output_and_commit() {
        // Any program that supports `--version` will do.
        let cargo = Path::new(env!("CARGO"));
        assert!(name(cargo, Some("abc1234")).starts_with("cargo "), "{}", name(cargo, None));
        assert!(name(cargo, Some("abc1234")).ends_with(" from commit abc1234"));
        let none = name(Path::new("no such program"), None);
        assert_eq!(none, "muxd (unknown version) from an unknown commit");
    }
}
