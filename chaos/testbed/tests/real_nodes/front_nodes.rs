//! What scenarios do with a front node of either implementation.

use super::{Lnd, Network, PERMISSIONS, Peer, TIMEOUT, proxy, rpc, wait_until};
use mux_proto::mux::v1::Settings;
use mux_raft::types::PaymentHash;
use mux_testbed::cluster::{CommandOutput, until};
use serde_json::json;
use std::net::SocketAddr;
use std::path::PathBuf;

impl Network {
    pub(super) fn front_nodes(&self) -> impl Iterator<Item = &Peer> {
        self.fronts.iter().map(|lnd| &lnd.peer).chain(self.cln_fronts.iter().map(|cln| &**cln))
    }

    pub(super) fn front(&self, at: usize) -> &Peer {
        self.front_nodes().nth(at).unwrap()
    }

    /// Adds the front nodes to the running cluster.
    pub(super) async fn add_front_nodes(&mut self, is_proxied: bool) {
        let (executable, dir, mut accesses) =
            (self.cluster.options().executable.clone(), self.dir.0.path(), Vec::new());
        for lnd in &self.fronts {
            if is_proxied {
                self.proxies.push(proxy::start(&executable, dir, lnd).await);
            }
            let endpoint = self.proxies.last().map_or(lnd.grpc, |proxy| proxy.address);
            accesses.push((endpoint, (lnd.tls_cert.clone(), self.bake(lnd, PERMISSIONS).await)));
        }
        for cln in &self.cln_fronts {
            assert!(is_proxied, "CLN needs a proxy");
            let proxy = proxy::start_for_cln(&executable, dir, cln).await;
            accesses.push((proxy.address, proxy.cln_credentials()));
            self.proxies.push(proxy);
        }
        for (front, (endpoint, credentials)) in self.front_nodes().zip(accesses) {
            let added = self.try_add(&front.pubkey, front.name, endpoint, credentials).await;
            assert!(added.done(), "{added:?}");
        }
        self.wait_ready().await;
    }

    /// Runs `muxcli front-node add`.
    pub(super) async fn try_add(
        &self,
        pubkey: &str,
        alias: &str,
        endpoint: SocketAddr,
        (cert, macaroon): (PathBuf, PathBuf),
    ) -> CommandOutput {
        self.cluster.add_front_node(pubkey, alias, endpoint, (&cert, &macaroon)).await.unwrap()
    }

    /// Makes the first front node open a channel in which each side has half of the funds.
    pub(super) async fn open_from_front(&self, to: &Lnd, size_sat: i64) {
        // Only connections to a front node are delayed.
        to.connect(self.front(0)).await.unwrap();
        if let Some(cln) = self.cln_fronts.first() {
            let open = json!({ "id": to.pubkey, "amount": size_sat, "push_msat": size_sat * 500 });
            let opened = || async { cln.client.try_call("fundchannel", open.clone()).await.ok() };
            wait_until("CLN has funded a channel", opened).await;
            self.wait_mempool().await;
        } else {
            let open =
                rpc::OpenChannel { push_sat: size_sat / 2, ..rpc::OpenChannel::to(&to.pubkey, size_sat) };
            self.publish(&self.fronts[0], "/lnrpc.Lightning/OpenChannelSync", &open).await;
        }
        self.mine(1).await;
    }

    /// Makes the first front node disconnect a peer, and waits until the peer has noticed. The peer reconnects by itself.
    pub(super) async fn disconnect(&self, peer: &Lnd) {
        let chan_id = peer.channel_with(self.front(0)).await.chan_id;
        let is_down = || async {
            peer.channels().await.iter().any(|one| one.chan_id == chan_id && !one.active).then_some(())
        };
        let disconnect = async {
            if let Some(cln) = self.cln_fronts.first() {
                cln.client.call("disconnect", json!({ "id": peer.pubkey, "force": true })).await;
            } else {
                let request = rpc::DisconnectPeer { pub_key: peer.pubkey.clone() };
                let rpc::EmptyMessage {} =
                    self.fronts[0].client.call("/lnrpc.Lightning/DisconnectPeer", request).await.unwrap();
            }
        };
        tokio::join!(until("the peer has lost its connection", TIMEOUT, is_down), disconnect).0.unwrap();
    }

    pub async fn stop_front(&mut self) {
        match self.cln_fronts.first_mut() {
            Some(cln) => cln.stop().await,
            None => self.fronts[0].stop().await,
        }
    }

    /// Kills the first front node if it runs, and starts it again.
    pub async fn start_front(&mut self) {
        match self.cln_fronts.first_mut() {
            Some(cln) => cln.restart().await,
            None => self.fronts[0].restart().await,
        }
    }

    /// Returns the earliest expiry of this payment's HTLCs in the open channels of the first front node.
    pub async fn front_htlc_expiry(&self, hash: PaymentHash) -> Option<u32> {
        let Some(cln) = self.cln_fronts.first() else { return self.fronts[0].htlc_expiry(hash).await };
        let channels = cln.client.channels().await;
        let open = channels.iter().filter(|channel| channel["state"] == "CHANNELD_NORMAL");
        let htlcs = open.flat_map(|channel| channel["htlcs"].as_array().unwrap());
        let ours = htlcs.filter(|htlc| htlc["payment_hash"] == hash.to_string());
        ours.map(|htlc| u32::try_from(htlc["expiry"].as_u64().unwrap()).unwrap()).min()
    }

    /// Returns whether a peer of the first front node is connected.
    pub async fn has_front_peer(&self) -> bool {
        match self.cln_fronts.first() {
            Some(cln) => cln.client.channels().await.iter().any(|channel| channel["peer_connected"] == true),
            None => self.fronts[0].channels().await.iter().any(|channel| channel.active),
        }
    }

    /// Kills the first front node, starts it again, and waits until the cluster uses it.
    pub async fn restart_front(&mut self) {
        self.start_front().await;
        proxy::wait_attached(&self.proxies[0]).await;
        self.wait_ready().await;
    }

    pub(super) async fn set_auto_settle(&self, is_on: bool) {
        let settings =
            Settings { auto_settle: Some(is_on), accept_timeout_ms: Some(300_000), ..Settings::default() };
        self.clients()[0].update_settings(settings).await.unwrap();
    }

    /// Asserts that the channel balances of the front nodes and of `other` are what the cluster reports as received.
    pub(super) async fn check_books(&self, other: Option<&super::Cln>) {
        let invoices = self.clients()[0].list_invoices().await.unwrap();
        let received_msat: u64 = invoices.iter().map(|invoice| invoice.amount_received_msat).sum();
        let balance = || async {
            let mut msat = 0;
            for lnd in &self.fronts {
                msat += lnd.balance_msat().await;
            }
            for cln in self.cln_fronts.iter().chain(other) {
                msat += cln.balance_msat().await;
            }
            msat
        };
        let matches =
            until("the books match", TIMEOUT, || async { (balance().await == received_msat).then_some(()) });
        assert!(matches.await.is_ok(), "{} msat in channels, {received_msat} msat received", balance().await);
    }
}
