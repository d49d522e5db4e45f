//! Prevents a lagging replica from accepting a revoked macaroon, and ends the open calls of a macaroon that is revoked.
//!
//! [`super::Admission`] checks a macaroon against the applied state, which may be old. If its root key can be revoked, this layer
//! waits for a read barrier and checks again. One barrier serves all calls for [`REVOCATION_LEASE`], and is repeated in
//! the background while calls are recent.
//!
//! A replica that reaches no quorum cannot know of later revocations. It serves only the RPCs that need no quorum, and
//! checks their macaroons against the state that it has applied.
//!
//! The end of a rotation revokes every credential of the previous key, including the admin token, in the same way. A replica
//! may have missed the whole rotation, so a write needs a barrier with any credential. That barrier serves for
//! [`ROTATION_LEASE`]. The other calls of a credential that cannot be revoked never wait, and are checked when they respond.

mod late_requests;
mod lease;
mod old_uses;
mod open_calls;

use super::admission::{AdmissionKeys, refuse};
use super::revoked::is_revoked_in_log;
use crate::audit::{CallRecord, RefusalLog};
use crate::grpc_timeout::{shorten_timeout, timeout_of};
use crate::rpc::{self, Rpc};
use anyhow::{bail, ensure};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use late_requests::AdmittedCall;
use lease::{Barriers, Lease};
use mux_raft::consensus::{Consensus, ProposeError};
use mux_raft::types::ApplicationId;
use muxd_replica::macaroon::{ErrorStyle, Refusal};
use old_uses::OldUses;
use open_calls::KeyWatches;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// How long a successful read barrier is reused, measured from its start. `DeleteMacaroonID` waits this long after its
/// commit before it responds.
pub const REVOCATION_LEASE: Duration = Duration::from_millis(250);

/// The lease for a credential that only a rotation can end. `SetCredentialKey` waits this long if it ends the overlap
/// although a member lacks the new key.
pub const ROTATION_LEASE: Duration = Duration::from_secs(5);

/// How long a call that needs no quorum waits for a read barrier.
const OPTIONAL_WAIT: Duration = Duration::from_millis(500);

/// For this long after its start, a replica without a leader assumes that the leader has not reconnected yet.
const STARTUP: Duration = Duration::from_secs(3);

const ISSUING_WITH_OLD_KEY: &str = "it is from the previous credential key, and so cannot obtain a new \
                                    credential: use a macaroon of the new key";

/// A request extension: the keys of the credential that admitted the call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RevocableKey {
    /// The root key, which the admin token does not have.
    pub(super) id: Option<u64>,
    /// The application whose current key it must be.
    pub(super) application: Option<ApplicationId>,
    /// The number of the credential key.
    pub(super) credential_key: u32,
    /// Whether the root key can be revoked, or this replica has a newer credential key.
    pub(super) is_revocable: bool,
    pub(super) style: ErrorStyle,
}

/// Returns the number of the credential key that issued the caller's credential, or `None` without authentication.
#[must_use]
pub fn credential_key_of(extensions: &http::Extensions) -> Option<u32> {
    let key = extensions.get::<RevocableKey>().map(|key| key.credential_key);
    // Without a keyring, only key 0 is valid.
    key.or_else(|| extensions.get::<AdmissionKeys>().map(|_| 0))
}

/// The state of [`check_revocation`].
pub struct Revocations {
    consensus: Arc<dyn Consensus>,
    started: Instant,
    revocation_lease: Lease,
    rotation_lease: Lease,
    watches: KeyWatches,
    old_uses: OldUses,
    refusals: RefusalLog,
}

impl Revocations {
    pub fn new(consensus: Arc<dyn Consensus>) -> Self {
        let barriers = Barriers::new(Arc::clone(&consensus));
        Self {
            consensus,
            started: Instant::now(),
            revocation_lease: Lease::new(REVOCATION_LEASE, Arc::clone(&barriers)),
            rotation_lease: Lease::new(ROTATION_LEASE, barriers),
            watches: KeyWatches::default(),
            old_uses: OldUses::default(),
            refusals: RefusalLog::default(),
        }
    }

