//! The plugin's rules, without I/O.
//!
//! * An HTLC with a virtual scid waits for a proxy, and is replayed to each proxy that connects.
//! * Forwards and channel openings wait only while a proxy is connected.
//! * Everything else continues at once, including calls that the plugin cannot parse.
//!
//! The plugin never responds with an error or a malformed result, because either aborts `lightningd`.

use super::hook_result::hook_result;
use super::methods::{is_for_messages, is_permitted};
use crate::frames::frame;
use crate::protocol::{
    Answer, BLOCK_METHOD, CallId, Event, FromPlugin, NOT_PERMITTED, RECEIVE_METHOD, ToPlugin, VERSION,
};
use crate::rpc::{Block, HookCall, PeerChannel, PeerChannels};
use mux_machine::machine::command::COMMAND_FORMAT;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) const HOOKS: [&str; 3] = ["htlc_accepted", "openchannel", "openchannel2"];

pub(super) const NOTIFICATIONS: [&str; 7] = [
    "block_added",
    "channel_state_changed",
    "coin_movement",
    "connect",
    "disconnect",
    "forward_event",
    UNDELIVERED_MESSAGE,
];

/// CLN cannot forward an onion message to the cluster's transport key, because no such peer is connected.
const UNDELIVERED_MESSAGE: &str = "onionmessage_forward_fail";

/// The number of calls for onion messages that may wait for CLN, ahead of those that HTLCs need.
const MESSAGE_CALLS_MAX: usize = 64;

/// A forward with fewer blocks before its auto-fail height skips the firewall, because the proxy would not resume it.
/// CLN accepts such a forward only if `cltv-delta` is far below its default on mainnet.
const FORWARD_BLOCKS_MIN: u32 = 4;

/// CLN forgets a channel 100 blocks after it has gone on chain, at the earliest. The margin covers a list that is late.
const REMEMBERED_BLOCKS: u32 = 80;

/// A pruned chain backend keeps at least this many blocks.
const UNPRUNED_BLOCKS: u64 = 288;

/// The identifier of a proxy's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClientId(u64);

/// An encoded message and its recipient.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Output {
    Lightningd(String),
    Rpc(String),
    Proxy(ClientId, String),
    /// An onion message, which is dropped if the proxy is behind.
    Droppable(ClientId, String),
}

/// A hook call that has no answer yet.
#[derive(Debug)]
struct OpenCall {
    /// The JSON-RPC id.
    id: Value,
    /// `None` for a channel opening.
    htlc: Option<Box<HookCall>>,
    /// The `channel_id` of the HTLC, from the first list that shows it. There are several if the scid has changed and a
    /// peer has copied the HTLC to other channels.
    channels: Vec<String>,
    /// The last height at which the HTLC's channel was not on chain.
    off_chain_at: u32,
    /// Whether the last list showed the HTLC's channel on chain.
    is_on_chain: bool,
    /// The proxy's answer, which waits until a list shows that CLN still has the HTLC.
    deferred: Option<Box<Answer>>,
}

/// What the plugin does with a call after a block.
enum Deadline {
    Keep,
    Fail,
    /// Passes on the deferred answer.
    Answer(Box<Answer>),
    /// Gives up the call without an answer. CLN frees the HTLCs of a channel that it forgets, and an answer would make
    /// it use that memory.
    Abandon,
}

impl OpenCall {
    fn deadline(&mut self, height: u32, list: Option<&PeerChannels>) -> Deadline {
        let Some(call) = &self.htlc else { return Deadline::Keep };
        let is_remembered = |off_chain_at| height.saturating_sub(off_chain_at) < REMEMBERED_BLOCKS;
        let mut is_on_chain = false;
        if let Some(list) = list {
            let mut carriers = list.candidates(&call.htlc);
            if !self.channels.is_empty() {
                let is_known = |channel: &&PeerChannel| self.channels.contains(&channel.channel_id);
                carriers =
                    list.channels.iter().filter(is_known).filter(|one| one.carries(&call.htlc)).collect();
            }
            if carriers.is_empty()
                || (carriers.len() < self.channels.len() && !is_remembered(self.off_chain_at))
            {
                return Deadline::Abandon;
            }
            is_on_chain = carriers.iter().any(|channel| channel.is_on_chain());
            self.channels = carriers.iter().map(|channel| channel.channel_id.clone()).collect();
        }
        if !is_on_chain {
            self.off_chain_at = height;
        }
        self.is_on_chain = is_on_chain;
        if let Some(answer) = self.deferred.take() {
            Deadline::Answer(answer)
        } else if height < call.auto_fail_height(is_on_chain) {
            Deadline::Keep
        } else if is_remembered(self.off_chain_at) {
            Deadline::Fail
        } else {
            Deadline::Abandon
        }
    }
}

