use super::flood::JammingAttack;
use super::runner::PaymentRunner;
use super::{BlindedIssuer, PaymentWorkload};
use super::{after_recovery, replica_views};
use crate::cluster::ReplicaClient;
use crate::nemesis::clients::watcher::EventSubscriber;
use crate::nemesis::clients::{ClientContext, application, roster::ReplicaList};
use crate::payer::{FrontPeer, Payer, RetryPolicy};
use crate::sim::host::{Host, HostId};
use crate::sim::net::{ChannelSettings, KeepAlive, NetEndpoint, Network, SimChannel};
use crate::sim::random;
use crate::sim::time::SimTime;
use mux_proto::mux::v1::Settings;
use mux_raft::network::PeerChannel;
use rand::RngExt as _;
use rand::rngs::StdRng;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The settings for API connections, with generous timeouts.
const API: ChannelSettings = ChannelSettings {
    connect_timeout: Duration::from_secs(2),
    client: KeepAlive { interval: Duration::from_secs(10), timeout: Duration::from_secs(5) },
    server: KeepAlive { interval: Duration::from_secs(10), timeout: Duration::from_secs(5) },
};

/// The cluster's timeouts in milliseconds, short enough for HTLC sets to time out within a run.
const MPP_TIMEOUT_MS: u64 = 8_000;
const ACCEPT_TIMEOUT_MS: u64 = 12_000;

/// The fraction of accepted HTLC sets that the application ignores. They are failed back, and their invoices become
/// payable again.
const IGNORE_RATE: f64 = 0.2;

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The number of payers. There are several, so that payments continue when one payer's mission control has penalized
/// the front nodes.
const PAYERS: usize = 8;

const IN_FLIGHT_MAX: usize = 12;

/// The number of attacks that can wait for the payers to start.
const ATTACKS_MAX: usize = 2;

/// The host of payers and applications.
pub struct PaymentsHost {
    host: Host,
    payments: PaymentWorkload,
    replicas: Vec<(u64, String)>,
    attacks: mpsc::Sender<JammingAttack>,
}

impl PaymentsHost {
    /// Starts the host, which pays through these nodes and calls the replicas at these addresses.
    #[must_use]
    pub fn start(
        id: HostId,
        network: &Network,
        now: SimTime,
        payments: &PaymentWorkload,
        peers: Vec<Arc<dyn FrontPeer>>,
        replicas: Vec<(u64, String)>,
        blinded: BlindedIssuer,
    ) -> Self {
        let mut host = Host::new(id, network.clone());
        let (attacks, requested) = mpsc::channel(ATTACKS_MAX);
        let main = PaymentsProcess {
            payments: payments.clone(),
            peers,
            replicas: replicas.clone(),
            attacks: requested,
            blinded,
        };
        host.start(now, 0, |port, _| main.run(port));
        Self { host, payments: payments.clone(), replicas, attacks }
    }

    /// Runs the host from `now` to `until`.
    pub fn step(&mut self, now: SimTime, until: SimTime) {
        self.host.step(now, until);
    }

    /// Starts an attack in the next step. Returns false if too many are waiting.
    #[must_use]
    pub fn attack(&self, attack: JammingAttack) -> bool {
        self.attacks.try_send(attack).is_ok()
    }

    /// Returns the host's network endpoint.
    #[must_use]
    pub fn port(&self) -> Option<NetEndpoint> {
        self.host.port().cloned()
    }

    /// Returns a new channel from this host to a gRPC address.
    #[must_use]
    pub fn channel(&self, address: &str) -> Option<PeerChannel> {
        Some(channel(self.host.port()?, address))
    }

    /// Returns a new channel from this host to the API of the replica with this index.
    #[must_use]
    pub fn replica_channel(&self, at: usize) -> Option<PeerChannel> {
        self.channel(&self.replicas.get(at)?.1)
    }

    /// Runs a call on this host, even if the receiver is dropped.
    pub fn call<T: Send + 'static>(
        &self,
        call: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, receiver) = oneshot::channel();
        self.host.spawn(async move { drop(sender.send(call.await)) });
        receiver
    }

    /// Retries a call on each replica in turn, until it returns a value or the receiver is dropped.
    pub fn retry<T: Send + 'static, F: Future<Output = Option<T>> + Send>(
        &self,
        attempt: impl Fn(ReplicaClient) -> F + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, receiver) = oneshot::channel();
        let Some(port) = self.host.port() else { return receiver };
        let clients: Vec<_> = self.replicas.iter().map(|(_, address)| client(port, address)).collect();
        self.host.spawn(async move {
            for client in clients.into_iter().cycle() {
                match Box::pin(attempt(client)).await {
                    Some(value) => return drop(sender.send(value)),
                    None if sender.is_closed() => return,
                    None => tokio::time::sleep(RETRY_DELAY).await,
                }
            }
        });
        receiver
    }

    /// Starts reading all paid invoices from all replicas; see [`PaymentWorkload::take_replica_views`].
    pub fn request_replica_views(&self) {
        let (payments, replicas) = (self.payments.clone(), self.replicas.clone());
        let Some(port) = self.host.port().cloned() else { return };
        self.host.spawn(async move {
            let clients = replicas.iter().map(|(id, address)| (*id, client(&port, address)));
            replica_views::take(&payments, clients.collect()).await;
        });
    }

    /// Starts payments through each of these nodes after the faults have ended; see [`PaymentWorkload::paid_after_recovery`].
    pub fn pay_after_recovery(&self, peers: Vec<Arc<dyn FrontPeer>>) {
        let Some(port) = self.host.port().cloned() else { return };
        let count = peers.len();
        for (number, peer) in peers.into_iter().enumerate() {
            // Every replica creates an invoice, and every node carries at least one payment.
            let mut replicas: Vec<_> = self.replicas.iter().skip(number).step_by(count).collect();
            if replicas.is_empty() {
                replicas.extend(self.replicas.get(number % self.replicas.len().max(1)));
            }
            let clients = replicas.into_iter().map(|(_, address)| client(&port, address)).collect();
            let rng = random::stream(self.payments.shared.seed, &format!("fresh {number}"));
            let paid = after_recovery::pay(self.payments.clone(), clients, peer, rng);
            self.host.spawn(paid);
        }
        let payer = self.payments.shared.payer.lock().clone();
        if let (Some(payer), Some((_, address))) = (payer, self.replicas.first()) {
            self.host.spawn(after_recovery::pay_again(self.payments.clone(), client(&port, address), payer));
        }
    }
}

