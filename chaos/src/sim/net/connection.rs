use super::conditions::KeepAlive;
use super::packet::{ConnectionEnd, Packet, Payload, StreamId};
use crate::sim::host::HostId;
use crate::sim::time::SimTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// When a connection tracks this many streams, it forgets those that have no packets in flight.
const STREAMS_REMEMBERED: usize = 64;

#[derive(Debug)]
pub(super) struct Connection {
    /// The two hosts, indexed by [`ConnectionEnd::index`].
    pub(super) hosts: [HostId; 2],
    /// Whether each end still has the connection open.
    pub(super) open: [bool; 2],
    pub(super) keep_alive: [KeepAlive; 2],
    /// The time since which no round trip has been possible, and the keep-alive timeout of each end.
    pub(super) silent: Option<(SimTime, [Duration; 2])>,
    /// The send and arrival times of the last packet on each stream.
    last: BTreeMap<(ConnectionEnd, StreamId), LastPacket>,
    /// The packets of requests with at most one message so far, kept in case the request is duplicated.
    pub(super) requests: BTreeMap<StreamId, Vec<Packet>>,
}

#[derive(Clone, Copy, Debug)]
struct LastPacket {
    sent: SimTime,
    arrives: SimTime,
}

impl Connection {
    pub(super) fn new(client: HostId, server: HostId, keep_alive: [KeepAlive; 2]) -> Self {
        Self {
            hosts: [client, server],
            open: [true; 2],
            keep_alive,
            silent: None,
            last: BTreeMap::new(),
            requests: BTreeMap::new(),
        }
    }

    pub(super) fn host(&self, end: ConnectionEnd) -> HostId {
        self.hosts[end.index()]
    }

    pub(super) fn is_open(&self, end: ConnectionEnd) -> bool {
        self.open[end.index()]
    }

    pub(super) fn close(&mut self, end: ConnectionEnd) {
        self.open[end.index()] = false;
    }

    /// Returns a packet's arrival time. `alone` is the time at which it would arrive if there were no other packets. A
    /// packet never overtakes an earlier one on its stream, and packets sent at the same time arrive together.
    pub(super) fn arrival(
        &mut self,
        to: ConnectionEnd,
        stream: StreamId,
        now: SimTime,
        alone: impl FnOnce() -> SimTime,
    ) -> SimTime {
        let last = self.last.get(&(to, stream)).copied();
        let arrives = match last {
            Some(last) if last.sent == now => last.arrives,
            Some(last) => alone().max(last.arrives),
            None => alone(),
        };
        if self.last.len() >= STREAMS_REMEMBERED {
            self.last.retain(|_, last| last.arrives >= now);
        }
        self.last.insert((to, stream), LastPacket { sent: now, arrives });
        arrives
    }

    /// Returns a duplicate of a unary request's packets if `packet` completes the request and `draw` returns true.
    /// Returns no packets otherwise.
    pub(super) fn second_arrival(&mut self, packet: &Packet, draw: impl FnOnce() -> bool) -> Vec<Packet> {
        if packet.to != ConnectionEnd::Server || packet.stream == StreamId::NONE {
            return Vec::new();
        }
        let known = self.requests.get_mut(&packet.stream);
        match (&packet.content, known) {
            (Payload::Request(_), _) => {
                self.requests.insert(packet.stream, vec![packet.clone()]);
            }
            (Payload::Data(_), Some(packets)) if packets.len() == 1 => packets.push(packet.clone()),
            (Payload::Finished, Some(packets)) if packets.len() == 2 => {
                let mut whole = self.requests.remove(&packet.stream).unwrap_or_default();
                if draw() {
                    whole.push(packet.clone());
                    whole.iter_mut().for_each(|packet| packet.stream = packet.stream.copy());
                    return whole;
                }
            }
            (Payload::Credit(_), _) => {}
            _ => drop(self.requests.remove(&packet.stream)),
        }
        Vec::new()
    }
}
