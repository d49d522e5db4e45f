//! The calls that the plugin relays from a proxy to CLN.

use crate::protocol::DATASTORE_PREFIX;
use mux_machine::types::NodePubkey;
use serde::Deserialize as _;
use serde_json::{Value, json};

/// The RPC methods that a proxy may call besides those for the datastore and onion messages. The proxy faces the
/// network, so it gets no method that moves funds.
const READ_METHODS: [&str; 7] = [
    "getinfo",
    "listchainmoves",
    "listchannelmoves",
    "listchannels",
    "listnodes",
    "listpeerchannels",
    "wait",
];

/// The largest packet that fits into a peer message with its type, path key and length. CLN accepts larger ones.
const PACKET_BYTES_MAX: usize = 65_535 - 2 - 33 - 2;

pub(super) fn is_permitted(method: &str, params: &Value) -> bool {
    let is_own_key = params["key"][0] == DATASTORE_PREFIX;
    // Other options contain passwords.
    let is_plugin_list = method == "listconfigs" && *params == json!({ "config": "important-plugin" });
    READ_METHODS.contains(&method)
        || is_plugin_list
        || (matches!(method, "datastore" | "listdatastore") && is_own_key)
}

/// Returns whether this is a permitted call for onion messages. A proxy can neither choose an address, nor disconnect a
/// peer with a channel, nor read a peer's log.
pub(super) fn is_for_messages(method: &str, params: &Value) -> bool {
    match method {
        "injectonionmessage" => {
            params["message"].as_str().is_some_and(|hex| hex.len() <= 2 * PACKET_BYTES_MAX)
        }
        "listpeers" => *params == json!({}),
        "connect" | "disconnect" => {
            NodePubkey::deserialize(&params["id"]).is_ok_and(|id| *params == json!({ "id": id }))
        }
        _ => false,
    }
}
