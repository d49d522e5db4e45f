//! The messenger with a fake node, in paused time.

use super::*;
use crate::node::{MessageConnection, NodeProblem};
use crate::testing::{message, public, secret};
use crate::transport::LINGER;
use async_trait::async_trait;
use exchange_request::Kind::{Attach, Done, TakesRequests};
use exchange_response::Kind;
use mux_proto::mux::proxy::v1::{MessageTransport, QueuedMessage};
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_offers::message::{Contents, open, relay, seal};
use muxd_offers::transport::{probe_contents, request_path};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tonic::Code;

const NODE: u8 = 1;
const TRANSPORT: u8 = 2;
const REQUESTS: u8 = 3;
const REPLIES: u8 = 4;
const OUTGOING: u8 = 9;

/// What a node does with the messages that the cluster sends.
#[derive(Clone, Copy, Default)]
enum Sending {
    #[default]
    Works,
    Loses,
    Fails,
    Hangs,
}

#[derive(Default)]
struct NodeState {
    connects: usize,
    inbox: Option<mpsc::Sender<OnionMessage>>,
    closed: CancellationToken,
    ignores_strangers: bool,
    refuses_strangers: bool,
    has_no_port: bool,
    sending: Sending,
    /// The number of messages other than probes.
    sent: usize,
}

#[derive(Clone, Default)]
struct FakeNode(Arc<Mutex<NodeState>>);

impl FakeNode {
    fn forward(&self, path_key: PublicKey) {
        self.0.lock().inbox.as_ref().unwrap().try_send(message(path_key, 1_366)).unwrap();
    }

    fn relay(&self, probe: &OnionMessage) {
        let (_, next) = relay(&secret(NODE), probe).unwrap();
        self.0.lock().inbox.as_ref().unwrap().try_send(next).unwrap();
    }

    /// The test and the messenger each have one reference, and a connection is the third.
    fn is_connected(&self) -> bool {
        Arc::strong_count(&self.0) > 2
    }
}

#[async_trait]
impl MessageNode for FakeNode {
    async fn connect(
        &self,
        _: SecretKey,
        inbox: mpsc::Sender<OnionMessage>,
    ) -> Result<Box<dyn MessageConnection>, NodeProblem> {
        let mut state = self.0.lock();
        state.connects += 1;
        state.inbox = Some(inbox);
        state.closed = CancellationToken::new();
        Ok(Box::new(self.clone()))
    }
}

#[async_trait]
impl MessageConnection for FakeNode {
    fn node_id(&self) -> PublicKey {
        public(NODE)
    }

    async fn send(&self, message: OnionMessage) -> Result<(), NodeProblem> {
        let sending = self.0.lock().sending;
        match sending {
            Sending::Works if message.path_key == public(OUTGOING) => self.0.lock().sent += 1,
            Sending::Works => self.relay(&message),
            Sending::Loses => {}
            Sending::Fails => return Err(NodeProblem("blocked".into())),
            Sending::Hangs => std::future::pending().await,
        }
        Ok(())
    }

    async fn probe_peer(&self) -> Result<PublicKey, NodeProblem> {
        let has_no_port = self.0.lock().has_no_port;
        if has_no_port { Err(NodeProblem("no port".into())) } else { Ok(public(TRANSPORT)) }
    }

    async fn send_as_peer(&self, message: OnionMessage) -> Result<(), NodeProblem> {
        self.send(message).await
    }

    async fn send_as_stranger(&self, probe: OnionMessage) -> Result<(), NodeProblem> {
        if self.0.lock().refuses_strangers {
            return Err(NodeProblem("full".into()));
        }
        if !self.0.lock().ignores_strangers {
            self.relay(&probe);
        }
        Ok(())
    }

    fn silence_advice(&self) -> String {
        "silent".into()
    }

    fn bytes_per_second(&self) -> u32 {
        1_000
    }

