//! One connection to the plugin.

use crate::frames::{FrameReader, Socket, frame, write_frames};
use crate::protocol::{
    Answer, BLOCK_METHOD, CallId, Event, FromPlugin, NOT_PERMITTED, PING_INTERVAL, ToPlugin, VERSION,
};
use muxd_common::task;
use muxd_front_node::handshake::{self, PeerVersion};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::split;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// The capacity of each queue. A full queue closes the connection, and the plugin replays its HTLCs again on the next.
const QUEUED_MAX: usize = 1 << 17;

/// The time for the plugin to greet a proxy, and to respond to [`ToPlugin::Intercept`].
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

type Waiters = Arc<Mutex<BTreeMap<u64, oneshot::Sender<Result<Box<RawValue>, String>>>>>;

/// A connection to the plugin. Dropping it closes the connection.
pub(super) struct PluginClient {
    frames: mpsc::Sender<String>,
    waiters: Waiters,
    last_request: AtomicU64,
    /// Cancelled when the connection has closed. Cancelling it closes the connection.
    pub(super) closed: CancellationToken,
}

/// The messages from the plugin other than responses.
pub(super) struct PluginMessages(mpsc::Receiver<FromPlugin>);

impl PluginMessages {
    pub(super) async fn next_event(&mut self) -> Option<Event> {
        loop {
            if let FromPlugin::Event(event) = self.0.recv().await? {
                return Some(event);
            }
        }
    }

    pub(super) async fn next_onion_message(&mut self) -> Option<String> {
        loop {
            if let FromPlugin::OnionMessage(message) = self.0.recv().await? {
                return Some(message);
            }
        }
    }

    async fn handshake(&mut self) -> Result<FromPlugin, Status> {
        let message = timeout(HANDSHAKE_TIMEOUT, self.0.recv()).await.ok().flatten();
        message.ok_or_else(|| {
            Status::unavailable(
                "mux-cln-plugin did not respond: cln.socket must be the plugin's socket, not lightning-rpc",
            )
        })
    }
}

impl PluginClient {
    pub(super) async fn open(socket: Socket) -> Result<(Self, PluginMessages), Status> {
        let ((frames, unsent), (received, inbox)) = (mpsc::channel(QUEUED_MAX), mpsc::channel(QUEUED_MAX));
        let (waiters, closed) = (Waiters::default(), CancellationToken::new());
        let transfer = transfer(socket, frames.clone(), unsent, received, Arc::clone(&waiters));
        let token = closed.clone();
        task::spawn(async move {
            token.run_until_cancelled(transfer).await;
            token.cancel();
        });
        let (client, mut inbox) =
            (Self { frames, waiters, last_request: AtomicU64::new(0), closed }, PluginMessages(inbox));
        match inbox.handshake().await? {
            FromPlugin::Hello { version: VERSION, level } => {
                client.check_version(level).await?;
                Ok((client, inbox))
            }
            _ => Err(Status::failed_precondition("mux-cln-plugin is too new for this proxy: upgrade muxd")),
        }
    }

    /// Refuses an outdated plugin before the proxy asks for its hook calls, so the plugin keeps the HTLCs that it holds.
    async fn check_version(&self, level: Option<u16>) -> Result<(), Status> {
        let version = match level {
            Some(level) => PeerVersion::Announced(level),
            // A plugin of 0.10.0 knows this method, and itself rejects a request without a height.
            None => match self.call::<Value>(BLOCK_METHOD, Value::Null).await {
                Err(status) if status.message().contains(NOT_PERMITTED) => PeerVersion::Older,
                _ => PeerVersion::Silent,
            },
        };
        handshake::check("mux-cln-plugin", version)
            .map_err(|error| Status::failed_precondition(format!("{error}, and restart lightningd")))
    }

    /// Asks for the plugin's hook calls. The error for a second proxy is LND's, which the proxy knows.
    pub(super) async fn intercept(&self, inbox: &mut PluginMessages) -> Result<(), Status> {
        self.send(&ToPlugin::Intercept);
        self.send(&ToPlugin::NamePeers);
        match inbox.handshake().await? {
            FromPlugin::Intercepting(true) => Ok(()),
            _ => Err(Status::unknown("interceptor already exists")),
        }
    }

