use super::interceptor_monitor::PREFIX;
use super::packet::{ConnectionEnd, ConnectionId, Packet, Payload, StreamId};
use crate::sim::host::HostId;
use mux_proto::mux::raft::v1 as pb;
use mux_raft::types::ReplicaId;
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};

/// The gRPC path prefixes of all calls between replicas, and of the Raft calls among them.
const REPLICAS: &str = "/mux.raft.v1.";
const RAFT: &str = "/mux.raft.v1.RaftTransport/";

/// Detects replicas that use their old ID after losing their disk. That is unsafe, because they no longer remember the
/// votes and acknowledgements that they gave under that ID.
#[derive(Debug, Default)]
pub(super) struct LostIdMonitor {
    /// The replica IDs that each host has lost.
    lost: BTreeSet<(HostId, ReplicaId)>,
    /// The calls between replicas, each with whether it is a Raft call.
    calls: BTreeMap<(ConnectionId, StreamId), bool>,
    /// The target replica of each Raft call.
    targets: BTreeMap<(ConnectionId, StreamId), ReplicaId>,
    problems: BTreeSet<String>,
}

/// The header field that every request between replicas starts with.
#[derive(Clone, PartialEq, prost::Message)]
struct RaftRequestPrefix {
    #[prost(message, optional, tag = "1")]
    header: Option<pb::Header>,
}

impl LostIdMonitor {
    /// Forbids this host to use this replica ID from now on.
    pub(super) fn silence(&mut self, host: HostId, id: ReplicaId) {
        self.lost.insert((host, id));
    }

    /// Inspects a packet that a host sends.
    pub(super) fn observe(&mut self, from: HostId, packet: &Packet) {
        if self.lost.is_empty() {
            return;
        }
        let call = (packet.connection, packet.stream.original());
        match (&packet.content, packet.to) {
            (Payload::Request(head), ConnectionEnd::Server) if head.uri.path().starts_with(REPLICAS) => {
                self.calls.insert(call, head.uri.path().starts_with(RAFT));
                self.targets.remove(&call);
            }
            (Payload::Data(bytes), ConnectionEnd::Server) => {
                let Some(is_raft) = self.calls.get(&call).copied() else { return };
                let begins = bytes.get(PREFIX..).and_then(|bytes| RaftRequestPrefix::decode(bytes).ok());
                let Some(header) = begins.and_then(|begins| begins.header) else { return };
                if is_raft {
                    self.targets.insert(call, header.target);
                }
                self.check(from, header.source, "sent a request");
            }
            (Payload::Data(_), ConnectionEnd::Client) => {
                if let Some(target) = self.targets.get(&call).copied() {
                    self.check(from, target, "responded");
                }
            }
            _ => {}
        }
    }

    fn check(&mut self, host: HostId, id: ReplicaId, does: &str) {
        if self.lost.contains(&(host, id)) {
            self.problems.insert(format!("replica {id} {does} under its old ID after losing its disk"));
        }
    }

    /// Returns the violations since the previous call.
    pub(super) fn take_problems(&mut self) -> Vec<String> {
        std::mem::take(&mut self.problems).into_iter().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a call from host 1 to host 2 and its response.
    fn call(
        speakers: &mut LostIdMonitor,
        path: &str,
        (source, target): (ReplicaId, ReplicaId),
    ) -> Vec<String> {
        let packet = |to, content| Packet { connection: ConnectionId(1), to, stream: StreamId(1), content };
        let header = Some(pb::Header { source, target, ..pb::Header::default() });
        speakers.observe(HostId(1), &packet(ConnectionEnd::Server, Payload::request(path)));
        let asks = pb::VoteRequest { header, ..pb::VoteRequest::default() };
        speakers.observe(HostId(1), &packet(ConnectionEnd::Server, Payload::framed([asks])));
        speakers.observe(
            HostId(2),
            &packet(ConnectionEnd::Client, Payload::framed([pb::VoteResponse::default()])),
        );
        speakers.take_problems()
    }

    #[test]
    fn requests_and_votes_under_a_lost_id_are_reported() {
        let (vote, standing) = (format!("{RAFT}Vote"), format!("{REPLICAS}LeaderGateway/Standing"));
        let mut speakers = LostIdMonitor::default();
        assert!(call(&mut speakers, &vote, (1, 2)).is_empty(), "no replica has lost its disk yet");
        speakers.silence(HostId(1), 1);
        assert_eq!(call(&mut speakers, &standing, (1, 2)).len(), 1);
        assert!(call(&mut speakers, &standing, (0, 2)).is_empty(), "the request carries no replica ID");
        assert!(call(&mut speakers, &vote, (1_001, 2)).is_empty(), "the replica uses a new ID");
        speakers.silence(HostId(2), 2);
        assert!(
            call(&mut speakers, &standing, (3, 2)).is_empty(),
            "the replica may respond to calls that are not Raft calls"
        );
        assert_eq!(
            call(&mut speakers, &vote, (3, 2)),
            ["replica 2 responded under its old ID after losing its disk"]
        );
    }
}
