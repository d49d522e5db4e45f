//! The operator's calls, and checks that print the cluster's view when they fail.

use super::OfferNetwork;
use crate::network::TIMEOUT;
use mux_proto::mux::v1::{
    CreateOfferRequest, CreateOfferResponse, ListOffersRequest, ListOffersResponse, Offer, OfferState,
};
use mux_testbed::cluster::{fetch, until};
use std::cell::RefCell;
use std::fmt::Display;
use tonic::Status;

impl OfferNetwork {
    /// Returns the value, or prints the metrics of offers and onion messages and panics.
    pub async fn expect<T>(&self, what: &str, result: Result<T, impl Display>) -> T {
        let error = match result {
            Ok(value) => return value,
            Err(error) => error,
        };
        let replicas = self.network.cluster.replicas.iter().map(|one| (&one.name, one.metrics));
        for (name, address) in self.network.proxies.iter().map(|one| (&one.name, one.metrics)).chain(replicas)
        {
            let page = fetch(address, "/metrics").await.unwrap_or_default();
            let prefixes = ["mux_offer_requests", "mux_offers", "mux_proxy_onion"];
            for line in String::from_utf8_lossy(&page).lines() {
                if prefixes.iter().any(|prefix| line.starts_with(prefix)) && !line.ends_with("} 0") {
                    println!("{name}: {line}");
                }
            }
        }
        for node in self.network.front_nodes().chain([&self.hub().peer, &self.edge().peer]) {
            println!("{} is {}", node.name, node.pubkey);
        }
        panic!("expected that {what}: {error}");
    }

    /// Polls until `look` succeeds. After a timeout, it reports the last error.
    pub async fn wait_for<T>(&self, what: &str, look: impl AsyncFn() -> Result<T, String>) -> T {
        let last = RefCell::default();
        // Replicas query LND's graph only once a minute.
        let found = until(what, 2 * TIMEOUT, || async {
            Box::pin(look()).await.map_err(|seen| last.replace(seen)).ok()
        });
        let found = found.await.map_err(|_| format!("timed out, last seen: {}", last.borrow()));
        self.expect(what, found).await
    }

    pub async fn try_create(&self, request: CreateOfferRequest) -> Result<Offer, Status> {
        let CreateOfferResponse { offer, warnings } =
            self.admins[0].call("/mux.v1.OfferService/CreateOffer", request).await?;
        warnings.iter().for_each(|warning| println!("          warning: {warning}"));
        Ok(offer.unwrap())
    }

    /// Creates an offer. It waits for nothing, because an offer must be payable as soon as the call returns.
    pub async fn create(&self, request: CreateOfferRequest) -> Offer {
        self.expect("the offer is created", self.try_create(request).await).await
    }

    /// Creates an offer without an amount, for these front nodes or the default ones.
    pub async fn open_offer(&self, front_nodes: &[&str]) -> Offer {
        let front_nodes = front_nodes.iter().map(|name| (*name).to_owned()).collect();
        self.create(CreateOfferRequest { front_nodes, ..Default::default() }).await
    }

    /// Waits until every replica's view of an offer fits.
    pub async fn wait_offer(&self, what: &str, offer: &Offer, fits: impl Fn(&Offer) -> bool) {
        for admin in &self.admins {
            self.wait_for(what, async || {
                let request = ListOffersRequest { offer: offer.offer.clone(), ..Default::default() };
                let listed = admin.call("/mux.v1.OfferService/ListOffers", request).await;
                let ListOffersResponse { offers, .. } = listed.map_err(|status| status.to_string())?;
                fits(&offers[0]).then_some(()).ok_or_else(|| format!("{offers:?}"))
            })
            .await;
        }
    }

    /// Waits until an offer is active, and exactly the paths of these front nodes have a problem.
    pub async fn wait_paths(&self, offer: &Offer, broken: &[&str]) {
        let fits = |seen: &Offer| {
            seen.state() == OfferState::Active
                && seen.paths.iter().all(|path| path.problem.is_empty() != broken.contains(&&*path.alias))
        };
        self.wait_offer(&format!("the broken paths are {broken:?}"), offer, fits).await;
    }

    /// Makes new invoices name only this front node, or with `None` both.
    pub async fn receive_through(&self, only: Option<&str>) {
        let is_disabled = |name: &str| only.is_some_and(|only| only != name);
        let mut names: Vec<_> = self.network.front_nodes().map(|front| front.name).collect();
        names.sort_by_key(|name| is_disabled(name));
        for name in names {
            let verb = if is_disabled(name) { "disable" } else { "enable" };
            self.network.muxcli(&format!("front-node {verb} {name}")).await;
        }
        for client in &self.network.clients() {
            self.wait_for("each replica knows which nodes are disabled", async || {
                let nodes = client.status().await.map_err(|error| error.to_string())?.front_nodes;
                let fits = nodes.iter().all(|node| node.disabled == is_disabled(&node.alias));
                fits.then_some(()).ok_or_else(|| format!("{nodes:?}"))
            })
            .await;
        }
    }
}
