//! Issues the console's tokens, and describes a caller's permissions.

use crate::handlers::context::Context;
use mux_proto::mux::v1::GetSessionResponse;
use muxd_console::token::Purpose;
use muxd_replica::macaroon::AdmittedCaller;
use muxd_replica::rpc::RPCS;
use tonic::Request;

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
