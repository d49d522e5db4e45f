//! The access control during a rotation of the credential key.

use super::*;
use crate::macaroon::Admission;
use axum::Router;
use axum::body::{Body, Bytes};
use http_body_util::BodyExt as _;
use mux_raft::clock::{Clock as _, SystemClock};
use mux_raft::local::{LocalConsensus, SimulatedOutcome};
use mux_raft::machine::Command;
use mux_raft::machine::cluster::definition::DefinitionCommand::SetCredentialKey;
use muxd_console::token::Purpose;
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_replica::credentials::{KEY_FILE, KeyFile, Keyring};
use muxd_replica::macaroon::{AdminToken, Bakery, Standard};
use parking_lot::Mutex;
use std::sync::mpsc;
use tokio::time::timeout;
use tonic::Code;
use tower::ServiceExt as _;

const READ: &str = "/mux.v1.WebhookService/ListWebhooks";
const ISSUE: &str = "/mux.v1.WebhookService/GetWebhookSecret";
const STATUS: &str = "/mux.v1.ClusterService/GetStatus";
const STREAM: &str = "/mux.v1.InvoiceService/SubscribeEvents";
const VALID: [Code; 3] = [Code::Ok; 3];
const REFUSED: [Code; 3] = [Code::Unauthenticated; 3];

fn seed() -> ClusterKeys {
    ClusterKeys::derive(&ClusterSeed::from_bytes([1; 32]))
}

/// Returns the admin token, a macaroon and a console session, as a client sends them.
fn credentials(keys: &ClusterKeys) -> [String; 3] {
    let bakery = Bakery::new(keys);
    let macaroon = bakery.bake_standard(Standard::Admin, &[0; 16]).to_bytes();
    let session = bakery.token_key().seal(Purpose::Session, &macaroon, SystemClock::new().wall_ms());
    [hex::encode(AdminToken::derive(keys).to_file_bytes()), hex::encode(macaroon), session.text]
}

/// The access control of one replica. An admitted call gets a stream that never ends.
struct Replica {
    local: Arc<LocalConsensus>,
    keyring: Arc<Keyring>,
    revocations: Arc<Revocations>,
    /// A command that the next handler commits.
    during_call: Arc<Mutex<Option<Command>>>,
    api: Router,
    dir: tempfile::TempDir,
}

impl Replica {
    fn new() -> Self {
        let (local, dir) = (Arc::new(LocalConsensus::new(1, 0)), tempfile::tempdir().unwrap());
        local.commit(Command::raise_feature_level(), None);
        let keyring = Keyring::open(Arc::new(seed()), vec![dir.path().join(KEY_FILE)]);
        let revocations = Arc::new(Revocations::new(local.clone()));
        let during_call: Arc<Mutex<Option<Command>>> = Arc::default();
        let (log, pending) = (Arc::clone(&local), Arc::clone(&during_call));
        let handler = move || {
            let command = pending.lock().take();
            if let Some(command) = command {
                log.commit(command, None);
            }
            std::future::ready(Body::from_stream(futures::stream::pending::<Result<Bytes, Status>>()))
        };
        let clock = Arc::new(SystemClock::new());
        let admission = Admission::by_keyring(keyring.clone(), local.clone(), Arc::new(|_| false), clock);
        let check = axum::middleware::from_fn_with_state(Arc::clone(&revocations), check_revocation);
        let api = Router::new().fallback(handler).layer(check).layer(admission);
        Self { local, keyring, revocations, during_call, api, dir }
    }

    /// Stores the key that follows `former`.
    fn add_key(&self, former: Option<&KeyFile>) -> KeyFile {
        let file = KeyFile::after(former, &mut rand::rng());
        std::fs::write(self.dir.path().join(KEY_FILE), file.to_text(&seed()).as_bytes()).unwrap();
        self.keyring.reload().unwrap();
        file
    }

    fn log(&self, file: &KeyFile) {
        self.local.commit(SetCredentialKey(file.phase()).into(), None);
    }

    async fn call(&self, credential: &str, path: &str) -> Response {
        let request = http::Request::post(path).header("macaroon", credential);
        self.api.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap()
    }

    async fn status(&self, credential: &str, path: &str) -> Status {
        Status::from_header_map(self.call(credential, path).await.headers()).unwrap_or_else(|| Status::ok(""))
    }

