use super::client::{LndClient, Macaroon};
use super::config::EndpointConfig;
use super::error::LndError;
use super::net::{LndListener, LndNet};
use std::path::PathBuf;
use std::sync::Arc;

/// The proxy's dialer for the LND that it runs next to. It accepts any node identity.
#[derive(Clone)]
pub struct LocalLnd {
    net: Arc<dyn LndNet>,
    listener: Arc<dyn LndListener>,
    address: String,
    macaroon: PathBuf,
}

impl LocalLnd {
    /// Creates a dialer for this endpoint and macaroon file.
    pub fn new(net: Arc<dyn LndNet>, endpoint: &EndpointConfig, macaroon: PathBuf) -> Self {
        Self { listener: net.listener(endpoint), net, address: endpoint.address.clone(), macaroon }
    }

    /// Returns the connector for LND's endpoint.
    pub fn listener(&self) -> Arc<dyn LndListener> {
        Arc::clone(&self.listener)
    }

    /// Connects and checks that LND serves RPCs. The client does not reconnect, because a restarted LND may have
    /// different flags.
    ///
    /// # Errors
    /// LND is unreachable or not active yet, or the address belongs to a proxy.
    pub async fn connect(&self) -> Result<LndClient, LndError> {
        let client = self.connect_unchecked().await?;
        client.require_active().await?;
        if client.is_shared() {
            let reason = "this address belongs to a proxy, not to LND: correct lnd.address".to_owned();
            return Err(LndError::Unreachable { endpoint: self.address.clone(), reason });
        }
        Ok(client)
    }

    /// Connects to the endpoint, which may also be a proxy.
    ///
    /// # Errors
    /// The endpoint is unreachable, or the macaroon file is unusable.
    pub async fn connect_unchecked(&self) -> Result<LndClient, LndError> {
        let (channel, _) = self.listener.connect_once().await?;
        Ok(LndClient::new(channel, &self.address, self.read_macaroon().await?))
    }

    /// Connects, and checks that a proxy could intercept on this connection.
    ///
    /// # Errors
    /// As [`Self::connect`], or LND runs without macaroons or rejects the one in the file.
    pub async fn connect_authorized(&self) -> Result<LndClient, LndError> {
        let client = self.connect().await?;
        client.asks_for_macaroons().await?;
        client.accepts_macaroon().await?;
        Ok(client)
    }

    /// Switches to the macaroon in the file if LND accepts it and rejects the current one. Calls LND only if the two differ.
    pub async fn exchange_macaroon(&self, client: &LndClient) {
        if let Ok(other) = self.read_macaroon().await
            && client.rotate_macaroon(other).await
        {
            tracing::info!("LND rejected the previous macaroon; switched to the one in lnd.macaroon");
        }
    }

    async fn read_macaroon(&self) -> Result<Macaroon, LndError> {
        Ok(Macaroon::read(&*self.net, &self.macaroon).await?)
    }
}
