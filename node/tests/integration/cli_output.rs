//! Tests the output of `muxcli` against golden files, and its exit codes.
//!
//! Hashes and keys differ between runs, so they are replaced by placeholders of the same length. `UPDATE_GOLDEN=1`
//! regenerates the files. Review the diff before you commit it.

mod applications;
mod books;
mod decommission;
mod doctor;
mod exits;
mod golden_files;
mod hold;
mod import;
mod ledger;
mod macaroons;
mod offline;
mod paid_offers;
mod paying;
mod replicas;
mod search;
mod typed;
mod watching;

use crate::api_calls::server::{self, Server};
use std::path::Path;
use std::process::{Command, Output};

/// Runs `muxcli` against the server.
async fn muxcli(server: &Server, arguments: &[&str]) -> Output {
    let files = &server.files;
    run(connecting(&server.address.to_string(), &files.api_cert, &files.admin_macaroon, arguments)).await
}

/// Builds a `muxcli` command with these connection flags.
fn connecting(rpc: &str, cert: &Path, macaroon: &Path, arguments: &[&str]) -> Command {
    let mut command = bare(arguments);
    command.args(["--rpc", rpc]).arg("--tls-cert").arg(cert).arg("--macaroon").arg(macaroon);
    command
}

/// Asserts that the command succeeded, and returns its output.
#[track_caller]
fn succeeded(output: Output) -> Output {
    assert!(output.status.success(), "{}", text(&output.stderr));
    output
}

#[track_caller]
fn assert_stderr(output: &Output, part: &str) {
    assert!(text(&output.stderr).contains(part), "{part:?} is not in {}", text(&output.stderr));
}

/// Builds a `muxcli` command without connection flags or `MUXCLI_*` variables.
fn bare(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_muxcli"));
    for name in ["RPC", "TLS_CERT", "MACAROON", "CONFIG", "TIMEOUT"] {
        command.env_remove(format!("MUXCLI_{name}"));
    }
    command.args(arguments);
    command
}

/// Runs `command` on a blocking thread, because the server runs on the runtime's threads.
async fn run(mut command: Command) -> Output {
    server::soon(tokio::task::spawn_blocking(move || command.output().unwrap())).await.unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Asserts that the command succeeded and that its output matches the golden file `name`.
fn assert_golden(name: &str, output: &Output) {
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_golden_text(name, &text(&output.stdout));
}

fn assert_golden_text(name: &str, text: &str) {
    let seen = without_chance(text);
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/integration/cli_output/golden").join(name);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, &seen).unwrap();
    }
    let golden = std::fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(seen, golden, "differs from {}; UPDATE_GOLDEN=1 regenerates it", path.display());
}

/// Replaces values that differ between runs: 16 or more hexadecimal digits become `#` characters, and invoices and
/// virtual scids become placeholders.
fn without_chance(text: &str) -> String {
    let mut out = String::new();
    let mut word = String::new();
    for c in text.chars().chain(['\n']) {
        if c.is_ascii_alphanumeric() {
            word.push(c);
            continue;
        }
        if word.starts_with("lnbcrt") {
            out.push_str("<bolt11>");
        } else if word.len() >= 16
            && word.chars().all(|c| c.is_ascii_hexdigit())
            && word.contains(|c: char| !c.is_ascii_digit())
        {
            out.push_str(&"#".repeat(word.len()));
        } else if (19..=20).contains(&word.len()) && word.chars().all(|c| c.is_ascii_digit()) {
            out.push_str("<scid>");
        } else {
            out.push_str(&word);
        }
        word.clear();
        out.push(c);
    }
    out.pop();
    out
}
