//! The simulated hosts, network, chain and clients, on which the faults act and which the checks observe.

use super::front_nodes::{self, FrontNodeConfig};
use super::load::ProposalRecord;
use super::replica_host::{self, ReplicaHost, RunningReplica, SharedReplicaConfig};
use crate::lndsim::core::Command;
use crate::sim::lnd::{FORWARD_CHANNEL, LndHost, RunningLnd, SimChain};
use crate::sim::payments::{BlindedIssuer, PaymentWorkload, PaymentsHost, RECEIVER};
use crate::sim::sending::{KeyedPayouts, OwnPayments, SendingWorkload};
use crate::sim::trace::{self, Trace};
use crate::sim::{coverage::Coverage, host::HostId, net::Network};
use crate::sim::{swarm::FaultTarget, swarm::RunConfig, time::SimTime};
use mux_proto::lndsim::v1::{HtlcEntry, SetDownstreamRequest, SetStageLimitRequest, Stage};
use mux_proto::lndsim::v1::{channel_entry::Status, set_downstream_request::Behaviour};
use mux_raft::types::{LogIndex, ReplicaId};
use parking_lot::Mutex;
use std::{fmt::Arguments, path::Path, sync::Arc, time::Duration};

/// The leader's ID and term, if there is a leader.
pub(super) type LeaderAndTerm = Option<(ReplicaId, u64)>;

/// The violations of a run, in order. Clones share the same list.
#[derive(Clone, Debug, Default)]
pub(super) struct Violations(Arc<Mutex<Vec<String>>>);

impl Violations {
    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub(super) fn add(&self, at: SimTime, text: String) {
        self.0.lock().push(format!("at {at}: {text}"));
    }

    pub(super) fn to_vec(&self) -> Vec<String> {
        self.0.lock().clone()
    }
}

/// Lets a phase of the run advance the simulation, without access to the state of the faults and checks.
pub(super) trait Driver {
    fn env(&self) -> &Environment;
    /// Advances the simulation by `time`, or until the first violation.
    fn run_for(&mut self, time: Duration);
}

pub(super) struct Environment {
    pub(super) swarm: RunConfig,
    pub(super) cluster_id: [u8; 32],
    pub(super) now: SimTime,
    pub(super) network: Network,
    pub(super) trace: Trace,
    pub(super) coverage: Coverage,
    pub(super) hosts: Vec<ReplicaHost>,
    pub(super) lnds: Vec<LndHost>,
    pub(super) chain: SimChain,
    pub(super) payments: PaymentWorkload,
    pub(super) payers: PaymentsHost,
    pub(super) blinded: BlindedIssuer,
    /// `None` in a run that sends no payments.
    pub(super) sending: Option<SendingWorkload>,
    /// `None` in a run without internal payments.
    pub(super) own: Option<OwnPayments>,
    /// `None` in a run without keyed payouts.
    pub(super) keyed: Option<KeyedPayouts>,
    pub(super) proposed: ProposalRecord,
    pub(super) violations: Violations,
}

/// Sets the network conditions between the replicas and the other hosts.
fn connect_to_replicas(
    swarm: &RunConfig,
    network: &Network,
    hosts: &[ReplicaHost],
    lnds: &[LndHost],
    clients: HostId,
) {
    let of_lnds = lnds.iter().map(|lnd| (lnd.host_id(), front_nodes::of_lnds(swarm)));
    for (at, conditions) in of_lnds.chain([(clients, front_nodes::of_clients(swarm))]) {
        for replica in hosts.iter().map(ReplicaHost::host_id) {
            network.set_conditions(at, replica, Some(conditions.clone()));
            network.set_conditions(replica, at, Some(conditions.clone()));
        }
    }
}

impl Environment {
    pub(super) fn new(swarm: RunConfig, dir: &Path, keep: usize) -> Self {
        let (seed, now, violations) = (swarm.seed, SimTime::ZERO, Violations::default());
        let ids: Vec<ReplicaId> =
            (1..=swarm.replicas).filter_map(|id| ReplicaId::try_from(id).ok()).collect();
        let replicas = ids.iter().map(|id| format!("replica {id}"));
        let others = front_nodes::aliases(&swarm).map(str::to_owned).chain(["payers".to_owned()]);
        let trace = Trace::new(replicas.chain(others), keep);
        let network = Network::new(seed, swarm.network.clone(), trace.clone());
        let (coverage, proposed) = (Coverage::default(), ProposalRecord::new(seed, swarm.load.clone()));
        let chain = SimChain::at(front_nodes::HEIGHT);
        let mut lnds = front_nodes::nodes(&swarm, ids.len() + 1, &chain, &network);
        let clients = HostId(ids.len() + lnds.len() + 1);
        if swarm.all_at_once.iter().any(|(fault, _)| fault.target == FaultTarget::AllProxies) {
            for (lnd, proxy) in lnds.iter_mut().zip(clients.0 + 1..) {
                lnd.run_proxy_as_sidecar(HostId(proxy), &network, &front_nodes::of_sidecars(&swarm));
            }
        }
        let fronts = Arc::new(FrontNodeConfig::new(&swarm, &lnds));
        let cluster_id = fronts.config.api.cluster_id;
        let blinded = BlindedIssuer::new(&fronts.keys, &lnds, &chain);
        let sending =
            swarm.sends().then(|| SendingWorkload::new(seed, Arc::clone(&fronts.keys), coverage.clone()));
        let cluster = SharedReplicaConfig::new(&ids, dir, &swarm, fronts, sending.clone());
        let hosts: Vec<ReplicaHost> =
            ids.iter().map(|id| ReplicaHost::new(*id, &cluster, &network, &swarm)).collect();
        connect_to_replicas(&swarm, &network, &hosts, &lnds, clients);
        let payments = PaymentWorkload::new(seed, swarm.payments.clone());
        let peers = lnds.iter().map(LndHost::peer).collect();
        let replicas = ids.iter().map(|id| (*id, replica_host::api_of(*id))).collect();
        network.name(&RECEIVER.to_string(), clients);
        network.name(&KeyedPayouts::SERVER.to_string(), clients);
        let payers = PaymentsHost::start(
            clients,
            &network,
            SimTime::ZERO,
            &payments,
            peers,
            replicas,
            blinded.clone(),
        );
        let channels = || (0..hosts.len()).filter_map(|at| payers.replica_channel(at)).collect();
        if let Some(sending) = sending.clone() {
            drop(payers.call(Box::pin(sending.run(channels(), front_nodes::aliases(&swarm).collect()))));
        }
        let own = sending.clone().filter(|_| swarm.pays_internally());
        let own = own.map(|sending| OwnPayments::new(sending, channels(), &lnds, trace.clone()));
        own.iter().for_each(|own| drop(payers.call(Box::pin(own.clone().enable()))));
        let keyed = sending.clone().filter(|_| swarm.pays_by_key());
        let keyed = keyed.map(|sending| KeyedPayouts::new(sending, channels(), trace.clone()));
        if let Some((keyed, port)) = keyed.clone().zip(payers.port()) {
            drop(payers.call(Box::pin(keyed.run(port))));
        }
        Self {
            swarm,
            cluster_id,
            now,
            network,
            trace,
            coverage,
            hosts,
            lnds,
            chain,
            payments,
            payers,
            blinded,
            sending,
            own,
            keyed,
            proposed,
            violations,
        }
    }

