//! One messenger fetches invoices for its own offers, which tests both directions.

mod network;

use super::*;
use crate::link::Visibility;
use mux_proto::mux::proxy::v1::QueuedMessage;
use mux_proto::mux::proxy::v1::exchange_response::Kind as FromProxy;
use mux_raft::blocking::BlockingRunner;
use mux_raft::local::{LocalConsensus, SimulatedOutcome};
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::applications::offers::{OfferPayment, OfferRecord};
use mux_raft::machine::model::FrontNodePolicy;
use mux_raft::machine::{Command, Reply};
use mux_raft::types::{ApplicationId, Msat};
use muxd_lightning::blinding::BlindedInvoice;
use muxd_lightning::invoice::{Hint, InvoiceDescription, InvoiceHash, InvoiceSpec, Issuer, create_blinded};
use muxd_lightning::keys::ClusterSeed;
use muxd_offers::fetch::Fetch;
use muxd_offers::message::FirstNode;
use muxd_offers::offer::{self, OfferSpec};
use network::{Proxies, node};
use tokio::time::sleep;

/// In the year 2096, so that no invoice has expired by the wall clock.
const NOW_MS: u64 = 4_000_000_000_000;
const LIFETIME_MS: u64 = 60_000;
const SECOND: Duration = Duration::from_secs(1);

fn policy(number: u8) -> FrontNodePolicy {
    FrontNodePolicy { scid: number.into(), fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 }
}

impl BlindedIssuer for ClusterKeys {
    fn issue_blinded(
        &self,
        owner: Option<ApplicationId>,
        amount: Msat,
        payment: &OfferPayment,
    ) -> anyhow::Result<BlindedInvoice> {
        let spec = InvoiceSpec {
            hash: InvoiceHash::Stateless,
            amount_msat: amount,
            description: InvoiceDescription::Plain(String::new()),
            label: None,
            expiry_s: 600,
            min_final_cltv: 80,
            fallback: None,
            hints: vec![Hint { node: node(1), policy: policy(1) }],
        };
        let issuer = Issuer { owner, ..Issuer::default() };
        Ok(create_blinded(
            self,
            (&spec, &BTreeMap::new()),
            issuer,
            payment,
            800_000,
            NOW_MS / 1_000,
            &mut rand::rng(),
        )
        .unwrap())
    }
}

struct Replica {
    log: Arc<LocalConsensus>,
    proxies: Proxies,
    messenger: Arc<OfferMessenger>,
}

impl Replica {
    fn new() -> Self {
        let (log, proxies) = (Arc::new(LocalConsensus::new(1, NOW_MS)), Proxies::default());
        log.commit(Command::raise_feature_level(), None);
        for number in [1, 2] {
            log.commit(
                Command::PutFrontNode {
                    node: node(number),
                    alias: format!("n{number}"),
                    policy: policy(number),
                },
                None,
            );
        }
        let keys = Arc::new(ClusterKeys::derive(&ClusterSeed::from_bytes([7; 32])));
        let messenger = OfferMessenger::new(MessengerSetup {
            consensus: Arc::<LocalConsensus>::clone(&log),
            issuer: Arc::<ClusterKeys>::downgrade(&keys),
            keys,
            network: Network::Regtest,
            wiring: NodeWiring {
                blocking: BlockingRunner::inline(|_| Duration::ZERO),
                ..NodeWiring::default()
            },
            proxies: Arc::new(proxies.clone()),
            stop: CancellationToken::new(),
        });
        Self { log, proxies, messenger }
    }

    fn unstored(&self, nodes: &[u8]) -> OfferRecord {
        let spec = OfferSpec {
            nonce: [nodes.iter().sum(); 12],
            owner: None,
            amount_msat: Msat(5_000),
            description: "tea".into(),
            expires_at_ms: Some(NOW_MS + LIFETIME_MS),
            quantity_max: None,
            front_nodes: nodes.iter().copied().map(node).collect(),
        };
        offer::create(&self.messenger.setup.keys, Network::Regtest, &spec).unwrap()
    }

