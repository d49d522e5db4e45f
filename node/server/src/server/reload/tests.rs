use super::*;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle, PrometheusRecorder};
use mux_raft::machine::model::FrontNodePolicy;
use mux_raft::network::{ConnectionLimiter, tls_incoming};
use mux_raft::types::NodePubkey;
use muxd_front_node::EndpointConfig;
use rustls::pki_types::ServerName;
use std::collections::VecDeque;
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_stream::StreamExt as _;

/// A certificate and its key, in PEM.
type CertAndKey = (String, String);

struct ReloadFixture {
    dir: TempDir,
    reloader: Reloader,
    api: ServerTls,
    /// The results of successive Raft TLS reloads. When the queue is empty, the files count as unchanged.
    raft: Arc<Mutex<VecDeque<anyhow::Result<bool>>>>,
    /// The certificates whose expiry is monitored.
    ending: Arc<Mutex<Vec<CertificateFile>>>,
    recorder: PrometheusRecorder,
    metrics: PrometheusHandle,
}

fn pair() -> CertAndKey {
    let key = rcgen::KeyPair::generate().unwrap();
    let cert = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap().self_signed(&key);
    (cert.unwrap().pem(), key.serialize_pem())
}

impl ReloadFixture {
    /// Writes the API's certificate and key, and an LND certificate and macaroon, to a temporary directory.
    fn new((cert, key): &CertAndKey) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        for (name, content) in
            [("api.pem", cert), ("api.key", key), ("lnd.cert", &pair().0), ("macaroon", &"one".into())]
        {
            std::fs::write(at(name), content).unwrap();
        }
        let api = ServerTls::new(cert.as_bytes(), key.as_bytes(), None).unwrap();
        let raft = Arc::<Mutex<VecDeque<_>>>::default();
        let front = FrontNodeConfig {
            node: NodePubkey([2; 33]),
            alias: "alice".into(),
            endpoints: vec![EndpointConfig { address: "lnd:10009".into(), tls_cert: at("lnd.cert").into() }],
            macaroon: at("macaroon"),
            zone: String::new(),
            policy: FrontNodePolicy { scid: 1, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 },
        };
        let ending = vec![CertificateFile { name: "api".into(), source: at("api.pem").into() }];
        let ending = Arc::new(Mutex::new(ending));
        let watched = Arc::clone(&ending);
        let outcomes = Arc::clone(&raft);
        let api_files = (at("api.pem"), at("api.key"));
        let reloader = Reloader::new(ReloadTargets {
            api: api.clone(),
            api_files: Box::new(move || api_files.clone()),
            client_ca: Box::new(|| Ok(None)),
            credential_keys: Box::new(|| Ok(false)),
            raft: Box::new(move || outcomes.lock().pop_front().unwrap_or(Ok(false))),
            front_nodes: Box::new(move || vec![front.clone()]),
            ending: Box::new(move || watched.lock().clone()),
        });
        let recorder = PrometheusBuilder::new().build_recorder();
        let metrics = recorder.handle();
        Self { dir, reloader, api, raft, ending, recorder, metrics }
    }

    fn write(&self, name: &str, content: &str) {
        std::fs::write(self.dir.path().join(name), content).unwrap();
    }

    /// Runs one check, and returns the total counts of successful and failed reloads.
    fn look(&mut self) -> (u64, u64) {
        metrics::with_local_recorder(&self.recorder, || self.reloader.look());
        (self.value("reloads_total"), self.value("reload_failures_total"))
    }

    /// Returns a metric's value. `name` omits the prefix, because the metric catalogue's tests search the source for
    /// full names.
    fn value(&self, name: &str) -> u64 {
        let (name, page) = (["mux", name].join("_"), self.metrics.render());
        let line = page.lines().find_map(|line| line.strip_prefix(&name)?.rsplit_once(' '));
        line.map_or(0, |(_, value)| value.parse().unwrap())
    }

    /// Returns whether the server presents this certificate to a new connection.
    async fn shows(&self, (cert, _): &CertAndKey) -> bool {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let patience = Duration::from_secs(20);
        let guests = ConnectionLimiter::new("test", 1, patience);
        let mut incoming = tls_incoming(listener, self.api.clone(), guests, patience);
        tokio::spawn(async move { while incoming.next().await.is_some() {} });
        let config = PinnedCertificates::from_pem(cert.as_bytes()).unwrap().client_config().unwrap();
        let tcp = TcpStream::connect(address).await.unwrap();
        let name = ServerName::try_from("localhost").unwrap();
        TlsConnector::from(Arc::new(config)).connect(name, tcp).await.is_ok()
    }
}