struct PaymentsProcess {
    payments: PaymentWorkload,
    peers: Vec<Arc<dyn FrontPeer>>,
    replicas: Vec<(u64, String)>,
    attacks: mpsc::Receiver<JammingAttack>,
    blinded: BlindedIssuer,
}

pub(in crate::sim) fn channel(port: &NetEndpoint, address: &str) -> PeerChannel {
    PeerChannel::new(SimChannel::new(port.clone(), address, API))
}

pub(in crate::sim) fn client(port: &NetEndpoint, address: &str) -> ReplicaClient {
    ReplicaClient::over(channel(port, address))
}

impl PaymentsProcess {
    async fn run(self, port: NetEndpoint) {
        let shared = Arc::clone(&self.payments.shared);
        let seed = shared.seed;
        let api = |(id, address): &(u64, String)| (*id, client(&port, address));
        let clients: Vec<(u64, ReplicaClient)> = self.replicas.iter().map(api).collect();
        let roster = ReplicaList::of(clients);
        let mut rng = random::stream(seed, "payments");
        configure(&roster, shared.plan.auto_settle, &mut rng).await;
        let (first, accepted) = EventSubscriber::start("application", roster.clone(), None, rng.random());
        let (second, _) = EventSubscriber::start("subscriber", roster.clone(), None, rng.random());
        shared.watchers.lock().extend([first, second]);
        let hook = shared.hook.clone();
        tokio::spawn(hook.run(port.clone(), roster.clone(), random::stream(seed, "webhook")));
        let clients = ClientContext {
            roster,
            history: shared.history.clone(),
            known: Arc::clone(&shared.known),
            preimages: Arc::default(),
            auto_settle: shared.plan.auto_settle,
            ignore_rate: IGNORE_RATE,
            shown: Arc::clone(&shared.problems),
            over: shared.over.subscribe(),
        };
        tokio::spawn(application::run(clients.clone(), accepted, rng.random()));
        let patience = RetryPolicy {
            attempts_per_part: 12,
            backoff: Duration::from_millis(200),
            backoff_max: Duration::from_secs(4),
            retry_for: Duration::from_secs(20),
            give_up_after: Duration::from_secs(3_600),
        };
        let payer =
            Payer::new(self.peers, Arc::clone(&shared.ledger), patience, rng.random()).remembering(PAYERS);
        *shared.payer.lock() = Some(payer.clone());
        let runner = PaymentRunner { payments: self.payments, clients, payer, blinded: self.blinded };
        tokio::spawn(begin_attacks(runner.clone(), self.attacks, random::stream(seed, "attacks")));
        pay_until_stopped(&runner, &mut rng).await;
    }
}

/// Updates the cluster's settings at any replica, retrying until there is a leader.
async fn configure(roster: &ReplicaList, auto_settle: bool, rng: &mut StdRng) {
    let settings = Settings {
        auto_settle: Some(auto_settle),
        mpp_timeout_ms: Some(MPP_TIMEOUT_MS),
        accept_timeout_ms: Some(ACCEPT_TIMEOUT_MS),
        ..Settings::default()
    };
    while roster.any(rng).update_settings(settings).await.is_err() {
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn begin_attacks(runner: PaymentRunner, mut attacks: mpsc::Receiver<JammingAttack>, mut rng: StdRng) {
    while let Some(attack) = attacks.recv().await.filter(|_| !runner.clients.is_over()) {
        runner.begin_attack(attack, &mut rng);
    }
}

async fn pay_until_stopped(runner: &PaymentRunner, rng: &mut StdRng) {
    loop {
        let pause = random::interval(rng, Duration::from_millis(runner.payments.shared.plan.pause_ms));
        tokio::time::sleep(pause).await;
        if runner.clients.is_over() {
            // Payments in flight continue in their own tasks.
            return std::future::pending().await;
        }
        if runner.payments.in_flight() < IN_FLIGHT_MAX {
            runner.begin(rng);
        }
    }
}
