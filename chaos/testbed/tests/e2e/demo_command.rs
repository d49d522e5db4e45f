//! Runs and stops the README's first command, `demo`, as a user would.

use crate::support::cluster_permit;
use mux_proto::mux::v1::{AddInvoiceRequest, CreateOfferRequest};
use mux_testbed::cluster::{ReplicaClient, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::{
    io::{BufRead as _, BufReader},
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
    time::Duration,
};

const SOON: Duration = Duration::from_secs(30);

fn demo() -> Command {
    Command::new(env!("CARGO_BIN_EXE_demo"))
}

#[tokio::test]
async fn demo_pays_through_two_kills_and_its_ledger_balances() {
    let _permit = cluster_permit().await;
    let output = demo().args(["--payments", "30", "--json", "--seed", "7"]).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}\n{errors}");
    let line: Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
    let count = |name: &str| line[name].as_u64().unwrap_or_else(|| panic!("{name} in {line}"));
    assert_eq!(count("payments"), 30, "{line}");
    assert_eq!(count("settled") + count("failed") + count("partial"), 30, "{line}");
    assert_eq!(count("partial"), 0);
    assert_eq!(count("violations"), 0);
    assert_eq!(count("replicas_killed"), 2);
    assert_eq!(count("failed_unintended"), 0, "{line}");
    let failover = &line["failover_ms"];
    assert!(failover["p50"].as_u64() > Some(0), "measured: {line}");
    assert!(failover["p50"].as_u64() <= failover["p95"].as_u64());
    assert!(failover["p95"].as_u64() <= failover["max"].as_u64());
}

#[tokio::test]
async fn the_training_for_the_compiler_finishes_every_kind_of_job_and_stops_its_processes_normally() {
    let _permit = cluster_permit().await;
    let output = demo().args(["train", "--jobs", "13"]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(trainings(&output), 1);
}

#[tokio::test]
async fn a_failed_training_starts_again_twice_and_each_attempt_reports_its_error() {
    let _permit = cluster_permit().await;
    let empty = tempfile::tempdir().unwrap();
    let output = demo().args(["train", "--muxd"]).arg(empty.path().join("muxd")).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!((output.status.code(), trainings(&output)), (Some(1), 3), "{errors}");
    assert_eq!(errors.matches("No such file").count(), 3, "{errors}");
}

fn trainings(output: &Output) -> usize {
    String::from_utf8_lossy(&output.stdout).matches("Training:").count()
}

/// A running `demo --keep` process whose cluster is ready.
struct RunningDemo {
    demo: Child,
    endpoints: Value,
}

impl RunningDemo {
    fn start() -> Self {
        let mut demo =
            demo().args(["--payments", "0", "--keep", "--json"]).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(demo.stdout.take().unwrap()).lines();
        let line = lines.map(Result::unwrap).find(|line| line.starts_with('{')).expect("a JSON line");
        let line: Value = serde_json::from_str(&line).unwrap();
        Self { demo, endpoints: line["endpoints"].clone() }
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(i32::try_from(self.demo.id()).unwrap()).unwrap();
        kill_process(pid, signal).unwrap();
    }

    fn all(&self, kind: &str, field: &str) -> Vec<String> {
        let entries = self.endpoints[kind].as_array().unwrap();
        entries.iter().map(|entry| entry[field].to_string().trim_matches('"').to_owned()).collect()
    }

    fn dir(&self) -> PathBuf {
        PathBuf::from(self.endpoints["dir"].as_str().unwrap())
    }

    /// Waits until every process of the cluster has exited.
    async fn wait_gone(&self) {
        let pids = [self.all("replicas", "pid"), self.all("lnd", "pid")].concat();
        assert_eq!(pids.len(), 5);
        until("every process has exited", SOON, || {
            std::future::ready(pids.iter().all(|pid| is_gone(pid)).then_some(()))
        })
        .await
        .unwrap();
    }
}

impl Drop for RunningDemo {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.demo.kill();
        let _ = self.demo.wait();
    }
}

fn is_gone(pid: &str) -> bool {
    match std::fs::read_to_string(Path::new("/proc").join(pid).join("stat")) {
        Err(_) => true,
        Ok(stat) => stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('Z')),
    }
}