    async fn closed(&self) -> NodeProblem {
        let closed = self.0.lock().closed.clone();
        closed.cancelled().await;
        NodeProblem("closed".into())
    }
}

struct Replica {
    requests: mpsc::Sender<exchange_request::Kind>,
    responses: ExchangeStream,
}

impl Replica {
    async fn open(messenger: &Messenger, first: exchange_request::Kind) -> Result<Self, Code> {
        let (requests, stream) = mpsc::channel(8);
        requests.try_send(first).unwrap();
        let stream = ReceiverStream::new(stream).map(|kind| Ok(ExchangeRequest { kind: Some(kind) }));
        Ok(Self { requests, responses: messenger.exchange(stream).await.map_err(|status| status.code())? })
    }

    /// Attaches a replica that takes requests and answers probe requests.
    async fn current(messenger: &Messenger) -> Self {
        let replica = Self::open(messenger, Attach(current_transport())).await.unwrap();
        replica.requests.try_send(TakesRequests(true)).unwrap();
        replica
    }

    /// Answers probe requests until the next status arrives.
    async fn answer(&mut self, messenger: &Messenger) -> MessageTransportStatus {
        loop {
            match self.receive().await.unwrap() {
                Kind::Status(status) => return status,
                Kind::Request(request) => self.reply(messenger, request).await,
                Kind::Reply(_) => panic!("a probe's reply has reached a replica"),
            }
        }
    }

    async fn reply(&self, messenger: &Messenger, request: QueuedMessage) {
        let message = OnionMessage::try_from(request.message.unwrap()).unwrap();
        let received = open(cluster_keys().node_secret(), &message).unwrap();
        assert_eq!(received.contents, probe_contents(&secret(TRANSPORT)));
        let (path, contents) = (received.reply_path.unwrap(), Contents::InvoiceError(Vec::new()));
        let reply = seal(&[public(NODE)], &path, &contents, None, &mut rand::rng()).unwrap();
        self.requests.send(Done(request.id)).await.unwrap();
        // The replies to several old probes may exceed the fake node's rate limit.
        drop(messenger.send(SendMessageRequest { message: Some(reply.into()), ..Default::default() }).await);
    }

    /// Attaches a replica without a path, so that it gets no probe requests.
    async fn attach(messenger: &Messenger) -> (Self, MessageTransportStatus) {
        let mut replica = Self::open(messenger, attach(TRANSPORT)).await.unwrap();
        let status = replica.status().await;
        replica.requests.try_send(TakesRequests(true)).unwrap();
        (replica, status)
    }

    async fn receive(&mut self) -> Option<Kind> {
        timeout(2 * LINGER, self.responses.next()).await.ok()?.unwrap().unwrap().kind
    }

    async fn status(&mut self) -> MessageTransportStatus {
        let Some(Kind::Status(status)) = self.receive().await else { panic!("expected a status") };
        status
    }

    async fn request(&mut self) -> u64 {
        let Some(Kind::Request(request)) = self.receive().await else { panic!("expected a request") };
        request.id
    }
}

fn attach(key: u8) -> exchange_request::Kind {
    let request_path_key = public(REQUESTS).serialize().to_vec().into();
    Attach(MessageTransport { transport_key: vec![key; 32].into(), request_path_key, ..Default::default() })
}

fn cluster_keys() -> ClusterKeys {
    ClusterKeys::derive(&ClusterSeed::from_bytes([7; 32]))
}

fn current_transport() -> MessageTransport {
    let (path, path_key) = request_path(&cluster_keys(), &public(NODE));
    MessageTransport {
        transport_key: vec![TRANSPORT; 32].into(),
        request_path_key: path_key.serialize().to_vec().into(),
        request_path: path.encode().into(),
    }
}

/// Returns the problems and the warnings, so the text is empty only after a whole trip.
fn findings(status: MessageTransportStatus) -> String {
    [status.problem, status.trip_problem.unwrap(), status.warnings.concat()].concat()
}