#[tokio::test]
async fn a_certificate_is_reloaded_only_with_its_key_and_each_failure_is_reported_once() {
    let (old, new) = (pair(), pair());
    let mut rig = ReloadFixture::new(&old);
    assert_eq!(rig.look(), (0, 0), "what was read at the start is no news");
    rig.write("api.pem", &new.0);
    assert_eq!(rig.look(), (0, 1), "the certificate came first: the key does not fit");
    assert_eq!(rig.look(), (0, 1), "told already");
    assert!(rig.shows(&old).await, "what was in use stays in use");
    rig.write("api.key", &new.1);
    assert_eq!(rig.look(), (1, 1));
    assert!(rig.shows(&new).await && !rig.shows(&old).await);
    assert_eq!(rig.look(), (1, 1), "nothing is new");
    for broken in ["", "no certificate"] {
        rig.write("api.pem", broken);
        rig.look();
        assert!(rig.shows(&new).await, "{broken:?}");
    }
    std::fs::remove_file(rig.dir.path().join("api.pem")).unwrap();
    assert_eq!(rig.look(), (1, 4));
    rig.write("api.pem", &new.0);
    assert_eq!(rig.look(), (2, 4));
}

#[tokio::test]
async fn a_certificate_rotated_between_startup_and_the_first_check_is_reloaded() {
    let (old, new) = (pair(), pair());
    let mut rig = ReloadFixture::new(&old);
    rig.write("api.pem", &new.0);
    rig.write("api.key", &new.1);
    rig.look();
    assert!(rig.shows(&new).await);
}

#[tokio::test]
async fn swapping_a_symlinked_directory_reloads_the_certificate() {
    let (old, new) = (pair(), pair());
    let mut rig = ReloadFixture::new(&old);
    let dir = rig.dir.path().to_owned();
    for (version, pair) in [("v1", &old), ("v2", &new)] {
        std::fs::create_dir(dir.join(version)).unwrap();
        std::fs::write(dir.join(version).join("api.pem"), &pair.0).unwrap();
        std::fs::write(dir.join(version).join("api.key"), &pair.1).unwrap();
    }
    // Mimic Kubernetes: the files are symlinks into a directory that is swapped atomically.
    std::os::unix::fs::symlink("v1", dir.join("..data")).unwrap();
    for file in ["api.pem", "api.key"] {
        std::fs::remove_file(dir.join(file)).unwrap();
        std::os::unix::fs::symlink(format!("..data/{file}"), dir.join(file)).unwrap();
    }
    assert_eq!(rig.look(), (0, 0));
    std::os::unix::fs::symlink("v2", dir.join("..new")).unwrap();
    std::fs::rename(dir.join("..new"), dir.join("..data")).unwrap();
    assert_eq!(rig.look(), (1, 0));
    assert!(rig.shows(&new).await);
}

#[test]
fn each_reload_or_new_error_of_the_raft_certificate_is_reported_once() {
    let mut rig = ReloadFixture::new(&pair());
    rig.look();
    let broken = || Err(anyhow::anyhow!("not a certificate").context("raft.pem"));
    let gone = Err(anyhow::anyhow!("gone").context("raft.pem"));
    rig.raft.lock().extend([Ok(true), broken(), broken(), gone, Ok(false), broken()]);
    let told: Vec<_> = (0..6).map(|_| rig.look()).collect();
    assert_eq!(told, [(1, 0), (1, 1), (1, 1), (1, 2), (1, 2), (1, 3)]);
}

