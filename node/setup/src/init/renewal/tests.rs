use super::*;
use crate::certificates::{CertificateInstaller, Listeners};
use crate::init::pki::{API_CA_CERT, API_CA_KEY, CertificateAuthority, self_signed_api_certificate};
use crate::init::{AddReplica, ClusterPlan, RecoveryFile, RestoredChanges, add_replica, write_cluster};
use ApiIssuer::{Current, Former, Other};
use RenewalMode::{ClientsUpdated, Extend, ReplaceKeys};
use anyhow::Context as _;
use mux_proto::mux::v1::CertificateReport;
use mux_raft::clock::{Clock as _, SystemClock};
use mux_raft::network::ServerTls;
use parking_lot::Mutex;
use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use sha2::{Digest as _, Sha256};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const IDS: [ReplicaId; 3] = [1, 2, 3];

/// The TLS configurations of a running replica, without their sockets.
struct RunningReplica {
    raft: ServerTls,
    api: ServerTls,
    installer: CertificateInstaller,
    closings: Arc<AtomicUsize>,
    members: Vec<ReplicaId>,
    /// Whether the replica's reports still arrive, but no order does.
    loses_orders: bool,
    /// Whether it takes only keys of its own.
    is_outdated: bool,
    clock_ahead_ms: u64,
    /// What the replica finds at the front nodes.
    endpoints: Vec<EndpointClientCas>,
}

impl RunningReplica {
    fn start(config: &Path) -> Self {
        let store = Config::load(config, &[]).unwrap().certificate_store();
        let read = |path: &Path| fs::read(path).unwrap();
        let files = store.in_use();
        let listener = || ServerTls::new(&read(&files.api_cert), &read(&files.api_key), None).unwrap();
        let (raft, api, closings) = (listener(), listener(), Arc::new(AtomicUsize::new(0)));
        let (loaded, closed) = ((store.clone(), raft.clone(), api.clone()), Arc::clone(&closings));
        let reload = move || {
            let files = loaded.0.in_use();
            let ca = read(&files.raft_ca);
            loaded.1.replace(&read(&files.raft_cert), &read(&files.raft_key), Some(&ca)).unwrap();
            loaded.2.replace(&read(&files.api_cert), &read(&files.api_key), None).unwrap();
        };
        reload();
        let listeners = Listeners {
            raft: raft.clone(),
            api: api.clone(),
            reload: Box::new(reload),
            close_raft_connections: Box::new(move || {
                closed.fetch_add(1, Ordering::SeqCst);
            }),
        };
        let installer = CertificateInstaller::new(store, listeners);
        Self {
            raft,
            api,
            installer,
            closings,
            members: IDS.to_vec(),
            loses_orders: false,
            is_outdated: false,
            clock_ahead_ms: 0,
            endpoints: Vec::new(),
        }
    }
}

/// A connection to the replica `to`, which passes calls on to the others.
#[derive(Clone)]
struct Connection {
    running: Arc<Mutex<BTreeMap<ReplicaId, RunningReplica>>>,
    to: ReplicaId,
}

#[async_trait::async_trait]
impl CertificateConnection for Connection {
    async fn get(&self, request: GetCertificatesRequest) -> anyhow::Result<GetCertificatesResponse> {
        let replica_id = if request.replica_id == 0 { self.to } else { request.replica_id };
        let running = self.running.lock();
        let replica = running.get(&replica_id).context("unreachable")?;
        replica.installer.report(CertificateReport {
            replica_id,
            accepts_api_key: !replica.is_outdated,
            members: replica.members.iter().map(|id| (*id, *id)).collect(),
            nonce: request.nonce,
            endpoints: if request.check_endpoints { replica.endpoints.clone() } else { Vec::new() },
            now_ms: SystemClock::new().wall_ms() + replica.clock_ahead_ms,
            ..Default::default()
        })
    }

    async fn install(&self, request: InstallCertificatesRequest) -> anyhow::Result<()> {
        let running = self.running.lock();
        let replica = running.get(&request.replica_id).filter(|replica| !replica.loses_orders);
        replica.context("unreachable")?.installer.install(&request)
    }
}

/// Three replicas, each with its own copy of its directory.
struct TestCluster {
    temp: tempfile::TempDir,
    dir: PathBuf,
    connection: Connection,
}

impl TestCluster {
    fn new() -> Self {
        Self::with(|_| {})
    }