    pub(super) fn answer(&self, call: CallId, answer: Answer) {
        self.send(&ToPlugin::Answer(call, answer));
    }

    /// Calls an RPC method of CLN. There is no timeout, because a retry would only add to the load of a busy CLN.
    pub(super) async fn call<T: DeserializeOwned>(&self, method: &str, params: Value) -> Result<T, Status> {
        let (id, (waiter, response)) =
            (self.last_request.fetch_add(1, Ordering::Relaxed), oneshot::channel());
        self.waiters.lock().insert(id, waiter);
        self.send(&ToPlugin::Request { id, method: method.to_owned(), params });
        let response =
            self.closed.run_until_cancelled(response).await.and_then(Result::ok).ok_or_else(lost)?;
        let result =
            response.and_then(|result| serde_json::from_str(result.get()).map_err(|error| error.to_string()));
        result.map_err(|why| Status::unavailable(format!("Core Lightning's {method} failed: {why}")))
    }

    fn send(&self, message: &ToPlugin) {
        if self.frames.try_send(frame(message)).is_err() {
            self.closed.cancel();
        }
    }
}

impl Drop for PluginClient {
    fn drop(&mut self) {
        self.closed.cancel();
    }
}

pub(super) fn lost() -> Status {
    Status::unavailable("the connection to Core Lightning's plugin has closed")
}

async fn transfer(
    socket: Socket,
    frames: mpsc::Sender<String>,
    unsent: mpsc::Receiver<String>,
    received: mpsc::Sender<FromPlugin>,
    waiters: Waiters,
) {
    let (reader, writer) = split(socket);
    let reading = async {
        let mut reader = FrameReader::new(reader);
        while let Some(message) = reader.next().await {
            match serde_json::from_str(&message) {
                Ok(FromPlugin::Response(id, result)) => {
                    if let Some(waiter) = waiters.lock().remove(&id) {
                        let _ = waiter.send(result);
                    }
                }
                Ok(message) => received.try_send(message).ok()?,
                Err(_) => {}
            }
        }
        Some(())
    };
    let pinging = async {
        loop {
            sleep(PING_INTERVAL).await;
            let _ = frames.try_send(frame(&ToPlugin::Ping));
        }
    };
    tokio::select! {
        biased;
        _ = write_frames(writer, unsent) => {}
        _ = reading => {}
        () = pinging => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use tokio::io::{AsyncWriteExt as _, duplex};

    /// Connects to a plugin that greets with `hello`, and fails every request with `error`.
    async fn open(hello: Value, error: &'static str) -> Result<(), Status> {
        let (ours, theirs) = duplex(4_096);
        tokio::spawn(async move {
            let (reader, mut writer) = split(theirs);
            writer.write_all(frame(&json!({ "hello": hello })).as_bytes()).await.unwrap();
            let mut reader = FrameReader::new(reader);
            while let Some(message) = reader.next().await {
                if let ToPlugin::Request { id, .. } = serde_json::from_str(&message).unwrap() {
                    let response = frame(&FromPlugin::Response(id, Err(error.to_owned())));
                    writer.write_all(response.as_bytes()).await.unwrap();
                }
            }
        });
        PluginClient::open(Box::new(ours)).await.map(drop)
    }

    #[tokio::test(start_paused = true)]
    async fn a_plugin_that_is_older_than_the_previous_release_is_refused() {
        open(json!({ "version": 1, "level": 15 }), NOT_PERMITTED).await.unwrap();
        open(json!({ "version": 1 }), "the block is old").await.unwrap();
        for hello in [json!({ "version": 1, "level": 13 }), json!({ "version": 1 })] {
            let refusal = open(hello, NOT_PERMITTED).await.unwrap_err();
            assert!(refusal.message().starts_with("mux-cln-plugin is older than version"), "{refusal}");
        }
    }
}
