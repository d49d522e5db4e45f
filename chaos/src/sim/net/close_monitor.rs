use super::interceptor_monitor::{INTERCEPTOR, SIT, messages};
use super::packet::{ConnectionEnd, ConnectionId, Packet, Payload, StreamId};
use crate::sim::host::HostId;
use mux_proto::lnrpc::CloseChannelRequest;
use mux_proto::mux::proxy::v1::{SitRequest, SitResponse, sit_request, sit_response};
use prost::Message as _;
use std::collections::BTreeSet;

const CLOSE: &str = "/lnrpc.Lightning/CloseChannel";

/// Observes network traffic for force-closes requested by replicas that never owned the link.
#[derive(Debug, Default)]
pub(super) struct ForceCloseMonitor {
    /// The (replica, LND node) pairs in which the replica has ever requested or received the node's interceptor stream.
    owners: BTreeSet<(HostId, HostId)>,
    /// The streams to proxies, on which a replica announces that it is the link owner.
    seats: BTreeSet<(ConnectionId, StreamId)>,
    /// The `CloseChannel` calls whose request message has not been sent yet.
    calls: BTreeSet<(ConnectionId, StreamId)>,
    by_strangers: Vec<(HostId, HostId)>,
}

impl ForceCloseMonitor {
    /// Inspects a packet that one host sends to another.
    pub(super) fn observe(&mut self, (from, to): (HostId, HostId), packet: &Packet) {
        let call = (packet.connection, packet.stream.original());
        match &packet.content {
            // A proxy also gives its stream to a replica without a claim, as soon as the link owner disappears.
            Payload::Data(bytes) if packet.to == ConnectionEnd::Client && self.seats.contains(&call) => {
                let served =
                    SitResponse { word: Some(sit_response::Word::IsServed(true)), ..Default::default() };
                if messages(bytes).any(|bytes| SitResponse::decode(bytes).is_ok_and(|said| said == served)) {
                    self.owners.insert((to, from));
                }
            }
            // Ignore other responses, and calls that a proxy relays to its own node.
            _ if packet.to == ConnectionEnd::Client || from == to => {}
            Payload::Request(head) if head.uri.path() == INTERCEPTOR => {
                self.owners.insert((from, to));
            }
            Payload::Request(head) if head.uri.path() == SIT => {
                self.seats.insert(call);
            }
            Payload::Data(bytes) if self.seats.contains(&call) => {
                let claims = |bytes| match SitRequest::decode(bytes).ok().and_then(|request| request.word) {
                    Some(sit_request::Word::Claim(at)) => at > 0,
                    _ => false,
                };
                if messages(bytes).any(claims) {
                    self.owners.insert((from, to));
                }
            }
            Payload::Request(head) if head.uri.path() == CLOSE => {
                self.calls.insert(call);
            }
            Payload::Data(bytes) if self.calls.remove(&call) => {
                // Replicas call `CloseChannel` without `force` only to test their macaroon's permissions.
                let closes = |bytes| CloseChannelRequest::decode(bytes).is_ok_and(|request| request.force);
                if messages(bytes).any(closes) && !self.owners.contains(&(from, to)) {
                    self.by_strangers.push((from, to));
                }
            }
            _ => {}
        }
    }

    /// Returns the (replica, LND node) pairs since the previous call in which a replica force-closed a channel without
    /// ever having requested the node's stream.
    pub(super) fn take_by_non_owners(&mut self) -> Vec<(HostId, HostId)> {
        std::mem::take(&mut self.by_strangers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(connection: u64, content: Payload) -> Packet {
        Packet {
            connection: ConnectionId(connection),
            to: ConnectionEnd::Server,
            stream: StreamId(1),
            content,
        }
    }

    #[test]
    fn force_close_by_a_replica_that_never_owned_the_link_is_reported() {
        let (owner, other, lnd) = (HostId(1), HostId(2), HostId(7));
        let mut closes = ForceCloseMonitor::default();
        closes.observe((owner, lnd), &packet(1, Payload::request(INTERCEPTOR)));
        for (by, connection, force) in [(owner, 1, true), (other, 2, false), (other, 2, true)] {
            closes.observe((by, lnd), &packet(connection, Payload::request(CLOSE)));
            let request = CloseChannelRequest { force, ..CloseChannelRequest::default() };
            closes.observe((by, lnd), &packet(connection, Payload::framed([request])));
        }
        assert_eq!(closes.take_by_non_owners(), [(other, lnd)]);
        assert_eq!(closes.take_by_non_owners(), [], "each close is reported only once");
    }

    #[test]
    fn a_force_close_by_the_replica_that_the_proxy_serves_is_not_reported() {
        let (replica, lnd) = (HostId(1), HostId(7));
        let mut closes = ForceCloseMonitor::default();
        closes.observe((replica, lnd), &packet(1, Payload::request(SIT)));
        for (is_served, strangers) in [(false, 1), (true, 0)] {
            let response = Payload::framed([SitResponse {
                word: Some(sit_response::Word::IsServed(is_served)),
                ..Default::default()
            }]);
            closes.observe((lnd, replica), &Packet { to: ConnectionEnd::Client, ..packet(1, response) });
            closes.observe((replica, lnd), &packet(2, Payload::request(CLOSE)));
            let request = CloseChannelRequest { force: true, ..CloseChannelRequest::default() };
            closes.observe((replica, lnd), &packet(2, Payload::framed([request])));
            assert_eq!(closes.take_by_non_owners().len(), strangers);
        }
    }
}