    /// Has the files that version 0.8.0 wrote.
    fn self_signed() -> Self {
        Self::with(|dir| {
            let api = self_signed_api_certificate("mux", vec!["localhost".into()]).unwrap();
            for file in [API_CA_CERT, API_CA_KEY] {
                fs::remove_file(dir.join(file)).unwrap();
            }
            fs::write(dir.join("api.pem"), &api.cert).unwrap();
            for id in IDS {
                fs::write(dir.join(format!("replica-{id}/api.pem")), &api.cert).unwrap();
                fs::write(dir.join(format!("replica-{id}/api.key")), &api.key).unwrap();
            }
        })
    }

    fn with(change: impl FnOnce(&Path)) -> Self {
        let temp = tempfile::tempdir().unwrap();
        let dir = write_cluster(&ClusterPlan::loopback(temp.path().join("cluster"), 3)).unwrap().dir;
        change(&dir);
        let cluster = Self { temp, dir, connection: Connection { running: Arc::default(), to: 1 } };
        for id in IDS {
            cluster.copy_files(id);
            cluster.start(id);
        }
        cluster
    }

    fn machine(&self, id: ReplicaId) -> PathBuf {
        self.temp.path().join(format!("machine-{id}"))
    }

    fn copy_files(&self, id: ReplicaId) {
        fs::create_dir_all(self.machine(id)).unwrap();
        for file in fs::read_dir(self.dir.join(format!("replica-{id}"))).unwrap().map(Result::unwrap) {
            fs::copy(file.path(), self.machine(id).join(file.file_name())).unwrap();
        }
    }

    fn start(&self, id: ReplicaId) {
        let replica = RunningReplica::start(&self.machine(id).join("muxd.toml"));
        self.connection.running.lock().insert(id, replica);
    }

    fn stop(&self, id: ReplicaId) {
        self.connection.running.lock().remove(&id);
    }

    fn replica<T>(&self, id: ReplicaId, with: impl FnOnce(&mut RunningReplica) -> T) -> T {
        with(self.connection.running.lock().get_mut(&id).unwrap())
    }

    fn file(&self, name: &str) -> Vec<u8> {
        fs::read(self.dir.join(name)).unwrap()
    }

    fn api(&self, id: ReplicaId) -> Vec<u8> {
        self.replica(id, |replica| replica.api.certificates().0)
    }

    fn raft(&self, id: ReplicaId) -> Vec<u8> {
        self.replica(id, |replica| replica.raft.certificates().0)
    }

    fn raft_ca(&self, id: ReplicaId) -> Vec<u8> {
        self.replica(id, |replica| replica.raft.certificates().1)
    }

    async fn try_renew(&self, mode: RenewalMode) -> anyhow::Result<Renewal> {
        self.add_hosts(mode, &[]).await
    }

    async fn add_hosts(&self, mode: RenewalMode, hosts: &[&str]) -> anyhow::Result<Renewal> {
        let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
        let connections: [Box<dyn CertificateConnection>; 1] = [Box::new(self.connection.clone())];
        renew_certificates(&self.dir, mode, &hosts, &connections).await
    }

    /// Returns the issuer of each member's API certificate, or `None` if its renewal failed.
    async fn renew(&self, mode: RenewalMode) -> Vec<Option<ApiIssuer>> {
        let renewal = self.try_renew(mode).await.unwrap();
        renewal.replicas.into_values().map(|one| one.ok().map(|one| one.api_issuer)).collect()
    }

    async fn refusal(&self, mode: RenewalMode) -> String {
        format!("{:#}", self.try_renew(mode).await.unwrap_err())
    }

    fn serves_clients_of(&self, trusted: &[u8]) -> bool {
        IDS.into_iter().all(|id| accepts(trusted, &self.api(id), "localhost"))
    }

    /// Checks as BTCPay Server does with `certfilepath`.
    fn presents_certificates_of(&self, pinned: &[u8]) -> bool {
        IDS.into_iter().all(|id| Certificate::all_in(pinned).contains(&leaf(&self.api(id))))
    }

    /// Checks as CDK and tonic_lnd do: the intermediates and then the first certificate must be the whole file.
    fn presents_exactly_its_file(&self) -> bool {
        let expected = Certificate::all_in(&self.file("api.pem"));
        self.connection.running.lock().values().all(|replica| {
            let mut chain = Certificate::all_in(&replica.api.certificates().0);
            chain.rotate_left(1);
            chain == expected
        })
    }

    fn is_accepted_by(&self, trusted: &[u8]) -> bool {
        IDS.into_iter().all(|id| accepts(trusted, &self.raft(id), &format!("replica-{id}.mux")))
    }

