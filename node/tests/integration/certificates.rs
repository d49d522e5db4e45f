//! Certificate expiry and renewal, tested with the real binaries and the commands in the manual.

use crate::free;
use muxd::init::{ClusterFiles, ClusterPlan, write_cluster};
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant, SystemTime};

const DEADLINE: Duration = Duration::from_secs(60);

/// Exit code of `muxcli` when no replica is available.
const UNAVAILABLE: i32 = 4;

/// A `muxd` process that is killed on drop.
struct Replica(Child);

impl Drop for Replica {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The files of a single-replica cluster on free ports.
struct TestCluster {
    dir: tempfile::TempDir,
    files: ClusterFiles,
}

impl TestCluster {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut plan = ClusterPlan::loopback(dir.path().join("mux-cluster"), 1);
        let replica = &mut plan.replicas[0];
        replica.raft_listen = free();
        replica.raft_address = replica.raft_listen.to_string();
        (replica.api_listen, replica.metrics_listen) = (free(), free());
        let files = write_cluster(&plan).unwrap();
        Self { dir, files }
    }

    fn config(&self) -> &Path {
        &self.files.replicas[0].config
    }

    fn file(&self, name: &str) -> PathBuf {
        self.files.replicas[0].dir.join(name)
    }

    fn start(&self) -> Replica {
        let log = std::fs::File::create(self.dir.path().join("log")).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_muxd"));
        command.arg("run").arg("--config").arg(self.config()).env_remove("RUST_LOG");
        Replica(command.stderr(log).stdout(Stdio::null()).spawn().unwrap())
    }

    /// Counts the occurrences of `text` in the replica's log output.
    fn count_logged(&self, text: &str) -> usize {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap().matches(text).count()
    }

    fn check(&self) -> Output {
        Command::new(env!("CARGO_BIN_EXE_muxd"))
            .arg("check-config")
            .arg("--config")
            .arg(self.config())
            .output()
            .unwrap()
    }

    fn status(&self) -> Output {
        Command::new(env!("CARGO_BIN_EXE_muxcli"))
            .arg("--config")
            .arg(self.config())
            .arg("status")
            .output()
            .unwrap()
    }

