mod failures;
mod links;

use super::close_monitor::ForceCloseMonitor;
use super::conditions::{KeepAlive, NetConditions};
use super::connection::Connection;
use super::interceptor_monitor::{InterceptorMonitor, SentFail, SentHtlc, SentSettle};
use super::lost_id_monitor::LostIdMonitor;
use super::packet::{ConnectionEnd, ConnectionId, Packet, Payload, StreamId};
use super::vote_monitor::VoteMonitor;
use crate::sim::host::{CrashKind, HostId};
use crate::sim::time::SimTime;
use crate::sim::trace::Trace;
use crate::sim::{random, watchdog};
use failures::{LateRequest, PacketFate};
use links::Links;
use mux_raft::types::ReplicaId;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The network between all hosts. The driver advances its time ([`Network::tick`]) and injects faults. Clones share the
/// same network.
#[derive(Clone, Debug)]
pub struct Network {
    inner: Arc<Mutex<NetworkState>>,
}

/// Traffic counters since the start of the run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficCounters {
    /// Packets delivered to a host.
    pub delivered: u64,
    /// Packets lost together with their connection.
    pub lost: u64,
    /// Requests that arrived twice.
    pub duplicated: u64,
    /// Responses lost together with their connection.
    pub answers_lost: u64,
    /// Requests that arrived after a later request from the same caller on another connection.
    pub overtaken: u64,
    /// Connection attempts.
    pub connects: u64,
    /// Connections that broke.
    pub broken: u64,
}

#[derive(Debug)]
struct NetworkState {
    now: SimTime,
    sequence: u64,
    rng: StdRng,
    trace: Trace,
    standard: NetConditions,
    links: Links,
    hosts: BTreeMap<HostId, HostState>,
    addresses: BTreeMap<Arc<str>, HostId>,
    connections: BTreeMap<ConnectionId, Connection>,
    traffic: TrafficCounters,
    votes: VoteMonitor,
    speakers: LostIdMonitor,
    answers: InterceptorMonitor,
    closes: ForceCloseMonitor,
    /// The forwarded HTLCs that replicas held for too long, with the hosts of their nodes.
    kept: Vec<(HostId, (u64, u64))>,
    /// The requests still in flight whose callers have lost the connection.
    strays: Vec<LateRequest>,
}

/// The interval for checking keep-alive timeouts. It is shorter than any such timeout.
const KEEP_ALIVE_EVERY: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
struct HostState {
    /// Whether the host's process exists.
    up: bool,
    paused: bool,
    /// Whether the host is powered off, so that even its operating system does not respond.
    off: bool,
    inbox: BTreeMap<(SimTime, u64), Packet>,
}

impl Network {
    /// Creates a network without injected faults.
    #[must_use]
    pub fn new(seed: u64, standard: NetConditions, trace: Trace) -> Self {
        let inner = NetworkState {
            now: SimTime::ZERO,
            sequence: 0,
            rng: random::stream(seed, "network"),
            trace,
            standard,
            links: Links::default(),
            hosts: BTreeMap::new(),
            addresses: BTreeMap::new(),
            connections: BTreeMap::new(),
            traffic: TrafficCounters::default(),
            votes: VoteMonitor::default(),
            speakers: LostIdMonitor::default(),
            answers: InterceptorMonitor::default(),
            closes: ForceCloseMonitor::default(),
            kept: Vec::new(),
            strays: Vec::new(),
        };
        Self { inner: Arc::new(Mutex::new(inner)) }
    }

    /// Maps an address to a host, whether or not the host is running.
    pub fn name(&self, address: &str, host: HostId) {
        self.inner.lock().addresses.insert(address.into(), host);
    }

    /// Puts a sidecar on a host's machine. It shares the host's links, and the monitors take it for the host.
    pub(in crate::sim) fn add_sidecar(&self, sidecar: HostId, host: HostId) {
        self.inner.lock().links.sidecars.insert(sidecar, host);
    }

    /// Prepares for the driver to run all hosts up to `until`: responds on behalf of hosts that are down, and breaks
    /// connections that have been silent for too long.
    pub fn tick(&self, now: SimTime, until: SimTime) {
        watchdog::record(now);
        let mut inner = self.inner.lock();
        inner.now = now;
        inner.refuse_for_down_hosts(until);
        inner.detect_held_forwards(until.since(now));
        if now.is_multiple_of(KEEP_ALIVE_EVERY) {
            inner.close_silent_connections();
            inner.forget_strays();
            inner.connections.retain(|_, connection| connection.open != [false; 2]);
        }
    }

