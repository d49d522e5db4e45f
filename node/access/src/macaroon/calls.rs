//! The logic of LND's macaroon RPCs. The service that calls these functions reads and writes the Raft log.
//!
//! Errors mirror LND's, with the code UNKNOWN wherever LND returns a plain Go error.

use super::ApplicationCaller;
use super::methods::METHODS;
use crate::rpc;
use mux_proto::lnrpc::{
    BakeMacaroonRequest, CheckMacPermRequest, CheckMacPermResponse, DeleteMacaroonIdRequest,
    ListMacaroonIDsResponse, ListPermissionsResponse, MacaroonPermission, MacaroonPermissionList,
};
use mux_raft::machine::applications::Application;
use muxd_replica::macaroon::{Bakery, Caller, Macaroon, Nonce, Permission, Refusal, RootKeys, Standard, URI};
use std::collections::BTreeSet;
use tonic::Status;

/// The root key that LND uses if a request names none. Only `security.revoked_root_keys` can revoke it.
pub const DEFAULT_ROOT_KEY: u64 = 0;

const ACTIONS: [&str; 3] = ["read", "write", "generate"];

const ENTITIES: [&str; 10] =
    ["onchain", "offchain", "address", "message", "peers", "info", "invoices", "signer", "macaroon", URI];

/// Implements `BakeMacaroon`. As in LND, a client may bake any permissions, so `macaroon:generate` amounts to full
/// access.
///
/// The service must commit the root key ID to the Raft log before it responds, so that the macaroon can be revoked.
///
/// # Errors
/// The request has no permissions, an unknown permission or a revoked root key.
pub fn bake(
    bakery: &Bakery,
    request: &BakeMacaroonRequest,
    keys: &dyn RootKeys,
    nonce: &Nonce,
) -> Result<Macaroon, Status> {
    Ok(bakery.bake(request.root_key_id, &requested(request, keys)?, nonce))
}

/// Implements `BakeMacaroon` for an application, which can bake only macaroons of its own. They can pay only if the
/// baker's can.
pub fn bake_as(
    baker: ApplicationCaller,
    bakery: &Bakery,
    request: &BakeMacaroonRequest,
    keys: &dyn RootKeys,
    nonce: &Nonce,
) -> Result<Macaroon, Status> {
    let permissions = requested(request, keys)?;
    Ok(if baker.may_pay {
        bakery.bake_paying_application(baker.id, request.root_key_id, &permissions, nonce)
    } else {
        bakery.bake_application(baker.id, request.root_key_id, &permissions, nonce)
    })
}

/// Validates a request to bake, and returns its permissions.
fn requested(request: &BakeMacaroonRequest, keys: &dyn RootKeys) -> Result<Vec<Permission>, Status> {
    let help = format!(
        "supported actions are [{}], supported entities are [{}]",
        ACTIONS.join(" "),
        ENTITIES.join(" ")
    );
    if request.permissions.is_empty() {
        return Err(Status::unknown(format!(
            "permission list cannot be empty. specify at least one action/entity pair. {help}"
        )));
    }
    if !request.allow_external_permissions {
        request.permissions.iter().try_for_each(|permission| known(permission, &help))?;
    }
    if keys.is_revoked(request.root_key_id) {
        let id = request.root_key_id;
        return Err(Status::failed_precondition(format!(
            "root key ID {id} is permanently revoked; use another ID"
        )));
    }
    Ok(request.permissions.iter().map(permission).collect())
}

fn known(permission: &MacaroonPermission, help: &str) -> Result<(), Status> {
    let MacaroonPermission { entity, action } = permission;
    if !ENTITIES.contains(&entity.as_str()) {
        return Err(Status::unknown(format!("invalid permission entity. {help}")));
    }
    if entity == URI {
        let is_served = METHODS.iter().any(|(method, _)| method == action);
        return if is_served { Ok(()) } else { Err(Status::unknown(NO_URI)) };
    }
    if ACTIONS.contains(&action.as_str()) {
        return Ok(());
    }
    Err(Status::unknown(format!("invalid permission action. {help}")))
}

const NO_URI: &str =
    "invalid permission action, must be an existing URI in the format /package.Service/MethodName";

