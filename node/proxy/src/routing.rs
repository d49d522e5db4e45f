//! Decides which client gets each HTLC, and whose response counts. The router does no I/O: it takes events and returns
//! outputs.
//!
//! HTLCs in the range of virtual scids go to the cluster's replicas first. All other HTLCs, and those that a replica
//! resumes, pass through the interceptors in configuration order. The first interceptor that settles or fails an HTLC
//! resolves it.
//!
//! * `interceptors` passes a forward from one interceptor to the next.
//! * `firewall` limits the HTLCs that all interceptors resumed.
//! * `replays` detects forwards that may be replays.
//! * `failure_guard` withholds failures that would end LND's stream.
//! * `cluster` selects the active replica. `decisions` finishes its settles.
//! * `validation` checks a response against its HTLC.
//! * `invariants` states what holds between events.

mod cluster;
mod decisions;
mod failure_guard;
mod firewall;
mod interceptors;
mod invariants;
mod replays;
#[cfg(test)]
mod tests;
mod validation;

use decisions::Decisions;
pub(super) use decisions::id_of;
use failure_guard::HarmfulFailDetector;
use mux_machine::invariants::{are_due, precondition};
use mux_machine::mutant::{Mutant, planted};
use muxd_firewall::Firewall;
use muxd_front_node::{BackendProperties, ForwardRefusal, NewHtlcTracker, ReplayScope};
use muxd_lightning::htlc::{Failure, HtlcAction, HtlcChanges, HtlcId, HtlcRequest, Resolution};
use muxd_lightning::keys::is_virtual_scid;
use muxd_lightning::screen::is_on_chain;
use replays::ChannelListQueryState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// An intercepted HTLC, as LND delivered it.
pub(super) type SharedRequest = Arc<HtlcRequest>;

/// Within this many blocks of an HTLC's auto-fail height, the proxy passes only SETTLE responses on to LND. A response
/// that reaches LND too late would end the stream for all clients.
const LATE_BLOCKS: u32 = 2;

/// The time after which an HTLC that no replica has ever seen is failed back, if no replica is connected.
const FAIL_BACK_AFTER: Duration = Duration::from_secs(120);

/// How long a forward waits for LND's channel list, which shows whether it is new. After that, it is treated as a
/// possible replay. The wait is short because payers give up after a minute.
const UNVERIFIED_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum number of remembered HTLCs that were withdrawn from a client. They are remembered because the client's
/// response may still be in flight.
const REVOKED_MAX: usize = 65_536;

/// The identifier of a client's stream. Later streams have higher ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ClientId(pub(super) u64);

/// The kind of client that owns a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClientRole {
    /// A replica on the proxy's own `SeatService.Sit` RPC. `claim` is the Raft log index at which it became the link
    /// owner, or 0 if it is not the owner.
    Replica { claim: u64 },
    /// A client that calls LND's `HtlcInterceptor` on the cluster's listener. As with LND, there can be only one.
    Exclusive,
    /// The interceptor at this index in the configuration.
    Interceptor(usize),
}

/// Whether HTLCs wait for an interceptor that is slow or disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaitPolicy {
    /// HTLCs wait for the interceptor, even while it is disconnected.
    Required,
    /// HTLCs skip the interceptor after this timeout, or immediately while it is disconnected.
    Optional(Duration),
}

/// An action that the router asks its caller to perform.
#[derive(Clone, Debug)]
pub(super) enum RouterOutput {
    /// Send this response to LND.
    Answer(Resolution),
    /// Deliver this HTLC to a client.
    Deliver(ClientId, SharedRequest),
    /// Notify a replica whether it is now the active replica.
    Served(ClientId, bool),
    /// Close a client's stream with this status.
    End(ClientId, Status),
}

/// An HTLC that LND has delivered and the proxy has not answered yet.
#[derive(Debug)]
struct HeldHtlc {
    request: SharedRequest,
    is_on_chain: bool,
    /// Whether this is certainly the HTLC's first delivery on this stream.
    is_first: bool,
    since: Duration,
    stage: HtlcStage,
}

#[derive(Debug)]
enum HtlcStage {
    /// The HTLC has a virtual scid and waits for a replica. `is_unseen` means that no replica has received it. That is
    /// certain only if the HTLC was added while the current stream to LND was open.
    Cluster { is_unseen: bool },
    /// The HTLC is a forward that may be a replay, and waits for LND to confirm that it is new or still pending.
    Unverified,
    /// The HTLC is a forward that is passing through the interceptors.
    Interceptors(InterceptorChainProgress),
    /// The HTLC is a forward in a queue of the firewall. It will be resumed with the interceptors' changes.
    Queued(HtlcChanges),
}