    /// Returns the traffic counters.
    #[must_use]
    pub fn traffic(&self) -> TrafficCounters {
        self.inner.lock().traffic
    }

    /// Sets the conditions for one direction. `None` restores the default conditions.
    pub fn set_conditions(&self, from: HostId, to: HostId, conditions: Option<NetConditions>) {
        self.inner.lock().links.entry((from, to)).or_default().conditions = conditions;
    }

    /// Stops the random loss of responses and the random late arrival of requests in the whole network.
    pub fn calm(&self) {
        let mut inner = self.inner.lock();
        inner.standard.calm();
        inner.links.values_mut().filter_map(|link| link.conditions.as_mut()).for_each(NetConditions::calm);
    }

    /// Blocks traffic in this direction. Packets in flight are queued.
    pub fn hold(&self, from: HostId, to: HostId) {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        inner.links.entry((from, to)).or_default().held = true;
        let Some(machine) = inner.hosts.get_mut(&to) else { return };
        let waiting = &mut inner.links.entry((from, to)).or_default().waiting;
        // Do not queue a connection loss notice: its recipient's end is already closed.
        let comes_by_it = |packet: &Packet| {
            let connection = inner.connections.get(&packet.connection);
            connection.is_some_and(|connection| connection.host(packet.to.other()) == from)
                && !matches!(packet.content, Payload::Lost(_))
        };
        let held: Vec<_> =
            machine.inbox.iter().filter(|(_, packet)| comes_by_it(packet)).map(|(at, _)| *at).collect();
        waiting.extend(held.iter().filter_map(|at| machine.inbox.remove(at)));
    }

    /// Unblocks this direction and sends the queued packets.
    pub fn release(&self, from: HostId, to: HostId) {
        let mut inner = self.inner.lock();
        let now = inner.now;
        let link = inner.links.entry((from, to)).or_default();
        link.held = false;
        for packet in std::mem::take(&mut link.waiting) {
            inner.send(from, now, packet);
        }
    }

    /// Returns whether messages can pass in this direction.
    #[must_use]
    pub fn passes(&self, from: HostId, to: HostId) -> bool {
        !self.inner.lock().is_held(from, to)
    }

    /// Returns whether this direction is unblocked and has the default conditions.
    #[must_use]
    pub fn is_usual(&self, from: HostId, to: HostId) -> bool {
        self.inner.lock().links.get(&(from, to)).is_none_or(|link| !link.held && link.conditions.is_none())
    }

    /// Returns whether a random delay can exceed `longer_than` under the default conditions.
    #[must_use]
    pub fn can_take(&self, longer_than: Duration) -> bool {
        self.inner.lock().standard.can_take(longer_than)
    }

    /// Sets whether new connections in this direction are refused.
    pub fn refuse(&self, from: HostId, to: HostId, refuses: bool) {
        self.inner.lock().links.entry((from, to)).or_default().refuses = refuses;
    }

    /// Breaks all connections between two hosts and returns their number.
    pub fn break_connections(&self, one: HostId, other: HostId) -> usize {
        let mut inner = self.inner.lock();
        let now = inner.now;
        let between =
            |connection: &Connection| connection.hosts == [one, other] || connection.hosts == [other, one];
        let broken: Vec<ConnectionId> =
            inner.connections.iter().filter(|(_, known)| between(known)).map(|(id, _)| *id).collect();
        for id in &broken {
            for end in [ConnectionEnd::Client, ConnectionEnd::Server] {
                inner.lose(*id, end, now, "connection reset");
            }
        }
        broken.len()
    }

    pub(in crate::sim) fn host_started(&self, host: HostId) {
        let mut inner = self.inner.lock();
        let now = inner.now;
        let machine = inner.hosts.entry(host).or_default();
        (machine.up, machine.paused, machine.off) = (true, false, false);
        // The new process does not know the old connections, so they are reset.
        for (id, end) in inner.ends_at(host) {
            inner.notify_lost(id, end.other(), now, "reset by peer: unknown connection");
        }
    }

    pub(in crate::sim) fn host_ended(&self, host: HostId, how: CrashKind) {
        self.inner.lock().host_ended(host, how);
    }

