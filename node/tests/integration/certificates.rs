//! Certificate expiry and renewal, tested with the real binaries.

use crate::process_support::{Process, plan, until};
use muxd_setup::init::{ClusterFiles, ClusterPlan, write_cluster};
use rcgen::{CertificateParams, DnType, Issuer, KeyPair};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, SystemTime};

/// Exit code of `muxcli` when no replica is available.
const UNAVAILABLE: i32 = 4;

/// The files of a single-replica cluster on free ports.
struct TestCluster {
    dir: tempfile::TempDir,
    files: ClusterFiles,
}

impl TestCluster {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let files = write_cluster(&plan(dir.path(), 1)).unwrap();
        Self { dir, files }
    }

    fn config(&self) -> &Path {
        &self.files.replicas[0].config
    }

    fn file(&self, name: &str) -> PathBuf {
        self.files.replicas[0].dir.join(name)
    }

    fn start(&self) -> Process {
        Process::replica(self.config(), &self.dir.path().join("log"))
    }

    /// Counts the occurrences of `text` in the replica's log output.
    fn count_logged(&self, text: &str) -> usize {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap().matches(text).count()
    }

    fn check(&self) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_muxd"));
        command.args(["check-config", "--config"]).arg(self.config()).output().unwrap()
    }

    fn status(&self) -> Output {
        self.status_with(&[])
    }

    fn status_with(&self, flags: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_muxcli"));
        command.arg("--config").arg(self.config()).args(flags).arg("status").output().unwrap()
    }

    /// Runs `muxcli certificates renew` in the cluster directory.
    fn renew(&self, flags: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_muxcli"));
        command.args(["certificates", "renew"]).args(flags).current_dir(&self.files.dir).output().unwrap()
    }

    /// Copies `api.pem` as a client would, and returns the path of the copy.
    fn save_client_file(&self, name: &str) -> String {
        let path = self.dir.path().join(name);
        std::fs::copy(&self.files.api_cert, &path).unwrap();
        path.to_str().unwrap().to_owned()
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

#[test]
fn an_expired_api_certificate_is_reported_by_muxd_and_muxcli_and_renewed_without_a_restart() {
    let cluster = TestCluster::new();
    let sound = std::fs::read(cluster.file("api.pem")).unwrap();
    cluster.expire_api();

    let checked = cluster.check();
    let said = text(&checked);
    assert!(checked.status.success(), "expiry is only a warning, because the clock may be wrong: {said}");
    assert!(said.contains("api.tls_cert") && said.contains("the certificate has expired"), "{said}");
    assert!(said.contains("replace the certificate"), "{said}");

    let replica = cluster.start();
    let ended = format!("the certificate api in {} has expired", cluster.file("api.pem").display());
    until("the expiry in the log output", || cluster.count_logged(&ended) == 1);
    let mut refused = None;
    until("the API", || {
        let output = cluster.status();
        let found = text(&output).contains("certificate expired");
        refused = Some(output);
        found
    });
    let refused = refused.unwrap();
    assert_eq!(refused.status.code(), Some(UNAVAILABLE));
    let said = text(&refused);
    assert!(said.contains("api.tls_cert, has expired: replace it"), "{said}");

    std::fs::write(cluster.file("api.pem"), &sound).unwrap();
    replica.signal("HUP");
    until("the renewed certificate", || cluster.status().status.success());

    // When an expired certificate replaces a valid one, the replica logs it immediately.
    cluster.expire_api();
    replica.signal("HUP");
    until("the second expiry in the log output", || cluster.count_logged(&ended) == 2);
    assert_eq!(cluster.status().status.code(), Some(UNAVAILABLE));
}

#[test]
fn muxcli_connects_from_the_config_when_the_ca_issued_the_certificate_for_another_host() {
    let cluster = TestCluster::new();
    let authority = std::fs::read_to_string(&cluster.files.ca_cert).unwrap();
    let authority_key = KeyPair::from_pem(&std::fs::read_to_string(&cluster.files.ca_key).unwrap()).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&authority, authority_key).unwrap();
    let key = KeyPair::from_pem(&std::fs::read_to_string(cluster.file("api.key")).unwrap()).unwrap();
    let mut params = CertificateParams::new(vec!["pay.example".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, "pay.example");
    std::fs::write(cluster.file("api.pem"), params.signed_by(&key, &issuer).unwrap().pem()).unwrap();
    let _replica = cluster.start();
    until("the API", || cluster.status().status.success());
}

#[test]
fn muxcli_suggests_a_fix_when_a_replica_presents_an_unexpected_certificate() {
    let cluster = TestCluster::new();
    let _replica = cluster.start();
    until("the API", || cluster.status().status.success());
    let other = write_cluster(&ClusterPlan::loopback(cluster.dir.path().join("other"), 1)).unwrap();
    let output = cluster.status_with(&["--tls-cert", other.api_cert.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(UNAVAILABLE));
    assert!(text(&output).contains("pass the cluster's current api.pem"), "{}", text(&output));
}

#[test]
fn one_command_renews_certificates_that_have_already_expired() {
    let cluster = TestCluster::new();
    let (installed, dir) = (cluster.save_client_file("installed.pem"), &cluster.files.dir);
    for (name, ca, host) in [("api", "api-ca", "127.0.0.1"), ("raft", "ca", "replica-1.mux")] {
        let read = |path: PathBuf| std::fs::read_to_string(path).unwrap();
        let ca_key = KeyPair::from_pem(&read(dir.join(format!("{ca}.key")))).unwrap();
        let issuer = Issuer::from_ca_cert_pem(&read(dir.join(format!("{ca}.pem"))), ca_key).unwrap();
        let key = KeyPair::from_pem(&read(cluster.file(&format!("{name}.key")))).unwrap();
        let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
        params.not_after = (SystemTime::now() - Duration::from_secs(3_600)).into();
        std::fs::write(cluster.file(&format!("{name}.pem")), params.signed_by(&key, &issuer).unwrap().pem())
            .unwrap();
    }
    let listed = [dir.join("api-ca.pem"), cluster.file("api.pem")].map(|path| std::fs::read(path).unwrap());
    std::fs::write(&cluster.files.api_cert, listed.concat()).unwrap();
    let _replica = cluster.start();
    until("the API", || {
        text(&cluster.status_with(&["--tls-cert", &installed])).contains("certificate expired")
    });

    until("the renewal", || cluster.renew(&[]).status.success());
    until("a client with the old file", || cluster.status_with(&["--tls-cert", &installed]).status.success());
    assert!(cluster.status().status.success());
    let checked = cluster.check();
    assert!(
        checked.status.success() && !text(&checked).contains("certificate has expired"),
        "{}",
        text(&checked)
    );
}

#[test]
fn a_cluster_with_a_self_signed_certificate_changes_to_a_ca_only_when_its_clients_are_updated() {
    let cluster = TestCluster::new();
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    std::fs::write(cluster.file("api.key"), made.signing_key.serialize_pem()).unwrap();
    for path in [cluster.file("api.pem"), cluster.files.api_cert.clone()] {
        std::fs::write(path, made.cert.pem()).unwrap();
    }
    for name in ["api-ca.key", "api-ca.pem"] {
        std::fs::remove_file(cluster.files.dir.join(name)).unwrap();
    }
    let pinned = cluster.save_client_file("pinned.pem");
    let connects = |file: &str| cluster.status_with(&["--tls-cert", file]).status.success();
    let _replica = cluster.start();
    until("the renewal", || text(&cluster.renew(&[])).contains("the API waits for its clients"));
    let bundle = cluster.save_client_file("bundle.pem");
    until("a client with the pinned certificate", || connects(&pinned));
    assert!(connects(&bundle));

    for (flags, code, part) in [
        (&["--clients-updated", "--replace-keys"][..], 2, "cannot be used with"),
        (&["--dir", "replica-1"][..], 2, "there is no ca.key in replica-1"),
        (&["--macaroon", "readonly.macaroon"][..], 1, "no replica can be renewed"),
        (&["--host", "pay.example", "--replace-keys"][..], 2, "cannot be used with"),
        (&["--host", "pay.example"][..], 1, "together with --clients-updated"),
        (&["--clients-updated"][..], 0, "replace the Secret now"),
    ] {
        let output = cluster.renew(flags);
        assert!(output.status.code() == Some(code) && text(&output).contains(part), "{}", text(&output));
    }
    assert!(!connects(&pinned) && connects(&bundle) && cluster.status().status.success());
}
