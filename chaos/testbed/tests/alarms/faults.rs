//! Faults and remedies that rows of several areas need.

use crate::support::{SOON, TestCluster};
use mux_raft::machine::model::LND_INTERCEPT_DELTA;
use mux_raft::types::PaymentHash;
use mux_testbed::cluster::ProxyProcess;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use time::OffsetDateTime;

impl TestCluster {
    /// Returns the directory that `muxd init` wrote.
    pub(crate) fn cluster_dir(&self) -> String {
        self.cluster.dir().join("cluster").display().to_string()
    }

    pub(crate) fn proxy(&mut self, lnd: usize) -> &mut ProxyProcess {
        self.cluster.lnds[lnd].proxy.as_mut().unwrap()
    }

    /// Asserts that `muxcli status` prints each of these texts.
    pub(crate) async fn assert_status_has(&self, texts: &[&str]) {
        let status = self.cli(0, &["status"]).await;
        for text in texts {
            assert!(status.contains(*text), "the status lacks {text:?}:\n{status}");
        }
    }

    /// Makes an LND report this version.
    pub(crate) async fn kill_replicas(&mut self, indexes: &[usize]) {
        for at in indexes {
            self.cluster.replicas[*at].process.kill().await.unwrap();
        }
    }

    pub(crate) fn start_replicas(&mut self, indexes: &[usize]) {
        for at in indexes {
            self.cluster.restart_replica(*at).unwrap();
        }
    }

    /// Kills and starts one replica after the other.
    pub(crate) async fn restart_replicas(&mut self) {
        for at in 0..self.cluster.replicas.len() {
            self.kill_replicas(&[at]).await;
            self.start_replicas(&[at]);
            self.cluster.wait_ready(SOON).await.unwrap();
        }
    }

    /// Restarts a replica with a changed `muxd.toml`, and does not wait for it.
    pub(crate) async fn reconfigure_replica(&mut self, at: usize, change: &dyn Fn(String) -> String) {
        self.kill_replicas(&[at]).await;
        edit(&self.cluster.replicas[at].dir.join("muxd.toml"), change);
        self.start_replicas(&[at]);
    }

    /// Reloads a proxy with a changed configuration.
    pub(crate) async fn reconfigure_proxy(&mut self, lnd: usize, change: &dyn Fn(String) -> String) {
        let proxy = self.proxy(lnd);
        edit(&proxy.config, change);
        proxy.hand_over(SOON).await.unwrap();
    }

    /// Replaces a file in a running replica's directory, and sends SIGHUP. Returns the previous contents.
    pub(crate) fn replace_file(&mut self, at: usize, name: &str, contents: &str) -> String {
        let replica = &mut self.cluster.replicas[at];
        let (path, new) = (replica.dir.join(name), replica.dir.join("replacement"));
        let previous = fs::read_to_string(&path).unwrap();
        // The replica must never read half a file.
        fs::write(&new, contents).unwrap();
        fs::set_permissions(&new, fs::metadata(&path).unwrap().permissions()).unwrap();
        fs::rename(new, path).unwrap();
        replica.process.hang_up().unwrap();
        previous
    }

    /// Returns a `raft.pem` for a replica from the cluster's CA. Its validity is given in days from now.
    pub(crate) fn raft_certificate(&self, at: usize, days: Range<i64>) -> String {
        let (dir, replica) = (PathBuf::from(self.cluster_dir()), &self.cluster.replicas[at]);
        let key = |path: PathBuf| KeyPair::from_pem(&fs::read_to_string(path).unwrap()).unwrap();
        let authority = fs::read_to_string(dir.join("ca.pem")).unwrap();
        let issuer = Issuer::from_ca_cert_pem(&authority, key(dir.join("ca.key"))).unwrap();
        let name = replica.name.as_str();
        let mut params = CertificateParams::new(vec![name.to_owned(), format!("{name}.mux")]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_before = OffsetDateTime::now_utc() + time::Duration::days(days.start);
        params.not_after = OffsetDateTime::now_utc() + time::Duration::days(days.end);
        params.is_ca = IsCa::ExplicitNoCa;
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        params.signed_by(&key(replica.dir.join("raft.key")), &issuer).unwrap().pem()
    }

    /// Mines until an LND has this many blocks left before it fails the HTLCs with this hash.
    pub(crate) async fn mine_until_blocks_left(&self, lnd: usize, hash: PaymentHash, blocks: u32) {
        let expiry = self.htlcs(lnd, hash).await.iter().map(|htlc| htlc.incoming_expiry).min().unwrap();
        let height = self.cluster.lnds[lnd].state().await.unwrap().chain.unwrap().tip_height;
        self.mine(expiry - LND_INTERCEPT_DELTA - blocks - height).await;
    }
}

fn edit(path: &Path, change: &dyn Fn(String) -> String) {
    let text = fs::read_to_string(path).unwrap();
    let changed = change(text.clone());
    assert_ne!(changed, text, "the edit does not change {}", path.display());
    fs::write(path, changed).unwrap();
}
