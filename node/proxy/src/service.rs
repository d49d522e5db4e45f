//! What a proxy does, without listeners: a simulation has others.

use super::config::Interceptor;
use super::desk::{Desk, Standing};
use super::passage::{self, Passage};
use super::seat::Patience;
use muxd_front_node::{EndpointConfig, LndClient, LndNet, Neighbour};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

/// Whom a listener is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The cluster's replicas.
    Cluster,
    /// The interceptor at this place of the configuration.
    Interceptor(usize),
}

/// Sits in LND's seat until its token is cancelled.
pub struct Service {
    desk: Desk,
    passage: Passage,
    serves_others: bool,
}

impl Service {
    /// For a node that is reached over this network, with a cluster.
    #[must_use]
    pub fn beside(
        net: Arc<dyn LndNet>,
        endpoint: &EndpointConfig,
        macaroon: PathBuf,
        interceptors: &[Interceptor],
        stop: CancellationToken,
    ) -> Self {
        Self::start((Neighbour::new(net, endpoint, macaroon), None), interceptors, true, stop)
    }

    pub(super) fn start(
        (lnd, client): (Neighbour, Option<LndClient>),
        interceptors: &[Interceptor],
        has_cluster: bool,
        stop: CancellationToken,
    ) -> Self {
        let named = interceptors.iter().map(|interceptor| {
            let patience = match interceptor.answer_within_ms {
                None => Patience::Required,
                Some(within) => Patience::Optional(Duration::from_millis(within)),
            };
            (interceptor.name.clone(), patience)
        });
        let listener = lnd.listener();
        let desk = Desk::start(lnd, named.collect(), has_cluster, client, stop);
        let passage = Passage::new(listener, desk.standing());
        Self { desk, passage, serves_others: !interceptors.is_empty() }
    }

    /// Sets whether other hosts may call LND's `WalletUnlocker`.
    pub(super) fn with_remote_unlock(mut self, is_allowed: bool) -> Self {
        self.passage.allows_remote_unlock = is_allowed;
        self
    }

    /// What one listener serves.
    #[must_use]
    pub fn routes(&self, side: Side) -> Routes {
        passage::router(self.desk.clone(), (side, self.serves_others), self.passage.clone()).into()
    }

    /// Leaves LND's seat for good.
    pub(super) async fn resign(&self) {
        self.desk.resign().await;
    }

    pub(super) fn standing(&self) -> watch::Receiver<Standing> {
        self.desk.standing()
    }
}