/// An HTLC's progress through the chain of interceptors.
#[derive(Debug)]
struct InterceptorChainProgress {
    /// The index of the current interceptor.
    at: usize,
    /// The client whose response the HTLC is waiting for, and the time at which it was delivered to that client.
    asked: Option<(ClientId, Duration)>,
    /// Whether the HTLC may be a replay, which LND may have forwarded already.
    may_be_replay: bool,
    changes: HtlcChanges,
}

/// The routing state for one LND's interceptor stream. All times are Unix times that never decrease.
#[derive(Debug, Default)]
pub(super) struct HtlcRouter {
    backend: BackendProperties,
    interceptors: Vec<WaitPolicy>,
    /// Whether HTLCs with virtual scids go to a cluster first. Otherwise they are ordinary forwards.
    has_cluster: bool,
    clients: BTreeMap<ClientId, ClientRole>,
    htlcs: BTreeMap<HtlcId, HeldHtlc>,
    /// The auto-fail heights of the cluster's HTLCs that the proxy has failed back by itself on this stream. A later
    /// stream cannot rely on them: LND may have lost the FAIL, and another proxy may have shown the HTLC to a replica.
    failed_back: BTreeMap<HtlcId, u32>,
    decisions: Decisions,
    tracker: NewHtlcTracker,
    list_query: ChannelListQueryState,
    failure_guard: HarmfulFailDetector,
    firewall: Firewall,
    /// The HTLCs that were withdrawn from a client before it answered. A late response to one is not an error.
    revoked: BTreeSet<(ClientId, HtlcId)>,
    /// The replicas that a restore has replaced, each with the HTLCs that it was given and may still settle.
    fenced: BTreeMap<ClientId, BTreeSet<HtlcId>>,
    height: u32,
    outputs: Vec<RouterOutput>,
}

impl HtlcRouter {
    pub(super) fn new(interceptors: Vec<WaitPolicy>, has_cluster: bool) -> Self {
        Self { interceptors, has_cluster, ..Self::default() }
    }

    /// Sets the node's behaviour. Call this before a stream opens.
    pub(super) fn set_backend(&mut self, backend: BackendProperties) {
        precondition!(self.htlcs.is_empty(), "the previous stream has not ended");
        (self.backend, self.tracker) = (backend, NewHtlcTracker::new(backend.order));
    }

    pub(super) const fn has_cluster(&self) -> bool {
        self.has_cluster
    }

    /// Returns the outputs. The caller takes them after each event, so this marks the end of a step.
    pub(super) fn take_outputs(&mut self) -> Vec<RouterOutput> {
        if are_due(self.htlcs.len()) {
            self.check_invariants();
        }
        std::mem::take(&mut self.outputs)
    }

    /// Handles the end of LND's stream. LND replays its HTLCs on the next one. The clients' streams are closed too, so
    /// that their earlier responses are not mistaken for responses to the replays.
    pub(super) fn stream_ended(&mut self, now: Duration, why: &Status) {
        self.failure_guard.blame(now);
        if !planted(Mutant::ProxyKeepsStreams) {
            for client in std::mem::take(&mut self.clients).into_keys() {
                self.outputs.push(RouterOutput::End(client, why.clone()));
            }
        }
        std::mem::take(&mut self.htlcs).into_keys().for_each(|key| self.firewall.withdraw(key));
        self.failed_back.clear();
        self.revoked.clear();
        self.fenced.clear();
        (self.tracker, self.list_query) =
            (NewHtlcTracker::new(self.backend.order), ChannelListQueryState::default());
    }

    pub(super) fn block(&mut self, height: u32) {
        self.height = height;
        self.firewall.set_height(height);
        self.failed_back.retain(|_, end| *end > height);
        self.decisions.block(height);
        let is_over = |htlc: &HeldHtlc| {
            let end =
                if htlc.is_on_chain { htlc.request.incoming_expiry } else { auto_fail_height(&htlc.request) };
            end <= height
        };
        let over: Vec<HtlcId> =
            self.htlcs.iter().filter(|(_, htlc)| is_over(htlc)).map(|(key, _)| *key).collect();
        for key in over {
            self.end(key, None);
        }
        self.resume_expiring_replays();
    }

