//! Simulates `lightningd` around the core: runs the real plugin, calls its hook, and answers its RPC requests.
//!
//! What would abort a real `lightningd` or make it fail all held HTLCs is recorded as a complaint.

use super::{
    super::core::{Core, HtlcKey, Input},
    node::{NodeRuntime, StreamMessage},
};
use futures::{StreamExt as _, stream::unfold};
use mux_proto::{
    chainrpc::BlockEpoch,
    lndsim::v1::Power,
    lnrpc::{
        ChannelEventUpdate,
        channel_event_update::{Channel as Changed, UpdateType},
        failure::FailureCode,
    },
    routerrpc::{
        CircuitKey, ForwardHtlcInterceptResponse, HtlcEvent, ResolveHoldForwardAction, htlc_event::Event,
    },
};
use muxd_cln::frames::{FrameReader, Socket, frame, write_frames};
use muxd_cln::plugin::{self, Sockets};
use serde_json::{Value, json};
use std::{collections::BTreeMap, io, pin::pin, sync::Arc, time::Duration};
use tokio::{
    io::{DuplexStream, ReadHalf, copy_bidirectional, duplex, split},
    net::UnixListener,
    sync::mpsc,
    task::JoinSet,
    time::Instant,
};
use tokio_stream::wrappers::ReceiverStream;

const BUFFER_BYTES: usize = 1 << 16;
const QUEUED_MAX: usize = 1 << 16;

/// The time for which an RPC request waits, so that HTLCs and crashes can come between two requests.
const RPC_DELAY: Duration = Duration::from_millis(1);

/// The time from `connect` until the peer has re-established its channels. CLN sends no notification then.
const REESTABLISH_DELAY: Duration = Duration::from_millis(100);

/// When each peer last connected.
type ConnectTimes = BTreeMap<String, Instant>;

/// Opens a proxy's connection to the plugin.
pub(super) fn connect(node: &NodeRuntime) -> io::Result<Socket> {
    let (ours, theirs) = duplex(BUFFER_BYTES);
    let is_accepted = node.plugin.lock().as_ref().is_some_and(|plugin| plugin.try_send(ours).is_ok());
    if is_accepted { Ok(Box::new(theirs)) } else { Err(io::ErrorKind::ConnectionRefused.into()) }
}

/// Passes the connections on a Unix socket to the plugin.
pub(super) async fn accept(node: Arc<NodeRuntime>, listener: UnixListener) {
    while let Some(Ok((mut proxy, _))) = node.stop.run_until_cancelled(listener.accept()).await {
        if let Ok(mut plugin) = connect(&node) {
            tokio::spawn(async move { copy_bidirectional(&mut proxy, &mut plugin).await });
        }
    }
}

/// Runs `lightningd` whenever the node is up.
pub(super) async fn run(node: Arc<NodeRuntime>) {
    loop {
        node.started().await;
        let start = node.read(Core::starts);
        let stopped = || node.wait_for(|core| core.starts() != start || core.power() != Power::ServerActive);
        tokio::select! {
            biased;
            () = node.stop.cancelled() => return,
            () = stopped() => {}
            Some(complaint) = Box::pin(lightningd(&node)) => {
                drop(node.apply(Input::Complaint(complaint)));
                stopped().await;
            }
        }
    }
}

/// The node's end of a stream to the plugin.
struct Pipe {
    reader: FrameReader<ReadHalf<DuplexStream>>,
    sender: mpsc::Sender<String>,
}

impl Pipe {
    fn new(tasks: &mut JoinSet<()>) -> (Self, DuplexStream) {
        let ((ours, theirs), (sender, frames)) = (duplex(BUFFER_BYTES), mpsc::channel(QUEUED_MAX));
        let (reader, writer) = split(ours);
        tasks.spawn(async move { drop(write_frames(writer, frames).await) });
        (Self { reader: FrameReader::new(reader), sender }, theirs)
    }

    fn send(&self, message: &Value) {
        self.sender.try_send(frame(message)).expect("the plugin should read its input");
    }

    fn notify(&self, topic: &str, payload: &Value) {
        self.send(&json!({ "method": topic, "params": { topic: payload } }));
    }

    async fn next(&mut self) -> Option<Value> {
        serde_json::from_str(&self.reader.next().await?).ok()
    }
}