    fn add(&self, nodes: &[u8]) -> OfferRecord {
        let record = self.unstored(nodes);
        self.commit(ApplicationCommand::PutOffer(record.clone()));
        record
    }

    fn commit(&self, command: ApplicationCommand) {
        assert_eq!(self.log.commit(Command::Application(Box::new(command)), None).reply, Reply::Done);
    }

    async fn run_for(&self, time: Duration) {
        for _ in 0..time.as_secs() {
            self.messenger.tick();
            sleep(SECOND).await;
        }
    }

    async fn fetch(&self, record: &OfferRecord) -> Result<BlindedInvoice, FetchFailure> {
        let offer = offer::parse(&offer::text(&record.encoded)).unwrap();
        let fetch = Fetch::new(&offer, Network::Regtest, None, None, "", NOW_MS, &mut rand::rng()).unwrap();
        Ok(self.messenger.fetch(fetch, Instant::now() + 10 * SECOND).await?.1)
    }

    fn stop_proxy(&self, number: u8) {
        self.proxies.at(number, |proxy| (proxy.is_stopped, proxy.stream) = (true, None));
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_attaches_only_to_the_proxies_of_active_offers() {
    let replica = Replica::new();
    let attached = || [1, 2].map(|number| replica.proxies.at(number, |proxy| proxy.is_attached()));
    replica.run_for(SECOND).await;
    assert_eq!(attached(), [false, false]);
    replica.add(&[2]);
    replica.run_for(2 * LINGER).await;
    assert_eq!(attached(), [false, true]);
    replica.log.advance(LIFETIME_MS);
    replica.run_for(2 * LINGER).await;
    assert_eq!(attached(), [false, false]);
}

#[tokio::test(start_paused = true)]
async fn a_replica_takes_no_requests_without_a_quorum_or_during_a_drain() {
    let replica = Replica::new();
    replica.add(&[1]);
    for (weather, takes) in
        [(SimulatedOutcome::Fair, true), (SimulatedOutcome::NoQuorum, false), (SimulatedOutcome::Fair, true)]
    {
        replica.log.set_weather(weather);
        replica.run_for(SECOND).await;
        assert_eq!(replica.proxies.at(1, |proxy| proxy.takes_requests), takes);
    }
    replica.messenger.begin_drain();
    replica.run_for(SECOND).await;
    assert!(replica.proxies.at(1, |proxy| proxy.is_attached() && !proxy.takes_requests));
    replica.messenger.setup.stop.cancel();
    replica.run_for(SECOND).await;
    assert!(!replica.proxies.at(1, |proxy| proxy.is_attached()));
}

#[tokio::test(start_paused = true)]
async fn a_path_is_reported_down_only_after_the_grace_period() {
    let replica = Replica::new();
    replica.stop_proxy(1);
    replica.add(&[1]);
    replica.add(&[1, 2]);
    let healthy = OfferHealth { one: 1, several: 1, ..OfferHealth::default() };
    replica.run_for(paths::GRACE / 2).await;
    assert_eq!(replica.messenger.health(), healthy);
    replica.run_for(paths::GRACE).await;
    assert_eq!(
        replica.messenger.health(),
        OfferHealth { none: 1, one: 1, several: 0, down: [node(1)].into() }
    );
    replica.proxies.at(1, |proxy| proxy.is_stopped = false);
    replica.run_for(SECOND).await;
    assert_eq!(replica.messenger.health(), healthy);
}

#[tokio::test(start_paused = true)]
async fn a_removed_first_node_blocks_its_offer_until_it_leaves_the_graph_but_a_disabled_one_does_not() {
    let replica = Replica::new();
    replica.add(&[1, 2]);
    replica.add(&[1]);
    replica.log.commit(Command::SetFrontNodeDisabled { node: node(1), disabled: true }, None);
    replica.run_for(2 * LINGER).await;
    assert!(replica.proxies.at(1, |proxy| proxy.is_attached() && proxy.takes_requests));
    assert!(replica.messenger.down_nodes().is_empty());
    replica.log.commit(Command::RemoveFrontNode { node: node(1), force: false }, None);
    replica.run_for(SECOND).await;
    assert_eq!(replica.messenger.blocked_offers(), [(node(1), 1)].into());
    replica.proxies.at(1, |proxy| proxy.has_left_graph = true);
    replica.run_for(reachability::LOOKUP_INTERVAL + SECOND).await;
    assert!(replica.messenger.blocked_offers().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_failed_node_blocks_an_offer_only_if_payers_find_no_earlier_one() {
    for (order, blocked) in [([1, 2], vec![(node(1), 1)]), ([2, 1], vec![])] {
        let replica = Replica::new();
        replica.stop_proxy(1);
        replica.add(&order);
        replica.run_for(2 * paths::GRACE).await;
        assert_eq!(Vec::from_iter(replica.messenger.blocked_offers()), blocked);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_loses_its_public_channels_is_no_working_path_and_starts_no_reply_path() {
    let replica = Replica::new();
    let offer = replica.add(&[1, 2]);
    replica.run_for(SECOND).await;
    assert!(replica.messenger.replies_start_at(&node(1), 2));
    replica.proxies.at(1, |proxy| proxy.visibility = Visibility::Private);
    replica.run_for(SECOND).await;
    let expected = OfferHealth { one: 1, down: [node(1)].into(), ..OfferHealth::default() };
    assert_eq!(replica.messenger.health(), expected);
    assert!(replica.messenger.blocked_offers().is_empty(), "payers skip a node that they cannot find");
    assert!(!replica.messenger.replies_start_at(&node(1), 2));
    assert!(replica.messenger.working_nodes().contains(&node(1)), "it still sends requests and replies");
    assert_eq!(replica.fetch(&offer).await.unwrap().amount_msat, Msat(5_000));
}

#[tokio::test(start_paused = true)]
async fn a_reply_uses_the_arrival_node_then_another_and_then_a_new_connection() {
    for (unconnected, routes) in
        [(0, [vec![false], vec![]]), (1, [vec![], vec![false]]), (2, [vec![true], vec![]])]
    {
        let replica = Replica::new();
        (1..=unconnected).for_each(|number| replica.proxies.at(number, |proxy| proxy.must_connect = true));
        let offer = replica.add(&[1, 2]);
        replica.run_for(SECOND).await;
        let applied = replica.messenger.read(State::applied);
        assert_eq!(replica.fetch(&offer).await.unwrap().amount_msat, Msat(5_000));
        assert_eq!(
            [1, 2].map(|number| replica.proxies.at(number, |proxy| proxy.reply_routes.clone())),
            routes
        );
        assert_eq!(replica.messenger.read(State::applied), applied);
    }
}

#[tokio::test(start_paused = true)]
async fn a_reply_counts_as_sent_only_if_a_node_passes_it_on_over_a_channel() {
    let replica = Replica::new();
    replica.add(&[1]);
    replica.run_for(SECOND).await;
    let front = secp256k1::PublicKey::from_slice(&node(1).0).unwrap();
    let (path, _) = muxd_offers::transport::request_path(&replica.messenger.setup.keys, &front);
    let reply = muxd_offers::message::Contents::InvoiceError(Vec::new());
    for (must_connect, fails_to_send, expected) in [
        (false, false, Ok(())),
        (true, false, Err(answer::Outcome::Unconfirmed)),
        (false, true, Err(answer::Outcome::Undelivered)),
    ] {
        replica
            .proxies
            .at(1, |proxy| (proxy.must_connect, proxy.fails_to_send) = (must_connect, fails_to_send));
        assert_eq!(replica.messenger.deliver(node(1), path.clone(), reply.clone()).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_reply_to_a_connected_payer_is_sent_at_the_first_attempt() {
    let replica = Replica::new();
    replica.add(&[1]);
    replica.run_for(SECOND).await;
    replica.proxies.at(1, |proxy| proxy.must_connect = true);
    let payer = secp256k1::PublicKey::from_slice(&node(9).0).unwrap();
    let (mut path, _) = muxd_offers::transport::request_path(&replica.messenger.setup.keys, &payer);
    path.hops.truncate(1);
    let reply = muxd_offers::message::Contents::InvoiceError(Vec::new());
    assert_eq!(replica.messenger.deliver(node(1), path, reply).await, Ok(()));
    assert_eq!(replica.proxies.at(1, |proxy| proxy.reply_routes.clone()), [false]);
}

#[tokio::test(start_paused = true)]
async fn a_payer_gets_the_reason_if_an_offer_is_unknown_disabled_or_expired() {
    let replica = Replica::new();
    let offer = replica.unstored(&[1]);
    let refusal = async || replica.fetch(&offer).await.unwrap_err().to_string();
    assert!(refusal().await.contains("is unknown"));
    replica.add(&[1]);
    replica.commit(ApplicationCommand::SetOfferDisabled { id: offer.id, disabled: true });
    assert!(refusal().await.contains("is disabled"));
    replica.log.advance(LIFETIME_MS);
    assert!(refusal().await.contains("has expired"));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_arrives_on_another_offers_path_gets_no_reply() {
    use muxd_offers::message::seal;
    use muxd_offers::transport::{reply_path, request_path};
    let replica = Replica::new();
    let (keys, record) = (&replica.messenger.setup.keys, replica.add(&[1]));
    replica.add(&[2]);
    replica.run_for(SECOND).await;
    let offer = offer::parse(&offer::text(&record.encoded)).unwrap();
    let fetch = Fetch::new(&offer, Network::Regtest, None, None, "", NOW_MS, &mut rand::rng()).unwrap();
    for (number, replies) in [(2, 0), (1, 1)] {
        let front = secp256k1::PublicKey::from_slice(&node(number).0).unwrap();
        let (path, back) = (request_path(keys, &front).0, reply_path(keys, &front, &[], &mut rand::rng()).0);
        let sealed = seal(&[front], &path, &fetch.contents(), Some(&back), &mut rand::rng()).unwrap();
        let request = mux_proto::mux::proxy::v1::SendMessageRequest {
            message: Some(sealed.into()),
            ..Default::default()
        };
        replica.messenger.setup.proxies.send(node(number), request).await.unwrap();
        replica.run_for(SECOND).await;
        assert_eq!(
            replica.proxies.at(number, |proxy| (proxy.confirmed, proxy.reply_routes.len())),
            (1, replies)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_probe_request_is_answered_only_if_it_is_the_proxys_and_only_through_its_node() {
    use muxd_offers::transport::{probe_request, request_path, transport_key};
    let recorder = metrics_exporter_prometheus::PrometheusBuilder::new().build_recorder();
    let _metrics = metrics::set_default_local_recorder(&recorder);
    let replica = Replica::new();
    replica.add(&[1, 2]);
    replica.run_for(SECOND).await;
    let (keys, applied) = (&replica.messenger.setup.keys, replica.messenger.read(State::applied));
    let [front, other] = [1, 9].map(|number| secp256k1::PublicKey::from_slice(&node(number).0).unwrap());
    for (owner, fails_to_send, replies) in [(other, false, 0), (front, false, 1), (front, true, 2)] {
        let (key, path) = (transport_key(keys, &owner), request_path(keys, &front).0);
        let (probe, _) = probe_request(&key, &path, &front, &other, &mut rand::rng()).unwrap();
        let request = mux_proto::mux::proxy::v1::SendMessageRequest {
            message: Some(probe.into()),
            ..Default::default()
        };
        replica.messenger.setup.proxies.send(node(1), request).await.unwrap();
        replica.proxies.at(1, |proxy| proxy.fails_to_send = fails_to_send);
        replica.run_for(SECOND).await;
        assert_eq!(
            [1, 2].map(|number| replica.proxies.at(number, |proxy| proxy.reply_routes.len())),
            [replies, 0]
        );
    }
    assert_eq!(replica.proxies.at(1, |proxy| proxy.confirmed), 3);
    assert_eq!(replica.messenger.read(State::applied), applied);
    let page = recorder.handle().render();
    let counted: Vec<_> = page.lines().filter(|line| line.starts_with("mux_offer_requests_total{")).collect();
    assert_eq!(counted, [r#"mux_offer_requests_total{result="invalid"} 1"#], "only the forged probe counts");
}

#[tokio::test(start_paused = true)]
async fn a_failed_trip_is_a_problem_but_the_node_still_sends() {
    let replica = Replica::new();
    replica.add(&[1, 2]);
    replica.run_for(SECOND).await;
    let status = mux_proto::mux::proxy::v1::MessageTransportStatus {
        trip_problem: Some("lost".into()),
        ..Default::default()
    };
    replica.proxies.at(2, |proxy| proxy.emit(FromProxy::Status(status)));
    replica.run_for(2 * paths::GRACE).await;
    let [working, failed] = [1, 2].map(|number| replica.messenger.path(&node(number)).unwrap());
    assert!(working.problem.is_empty() && working.warnings.is_empty(), "{working:?}");
    assert!(failed.problem == "lost" && failed.warnings.is_empty() && failed.is_down(), "{failed:?}");
    assert_eq!(replica.messenger.working_nodes().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_lagging_replica_catches_up_before_it_answers() {
    let replica = Replica::new();
    let offer = replica.unstored(&[1]);
    replica.log.set_weather(SimulatedOutcome::AnswerLost);
    let catch_up = async {
        sleep(SECOND / 2).await;
        assert_eq!(replica.proxies.at(1, |proxy| proxy.confirmed), 0, "another replica may answer");
        replica.add(&[1]);
        replica.log.set_weather(SimulatedOutcome::Fair);
    };
    assert_eq!(tokio::join!(replica.fetch(&offer), catch_up).0.unwrap().amount_msat, Msat(5_000));
}

#[tokio::test(start_paused = true)]
async fn a_fetch_tries_every_path_and_reports_why_it_failed() {
    let replica = Replica::new();
    let offer = replica.add(&[1, 2]);
    replica.proxies.at(1, |proxy| proxy.loses_requests = true);
    assert_ne!(replica.fetch(&offer).await.unwrap().hash, replica.fetch(&offer).await.unwrap().hash);
    replica.proxies.at(2, |proxy| proxy.loses_requests = true);
    assert_eq!(replica.fetch(&offer).await.unwrap_err(), FetchFailure::Silent);
    (1..=2).for_each(|number| replica.stop_proxy(number));
    replica.run_for(SECOND).await;
    let cause = format!("; n2: {}", crate::offers::MessagingError::NotConnected);
    assert!(replica.fetch(&offer).await.unwrap_err().to_string().contains(&cause));
}

#[tokio::test(start_paused = true)]
async fn the_channel_at_which_a_path_starts_is_resolved_through_any_front_node() {
    let first = FirstNode::Channel { scid: 9, is_second: true };
    assert!(Replica::new().messenger.channel_ends(vec![first]).await.contains_key(&9));
}

#[tokio::test(start_paused = true)]
async fn a_flood_is_paced_and_builds_no_backlog() {
    let replica = Replica::new();
    replica.add(&[1]);
    replica.run_for(SECOND).await;
    let started = Instant::now();
    for _ in 0..5 * limits::JOBS_PER_SECOND {
        drop(replica.messenger.pacer.turn().await);
    }
    assert!(started.elapsed() > 2 * SECOND);
    for id in 0..5_000 {
        replica.proxies.at(1, |proxy| proxy.emit(FromProxy::Request(QueuedMessage { id, message: None })));
    }
    replica.run_for(SECOND).await;
    assert_eq!(replica.proxies.at(1, |proxy| proxy.confirmed), 5_000);
}