    /// Adds a client's stream. If the role is taken, fails with the error that LND returns to a second interceptor.
    pub(super) fn connect(
        &mut self,
        now: Duration,
        client: ClientId,
        role: ClientRole,
    ) -> Result<(), Status> {
        let is_taken = match role {
            ClientRole::Interceptor(_) => self.clients.values().any(|other| *other == role),
            ClientRole::Exclusive => self.is_claimed(),
            ClientRole::Replica { .. } => false,
        };
        if is_taken {
            return Err(Status::unknown("interceptor already exists"));
        }
        let served = self.served();
        self.clients.insert(client, role);
        match role {
            ClientRole::Replica { .. } | ClientRole::Exclusive => self.serve_from(served),
            ClientRole::Interceptor(place) => self.serve_interceptor(now, client, place),
        }
        Ok(())
    }

    /// Removes a client whose stream has ended.
    pub(super) fn disconnect(&mut self, now: Duration, client: ClientId) {
        let served = self.served();
        let Some(role) = self.clients.remove(&client) else { return };
        self.revoked.retain(|(owner, _)| *owner != client);
        self.fenced.remove(&client);
        match role {
            ClientRole::Replica { .. } | ClientRole::Exclusive => self.serve_from(served),
            ClientRole::Interceptor(_) => {
                for key in self.asked_of(client) {
                    self.ask_next(now, key);
                }
            }
        }
    }

    /// Handles an HTLC that LND delivers, for the first time or as a replay.
    pub(super) fn intercepted(&mut self, now: Duration, request: SharedRequest) {
        let Some(key) = request.id else { return };
        let is_on_chain = is_on_chain(request.auto_fail_height, request.incoming_expiry);
        if !is_on_chain && let Some(end) = self.failed_back.get(&key) {
            // LND replays an HTLC if its peer reconnects just as the FAIL arrives. A replica would count that replay.
            if self.height.saturating_add(LATE_BLOCKS) < *end {
                self.failure_guard.sent(now, key);
                self.outputs.push(RouterOutput::Answer(Resolution::new(key, HtlcAction::Fail(None))));
            }
            return;
        }
        let is_ours = self.has_cluster
            && is_virtual_scid(request.outgoing_requested_chan_id)
            && !planted(Mutant::ProxyShowsOurs);
        let was_there = self.htlcs.contains_key(&key);
        let is_first = !is_on_chain && self.tracker.is_first(key);
        // A queued forward that LND delivers again is handled like any other replay.
        self.firewall.withdraw(key);
        let stage = if is_ours {
            self.firewall.count_receiving(now, key, request.incoming_amount_msat);
            HtlcStage::Cluster { is_unseen: is_first && !was_there }
        } else {
            HtlcStage::Unverified
        };
        // LND delivers a held HTLC again when it goes on chain. A response to the off-chain delivery may still be in
        // flight.
        if is_on_chain {
            self.end(key, None);
            // Deliver it to all interceptors now: any may have the preimage, and an on-chain HTLC cannot be resumed.
            for client in self.connected_interceptors() {
                self.outputs.push(RouterOutput::Deliver(client, Arc::clone(&request)));
            }
        }
        self.htlcs.insert(key, HeldHtlc { request, is_on_chain, is_first, since: now, stage });
        if !is_ours {
            return self.pass_to_interceptors(now, key);
        }
        self.served().into_iter().for_each(|replica| self.show(replica, key));
        self.finish_decided(now, key);
    }

    /// Handles a client's response. `answer` is an error if the response was malformed. An invalid response ends the
    /// client's stream.
    pub(super) fn answered(&mut self, now: Duration, client: ClientId, answer: Result<Resolution, Status>) {
        if let Err(status) = self.take_answer(now, client, answer) {
            self.outputs.push(RouterOutput::End(client, status));
            self.disconnect(now, client);
        }
    }

    /// Applies the timeouts that have expired by `now`.
    pub(super) fn tick(&mut self, now: Duration) {
        self.close_fenced_streams();
        let is_cluster_away = self.served().is_none();
        let (mut overdue, mut timed_out) = (Vec::new(), Vec::new());
        for (key, htlc) in &self.htlcs {
            match &htlc.stage {
                HtlcStage::Unverified if now.saturating_sub(htlc.since) >= UNVERIFIED_TIMEOUT => {
                    timed_out.push(*key)
                }
                HtlcStage::Cluster { is_unseen } if is_cluster_away && !self.is_decided(*key) => {
                    let (is_fresh, limit) = match planted(Mutant::ProxyForgetsShown) {
                        true => (true, FAIL_BACK_AFTER / 100),
                        false => (*is_unseen && self.came_meanwhile(*key), FAIL_BACK_AFTER),
                    };
                    if is_fresh && now.saturating_sub(htlc.since) >= limit && !self.is_late(htlc) {
                        overdue.push((*key, None));
                    }
                }
                HtlcStage::Interceptors(InterceptorChainProgress {
                    at,
                    asked: Some((client, since)),
                    ..
                }) if !htlc.is_on_chain => {
                    if let Some(WaitPolicy::Optional(limit)) = self.interceptors.get(*at)
                        && now.saturating_sub(*since) >= *limit
                    {
                        overdue.push((*key, Some(*client)));
                    }
                }
                _ => {}
            }
        }
        for (key, client) in overdue {
            if let Some(client) = client {
                self.revoke(client, key);
                self.advance(now, key, HtlcChanges::default());
            } else {
                self.fail_back(now, key);
            }
        }
        for key in timed_out {
            self.start_chain(now, key);
        }
        self.limit_journal_wait(now);
        self.with_firewall(now, |firewall| firewall.tick(now));
    }