    async fn codes(&self, keys: &ClusterKeys) -> Vec<Code> {
        let mut codes = Vec::new();
        for credential in credentials(keys) {
            codes.push(self.status(&credential, READ).await.code());
        }
        codes
    }
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_credential_is_valid_until_the_overlap_with_the_next_key_ends() {
    let (replica, mut old, mut former) = (Replica::new(), seed(), None);
    for _ in 0..2 {
        let file = replica.add_key(former.as_ref());
        let new = file.keys(&seed());
        for phase in [&file, &file.finished()] {
            assert_eq!([replica.codes(&old).await, replica.codes(&new).await], [VALID, VALID]);
            replica.log(phase);
        }
        assert_eq!([replica.codes(&old).await, replica.codes(&new).await], [REFUSED, VALID]);
        assert_eq!(replica.codes(&seed()).await, REFUSED);
        (old, former) = (new, Some(file));
    }
}

#[tokio::test(start_paused = true)]
async fn an_older_stream_is_listed_as_in_use_and_ends_with_the_overlap() {
    let replica = Replica::new();
    let stream = replica.call(&credentials(&seed())[0], STREAM).await;
    let file = replica.add_key(None);
    replica.log(&file);
    assert_eq!(replica.codes(&file.keys(&seed())).await, VALID);
    assert_eq!(replica.revocations.old_credentials(), [(None, Duration::ZERO)]);
    replica.log(&file.finished());
    let ended = timeout(Duration::from_secs(1), stream.into_body().collect()).await;
    let status = Status::from_header_map(ended.unwrap().unwrap().trailers().unwrap()).unwrap();
    assert!(status.code() == Code::Unauthenticated && status.message().contains("rotation"), "{status}");
}

#[tokio::test(start_paused = true)]
async fn an_old_credential_obtains_no_new_one_even_if_the_rotation_begins_during_its_call() {
    let (replica, [old, ..]) = (Replica::new(), credentials(&seed()));
    let file = replica.add_key(None);
    assert_eq!(replica.status(&old, ISSUE).await.code(), Code::Ok, "the old key still issues");
    *replica.during_call.lock() = Some(SetCredentialKey(file.phase()).into());
    for _ in 0..2 {
        let status = replica.status(&old, ISSUE).await;
        assert!(status.message().contains("previous credential key"), "{status}");
    }
    assert_eq!(replica.status(&credentials(&file.keys(&seed()))[0], ISSUE).await.code(), Code::Ok);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_has_the_next_key_but_no_quorum_does_not_vouch_for_an_old_credential() {
    let replica = Replica::new();
    replica.add_key(None);
    replica.local.set_weather(SimulatedOutcome::NoQuorum);
    assert_eq!(replica.codes(&seed()).await, [Code::Unavailable; 3]);
}

#[tokio::test(start_paused = true)]
async fn during_the_overlap_an_old_credential_still_gets_the_status_without_a_quorum() {
    let replica = Replica::new();
    replica.log(&replica.add_key(None));
    replica.local.set_weather(SimulatedOutcome::NoQuorum);
    tokio::time::sleep(STARTUP).await;
    for old in credentials(&seed()) {
        assert_eq!(replica.status(&old, STATUS).await.code(), Code::Ok);
    }
}

#[tokio::test(start_paused = true)]
async fn the_admin_token_is_admitted_while_the_state_is_locked_for_a_batch() {
    let (replica, [token, ..]) = (Replica::new(), credentials(&seed()));
    assert_eq!(replica.status(&token, READ).await.code(), Code::Ok);
    let ((locked, is_locked), (release, released)) = (mpsc::sync_channel(1), mpsc::sync_channel(1));
    let local = Arc::clone(&replica.local);
    let batch = std::thread::spawn(move || {
        local.state().write(|_| {
            locked.send(()).unwrap();
            released.recv_timeout(Duration::from_secs(10))
        })
    });
    is_locked.recv().unwrap();
    assert_eq!(replica.status(&token, READ).await.code(), Code::Ok);
    assert_eq!((release.send(()), batch.join().unwrap()), (Ok(()), Ok(())), "the call waited for the batch");
}

#[tokio::test(start_paused = true)]
async fn a_replica_without_the_key_accepts_no_credential_and_names_the_remedy() {
    let (replica, file) = (Replica::new(), KeyFile::after(None, &mut rand::rng()));
    replica.log(&file);
    for credential in [seed(), file.keys(&seed())].iter().flat_map(credentials) {
        let status = replica.status(&credential, READ).await;
        assert!(status.code() == Code::Unavailable && status.message().contains("keys deliver"), "{status}");
    }
}
