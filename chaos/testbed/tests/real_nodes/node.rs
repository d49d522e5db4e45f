//! The testbed's real LND, with calls that fail the scenario on an error.

use super::{Backend, Peer, SendPayment, chain::Chain, rpc, wait_until};
use mux_proto::lnrpc::{Channel, GetInfoResponse, WalletState};
use mux_proto::lnrpc::{ChannelBalanceRequest, ChannelBalanceResponse};
use mux_testbed::real;
use std::{net::SocketAddr, path::Path};

pub use mux_testbed::real::FRONT_NODE;

#[derive(derive_more::Deref, derive_more::DerefMut)]
pub struct Lnd(real::Lnd);

impl Lnd {
    pub async fn start(
        backend: Backend,
        dir: &Path,
        name: &'static str,
        chain: &Chain,
        flags: &[&str],
    ) -> Self {
        Self(real::Lnd::start(backend.release, backend.round_trip, dir, name, chain, flags).await.unwrap())
    }

    pub async fn start_standby(&self, name: &'static str) -> Self {
        Self(self.0.start_standby(name).await.unwrap())
    }

    pub async fn stop(&mut self) {
        self.0.stop().await.unwrap();
    }

    pub async fn restart(&mut self) {
        self.0.restart().await.unwrap();
    }

    pub async fn wait_state(&self, least: WalletState) {
        self.0.wait_state(least).await.unwrap();
    }

    pub async fn info(&self) -> GetInfoResponse {
        self.0.info().await.unwrap()
    }

    pub async fn address(&self) -> String {
        self.0.address().await.unwrap()
    }

    pub async fn channels(&self) -> Vec<Channel> {
        self.0.channels().await.unwrap()
    }

    pub async fn usable_channels(&self) -> usize {
        self.0.usable_channels().await.unwrap()
    }

    /// Creates a client with this node's credentials for a proxy at `address`.
    pub fn client_at(&self, address: SocketAddr) -> rpc::Client {
        let mut client = rpc::Client::new(address, &self.tls_cert);
        client.macaroon.clone_from(&self.client.macaroon);
        client
    }

    /// Creates an invoice with a route hint through `last_hop`, because payers may not have received that channel's
    /// announcement yet.
    pub async fn invoice_by(&self, last_hop: &Peer, value_sat: i64) -> SendPayment {
        let channels = self.channels().await;
        let channel = channels.iter().find(|channel| channel.remote_pubkey == last_hop.pubkey).unwrap();
        // LND's default channel policy.
        let hint = rpc::HopHint {
            node_id: last_hop.pubkey.clone(),
            chan_id: channel.chan_id,
            fee_base_msat: 1_000,
            fee_proportional_millionths: 1,
            cltv_expiry_delta: 80,
        };
        let route_hints = vec![rpc::RouteHint { hop_hints: vec![hint] }];
        let ask = rpc::Invoice { value: value_sat, route_hints, ..Default::default() };
        let made = self.client.call("/lnrpc.Lightning/AddInvoice", ask).await;
        let rpc::CreatedInvoice { payment_request, .. } = made.unwrap();
        SendPayment::for_request(payment_request)
    }

    /// Restarts LND without one of its flags.
    pub async fn restart_without(&mut self, flag: &str) {
        self.arguments.retain(|argument| argument != flag);
        self.restart().await;
    }

    /// Restarts LND with more flags, which override the earlier ones.
    pub async fn restart_with(&mut self, flags: Vec<String>) {
        self.arguments.extend(flags.into_iter().map(Into::into));
        self.restart().await;
    }

    /// Returns the sum of this node's channel balances.
    pub async fn balance_msat(&self) -> u64 {
        let balance = self.client.call("/lnrpc.Lightning/ChannelBalance", ChannelBalanceRequest {}).await;
        let ChannelBalanceResponse { local_balance, .. } = balance.unwrap();
        local_balance.unwrap().msat
    }

    /// Waits until this node has an active channel with `peer`, and returns it.
    pub async fn channel_with(&self, peer: &Peer) -> Channel {
        let is_wanted = |channel: &Channel| channel.active && channel.remote_pubkey == peer.pubkey;
        let found = || async { self.channels().await.into_iter().find(is_wanted) };
        wait_until(&format!("{} has a channel with {}", self.name, peer.name), found).await
    }

    /// Waits until this node can route over the channel between two nodes.
    pub async fn wait_in_graph(&self, from: &Lnd, to: &Peer) {
        let chan_id = from.channel_with(to).await.chan_id;
        let what = format!("{} knows the channel from {} to {}", self.name, from.name, to.name);
        wait_until(&what, || async { self.knows_policies(chan_id).await.then_some(()) }).await;
    }
}