    /// Fails an HTLC back the way LND does while its interceptor slot is empty.
    fn fail_back(&mut self, now: Duration, key: HtlcId) {
        let Some(request) = self.htlcs.get(&key).map(|htlc| Arc::clone(&htlc.request)) else { return };
        self.refuse(now, key, Resolution::new(key, HtlcAction::Fail(None)));
        if self.htlcs.contains_key(&key) {
            return;
        }
        self.failed_back.insert(key, auto_fail_height(&request));
        if self.decisions.is_enabled && self.backend.replays == ReplayScope::AnyHtlc {
            // The response that `refuse` has added must wait for the journal.
            self.outputs.pop();
            self.fail_durably(now, key, request.incoming_expiry);
        }
    }

    pub(super) fn is_of_cluster(&self, client: ClientId) -> bool {
        matches!(self.clients.get(&client), Some(ClientRole::Replica { .. } | ClientRole::Exclusive))
    }

    /// Removes the SETTLE response that the last event caused from the outputs, if there is one.
    pub(super) fn take_settle(&mut self) -> Option<Resolution> {
        let is_settle = |output: &mut RouterOutput| {
            matches!(output, RouterOutput::Answer(Resolution { action: HtlcAction::Settle(_), .. }))
        };
        match self.outputs.extract_if(.., is_settle).next()? {
            RouterOutput::Answer(settle) => Some(settle),
            _ => None,
        }
    }

    /// Counts the connected clients in this role. All of the cluster's clients count as the same role.
    pub(super) fn clients_as(&self, role: ClientRole) -> usize {
        let is_same = |other: &&ClientRole| match (role, other) {
            (ClientRole::Interceptor(one), ClientRole::Interceptor(other)) => one == *other,
            (ClientRole::Interceptor(_), _) | (_, ClientRole::Interceptor(_)) => false,
            _ => true,
        };
        self.clients.values().filter(is_same).count()
    }

    /// Returns how many HTLCs are waiting for a client in this role, and when the oldest of them arrived.
    pub(super) fn waiting_for(&self, role: ClientRole) -> (usize, Option<Duration>) {
        let waits = |htlc: &&HeldHtlc| match (&htlc.stage, role) {
            (HtlcStage::Cluster { .. }, ClientRole::Replica { .. } | ClientRole::Exclusive) => true,
            (HtlcStage::Interceptors(chain), ClientRole::Interceptor(place)) => chain.at == place,
            _ => false,
        };
        let waiting = self.htlcs.values().filter(waits);
        waiting.fold((0, None), |(count, oldest), htlc| {
            let oldest = oldest.map_or(htlc.since, |oldest: Duration| oldest.min(htlc.since));
            (count.saturating_add(1), Some(oldest))
        })
    }

    /// Fails an HTLC back, unless that response is known to end LND's stream. LND then holds the HTLC until it
    /// auto-fails or goes on chain.
    fn refuse(&mut self, now: Duration, key: HtlcId, answer: Resolution) {
        if self.backend.refusal == ForwardRefusal::FailWhileActive
            && !matches!(answer.action, HtlcAction::Fail(Some(Failure::Message(_))))
        {
            if self.failure_guard.is_harmful(&key) {
                return;
            }
            self.failure_guard.sent(now, key);
        }
        self.end(key, Some(answer));
    }

