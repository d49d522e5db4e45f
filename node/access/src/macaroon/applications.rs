//! Checks an application's calls against its privileges and its limit of calls per second.

use super::admission::refuse;
use crate::audit::{ApplicationName, CallRecord, RefusalLog};
use crate::rpc::{self, ApplicationAccess};
use http::Request;
use mux_raft::consensus::Consensus;
use mux_raft::machine::applications::Privilege;
use mux_raft::types::ApplicationId;
use muxd_common::rate::{Rate, RateLimiter};
use muxd_replica::macaroon::{ErrorStyle, Refusal};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;
use tonic::Status;

/// A request extension for a call with an application's macaroon.
#[derive(Clone, Copy, Debug)]
pub struct ApplicationCaller {
    pub id: ApplicationId,
    pub root_key: u64,
    pub(super) may_pay: bool,
    pub(super) style: ErrorStyle,
}

/// Decides on the calls of applications. It runs after [`super::check_revocation`], which makes the state current.
pub struct ApplicationGate {
    consensus: Arc<dyn Consensus>,
    started: Instant,
    /// Each application's limiter, with the limit that it was created for.
    limiters: Mutex<BTreeMap<ApplicationId, (u32, RateLimiter)>>,
    refusals: RefusalLog,
}

impl ApplicationGate {
    pub fn new(consensus: Arc<dyn Consensus>) -> Self {
        Self {
            consensus,
            started: Instant::now(),
            limiters: Mutex::default(),
            refusals: RefusalLog::default(),
        }
    }

    /// Checks and counts a call, and adds the application's name to it for the audit log.
    pub fn admit<T>(&self, caller: ApplicationCaller, request: &mut Request<T>) -> Result<(), Status> {
        let refused = |request: &Request<T>, refusal: Refusal| {
            refuse(&self.refusals, &CallRecord::of(request), &refusal, caller.style)
        };
        let Some(application) =
            self.consensus.state().read(|state| state.applications.application(caller.id).cloned())
        else {
            return Err(refused(request, Refusal::Revoked(caller.root_key)));
        };
        let (name, settings) = (application.name, application.settings);
        request.extensions_mut().insert(ApplicationName(name.clone()));
        let rpc = rpc::find(request.uri().path());
        let access = match (rpc, caller.style) {
            (Some(rpc), _) => rpc.applications,
            // These calls reach no handler, and clients detect missing features by their UNIMPLEMENTED.
            (None, ErrorStyle::Lnd) => ApplicationAccess::Open,
            (None, ErrorStyle::Own) => ApplicationAccess::Closed,
        };
        if !access.permits(&settings.privileges) {
            count(&name, "denied");
            return Err(refused(request, Refusal::Insufficient(denial(access, &name))));
        }
        if let Some(limit) = settings.calls_per_second_max
            && !self.take(caller.id, limit)
            && rpc.is_none_or(|rpc| rpc.is_limited)
        {
            count(&name, "limited");
            return Err(Status::resource_exhausted(format!(
                "application {name} has reached its limit of {limit} calls per second: retry later, or raise the limit \
                 with `muxcli app set`"
            )));
        }
        count(&name, "admitted");
        Ok(())
    }

    fn take(&self, id: ApplicationId, limit: u32) -> bool {
        let mut limiters = self.limiters.lock();
        let entry = limiters.entry(id).or_default();
        if entry.0 != limit {
            *entry = (limit, RateLimiter::default());
        }
        entry.1.take(Rate::per_second(limit, 2 * u64::from(limit)), self.started.elapsed())
    }
}

/// Completes the sentence "this macaroon does not permit".
fn denial(access: ApplicationAccess, name: &str) -> String {
    let ApplicationAccess::Granted(privilege) = access else {
        return format!("this call, because it belongs to application {name}: use an operator's macaroon");
    };
    let (what, grant) = match privilege {
        Privilege::Baking => ("baking", "baking"),
        Privilege::SignMessage => ("signing messages", "sign-message"),
        Privilege::Webhooks => ("managing webhooks", "webhooks"),
        Privilege::Administration => ("administration", "administration"),
    };
    format!("{what}: an operator can grant it with `muxcli app set {name} --grant {grant}`")
}

fn count(name: &str, result: &'static str) {
    metrics::counter!("mux_application_calls_total", "application" => name.to_owned(), "result" => result)
        .increment(1);
}

#[cfg(test)]
mod tests;
