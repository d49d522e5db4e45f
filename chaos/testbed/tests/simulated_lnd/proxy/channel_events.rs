//! Replicas share the proxy's subscription to channel events.

use super::{connect_to, start};
use crate::support::{SOON, control};
use mux_proto::lndsim::v1 as ctl;
use mux_proto::lnrpc::channel_event_update::Channel as Changed;
use mux_proto::lnrpc::{ChannelEventSubscription, ChannelEventUpdate, lightning_client::LightningClient};
use mux_testbed::cluster::until;
use mux_testbed::lndsim::core::Command;
use mux_testbed::lndsim::{Config, RunningNode, Server};
use muxd_front_node::FEWER_EVENTS;
use muxd_proxy::Proxy;
use tokio::time::timeout;
use tonic::metadata::MetadataValue;
use tonic::{Request, Streaming};

fn subscriptions(node: &RunningNode) -> u64 {
    node.admitted_calls("/lnrpc.Lightning/SubscribeChannelEvents")
}

async fn wait_for_subscription(node: &RunningNode, before: u64) {
    let has_more = || std::future::ready((subscriptions(node) > before).then_some(()));
    until("LND has a new subscriber", SOON, has_more).await.unwrap();
}

/// Injects a fault, and waits until the proxy has subscribed again.
async fn interrupt(node: &RunningNode, fault: Command) {
    let before = subscriptions(node);
    node.command(fault).unwrap();
    wait_for_subscription(node, before).await;
}

async fn open_channel(node: &RunningNode) -> u64 {
    let mut control = control(node).await;
    control.open_channel(ctl::OpenChannelRequest::default()).await.unwrap().into_inner().chan_id
}

/// Returns the next channel that opens, or `None` at the end of the stream.
async fn next_opened(events: &mut Streaming<ChannelEventUpdate>) -> Option<u64> {
    loop {
        let event = timeout(SOON, events.message()).await.unwrap();
        let event = event.expect("a shared subscription ends without an error, unlike a relayed one")?;
        if let Some(Changed::OpenChannel(channel)) = event.channel {
            return Some(channel.chan_id);
        }
    }
}

/// Subscribes like a replica. LND confirms a subscription only with an event, so one channel opens for the proxy's
/// subscription, and another for this one.
async fn subscribe(proxy: &Proxy, node: &RunningNode) -> Streaming<ChannelEventUpdate> {
    open_channel(node).await;
    let mut client = LightningClient::new(connect_to(proxy, node, 0).await);
    let mut request = Request::new(ChannelEventSubscription {});
    request.metadata_mut().insert(FEWER_EVENTS, MetadataValue::from_static("1"));
    let before = subscriptions(node);
    let call = tokio::spawn(async move { client.subscribe_channel_events(request).await });
    wait_for_subscription(node, before).await;
    let opened = open_channel(node).await;
    let mut events = timeout(SOON, call).await.unwrap().unwrap().unwrap().into_inner();
    while next_opened(&mut events).await.unwrap() != opened {}
    events
}

#[tokio::test]
async fn shared_channel_events_end_when_the_slot_is_lost_or_lnd_restarts() {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let proxy = start(&node).await;
    wait_for_subscription(&node, 0).await;
    for fault in [Command::EndStream, Command::Restart(ctl::RestartRequest::default()), Command::EndStream] {
        let mut events = Box::pin(subscribe(&proxy, &node)).await;
        interrupt(&node, fault).await;
        assert_eq!(next_opened(&mut events).await, None, "a replica must list the channels again");
    }
    proxy.stop().await;
}
