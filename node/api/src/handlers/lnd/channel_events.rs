//! Streams the channel events of all front nodes.
//!
//! All subscribers share one stream per front node, which is always read. A slow subscriber could otherwise block the
//! connection that also carries the front node's HTLCs.

use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use crate::handlers::shared::{RpcResult, relay};
use mux_proto::lnrpc::ChannelEventUpdate;
use mux_raft::types::{NodePubkey, Scope};
use muxd_common::task;
use muxd_front_node::{LndClient, LndError, Refusal};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{broadcast, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Response, Status};

const PATH: &str = "/lnrpc.Lightning/SubscribeChannelEvents";

/// The number of events by which a subscriber may fall behind. LND sends one for every commitment update.
const QUEUE: usize = 1_024;

/// The interval at which streams are opened to new and reconnected front nodes.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(1);

type Event = Result<ChannelEventUpdate, Status>;
pub(super) type ChannelEventStream = ReceiverStream<Event>;

fn shared_events(context: &Arc<Context>) -> broadcast::Receiver<Event> {
    let mut shared = context.relay.channel_events.0.lock();
    let start = || {
        let events = broadcast::Sender::new(QUEUE);
        task::spawn(
            context.stop().run_until_cancelled_owned(follow_all(Arc::clone(context), events.clone())),
        );
        events
    };
    shared.get_or_insert_with(start).subscribe()
}

/// An application's stream stays open without events, because it sees no channels.
pub(super) fn subscribe(context: &Arc<Context>) -> RpcResult<ChannelEventStream> {
    let events = (context.scope() == Scope::Cluster).then(|| shared_events(context));
    let ((sender, receiver), context) = (mpsc::channel(1), Arc::clone(context));
    task::spawn(async move {
        let deliver = async {
            let Some(mut events) = events else { return std::future::pending().await };
            while let Ok(event) = events.recv().await {
                if sender.send(event).await.is_err() {
                    return Ok(());
                }
            }
            Err(ApiError::TooMany(
                "the client did not read channel events fast enough: subscribe again".into(),
            ))
        };
        context.serve_subscription(&sender, deliver).await;
    });
    Ok(Response::new(ReceiverStream::new(receiver)))
}

/// Keeps a stream open to each reachable front node until no subscriber is left.
async fn follow_all(context: Arc<Context>, events: broadcast::Sender<Event>) {
    let mut streams = BTreeMap::<NodePubkey, AbortOnDropHandle<()>>::new();
    loop {
        let mut earlier = std::mem::take(&mut streams);
        for node in relay::serving(&context, PATH) {
            let Some(client) = node.client else { continue };
            let open = || AbortOnDropHandle::new(task::spawn(follow(client, node.alias, events.clone())));
            let running = earlier.remove(&node.node).filter(|task| !task.is_finished());
            streams.insert(node.node, running.unwrap_or_else(open));
        }
        drop(earlier);
        tokio::time::sleep(RECONNECT_INTERVAL).await;
        if context.relay.channel_events.0.lock().take_if(|events| events.receiver_count() == 0).is_some() {
            return;
        }
    }
}

async fn follow(client: LndClient, alias: String, events: broadcast::Sender<Event>) {
    // Sending fails only if there is no subscriber.
    match client.relay_stream(PATH).await {
        Ok(mut stream) => {
            while let Ok(Some(event)) = stream.message().await {
                let _ = events.send(Ok(event));
            }
        }
        Err(LndError::Refused(Refusal::Macaroon { .. })) => {
            drop(events.send(Err(relay::denied(&alias, PATH))))
        }
        Err(error) => tracing::debug!(front_node = alias, %error, "cannot subscribe to channel events"),
    }
}
