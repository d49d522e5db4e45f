//! The proxy's logic without its listeners, so that the simulation can supply its own.

use super::config::{Interceptor, LndConfig};
use super::console::with_console;
use super::decision_api;
use super::fence::Fence;
use super::firewall::{FirewallHandle, FirewallSetup};
use super::held_calls::HeldCalls;
use super::journal::{Journals, MemoryJournalDisk};
use super::journal_api;
use super::listener::ListenerKind;
use super::onion_messages::{self, OnionMessages};
use super::passthrough::{self, ClusterCalls, Passthrough};
use super::routing::WaitPolicy;
use super::slot::{InterceptorSlotHandle, InterceptorSlotStatus};
use super::spending::{SendingConfig, SpendingCap};
use muxd_common::task;
use muxd_front_node::{EndpointConfig, LndClient, LndNet, LocalLnd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

/// The proxy's gRPC service. It holds LND's interceptor slot until its cancellation token is cancelled.
pub struct Service {
    pub(super) slot: InterceptorSlotHandle,
    passthrough: Passthrough,
    firewall: FirewallHandle,
    journals: Option<Journals>,
    onion_messages: Option<Arc<OnionMessages>>,
    pub(super) held_calls: HeldCalls,
    has_cluster: bool,
    serves_others: bool,
}

impl Service {
    /// Starts the service for a cluster and an LND that is reached through `net`. It has no receipt journal.
    #[must_use]
    pub fn beside(
        net: Arc<dyn LndNet>,
        endpoint: &EndpointConfig,
        macaroon: PathBuf,
        interceptors: &[Interceptor],
        stop: CancellationToken,
    ) -> Self {
        Self::start(
            (LocalLnd::new(net, endpoint, macaroon), None),
            interceptors,
            true,
            FirewallSetup::default(),
            (None, Fence::load(Arc::new(MemoryJournalDisk::default()))),
            stop,
        )
    }

    /// Like [`Self::beside`], with a receipt journal on a simulated disk. Cancelling `stop` counts as a crash.
    #[must_use]
    pub fn beside_with_journal(
        net: Arc<dyn LndNet>,
        endpoint: &EndpointConfig,
        macaroon: PathBuf,
        interceptors: &[Interceptor],
        disk: MemoryJournalDisk,
        stop: CancellationToken,
    ) -> Self {
        let fence = Fence::load(Arc::new(disk.subdirectory("fence")));
        let (lnd, stored) =
            (LocalLnd::new(net, endpoint, macaroon), (Some(Journals::in_memory(disk, &stop)), fence));
        Self::start((lnd, None), interceptors, true, FirewallSetup::default(), stored, stop)
    }

    pub(super) fn start(
        (lnd, client): (LocalLnd, Option<LndClient>),
        interceptors: &[Interceptor],
        has_cluster: bool,
        firewall: FirewallSetup,
        (journals, fence): (Option<Journals>, Arc<Fence>),
        stop: CancellationToken,
    ) -> Self {
        let named = interceptors.iter().map(|interceptor| {
            let policy = match interceptor.answer_within_ms {
                None => WaitPolicy::Required,
                Some(within) => WaitPolicy::Optional(Duration::from_millis(within)),
            };
            (interceptor.name.clone(), policy)
        });
        let listener = lnd.listener();
        let rules = (firewall.rules.clone(), firewall.epoch);
        if has_cluster {
            task::spawn(stop.clone().run_until_cancelled_owned(Arc::clone(&fence).maintain()));
        }
        let slot = InterceptorSlotHandle::start(
            lnd,
            named.collect(),
            has_cluster,
            client,
            rules,
            (journals.clone(), fence),
            stop.clone(),
        );
        let firewall = FirewallHandle::start(slot.clone(), firewall, has_cluster, stop);
        let passthrough = Passthrough::new(listener, slot.slot_status(), slot.channel_feed.clone());
        Self {
            slot,
            passthrough,
            firewall,
            journals,
            onion_messages: None,
            held_calls: HeldCalls::default(),
            has_cluster,
            serves_others: !interceptors.is_empty(),
        }
    }

    /// Sets whether other hosts may call LND's `WalletUnlocker`.
    pub(super) fn with_remote_unlock(mut self, is_allowed: bool) -> Self {
        self.passthrough.allows_remote_unlock = is_allowed;
        self
    }

    /// Lets replicas pay with the proxy's macaroon.
    pub(super) fn with_sending(mut self, config: Option<SendingConfig>) -> Self {
        self.passthrough.cap = config.map(|config| Arc::new(SpendingCap::new(config)));
        self
    }

    /// Lets replicas exchange onion messages through the node.
    pub(super) fn with_onion_messages(
        mut self,
        config: &LndConfig,
        lnd: LocalLnd,
        stop: &CancellationToken,
    ) -> Self {
        self.onion_messages = Some(Arc::new(OnionMessages::new(config, lnd, self.slot.clone(), stop)));
        self
    }

    /// Lets replicas start no more payments with the proxy's macaroon.
    pub(super) fn close_cap(&self) {
        self.passthrough.cap.iter().for_each(|cap| cap.close());
    }

    /// Returns the gRPC routes for one listener.
    #[must_use]
    pub fn routes(&self, side: ListenerKind) -> Routes {
        let mut passthrough = self.passthrough.clone();
        passthrough.hides_cluster_settlements = self.has_cluster && side != ListenerKind::Cluster;
        passthrough.cap = passthrough.cap.filter(|_| side == ListenerKind::Cluster);
        let journals = self.journals.clone().filter(|_| side == ListenerKind::Cluster);
        passthrough.cluster = (side == ListenerKind::Cluster).then(|| ClusterCalls {
            held: self.held_calls.clone(),
            fence: Arc::clone(&self.slot.fence),
            log: journals.as_ref().map(|journals| Arc::clone(&journals.log)),
            slot: self.slot.clone(),
        });
        let routes = passthrough::router(self.slot.clone(), side, self.serves_others, passthrough);
        let routes = routes
            .merge(journals.as_ref().map(|_| decision_api::routes(self.slot.clone())).unwrap_or_default());
        let routes =
            routes.merge(journal_api::routes(journals, self.slot.clone(), side == ListenerKind::Cluster));
        let messages = self.onion_messages.clone().filter(|_| side == ListenerKind::Cluster);
        let routes = routes.merge(onion_messages::routes(messages, self.slot.clone()));
        routes.merge(self.firewall.routes(side == ListenerKind::Cluster)).into()
    }

    /// Returns the gRPC routes and the console for `firewall.listen`, which passes no calls on to LND.
    pub(super) fn firewall_routes(&self) -> Routes {
        with_console(self.firewall.routes(false), self.firewall.clone()).into()
    }

    /// Releases LND's interceptor slot and the peer connection permanently.
    pub(super) async fn resign(&self) {
        self.onion_messages.iter().for_each(|messages| messages.messenger.resign());
        self.slot.resign().await;
    }

    /// Closes the journals gracefully. The cluster's settles no longer reach the node.
    pub(super) async fn close_journal(&self) {
        futures::future::join_all(
            self.journals.iter().flat_map(Journals::both).map(|journal| journal.close()),
        )
        .await;
    }

    pub(super) fn slot_status(&self) -> watch::Receiver<InterceptorSlotStatus> {
        self.slot.slot_status()
    }
}