fn start() -> (FakeNode, Messenger) {
    let node = FakeNode::default();
    (node.clone(), Messenger::new(Arc::new(node), || ready(Vec::new()), &CancellationToken::new()))
}

async fn send(messenger: &Messenger, reply_to: Option<u64>) -> Result<(), Code> {
    let request = SendMessageRequest {
        message: Some(message(public(OUTGOING), 1_366).into()),
        reply_path_key: reply_to.map(|_| public(REPLIES).serialize().to_vec()).unwrap_or_default().into(),
        exchange_id: reply_to.unwrap_or_default(),
    };
    messenger.send(request).await.map_err(|status| status.code())
}

#[tokio::test(start_paused = true)]
async fn the_node_is_connected_only_while_replicas_need_it() {
    let (node, messenger) = start();
    for connects in 0..2 {
        assert_eq!(send(&messenger, None).await, Err(Code::Unavailable));
        assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
        assert_eq!(node.0.lock().connects, connects);
        let (replica, status) = Replica::attach(&messenger).await;
        assert_eq!(status.problem, "");
        sleep(2 * LINGER).await;
        drop(replica);
        sleep(LINGER / 2).await;
        assert!(node.is_connected());
        sleep(LINGER).await;
        assert!(!node.is_connected());
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_is_delivered_despite_a_replica_outage_crash_and_pause() {
    let (node, messenger) = start();
    drop(Replica::attach(&messenger).await);
    node.forward(public(REQUESTS));
    sleep(Duration::from_secs(10)).await;
    let started_at = Instant::now();
    let (mut crashing, _) = Replica::attach(&messenger).await;
    let id = crashing.request().await;
    let (mut pausing, _) = Replica::attach(&messenger).await;
    drop(crashing);
    assert_eq!((pausing.request().await, started_at.elapsed()), (id, Duration::ZERO));
    let (mut working, _) = Replica::attach(&messenger).await;
    assert_eq!((working.request().await, started_at.elapsed().as_secs()), (id, 1));
    working.requests.try_send(Done(id)).unwrap();
    assert_eq!(Replica::attach(&messenger).await.0.receive().await, None);
}

#[tokio::test(start_paused = true)]
async fn the_status_reports_self_test_failures_and_connection_loss() {
    let (node, messenger) = start();
    node.0.lock().ignores_strangers = true;
    let (mut replica, status) = Replica::attach(&messenger).await;
    assert_eq!(status.problem, "silent");
    node.0.lock().ignores_strangers = false;
    assert_eq!(replica.status().await.problem, "");
    node.0.lock().refuses_strangers = true;
    let status = replica.status().await;
    assert_eq!((status.problem.as_str(), status.warnings[0].as_str()), ("", "full"));
    node.0.lock().closed.cancel();
    assert_eq!(replica.status().await.problem, "closed");
    assert_eq!(send(&messenger, None).await, Err(Code::Unavailable));
    assert_eq!(replica.status().await.warnings[0], "full");
    assert_eq!(node.0.lock().connects, 2);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_relaying_is_reported_within_half_a_minute() {
    let (node, messenger) = start();
    let mut replica = Replica::current(&messenger).await;
    for (sending, expected) in
        [(Sending::Loses, "no reply"), (Sending::Fails, "blocked"), (Sending::Hangs, "too slow")]
    {
        assert_eq!(findings(replica.answer(&messenger).await), "");
        node.0.lock().sending = sending;
        let failed_at = Instant::now();
        let problem = findings(replica.status().await);
        assert!(problem.contains(expected) && failed_at.elapsed().as_secs() < 30, "{problem}");
        node.0.lock().sending = Sending::Works;
    }
}

#[tokio::test(start_paused = true)]
async fn a_path_works_despite_an_election_but_not_while_no_replica_answers() {
    let ((_node, messenger), started_at) = (start(), Instant::now());
    let mut replica = Replica::current(&messenger).await;
    assert_eq!(findings(replica.answer(&messenger).await), "");
    assert_eq!(started_at.elapsed().as_secs(), 0);
    // The second test starts five seconds before this pause ends.
    replica.requests.try_send(TakesRequests(false)).unwrap();
    sleep(Duration::from_secs(20)).await;
    replica.requests.try_send(TakesRequests(true)).unwrap();
    assert!(timeout(Duration::from_secs(50), replica.answer(&messenger)).await.is_err());
    replica.requests.try_send(TakesRequests(false)).unwrap();
    let status = replica.status().await;
    assert!(status.problem.is_empty() && findings(status).contains("no reply"));
    drop(replica);
    sleep(Duration::from_secs(60)).await;
    let first = Replica::current(&messenger).await.answer(&messenger).await;
    assert_eq!(findings(first), "", "a later replica got an outdated result");
}

#[tokio::test(start_paused = true)]
async fn a_path_works_if_its_probe_is_answered_after_the_longest_wait_in_the_queue() {
    let (_node, messenger) = start();
    let mut replica = Replica::current(&messenger).await;
    let Some(Kind::Request(request)) = replica.receive().await else { panic!("expected a request") };
    sleep(crate::queue::TURN_WAIT_MAX + Duration::from_millis(500)).await;
    replica.reply(&messenger, request).await;
    assert_eq!(findings(replica.status().await), "");
}

#[tokio::test(start_paused = true)]
async fn the_trip_is_reported_as_unchecked_without_a_port_for_peers() {
    let (node, messenger) = start();
    let mut replica = Replica::current(&messenger).await;
    assert_eq!(findings(replica.answer(&messenger).await), "");
    node.0.lock().has_no_port = true;
    let status = replica.status().await;
    assert!(status.warnings[0].ends_with("unchecked, because no port"));
    assert_eq!((status.problem, status.trip_problem), (String::new(), Some(String::new())));
}

#[tokio::test(start_paused = true)]
async fn a_client_gets_its_reply_when_responses_have_exhausted_the_rate_limit() {
    let (node, messenger) = start();
    let (mut replica, status) = Replica::attach(&messenger).await;
    for expected in [Ok(()), Ok(()), Err(Code::ResourceExhausted)] {
        assert_eq!(send(&messenger, None).await, expected);
    }
    assert_eq!(send(&messenger, Some(0)).await, Err(Code::Unavailable));
    assert_eq!(send(&messenger, Some(status.exchange_id)).await, Ok(()));
    assert_eq!(node.0.lock().sent, 3);
    node.forward(public(REPLIES));
    assert!(matches!(replica.receive().await, Some(Kind::Reply(_))));
}

#[tokio::test(start_paused = true)]
async fn a_proxy_that_has_handed_over_never_connects_again() {
    let (node, messenger) = start();
    let (mut replica, _) = Replica::attach(&messenger).await;
    messenger.resign();
    assert_eq!(replica.responses.next().await.unwrap().unwrap_err().code(), Code::Unavailable);
    assert_eq!(Replica::open(&messenger, attach(TRANSPORT)).await.err(), Some(Code::Unavailable));
    sleep(Duration::from_secs(10)).await;
    assert!(!node.is_connected());
}

#[tokio::test(start_paused = true)]
async fn invalid_keys_and_a_second_cluster_are_refused() {
    let (_, messenger) = start();
    for first in [Done(1), attach(0)] {
        assert_eq!(Replica::open(&messenger, first).await.err(), Some(Code::InvalidArgument));
    }
    let first_cluster = Replica::attach(&messenger).await;
    assert_eq!(Replica::open(&messenger, attach(9)).await.err(), Some(Code::FailedPrecondition));
    drop(first_cluster);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(Replica::open(&messenger, attach(9)).await.unwrap().status().await.problem, "");
}
