//! Who gets which HTLC, and whose answer counts. Pure: it is told what happens and says what is to be sent.
//!
//! HTLCs in the range of virtual scids go to the cluster's replicas first. All others, and those that a replica resumes, go from one
//! interceptor to the next, in the order of the configuration: the first that settles or fails one ends it.
//!
//! `doubts`: which forwards may be replays. `refusals`: what would end LND's stream. `cluster`: which replica is served.

mod cluster;
mod doubts;
mod refusals;
#[cfg(test)]
mod tests;
mod verdict;

use doubts::Asking;
use mux_raft::mutant::{Mutant, planted};
use muxd_front_node::{Numbers, guarded_resume};
use muxd_lightning::htlc::{Changes, Failure, HtlcAction, HtlcId, HtlcRequest, Resolution};
use muxd_lightning::keys::is_virtual_scid;
use muxd_lightning::screen::is_on_chain;
use refusals::Refusals;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// As LND made it.
pub(super) type Offer = Arc<HtlcRequest>;

/// So many blocks before LND fails an HTLC by itself only a preimage is passed on: an answer that came too late would end the
/// stream for everybody.
const LATE_BLOCKS: u32 = 2;

/// What nobody of a cluster that is away has ever seen is given back after this time.
const GIVEN_BACK_AFTER: Duration = Duration::from_secs(120);

/// A forward is treated as a replay if LND has not listed its channels after this long. Payers wait for a minute.
const DOUBTED_MAX: Duration = Duration::from_secs(30);

/// So many HTLCs that left a client without its doing are remembered: its answer may be on its way.
const REVOKED_MAX: usize = 65_536;

/// A client's stream. Later ones have greater numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct ClientId(pub(super) u64);

/// Whose stream it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// A replica of the cluster. `claim`: where the log gave it the link; 0: the link is not its own.
    Replica { claim: u64 },
    /// Whoever takes the cluster's part of the seat as LND gives it: alone.
    Alone,
    /// The interceptor at this place of the configuration.
    Interceptor(usize),
}

/// An interceptor, as it is configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Patience {
    /// HTLCs wait for it, also while it is away.
    Required,
    /// HTLCs go on without it after this time, and at once while it is away.
    Optional(Duration),
}

/// What is to be sent.
#[derive(Clone, Debug)]
pub(super) enum Output {
    /// To LND.
    Answer(Resolution),
    /// To a client.
    Offer(ClientId, Offer),
    /// To a replica: whether it is served from now on.
    Served(ClientId, bool),
    /// A client's stream ends, with these words.
    End(ClientId, Status),
}

/// An HTLC that LND has offered and that is not answered.
#[derive(Debug)]
struct Htlc {
    offer: Offer,
    is_on_chain: bool,
    /// See [`Numbers::is_first`].
    is_first: bool,
    since: Duration,
    way: Way,
}

#[derive(Debug)]
enum Way {
    /// For the virtual node. `is_unseen`: no replica has ever seen it, if it came into being on this stream.
    Cluster { is_unseen: bool },
    /// For others, before it is known whether it is there.
    Doubt,
    /// For others.
    Walks(Walk),
}

/// The way past the interceptors.
#[derive(Debug)]
struct Walk {
    /// Whose turn it is.
    at: usize,
    /// Since when that client has it.
    asked: Option<(ClientId, Duration)>,
    /// LND may have let it through before.
    is_again: bool,
    changes: Changes,
}

/// The proxy's memory of one LND node's interceptor stream. All times are since any moment.
#[derive(Debug)]
pub(super) struct Seat {
    interceptors: Vec<Patience>,
    /// Virtual scids are the cluster's. Without one they are anybody's.
    has_cluster: bool,
    clients: BTreeMap<ClientId, Role>,
    htlcs: BTreeMap<HtlcId, Htlc>,
    numbers: Numbers,
    asking: Asking,
    refusals: Refusals,
    /// HTLCs that left a client without its doing.
    revoked: BTreeSet<(ClientId, HtlcId)>,
    height: u32,
    outputs: Vec<Output>,
}