/// Implements `ListMacaroonIDs`. Returns the sorted IDs of all unrevoked root keys: those in the Raft log, those that
/// `muxd init` uses, and the default key.
pub fn list_ids(logged: impl IntoIterator<Item = u64>, keys: &dyn RootKeys) -> ListMacaroonIDsResponse {
    let mut ids: BTreeSet<u64> = logged.into_iter().collect();
    ids.extend(made_at_the_start());
    ids.retain(|id| !keys.is_revoked(*id));
    ListMacaroonIDsResponse { root_key_ids: ids.into_iter().collect() }
}

fn made_at_the_start() -> impl Iterator<Item = u64> {
    Standard::ALL.into_iter().map(Standard::root_key_id).chain([DEFAULT_ROOT_KEY])
}

/// Returns the `deleted` field of the response to `DeleteMacaroonID`. The service must revoke the key even if the
/// result is false, because after a restore the Raft log may lack keys that are in use.
///
/// # Errors
/// The request names the default key, which cannot be revoked.
pub fn delete_id(
    request: &DeleteMacaroonIdRequest,
    logged: impl IntoIterator<Item = u64>,
    keys: &dyn RootKeys,
) -> Result<bool, Status> {
    let id = request.root_key_id;
    if id == DEFAULT_ROOT_KEY {
        return Err(Status::unknown("the specified ID cannot be deleted"));
    }
    Ok(list_ids(logged, keys).root_key_ids.contains(&id))
}

/// Implements `ListPermissions`.
#[must_use]
pub fn list_permissions() -> ListPermissionsResponse {
    let of = |needs: &[(&str, &str)]| {
        let one = |(entity, action): &(&str, &str)| MacaroonPermission {
            entity: (*entity).to_owned(),
            action: (*action).to_owned(),
        };
        MacaroonPermissionList { permissions: needs.iter().map(one).collect() }
    };
    let method_permissions =
        METHODS.iter().map(|(method, needs)| ((*method).to_owned(), of(needs))).collect();
    ListPermissionsResponse { method_permissions }
}

/// Implements `CheckMacaroonPermissions`, which checks whether a macaroon grants the given permissions to this caller.
///
/// Only the macaroons of `application` are valid, or without one the cluster-wide ones. A service that delegates its own
/// authorization to this call therefore never accepts another scope's macaroon.
///
/// # Errors
/// The macaroon is invalid or lacks a permission, or the request is inconsistent.
pub fn check_permissions(
    application: Option<&Application>,
    bakery: &Bakery,
    request: &CheckMacPermRequest,
    caller: &Caller,
    keys: &dyn RootKeys,
) -> Result<CheckMacPermResponse, Status> {
    let by_method = request.check_default_perms_from_full_method;
    if by_method && !request.permissions.is_empty() {
        return Err(Status::unknown(
            "cannot check default permissions from full method and from provided permission list at the same time",
        ));
    }
    if by_method && request.full_method.is_empty() {
        return Err(Status::unknown(
            "cannot check default permissions from full method without providing the full method name",
        ));
    }
    let method = request.full_method.as_str();
    let defaults = METHODS.iter().find(|(path, _)| by_method && *path == method);
    if by_method && defaults.is_none() {
        return Err(Status::unknown(format!("no permissions found for full method {method}")));
    }
    let named = request.permissions.iter().map(|one| (one.entity.as_str(), one.action.as_str()));
    let is_closed = (application.zip(rpc::find(method)))
        .is_some_and(|(application, rpc)| !rpc.applications.permits(&application.settings.privileges));
    let permitted = bakery.verify(&request.macaroon, caller, keys);
    permitted
        .and_then(|permitted| match defaults {
            _ if permitted.application() != application.map(|own| own.id) => Err(Refusal::Foreign),
            _ if is_closed => Err(Refusal::Insufficient(method.into())),
            Some((_, needs)) => permitted.check(needs.iter().copied(), method),
            None => permitted.check(named, method),
        })
        .map(|()| CheckMacPermResponse { valid: true })
        .map_err(|refusal| Status::invalid_argument(refusal.to_string()))
}

fn permission(permission: &MacaroonPermission) -> Permission {
    Permission { entity: permission.entity.clone(), action: permission.action.clone() }
}