/// Starts the plugin, and returns the pipes for its hooks and for its RPC connection.
async fn start_plugin(tasks: &mut JoinSet<()>, proxies: mpsc::Receiver<Socket>) -> Option<(Pipe, Pipe)> {
    let ((mut hooks, stdio), (rpc, socket)) = (Pipe::new(tasks), Pipe::new(tasks));
    let sockets = Sockets { rpc: Box::new(socket), proxies: ReceiverStream::new(proxies).boxed() };
    let (input, output) = split(stdio);
    tasks.spawn(async move {
        drop(Box::pin(plugin::serve(input, output, |_, _| std::future::ready(Ok(sockets)))).await)
    });
    for method in ["getmanifest", "init"] {
        hooks.send(&json!({ "id": method, "method": method }));
        hooks.next().await?;
    }
    Some((hooks, rpc))
}

/// Returns a complaint about the plugin, or `None` if the node has stopped.
async fn lightningd(node: &NodeRuntime) -> Option<String> {
    let (mut tasks, mut links) = (JoinSet::new(), JoinSet::new());
    let ((to_plugin, proxies), (accepting, mut accepted)) =
        (mpsc::channel(QUEUED_MAX), mpsc::channel(QUEUED_MAX));
    let Some((mut hooks, rpc)) = start_plugin(&mut tasks, proxies).await else {
        return Some("the plugin did not start".into());
    };
    *node.plugin.lock() = Some(accepting);
    let (mut blocks, tip) = node.watch_blocks(Core::tip_epoch);
    let (mut channels, mut htlcs) = (node.channel_events.subscribe(), node.htlc_events.subscribe());
    let (mut cuts, mut changed, mut moves) = (node.proxy_cuts.subscribe(), node.changed.subscribe(), 0);
    hooks.notify("block_added", &block(&tip));
    let (mut stream, mut calls) = (node.open_stream(None).ok()?, BTreeMap::new());
    let (responses, mut requests) = (rpc.sender.clone(), pin!(unfold(rpc, delayed_request)));
    let mut connected = ConnectTimes::new();
    loop {
        tokio::select! {
            biased;
            Ok(()) = cuts.changed() => links.abort_all(),
            Ok(epoch) = blocks.recv() => hooks.notify("block_added", &block(&epoch)),
            response = hooks.next() => {
                let Some(response) = response else { return Some("the plugin exited, so CLN failed its HTLCs".into()) };
                let Some(answer) = response["id"].as_str().and_then(|id| answer_in(&response["result"], calls.remove(id)?)) else {
                    return Some(format!("lightningd aborted on the plugin's response {response}"));
                };
                drop(node.apply(Input::StreamAnswer(stream.id, Box::new(answer))));
            }
            Some(StreamMessage::Deliver(request)) = stream.outbound.recv() => {
                let key = request.incoming_circuit_key.map(|key| HtlcKey { chan_id: key.chan_id, htlc_id: key.htlc_id })?;
                let params = node.read(|core| core.hook_params(key, &request));
                hooks.send(&json!({ "id": key.to_string(), "method": "htlc_accepted", "params": params }));
                calls.insert(key.to_string(), key);
                drop(node.apply(Input::StreamSent(stream.id)));
            }
            Some(request) = requests.next() => drop(responses.try_send(frame(&respond(node, &request, &connected)))),
            Ok(event) = channels.recv() => notify_change(node, &hooks, &event, &mut connected),
            Ok(event) = htlcs.recv() => forward_event(node, &event).iter().for_each(|event| hooks.notify("forward_event", event)),
            Ok(()) = changed.changed() => if std::mem::replace(&mut moves, node.read(Core::coin_moves)) != moves {
                hooks.notify("coin_movement", &json!({}));
            },
            Some(mut proxy) = accepted.recv() => {
                let (mut ours, theirs) = duplex(BUFFER_BYTES);
                drop(to_plugin.try_send(Box::new(theirs) as Socket));
                links.spawn(async move { drop(copy_bidirectional::<DuplexStream, _>(&mut proxy, &mut ours).await) });
            }
            Some(_) = links.join_next() => {}
        }
    }
}

async fn delayed_request(mut rpc: Pipe) -> Option<(Value, Pipe)> {
    let request = rpc.next().await?;
    tokio::time::sleep(RPC_DELAY).await;
    Some((request, rpc))
}