/// The purpose of an RPC request in flight.
#[derive(Debug)]
enum RequestPurpose {
    Proxy(ClientId, u64),
    /// A proxy's `getinfo`.
    Info(ClientId, u64),
    /// A proxy's request for a block.
    Block(ClientId, u64),
    /// A proxy's call for onion messages.
    Message(ClientId, u64),
    /// The check of the deadlines of all calls up to this one, which existed when CLN was asked.
    Deadlines(CallId),
}

#[derive(Deserialize)]
struct RpcResponse {
    id: u64,
    result: Option<Box<RawValue>>,
    #[serde(default)]
    error: Value,
}

#[derive(Debug, Default)]
pub(super) struct Plugin {
    calls: BTreeMap<CallId, OpenCall>,
    requests: BTreeMap<u64, RequestPurpose>,
    interceptor: Option<ClientId>,
    /// The node id whose onion messages each proxy receives.
    receivers: BTreeMap<ClientId, String>,
    block: Option<Block>,
    /// The height in the last result of `getinfo`. CLN may start without announcing a block.
    reported_height: u64,
    /// Whether another check of the deadlines must follow the one in flight.
    is_check_due: bool,
    last_number: u64,
    outputs: Vec<Output>,
}

impl Plugin {
    pub(super) fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.outputs)
    }

    pub(super) fn connect(&mut self) -> ClientId {
        let client = ClientId(self.next_number());
        self.send(client, &FromPlugin::Hello { version: VERSION, level: Some(COMMAND_FORMAT) });
        client
    }

    pub(super) fn disconnect(&mut self, client: ClientId) {
        self.receivers.remove(&client);
        if self.interceptor.take_if(|interceptor| *interceptor == client).is_none() {
            return;
        }
        let is_optional = |call: &OpenCall| call.htlc.as_ref().is_none_or(|htlc| !htlc.is_virtual());
        let optional: Vec<_> =
            self.calls.iter().filter(|(_, call)| is_optional(call)).map(|(id, _)| *id).collect();
        optional.into_iter().for_each(|call| self.answer(call, &Answer::Continue));
    }

    /// Handles a hook call or a notification.
    pub(super) fn handle_lightningd(&mut self, message: &str) {
        let Ok(Value::Object(mut message)) = serde_json::from_str(message) else { return };
        let (params, id) = (message.remove("params").unwrap_or_default(), message.remove("id"));
        let method = message.get("method").and_then(Value::as_str).unwrap_or_default();
        let Some(id) = id else { return self.notified(method, &params[method]) };
        let call = CallId(self.next_number());
        let event = match method {
            "htlc_accepted" => HookCall::deserialize(&params)
                .ok()
                .filter(|htlc| self.waits_for_proxy(htlc))
                .map(|htlc| Event::Htlc(call, Box::new(htlc))),
            _ => opening(call, &params[method]).filter(|_| self.interceptor.is_some()),
        };
        let htlc = if let Some(Event::Htlc(_, htlc)) = &event { Some(htlc.clone()) } else { None };
        let is_late = htlc.as_ref().is_some_and(|htlc| self.height() >= htlc.auto_fail_height(false));
        let (channels, off_chain_at) = (Vec::new(), self.height());
        self.calls
            .insert(call, OpenCall { id, htlc, channels, off_chain_at, is_on_chain: false, deferred: None });
        match event {
            Some(event) => self.publish(event),
            None => self.answer(call, &Answer::Continue),
        }
        if is_late {
            self.check_deadlines();
        }
    }

    fn waits_for_proxy(&self, htlc: &HookCall) -> bool {
        let has_time = self.height().saturating_add(FORWARD_BLOCKS_MIN) <= htlc.auto_fail_height(false);
        htlc.is_virtual() || (self.interceptor.is_some() && !htlc.is_for_this_node() && has_time)
    }

    fn height(&self) -> u32 {
        self.block.as_ref().map_or(0, |block| block.height)
    }

    fn notified(&mut self, topic: &str, payload: &Value) {
        let event = match topic {
            "block_added" => Block::deserialize(payload).ok().map(Event::Block),
            UNDELIVERED_MESSAGE => return self.deliver_message(payload),
            "coin_movement" => Some(Event::CoinsMoved),
            "forward_event" => Deserialize::deserialize(payload).ok().map(Event::Forward),
            "connect" | "disconnect" => Some(
                Deserialize::deserialize(&payload["id"]).map_or(Event::ChannelsChanged, Event::PeerChanged),
            ),
            _ => Some(Event::ChannelsChanged),
        };
        if let Some(Event::Block(block)) = &event {
            self.block = Some(block.clone());
            self.check_deadlines();
        }
        event.into_iter().for_each(|event| self.publish(event));
    }

    fn deliver_message(&mut self, payload: &Value) {
        let Some(message) = payload["outgoing"].as_str() else { return };
        for (client, _) in self.receivers.iter().filter(|(_, node)| payload["next_node_id"] == node.as_str())
        {
            self.outputs
                .push(Output::Droppable(*client, frame(&FromPlugin::OnionMessage(message.to_owned()))));
        }
    }

    pub(super) fn handle_proxy(&mut self, client: ClientId, message: &str) {
        match serde_json::from_str(message) {
            Ok(ToPlugin::Intercept) => self.intercept(client),
            Ok(ToPlugin::Request { id, method, params }) if is_permitted(&method, &params) => {
                let requester =
                    if method == "getinfo" { RequestPurpose::Info } else { RequestPurpose::Proxy };
                self.request(requester(client, id), &method, &params);
            }
            Ok(ToPlugin::Request { id, method, params }) if method == BLOCK_METHOD => {
                self.request_block(client, id, &params["height"]);
            }
            Ok(ToPlugin::Request { id, method, params }) if method == RECEIVE_METHOD => {
                self.receivers.insert(client, params["id"].as_str().unwrap_or_default().to_owned());
                self.send(client, &FromPlugin::Response(id, Ok(Box::default())));
            }
            Ok(ToPlugin::Request { id, method, params }) if is_for_messages(&method, &params) => {
                let pending =
                    self.requests.values().filter(|call| matches!(call, RequestPurpose::Message(..)));
                if pending.count() < MESSAGE_CALLS_MAX {
                    self.request(RequestPurpose::Message(client, id), &method, &params);
                } else {
                    self.send(client, &FromPlugin::Response(id, Err("the node is busy".to_owned())));
                }
            }
            Ok(ToPlugin::Request { id, method, .. }) => {
                self.send(client, &FromPlugin::Response(id, Err(format!("{NOT_PERMITTED} {method}"))));
            }
            Ok(ToPlugin::Answer(call, answer)) if self.interceptor == Some(client) => {
                match self.calls.get_mut(&call).filter(|open| open.is_on_chain) {
                    Some(open) => {
                        open.deferred.get_or_insert_with(|| Box::new(answer));
                        self.check_deadlines();
                    }
                    None => self.answer(call, &answer),
                }
            }
            Ok(ToPlugin::Answer(..) | ToPlugin::Ping | ToPlugin::NamePeers) | Err(_) => {}
        }
    }

    /// Relays one request at a time, for a recent block. Otherwise, a proxy could keep CLN's chain backend too busy to
    /// follow the chain, or make it exit over a pruned block (plugins/bcli.c).
    fn request_block(&mut self, client: ClientId, id: u64, height: &Value) {
        let tip = self.reported_height.max(self.height().into());
        let is_recent = tip > 0 && height.as_u64() > Some(tip.saturating_sub(UNPRUNED_BLOCKS));
        if is_recent && !self.requests.values().any(|request| matches!(request, RequestPurpose::Block(..))) {
            self.request(RequestPurpose::Block(client, id), BLOCK_METHOD, &json!({ "height": height }));
        } else {
            let why = "the block is old, or an earlier request is pending";
            self.send(client, &FromPlugin::Response(id, Err(why.to_owned())));
        }
    }

    fn intercept(&mut self, client: ClientId) {
        self.send(client, &FromPlugin::Intercepting(self.interceptor.is_none()));
        if self.interceptor.is_some() {
            return;
        }
        self.interceptor = Some(client);
        let held = self.calls.iter().filter_map(|(id, call)| Some(Event::Htlc(*id, call.htlc.clone()?)));
        let events: Vec<_> = self.block.clone().map(Event::Block).into_iter().chain(held).collect();
        events.into_iter().for_each(|event| self.publish(event));
    }

    /// Handles a message on the RPC connection.
    pub(super) fn handle_response(&mut self, response: &str) {
        let Ok(RpcResponse { id, result, error }) = serde_json::from_str(response) else { return };
        if let (Some(RequestPurpose::Info(..)), Some(info)) = (self.requests.get(&id), &result) {
            let info: Value = serde_json::from_str(info.get()).unwrap_or_default();
            self.reported_height = info["blockheight"].as_u64().unwrap_or(0);
        }
        match self.requests.remove(&id) {
            Some(
                RequestPurpose::Proxy(client, id)
                | RequestPurpose::Info(client, id)
                | RequestPurpose::Message(client, id)
                | RequestPurpose::Block(client, id),
            ) => {
                let result = result.ok_or_else(|| error["message"].as_str().unwrap_or_default().to_owned());
                self.send(client, &FromPlugin::Response(id, result));
            }
            Some(RequestPurpose::Deadlines(last)) => {
                self.apply_deadlines(
                    last,
                    result.and_then(|list| serde_json::from_str(list.get()).ok()).as_ref(),
                );
                if self.is_check_due {
                    self.check_deadlines();
                }
            }
            None => {}
        }
    }

    /// Asks for the channels, because an HTLC's deadline depends on whether its channel is on chain.
    fn check_deadlines(&mut self) {
        let is_asked = self.requests.values().any(|request| matches!(request, RequestPurpose::Deadlines(_)));
        self.is_check_due = is_asked;
        if let Some(last) = self.calls.keys().next_back().filter(|_| !is_asked) {
            self.request(RequestPurpose::Deadlines(*last), "listpeerchannels", &json!({}));
        }
    }

    /// Fails the HTLCs that have reached their auto-fail height. Otherwise, their peers would force-close.
    fn apply_deadlines(&mut self, last: CallId, list: Option<&PeerChannels>) {
        let height = self.height();
        let calls = self.calls.range_mut(..=last);
        let deadlines: Vec<_> = calls.map(|(id, call)| (*id, call.deadline(height, list))).collect();
        for (call, deadline) in deadlines {
            match deadline {
                Deadline::Keep => continue,
                Deadline::Answer(answer) => {
                    self.answer(call, &answer);
                    continue;
                }
                Deadline::Fail => self.answer(call, &Answer::Fail),
                Deadline::Abandon => drop(self.calls.remove(&call)),
            }
            self.publish(Event::Expired(call));
        }
    }

    fn answer(&mut self, call: CallId, answer: &Answer) {
        let Some(OpenCall { id, htlc, .. }) = self.calls.remove(&call) else { return };
        let result = hook_result(answer, htlc.as_deref());
        self.outputs
            .push(Output::Lightningd(frame(&json!({ "jsonrpc": "2.0", "id": id, "result": result }))));
    }

    fn request(&mut self, requester: RequestPurpose, method: &str, params: &Value) {
        let id = self.next_number();
        self.requests.insert(id, requester);
        let request = json!({ "jsonrpc": "2.0", "id": id, "method": method, "params": params });
        self.outputs.push(Output::Rpc(frame(&request)));
    }

    fn publish(&mut self, event: Event) {
        if let Some(client) = self.interceptor {
            self.send(client, &FromPlugin::Event(event));
        }
    }

    fn send(&mut self, client: ClientId, message: &FromPlugin) {
        self.outputs.push(Output::Proxy(client, frame(message)));
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

/// Reads the payload of `openchannel` or `openchannel2`.
fn opening(call: CallId, payload: &Value) -> Option<Event> {
    let funding_msat = payload.get("funding_msat").or_else(|| payload.get("their_funding_msat"))?.as_u64()?;
    Some(Event::Opening { call, peer: payload["id"].as_str()?.parse().ok()?, funding_msat })
}

#[cfg(test)]
mod tests;
