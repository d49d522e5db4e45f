//! The effects of a breaking connection on calls in flight.
//!
//! TCP prevents loss, duplication and reordering within a connection. However, a caller that loses its connection does
//! not know which calls were handled. A response may have been lost ([`NetConditions::lose`]), or a request may still be
//! in flight and arrive after a retry or a later request on the next connection ([`NetConditions::stray`]).

use super::NetworkState;
use crate::sim::host::HostId;
use crate::sim::net::conditions::NetConditions;
use crate::sim::net::packet::{ConnectionEnd, ConnectionId, Packet, Payload};
use crate::sim::random;
use crate::sim::time::SimTime;
use rand::rngs::StdRng;
use std::time::Duration;

/// The randomly chosen result of sending a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PacketFate {
    Arrives,
    /// The packet is lost and its connection breaks.
    Lost,
    /// The caller loses the connection, and the packet arrives with this additional delay.
    Strays(Duration),
}

impl PacketFate {
    pub(super) fn draw(conditions: &NetConditions, rng: &mut StdRng, packet: &Packet) -> Self {
        // Duplicated requests and their responses are never lost or delayed, because no caller waits for them.
        if packet.stream != packet.stream.original() {
            return Self::Arrives;
        }
        match (packet.to, &packet.content) {
            (ConnectionEnd::Client, Payload::Data(_)) if random::chance(rng, conditions.lose) => Self::Lost,
            // Delay only packets that the server needs to handle a request: a message, or the end of the body.
            (ConnectionEnd::Server, Payload::Data(_) | Payload::Finished)
                if random::chance(rng, conditions.stray) =>
            {
                Self::Strays(random::time_in(rng, &conditions.stray_ms))
            }
            _ => Self::Arrives,
        }
    }
}

/// A request that is still in flight after its caller lost the connection.
#[derive(Debug)]
pub(super) struct LateRequest {
    connection: ConnectionId,
    /// The calling host and the called host.
    between: (HostId, HostId),
    /// Connections with a higher ID were opened after the request was sent.
    last_connection: u64,
    arrives: SimTime,
    /// Whether a later request has already arrived.
    overtaken: bool,
}

impl NetworkState {
    /// Drops a response that was due at `arrives` and breaks the connection at both ends.
    pub(super) fn lose_answer(&mut self, id: ConnectionId, at: SimTime, arrives: SimTime) {
        let waits = self.connections.get(&id).filter(|connection| connection.is_open(ConnectionEnd::Client));
        let Some([client, server]) = waits.map(|connection| connection.hosts) else { return };
        self.traffic.answers_lost += 1;
        self.traffic.lost += 1;
        self.trace.event(
            at,
            server.0,
            format_args!("drops a response to {client:?} and resets the connection"),
        );
        self.lose(id, ConnectionEnd::Client, arrives, "connection reset: the response was lost");
        self.notify_lost(id, ConnectionEnd::Server, at, "connection reset: the response was lost");
    }

    /// Delays a request by `longer` and breaks the connection at the caller's end.
    pub(super) fn stray(
        &mut self,
        between: (HostId, HostId),
        packet: Packet,
        at: SimTime,
        arrives: SimTime,
        longer: Duration,
    ) {
        let (from, to) = between;
        let (connection, late) = (packet.connection, arrives + longer);
        self.trace.event(
            at,
            from.0,
            format_args!("loses its connection to {to:?}; a request arrives {longer:?} late"),
        );
        self.strays.push(LateRequest {
            connection,
            between,
            last_connection: self.sequence,
            arrives: late,
            overtaken: false,
        });
        self.put(to, late, packet);
        // The server's keep-alive detects the loss later.
        self.lose(
            connection,
            ConnectionEnd::Client,
            arrives,
            "connection reset: the request is still in flight",
        );
    }

    /// Inspects an arriving packet, and counts the delayed requests that a later request from the same caller has
    /// overtaken.
    pub(super) fn count_overtaken(&mut self, at: SimTime, packet: &Packet) {
        if self.strays.is_empty() || packet.to != ConnectionEnd::Server {
            return;
        }
        let Some(connection) = self.connections.get(&packet.connection) else { return };
        let between: (HostId, HostId) = connection.hosts.into();
        let asks = matches!(packet.content, Payload::Data(_) | Payload::Finished);
        let mut overtaken = 0;
        self.strays.retain_mut(|stray| {
            if stray.connection == packet.connection && stray.arrives == at {
                overtaken += u64::from(stray.overtaken);
                return false;
            }
            stray.overtaken |=
                asks && stray.between == between && packet.connection.0 > stray.last_connection;
            true
        });
        self.traffic.overtaken += overtaken;
    }

    /// Forgets the delayed requests that never arrived because their destination was down.
    pub(super) fn forget_strays(&mut self) {
        let now = self.now;
        self.strays.retain(|stray| stray.arrives >= now);
    }
}