#[tokio::test]
async fn a_kept_demo_cluster_accepts_payments_until_sigterm_and_then_cleans_up() {
    let _permit = cluster_permit().await;
    let mut kept = RunningDemo::start();
    let address = kept.all("replicas", "grpc")[1].parse().unwrap();
    let client = ReplicaClient::new(address, &kept.dir().join("cluster")).unwrap();
    let request = AddInvoiceRequest { amount_msat: 50_000, ..AddInvoiceRequest::default() };
    let invoice = client.add_invoice(request).await.unwrap().payment_request;
    let created =
        client.offers.clone().create_offer(CreateOfferRequest::default()).await.unwrap().into_inner();
    assert_eq!((created.offer.unwrap().paths.len(), created.warnings), (2, vec![]));
    for metrics in kept.all("replicas", "metrics") {
        std::net::TcpStream::connect(metrics).unwrap();
    }
    for replica in kept.endpoints["replicas"].as_array().unwrap() {
        assert_eq!(replica["rest"], format!("https://{}", replica["grpc"].as_str().unwrap()));
        for macaroon in ["admin", "invoice", "readonly", "spending"] {
            std::fs::read(replica["lnd_macaroons"][macaroon].as_str().unwrap()).unwrap();
        }
    }
    let mut pay = demo();
    pay.arg("pay");
    for control in kept.all("lnd", "control") {
        pay.args(["--lnd", &control]);
    }
    let paid = pay.args(["--parts", "2", &invoice]).output().unwrap();
    assert!(paid.status.success(), "{paid:?}");

    kept.signal(Signal::TERM);
    assert!(kept.demo.wait().unwrap().success());
    kept.wait_gone().await;
    assert!(!kept.dir().exists(), "the temporary directory is removed");
}

/// Runs a command in the sandbox, and ends both after three minutes.
async fn run_in_sandbox(command: &[&str]) -> Output {
    let _permit = cluster_permit().await;
    let mut sandbox = demo();
    sandbox.args(["run", "--", "timeout", "180"]).args(command);
    // The variables of another cluster must not affect the sandbox.
    sandbox.env("MUXCLI_MACAROON", "missing.macaroon").stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = sandbox.stdin(Stdio::piped()).spawn().unwrap();
    // `__muxcli` exits when its input closes.
    let _input = child.stdin.take();
    child.wait_with_output().unwrap()
}

#[tokio::test]
async fn the_example_shop_sells_and_refunds_in_the_sandbox() {
    let example = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/shop/shop.py");
    let output = run_in_sandbox(&["python3", example]).await;
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(text.matches("The refund failed").count(), 1, "{text}");
    assert!(text.ends_with("received 21000000 msat, sent 21000000 msat, fees 1234 msat\n"), "{text}");
}

#[tokio::test]
async fn the_sandbox_fails_a_payment_on_demand_and_returns_the_exit_code_of_its_command() {
    let script = r#"
        invoice=$("$MUX_SANDBOX" __muxcli invoice add 50sat | grep -o 'lnbcrt[0-9a-z]*' | head -n 1)
        "$MUX_SANDBOX" pay --fail "$invoice"
        [ $? = 1 ] && "$MUX_SANDBOX" pay "$invoice" && exit 7
    "#;
    let output = run_in_sandbox(&["sh", "-c", script]).await;
    assert_eq!(output.status.code(), Some(7), "{output:?}");
}

#[tokio::test]
async fn no_process_outlives_a_killed_demo() {
    let _permit = cluster_permit().await;
    let kept = RunningDemo::start();
    kept.signal(Signal::KILL);
    kept.wait_gone().await;
    std::fs::remove_dir_all(kept.dir()).unwrap();
}

#[test]
fn the_demo_refuses_to_encrypt_a_backup_and_names_the_program_that_can() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = demo();
    command.args(["__muxcli", "backup", "save", "--recipient", "age1"]).arg(dir.path().join("backup"));
    let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // The child exits when its input closes.
    let _input = child.stdin.take();
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("cargo run --bin muxcli"), "{output:?}");
}
