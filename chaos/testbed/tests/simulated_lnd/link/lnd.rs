//! The simulated LND, set up for the tests of a link.

use super::payments::{CHANNEL, HEIGHT, POLICY, forward};
use mux_proto::lndsim::v1::{self as ctl, AddHtlcRequest, Power, SetFlagsRequest, Stage};
use mux_proto::routerrpc::ResolveHoldForwardAction as Action;
use mux_raft::types::NodePubkey;
use mux_testbed::lndsim::core::{Command, HtlcKey};
use mux_testbed::lndsim::{Config, RunningNode, Server};
use muxd_front_node::{EndpointConfig, FrontNodeConfig};
use muxd_replica::link::LinksConfig;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub(super) use mux_raft::testing::eventually as until;

/// Timeout for a call in a test.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);
/// The flow-control window of a stream. It is smaller than LND's 64 KiB, so that a few responses fill it.
pub(super) const WINDOW_BYTES: u32 = 1_024;
/// The link's copy of the node's certificate.
pub(super) const LINK_CERT: &str = "link.cert";
/// The link's copy of one of the node's macaroons.
pub(super) const LINK_MACAROON: &str = "link.macaroon";
const PROBE_CHANNEL: u64 = CHANNEL + 1;

/// A node whose answered HTLCs stay pending until [`Self::resolve_answered`], so that a test can replay them.
#[derive(Clone)]
pub(super) struct TestLnd {
    pub(super) node: Arc<RunningNode>,
}

impl TestLnd {
    pub(super) async fn start() -> Self {
        Self::start_with(Config::new("alice")).await
    }

    pub(super) async fn start_with(config: Config) -> Self {
        let stream_window_bytes = Some(WINDOW_BYTES);
        let config = Config { height: HEIGHT, channels: 0, ephemeral: true, stream_window_bytes, ..config };
        let lnd = Self { node: Arc::new(Server::start(config).await.unwrap()) };
        // LND 0.20 sends no commitment events, so the link depends on the channel list.
        lnd.set_flags(|flags| flags.version = Some("0.20.4-beta".into()));
        for chan_id in [CHANNEL, PROBE_CHANNEL] {
            let open = ctl::OpenChannelRequest { chan_id, max_accepted_htlcs: 5_000, ..Default::default() };
            lnd.run(Command::OpenChannel(open));
        }
        lnd.resolve_answered();
        lnd.copy("tls.cert", LINK_CERT);
        lnd.copy("admin.macaroon", LINK_MACAROON);
        lnd
    }

    pub(super) fn pubkey(&self) -> NodePubkey {
        self.node.identity_pubkey().parse().unwrap()
    }

    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.node.dir().join(name)
    }

    pub(super) fn copy(&self, from: &str, to: &str) {
        std::fs::copy(self.file(from), self.file(to)).unwrap();
    }

    pub(super) fn endpoint(&self) -> EndpointConfig {
        EndpointConfig { address: self.node.grpc_addr().to_string(), tls_cert: self.file(LINK_CERT).into() }
    }

    pub(super) fn links_config(&self) -> LinksConfig {
        let front = FrontNodeConfig {
            node: self.pubkey(),
            alias: "alice".into(),
            endpoints: vec![self.endpoint()],
            macaroon: self.file(LINK_MACAROON),
            zone: String::new(),
            policy: POLICY,
        };
        LinksConfig { front_nodes: vec![front], network: "regtest".into(), ..LinksConfig::default() }
    }

    pub(super) fn run(&self, command: Command) {
        self.node.command(command).unwrap();
    }

    pub(super) fn set_flags(&self, change: impl FnOnce(&mut SetFlagsRequest)) {
        let mut flags = SetFlagsRequest::default();
        change(&mut flags);
        self.run(Command::SetFlags(flags));
    }

    pub(super) fn set_power(&self, power: Power) {
        self.run(Command::SetWalletState(ctl::SetWalletStateRequest { power: power.into() }));
    }

    /// Stalls or resumes the chain backend, for which `GetInfo` waits.
    pub(super) fn stall_backend(&self, stop: bool) {
        self.run(Command::StopChainBackend(ctl::StopChainBackendRequest { stop, amid_block: false }));
    }

    /// Adds an HTLC. The node numbers each channel's HTLCs from 0.
    pub(super) fn add(&self, htlc: AddHtlcRequest) {
        self.run(Command::AddHtlc(htlc));
    }

    /// Adds an HTLC that the node fails back. No interceptor may be connected.
    pub(super) fn add_failed(&self, htlc: AddHtlcRequest) {
        self.add(htlc);
        self.resolve_answered();
    }

    pub(super) fn replay(&self, htlc_id: u64) {
        self.run(Command::ReplayHtlc(HtlcKey { chan_id: CHANNEL, htlc_id }));
    }

    /// Makes the responses so far final, and keeps later ones in the mailbox.
    pub(super) fn resolve_answered(&self) {
        for limit in [Stage::Final, Stage::Mailbox].map(i32::from) {
            let request = ctl::SetStageLimitRequest { chan_id: CHANNEL, limit, release_after_ms: 0 };
            self.run(Command::SetStageLimit(request));
        }
    }

    pub(super) fn has_interceptor(&self) -> bool {
        self.node.state().interceptor_connected
    }

    pub(super) fn streams_accepted(&self) -> u64 {
        self.node.state().streams_accepted
    }

    /// Returns the responses on [`CHANNEL`], ordered by HTLC index. Panics if the node rejected one, such as a wrong
    /// preimage or a failure message of the wrong length.
    pub(super) fn actions(&self) -> Vec<(u64, Action)> {
        let mut actions = Vec::new();
        for htlc in self.node.ledger().htlcs.iter().filter(|htlc| htlc.chan_id == CHANNEL) {
            for answer in &htlc.answers {
                assert_eq!(answer.error, "", "{htlc:?}");
                actions.push((htlc.htlc_id, Action::from_str_name(&answer.action).unwrap()));
            }
        }
        actions
    }

    /// Waits until the link has loaded the channel list, which it needs to tell new HTLCs from replays. Sends a forward
    /// on another channel and waits for the response.
    pub(super) async fn until_channels_are_listed(&self) {
        self.add(AddHtlcRequest { chan_id: PROBE_CHANNEL, ..forward() });
        until("the probe is answered", || !self.node.ledger().htlcs.last().unwrap().answers.is_empty()).await;
    }
}