    /// Checks the key before a write, for the handler of an RPC that the table declares as `without_quorum`.
    /// [`check_revocation`] replaces the error for an invalid key with its refusal.
    pub async fn admit_write(&self, key: RevocableKey, limit: Duration) -> anyhow::Result<()> {
        self.catch_up_for_write(key, limit).await?;
        ensure!(!self.is_revoked(key), "the credential is no longer valid");
        Ok(())
    }

    /// Waits at most `limit` until the applied state is current enough for the call.
    async fn catch_up(&self, key: RevocableKey, rpc: Option<&Rpc>, limit: Duration) -> Result<(), Status> {
        if rpc.is_some_and(|rpc| rpc.is_link_repair)
            && self.consensus.state().suspension().get().is_comparing()
        {
            // The call reaches the Raft log only once a proxy has confirmed this state. Its caller could also resume the cluster.
            let barrier = self.consensus.unconfirmed_read_barrier().await;
            barrier.map(drop).map_err(|why| Status::unavailable(why.to_string()))
        } else if self.is_revocable(key) {
            let needs_quorum = rpc.is_none_or(|rpc| rpc.needs_quorum);
            self.catch_up_for_revocation(needs_quorum, limit).await.map_err(|why| cannot_check(&why))
        } else if rpc.is_some_and(Rpc::is_write) {
            self.catch_up_for_write(key, limit).await.map_err(|why| Status::unavailable(format!("{why:#}")))
        } else {
            Ok(())
        }
    }

    /// Without a quorum, this fails with the text that the write itself would fail with.
    async fn catch_up_for_write(&self, key: RevocableKey, limit: Duration) -> anyhow::Result<()> {
        let lease = if self.is_revocable(key) { &self.revocation_lease } else { &self.rotation_lease };
        // A lease can outlast the quorum. The outcome of a write would then be unknown, whereas a barrier fails cleanly.
        let has_quorum = self.consensus.status().borrow().quorum;
        // A suspended replica passes no read barrier and no proposal, but its operator can still change the members.
        if (has_quorum && lease.try_use()) || self.consensus.suspension().is_some() {
            return Ok(());
        }
        lease.obtain(limit).await.map_err(|error| match error.downcast::<ProposeError>() {
            Ok(ProposeError::Unavailable(why)) => anyhow::Error::msg(why),
            Ok(other) => other.into(),
            Err(late) => late,
        })
    }

    async fn catch_up_for_revocation(&self, needs_quorum: bool, limit: Duration) -> anyhow::Result<()> {
        let lease = &self.revocation_lease;
        let confirmed = lease.start();
        if lease.try_use() {
            return Ok(());
        }
        if needs_quorum {
            return lease.obtain(limit).await;
        }
        let is_starting = || confirmed.is_none() && self.started.elapsed() < STARTUP;
        let wait = if is_starting() { STARTUP } else { OPTIONAL_WAIT };
        let has_leader = self.consensus.status().borrow().quorum;
        if (has_leader || is_starting()) && lease.obtain(wait.min(limit)).await.is_ok() {
            return Ok(());
        }
        let applied = self.consensus.state().read(|state| state.applied().index);
        // Refuse the call if the wait was cut short. Otherwise a client could skip the revocation check by setting a
        // short deadline.
        let was_cut_short = is_starting() || (has_leader && limit < OPTIONAL_WAIT);
        if was_cut_short || applied < self.consensus.last_read_index() {
            bail!("this replica is still catching up");
        }
        Ok(())
    }

    /// Returns the root keys of the previous credential key that were used since the rotation began, each with the time
    /// since its last use, and the latest first. `None` is the admin token. An open stream counts as a use right now.
    pub fn old_credentials(&self) -> Vec<(Option<u64>, Duration)> {
        let number = self.consensus.state().credential_key().number;
        let Some(previous) = number.checked_sub(1) else { return Vec::new() };
        self.watches.open_root_keys(previous).into_iter().for_each(|id| self.old_uses.note(previous, id));
        self.old_uses.of(previous)
    }

    /// Returns whether a newer credential key is in force.
    fn is_old(&self, key: RevocableKey) -> bool {
        self.consensus.state().credential_key().number > key.credential_key
    }

    fn is_revocable(&self, key: RevocableKey) -> bool {
        key.is_revocable || self.is_old(key)
    }

