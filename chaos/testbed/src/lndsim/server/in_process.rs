use std::{path::Path, sync::Arc};

use mux_proto::verrpc::versioner_server::VersionerServer;
use mux_proto::{
    chainrpc::{chain_kit_server::ChainKitServer, chain_notifier_server::ChainNotifierServer},
    lndsim::v1::{self as ctl, Power, control_server::ControlServer},
    lnrpc::{lightning_server::LightningServer, state_server::StateServer},
    routerrpc::router_server::RouterServer,
};
use muxd_cln::backend::ClnNet;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tonic::service::Routes;
use tower::layer::layer_fn;

use super::{
    super::core::{Command, Core, HtlcKey, Input, Rejected, Reply, SendPayment, Settings},
    NodeService, cln,
    config::Config,
    fault_layer::ConnectionFaultService,
    identity,
    journal::{Journal, JournalLocation, MemoryJournal},
    macaroon::Macaroons,
    node::{EVENTS_MAX, EVENTS_MAX_IN_PROCESS, NodeRuntime},
    running::StartError,
    tls::TlsIdentity,
};

/// An in-process node without sockets. Dropping it kills it like [`Self::kill`]; the journal survives.
pub struct InProcessNode {
    pub(super) node: Arc<NodeRuntime>,
    identity_pubkey: String,
    _timers: AbortOnDropHandle<()>,
    _lightningd: Option<AbortOnDropHandle<()>>,
}

