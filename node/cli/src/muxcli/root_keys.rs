//! `muxcli macaroon list`.

use super::connect::{ApplicationApi, Client, LightningApi};
use super::failover::CallEffect;
use super::failure::Failure;
use super::output::{render, table};
use mux_proto::lnrpc::ListMacaroonIDsRequest;
use mux_proto::mux::v1::{ListRootKeysRequest, RootKeyInfo};
use muxd_common::time::format_ms;
use muxd_replica::macaroon::Standard;
use serde_json::{Value, json as value};

/// The names that stand for the permissions of LND's standard macaroons, largest first.
pub(super) const STANDARD_NAMES: [(&str, Standard); 3] =
    [("admin", Standard::Admin), ("readonly", Standard::ReadOnly), ("invoice", Standard::Invoice)];

pub(super) async fn list(client: &mut Client, as_json: bool) -> Result<String, Failure> {
    // Only LND's call also omits the keys that the replica's configuration revokes.
    let ids = client
        .call(CallEffect::Reads, ListMacaroonIDsRequest {}, LightningApi::list_macaroon_i_ds)
        .await?
        .root_key_ids;
    let mut keys =
        match client.call(CallEffect::Reads, ListRootKeysRequest {}, ApplicationApi::list_root_keys).await {
            Ok(response) => response.root_keys,
            // The macaroon permits only LND's call.
            Err(Failure::Refused(_)) => {
                let text: String = ids.iter().map(|id| format!("{id}\n")).collect();
                return Ok(render(as_json, &value!({ "root_key_ids": ids }), &text));
            }
            Err(failure) => return Err(failure),
        };
    keys.retain(|key| ids.binary_search(&key.id).is_ok());
    let values: Vec<_> = keys.iter().map(to_json).collect();
    let text = table(&["ID", "NAME", "APPLICATION", "CREATED", "PERMISSIONS"], keys.iter().map(row));
    Ok(render(as_json, &value!({ "root_key_ids": ids, "root_keys": values }), &text))
}

fn row(key: &RootKeyInfo) -> Vec<String> {
    let cells = [
        key.id.to_string(),
        key.name.clone(),
        key.application.clone(),
        format_ms(key.created_at_ms),
        permissions(key),
    ];
    cells.into_iter().map(|cell| if cell.is_empty() { "-".to_owned() } else { cell }).collect()
}

/// Formats permissions as the arguments of `muxcli bakemacaroon`.
fn permissions(key: &RootKeyInfo) -> String {
    let mut words = key.permissions.clone();
    for (name, standard) in STANDARD_NAMES {
        let group: Vec<_> = standard.permissions().iter().map(ToString::to_string).collect();
        if group.iter().all(|permission| words.contains(permission)) {
            words.retain(|word| !group.contains(word));
            words.insert(0, name.to_owned());
        }
    }
    if key.permissions_truncated {
        words.push("(incomplete)".to_owned());
    }
    words.join(" ")
}

fn to_json(key: &RootKeyInfo) -> Value {
    value!({
        "id": key.id,
        "name": key.name,
        "application": key.application,
        "created_at_ms": key.created_at_ms,
        "permissions": key.permissions,
        "permissions_truncated": key.permissions_truncated,
    })
}
