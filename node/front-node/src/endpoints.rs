use super::acquaintances::{Acquaintance, Acquaintances};
use super::client::{ChannelPoints, LndClient, Macaroon};
use super::config::FrontNodeConfig;
use super::error::LndError;
use super::net::{LndListener, LndNet};
use futures::future::join_all;
use mux_proto::lnrpc::GetInfoResponse;
use mux_raft::mutant::{Mutant, planted};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long `GetInfo` may take before the connection is used without it.
const INFO_PATIENCE: Duration = Duration::from_secs(1);

/// How often a proxy is looked for while a node with several endpoints is called directly.
const LOOK_FOR_PROXY: Duration = Duration::from_secs(2);

/// Connects to one front node, again and again: later connections resume the TLS sessions of earlier ones.
pub struct Dialer {
    config: FrontNodeConfig,
    network: String,
    net: Arc<dyn LndNet>,
    /// With their addresses.
    listeners: Vec<(String, Arc<dyn LndListener>)>,
    met: Acquaintances,
    points: ChannelPoints,
}

impl Dialer {
    /// `network`: LND's name of the chain that the node must be on. `met`: who need not say again who it is.
    #[must_use]
    pub fn new(config: FrontNodeConfig, network: &str, net: Arc<dyn LndNet>, met: Acquaintances) -> Self {
        let endpoints = config.endpoints.iter();
        let listeners =
            endpoints.map(|endpoint| (endpoint.address.clone(), net.listener(endpoint))).collect();
        Self { network: network.to_owned(), config, net, listeners, met, points: ChannelPoints::default() }
    }

    /// Connects to the endpoint that is active and lets the node through the gate, however long it takes.
    ///
    /// # Errors
    /// If no endpoint can be used: [`LndError::Refused`] if any gave one (it needs an operator), else the last reason.
    pub async fn connect(&self) -> Result<(LndClient, GetInfoResponse), LndError> {
        let client = self.attach().await?.client;
        let info = client.checked_info().await?;
        Ok((client, info))
    }

    /// Connects to the endpoint that is active. Whether the node passes the gate is asked, and not waited for long: LND's chain
    /// backend may stand still, which is no reason to leave the node alone.
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub async fn attach(&self) -> Result<Attached, LndError> {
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
            return self.beside_proxy(attached);
        }
        Err(worst.unwrap_or_else(|| LndError::Unreachable {
            endpoint: self.config.alias.clone(),
            reason: "no endpoint is configured".into(),
        }))
    }

    /// A node whose proxy is away may be called directly, unless others intercept there: they would be passed over.
    fn beside_proxy(&self, attached: Attached) -> Result<Attached, LndError> {
        match self.proxy_for_others() {
            None => Ok(attached),
            Some(proxy) => Err(LndError::Unreachable {
                endpoint: proxy.to_owned(),
                reason: format!(
                    "the proxy there is away, and {} is not used meanwhile: others intercept through that proxy, too. Take \
                     this second address out of the node's endpoints: a new replica would use it",
                    attached.client.endpoint()
                ),
            }),
        }
    }

    /// A configured endpoint where others intercept, too.
    fn proxy_for_others(&self) -> Option<&str> {
        let mut addresses = self.listeners.iter().map(|(address, _)| address.as_str());
        addresses.find(|address| self.met_proxy(address, true) && !planted(Mutant::PassesProxyOver))
    }

    /// Waits until a proxy is there, while its node is called directly: nobody else can take the node's interceptor stream. For
    /// ever where no other endpoint is configured.
    pub async fn proxy_returns(&self, client: &LndClient) {
        let others = || self.listeners.iter().filter(|(address, _)| address != client.endpoint());
        if client.is_shared() || others().next().is_none() {
            return std::future::pending().await;
        }
        loop {
            sleep(LOOK_FOR_PROXY).await;
            for (address, listener) in others() {
                if self.try_one(address, &**listener).await.is_ok_and(|attached| attached.client.is_shared())
                {
                    return;
                }
            }
        }
    }

    fn met_proxy(&self, address: &str, serves_others: bool) -> bool {
        self.met.knows(&Acquaintance::proxy(address, &self.config.node, serves_others))
    }

    /// If LND has refused the macaroon of this connection, and another one that it takes is there by now, that one is used.
    pub async fn exchange_macaroon(&self, client: &LndClient) -> bool {
        let other = if client.is_refused() {
            Macaroon::read(&*self.net, &self.config.macaroon).await.ok()
        } else {
            None
        };
        match other {
            Some(other) => client.exchange_macaroon(other).await,
            None => false,
        }
    }

    /// The node was refused: whoever connects next asks who it is, wherever it is.
    pub fn doubt(&self) {
        self.met.forget(&self.config.node);
    }

    /// One endpoint: connect, see that it is active, ask who it is unless that is known.
    async fn try_one(&self, address: &str, listener: &dyn LndListener) -> Result<Attached, LndError> {
        let channel = listener.connect().await?;
        let FrontNodeConfig { macaroon, node, .. } = &self.config;
        let macaroon = Macaroon::read(&*self.net, macaroon).await?;
        let client = LndClient::new(channel, address, macaroon)
            .expecting(*node, &self.network)
            .with_channel_points(self.points.clone());
        client.require_active().await?;
        let serves_others = client.proxied().map(|proxied| proxied.serves_others);
        for kind in [false, true] {
            let proxy = Acquaintance::proxy(address, node, kind);
            if serves_others == Some(kind) { self.met.meet(proxy) } else { self.met.part(&proxy) }
        }
        let one = Acquaintance::new(address, node, &listener.trusted());
        if self.met.knows(&one) {
            return Ok(Attached { client, is_checked: true });
        }
        let is_checked = match timeout(INFO_PATIENCE, client.checked_info()).await {
            Ok(info) => info.map(|_| true)?,
            Err(_) => false,
        };
        if is_checked {
            self.met.meet(one);
        }
        Ok(Attached { client, is_checked })
    }
}

/// A connection to an active endpoint.
pub struct Attached {
    /// To it.
    pub client: LndClient,
    /// The node behind this address has passed the gate, now or before. (Only who has the key of the certificate that is trusted
    /// can be there.)
    pub is_checked: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{EndpointConfig, TlsNet};
    use mux_raft::machine::model::FrontNodePolicy;
    use mux_raft::types::NodePubkey;
    use std::path::PathBuf;

    #[test]
    fn a_node_is_called_directly_only_where_nobody_else_intercepts() {
        let node = NodePubkey([2; 33]);
        let met = Acquaintances::default();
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
            Dialer::new(front, "regtest", Arc::new(TlsNet), met.clone())
        };
        let both = ["proxy:10019", "lnd:10009"];
        met.meet(Acquaintance::proxy("proxy:10019", &node, false));
        assert_eq!(dialer(&both).proxy_for_others(), None);
        met.meet(Acquaintance::proxy("proxy:10019", &node, true));
        assert_eq!(dialer(&both).proxy_for_others(), Some("proxy:10019"));
        met.forget(&node);
        assert_eq!(
            dialer(&both).proxy_for_others(),
            Some("proxy:10019"),
            "a doubt about the node changes nothing"
        );
        assert_eq!(dialer(&both[1..]).proxy_for_others(), None, "the proxy was removed for good");
    }
}
