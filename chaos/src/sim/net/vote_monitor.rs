use super::interceptor_monitor::PREFIX;
use super::packet::{ConnectionEnd, ConnectionId, Packet, Payload, StreamId};
use mux_proto::mux::raft::v1 as pb;
use mux_raft::types::ReplicaId;
use prost::Message as _;
use std::collections::BTreeMap;

const VOTE: &str = "/mux.raft.v1.RaftTransport/Vote";

/// Observes votes on the network and detects double votes. A replica must remember its vote across any crash.
#[derive(Debug, Default)]
pub(super) struct VoteMonitor {
    /// The vote calls, each with its request once that has been seen.
    calls: BTreeMap<(ConnectionId, StreamId), Option<ObservedVoteRequest>>,
    /// The candidate that each replica voted for, keyed by (voter, term).
    given: BTreeMap<(ReplicaId, u64), ReplicaId>,
    doubles: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
struct ObservedVoteRequest {
    voter: ReplicaId,
    candidate: ReplicaId,
    term: u64,
}

impl ObservedVoteRequest {
    fn read(body: &[u8]) -> Option<Self> {
        let request = pb::VoteRequest::decode(body.get(PREFIX..)?).ok()?;
        let (header, vote) = (request.header?, request.vote?);
        Some(Self { voter: header.target, candidate: header.source, term: vote.term })
    }
}

impl VoteMonitor {
    /// Inspects a packet that a host sends.
    pub(super) fn observe(&mut self, packet: &Packet) {
        let call = (packet.connection, packet.stream.original());
        match (&packet.content, packet.to) {
            (Payload::Request(head), ConnectionEnd::Server) if head.uri.path() == VOTE => {
                self.calls.insert(call, None);
            }
            (Payload::Data(bytes), ConnectionEnd::Server) => {
                let Some(known) = self.calls.get_mut(&call) else { return };
                let Some(observed) = ObservedVoteRequest::read(bytes) else { return };
                *known = Some(observed);
                // A candidate has voted for itself.
                self.record(observed.candidate, observed);
            }
            (Payload::Data(bytes), ConnectionEnd::Client) => {
                let Some(Some(observed)) = self.calls.get(&call).copied() else { return };
                let answer = bytes.get(PREFIX..).and_then(|bytes| pb::VoteResponse::decode(bytes).ok());
                if answer.is_some_and(|answer| answer.granted) {
                    self.record(observed.voter, observed);
                }
            }
            _ => {}
        }
    }

    fn record(&mut self, voter: ReplicaId, ObservedVoteRequest { candidate, term, .. }: ObservedVoteRequest) {
        let first = *self.given.entry((voter, term)).or_insert(candidate);
        if first != candidate {
            let text = format!("replica {voter} voted for {first} and for {candidate}, both in term {term}");
            self.doubles.push(text);
        }
    }

    /// Returns the double votes since the previous call.
    pub(super) fn take_double_votes(&mut self) -> Vec<String> {
        std::mem::take(&mut self.doubles)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates one vote request and its response.
    fn election(
        votes: &mut VoteMonitor,
        call: u32,
        (candidate, term): (u64, u64),
        (voter, granted): (u64, bool),
    ) {
        let packet =
            |to, content| Packet { connection: ConnectionId(1), to, stream: StreamId(call), content };
        let header = Some(pb::Header { source: candidate, target: voter, ..pb::Header::default() });
        let vote = Some(pb::Vote { term, node_id: candidate, committed: false });
        let asks = pb::VoteRequest { header, vote, ..pb::VoteRequest::default() };
        let answers = pb::VoteResponse { granted, ..pb::VoteResponse::default() };
        votes.observe(&packet(ConnectionEnd::Server, Payload::request(VOTE)));
        votes.observe(&packet(ConnectionEnd::Server, Payload::framed([asks])));
        votes.observe(&packet(ConnectionEnd::Client, Payload::framed([answers])));
    }

    #[test]
    fn a_double_vote_is_reported() {
        let mut votes = VoteMonitor::default();
        election(&mut votes, 1, (1, 7), (3, true));
        election(&mut votes, 2, (1, 7), (3, true));
        election(&mut votes, 3, (2, 7), (3, false));
        election(&mut votes, 4, (2, 8), (3, true));
        assert_eq!(votes.take_double_votes(), Vec::<String>::new());
        election(&mut votes, 5, (2, 7), (3, true));
        assert_eq!(votes.take_double_votes(), ["replica 3 voted for 1 and for 2, both in term 7"]);
        // A candidate's own vote counts.
        election(&mut votes, 6, (3, 8), (1, false));
        assert_eq!(votes.take_double_votes(), ["replica 3 voted for 2 and for 3, both in term 8"]);
    }
}
