//! Tests the `[security]` section, the audit log and encrypted backups with real `muxd` and `muxcli` processes.

mod access;
mod applications;
mod backups;
mod budgets;
mod closed_output;
mod definition;
mod keys;
mod recovery_file;

use crate::process_support::{DEADLINE, Process, plan, until};
use muxd_setup::init::{ClusterFiles, write_cluster};
use serde_json::Value;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;

const CONFIG: &str = "replica-1/muxd.toml";

/// A cluster of one replica. Commands run in the directory that `muxd init` wrote.
struct SingleReplica {
    process: Option<Process>,
    files: ClusterFiles,
    api: SocketAddr,
    http: SocketAddr,
    _dir: tempfile::TempDir,
}

#[derive(Debug)]
struct Outcome {
    code: Option<i32>,
    /// The standard output, followed by the standard error.
    text: String,
}

impl Outcome {
    #[track_caller]
    fn is(&self, code: i32, part: &str) {
        assert!(
            self.code == Some(code) && self.text.contains(part),
            "expected {code} and {part:?}: {self:?}"
        );
    }
}

impl SingleReplica {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut plan = plan(dir.path(), 1);
        // The audit log must not depend on the log level.
        plan.settings =
            vec![("log.format".into(), "\"json\"".into()), ("log.filter".into(), "\"warn\"".into())];
        let (api, http) = (plan.replicas[0].api_listen, plan.replicas[0].metrics_listen);
        Self { process: None, files: write_cluster(&plan).unwrap(), api, http, _dir: dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.files.dir.join(name)
    }

    /// Replaces the `[security]` section.
    fn configure(&self, security: &str) {
        let text = fs::read_to_string(self.path(CONFIG)).unwrap();
        let rest = text.split("\n[security]\n").next().unwrap();
        fs::write(self.path(CONFIG), format!("{rest}\n[security]\n{security}\n")).unwrap();
    }

    /// Moves the seed to where only `security.seed_command` finds it.
    fn use_seed_command(&self) {
        fs::rename(self.path("replica-1/seed"), self.path("vault")).unwrap();
        self.configure(r#"seed_command = ["cat", "../vault"]"#);
    }

    fn restart(&mut self) {
        if let Some(mut old) = self.process.take() {
            old.signal("TERM");
            assert_eq!(old.exit_code(DEADLINE), Some(0));
        }
        self.process = Some(Process::replica(&self.path(CONFIG), &self.path("log")));
        until("getting ready", || self.page("/readyz").starts_with("HTTP/1.1 200"));
    }

    fn page(&self, path: &str) -> String {
        let mut text = String::new();
        if let Ok(mut stream) = TcpStream::connect(self.http) {
            let _ = write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
            let _ = stream.read_to_string(&mut text);
        }
        text
    }

    /// Runs a command line of `muxd` or `muxcli`, which may start with environment variables.
    fn run(&self, line: &str) -> Outcome {
        let mut words = line.split(' ').peekable();
        let variables: Vec<_> =
            std::iter::from_fn(|| words.next_if(|word| word.contains('='))?.split_once('=')).collect();
        let is_muxd = words.next() == Some("muxd");
        let program = if is_muxd { env!("CARGO_BIN_EXE_muxd") } else { env!("CARGO_BIN_EXE_muxcli") };
        let output =
            Command::new(program).args(words).envs(variables).current_dir(&self.files.dir).output().unwrap();
        Outcome {
            code: output.status.code(),
            text: String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        }
    }

    /// Runs `muxcli` as an operator on the replica's machine.
    fn local(&self, arguments: &str) -> Outcome {
        self.run(&format!("muxcli --config {CONFIG} {arguments}"))
    }

    /// Runs `muxcli` as a client on another machine.
    fn remote(&self, macaroon: &str, arguments: &str) -> Outcome {
        self.run(&format!("muxcli --rpc {} --tls-cert api.pem --macaroon {macaroon} {arguments}", self.api))
    }

    /// Waits until the audit log has a line with these fields, and returns the line.
    fn audited(&self, fields: &Value) -> Value {
        let fits =
            |line: &Value| fields.as_object().unwrap().iter().all(|(name, value)| line[name] == *value);
        let find = || {
            let log = fs::read_to_string(self.path("log")).unwrap();
            let mut lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
            lines.find(|line| line["target"] == "audit" && fits(line))
        };
        until(&format!("logging {fields}"), || find().is_some());
        find().unwrap()
    }
}
