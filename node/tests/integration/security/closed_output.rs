//! The programs with a standard output or a standard error that is closed or stalled.

use super::{CONFIG, SingleReplica};
use crate::process_support::{DEADLINE, Process, until};
use serde_json::Value;
use std::io::{BufRead as _, BufReader, PipeWriter, Write as _, pipe};
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

fn closed() -> PipeWriter {
    pipe().unwrap().1
}

/// Returns both ends of a socket, as journald provides one, on which the next write blocks.
fn stalled() -> (UnixStream, Stdio) {
    let (reader, mut writer) = UnixStream::pair().unwrap();
    writer.set_nonblocking(true).unwrap();
    while writer.write(b"\n").is_ok() {}
    writer.set_nonblocking(false).unwrap();
    (reader, std::os::fd::OwnedFd::from(writer).into())
}

impl SingleReplica {
    fn command(&self, line: &str) -> Command {
        let mut words = line.split(' ');
        let mut command = Command::new(match words.next() {
            Some("muxd") => env!("CARGO_BIN_EXE_muxd"),
            Some("muxcli") => env!("CARGO_BIN_EXE_muxcli"),
            _ => env!("CARGO_BIN_EXE_mux-cln-plugin"),
        });
        command.args(words).current_dir(&self.files.dir).env_remove("RUST_LOG");
        command
    }

    fn start_with(&mut self, flags: &str, stderr: impl Into<Stdio>) {
        let mut command = self.command(&format!("muxd run --config {CONFIG}{flags}"));
        self.process = Some(Process(command.stderr(stderr).spawn().unwrap()));
        until("getting ready", || self.page("/readyz").starts_with("HTTP/1.1 200"));
    }

    fn has_dropped(&self, kind: &str) -> bool {
        let series = format!("mux_dropped_log_lines_total{{kind=\"{kind}\"}} ");
        self.page("/metrics").lines().any(|line| line.strip_prefix(&series).is_some_and(|count| count != "0"))
    }
}

#[test]
fn commands_keep_their_exit_code_when_stdout_and_stderr_are_closed() {
    let replica = SingleReplica::new();
    for (line, code) in [
        ("muxd --help", 0),
        ("muxd nonsense", 64),
        ("muxd init --dir second --replicas 2", 0),
        ("muxd add-replica --dir second --id 3", 0),
        ("muxd kubernetes-secret --dir second", 0),
        ("muxd check-config --config second/replica-3/muxd.toml --print-config", 0),
        (&format!("muxd bake-budget-admin --config {CONFIG} --save-to budget.macaroon"), 0),
        ("muxd run --config missing.toml", 64),
        ("muxd proxy --config missing.toml", 64),
        ("muxcli completion bash", 0),
        ("muxcli nonsense", 2),
        ("mux-cln-plugin --version", 0),
        ("mux-cln-plugin", 64),
    ] {
        let status = replica.command(line).stdout(closed()).stderr(closed()).status().unwrap();
        assert_eq!(status.code(), Some(code), "{line}");
    }
    assert!(replica.path("budget.macaroon").exists());
}

#[test]
fn with_a_closed_pipe_dropped_log_lines_are_counted_and_printing_a_secret_fails() {
    let mut replica = SingleReplica::new();
    replica.start_with(r#" --set log.filter=info --set webhooks.allow=["127.0.0.0/8"]"#, closed());
    let muxcli = format!("muxcli --config {CONFIG}");
    until("applications are supported", || replica.local("app add first").code == Some(0));
    for (line, code, remedy) in [
        ("muxd init --kubernetes".to_owned(), 64, "muxd kubernetes-secret --dir mux-cluster"),
        (format!("{muxcli} bakemacaroon readonly"), 1, "bake another one"),
        (format!("{muxcli} app add shop --no-file"), 1, "repeat the command with"),
        (format!("{muxcli} webhook add https://127.0.0.1:1/paid"), 1, "muxcli webhook secret"),
    ] {
        let output = replica.command(&line).stdout(closed()).output().unwrap();
        let text = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.code() == Some(code) && text.contains(remedy), "{line}: {text}");
    }
    until("the lines are counted", || replica.has_dropped("log") && replica.has_dropped("audit"));
}

#[test]
fn a_daemon_exits_although_its_last_message_cannot_be_written() {
    let replica = SingleReplica::new();
    let (_reader, stderr) = stalled();
    let mut command = replica.command("muxd proxy --config missing.toml");
    assert_eq!(Process(command.stderr(stderr).spawn().unwrap()).exit_code(DEADLINE), Some(64));
}

#[test]
#[ignore = "fills the queue of 4 MiB"]
fn a_stalled_replica_keeps_its_audit_lines_and_reports_dropped_log_lines() {
    let mut replica = SingleReplica::new();
    let (reader, stderr) = stalled();
    replica.start_with(" --set log.filter=trace", stderr);
    until("lines are dropped", || replica.local("status").code == Some(0) && replica.has_dropped("log"));
    replica.local("bakemacaroon readonly").is(0, "");
    assert!(replica.page("/livez").starts_with("HTTP/1.1 200") && !replica.has_dropped("audit"));

    reader.set_read_timeout(Some(DEADLINE)).unwrap();
    let lines = BufReader::new(reader).lines().map(Result::unwrap).filter(|line| !line.is_empty());
    let mut lines = lines.map(|line| serde_json::from_str::<Value>(&line).unwrap());
    assert!(lines.any(|line| line["target"] == "audit" && line["action"] == "lnrpc.Lightning/BakeMacaroon"));
    assert!(lines.any(|line| line["target"] == "muxd_common::output" && line["lines"].as_u64() > Some(0)));
}
