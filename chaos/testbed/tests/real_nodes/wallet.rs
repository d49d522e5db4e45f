//! A wallet on LDK that runs inside the test, on regtest. Other nodes open its channels and push funds to it.

mod ldk;

use super::{Chain, Peer, wait_until};
use bitcoin::secp256k1::PublicKey;
use ldk::Ldk;
use lightning::chain::{BestBlock, Listen as _};
use lightning::events::{Event, EventsProvider as _};
use lightning::ln::channelmanager::{OptionalOfferPaymentParams, PaymentId, RecentPaymentDetails, Retry};
use lightning::ln::msgs::OnionMessageHandler as _;
use lightning::ln::msgs::UnsignedNodeAnnouncement;
use lightning::ln::types::ChannelId;
use lightning::offers::offer::Offer;
use lightning::routing::gossip::NodeAlias;
use parking_lot::Mutex;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

/// How long a payer waits for an invoice.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What a payer asks for.
#[derive(Clone, Copy, Debug, Default)]
pub struct Purchase<'a> {
    pub amount_msat: Option<u64>,
    pub quantity: Option<u64>,
    pub note: Option<&'a str>,
}

#[derive(derive_more::Deref)]
pub struct Wallet {
    #[deref]
    peer: Peer,
    node: Arc<Node>,
    _task: AbortOnDropHandle<()>,
}

impl Wallet {
    /// Starts a wallet at the tip of the chain. It logs to `<name>.log` in `dir`.
    pub async fn start(dir: &Path, name: &'static str, chain: &Chain) -> Self {
        let height = chain.height().await.unwrap().try_into().unwrap();
        let tip = BestBlock::new(chain.block(height).await.block_hash(), height);
        let ldk = Ldk::new(std::fs::File::create(dir.join(format!("{name}.log"))).unwrap(), tip);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let mut peer = Peer::at(name, listener.local_addr().unwrap(), Duration::ZERO).await.unwrap();
        peer.pubkey = ldk.manager.get_our_node_id().to_string();
        let node = Arc::new(Node { ldk, events: Mutex::default(), broken: Mutex::new(BrokenChannel::None) });
        let task = tokio::spawn(Arc::clone(&node).run(listener));
        Self { peer, node, _task: AbortOnDropHandle::new(task) }
    }

    pub async fn follow(&self, chain: &Chain) {
        let Ldk { monitor, manager, .. } = &self.node.ldk;
        let tip = u32::try_from(chain.height().await.unwrap()).unwrap();
        for height in manager.current_best_block().height + 1..=tip {
            let block = chain.block(height).await;
            monitor.block_connected(&block, height);
            manager.block_connected(&block, height);
        }
    }

    /// Waits until this many channels are usable, and their peers have sent their policies.
    pub async fn wait_channels(&self, count: usize) {
        let are_usable = || async {
            let channels = self.node.ldk.manager.list_usable_channels();
            let complete = channels.iter().filter(|one| one.counterparty.forwarding_info.is_some());
            (complete.count() == count).then_some(())
        };
        wait_until(&format!("{} has {count} usable channels", self.name), are_usable).await;
    }

    /// Announces the wallet's features and address. Peers ignore this until they know one of its channels.
    pub fn announce(&self) {
        self.node.ldk.peers.broadcast_node_announcement([0; 3], [0; 32], vec![self.peers.into()]);
    }

    pub fn knows_policies(&self, chan_id: u64) -> bool {
        let graph = self.node.ldk.graph.read_only();
        graph.channel(chan_id).is_some_and(|one| one.one_to_two.is_some() && one.two_to_one.is_some())
    }

    /// Adds a node's address, as Rapid Gossip Sync does. LDK drops an announcement that overtakes the node's first channel.
    pub fn learn_address(&self, peer: &Peer) {
        let (graph, key) = (&self.node.ldk.graph, peer.pubkey.parse().unwrap());
        if graph.read_only().get_addresses(&key).is_some() {
            return;
        }
        let mut features = self.node.ldk.manager.node_features();
        features.set_onion_messages_optional();
        // This fails if the real announcement has just arrived.
        let _ = graph.update_node_from_unsigned_announcement(&UnsignedNodeAnnouncement {
            features,
            timestamp: 1,
            node_id: key.into(),
            rgb: [0; 3],
            alias: NodeAlias([0; 32]),
            addresses: vec![peer.peers.into()],
            excess_address_data: Vec::new(),
            excess_data: Vec::new(),
        });
    }

