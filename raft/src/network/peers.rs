use super::identity::StoreIdRegistry;
use super::net::{PeerNetwork, TrafficClass};
use super::partitions::Partitions;
use super::peer_client::PeerClient;
use crate::blocking::BlockingRunner;
use crate::raft_types::TypeConfig;
use crate::types::ReplicaId;
use mux_proto::mux::raft::v1 as pb;
use mux_raft_io::PeerChannel;
use openraft::{BasicNode, RaftNetworkFactory};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tonic::Status;

/// Maximum number of distinct errors logged for one peer until it responds again. This bounds the log output if the
/// error text changes on every attempt.
const REASONS_MAX: usize = 8;

/// Connections to the other replicas, opened on first use and kept. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct PeerConnections {
    inner: Arc<PeerConnectionState>,
}

/// A cached channel, with the parameters that it was created for.
#[derive(Debug)]
struct CachedChannel {
    address: String,
    /// The value of [`PeerNetwork::generation`] when the channel was created.
    generation: u64,
    channel: PeerChannel,
}

#[derive(Debug)]
struct PeerConnectionState {
    id: ReplicaId,
    cluster_id: [u8; 32],
    net: Arc<dyn PeerNetwork>,
    blocking: BlockingRunner,
    partitions: Partitions,
    stores: StoreIdRegistry,
    channels: Mutex<BTreeMap<(ReplicaId, TrafficClass), CachedChannel>>,
    /// The errors of each peer since its last response. Each is logged only once.
    errors: Mutex<BTreeMap<ReplicaId, BTreeSet<String>>>,
    /// This replica's address (empty while unknown), and whether it comes from the configuration rather than the Raft
    /// log.
    address: Mutex<(String, bool)>,
    places: Mutex<MemberAddresses>,
}

#[derive(Debug, Default)]
struct MemberAddresses {
    /// The addresses in the Raft membership.
    logged: BTreeMap<ReplicaId, String>,
    /// Addresses at which members responded although the Raft membership lists another one.
    found: BTreeMap<ReplicaId, String>,
}

impl PeerConnections {
    pub(crate) fn new(
        id: ReplicaId,
        cluster_id: [u8; 32],
        net: Arc<dyn PeerNetwork>,
        blocking: BlockingRunner,
        partitions: Partitions,
        stores: StoreIdRegistry,
    ) -> Self {
        Self {
            inner: Arc::new(PeerConnectionState {
                id,
                cluster_id,
                net,
                blocking,
                partitions,
                stores,
                channels: Mutex::default(),
                errors: Mutex::default(),
                address: Mutex::default(),
                places: Mutex::default(),
            }),
        }
    }

    pub(crate) fn id(&self) -> ReplicaId {
        self.inner.id
    }

    /// Sets the member addresses from the Raft membership. They also apply to clients that were created with an older
    /// address.
    pub(crate) fn set_logged(&self, members: BTreeMap<ReplicaId, String>) {
        self.inner.places.lock().logged = members;
    }

    /// Records that a member responds at `address`. Returns `false` if that was already known or matches the Raft
    /// membership.
    pub(crate) fn set_found(&self, target: ReplicaId, address: &str) -> bool {
        let mut places = self.inner.places.lock();
        if places.logged.get(&target).is_some_and(|logged| logged == address) {
            places.found.remove(&target);
            return false;
        }
        places.found.insert(target, address.to_owned()).is_none_or(|former| former != address)
    }

    /// Returns the best known address of a peer, falling back to `address`.
    fn best_address(&self, target: ReplicaId, address: &str) -> String {
        let places = self.inner.places.lock();
        let known = places.found.get(&target).or_else(|| places.logged.get(&target));
        known.map_or_else(|| address.to_owned(), Clone::clone)
    }

    /// Creates an uncached channel to exactly this address, to probe whether the peer is there.
    pub(crate) fn trial(&self, target: ReplicaId, address: &str) -> Result<PeerChannel, Status> {
        self.inner.net.channel(self.inner.stores.seat_of(target), address, TrafficClass::Main)
    }

    pub(crate) fn set_address(&self, address: &str, configured: bool) {
        let mut known = self.inner.address.lock();
        if known.0 != address {
            address.clone_into(&mut known.0);
        }
        known.1 = configured;
    }

    pub(crate) fn blocking(&self) -> &BlockingRunner {
        &self.inner.blocking
    }

    pub(crate) fn header(&self, target: ReplicaId) -> pb::Header {
        let (source_address, address_configured) = self.inner.address.lock().clone();
        pb::Header {
            source_address,
            address_configured,
            ..self.inner.stores.header(&self.inner.cluster_id, target)
        }
    }

    pub(crate) fn stores(&self) -> &StoreIdRegistry {
        &self.inner.stores
    }

    /// Fails if a simulated partition blocks messages to the peer.
    pub(crate) fn check_link(&self, target: ReplicaId) -> Result<(), Status> {
        self.inner.partitions.check(self.inner.id, target)
    }