fn notify_change(node: &NodeRuntime, hooks: &Pipe, event: &ChannelEventUpdate, connected: &mut ConnectTimes) {
    let peer = match &event.channel {
        Some(Changed::ActiveChannel(point) | Changed::InactiveChannel(point)) => {
            node.read(|core| core.peer_at(point))
        }
        _ => None,
    };
    match (event.r#type(), peer) {
        (UpdateType::ChannelUpdate, _) => {}
        (UpdateType::ActiveChannel, Some(peer)) => {
            hooks.notify("connect", &json!({ "id": peer }));
            connected.insert(peer, Instant::now());
        }
        (_, Some(peer)) => hooks.notify("disconnect", &json!({ "id": peer })),
        (_, None) => hooks.notify("channel_state_changed", &json!({})),
    }
}

fn respond(node: &NodeRuntime, request: &Value, connected: &ConnectTimes) -> Value {
    let (method, params) = (request["method"].as_str().unwrap_or_default(), &request["params"]);
    let mut result = if method == "datastore" {
        let entry = serde_json::from_value(json!([params["key"], params["hex"]])).ok();
        entry.and_then(|(key, hex)| node.apply(Input::Store(key, hex)).ok()).map(|_| json!({}))
    } else {
        node.read(|core| core.cln_result(method, params))
    };
    let channels = result.iter_mut().filter_map(|result| result.get_mut("channels")?.as_array_mut());
    for channel in channels.flatten() {
        if let Some(since) = channel["peer_id"].as_str().and_then(|peer| connected.get(peer)) {
            channel["reestablished"] = json!(since.elapsed() >= REESTABLISH_DELAY);
        }
    }
    match result {
        Some(result) => json!({ "id": request["id"], "result": result }),
        None => json!({ "id": request["id"], "error": { "code": -32_601, "message": "Unknown command" } }),
    }
}

fn block(epoch: &BlockEpoch) -> Value {
    json!({ "height": epoch.height, "hash": hex::encode(Vec::from_iter(epoch.hash.iter().rev().copied())) })
}

fn forward_event(node: &NodeRuntime, event: &HtlcEvent) -> Option<Value> {
    let status = match event.event.as_ref()? {
        Event::SettleEvent(_) => "settled",
        Event::ForwardFailEvent(_) => "failed",
        Event::LinkFailEvent(_) => "local_failed",
        _ => return None,
    };
    node.read(|core| {
        let htlc = core.htlc(HtlcKey { chan_id: event.incoming_channel_id, htlc_id: event.incoming_htlc_id })?;
        // CLN reports nothing for an HTLC that a plugin settled or failed.
        htlc.answers.last().filter(|answer| answer.action == "RESUME")?;
        let [incoming, outgoing] = [htlc.chan_id, event.outgoing_channel_id].map(|id| core.current_scid(id));
        Some(json!({ "in_channel": incoming, "in_htlc_id": htlc.htlc_id, "out_channel": outgoing, "status": status }))
    })
}

/// Translates a hook's result, or returns `None` if CLN would abort on it.
fn answer_in(result: &Value, key: HtlcKey) -> Option<ForwardHtlcInterceptResponse> {
    let bytes = |name: &str| hex::decode(result[name].as_str()?).ok();
    let incoming_circuit_key = Some(CircuitKey { chan_id: key.chan_id, htlc_id: key.htlc_id });
    let mut answer = ForwardHtlcInterceptResponse { incoming_circuit_key, ..Default::default() };
    match result["result"].as_str()? {
        "continue" => answer.set_action(ResolveHoldForwardAction::Resume),
        "resolve" => answer.preimage = bytes("payment_key").filter(|key| key.len() == 32)?.into(),
        "fail" => {
            answer.set_action(ResolveHoldForwardAction::Fail);
            match bytes("failure_onion") {
                Some(onion) => answer.failure_message = onion.into(),
                None => answer.set_failure_code(match bytes("failure_message")?[..] {
                    [0xc0, 4, ..] => FailureCode::InvalidOnionVersion,
                    [0xc0, 5, ..] => FailureCode::InvalidOnionHmac,
                    [0xc0, 6, ..] => FailureCode::InvalidOnionKey,
                    _ => FailureCode::TemporaryChannelFailure,
                }),
            }
        }
        _ => return None,
    }
    Some(answer)
}