impl Seat {
    pub(super) fn new(interceptors: Vec<Patience>, has_cluster: bool) -> Self {
        Self {
            interceptors,
            has_cluster,
            clients: BTreeMap::new(),
            htlcs: BTreeMap::new(),
            numbers: Numbers::default(),
            asking: Asking::default(),
            refusals: Refusals::default(),
            revoked: BTreeSet::new(),
            height: 0,
            outputs: Vec::new(),
        }
    }

    pub(super) const fn has_cluster(&self) -> bool {
        self.has_cluster
    }

    /// What has become due.
    pub(super) fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    /// LND's stream has ended: it offers everything again on the next. So do the clients' streams, or what they have decided
    /// meanwhile would be taken for an answer to that.
    pub(super) fn stream_ended(&mut self, now: Duration, why: &Status) {
        self.refusals.blame(now);
        if !planted(Mutant::ProxyKeepsStreams) {
            for client in std::mem::take(&mut self.clients).into_keys() {
                self.outputs.push(Output::End(client, why.clone()));
            }
        }
        self.htlcs.clear();
        self.revoked.clear();
        (self.numbers, self.asking) = (Numbers::default(), Asking::default());
    }

    /// LND is at this block.
    pub(super) fn block(&mut self, height: u32) {
        self.height = height;
        let is_over = |htlc: &Htlc| {
            let end =
                if htlc.is_on_chain { htlc.offer.incoming_expiry } else { auto_fail_height(&htlc.offer) };
            end <= height
        };
        let over: Vec<HtlcId> =
            self.htlcs.iter().filter(|(_, htlc)| is_over(htlc)).map(|(key, _)| *key).collect();
        for key in over {
            self.end(key, None);
        }
        self.let_go_in_time();
    }

    /// A client's stream begins.
    ///
    /// # Errors
    /// What LND says to a second client.
    pub(super) fn connect(&mut self, now: Duration, client: ClientId, role: Role) -> Result<(), Status> {
        let is_taken = match role {
            Role::Interceptor(_) => self.clients.values().any(|other| *other == role),
            Role::Alone => self.is_claimed(),
            Role::Replica { .. } => false,
        };
        if is_taken {
            return Err(Status::unknown("interceptor already exists"));
        }
        let served = self.served();
        self.clients.insert(client, role);
        match role {
            Role::Replica { .. } | Role::Alone => self.serve_from(served),
            Role::Interceptor(place) => self.serve_interceptor(now, client, place),
        }
        Ok(())
    }

    /// A client's stream has ended.
    pub(super) fn disconnect(&mut self, now: Duration, client: ClientId) {
        let served = self.served();
        let Some(role) = self.clients.remove(&client) else { return };
        self.revoked.retain(|(owner, _)| *owner != client);
        match role {
            Role::Replica { .. } | Role::Alone => self.serve_from(served),
            Role::Interceptor(_) => {
                for key in self.asked_of(client) {
                    self.ask_next(now, key);
                }
            }
        }
    }

    /// LND offers an HTLC, for the first time or again.
    pub(super) fn offered(&mut self, now: Duration, offer: Offer) {
        let Some(key) = offer.id else { return };
        let is_on_chain = is_on_chain(offer.auto_fail_height, offer.incoming_expiry);
        let is_ours = self.has_cluster
            && is_virtual_scid(offer.outgoing_requested_chan_id)
            && !planted(Mutant::ProxyShowsOurs);
        let was_there = self.htlcs.contains_key(&key);
        let is_first = !is_on_chain && self.numbers.is_first(key);
        let way = if is_ours { Way::Cluster { is_unseen: is_first && !was_there } } else { Way::Doubt };
        // From the chain LND offers again what is held: an answer to the first offer may be on its way.
        if is_on_chain {
            self.end(key, None);
            // Any client may have the preimage, and a replica cannot resume an on-chain HTLC to pass it on.
            for client in self.connected_interceptors() {
                self.outputs.push(Output::Offer(client, Arc::clone(&offer)));
            }
        }
        self.htlcs.insert(key, Htlc { offer, is_on_chain, is_first, since: now, way });
        if !is_ours {
            self.pass_to_interceptors(now, key);
        } else if let Some(replica) = self.served() {
            self.show(replica, key);
        }
    }