    /// Pays an offer, and returns the preimage. Only the wait for the invoice has a timeout.
    pub async fn pay(&self, offer: &str, purchase: Purchase<'_>) -> Result<[u8; 32], String> {
        let Ldk { manager, messenger, .. } = &self.node.ldk;
        // LDK connects to an unreachable node again only after these ticks.
        (0..3).for_each(|_| messenger.timer_tick_occurred());
        let offer: Offer = offer.parse().map_err(|error| format!("invalid offer: {error:?}"))?;
        let (id, began) = (PaymentId(rand::random()), Instant::now());
        let options = OptionalOfferPaymentParams {
            payer_note: purchase.note.map(str::to_owned),
            // The default of two seconds is too short for a busy machine.
            retry_strategy: Retry::Attempts(3),
            ..Default::default()
        };
        match purchase.quantity {
            Some(items) => {
                manager.pay_for_offer_with_quantity(&offer, purchase.amount_msat, id, options, items)
            }
            None => manager.pay_for_offer(&offer, purchase.amount_msat, id, options),
        }
        .map_err(|error| format!("no request was sent: {error:?}"))?;
        let unanswered = RecentPaymentDetails::AwaitingInvoice { payment_id: id };
        while began.elapsed() < REPLY_TIMEOUT || !manager.list_recent_payments().contains(&unanswered) {
            if let Some(outcome) = self.outcome(id) {
                return outcome;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        manager.abandon_payment(id);
        Err(format!("no valid reply within {REPLY_TIMEOUT:?}: see {}.log", self.name))
    }

    fn outcome(&self, id: PaymentId) -> Option<Result<[u8; 32], String>> {
        let mut failures = Vec::new();
        for event in &*self.node.events.lock() {
            match event {
                Event::PaymentSent { payment_id, payment_preimage, .. } if *payment_id == Some(id) => {
                    return Some(Ok(payment_preimage.0));
                }
                Event::PaymentPathFailed { payment_id, short_channel_id, path, .. }
                    if *payment_id == Some(id) =>
                {
                    let (msat, first_node) = (path.final_value_msat(), path.hops.last().unwrap().pubkey);
                    let place = short_channel_id
                        .map_or_else(|| "the blinded path".to_owned(), |id| format!("channel {id}"));
                    failures.push(format!("{msat} msat through {first_node} failed in {place}"));
                }
                Event::PaymentFailed { payment_id, reason, .. } if *payment_id == id => {
                    return Some(Err(format!("{reason:?} after {failures:?}")));
                }
                _ => {}
            }
        }
        None
    }

    pub fn offer(&self, amount_msat: u64) -> String {
        let builder = self.node.ldk.manager.create_offer_builder().unwrap();
        builder.amount_msats(amount_msat).description(self.name.to_owned()).build().unwrap().to_string()
    }

    /// Returns the amount of each payment that the wallet has claimed.
    pub fn received_msat(&self) -> Vec<u64> {
        let amount = |event: &Event| match event {
            Event::PaymentClaimed { amount_msat, .. } => Some(*amount_msat),
            _ => None,
        };
        self.node.events.lock().iter().filter_map(amount).collect()
    }

    /// Makes the wallet fail the next payment, and every later one that arrives over the same channel.
    pub fn break_next_channel(&self) {
        *self.node.broken.lock() = BrokenChannel::Next;
    }
}

#[derive(PartialEq)]
enum BrokenChannel {
    None,
    Next,
    Is(ChannelId),
}

/// What the wallet shares with its background task.
struct Node {
    ldk: Ldk,
    events: Mutex<Vec<Event>>,
    broken: Mutex<BrokenChannel>,
}

impl Node {
    async fn run(self: Arc<Self>, listener: TcpListener) {
        let Ldk { manager, messenger, peers, .. } = &self.ldk;
        let handler = |event| {
            self.handle(event);
            Ok(())
        };
        loop {
            if let Ok(accepted) = tokio::time::timeout(POLL_INTERVAL, listener.accept()).await {
                let stream = accepted.unwrap().0.into_std().unwrap();
                tokio::spawn(lightning_net_tokio::setup_inbound(Arc::clone(peers), stream));
            }
            if manager.needs_pending_htlc_processing() {
                manager.process_pending_htlc_forwards();
            }
            manager.process_pending_events(&handler);
            messenger.process_pending_events(&handler);
            peers.process_events();
        }
    }

    fn handle(&self, event: Event) {
        let manager = &self.ldk.manager;
        self.ldk.environment.write(&format!("EVENT {event:?}"));
        match &event {
            Event::OpenChannelRequest { temporary_channel_id, counterparty_node_id, .. } => {
                manager.accept_inbound_channel(temporary_channel_id, counterparty_node_id, 0, None).unwrap();
            }
            Event::ConnectionNeeded { node_id, addresses } if !addresses.is_empty() => {
                self.connect(*node_id, addresses[0].to_string().parse().unwrap());
            }
            Event::PaymentClaimable { payment_hash, purpose, receiving_channel_ids, .. } => {
                if self.fails_payments_over(receiving_channel_ids[0].0) {
                    manager.fail_htlc_backwards(payment_hash);
                } else {
                    manager.claim_funds(purpose.preimage().unwrap());
                }
            }
            Event::ChannelClosed { reason, .. } => {
                eprintln!("a channel of an LDK wallet has closed: {reason}")
            }
            _ => {}
        }
        self.events.lock().push(event);
    }

    fn connect(&self, node: PublicKey, address: SocketAddr) {
        assert!(address.ip().is_loopback(), "{node} announces {address}");
        let peers = Arc::clone(&self.ldk.peers);
        tokio::spawn(async move {
            if let Some(closed) = lightning_net_tokio::connect_outbound(peers, node, address).await {
                closed.await;
            }
        });
    }

    fn fails_payments_over(&self, channel: ChannelId) -> bool {
        let mut broken = self.broken.lock();
        if *broken == BrokenChannel::Next {
            *broken = BrokenChannel::Is(channel);
        }
        *broken == BrokenChannel::Is(channel)
    }
}