impl InProcessNode {
    /// Starts a node on the current tokio runtime, using that runtime's clock. The node uses no threads, files, sockets
    /// or unseeded randomness, so it ignores the directory and addresses in `config`. `unix_ms` is the current
    /// wall-clock time.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(config: &Config, journal: &MemoryJournal, unix_ms: u64) -> Result<Self, StartError> {
        let macaroons = Macaroons::of_seed(config.seed);
        let pubkey = identity::new_pubkey(&config.alias, config.seed)?;
        let place = JournalLocation::Memory(journal.clone());
        let started = (Instant::now(), unix_ms.saturating_mul(1_000));
        let hosted = Self::open(config, pubkey, macaroons, None, place, started)?;
        hosted.turn_on(config)?;
        Ok(hosted)
    }

    /// Opens a node whose key, macaroons and certificate are in `dir`. It serves no calls before [`Self::turn_on`].
    pub(super) fn in_dir(
        config: &Config,
        dir: &Path,
        tls: Arc<TlsIdentity>,
        started: (Instant, u64),
    ) -> Result<Self, StartError> {
        let pubkey = identity::load_or_create(dir, &config.alias, config.seed)?;
        let macaroons = Macaroons::load_or_create(dir)?;
        Self::open(config, pubkey, macaroons, Some(tls), JournalLocation::Dir(dir.to_owned()), started)
    }

    /// Restores the node from its journal. A new node gets its initial channels.
    fn open(
        config: &Config,
        identity_pubkey: String,
        mut macaroons: Macaroons,
        tls: Option<Arc<TlsIdentity>>,
        place: JournalLocation,
        started: (Instant, u64),
    ) -> Result<Self, StartError> {
        let settings = Settings::new(&config.alias, &identity_pubkey, &config.network);
        let settings = if config.is_cln { settings.into_cln() } else { settings };
        let records = place.read()?;
        let new = records.is_empty();
        // Vary the seed so that restarts do not repeat the same random numbers.
        let seed = config.seed.wrapping_add(records.len() as u64);
        let core = Core::start(settings, config.height, records, seed);
        let journal = if config.ephemeral { Journal::None } else { place.create(core.dump())? };
        let on_ports = tls.is_some();
        let events_max = if on_ports { EVENTS_MAX } else { EVENTS_MAX_IN_PROCESS };
        macaroons.are_off = config.no_macaroons;
        let node = NodeRuntime::new(core, journal, macaroons, tls, started, events_max);
        let node =
            if on_ports { node } else { node.with_keepalive(config.ping_interval + config.ping_timeout) };
        let node = Arc::new(node);
        for _ in 0..if new { config.channels } else { 0 } {
            let channel = ctl::OpenChannelRequest {
                capacity_sat: i64::try_from(config.channel_capacity_sat).unwrap_or(i64::MAX),
                max_accepted_htlcs: config.max_accepted_htlcs,
                ..ctl::OpenChannelRequest::default()
            };
            node.apply(Input::Command(Box::new(Command::OpenChannel(channel))))?;
        }
        let _timers = AbortOnDropHandle::new(tokio::spawn(Arc::clone(&node).run_timers()));
        let _lightningd =
            config.is_cln.then(|| AbortOnDropHandle::new(tokio::spawn(cln::run(Arc::clone(&node)))));
        Ok(Self { node, identity_pubkey, _timers, _lightningd })
    }

    /// Starts the node's services, unless `config.standby` keeps the node in WAITING_TO_START.
    pub(super) fn turn_on(&self, config: &Config) -> Result<(), StartError> {
        let power = if config.standby { Power::WaitingToStart } else { Power::ServerActive };
        self.command(Command::SetWalletState(ctl::SetWalletStateRequest { power: power.into() }))?;
        Ok(())
    }

    /// Returns LND's services as routes. A call with a [`ConnId`](super::ConnId) extension belongs to that simulated
    /// connection, and is reset or stalled with it. A call without one gets its own connection. While the node is down,
    /// all calls return UNAVAILABLE. A stalled connection is reset when LND's keepalive would expire, or when all its
    /// calls are dropped.
    #[must_use]
    pub fn routes(&self) -> Routes {
        let node = Arc::clone(&self.node);
        let on_connections = layer_fn(move |inner| ConnectionFaultService { inner, node: Arc::clone(&node) });
        self.services().into_axum_router().layer(on_connections).into()
    }

    /// Returns LND's services without simulated connections, for use over real sockets.
    pub(super) fn services(&self) -> Routes {
        Routes::new(LightningServer::new(self.service()))
            .add_service(RouterServer::new(self.service()))
            .add_service(ChainNotifierServer::new(self.service()))
            .add_service(ChainKitServer::new(self.service()))
            .add_service(StateServer::new(self.service()))
            .add_service(VersionerServer::new(self.service()))
    }

    fn service(&self) -> NodeService {
        NodeService { node: Arc::clone(&self.node) }
    }

    /// Returns a proxy's backend for a node that simulates Core Lightning. It accepts the admin macaroon.
    #[must_use]
    pub fn cln_backend(&self) -> ClnNet {
        let node = Arc::clone(&self.node);
        ClnNet::new(move || std::future::ready(cln::connect(&node)), self.macaroon().to_vec())
    }

    /// Returns the control API (`lndsim.v1.Control`) as routes.
    #[must_use]
    pub fn control_routes(&self) -> Routes {
        Routes::new(ControlServer::new(self.service()))
    }

    /// Returns the node's public key, in hex.
    #[must_use]
    pub fn identity_pubkey(&self) -> &str {
        &self.identity_pubkey
    }

    /// Returns the admin macaroon.
    #[must_use]
    pub fn macaroon(&self) -> &[u8] {
        &self.node.macaroons.admin
    }

    /// Executes a control command directly, without gRPC.
    ///
    /// # Errors
    /// The node rejected the command.
    pub fn command(&self, command: Command) -> Result<Reply, Rejected> {
        self.node.apply(Input::Command(Box::new(command)))
    }

    /// Returns the public key and admin macaroon that a node with this configuration has, without starting it.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn identity(config: &Config) -> Result<(String, Vec<u8>), StartError> {
        let pubkey = identity::new_pubkey(&config.alias, config.seed)?;
        Ok((pubkey, Macaroons::of_seed(config.seed).admin))
    }

    /// Returns the paying macaroon that a node with this configuration has, without starting it.
    #[must_use]
    pub fn paying_macaroon(config: &Config) -> Vec<u8> {
        Macaroons::of_seed(config.seed).paying
    }

    /// Returns the money that has left the node, like the control API's `GetPayouts` but without gRPC.
    #[must_use]
    pub fn payouts(&self) -> ctl::GetPayoutsResponse {
        self.node.payouts()
    }

    /// Starts a payment as another client would, unless the node has a record of its hash. Returns whether it did.
    #[must_use]
    pub fn pay_as_other_client(&self, invoice: &crate::lndsim::payee::ForeignInvoice) -> bool {
        let request = mux_proto::routerrpc::SendPaymentRequest {
            payment_request: invoice.encode(),
            fee_limit_sat: 5,
            timeout_seconds: 10,
            ..Default::default()
        };
        let send = SendPayment { request, deadline_ms: None, caller_is_gone: false, is_relayed: false };
        self.node.read(|core| core.payment(&invoice.hash()).is_none())
            && self.node.apply(Input::SendPayment(Box::new(send))).is_ok()
    }

    /// Returns all HTLC outcomes except the first `known`, which the caller has already seen.
    #[must_use]
    pub fn outcomes_since(&self, known: usize) -> Vec<ctl::Outcome> {
        self.node.read(|core| core.outcomes_since(known).iter().map(ctl::Outcome::from).collect())
    }

    /// Returns the record of one HTLC.
    #[must_use]
    pub fn htlc(&self, chan_id: u64, htlc_id: u64) -> Option<ctl::HtlcEntry> {
        self.node.read(|core| core.htlc(HtlcKey { chan_id, htlc_id }))
    }

    /// Returns the node's state, like the control API's `GetState` but without gRPC.
    #[must_use]
    pub fn state(&self) -> ctl::GetStateResponse {
        self.node.read(Core::state)
    }

    /// Returns the history of every HTLC, like the control API's `GetLedger` but without gRPC.
    #[must_use]
    pub fn ledger(&self) -> ctl::GetLedgerResponse {
        self.node.read(Core::ledger)
    }

    /// Waits until the condition holds for the core.
    pub async fn wait_for(&self, condition: impl FnMut(&Core) -> bool) {
        self.node.wait_for(condition).await;
    }

    /// Kills the node, as SIGKILL would.
    pub fn kill(&self) {
        self.node.kill();
    }
}

impl Drop for InProcessNode {
    fn drop(&mut self) {
        self.kill();
    }
}
