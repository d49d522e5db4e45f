//! A regtest network in which an LND payer and a CLN payer each have a channel to an LND and to a CLN front node.

use super::super::{Backend, CAPACITY, Cln, Network, PAYER, SendPayment, TIMEOUT, proxy, rpc, wait_until};
use mux_proto::mux::v1::{AddInvoiceRequest, AddInvoiceResponse};
use mux_testbed::cluster::{CommandOutput, ProxyProcess, until};
use muxd_cln::Scid;
use serde_json::json;

pub struct MixedNetwork {
    /// Has the LND payer, and the LND front node alice.
    pub network: Network,
    /// The CLN front node.
    pub carol: Cln,
    pub proxy: ProxyProcess,
    /// The CLN payer.
    pub dave: Cln,
    /// The LND payer's channel to carol.
    pub to_carol: u64,
}

impl MixedNetwork {
    pub async fn start(backend: Backend) -> Self {
        let of_alice = Backend { round_trip: backend.round_trip, ..backend.of_peers() };
        let mut network = Network::without_channels(of_alice, (&["payer"], PAYER), (&["alice"], &[])).await;
        let (dir, executable) =
            (network.dir.0.path().to_owned(), network.cluster.options().executable.clone());
        let carol = Cln::start(backend, &dir, "carol", &network.chain, Some(&executable), &[]).await;
        let dave = Cln::start(backend.without_delay(), &dir, "dave", &network.chain, None, &[]).await;
        let proxy = proxy::start_for_cln(&executable, &dir, &carol).await;
        network.add_front_nodes(true).await;
        let mut this = Self { network, carol, proxy, dave, to_carol: 0 };
        this.open_channels().await;
        let added = this.add_carol(&this.carol.pubkey).await;
        assert!(added.done(), "{added:?}");
        this.wait_first_heights().await;
        this.wait_ready().await;
        this
    }

    /// Until a new front node has reported its first height, invoices omit it while its link moves.
    async fn wait_first_heights(&self) {
        let are_synced = || async {
            let nodes = self.network.cluster.replicas[0].client.status().await.ok()?.front_nodes;
            (nodes.iter().filter(|node| node.synced).count() == 2).then_some(())
        };
        wait_until("both front nodes have reported a height", are_synced).await;
    }

    async fn open_channels(&mut self) {
        let Self { network, carol, dave, .. } = &*self;
        let (payer, alice) = (&network.payers[0], &network.fronts[0]);
        let mut sat_by_address = std::collections::HashMap::new();
        // Dave needs one coin for each channel, and carol one for the fees of a force-close.
        for cln in [dave, dave, carol] {
            sat_by_address.insert(cln.address().await, 2 * CAPACITY);
        }
        network
            .publish(payer, "/lnrpc.Lightning/SendMany", &rpc::SendMany { sat_by_address, sat_per_vbyte: 10 })
            .await;
        self.mine(1).await;
        network.open_channel(payer, alice, rpc::OpenChannel::to(&alice.pubkey, CAPACITY)).await;
        network.open_channel(payer, carol, rpc::OpenChannel::to(&carol.pubkey, CAPACITY)).await;
        for (pubkey, address) in [(&alice.pubkey, alice.peers), (&carol.pubkey, carol.peers)] {
            self.mine(1).await;
            dave.client.call("connect", json!({ "id": format!("{pubkey}@{address}") })).await;
            dave.client.call("fundchannel", json!({ "id": pubkey, "amount": CAPACITY })).await;
        }
        self.mine(network.backend.confirmations()).await;
        self.wait_channels().await;
        let channels = payer.channels().await;
        self.to_carol =
            channels.iter().find(|channel| channel.remote_pubkey == carol.pubkey).unwrap().chan_id;
    }

    /// Runs `muxcli front-node add` for carol's proxy, with this public key.
    pub async fn add_carol(&self, pubkey: &str) -> CommandOutput {
        self.network.try_add(pubkey, "carol", self.proxy.address, self.proxy.cln_credentials()).await
    }

    /// Returns a client of carol's proxy.
    pub fn proxy_client(&self) -> rpc::Client {
        let (cert, macaroon) = self.proxy.cln_credentials();
        let mut client = rpc::Client::new(self.proxy.address, &cert);
        client.macaroon = Some(hex::encode(std::fs::read(macaroon).unwrap()).parse().unwrap());
        client
    }

    pub async fn wait_channels(&self) {
        tokio::join!(self.carol.wait_channels(2), self.dave.wait_channels(2));
        let usable = || async { (self.network.payers[0].usable_channels().await == 2).then_some(()) };
        wait_until("the payer's channels are usable", usable).await;
    }

    /// Waits until the LND payer can route to dave through carol.
    pub async fn wait_route_to_dave(&self) {
        let channels = self.dave.client.channels().await;
        let to_dave = channels.iter().find(|channel| channel["peer_id"] == self.carol.pubkey).unwrap();
        let Scid(to_dave) = serde_json::from_value(to_dave["short_channel_id"].clone()).unwrap();
        let is_known = || async { self.network.payers[0].knows_policies(to_dave).await.then_some(()) };
        until("the payer knows the route", 2 * TIMEOUT, is_known).await.unwrap();
    }

    /// Kills the LND front node, and waits until the payers have noticed. An HTLC that they send earlier would be stuck.
    pub async fn stop_alice(&mut self) {
        self.network.fronts[0].stop().await;
        let usable = || async { (self.network.payers[0].usable_channels().await == 1).then_some(()) };
        wait_until("the payer has one usable channel", usable).await;
        self.dave.wait_channels(1).await;
    }

    /// Waits until every replica reports both front nodes as healthy and linked.
    pub async fn wait_ready(&self) {
        self.network.wait_healthy(2).await;
    }

    pub async fn mine(&self, blocks: u32) {
        self.network.mine(blocks).await;
        tokio::join!(self.carol.follow(&self.network.chain), self.dave.follow(&self.network.chain));
    }

    pub async fn invoice(&self, amount_sat: i64) -> AddInvoiceResponse {
        let request =
            AddInvoiceRequest { amount_msat: amount_sat.unsigned_abs() * 1_000, ..Default::default() };
        self.network.cluster.replicas[0].client.add_invoice(request).await.unwrap()
    }

    /// Starts a payment from the LND payer through carol.
    pub fn begin_over_carol(&self, invoice: &AddInvoiceResponse) -> tokio::task::JoinHandle<rpc::Payment> {
        let payer = self.network.payers[0].client.clone();
        let request = SendPayment { outgoing_chan_ids: vec![self.to_carol], ..SendPayment::to(invoice) };
        tokio::spawn(async move { payer.pay(request).await.unwrap() })
    }

    pub async fn end(mut self) {
        self.proxy.kill_all().await.unwrap();
        for cln in [&mut self.carol, &mut self.dave] {
            cln.process.kill().await.unwrap();
        }
        self.network.end().await;
    }
}