    fn peers_accept_each_other(&self) -> bool {
        IDS.into_iter().all(|id| self.is_accepted_by(&self.raft_ca(id)))
    }
}

/// Returns whether rustls accepts a chain if it trusts the certificates in `trusted`.
fn accepts(trusted: &[u8], chain: &[u8], name: &str) -> bool {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(trusted).map(Result::unwrap));
    let provider = Arc::new(mux_raft_io::crypto_provider());
    let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider).build().unwrap();
    let chain: Vec<_> = CertificateDer::pem_slice_iter(chain).map(Result::unwrap).collect();
    let name = ServerName::try_from(name).unwrap();
    verifier.verify_server_cert(&chain[0], &chain[1..], &name, &[], UnixTime::now()).is_ok()
}

fn leaf(chain: &[u8]) -> Certificate {
    Certificate::all_in(chain).remove(0)
}

#[tokio::test]
async fn a_renewal_keeps_keys_and_names_and_clients_keep_their_file() {
    let cluster = TestCluster::new();
    let (installed, ca, api, raft) =
        (cluster.file("api.pem"), cluster.file("ca.pem"), cluster.api(2), cluster.raft(2));
    assert_eq!(cluster.renew(Extend).await, [Some(Current); 3]);
    let (old, new) = (leaf(&raft), leaf(&cluster.raft(2)));
    assert_ne!(old, new);
    assert_eq!((old.key_info, old.hosts, old.name), (new.key_info, new.hosts, new.name));
    assert!(cluster.api(2) == api && cluster.presents_certificates_of(&installed));
    assert_eq!(leaf(&api).expires_at_ms, leaf(&cluster.file(API_CA_CERT)).expires_at_ms);
    assert!(cluster.serves_clients_of(&installed) && cluster.is_accepted_by(&ca));
    assert!(cluster.serves_clients_of(leaf(&installed).pem().as_bytes()), "the first certificate is enough");
    assert_eq!(Certificate::all_in(&cluster.file("api.pem")), Certificate::for_clients(&cluster.api(3)));
    assert_eq!(cluster.file("replica-1/api.pem"), cluster.api(1));
    assert_eq!(cluster.replica(1, |replica| replica.closings.load(Ordering::SeqCst)), 0);
}

#[test]
fn the_api_certificate_begins_before_apples_limit_on_its_validity() {
    const JULY_2019: i64 = 1_561_939_200;
    let issued = CertificateAuthority::for_api().unwrap().api_certificate(vec!["localhost".into()]).unwrap();
    let certificate = leaf(issued.cert.as_bytes());
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate.der()).unwrap();
    assert!(parsed.validity().not_before.timestamp() < JULY_2019);
}

#[tokio::test]
async fn renewed_certificates_survive_a_restart_until_the_configured_file_changes() {
    let cluster = TestCluster::new();
    cluster.renew(Extend).await;
    let (api, raft) = (cluster.api(1), cluster.raft(1));
    let configured = cluster.machine(1).join("raft.pem");
    fs::write(&configured, fs::read_to_string(&configured).unwrap().replace('\n', "\r\n")).unwrap();
    cluster.start(1);
    assert_eq!((&cluster.api(1), &cluster.raft(1)), (&api, &raft), "other line ends are no change");

    let own = CertificateAuthority::new("company").unwrap().replica_certificate(9, Vec::new()).unwrap();
    fs::write(cluster.machine(1).join("api.pem"), &own.cert).unwrap();
    fs::write(cluster.machine(1).join("api.key"), &own.key).unwrap();
    cluster.start(1);
    assert_eq!((cluster.api(1), cluster.raft(1)), (own.cert.clone().into_bytes(), raft));
    assert_eq!(cluster.renew(ClientsUpdated).await, [Some(Other), Some(Current), Some(Current)]);
    assert_eq!(cluster.api(1), own.cert.into_bytes());
    let stored = fs::read_dir(cluster.machine(1).join("data/renewed-certificates")).unwrap();
    assert_eq!(stored.count(), 1, "only the Raft certificate is stored");

    cluster.renew(Extend).await;
    let renewed = cluster.raft(1);
    fs::copy(cluster.dir.join("replica-1/raft.pem"), &configured).unwrap();
    cluster.start(1);
    assert!(cluster.raft(1) != renewed && cluster.raft(1) == cluster.file("replica-1/raft.pem"));
}

