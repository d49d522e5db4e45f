use super::client::{ChannelPoints, LndClient, Macaroon};
use super::config::FrontNodeConfig;
use super::error::LndError;
use super::generation::{GenerationSource, with_header};
use super::net::{LndListener, LndNet};
use super::verified_nodes::{VerifiedEndpoint, VerifiedNodes};
use futures::future::join_all;
use mux_machine::mutant::{Mutant, planted};
use mux_proto::lnrpc::GetInfoResponse;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The time to wait for `GetInfo` before the connection is returned unverified.
const GET_INFO_TIMEOUT: Duration = Duration::from_secs(1);

/// The interval between checks whether a proxy has become reachable, while the replica is connected directly to LND.
const PROXY_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The binary gRPC header with which `AddFrontNode` warns of an endpoint, once for each.
pub const ENDPOINT_WARNING: &str = "mux-endpoint-warning-bin";

/// Opens connections to one front node. Later connections resume the TLS sessions of earlier ones.
pub struct Dialer {
    config: FrontNodeConfig,
    network: String,
    net: Arc<dyn LndNet>,
    /// The address and connector of each endpoint.
    listeners: Vec<(String, Arc<dyn LndListener>)>,
    cache: VerifiedNodes,
    points: ChannelPoints,
    generation: Option<GenerationSource>,
}

impl Dialer {
    /// Creates a dialer. `network` is LND's name for the chain that the node must be on, and `cache` caches the nodes
    /// that are already verified.
    #[must_use]
    pub fn new(config: FrontNodeConfig, network: &str, net: Arc<dyn LndNet>, cache: VerifiedNodes) -> Self {
        let endpoints = config.endpoints.iter();
        let listeners =
            endpoints.map(|endpoint| (endpoint.address.clone(), net.listener(endpoint))).collect();
        Self {
            network: network.to_owned(),
            config,
            net,
            listeners,
            cache,
            points: ChannelPoints::default(),
            generation: None,
        }
    }

    /// Names the cluster in every call, which a proxy requires after a restore.
    #[must_use]
    pub fn with_generation(self, generation: Option<GenerationSource>) -> Self {
        Self { generation, ..self }
    }

    /// Connects to the active endpoint and waits for the result of the preflight checks.
    ///
    /// # Errors
    /// No endpoint is usable. [`LndError::Refused`] takes precedence over other errors, because it needs an operator.
    pub async fn connect(&self) -> Result<(LndClient, GetInfoResponse), LndError> {
        let client = self.attach().await?.client;
        let info = client.checked_info().await?;
        Ok((client, info))
    }

    /// Connects to the active endpoint, and waits only briefly for the preflight checks. A stalled chain backend delays
    /// them, and must not leave the node without an interceptor.
    pub async fn attach(&self) -> Result<EndpointConnection, LndError> {
        let attempts = self.listeners.iter().map(|(address, listener)| self.try_one(address, &**listener));
        let mut worst = None;
        let mut direct = None;
        for outcome in join_all(attempts).await {
            match outcome {
                Ok(attached) if attached.client.is_shared() => return Ok(attached),
                Ok(attached) => direct = direct.or(Some(attached)),
                Err(error @ LndError::Refused(_)) => worst = Some(error),
                Err(error) => worst = worst.or(Some(error)),
            }
        }
        if let Some(attached) = direct {
            return self.allow_direct(attached);
        }
        Err(worst.unwrap_or_else(|| LndError::Unreachable {
            endpoint: self.config.alias.clone(),
            reason: "no endpoint is configured".into(),
        }))
    }

    /// Returns the address and the fault of each endpoint that is neither usable nor a standby of LND's leader election.
    /// A standby answers only `GetState`, so its identity and the macaroon remain unchecked.
    ///
    /// Skips the endpoint `in_use`, and a node with one endpoint, which [`Self::attach`] checks.
    pub async fn faulty_endpoints(&self, in_use: Option<&str>, limit: Duration) -> Vec<(String, String)> {
        let mut checks = Vec::new();
        for (address, listener) in &self.listeners {
            if self.listeners.len() > 1 && in_use != Some(address.as_str()) {
                checks.push(Box::pin(self.fault_of(address, &**listener, limit)));
            }
        }
        join_all(checks).await.into_iter().flatten().collect()
    }

    async fn fault_of(
        &self,
        address: &str,
        listener: &dyn LndListener,
        limit: Duration,
    ) -> Option<(String, String)> {
        let why = match timeout(limit, self.try_one(address, listener)).await {
            Ok(Ok(_) | Err(LndError::NotActive { state: "WAITING_TO_START", .. })) => return None,
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no response within {} ms", limit.as_millis()),
        };
        Some((address.to_owned(), why))
    }

    /// Allows a direct connection to a node whose proxy is down, unless that would bypass the proxy's other
    /// interceptors.
    fn allow_direct(&self, attached: EndpointConnection) -> Result<EndpointConnection, LndError> {
        match self.proxy_for_others() {
            None => Ok(attached),
            Some(proxy) => Err(LndError::Unreachable {
                endpoint: proxy.to_owned(),
                reason: format!(
                    "the proxy at this address is down, and the replica will not fall back to {} because that would bypass the \
                     proxy's other interceptors. Remove that address from the node's endpoints: a new replica would use it",
                    attached.client.endpoint()
                ),
            }),
        }
    }

    /// Returns a configured endpoint that is known to be a proxy with other interceptors.
    fn proxy_for_others(&self) -> Option<&str> {
        let mut addresses = self.listeners.iter().map(|(address, _)| address.as_str());
        addresses.find(|address| self.is_known_proxy(address, true) && !planted(Mutant::PassesProxyOver))
    }