#[test]
fn a_file_counts_as_failing_until_it_is_corrected_or_its_front_node_is_removed() {
    let valid = pair();
    let mut rig = ReloadFixture::new(&valid);
    let failing = |rig: &mut ReloadFixture| {
        rig.look();
        rig.value("reload_failing_files")
    };
    assert_eq!(failing(&mut rig), 0);
    rig.write("api.pem", "no certificate");
    rig.write("macaroon", "");
    let broken = || Err(anyhow::anyhow!("not a certificate"));
    rig.raft.lock().extend([broken(), broken(), Ok(true), broken()]);
    let counts: Vec<_> = (0..5).map(|_| failing(&mut rig)).collect();
    assert_eq!(counts, [3, 3, 2, 3, 2]);
    rig.write("api.pem", &valid.0);
    assert_eq!(failing(&mut rig), 1);
    rig.reloader.targets.front_nodes = Box::new(Vec::<FrontNodeConfig>::new);
    assert_eq!(failing(&mut rig), 0);
}

#[test]
fn invalid_front_node_credentials_are_reported_before_the_link_needs_them() {
    let mut rig = ReloadFixture::new(&pair());
    assert_eq!(rig.look(), (0, 0));
    rig.write("lnd.cert", &pair().0);
    rig.write("macaroon", "two");
    assert_eq!(rig.look(), (2, 0), "both are new");
    rig.write("lnd.cert", "no certificate");
    rig.write("macaroon", "");
    assert_eq!(rig.look(), (2, 2));
    assert_eq!(rig.look(), (2, 2), "told already");
    rig.write("lnd.cert", &pair().0);
    rig.write("macaroon", "three");
    assert_eq!(rig.look(), (4, 2));
}

#[test]
fn the_certificate_expiry_metric_is_updated_after_a_rotation() {
    let old = pair();
    let mut rig = ReloadFixture::new(&old);
    rig.look();
    let end = |rig: &ReloadFixture| rig.value("certificate_expiry_timestamp_seconds");
    let before = end(&rig);
    assert!(before > 0);
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params.not_after = rcgen::date_time_ymd(2035, 1, 1);
    rig.write("api.pem", &params.self_signed(&key).unwrap().pem());
    rig.write("api.key", &key.serialize_pem());
    rig.look();
    assert_eq!(end(&rig), 2_051_222_400);
    assert_ne!(before, 2_051_222_400);
}

#[test]
fn the_certificate_of_an_added_front_node_is_monitored_from_the_next_check() {
    let mut rig = ReloadFixture::new(&pair());
    rig.look();
    let series = "certificate=\"lnd-carol\"";
    assert!(!rig.metrics.render().contains(series));
    // `front-node add` adds a certificate without changing any file.
    let carol = CertificateFile { name: "lnd-carol".into(), source: CertificateSource::Log(pair().0) };
    rig.ending.lock().push(carol);
    assert_eq!(rig.look(), (0, 0), "nothing is reloaded");
    assert!(rig.metrics.render().contains(series), "{}", rig.metrics.render());
}

#[test]
fn the_certificate_expiry_metric_of_a_removed_front_node_is_infinite() {
    let mut rig = ReloadFixture::new(&pair());
    let carol = CertificateFile { name: "lnd-carol".into(), source: CertificateSource::Log(pair().0) };
    rig.ending.lock().push(carol.clone());
    rig.look();
    let shown = |rig: &ReloadFixture| -> f64 {
        let page = rig.metrics.render();
        let line = page.lines().find(|line| line.contains("certificate=\"lnd-carol\"")).unwrap();
        line.rsplit_once(' ').unwrap().1.parse().unwrap()
    };
    let end = shown(&rig);
    assert!(end.is_finite() && end > 0.0);
    rig.ending.lock().pop();
    rig.look();
    assert_eq!(shown(&rig), f64::INFINITY, "as if it never ended");
    assert!(
        rig.value("certificate_expiry_timestamp_seconds{certificate=\"api\"}") > 0,
        "the others are watched"
    );
    rig.ending.lock().push(carol);
    rig.look();
    assert_eq!(shown(&rig), end, "it came back");
}