#[tokio::test]
async fn a_self_signed_certificate_is_served_until_the_clients_have_the_bundle() {
    let cluster = TestCluster::self_signed();
    let pinned = cluster.file("api.pem");
    assert!(cluster.refusal(ClientsUpdated).await.contains("without --clients-updated first"));
    assert_eq!(cluster.renew(Extend).await, [Some(Former); 3]);
    let bundle = cluster.file("api.pem");
    assert_eq!(cluster.renew(Extend).await, [Some(Former); 3]);
    assert_eq!(cluster.file("api.pem"), bundle, "the clients may already have it");
    assert!(cluster.api(2) == pinned && cluster.file("replica-2/api.pem") == pinned);
    assert!(cluster.serves_clients_of(&bundle) && cluster.presents_certificates_of(&bundle));

    cluster.stop(3);
    assert_eq!(cluster.renew(ClientsUpdated).await, [Some(Current), Some(Current), None]);
    cluster.start(3);
    assert!(cluster.serves_clients_of(&bundle) && cluster.serves_clients_of(&cluster.file("api.pem")));
    assert_eq!(cluster.renew(ClientsUpdated).await, [Some(Current); 3]);
    assert!(cluster.serves_clients_of(&bundle) && cluster.serves_clients_of(&cluster.file("api.pem")));
    assert!(cluster.presents_certificates_of(&bundle) && cluster.file("replica-3/api.pem") == cluster.api(3));
    assert!(!accepts(&cluster.file("api.pem"), &pinned, "localhost") && cluster.presents_exactly_its_file());
}

#[tokio::test]
async fn a_name_is_added_on_every_replica_and_clients_that_trust_the_ca_keep_their_file() {
    let (cluster, names) = (TestCluster::new(), ["pay.example", "192.0.2.7"]);
    let installed = cluster.file("api.pem");
    cluster.stop(3);
    cluster.add_hosts(Extend, &names).await.unwrap();
    let added = cluster.api(1);
    cluster.start(3);
    cluster.add_hosts(Extend, &names).await.unwrap();
    assert!(cluster.api(3) == added && cluster.presents_exactly_its_file());
    assert!(
        names.iter().all(|name| accepts(&installed, &added, name)) && cluster.serves_clients_of(&installed)
    );

    cluster.renew(ReplaceKeys).await;
    let refusal = cluster.add_hosts(Extend, &["shop.example"]).await.unwrap_err().to_string();
    assert!(refusal.contains("together with --clients-updated"), "{refusal}");
    cluster.add_hosts(ClientsUpdated, &["shop.example"]).await.unwrap();
    for name in ["pay.example", "shop.example"] {
        assert!(accepts(&cluster.file("api.pem"), &cluster.api(2), name), "{name}");
    }
}

#[tokio::test]
async fn a_name_is_refused_for_a_certificate_of_another_issuer() {
    let own = CertificateAuthority::new("company").unwrap().replica_certificate(9, Vec::new()).unwrap();
    let cluster = TestCluster::with(|dir| {
        for id in IDS {
            fs::write(dir.join(format!("replica-{id}/api.pem")), &own.cert).unwrap();
            fs::write(dir.join(format!("replica-{id}/api.key")), &own.key).unwrap();
        }
    });
    let refusal = cluster.add_hosts(Extend, &["pay.example"]).await.unwrap_err().to_string();
    assert!(refusal.contains("its issuer must add the name"), "{refusal}");
}

#[tokio::test]
async fn replicas_with_keys_of_their_own_get_the_shared_one_after_their_upgrade_and_only_on_request() {
    let cluster = TestCluster::new();
    cluster.renew(ReplaceKeys).await;
    for id in IDS {
        cluster.replica(id, |replica| replica.is_outdated = true);
    }
    assert_eq!(cluster.renew(ClientsUpdated).await, [Some(Current); 3]);
    let (bundle, own) = (cluster.file("api.pem"), cluster.api(2));
    assert!(own != cluster.api(1) && cluster.presents_certificates_of(&bundle));
    for id in IDS {
        cluster.start(id);
    }
    let steps = cluster.try_renew(Extend).await.unwrap().next_steps;
    assert!(cluster.api(2) == own && steps.iter().any(|step| step.contains("different API certificates")));
    cluster.renew(ClientsUpdated).await;
    assert!(cluster.presents_exactly_its_file() && cluster.presents_certificates_of(&bundle));
}

