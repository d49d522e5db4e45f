//! Simulated traffic: customers who pay invoices, honest forwards, and a peer that jams its channel with forwards
//! that the next hop holds.

use crate::cluster::Cluster;
use crate::demo::{DemoError, LoadGenerator, LoadMix};
use crate::payer::{FrontPeer as _, LndPeer, Payer, RetryPolicy};
use mux_proto::lndsim::v1::set_downstream_request::Behaviour;
use mux_proto::lndsim::v1::{AddHtlcRequest, OpenChannelRequest, SetDownstreamRequest};
use mux_raft::types::Preimage;
use secp256k1::{SECP256K1, SecretKey};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OnceCell, Semaphore, watch};
use tonic::Status;

const TICK: Duration = Duration::from_millis(400);

/// The number of ticks after which the jamming peer's HTLCs fail, and it starts again.
const JAM_TICKS: u64 = 100;

const PAYMENTS_IN_FLIGHT_MAX: usize = 16;
const SLOTS: u32 = 30;
const CAPACITY_SAT: i64 = 5_000_000;
const ONION_BYTES: usize = 1_366;

const HONEST_PEERS: [&str; 4] = ["Exchange", "Wallet provider", "Routing hub", "Coffee shop"];

pub(super) struct Traffic {
    load: LoadGenerator,
    nodes: Vec<Arc<LndPeer>>,
    is_on: watch::Sender<bool>,
    /// Set once the channels are open and the task runs.
    is_started: OnceCell<()>,
}

/// One front node's channels with the simulated peers.
struct Neighbours {
    node: Arc<LndPeer>,
    honest: Vec<u64>,
    jammer: u64,
    holder: u64,
}

impl Traffic {
    pub(super) async fn new(cluster: &Cluster) -> Result<Self, DemoError> {
        Ok(Self {
            load: LoadGenerator::new(cluster, Arc::default(), RetryPolicy::default(), rand::random()).await?,
            nodes: cluster.lnds.iter().map(|lnd| Arc::clone(&lnd.peer)).collect(),
            is_on: watch::Sender::new(false),
            is_started: OnceCell::new(),
        })
    }

    pub(super) fn payer(&self) -> &Payer {
        self.load.payer()
    }

    pub(super) fn is_on(&self) -> bool {
        *self.is_on.borrow()
    }

    pub(super) async fn switch(&self, is_on: bool) -> Result<(), DemoError> {
        self.is_started.get_or_try_init(|| self.start()).await?;
        self.is_on.send_replace(is_on);
        Ok(())
    }

    pub(super) async fn add_peer(&self, alias: &str) -> Result<(), DemoError> {
        for node in &self.nodes {
            open_channel(node, alias).await?;
        }
        Ok(())
    }

    async fn start(&self) -> Result<(), DemoError> {
        let mut all = Vec::new();
        for node in &self.nodes {
            let mut honest = Vec::new();
            for alias in HONEST_PEERS {
                honest.push(open_channel(node, alias).await?);
            }
            let (jammer, holder) =
                (open_channel(node, "Jamming peer").await?, open_channel(node, "Slow peer").await?);
            all.push(Neighbours { node: Arc::clone(node), honest, jammer, holder });
        }
        tokio::spawn(run(self.load.clone(), all, self.is_on.subscribe()));
        Ok(())
    }
}

/// Opens a balanced channel. A peer's key follows from its alias, so that it is the same at each front node.
async fn open_channel(node: &LndPeer, alias: &str) -> Result<u64, DemoError> {
    let secret = SecretKey::from_slice(&<sha2::Sha256 as sha2::Digest>::digest(alias));
    let secret = secret.map_err(|error| DemoError::StepFailed(error.to_string()))?;
    let request = OpenChannelRequest {
        remote_pubkey: secret.public_key(SECP256K1).to_string(),
        remote_alias: alias.into(),
        capacity_sat: CAPACITY_SAT,
        local_sat: CAPACITY_SAT / 2,
        max_accepted_htlcs: SLOTS,
        ..OpenChannelRequest::default()
    };
    let opened = node.control().open_channel(request).await;
    Ok(opened.map_err(|status| DemoError::StepFailed(status.to_string()))?.into_inner().chan_id)
}

/// Sends traffic while the switch is on. Failures are ignored, because visitors kill replicas and fill channels.
async fn run(load: LoadGenerator, all: Vec<Neighbours>, mut is_on: watch::Receiver<bool>) {
    let in_flight = Arc::new(Semaphore::new(PAYMENTS_IN_FLIGHT_MAX));
    let mut payments = 0;
    while is_on.wait_for(|is_on| *is_on).await.is_ok() {
        for neighbours in &all {
            let _ = neighbours.set_holder(Behaviour::Hold).await;
        }
        for _ in 0..JAM_TICKS {
            if !*is_on.borrow() {
                break;
            }
            if rand::random_bool(0.6)
                && let Ok(permit) = Arc::clone(&in_flight).try_acquire_owned()
            {
                let (load, job) = (load.clone(), LoadMix { honest: false }.job(payments));
                payments += 1;
                tokio::spawn(async move { (load.run(job).await, drop(permit)) });
            }
            for (at, neighbours) in all.iter().enumerate() {
                let [from, step] =
                    [rand::random_range(0..HONEST_PEERS.len()), rand::random_range(1..HONEST_PEERS.len())];
                let to = (from + step) % HONEST_PEERS.len();
                let _ = neighbours.forward(neighbours.honest[from], neighbours.honest[to]).await;
                if at == 0 {
                    let _ = neighbours.forward(neighbours.jammer, neighbours.holder).await;
                }
            }
            tokio::time::sleep(TICK).await;
        }
        for neighbours in &all {
            let _ = neighbours.set_holder(Behaviour::Fail).await;
        }
    }
}

impl Neighbours {
    async fn set_holder(&self, behaviour: Behaviour) -> Result<(), Status> {
        let request = SetDownstreamRequest { chan_id: self.holder, behaviour: behaviour.into() };
        self.node.control().set_downstream(request).await.map(drop)
    }

    async fn forward(&self, from: u64, to: u64) -> Result<(), Status> {
        let height = self.node.height().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let (preimage, amount_msat) = (Preimage(rand::random()), rand::random_range(1..2_000) * 1_000);
        let request = AddHtlcRequest {
            chan_id: from,
            payment_hash: preimage.payment_hash().0.to_vec().into(),
            incoming_amount_msat: amount_msat + amount_msat / 1_000 + 1_000,
            outgoing_amount_msat: amount_msat,
            incoming_expiry: height + 200,
            outgoing_expiry: height + 100,
            outgoing_requested_chan_id: to,
            onion_blob: vec![0; ONION_BYTES].into(),
            // Without a preimage, the next hop fails the forward.
            downstream_preimage: if rand::random_bool(0.85) {
                preimage.0.to_vec().into()
            } else {
                Default::default()
            },
            ..AddHtlcRequest::default()
        };
        self.node.control().add_htlc(request).await.map(drop)
    }
}