    pub(super) fn is_fine(&self) -> bool {
        self.violations.is_empty()
    }

    pub(super) fn violated(&self, text: String) {
        self.violations.add(self.now, text);
    }

    pub(super) fn report(&self, violations: impl IntoIterator<Item = String>) {
        violations.into_iter().for_each(|text| self.violated(text));
    }

    pub(super) fn start_lnd(&mut self, at: usize) {
        let Some(lnd) = self.lnds.get_mut(at) else { return };
        self.trace.event(self.now, lnd.column(), format_args!("starts"));
        lnd.start(self.now);
    }

    pub(super) fn replica_at(&self, id: HostId) -> Option<&ReplicaHost> {
        self.hosts.iter().find(|host| host.host_id() == id)
    }

    pub(super) fn lnd_at(&self, host: HostId) -> Option<&LndHost> {
        self.lnds.iter().find(|lnd| lnd.host_id() == host)
    }

    /// Returns the indices of the matching replica hosts.
    pub(super) fn hosts_where(&self, matches: fn(&ReplicaHost) -> bool) -> Vec<usize> {
        (0..self.hosts.len()).filter(|at| matches(&self.hosts[*at])).collect()
    }

    pub(super) fn replicas(&self) -> impl Iterator<Item = &RunningReplica> {
        self.hosts.iter().filter_map(ReplicaHost::replica)
    }

    pub(super) fn htlcs(&self) -> impl Iterator<Item = HtlcEntry> {
        self.nodes().flat_map(|node| node.ledger().htlcs)
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = RunningLnd> {
        self.lnds.iter().filter_map(LndHost::running)
    }

    pub(super) fn host_ids(&self) -> Vec<HostId> {
        self.hosts.iter().map(ReplicaHost::host_id).collect()
    }

    /// Returns both directions between this replica and each of the others.
    pub(super) fn directions_around(&self, at: usize) -> Vec<(HostId, HostId)> {
        let own = self.hosts[at].host_id();
        let others = self.host_ids().into_iter().filter(|host| *host != own);
        others.flat_map(|other| [(own, other), (other, own)]).collect()
    }

    pub(super) fn leader(&self) -> Option<usize> {
        self.hosts.iter().position(|host| host.is_up() && host.leads())
    }

    pub(super) fn leader_and_term(&self) -> LeaderAndTerm {
        let leader: &ReplicaHost = &self.hosts[self.leader()?];
        Some((leader.id(), leader.replica()?.status.borrow().term))
    }

    /// Returns the replica with the highest applied index.
    pub(super) fn ahead(&self) -> Option<&RunningReplica> {
        self.replicas().max_by_key(|seen| seen.applied_index())
    }

    pub(super) fn applied_by(&self, at: usize) -> Option<LogIndex> {
        self.hosts.get(at)?.replica().map(RunningReplica::applied_index)
    }

    /// Returns whether any closed channel is not fully resolved yet.
    pub(super) fn any_on_chain(&self) -> bool {
        let waits = |status| matches!(status, Status::Closing | Status::ForceClosed);
        self.nodes().any(|lnd| lnd.state().channels.iter().any(|channel| waits(channel.status())))
    }

    pub(super) fn limit_stage(&self, at: usize, limit: Stage) {
        let request = SetStageLimitRequest { chan_id: 0, limit: limit.into(), release_after_ms: 0 };
        self.lnds[at].command(Command::SetStageLimit(request));
    }

    pub(super) fn set_downstream(&self, at: usize, behaviour: Behaviour) {
        let request = SetDownstreamRequest { chan_id: FORWARD_CHANNEL, behaviour: behaviour.into() };
        self.lnds[at].command(Command::SetDownstream(request));
    }

    pub(super) fn log(&self, text: Arguments<'_>) {
        self.trace.event(self.now, trace::WORLD, text);
    }

    pub(super) fn log_replica(&self, at: usize, text: Arguments<'_>) {
        self.trace.event(self.now, self.hosts[at].column(), text);
    }

    pub(super) fn log_lnd(&self, at: usize, text: Arguments<'_>) {
        self.trace.event(self.now, self.lnds[at].column(), text);
    }
}