#[tokio::test]
async fn a_replacement_announces_the_lockout_and_certifies_no_old_api_key() {
    let cluster = TestCluster::self_signed();
    let leaked = leaf(&cluster.api(1)).key_info;
    let says = async |mode: RenewalMode, part: &str| {
        cluster.try_renew(mode).await.unwrap().next_steps.iter().any(|step| step.contains(part))
    };
    assert!(says(Extend, "replace certthumbprint with certfilepath").await);
    assert!(says(ReplaceKeys, "creates new keys. It locks out").await);
    assert!(says(Extend, "creates new keys. It locks out").await);
    let last = leaf(&cluster.file(API_CA_CERT));
    assert!(says(Extend, &format!("certthumbprint={}", hex::encode(Sha256::digest(last.der())))).await);
    assert!(says(ClientsUpdated, "as BTCPay Server does, needs").await);
    assert!(Certificate::all_in(&cluster.file("api.pem")).iter().all(|one| one.key_info != leaked));
    assert!(cluster.presents_certificates_of(&cluster.file("api.pem")));
    assert!(!says(Extend, "BTCPay Server").await);
    assert_eq!(Certificate::all_in(&cluster.api(1)).last(), Some(&last), "BTCPay Server hashes this one");
}

#[tokio::test]
async fn replaced_keys_are_refused_and_a_proxy_with_the_first_ca_accepts_the_new_ones() {
    let cluster = TestCluster::new();
    let first_ca = cluster.file("ca.pem");
    for _ in 0..2 {
        let (installed, api, raft) = (cluster.file("api.pem"), cluster.api(2), cluster.raft(2));
        assert_eq!(cluster.renew(ReplaceKeys).await, [Some(Former); 3]);
        assert_ne!(leaf(&raft).key_info, leaf(&cluster.raft(2)).key_info);
        assert!(IDS.into_iter().all(|id| !accepts(&cluster.raft_ca(id), &raft, "replica-2.mux")));
        assert_eq!(cluster.replica(3, |replica| replica.closings.load(Ordering::SeqCst)), 1);
        assert!(cluster.peers_accept_each_other() && cluster.is_accepted_by(&first_ca));
        assert_eq!(cluster.file("ca.pem"), cluster.raft_ca(1));
        assert!(cluster.serves_clients_of(&installed));

        let bundle = cluster.file("api.pem");
        assert_eq!(cluster.renew(ClientsUpdated).await, [Some(Current); 3]);
        assert_ne!(leaf(&api).key_info, leaf(&cluster.api(2)).key_info);
        for id in IDS {
            cluster.start(id);
        }
        assert!(cluster.serves_clients_of(&bundle) && cluster.peers_accept_each_other());
        assert!(cluster.presents_exactly_its_file());
        assert!(!accepts(&cluster.file("api.pem"), &api, "localhost"));
    }
}

#[tokio::test]
async fn a_proxy_with_an_old_ca_stops_the_end_of_a_rotation_and_the_replacement_that_would_lock_it_out() {
    let cluster = TestCluster::new();
    let connections: [Box<dyn CertificateConnection>; 1] = [Box::new(cluster.connection.clone())];
    let check = async || require_retired_raft_keys(&cluster.dir, &connections).await;
    let find = |id: ReplicaId, is_reached: bool, ca: &[u8]| {
        let names = Certificate::all_in(ca).into_iter().map(|ca| ca.name).collect();
        let found = EndpointClientCas { endpoint: "alice".into(), is_reached, names };
        cluster.replica(id, |replica| replica.endpoints = vec![found]);
    };
    let first_ca = cluster.file("ca.pem");
    find(1, false, b"");
    find(2, true, &first_ca);
    assert_eq!(check().await.unwrap(), None);
    for _ in 0..PREDECESSORS_MAX {
        cluster.renew(ReplaceKeys).await;
        assert!(check().await.unwrap_err().to_string().contains("the proxy at alice still accepts"));
    }
    assert!(cluster.refusal(ReplaceKeys).await.contains("could lock the replicas out"));
    assert!(cluster.is_accepted_by(&first_ca));

    find(2, false, b"");
    assert!(check().await.unwrap().unwrap().contains("No replica reaches alice"));
    find(2, true, &cluster.file("ca.pem"));
    assert_eq!(check().await.unwrap(), None);
    // A proxy that is one replacement behind cannot be locked out by the next.
    cluster.renew(ReplaceKeys).await;
    cluster.replica(3, |replica| replica.loses_orders = true);
    cluster.renew(ReplaceKeys).await;
    assert!(check().await.unwrap_err().to_string().contains("the replicas still accept"));
}

