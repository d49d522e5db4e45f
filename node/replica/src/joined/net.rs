//! Resolves the pseudo-paths of the links.

use super::exchange::JoinedMacaroons;
use super::reference::{Reference, fingerprint};
use muxd_front_node::{EndpointConfig, FrontNodeConfig, LndListener, LndNet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

/// The interval between checks for missing and unused macaroons.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

const NOT_IN_BACKUP: &str =
    "a backup has no macaroons, so name the node's join file under [[join_files]] in muxd.toml";

/// A transport that also reads the macaroons of `muxcli front-node join`.
pub struct JoinedNet {
    /// The transport for everything else.
    pub net: Arc<dyn LndNet>,
    /// `None` in a restore.
    pub macaroons: Option<Arc<JoinedMacaroons>>,
}

impl JoinedNet {
    /// Keeps the stored macaroons in step with the links. A link asks for its own only while its node is reachable.
    pub async fn maintain(self: Arc<Self>, front_nodes: impl Fn() -> Vec<FrontNodeConfig>) {
        let Some(macaroons) = &self.macaroons else { return };
        loop {
            let (fronts, mut missing) = (front_nodes(), Vec::new());
            for front in fronts {
                let Some(reference) = Reference::parse(&front.macaroon) else { continue };
                if macaroons.store.has(reference.name) || self.is_superseded(&reference).await {
                    continue;
                }
                if let Err(error) = macaroons.obtain(reference.name).await {
                    missing.push((front.alias, error.to_string()));
                }
            }
            *macaroons.missing.lock() = missing;
            macaroons.delete_unused().await;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns whether the configured file has another macaroon than the one that the join replaced.
    async fn is_superseded(&self, reference: &Reference<'_>) -> bool {
        let Some((replaced, file)) = reference.replaced else { return false };
        self.net.macaroon(file).await.is_ok_and(|content| fingerprint(&content) != replaced)
    }
}

impl fmt::Debug for JoinedNet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinedNet").field("net", &self.net).finish_non_exhaustive()
    }
}

#[async_trait::async_trait]
impl LndNet for JoinedNet {
    fn listener(&self, endpoint: &EndpointConfig) -> Arc<dyn LndListener> {
        self.net.listener(endpoint)
    }

    async fn macaroon(&self, file: &Path) -> io::Result<Vec<u8>> {
        let Some(reference) = Reference::parse(file) else { return self.net.macaroon(file).await };
        let is_superseded = self.is_superseded(&reference).await;
        let joined = match &self.macaroons {
            Some(macaroons) if !is_superseded => Some(macaroons.obtain(reference.name).await),
            _ => None,
        };
        match (joined, reference.replaced) {
            (Some(Ok(macaroon)), _) => Ok(macaroon),
            (_, Some((_, configured))) => self.net.macaroon(configured).await,
            (Some(Err(error)), None) => Err(error),
            (None, None) => Err(io::Error::other(NOT_IN_BACKUP)),
        }
    }
}