    /// A client's word. An error stands for an answer that the adapter rejected, and ends the client's stream.
    pub(super) fn answered(&mut self, now: Duration, client: ClientId, answer: Result<Resolution, Status>) {
        if let Err(status) = self.take_answer(now, client, answer) {
            self.outputs.push(Output::End(client, status));
            self.disconnect(now, client);
        }
    }

    /// Time passes.
    pub(super) fn tick(&mut self, now: Duration) {
        let is_cluster_away = self.served().is_none();
        let (mut overdue, mut doubted) = (Vec::new(), Vec::new());
        for (key, htlc) in &self.htlcs {
            match &htlc.way {
                Way::Doubt if now.saturating_sub(htlc.since) >= DOUBTED_MAX => doubted.push(*key),
                Way::Cluster { is_unseen } if is_cluster_away => {
                    let (is_fresh, limit) = match planted(Mutant::ProxyForgetsShown) {
                        true => (true, GIVEN_BACK_AFTER / 100),
                        false => (*is_unseen && self.came_meanwhile(*key), GIVEN_BACK_AFTER),
                    };
                    if is_fresh && now.saturating_sub(htlc.since) >= limit && !self.is_late(htlc) {
                        overdue.push((*key, None));
                    }
                }
                Way::Walks(Walk { at, asked: Some((client, since)), .. }) if !htlc.is_on_chain => {
                    if let Some(Patience::Optional(limit)) = self.interceptors.get(*at)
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
                self.go_on(now, key, Changes::default());
            } else {
                // As LND itself does while nobody is in its seat.
                let answer = Resolution::new(key, HtlcAction::Fail(None));
                self.refuse(now, key, answer);
            }
        }
        for key in doubted {
            self.begin_walk(now, key);
        }
    }

    /// Who is there in this role. All replicas count as one.
    pub(super) fn clients_as(&self, role: Role) -> usize {
        let is_same = |other: &&Role| match (role, other) {
            (Role::Interceptor(one), Role::Interceptor(other)) => one == *other,
            (Role::Interceptor(_), _) | (_, Role::Interceptor(_)) => false,
            _ => true,
        };
        self.clients.values().filter(is_same).count()
    }

    /// Open HTLCs that wait for this role, and since when the oldest does.
    pub(super) fn waiting_for(&self, role: Role) -> (usize, Option<Duration>) {
        let waits = |htlc: &&Htlc| match (&htlc.way, role) {
            (Way::Cluster { .. }, Role::Replica { .. } | Role::Alone) => true,
            (Way::Walks(walk), Role::Interceptor(place)) => walk.at == place,
            _ => false,
        };
        let waiting = self.htlcs.values().filter(waits);
        waiting.fold((0, None), |(count, oldest), htlc| {
            let oldest = oldest.map_or(htlc.since, |oldest: Duration| oldest.min(htlc.since));
            (count.saturating_add(1), Some(oldest))
        })
    }

    fn serve_interceptor(&mut self, now: Duration, client: ClientId, place: usize) {
        let mut turns = Vec::new();
        for (key, htlc) in &self.htlcs {
            match &htlc.way {
                // Each may have the preimage.
                _ if htlc.is_on_chain => {
                    self.outputs.push(Output::Offer(client, Arc::clone(&htlc.offer)));
                }
                Way::Walks(Walk { at, asked: None, .. }) if *at == place => turns.push(*key),
                _ => {}
            }
        }
        for key in turns {
            self.ask_next(now, key);
        }
    }

    /// What this interceptor has not answered yet.
    fn asked_of(&self, client: ClientId) -> Vec<HtlcId> {
        let has = |htlc: &Htlc| match &htlc.way {
            Way::Walks(Walk { asked: Some((asked, _)), .. }) => *asked == client,
            _ => false,
        };
        self.htlcs.iter().filter(|(_, htlc)| has(htlc)).map(|(key, _)| *key).collect()
    }

    fn connected_interceptors(&self) -> Vec<ClientId> {
        let interceptors = self.clients.iter().filter(|(_, role)| matches!(role, Role::Interceptor(_)));
        interceptors.map(|(client, _)| *client).collect()
    }

    /// Routes an HTLC that is not the cluster's. A possible replay waits for LND's list first.
    fn pass_to_interceptors(&mut self, now: Duration, key: HtlcId) {
        let Some(htlc) = self.htlcs.get_mut(&key) else { return };
        (htlc.way, htlc.since) = (Way::Doubt, now);
        if htlc.is_on_chain || self.is_new(key) {
            self.begin_walk(now, key);
        }
    }

    fn begin_walk(&mut self, now: Duration, key: HtlcId) {
        let is_again = !self.is_new(key);
        let Some(htlc) = self.htlcs.get_mut(&key) else { return };
        htlc.way = Way::Walks(Walk { at: 0, asked: None, is_again, changes: Changes::default() });
        self.ask_next(now, key);
    }

    /// Offers an HTLC to the interceptor whose turn it is, or lets it go when all have had theirs.
    fn ask_next(&mut self, now: Duration, key: HtlcId) {
        let is_late = self.htlcs.get(&key).is_some_and(|htlc| self.is_late(htlc));
        let Some(htlc) = self.htlcs.get_mut(&key) else { return };
        let Way::Walks(walk) = &mut htlc.way else { return };
        if htlc.is_on_chain {
            return;
        }
        walk.asked = None;
        while let Some(patience) = self.interceptors.get(walk.at) {
            let role = Role::Interceptor(walk.at);
            let client = self.clients.iter().find(|(_, other)| **other == role).map(|(client, _)| *client);
            match (client, patience) {
                (Some(client), _) => {
                    walk.asked = Some((client, now));
                    self.outputs.push(Output::Offer(client, walk.changes.applied_to(&htlc.offer)));
                    return;
                }
                (None, Patience::Required) => return,
                (None, Patience::Optional(_)) => walk.at = walk.at.saturating_add(1),
            }
        }
        let changes = std::mem::take(&mut walk.changes);
        if walk.is_again {
            self.resume_replay(key);
        } else if !is_late {
            self.end(key, Some(Resolution::new(key, HtlcAction::Resume(changes))));
        }
    }

    /// The interceptor whose turn it was has nothing against it.
    fn go_on(&mut self, now: Duration, key: HtlcId, changes: Changes) {
        if let Some(Htlc { way: Way::Walks(walk), .. }) = self.htlcs.get_mut(&key) {
            walk.changes.merge(changes);
            walk.at = walk.at.saturating_add(1);
            self.ask_next(now, key);
        }
    }

    /// Hands a possible replay back to LND. The interceptors' changes are discarded, because they could undo the guard.
    fn resume_replay(&mut self, key: HtlcId) {
        let Some(htlc) = self.htlcs.get(&key) else { return };
        let action = if planted(Mutant::ProxyResumesReplay) {
            HtlcAction::Resume(Changes::default())
        } else {
            guarded_resume(&htlc.offer)
        };
        self.end(key, Some(Resolution::new(key, action)));
    }

    /// Tells LND to fail it, unless LND would end the stream for that: then it keeps it, and fails it by itself or goes on chain.
    fn refuse(&mut self, now: Duration, key: HtlcId, answer: Resolution) {
        if !matches!(answer.action, HtlcAction::Fail(Some(Failure::Message(_)))) {
            if self.refusals.is_harmful(&key) {
                return;
            }
            self.refusals.sent(now, key);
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
        let was_revoked = self.revoked.remove(&(client, key));
        // A replica that another has replaced does not know what was decided since.
        let has_turn = !was_revoked && !self.is_replaced(client);
        let is_for = |htlc: &&Htlc| match (&htlc.way, role) {
            (Way::Cluster { .. }, Role::Replica { .. } | Role::Alone) => true,
            (_, Role::Interceptor(_)) if htlc.is_on_chain => true,
            (Way::Walks(walk), Role::Interceptor(_)) => {
                was_revoked || walk.asked.is_some_and(|(asked, _)| asked == client)
            }
            _ => false,
        };
        let Some(htlc) = self.htlcs.get(&key).filter(is_for) else {
            return if has_turn { Err(verdict::unknown(key)) } else { Ok(()) };
        };
        let is_possible = verdict::check(&answer.action, &htlc.offer, htlc.is_on_chain);
        // An interceptor that resumes everything must not lose its stream over the cluster's on-chain HTLCs.
        let is_bystander = matches!((&htlc.way, role), (Way::Cluster { .. }, Role::Interceptor(_)));
        if (!has_turn || is_bystander)
            && (!matches!(answer.action, HtlcAction::Settle(_)) || is_possible.is_err())
        {
            return Ok(());
        }
        is_possible?;
        match (&htlc.way, &answer.action) {
            (_, HtlcAction::Settle(_)) => self.end(key, Some(answer)),
            // A replica's only change is its replay guard. The proxy has the older stream, so it decides that itself.
            (Way::Cluster { .. }, HtlcAction::Resume(_)) => self.pass_to_interceptors(now, key),
            // LND fails it in a moment, by itself.
            _ if self.is_late(htlc) => {}
            (Way::Walks(walk), HtlcAction::Fail(_)) if walk.is_again && planted(Mutant::ProxyAsksNoMore) => {
                self.resume_replay(key);
            }
            // Another may have the preimage.
            (Way::Walks(walk), HtlcAction::Fail(_)) if walk.is_again && !planted(Mutant::ProxyFailsAgain) => {
                self.go_on(now, key, Changes::default())
            }
            (_, HtlcAction::Resume(changes)) => self.go_on(now, key, changes.clone()),
            (_, HtlcAction::Fail(_)) => self.refuse(now, key, answer),
        }
        // It has answered.
        self.revoked.remove(&(client, key));
        Ok(())
    }

    /// Whether LND may have failed it by the time that it hears an answer.
    fn is_late(&self, htlc: &Htlc) -> bool {
        let is_late = self.height.saturating_add(LATE_BLOCKS) >= auto_fail_height(&htlc.offer);
        !htlc.is_on_chain && is_late && !planted(Mutant::ProxyPassesLate)
    }

    /// An HTLC is over here. Who has it may still answer.
    fn end(&mut self, key: HtlcId, answer: Option<Resolution>) {
        let Some(htlc) = self.htlcs.remove(&key) else { return };
        match &htlc.way {
            Way::Cluster { .. } => self.served().into_iter().for_each(|replica| self.revoke(replica, key)),
            Way::Walks(Walk { asked: Some((client, _)), .. }) => self.revoke(*client, key),
            Way::Walks(_) | Way::Doubt => {}
        }
        if htlc.is_on_chain {
            for client in self.connected_interceptors() {
                self.revoke(client, key);
            }
        }
        self.outputs.extend(answer.map(Output::Answer));
    }

    fn revoke(&mut self, client: ClientId, key: HtlcId) {
        if self.revoked.len() >= REVOKED_MAX {
            self.revoked.pop_first();
        }
        self.revoked.insert((client, key));
    }
}

/// The block at which LND fails an HTLC by itself.
fn auto_fail_height(offer: &HtlcRequest) -> u32 {
    u32::try_from(offer.auto_fail_height).unwrap_or(0)
}