    /// Replaces the API certificate with an expired one for the same key.
    fn expire_api(&self) {
        let key = KeyPair::from_pem(&std::fs::read_to_string(self.file("api.key")).unwrap()).unwrap();
        let names = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
        let mut params = CertificateParams::new(names).unwrap();
        let now = SystemTime::now();
        params.not_before = (now - Duration::from_secs(90_000)).into();
        params.not_after = (now - Duration::from_secs(3_600)).into();
        std::fs::write(self.file("api.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
    }
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned()
}

fn until(what: &str, mut done: impl FnMut() -> bool) {
    let until = Instant::now() + DEADLINE;
    while !done() {
        assert!(Instant::now() < until, "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn hang_up(replica: &Replica) {
    let sent = Command::new("kill").arg("-HUP").arg(replica.0.id().to_string()).status();
    assert!(sent.unwrap().success());
}

/// Returns a certificate's expiry in Unix seconds.
fn end_of(cert: &Path) -> i64 {
    let pem = std::fs::read(cert).unwrap();
    let (_, pem) = x509_parser::pem::parse_x509_pem(&pem).unwrap();
    pem.parse_x509().unwrap().validity().not_after.timestamp()
}

#[test]
fn an_api_certificate_that_has_ended_is_named_by_everybody_and_renewed_without_a_restart() {
    let world = TestCluster::new();
    let sound = std::fs::read(world.file("api.pem")).unwrap();
    world.expire_api();

    let checked = world.check();
    let said = text(&checked);
    assert!(checked.status.success(), "expiry is only a warning, because the clock may be wrong: {said}");
    assert!(said.contains("api.tls_cert") && said.contains("the certificate has expired"), "{said}");
    assert!(said.contains("replace the certificate"), "{said}");

    let replica = world.start();
    let ended = format!("the certificate api in {} has expired", world.file("api.pem").display());
    until("the expiry in the log output", || world.count_logged(&ended) == 1);
    let mut refused = None;
    until("the API", || {
        let output = world.status();
        let found = text(&output).contains("certificate expired");
        refused = Some(output);
        found
    });
    let refused = refused.unwrap();
    assert_eq!(refused.status.code(), Some(UNAVAILABLE));
    let said = text(&refused);
    assert!(said.contains("api.tls_cert, has expired: replace it"), "{said}");

    std::fs::write(world.file("api.pem"), &sound).unwrap();
    hang_up(&replica);
    until("the renewed certificate", || world.status().status.success());

    // When an expired certificate replaces a valid one, the replica logs it immediately.
    world.expire_api();
    hang_up(&replica);
    until("the second expiry in the log output", || world.count_logged(&ended) == 2);
    assert_eq!(world.status().status.code(), Some(UNAVAILABLE));
}

#[test]
fn the_configuration_is_enough_for_muxcli_although_an_authority_issued_the_certificate_for_elsewhere() {
    let world = TestCluster::new();
    let authority = std::fs::read_to_string(&world.files.ca_cert).unwrap();
    let authority_key = KeyPair::from_pem(&std::fs::read_to_string(&world.files.ca_key).unwrap()).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&authority, authority_key).unwrap();
    let key = KeyPair::from_pem(&std::fs::read_to_string(world.file("api.key")).unwrap()).unwrap();
    let mut params = CertificateParams::new(vec!["pay.example".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, "pay.example");
    std::fs::write(world.file("api.pem"), params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
    let _replica = world.start();
    until("the API", || world.status().status.success());
}

#[test]
fn muxcli_says_what_to_do_when_a_replica_shows_another_certificate() {
    let world = TestCluster::new();
    let _replica = world.start();
    until("the API", || world.status().status.success());
    let other = write_cluster(&ClusterPlan::loopback(world.dir.path().join("other"), 1)).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_muxcli"));
    let output = command
        .arg("--config")
        .arg(world.config())
        .arg("--tls-cert")
        .arg(other.api_cert)
        .arg("status")
        .output();
    let output = output.unwrap();
    assert_eq!(output.status.code(), Some(UNAVAILABLE));
    assert!(text(&output).contains("pass the replica's current api.tls_cert"), "{}", text(&output));
}

/// Returns the manual's shell commands for renewing a replica's certificates.
fn commands() -> Vec<String> {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/certificates.md");
    let page = std::fs::read_to_string(page).unwrap();
    let section =
        page.split("## Renew a replica's certificates\n").nth(1).unwrap().split("\n## ").next().unwrap();
    let blocks = section.split("```console\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let text = blocks.collect::<String>().replace("\\\n", " ");
    text.lines().filter_map(|line| line.strip_prefix("$ ")).map(ToOwned::to_owned).collect()
}

#[test]
fn the_commands_of_the_manual_renew_a_replicas_certificates_while_it_runs() {
    let version = Command::new("openssl").arg("version").output().expect("this test needs OpenSSL 3");
    assert!(text(&version).starts_with("OpenSSL 3"), "this test needs OpenSSL 3, found {}", text(&version));
    let world = TestCluster::new();
    world.expire_api();
    let replica = world.start();
    let ended = format!("the certificate api in {} has expired", world.file("api.pem").display());
    until("the expiry in the log output", || world.count_logged(&ended) == 1);
    let before = ["api.pem", "raft.pem"].map(|name| end_of(&world.file(name)));
    // Expiry times have a resolution of one second. Wait, so that the renewed certificates expire later.
    std::thread::sleep(Duration::from_millis(1_100));
    let commands = commands();
    assert!(commands.len() >= 5, "{commands:?}");
    for command in commands {
        let output =
            Command::new("sh").arg("-ec").arg(&command).current_dir(world.dir.path()).output().unwrap();
        assert!(output.status.success(), "{command}: {}", text(&output));
    }
    for (name, before) in ["api.pem", "raft.pem"].into_iter().zip(before) {
        assert!(end_of(&world.file(name)) > before, "{name}");
    }
    // `check-config` rejects a certificate that names another replica or was not issued by the CA.
    let checked = world.check();
    assert!(checked.status.success() && !text(&checked).contains("expire"), "{}", text(&checked));
    hang_up(&replica);
    until("both certificates to be reloaded", || world.count_logged("reloaded: new connections use it") == 2);
    until("the API", || world.status().status.success());
}