    pub(in crate::sim) fn set_paused(&self, host: HostId, paused: bool) {
        self.inner.lock().hosts.entry(host).or_default().paused = paused;
    }

    /// Removes and returns the packets that reach a host before `until`, in order.
    pub(in crate::sim) fn take_due(&self, host: HostId, until: SimTime) -> Vec<(SimTime, Packet)> {
        let mut inner = self.inner.lock();
        let Some(machine) = inner.hosts.get_mut(&host) else { return Vec::new() };
        let later = machine.inbox.split_off(&(until, 0));
        let due = std::mem::replace(&mut machine.inbox, later);
        let mut taken = Vec::with_capacity(due.len());
        for ((at, _), packet) in due {
            let open =
                inner.connections.get(&packet.connection).is_some_and(|known| known.is_open(packet.to));
            if open || matches!(packet.content, Payload::Lost(_)) {
                inner.traffic.delivered += 1;
                inner.count_overtaken(at, &packet);
                inner.answers.observe_arrival(at, &packet);
                taken.push((at, packet));
            } else {
                inner.traffic.lost += 1;
            }
        }
        taken
    }

    /// Starts a client's connection attempt.
    pub(super) fn connect(
        &self,
        from: HostId,
        at: SimTime,
        address: &Arc<str>,
        keep_alive: [KeepAlive; 2],
    ) -> ConnectionId {
        let mut inner = self.inner.lock();
        inner.sequence += 1;
        inner.traffic.connects += 1;
        let id = ConnectionId(inner.sequence);
        // An unknown address resolves to the caller's own host, which refuses the connection.
        let to = inner.addresses.get(address).copied().unwrap_or(from);
        inner.connections.insert(id, Connection::new(from, to, keep_alive));
        let content = Payload::Connect(Arc::clone(address), from);
        let packet = Packet { connection: id, to: ConnectionEnd::Server, stream: StreamId::NONE, content };
        inner.send(from, at, packet);
        id
    }

    /// Passes a packet to the monitors and sends it.
    pub(super) fn send(&self, from: HostId, at: SimTime, packet: Packet) {
        let mut inner = self.inner.lock();
        inner.votes.observe(&packet);
        inner.speakers.observe(from, &packet);
        if let Some(to) =
            inner.connections.get(&packet.connection).map(|connection| connection.host(packet.to))
        {
            let machines = inner.links.machines((from, to));
            inner.answers.observe(machines, at, &packet);
            inner.closes.observe(machines, &packet);
        }
        inner.send(from, at, packet);
    }

    /// Records that a host has lost a replica's durable state, so it must not use that replica's ID again.
    pub fn silence(&self, host: HostId, id: ReplicaId) {
        self.inner.lock().speakers.silence(host, id);
    }

    /// Returns the violations since the previous call: votes for two candidates in one term, and messages sent under a
    /// lost replica ID.
    #[must_use]
    pub fn take_double_votes(&self) -> Vec<String> {
        let mut inner = self.inner.lock();
        let lost = inner.speakers.take_problems();
        inner.votes.take_double_votes().into_iter().chain(lost).collect()
    }

    /// Returns the replicas that resumed HTLCs since the previous call.
    pub(in crate::sim) fn take_resumes(&self) -> Vec<HostId> {
        self.inner.lock().answers.take_resumes()
    }

    /// Returns the forwarded HTLCs that replicas held for too long since the previous call: the node's host, and
    /// (channel ID, HTLC ID).
    pub(in crate::sim) fn take_overdue_forwards(&self) -> Vec<(HostId, (u64, u64))> {
        std::mem::take(&mut self.inner.lock().kept)
    }

    /// Returns the intercepted HTLCs that LND nodes sent since the previous call.
    pub(in crate::sim) fn take_deliveries(&self) -> Vec<SentHtlc> {
        self.inner.lock().answers.take_deliveries()
    }

    /// Returns the force-closes since the previous call by replicas that never held the node's stream.
    pub(in crate::sim) fn take_closes_by_non_owners(&self) -> Vec<(HostId, HostId)> {
        self.inner.lock().closes.take_by_non_owners()
    }

    /// Returns the HTLCs that replicas failed since the previous call.
    pub(in crate::sim) fn take_fails(&self) -> Vec<SentFail> {
        self.inner.lock().answers.take_fails()
    }

