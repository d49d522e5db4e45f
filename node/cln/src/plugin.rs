//! The plugin, which holds a cluster's HTLCs inside CLN and delivers them to a proxy over a Unix socket.
//!
//! `core` has the rules, with `methods` and `hook_result`. This module has the I/O, and `process` the entry point.

mod core;
mod hook_result;
mod methods;
mod process;

pub use process::main;

use self::core::{ClientId, Output, Plugin};
use crate::frames::{FrameReader, Socket, frame, write_frames};
use crate::protocol::SILENCE_MAX;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use muxd_common::task;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use tokio::io::{AsyncRead, AsyncWrite, split};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

/// The option with the path of the plugin's socket.
const SOCKET_OPTION: &str = "mux-socket";

/// The capacity of each outgoing queue. A proxy whose queue is full is disconnected.
const FRAMES_QUEUED_MAX: usize = 1 << 17;

/// Onion messages for a proxy are dropped while its queue is this long.
const DROPPABLE_QUEUED_MAX: usize = 128;

/// The capacity of the queue of messages from all proxies.
const INPUTS_QUEUED_MAX: usize = 1_024;

/// The plugin's sockets.
pub struct Sockets {
    /// The connection to CLN's RPC interface.
    pub rpc: Socket,
    /// The connections that proxies open.
    pub proxies: BoxStream<'static, Socket>,
}

fn manifest() -> Value {
    let socket = json!({
        "name": SOCKET_OPTION,
        "type": "string",
        "default": "mux.sock",
        "description": "The Unix socket for muxd proxy, relative to the network's directory",
    });
    json!({
        "dynamic": false,
        "nonnumericids": true,
        "options": [socket],
        "rpcmethods": [],
        "hooks": core::HOOKS.map(|name| json!({ "name": name })),
        "subscriptions": core::NOTIFICATIONS,
    })
}

/// Runs the plugin until `lightningd` closes `input`. `open` receives the paths of CLN's RPC socket and of the plugin's
/// own socket.
///
/// # Errors
/// The sockets could not be opened.
pub async fn serve<F: Future<Output = io::Result<Sockets>>>(
    input: impl AsyncRead + Unpin,
    output: impl AsyncWrite + Unpin + Send + 'static,
    open: impl FnOnce(PathBuf, PathBuf) -> F,
) -> io::Result<()> {
    let mut input = FrameReader::new(input);
    let (to_cln, frames) = mpsc::channel(FRAMES_QUEUED_MAX);
    let _writer = AbortOnDropHandle::new(task::spawn(write_frames(output, frames)));
    let response =
        |request: &Value, result| frame(&json!({ "jsonrpc": "2.0", "id": request["id"], "result": result }));
    let init = loop {
        let Some(request) = input.next().await else { return Ok(()) };
        let request: Value = serde_json::from_str(&request).unwrap_or_default();
        match request["method"].as_str() {
            Some("getmanifest") => drop(to_cln.send(response(&request, manifest())).await),
            Some("init") => break request,
            _ => {}
        }
    };
    let path =
        |pointer: &str| PathBuf::from(init.pointer(pointer).and_then(Value::as_str).unwrap_or_default());
    let socket = path(&format!("/params/options/{SOCKET_OPTION}"));
    let sockets = open(path("/params/configuration/rpc-file"), socket).await?;
    let _ = to_cln.send(response(&init, json!({}))).await;
    run(input, &to_cln, sockets).await;
    Ok(())
}

async fn run(
    mut input: FrameReader<impl AsyncRead + Unpin>,
    to_cln: &mpsc::Sender<String>,
    sockets: Sockets,
) {
    let (Sockets { rpc, mut proxies }, mut plugin) = (sockets, Plugin::default());
    let ((responses, requests), (to_rpc, frames)) = (split(rpc), mpsc::channel(FRAMES_QUEUED_MAX));
    let (mut responses, mut tasks) = (FrameReader::new(responses), JoinSet::new());
    tasks.spawn(async move { drop(write_frames(requests, frames).await) });
    let (inputs_to, mut inputs) = mpsc::channel::<(ClientId, Option<String>)>(INPUTS_QUEUED_MAX);
    let mut clients = BTreeMap::new();
    let mut is_rpc_open = true;
    loop {
        tokio::select! {
            biased;
            Some((client, message)) = inputs.recv() => match message {
                Some(message) => plugin.handle_proxy(client, &message),
                None => {
                    clients.remove(&client);
                    plugin.disconnect(client);
                }
            },
            message = input.next() => match message {
                Some(message) => plugin.handle_lightningd(&message),
                None => return,
            },
            // CLN closes the RPC connection only while it shuts down. The plugin must keep its HTLCs until the end.
            response = responses.next(), if is_rpc_open => match response {
                Some(response) => plugin.handle_response(&response),
                None => is_rpc_open = false,
            },
            Some(socket) = proxies.next() => {
                let (client, (sender, frames)) = (plugin.connect(), mpsc::channel(FRAMES_QUEUED_MAX));
                clients.insert(client, sender);
                tasks.spawn(serve_proxy(client, socket, frames, inputs_to.clone()));
            }
            Some(_) = tasks.join_next() => {}
        }
        for output in plugin.take_outputs() {
            // Sending fails only after `lightningd` has closed its end.
            match output {
                Output::Lightningd(message) => drop(to_cln.send(message).await),
                Output::Rpc(request) => drop(to_rpc.send(request).await),
                Output::Droppable(client, message) => {
                    if let Some(sender) = clients.get(&client)
                        && FRAMES_QUEUED_MAX - sender.capacity() < DROPPABLE_QUEUED_MAX
                    {
                        let _ = sender.try_send(message);
                    }
                }
                Output::Proxy(client, message) => {
                    if clients.get(&client).is_some_and(|sender| sender.try_send(message).is_err()) {
                        clients.remove(&client);
                    }
                }
            }
        }
    }
}

/// Passes one proxy's messages to `inputs`, followed by `None` when the connection has ended.
async fn serve_proxy(
    client: ClientId,
    socket: Socket,
    frames: mpsc::Receiver<String>,
    inputs: mpsc::Sender<(ClientId, Option<String>)>,
) {
    let (reader, writer) = split(socket);
    let mut reader = FrameReader::new(reader);
    let reading = async {
        while let Ok(Some(message)) = timeout(SILENCE_MAX, reader.next()).await {
            let _ = inputs.send((client, Some(message))).await;
        }
    };
    tokio::select! {
        biased;
        () = reading => {}
        _ = write_frames(writer, frames) => {}
    }
    let _ = inputs.send((client, None)).await;
}