#[tokio::test]
async fn a_replacement_also_replaces_an_api_ca_that_no_replica_uses_yet() {
    let cluster = TestCluster::self_signed();
    cluster.renew(Extend).await;
    let leaked = String::from_utf8(cluster.file(API_CA_KEY)).unwrap();
    let leaked = CertificateAuthority::load("", &leaked).unwrap();
    let forged = leaked.api_certificate(vec!["localhost".into()]).unwrap().cert;
    assert!(accepts(&cluster.file("api.pem"), forged.as_bytes(), "localhost"));
    assert_eq!(cluster.renew(ReplaceKeys).await, [Some(Former); 3]);
    let bundle = cluster.file("api.pem");
    assert_eq!(cluster.renew(ClientsUpdated).await, [Some(Current); 3]);
    assert!(cluster.serves_clients_of(&bundle));
    assert!(!accepts(&cluster.file("api.pem"), forged.as_bytes(), "localhost"));
}

#[tokio::test]
async fn a_missing_api_ca_key_is_replaced_only_after_its_certificate_is_deleted() {
    let cluster = TestCluster::new();
    let installed = cluster.file("api.pem");
    fs::remove_file(cluster.dir.join(API_CA_KEY)).unwrap();
    assert!(cluster.refusal(Extend).await.contains("there is no api-ca.key"));
    fs::remove_file(cluster.dir.join(API_CA_CERT)).unwrap();
    assert_eq!(cluster.renew(Extend).await, [Some(Former); 3]);
    assert!(cluster.serves_clients_of(&installed));
    assert_eq!(cluster.renew(ClientsUpdated).await, [Some(Current); 3]);
}

#[tokio::test]
async fn an_interrupted_replacement_locks_no_replica_out_and_is_completed_by_the_next_run() {
    let cluster = TestCluster::new();
    let (ca_key, old) = (cluster.file("ca.key"), cluster.raft(1));
    cluster.stop(3);
    assert!(cluster.refusal(ReplaceKeys).await.contains("replica 3: unreachable"));
    assert_eq!(cluster.file("ca.key"), ca_key);

    cluster.start(3);
    cluster.replica(3, |replica| replica.loses_orders = true);
    assert_eq!(cluster.renew(ReplaceKeys).await, [Some(Former), Some(Former), None]);
    assert!(cluster.peers_accept_each_other() && accepts(&cluster.raft_ca(2), &old, "replica-1.mux"));

    let keys = [cluster.file("ca.key"), cluster.file(API_CA_KEY)];
    cluster.start(3);
    assert_eq!(cluster.renew(ReplaceKeys).await, [Some(Former); 3]);
    assert_eq!([cluster.file("ca.key"), cluster.file(API_CA_KEY)], keys);
    assert!(cluster.peers_accept_each_other() && !accepts(&cluster.raft_ca(2), &old, "replica-1.mux"));
}

#[tokio::test]
async fn rebuilt_added_and_restored_replicas_get_certificates_from_the_new_cas() {
    let cluster = TestCluster::new();
    cluster.renew(ReplaceKeys).await;
    let bundle = cluster.file("api.pem");
    cluster.renew(ClientsUpdated).await;
    let is_valid = |dir: &Path, id: ReplicaId| {
        let [api, raft, ca] = ["api.pem", "raft.pem", "ca.pem"].map(|name| fs::read(dir.join(name)).unwrap());
        Config::load(&dir.join("muxd.toml"), &[]).is_ok()
            && accepts(&bundle, &api, "localhost")
            && accepts(&cluster.raft_ca(1), &raft, &format!("replica-{id}.mux"))
            && cluster.is_accepted_by(&ca)
    };
    assert!(is_valid(&cluster.dir.join("replica-2"), 2));
    assert!(!is_valid(&cluster.machine(2), 2), "its configured files are outdated");

    let on_machines = IDS.map(|id| cluster.machine(id).join("muxd.toml"));
    let recovery = RecoveryFile::collect(Some(&cluster.dir), &on_machines).unwrap().0;
    let restored = cluster.temp.path().join("restored");
    recovery.unpack(&restored, &RestoredChanges::default()).unwrap();
    assert!(is_valid(&restored.join("replica-3"), 3));
    assert_eq!(fs::read(restored.join(API_CA_KEY)).unwrap(), cluster.file(API_CA_KEY));

    let replica = ClusterPlan::loopback(cluster.dir.clone(), 4).replicas.pop().unwrap();
    let plan = AddReplica { dir: cluster.dir.clone(), like: None, replica, hosts: vec!["d.example".into()] };
    let added = add_replica(&plan).unwrap();
    assert!(added.own_api_cert && is_valid(&added.files.dir, 4));
    assert!(crate::init::next_steps_of_added(&added).contains("api.pem of each client that pins"));
    cluster.add_hosts(Extend, &["127.0.0.1"]).await.unwrap();
    assert!(
        cluster.file("replica-4/api.pem") == cluster.api(1) && accepts(&bundle, &cluster.api(1), "d.example")
    );

    let replica = ClusterPlan::loopback(cluster.dir.clone(), 5).replicas.pop().unwrap();
    let like = Some(cluster.machine(2).join("muxd.toml"));
    let added =
        add_replica(&AddReplica { dir: cluster.dir.clone(), like, replica, hosts: Vec::new() }).unwrap();
    assert_eq!(fs::read(added.files.dir.join("api.pem")).unwrap(), cluster.api(2), "not the outdated file");
}