    /// Returns the channel to a peer, using `address` unless a better one is known. The channel connects and reconnects
    /// on demand.
    pub(crate) fn channel(
        &self,
        target: ReplicaId,
        address: &str,
        lane: TrafficClass,
    ) -> Result<PeerChannel, Status> {
        let address = self.best_address(target, address);
        let generation = self.inner.net.generation();
        let mut channels = self.inner.channels.lock();
        if let Some(made) = channels.get(&(target, lane))
            && made.address == address
            && made.generation == generation
        {
            return Ok(made.channel.clone());
        }
        let channel = self.inner.net.channel(self.inner.stores.seat_of(target), &address, lane)?;
        let made = CachedChannel { address, generation, channel: channel.clone() };
        channels.insert((target, lane), made);
        Ok(channel)
    }

    /// Logs that a peer is unreachable, once per distinct error rather than on every attempt.
    pub(crate) fn not_reached(&self, target: ReplicaId, address: &str, status: &Status) {
        let reason = describe_error(status);
        if self.is_new_error(target, &reason) {
            tracing::warn!(
                replica = target,
                address,
                reason,
                "a replica is unreachable: retrying indefinitely"
            );
        }
    }

    /// Logs that a peer rejects this replica's requests, once per distinct error.
    pub(super) fn refused(&self, target: ReplicaId, status: &Status) {
        if self.is_new_error(target, status.message()) {
            tracing::warn!(
                replica = target,
                reason = status.message(),
                "a peer refused this replica's request"
            );
        }
    }

    fn is_new_error(&self, target: ReplicaId, reason: &str) -> bool {
        let mut errors = self.inner.errors.lock();
        let logged = errors.entry(target).or_default();
        logged.len() < REASONS_MAX && logged.insert(kind_of(reason))
    }

    /// Records that the peer responded, and logs its recovery.
    pub(crate) fn reached(&self, target: ReplicaId) {
        if self.inner.errors.lock().remove(&target).is_some() {
            tracing::info!(replica = target, "a replica is reachable again");
        }
    }
}

/// Removes the digits from an error text so that repetitions compare equal. For example, the error for an expired
/// certificate includes the seconds since expiry.
fn kind_of(reason: &str) -> String {
    reason.chars().filter(|letter| !letter.is_ascii_digit()).collect()
}

/// Formats the chain of causes (the last one is the most specific) and appends advice if there is any.
fn describe_error(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        let cause = error.to_string();
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
        source = error.source();
    }
    if let Some(meaning) = meaning(&text) {
        text = format!("{text} ({meaning})");
    }
    text
}

/// Translates a rustls error into advice for the operator. rustls describes a problem with the peer's certificate in
/// words; a problem with this replica's certificate arrives as a TLS alert.
fn meaning(reason: &str) -> Option<&'static str> {
    let known = [
        (
            "CertificateExpired",
            "this replica's certificate (raft.tls_cert) has expired, or the other replica's clock is wrong: \
             `muxcli doctor` says which",
        ),
        (
            "not valid yet",
            "this replica's clock is behind, or the other's certificate is dated in the future: check NTP",
        ),
        ("expired", "the other replica's certificate (its raft.tls_cert) has expired: issue a new one"),
        ("alert: UnknownCA", OTHER_AUTHORITY),
        ("alert: DecryptError", OTHER_AUTHORITY),
        ("certificate: UnknownIssuer", OTHER_AUTHORITY),
        ("certificate: BadSignature", OTHER_AUTHORITY),
    ];
    known.into_iter().find(|(words, _)| reason.contains(words)).map(|(_, meaning)| meaning)
}

/// Advice for a CA mismatch. It names neither replica, because each side only sees that the other's CA differs from its
/// own.
const OTHER_AUTHORITY: &str = "the certificates of the two replicas were not issued by the same CA: raft.tls_ca must be the same on all \
                               replicas, and raft.tls_cert must be issued by that CA";

impl RaftNetworkFactory<TypeConfig> for PeerConnections {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> PeerClient {
        PeerClient::new(self.clone(), target, node.addr.clone(), TrafficClass::Main)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> PeerClient {
        PeerClient::new(self.clone(), target, node.addr.clone(), TrafficClass::Main).for_heartbeats()
    }