    /// Returns the HTLCs that replicas settled since the previous call.
    pub(in crate::sim) fn take_settles(&self) -> Vec<SentSettle> {
        self.inner.lock().answers.take_settles()
    }

    pub(super) fn close(&self, id: ConnectionId, end: ConnectionEnd, at: SimTime) {
        let mut inner = self.inner.lock();
        let Some(connection) = inner.connections.get_mut(&id) else { return };
        connection.close(end);
        inner.notify_lost(id, end.other(), at, "closed by the other end");
    }

    pub(super) fn trace(&self) -> Trace {
        self.inner.lock().trace.clone()
    }
}

impl NetworkState {
    fn is_held(&self, from: HostId, to: HostId) -> bool {
        self.links.get(&(from, to)).is_some_and(|link| link.held)
    }

    fn send(&mut self, from: HostId, at: SimTime, packet: Packet) {
        let Some(connection) = self.connections.get_mut(&packet.connection) else { return };
        if !connection.is_open(packet.to.other()) {
            return;
        }
        let to = connection.host(packet.to);
        let link = self.links.entry((from, to)).or_default();
        if link.held {
            link.waiting.push(packet);
            return;
        }
        let conditions = link.conditions.as_ref().unwrap_or(&self.standard);
        let refused = link.refuses && matches!(packet.content, Payload::Connect(..));
        let rng = &mut self.rng;
        let fate = PacketFate::draw(conditions, rng, &packet);
        let stream = if conditions.in_order { StreamId::NONE } else { packet.stream };
        let arrives = connection.arrival(packet.to, stream, at, || at + conditions.delay(rng));
        match fate {
            PacketFate::Arrives => {}
            PacketFate::Lost => return self.lose_answer(packet.connection, at, arrives),
            PacketFate::Strays(longer) => return self.stray((from, to), packet, at, arrives, longer),
        }
        let copy = if conditions.duplicate > 0.0 {
            connection.second_arrival(&packet, || random::chance(rng, conditions.duplicate))
        } else {
            Vec::new()
        };
        if refused {
            let answer = Packet { to: ConnectionEnd::Client, content: Payload::Refused, ..packet };
            return self.put(from, arrives, answer);
        }
        self.put(to, arrives, packet);
        if !copy.is_empty() {
            self.traffic.duplicated += 1;
            let again = arrives + self.standard.delay(&mut self.rng);
            for packet in copy {
                self.put(to, again, packet);
            }
        }
    }

    fn put(&mut self, host: HostId, at: SimTime, packet: Packet) {
        self.sequence += 1;
        let key = (at, self.sequence);
        self.hosts.entry(host).or_default().inbox.insert(key, packet);
    }

    /// Closes one end of a connection immediately and notifies its host at time `at`.
    fn lose(&mut self, id: ConnectionId, end: ConnectionEnd, at: SimTime, why: &'static str) {
        let Some(connection) = self.connections.get_mut(&id).filter(|connection| connection.is_open(end))
        else {
            return;
        };
        connection.close(end);
        let host = connection.host(end);
        self.traffic.broken += u64::from(end == ConnectionEnd::Client);
        let packet = Packet { connection: id, to: end, stream: StreamId::NONE, content: Payload::Lost(why) };
        self.put(host, at, packet);
    }

    /// Notifies one end that the other end has closed the connection. If traffic is blocked, the keep-alive detects the
    /// loss instead.
    fn notify_lost(&mut self, id: ConnectionId, end: ConnectionEnd, at: SimTime, why: &'static str) {
        let Some(connection) = self.connections.get(&id) else { return };
        let (from, to) = (connection.host(end.other()), connection.host(end));
        if self.is_held(from, to) {
            return;
        }
        let conditions = self.links.get(&(from, to)).and_then(|link| link.conditions.as_ref());
        let delay = conditions.unwrap_or(&self.standard).delay(&mut self.rng);
        self.lose(id, end, at + delay, why);
    }

    fn host_ended(&mut self, host: HostId, how: CrashKind) {
        let machine = self.hosts.entry(host).or_default();
        (machine.up, machine.paused, machine.off) = (false, false, how == CrashKind::PowerCut);
        let ends: Vec<(ConnectionId, ConnectionEnd)> = self.ends_at(host);
        for (id, end) in ends {
            if let Some(connection) = self.connections.get_mut(&id) {
                connection.close(end);
            }
            if how == CrashKind::Killed {
                self.notify_lost(id, end.other(), self.now, "reset by peer: the process exited");
            }
        }
    }