    /// Waits until a proxy becomes reachable while `client` is connected directly to LND. The proxy cannot take the
    /// interceptor slot until this replica releases it.
    ///
    /// Never returns if `client` is already connected to a proxy or no other endpoint is configured.
    pub async fn proxy_returns(&self, client: &LndClient) {
        let others = || self.listeners.iter().filter(|(address, _)| address != client.endpoint());
        if client.is_shared() || others().next().is_none() {
            return std::future::pending().await;
        }
        loop {
            sleep(PROXY_CHECK_INTERVAL).await;
            for (address, listener) in others() {
                if self.try_one(address, &**listener).await.is_ok_and(|attached| attached.client.is_shared())
                {
                    return;
                }
            }
        }
    }

    fn is_known_proxy(&self, address: &str, serves_others: bool) -> bool {
        self.cache.knows(&VerifiedEndpoint::proxy(address, &self.config.node, serves_others))
    }

    /// Reads the macaroon file again if LND has rejected this connection's macaroon, and switches to the new one if LND
    /// accepts it. Returns whether the macaroon was replaced.
    pub async fn exchange_macaroon(&self, client: &LndClient) -> bool {
        if !client.is_refused() {
            return false;
        }
        let Ok(other) = Macaroon::read(&*self.net, &self.config.macaroon).await else { return false };
        client.exchange_macaroon(other).await
    }

    /// Removes this node from the cache of verified nodes after it was found unusable, so that the next connection to
    /// any of its addresses runs the preflight checks.
    pub fn doubt(&self) {
        self.cache.forget(&self.config.node);
    }

    pub const fn endpoint_count(&self) -> usize {
        self.listeners.len()
    }

    /// Connects to the endpoint at this position, even if its node is not active. Returns `None` if it is known to be no proxy.
    pub async fn connect_to_proxy(&self, position: usize) -> Result<Option<LndClient>, LndError> {
        let Some((address, listener)) = self.listeners.get(position) else { return Ok(None) };
        let client = self.open(address, &**listener).await?;
        Ok((client.require_active().await.is_err() || client.is_shared()).then_some(client))
    }

    async fn open(&self, address: &str, listener: &dyn LndListener) -> Result<LndClient, LndError> {
        let mut channel = listener.connect().await?;
        if let Some(source) = &self.generation {
            channel = with_header(channel, Arc::clone(source));
        }
        let macaroon = Macaroon::read(&*self.net, &self.config.macaroon).await?;
        let client = LndClient::new(channel, address, macaroon).expecting(self.config.node, &self.network);
        Ok(client.with_channel_points(self.points.clone()))
    }

    /// Connects to one endpoint, checks that it is active, and verifies the node unless it is in the cache.
    async fn try_one(
        &self,
        address: &str,
        listener: &dyn LndListener,
    ) -> Result<EndpointConnection, LndError> {
        let (client, node) = (self.open(address, listener).await?, &self.config.node);
        client.require_active().await?;
        let serves_others = client.proxied().map(|proxied| proxied.serves_others);
        for kind in [false, true] {
            let proxy = VerifiedEndpoint::proxy(address, node, kind);
            if serves_others == Some(kind) { self.cache.insert(proxy) } else { self.cache.remove(&proxy) }
        }
        let one = VerifiedEndpoint::new(address, node, &listener.trusted());
        if self.cache.knows(&one) {
            return Ok(EndpointConnection { client, is_checked: true });
        }
        let info = timeout(GET_INFO_TIMEOUT, client.checked_info()).await.ok().transpose()?;
        let is_checked = info.is_some();
        if is_checked {
            self.cache.insert(one);
        }
        Ok(EndpointConnection { client, is_checked })
    }
}

/// A connection to an active endpoint.
pub struct EndpointConnection {
    /// The client for the endpoint.
    pub client: LndClient,
    /// Whether the node at this address has passed the preflight checks, now or earlier. An earlier result is still
    /// valid because only a server with the key of the trusted certificate can complete the handshake.
    pub is_checked: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EndpointConfig, TlsNet};
    use mux_machine::machine::model::FrontNodePolicy;
    use mux_machine::types::NodePubkey;
    use std::path::PathBuf;

    #[test]
    fn the_dialer_remembers_a_configured_proxy_that_serves_other_interceptors() {
        let node = NodePubkey([2; 33]);
        let cache = VerifiedNodes::default();
        let dialer = |addresses: &[&str]| {
            let endpoint = |address: &&str| EndpointConfig {
                address: (*address).to_owned(),
                tls_cert: PathBuf::from("tls.cert").into(),
            };
            let front = FrontNodeConfig {
                node,
                alias: "alice".into(),
                endpoints: addresses.iter().map(endpoint).collect(),
                macaroon: PathBuf::new(),
                zone: String::new(),
                policy: FrontNodePolicy { scid: 1, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 },
            };
            Dialer::new(front, "regtest", Arc::new(TlsNet), cache.clone())
        };
        let both = ["proxy:10019", "lnd:10009"];
        cache.insert(VerifiedEndpoint::proxy("proxy:10019", &node, false));
        assert_eq!(dialer(&both).proxy_for_others(), None);
        cache.insert(VerifiedEndpoint::proxy("proxy:10019", &node, true));
        assert_eq!(dialer(&both).proxy_for_others(), Some("proxy:10019"));
        cache.forget(&node);
        assert_eq!(
            dialer(&both).proxy_for_others(),
            Some("proxy:10019"),
            "removing the node from the cache keeps the entry for its proxy"
        );
        assert_eq!(dialer(&both[1..]).proxy_for_others(), None, "the proxy is no longer configured");
    }
}