#[tokio::test]
async fn a_replacement_updates_the_recovery_file_and_takes_the_old_ca_out_of_the_client_cas() {
    let cluster = TestCluster::new();
    let company = CertificateAuthority::new("company").unwrap();
    let client = company.replica_certificate(9, Vec::new()).unwrap().cert;
    let (first_key, configured) =
        (cluster.raft(2), [cluster.file("ca.pem"), company.own.pem().into_bytes()].concat());
    let store = Config::load(&cluster.machine(1).join("muxd.toml"), &[]).unwrap().certificate_store();
    assert_eq!(store.client_ca(configured.clone()), configured);

    cluster.renew(ReplaceKeys).await;
    let client_ca = store.client_ca(configured.clone());
    assert!(cluster.is_accepted_by(&client_ca) && accepts(&client_ca, client.as_bytes(), "replica-9.mux"));
    assert!(!accepts(&client_ca, &first_key, "replica-2.mux"));

    let restored = cluster.temp.path().join("restored");
    let recovery = RecoveryFile::read(&cluster.dir.join("recovery.toml")).unwrap();
    recovery.unpack(&restored, &RestoredChanges::default()).unwrap();
    let [raft, ca] =
        ["raft.pem", "ca.pem"].map(|name| fs::read(restored.join("replica-2").join(name)).unwrap());
    assert!(
        accepts(&cluster.raft_ca(1), &raft, "replica-2.mux"),
        "a proxy with the new CA accepts the restore"
    );
    assert!(!accepts(&ca, &first_key, "replica-2.mux"));

    for _ in 0..crate::certificates::PREDECESSORS_MAX {
        cluster.renew(ReplaceKeys).await;
    }
    let client_ca = store.client_ca(configured);
    assert!(cluster.is_accepted_by(&client_ca) && !accepts(&client_ca, &first_key, "replica-2.mux"));
}

#[tokio::test]
async fn credential_keys_follow_the_tls_keys_and_reach_every_member_and_every_later_copy_of_the_files() {
    use crate::init::{SecretName, secret_of, secret_of_recovery_file};
    use muxd_replica::credentials::KEY_FILE;
    let cluster = TestCluster::new();
    let connections: [Box<dyn CertificateConnection>; 1] = [Box::new(cluster.connection.clone())];
    let mut keys = KeyDirectory::open(&cluster.dir).unwrap();
    let refusal = || require_replaced_keys(&keys).unwrap_err().to_string();
    assert!(refusal().contains("--replace-keys"));
    cluster.renew(ReplaceKeys).await;
    cluster.stop(3);
    cluster.renew(ClientsUpdated).await;
    assert!(refusal().contains("--clients-updated"), "replica 3 has the old API key");
    cluster.start(3);
    cluster.renew(ClientsUpdated).await;
    require_replaced_keys(&keys).unwrap();

    keys.add_key().unwrap();
    assert!(require_replaced_keys(&keys).unwrap_err().to_string().contains("since the previous rotation"));
    drop(keys);
    let (content, raft) = (cluster.file(KEY_FILE), cluster.raft(1));
    let has_keys = |dir: PathBuf| fs::read(dir.join(KEY_FILE)).is_ok_and(|stored| stored == content);
    cluster.stop(3);
    assert_eq!(
        deliver_credential_keys(&cluster.dir, &connections).await.unwrap(),
        ["replica 3: unreachable"]
    );
    assert_eq!(IDS.map(|id| has_keys(cluster.machine(id).join("data"))), [true, true, false]);
    cluster.start(3);
    assert!(deliver_credential_keys(&cluster.dir, &connections).await.unwrap().is_empty());
    assert!(has_keys(cluster.machine(3).join("data")) && cluster.raft(1) == raft);

    let replica = ClusterPlan::loopback(cluster.dir.clone(), 4).replicas.pop().unwrap();
    let plan = AddReplica { dir: cluster.dir.clone(), like: None, replica, hosts: Vec::new() };
    assert!(has_keys(add_replica(&plan).unwrap().files.dir) && has_keys(cluster.dir.join("replica-2")));
    let recovery = RecoveryFile::read(&cluster.dir.join("recovery.toml")).unwrap();
    let name = SecretName { name: "mux".into(), namespace: None };
    for secret in [secret_of(&cluster.dir, &name), secret_of_recovery_file(&recovery, &name)] {
        assert!(secret.unwrap().contains("\"credential-keys\":"));
    }
    let on_machine = RecoveryFile::collect(None, &[cluster.machine(3).join("muxd.toml")]).unwrap().0;
    let restored = cluster.temp.path().join("restored");
    on_machine.unpack(&restored, &RestoredChanges::default()).unwrap();
    assert!(has_keys(restored.join("replica-1")) && has_keys(restored));
}