    fn ends_at(&self, host: HostId) -> Vec<(ConnectionId, ConnectionEnd)> {
        let ends = self.connections.iter().flat_map(|(id, connection)| {
            [ConnectionEnd::Client, ConnectionEnd::Server].map(|end| (*id, end, connection.host(end)))
        });
        ends.filter(|(_, _, at)| *at == host).map(|(id, end, _)| (id, end)).collect()
    }

    fn detect_held_forwards(&mut self, passed: Duration) {
        let Self { connections, hosts, links, answers, .. } = self;
        let runs = |host: &HostId| hosts.get(host).is_some_and(|machine| machine.up && !machine.paused);
        let is_held = |from: HostId, to: HostId| links.get(&(from, to)).is_some_and(|link| link.held);
        let kept = answers.wait(passed, |id| {
            let connection =
                connections.get(&id).filter(|connection| connection.is_open(ConnectionEnd::Client))?;
            let (client, server) =
                (connection.host(ConnectionEnd::Client), connection.host(ConnectionEnd::Server));
            // Both directions must work, because the replica may be waiting for a lookup at the node.
            let hear = !is_held(client, server) && !is_held(server, client);
            Some(runs(&client) && runs(&server) && hear)
        });
        let at_node = |(id, htlc)| Some((self.connections.get(&id)?.host(ConnectionEnd::Server), htlc));
        self.kept.extend(kept.into_iter().filter_map(at_node));
    }

    /// Refuses or resets connections to hosts whose process is down but whose operating system is running.
    fn refuse_for_down_hosts(&mut self, until: SimTime) {
        let dead: Vec<HostId> =
            self.hosts.iter().filter(|(_, machine)| !machine.up).map(|(host, _)| *host).collect();
        for host in dead {
            let Some(machine) = self.hosts.get_mut(&host) else { continue };
            let off = machine.off;
            let later = machine.inbox.split_off(&(until, 0));
            for ((at, _), packet) in std::mem::replace(&mut machine.inbox, later) {
                self.traffic.lost += 1;
                if off {
                    continue;
                }
                match packet.content {
                    Payload::Connect(..) => {
                        let answer =
                            Packet { to: ConnectionEnd::Client, content: Payload::Refused, ..packet };
                        self.send(host, at, answer);
                    }
                    Payload::Lost(_) => {}
                    _ => self.notify_lost(
                        packet.connection,
                        packet.to.other(),
                        at,
                        "reset by peer: the process is not running",
                    ),
                }
            }
        }
    }

    /// Closes connections on which no round trip is possible, at each end that is not paused and whose keep-alive has
    /// timed out.
    fn close_silent_connections(&mut self) {
        let disturbed = self.links.values().any(|link| link.held)
            || self.hosts.values().any(|machine| machine.paused || !machine.up)
            || self.connections.values().any(|connection| connection.open != [true; 2]);
        let now = self.now;
        if !disturbed {
            self.connections.values_mut().for_each(|connection| connection.silent = None);
            return;
        }
        let mut over = Vec::new();
        for (id, connection) in &mut self.connections {
            let [client, server] = connection.hosts;
            let held = |from, to| self.links.get(&(from, to)).is_some_and(|link| link.held);
            let mute = |host| self.hosts.get(host).is_none_or(|machine| machine.paused || !machine.up);
            let half = connection.open != [true; 2];
            if !(half || held(client, server) || held(server, client) || mute(&client) || mute(&server)) {
                connection.silent = None;
                continue;
            }
            let rng = &mut self.rng;
            let patience = connection.keep_alive;
            let (since, patience) = *connection
                .silent
                .get_or_insert_with(|| (now, patience.map(|each| each.detection_time(rng))));
            for end in [ConnectionEnd::Client, ConnectionEnd::Server] {
                let awake = self.hosts.get(&connection.host(end)).is_some_and(|machine| !machine.paused);
                if awake && connection.is_open(end) && now.since(since) >= patience[end.index()] {
                    over.push((*id, end));
                }
            }
        }
        for (id, end) in over {
            self.lose(id, end, now, "keep-alive timed out");
            self.notify_lost(id, end.other(), now, "closed: keep-alive timed out");
        }
    }
}
