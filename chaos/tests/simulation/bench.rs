//! A test harness that drives hosts with the toy service in the same way as the simulation does.

use crate::toy::{self, CallLog, ToyService};
use mux_chaos::sim::host::{Host, HostClock, HostId};
use mux_chaos::sim::net::{ChannelSettings, NetConditions, NetEndpoint, Network, SimChannel};
use mux_chaos::sim::time::{SimTime, TICK};
use mux_chaos::sim::trace::Trace;
use mux_proto::mux::raft::v1::raft_transport_client::RaftTransportClient;
use parking_lot::Mutex;
use std::future::Future;
use std::sync::Arc;

pub(crate) const CLIENT: HostId = HostId(1);
pub(crate) const SERVER: HostId = HostId(2);
pub(crate) const ADDRESS: &str = "server:1";

pub(crate) type Client = RaftTransportClient<SimChannel>;

/// A client host and a server host on a simulated network.
pub(crate) struct Harness {
    pub(crate) network: Network,
    pub(crate) trace: Trace,
    pub(crate) client: Host,
    pub(crate) server: Host,
    pub(crate) now: SimTime,
    pub(crate) seen: CallLog,
    results: Arc<Mutex<Vec<String>>>,
}

/// Returns network conditions with a constant delay.
pub(crate) fn fixed(delay_ms: u64) -> NetConditions {
    NetConditions { delay_ms: delay_ms..=delay_ms, ..NetConditions::default() }
}

impl Harness {
    pub(crate) fn new(seed: u64, conditions: NetConditions) -> Self {
        let trace = Trace::new(["client".to_owned(), "server".to_owned()], 0);
        let network = Network::new(seed, conditions, trace.clone());
        network.name(ADDRESS, SERVER);
        let (client, server) = (Host::new(CLIENT, network.clone()), Host::new(SERVER, network.clone()));
        let mut bench = Self {
            network,
            trace,
            client,
            server,
            now: SimTime::ZERO,
            seen: CallLog::default(),
            results: Arc::default(),
        };
        bench.client.start(bench.now, 0, |_, _| async {});
        bench.start_server();
        bench
    }

    pub(crate) fn start_server(&mut self) {
        let seen = self.seen.clone();
        self.server.start(self.now, 0, |port, clock| async move {
            port.listen(ADDRESS, toy::routes(ToyService { seen, clock }), Arc::new(|_, _| {}));
        });
    }

    /// Runs a task on the client host, and records its result with the time in milliseconds.
    pub(crate) fn at_client<F: Future<Output = String> + Send>(
        &self,
        task: impl FnOnce(Client) -> F + Send + 'static,
    ) {
        self.at_client_by(self.channel(), task);
    }

    /// Runs a task like [`Harness::at_client`], on an existing channel.
    pub(crate) fn at_client_by<F: Future<Output = String> + Send>(
        &self,
        channel: SimChannel,
        task: impl FnOnce(Client) -> F + Send + 'static,
    ) {
        let (results, clock) = (Arc::clone(&self.results), self.client.clock().unwrap().clone());
        self.client.spawn(async move {
            let text = task(Client::new(channel)).await;
            results.lock().push(format!("{}: {text}", clock.now().as_ms()));
        });
    }

    pub(crate) fn channel(&self) -> SimChannel {
        SimChannel::new(self.client.port().unwrap().clone(), ADDRESS, ChannelSettings::REPLICAS)
    }

    pub(crate) fn run_until(&mut self, ms: u64) {
        while self.now < SimTime::from_ms(ms) {
            let until = self.now + TICK;
            self.network.tick(self.now, until);
            self.client.step(self.now, until);
            self.server.step(self.now, until);
            self.now = until;
        }
    }

    /// Returns the results of the client's tasks, with their times.
    pub(crate) fn results(&self) -> Vec<String> {
        self.results.lock().clone()
    }

    /// Returns the time and result of the client's only task.
    pub(crate) fn only(&self) -> (u64, String) {
        let results = self.results();
        assert_eq!(results.len(), 1, "{results:?}");
        let (at, text) = results[0].split_once(": ").unwrap();
        (at.parse().unwrap(), text.to_owned())
    }
}

/// Starts a single host without peers.
pub(crate) fn lone_host<F: Future<Output = ()> + Send + 'static>(
    main: impl FnOnce(NetEndpoint, HostClock) -> F,
) -> Host {
    let trace = Trace::new(["host".to_owned()], 0);
    let mut host = Host::new(CLIENT, Network::new(1, NetConditions::default(), trace));
    host.start(SimTime::ZERO, 0, main);
    host
}
