//! Issues and spends the console's tokens, and describes a caller's permissions.

use crate::handlers::shared::context::{Context, fresh_request};
use mux_proto::mux::v1::GetSessionResponse;
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::applications::spent_tokens::SpentToken;
use mux_raft::machine::{Command, Rejection, Reply};
use muxd_access::macaroon::AdmittedCaller;
use muxd_access::rpc::RPCS;
use muxd_common::task;
use muxd_console::token::{Purpose, TokenError};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::{Request, Status};

/// How long a login or a logout waits for the Raft log. Both must work without a quorum.
const COMMIT_WAIT: Duration = Duration::from_secs(1);

fn refusal(error: TokenError) -> Status {
    if error == TokenError::TooMany {
        Status::resource_exhausted(error.to_string())
    } else {
        Status::unauthenticated(error.to_string())
    }
}

impl Context {
    /// Returns the refusal of a call with a ticket that was used, or with a session that was ended.
    pub(crate) fn refuse_spent_token(&self, extensions: &http::Extensions) -> Option<Status> {
        let token = extensions.get::<SpentToken>()?;
        // A token leaves this replica's list only after it has reached the state.
        let is_spent = self.spent_tokens.contains(&token.id)
            || self.read_cluster(|state| state.applications.is_token_spent(token));
        is_spent.then(|| refusal(TokenError::Spent))
    }
}

/// Spends the caller's token, if it has sent one: here at once, and on the other replicas as soon as there is a quorum.
pub(super) async fn spend<T>(context: &Arc<Context>, request: &Request<T>) -> Result<(), Status> {
    let Some(token) = request.extensions().get::<SpentToken>().copied() else { return Ok(()) };
    context
        .spent_tokens
        .insert(token.id, token.owner, context.wiring.clock.wall_ms(), token.keep_ms)
        .map_err(refusal)?;
    let commit = timeout(Duration::from_millis(token.keep_ms), commit(Arc::clone(context), token));
    let committed = task::spawn(context.stop().run_until_cancelled_owned(Box::pin(commit)));
    if !is_recordable(context) {
        return Ok(());
    }
    match timeout(COMMIT_WAIT, committed).await {
        Ok(Ok(Some(Ok(Reply::Rejected(Rejection::InUse(_)))))) => Err(refusal(TokenError::Spent)),
        Ok(Ok(Some(Ok(Reply::Rejected(_))))) => Err(refusal(TokenError::TooMany)),
        _ => Ok(()),
    }
}

fn is_recordable(context: &Context) -> bool {
    context.read_cluster(|state| state.rules.spent_tokens) && context.consensus.status().borrow().quorum
}

async fn commit(context: Arc<Context>, token: SpentToken) -> Reply {
    let (command, id) =
        (Command::Application(Box::new(ApplicationCommand::SpendToken(token))), fresh_request());
    loop {
        if is_recordable(&context)
            && let Ok(committed) = context.consensus.propose(command.clone(), id).await
        {
            // A token that the state has no room for stays valid everywhere, and the caller is told so.
            let is_refused = matches!(committed.reply, Reply::Rejected(Rejection::LimitReached(_)));
            if is_refused || context.read_cluster(|state| state.applications.is_token_spent(&token)) {
                context.spent_tokens.remove(&token.id);
            }
            return committed.reply;
        }
        sleep(COMMIT_WAIT).await;
    }
}

/// Wraps the caller's macaroon in a token, and returns it with its expiry. Both are empty without authentication.
pub(super) fn seal<T>(context: &Context, request: &Request<T>, purpose: Purpose) -> (String, u64) {
    let Some(caller) = request.extensions().get::<AdmittedCaller>() else { return Default::default() };
    let token = caller.token_key().seal(purpose, caller.macaroon(), context.wiring.clock.wall_ms());
    (token.text, token.expires_at_ms)
}

pub(super) fn describe<T>(context: &Context, request: &Request<T>) -> GetSessionResponse {
    let caller = request.extensions().get::<AdmittedCaller>();
    let permitted =
        RPCS.iter().filter(|rpc| rpc.is_for_console() && caller.is_none_or(|caller| caller.may(rpc)));
    let application = context.own_application();
    let permitted = permitted.filter(|rpc| {
        application
            .as_ref()
            .is_none_or(|application| rpc.applications.permits(&application.settings.privileges))
    });
    let status = context.consensus.status();
    let status = status.borrow();
    GetSessionResponse {
        cluster_name: context.config.cluster_name.clone(),
        network: context.config.network.name().into(),
        replica_id: status.id,
        quorum: status.quorum,
        application: application.as_ref().map(|own| own.name.clone()).unwrap_or_default(),
        permitted: permitted.map(|rpc| rpc.name().trim_start_matches("mux.v1.").to_owned()).collect(),
        time_ms: context.wiring.clock.wall_ms(),
    }
}