    async fn new_snapshot_client(&mut self, target: u64, node: &BasicNode) -> PeerClient {
        PeerClient::new(self.clone(), target, node.addr.clone(), TrafficClass::Snapshot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consensus::StateCell;
    use crate::latch::FatalErrorLatch;
    use crate::network::ConnectionLimiter;
    use crate::network::tls::{TlsMaterial, test_files};
    use crate::network::tls_net::TlsNet;
    use crate::types::StoreId;
    use mux_proto::mux::raft::v1::raft_transport_client::RaftTransportClient;
    use mux_raft_io::tls_incoming;
    use rustls::HandshakeKind;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tokio::sync::mpsc;
    use tokio_stream::StreamExt as _;

    /// A timeout that is reached only if the test hangs.
    const PATIENCE: Duration = Duration::from_secs(20);

    /// An empty HTTP/2 SETTINGS frame, which the receiver must acknowledge.
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];

    /// The acknowledgement of a SETTINGS frame.
    const CONFIRMED: [u8; 9] = [0, 0, 0, 4, 1, 0, 0, 0, 0];

    /// Closes every connection as soon as the client has read from it, and reports the kind of its TLS handshake.
    fn serve(listener: TcpListener, tls: &TlsMaterial) -> mpsc::Receiver<HandshakeKind> {
        let (to, kinds) = mpsc::channel(1);
        let mut incoming =
            tls_incoming(listener, tls.server(), ConnectionLimiter::new("test", 8, PATIENCE), PATIENCE);
        tokio::spawn(async move {
            while let Some(Ok(mut stream)) = incoming.next().await {
                let kind = stream.get_ref().1.handshake_kind().unwrap();
                // The TLS session ticket is sent before this SETTINGS frame, so an acknowledgement shows it arrived.
                if stream.write_all(&SETTINGS).await.is_ok() && stream.flush().await.is_ok() {
                    let mut text = Vec::new();
                    while !text.windows(CONFIRMED.len()).any(|part| part == CONFIRMED)
                        && stream.read_buf(&mut text).await.is_ok_and(|read| read > 0)
                    {}
                }
                drop(stream);
                if to.send(kind).await.is_err() {
                    return;
                }
            }
        });
        kinds
    }

    #[test]
    fn certificate_expiry_errors_that_differ_only_in_their_times_are_the_same_kind() {
        let ended = |at: u32, ago: u32| {
            kind_of(&format!("certificate expired: verification time {at} (UNIX), but ({ago} seconds ago)"))
        };
        assert_eq!(ended(1_700_000_000, 9), ended(1_700_000_001, 10));
        assert_ne!(ended(1, 1), kind_of("connection refused"));
    }

    #[test]
    fn a_ca_mismatch_error_advises_using_the_same_raft_tls_ca() {
        use rustls::{AlertDescription, CertificateError, Error};
        for error in [
            Error::InvalidCertificate(CertificateError::UnknownIssuer),
            Error::InvalidCertificate(CertificateError::BadSignature),
            Error::AlertReceived(AlertDescription::UnknownCA),
            Error::AlertReceived(AlertDescription::DecryptError),
        ] {
            let text = describe_error(&Status::from_error(Box::new(error)));
            assert!(text.contains("raft.tls_ca must be the same"), "{text}");
        }
        let text = describe_error(&Status::unavailable("connection refused"));
        assert_eq!(text, "connection refused");
    }

    #[tokio::test]
    async fn peer_connections_resume_the_tls_session_until_certificates_are_reloaded() {
        let dir = tempfile::tempdir().unwrap();
        let tls = Arc::new(TlsMaterial::load(&test_files::write(dir.path()), 1).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut kinds = serve(listener, &tls);
        let stores = StoreIdRegistry::new(
            1,
            1,
            StoreId([1; 16]),
            Arc::new(StateCell::default()),
            FatalErrorLatch::new(),
        )
        .unwrap();
        let net = Arc::new(TlsNet::new(Arc::clone(&tls)));
        let peers = PeerConnections::new(
            1,
            [0; 32],
            net,
            BlockingRunner::on_threads(),
            Partitions::default(),
            stores,
        );
        let next = async |kinds: &mut mpsc::Receiver<HandshakeKind>| {
            let deadline = tokio::time::Instant::now() + PATIENCE;
            loop {
                let channel = peers.channel(1, &address, TrafficClass::Main).unwrap();
                let call = tokio::spawn(async move {
                    // The call fails because the server closes the connection.
                    let _ = RaftTransportClient::new(channel).append(pb::AppendRequest::default()).await;
                });
                let kind = tokio::time::timeout(Duration::from_secs(1), kinds.recv()).await;
                call.abort();
                match kind {
                    Ok(kind) => return kind.unwrap(),
                    Err(_) => assert!(tokio::time::Instant::now() < deadline, "no connection"),
                }
            }
        };
        assert_eq!(next(&mut kinds).await, HandshakeKind::Full);
        assert_eq!(next(&mut kinds).await, HandshakeKind::Resumed);
        assert_eq!(next(&mut kinds).await, HandshakeKind::Resumed);
        test_files::write(dir.path());
        assert!(tls.reload().unwrap());
        assert_eq!(
            next(&mut kinds).await,
            HandshakeKind::Full,
            "a certificate reload must force a full handshake"
        );
        assert_eq!(next(&mut kinds).await, HandshakeKind::Resumed);
    }
}