    fn take_answer(
        &mut self,
        now: Duration,
        client: ClientId,
        answer: Result<Resolution, Status>,
    ) -> Result<(), Status> {
        let Some(role) = self.clients.get(&client).copied() else { return Ok(()) };
        let answer = answer?;
        let key = answer.id;
        if self.fenced.get(&client).is_some_and(|given| !given.contains(&key)) {
            return Ok(());
        }
        let was_revoked = self.revoked.remove(&(client, key));
        // A replica that is no longer active may have missed later decisions, so only its SETTLE responses count.
        let has_turn = !was_revoked && !self.is_replaced(client);
        let is_for = |htlc: &&HeldHtlc| match (&htlc.stage, role) {
            (HtlcStage::Cluster { .. }, ClientRole::Replica { .. } | ClientRole::Exclusive) => true,
            (_, ClientRole::Interceptor(_)) if htlc.is_on_chain => true,
            (HtlcStage::Interceptors(chain), ClientRole::Interceptor(_)) => {
                was_revoked || chain.asked.is_some_and(|(asked, _)| asked == client)
            }
            // An optional interceptor that timed out can still settle the HTLC.
            (HtlcStage::Queued(_), ClientRole::Interceptor(_)) => was_revoked,
            _ => false,
        };
        let Some(htlc) = self.htlcs.get(&key).filter(is_for) else {
            return if has_turn { Err(validation::unknown(key)) } else { Ok(()) };
        };
        let is_possible = validation::check(&answer.action, &htlc.request, htlc.is_on_chain);
        // Do not disconnect an interceptor for resuming one of the cluster's on-chain HTLCs. It may simply resume every
        // HTLC that it does not know.
        let is_bystander =
            matches!((&htlc.stage, role), (HtlcStage::Cluster { .. }, ClientRole::Interceptor(_)));
        if (!has_turn || is_bystander)
            && (!matches!(answer.action, HtlcAction::Settle(_)) || is_possible.is_err())
        {
            return Ok(());
        }
        is_possible?;
        match (&htlc.stage, &answer.action) {
            (_, HtlcAction::Settle(_)) => self.end(key, Some(answer)),
            _ if self.is_decided(key) => {}
            // A replica modifies a resumed HTLC only to make it a guarded resume. Ignore that change: the proxy's
            // stream has been open for longer, so the proxy knows better whether the HTLC may be a replay.
            (HtlcStage::Cluster { .. }, HtlcAction::Resume(_)) => self.pass_to_interceptors(now, key),
            // Drop the response: LND is about to auto-fail the HTLC, and a late response would end LND's stream.
            _ if self.is_late(htlc) => {}
            (HtlcStage::Interceptors(chain), HtlcAction::Fail(_))
                if chain.may_be_replay && planted(Mutant::ProxyAsksNoMore) =>
            {
                self.resume_replay(key);
            }
            // Do not fail a possible replay: a later interceptor may have the preimage.
            (HtlcStage::Interceptors(chain), HtlcAction::Fail(_))
                if chain.may_be_replay && !planted(Mutant::ProxyFailsAgain) =>
            {
                self.advance(now, key, HtlcChanges::default())
            }
            (_, HtlcAction::Resume(changes)) => self.advance(now, key, changes.clone()),
            (_, HtlcAction::Fail(_)) => self.refuse(now, key, answer),
        }
        // Resolving the HTLC added it to `revoked` to allow for a late response, but this client has already answered.
        self.revoked.remove(&(client, key));
        Ok(())
    }

    /// Returns whether LND may auto-fail the HTLC before a response reaches it.
    fn is_late(&self, htlc: &HeldHtlc) -> bool {
        let is_late = self.height.saturating_add(LATE_BLOCKS) >= auto_fail_height(&htlc.request);
        !htlc.is_on_chain && is_late && !planted(Mutant::ProxyPassesLate)
    }

    /// Stops tracking an HTLC, and sends `answer` to LND if there is one. Clients that have the HTLC may still respond
    /// without an error.
    fn end(&mut self, key: HtlcId, answer: Option<Resolution>) {
        let Some(htlc) = self.htlcs.remove(&key) else { return };
        match &htlc.stage {
            HtlcStage::Cluster { .. } => {
                self.served().into_iter().for_each(|replica| self.revoke(replica, key))
            }
            HtlcStage::Interceptors(InterceptorChainProgress { asked: Some((client, _)), .. }) => {
                self.revoke(*client, key)
            }
            HtlcStage::Queued(_) => self.firewall.withdraw(key),
            HtlcStage::Interceptors(_) | HtlcStage::Unverified => {}
        }
        if htlc.is_on_chain {
            for client in self.connected_interceptors() {
                self.revoke(client, key);
            }
        }
        self.outputs.extend(answer.map(RouterOutput::Answer));
    }

    fn revoke(&mut self, client: ClientId, key: HtlcId) {
        if self.revoked.len() >= REVOKED_MAX {
            self.revoked.pop_first();
        }
        self.revoked.insert((client, key));
    }
}

/// Returns the height at which LND auto-fails an HTLC.
fn auto_fail_height(request: &HtlcRequest) -> u32 {
    u32::try_from(request.auto_fail_height).unwrap_or(0)
}