#[tokio::test]
async fn a_replica_carries_out_only_a_fresh_order_of_its_raft_ca_for_its_own_key() {
    let (cluster, other) = (TestCluster::new(), TestCluster::new());
    let directory = ClusterDirectory::open(&cluster.dir).unwrap();
    assert!(cluster.refusal(Extend).await.contains("another renewal"));
    let mut orders = Vec::new();
    for replica_id in [1, 2] {
        let request = GetCertificatesRequest { replica_id, nonce: vec![7_u8].into(), check_endpoints: false };
        let response = cluster.connection.get(request.clone()).await.unwrap();
        let report = directory.verify(&request, &response).unwrap();
        orders.push(directory.order(&report, Step::Renew { switches_api: false }).unwrap());
        let for_another = GetCertificatesRequest { replica_id: 3, ..request.clone() };
        let earlier = GetCertificatesRequest { nonce: vec![6_u8].into(), ..request.clone() };
        let changed = GetCertificatesResponse { signature: vec![0_u8; 70].into(), ..response.clone() };
        assert!(
            directory.verify(&for_another, &response).is_err()
                && directory.verify(&earlier, &response).is_err()
        );
        assert!(directory.verify(&request, &changed).is_err());
    }
    orders[1].raft_cert = orders[0].raft_cert.clone();
    let foreign = ClusterDirectory::open(&other.dir).unwrap().sign(1, &orders[0]).unwrap();
    let (first, second) = (directory.sign(1, &orders[0]).unwrap(), directory.sign(2, &orders[1]).unwrap());
    for (request, error) in [
        (foreign, "not signed by the replica's Raft CA"),
        (second, "a key that this replica does not use"),
        (first.clone(), ""),
        (first, "does not answer the replica's last report"),
    ] {
        let found = cluster.connection.install(request).await.err().map(|error| error.to_string());
        assert_eq!(found.is_none(), error.is_empty(), "{found:?}");
        assert!(found.unwrap_or_default().contains(error), "{error}");
    }
}

#[tokio::test]
async fn nothing_is_signed_for_another_cluster_a_wrong_clock_or_a_removed_replica() {
    let (cluster, other) = (TestCluster::new(), TestCluster::new());
    let files = || [cluster.file("ca.key"), cluster.file("api.pem"), cluster.file("replica-1/raft.pem")];
    let before = files();
    let foreign: [Box<dyn CertificateConnection>; 1] = [Box::new(other.connection.clone())];
    let refusal = renew_certificates(&cluster.dir, Extend, &[], &foreign).await.unwrap_err();
    assert!(refusal.to_string().contains("is not from the CA in"), "{refusal}");

    cluster.replica(1, |replica| replica.clock_ahead_ms = 2 * 86_400_000);
    assert!(cluster.refusal(Extend).await.contains("differ by more than 12 hours"));

    cluster.start(1);
    cluster.replica(2, |replica| replica.members = vec![2, 3]);
    assert!(cluster.refusal(ReplaceKeys).await.contains("list different members"));
    assert_eq!(files(), before);
}

#[test]
fn the_default_addresses_are_the_listeners_or_the_hosts_of_the_members() {
    let temp = tempfile::tempdir().unwrap();
    let mut plan = ClusterPlan::loopback(temp.path().join("cluster"), 2);
    plan.replicas[1].raft_address = "b.example:7401".into();
    plan.replicas[1].api_listen = "0.0.0.0:10009".parse().unwrap();
    assert_eq!(api_addresses(&write_cluster(&plan).unwrap().dir), ["127.0.0.1:10009", "b.example:10009"]);
}
