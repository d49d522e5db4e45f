//! Passes the path of git's `HEAD` reflog to `src/version.rs`. The path does not depend on the commit, so a new commit
//! does not rebuild any library.

use std::path::{Path, PathBuf};

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(checkout)");
    let git = Path::new("../.git");
    if let Some(journal) = journal(git).as_deref().and_then(Path::to_str) {
        println!("cargo::rustc-cfg=checkout");
        println!("cargo::rustc-env=MUX_GIT_JOURNAL={journal}");
        // Rerun this script if the git checkout disappears, but not after a commit.
        let constant = if git.is_dir() { "../.git/config" } else { "../.git" };
        println!("cargo::rerun-if-changed={constant}");
    }
}

/// Returns the path of the `HEAD` reflog. Supports linked work trees, where `.git` is a file that points to the git
/// directory.
fn journal(git: &Path) -> Option<PathBuf> {
    let dir = match std::fs::read_to_string(git) {
        Ok(text) => git.parent()?.join(text.trim().strip_prefix("gitdir: ")?),
        Err(_) => git.to_owned(),
    };
    dir.join("logs/HEAD").canonicalize().ok()
}