    fn is_revoked(&self, key: RevocableKey) -> bool {
        has_ended(&*self.consensus, key) || self.is_unknown(key)
    }

    /// Returns whether this is an application's key that the applied state has neither registered nor revoked.
    fn is_unknown(&self, key: RevocableKey) -> bool {
        key.application.zip(key.id).is_some_and(|(owner, id)| {
            !self.consensus.state().read(|state| state.applications.is_application_key(owner, id))
                && !is_revoked_in_log(&*self.consensus, id)
        })
    }

    fn refuse(&self, key: RevocableKey, call: &CallRecord) -> Status {
        let refusal = match key.id.filter(|_| !is_retired(&*self.consensus, key)) {
            None => Refusal::retired(key.style),
            Some(_) if self.is_unknown(key) => Refusal::LOST_APPLICATION,
            Some(id) => Refusal::Revoked(id),
        };
        refuse(&self.refusals, call, &refusal, key.style)
    }

    fn refuse_to_issue(&self, key: RevocableKey, call: &CallRecord) -> Response {
        refuse(&self.refusals, call, &Refusal::Caveat(ISSUING_WITH_OLD_KEY.into()), key.style).into_http()
    }
}

fn is_retired(consensus: &dyn Consensus, key: RevocableKey) -> bool {
    consensus.state().credential_key().has_retired(key.credential_key)
}

/// Returns whether the Raft log has revoked the root key or retired the credential key.
fn has_ended(consensus: &dyn Consensus, key: RevocableKey) -> bool {
    is_retired(consensus, key) || key.id.is_some_and(|id| is_revoked_in_log(consensus, id))
}

fn cannot_check(why: &anyhow::Error) -> Status {
    Status::unavailable(format!("cannot check whether the macaroon is revoked: {why:#}; use another replica"))
}

/// Refuses a call whose root key is revoked, after waiting for the applied state to catch up. Runs after
/// [`super::Admission`].
pub async fn check_revocation(
    State(this): State<Arc<Revocations>>,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(key) = request.extensions().get::<RevocableKey>().copied() else {
        return next.run(request).await;
    };
    let arrived = Instant::now();
    let rpc = rpc::find(request.uri().path());
    let (is_revocable, is_write) = (this.is_revocable(key), rpc.is_some_and(Rpc::is_write));
    if is_revocable || is_write {
        let limit = timeout_of(request.headers()).map_or(Duration::MAX, |budget| budget / 4 * 3);
        // An unknown key may be newer than the latest barrier, so only a new barrier can justify its refusal.
        let caught_up = if this.is_unknown(key) {
            this.revocation_lease.obtain(limit).await.map_err(|why| cannot_check(&why))
        } else {
            this.catch_up(key, rpc, limit).await
        };
        if let Err(status) = caught_up {
            return status.into_http();
        }
        shorten_timeout(request.headers_mut(), arrived.elapsed());
    }
    let (call, is_issuing) = (CallRecord::of(&request), rpc.is_some_and(|rpc| rpc.is_issuing));
    if this.is_revoked(key) {
        return this.refuse(key, &call).into_http();
    }
    if this.is_old(key) {
        if is_issuing {
            return this.refuse_to_issue(key, &call);
        }
        this.old_uses.note(key.credential_key, key.id);
    }
    if rpc.is_some_and(|rpc| rpc.is_long_lived) {
        return open_calls::until_revoked(this, key, call, next.run(request)).await;
    }
    let call = Arc::new(call);
    let (revocations, record) = (Arc::clone(&this), Arc::clone(&call));
    let admitted = AdmittedCall { revocations, key, record, rpc, admitted: Instant::now() };
    let response = next.run(request.map(|body| admitted.guard(body))).await;
    // If a rotation began during the call, the response can have a credential of the new key.
    if is_issuing && this.is_old(key) {
        return this.refuse_to_issue(key, &call);
    }
    // If the call needed no barrier, the replica may have caught up during it, and the handler may have read current data.
    let needed_barrier = if is_revocable { rpc.is_none_or(|rpc| rpc.needs_quorum) } else { is_write };
    if !needed_barrier && this.is_revoked(key) { this.refuse(key, &call).into_http() } else { response }
}

#[cfg(test)]
mod rotation_tests;
#[cfg(test)]
mod tests;
