//! Shares the proxy's subscription to channel events with the replicas.
//!
//! LND builds an event with the whole channel for each commitment and each subscriber. A replica needs such an event
//! only for a channel's first HTLC on its interceptor stream, and lists the channels if the event is missing.

use axum::body::Body;
use futures::{Stream, StreamExt as _};
use http::Response;
use mux_proto::lnrpc::ChannelEventUpdate;
use mux_proto::lnrpc::channel_event_update::Channel as Changed;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, timeout};
use tonic::codec::{Codec as _, EncodeBody};
use tonic_prost::ProstCodec;

/// The number of events by which a replica may fall behind before its subscription ends.
const EVENTS_MAX: usize = 8_192;

/// Replicas get one commitment per channel in this time.
const COMMITMENT_INTERVAL: Duration = Duration::from_secs(1);

/// A new link owner knows no channel yet, so no commitment is omitted for this time.
const TAKEOVER_PERIOD: Duration = Duration::from_secs(3);

/// LND confirms all subscriptions with the same event, but on different connections.
const CONFIRMATION_WAIT: Duration = Duration::from_millis(100);

/// The events of the proxy's current or next subscription.
#[derive(Clone, Default)]
pub(super) struct ChannelFeed(watch::Sender<Subscription>);

struct Subscription {
    events: broadcast::Sender<Box<ChannelEventUpdate>>,
    is_confirmed: bool,
    takeover_at: Option<Instant>,
}

impl Default for Subscription {
    fn default() -> Self {
        Self { events: broadcast::Sender::new(EVENTS_MAX), is_confirmed: false, takeover_at: None }
    }
}

impl ChannelFeed {
    /// Records that another replica may now get the cluster's HTLCs.
    pub(super) fn note_takeover(&self) {
        self.0.send_modify(|current| current.takeover_at = Some(Instant::now()));
    }

    /// Starts to publish a subscription that LND has confirmed.
    pub(super) fn publisher(&self) -> Publisher {
        let mut events = self.0.borrow().events.clone();
        self.0.send_modify(|current| {
            if current.is_confirmed {
                *current = Subscription::default();
            }
            (events, current.is_confirmed) = (current.events.clone(), true);
        });
        Publisher { feed: self.clone(), events, committed: BTreeSet::new(), committed_since: Instant::now() }
    }

    /// Makes a replica's `call`, so that LND checks its macaroon, and replaces the events in the response with the shared
    /// ones. The response stays unchanged if the proxy has no subscription.
    pub(super) async fn serve<E>(
        &self,
        call: impl Future<Output = Result<Response<Body>, E>>,
    ) -> Result<Response<Body>, E> {
        let events = self.0.borrow().events.subscribe();
        let response = call.await?;
        // LND sends headers without a status only together with an event.
        let is_accepted = response.status().is_success() && !response.headers().contains_key("grpc-status");
        if !is_accepted || !self.is_confirmed().await || events.is_closed() {
            return Ok(response);
        }
        let encoder = ProstCodec::<ChannelEventUpdate, ()>::default().encoder();
        let body = EncodeBody::new_server(encoder, until_gap(events).map(Ok), None, Default::default(), None);
        Ok(response.map(|_| Body::new(body)))
    }

    async fn is_confirmed(&self) -> bool {
        let mut current = self.0.subscribe();
        timeout(CONFIRMATION_WAIT, current.wait_for(|current| current.is_confirmed)).await.is_ok()
    }
}

fn until_gap(events: broadcast::Receiver<Box<ChannelEventUpdate>>) -> impl Stream<Item = ChannelEventUpdate> {
    futures::stream::unfold(events, |mut events| async move { Some((*events.recv().await.ok()?, events)) })
}

/// Dropping it ends the replicas' subscriptions. They then list the channels, in case they have missed an event.
pub(super) struct Publisher {
    feed: ChannelFeed,
    events: broadcast::Sender<Box<ChannelEventUpdate>>,
    /// The channels with a published commitment since `committed_since`.
    committed: BTreeSet<u64>,
    committed_since: Instant,
}

impl Publisher {
    pub(super) fn publish(&mut self, event: &ChannelEventUpdate) {
        if let Some(Changed::UpdatedChannel(update)) = &event.channel {
            let is_takeover =
                self.feed.0.borrow().takeover_at.is_some_and(|at| at.elapsed() < TAKEOVER_PERIOD);
            if is_takeover || self.committed_since.elapsed() >= COMMITMENT_INTERVAL {
                (self.committed, self.committed_since) = (BTreeSet::new(), Instant::now());
            }
            let receiving = update
                .channel
                .as_ref()
                .filter(|channel| channel.pending_htlcs.iter().any(|htlc| htlc.incoming));
            if !receiving.is_some_and(|channel| self.committed.insert(channel.chan_id)) {
                return;
            }
        }
        // Sending fails only without subscribers.
        let _ = self.events.send(Box::new(event.clone()));
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.feed.0.send_modify(|current| {
            if current.events.same_channel(&self.events) {
                *current = Subscription::default();
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::lnrpc::{Channel, ChannelCommitUpdate, Htlc};
    use prost::Message as _;
    use tonic::Status;

    fn commitment(chan_id: u64, incoming: bool) -> ChannelEventUpdate {
        let pending_htlcs = vec![Htlc { incoming, ..Default::default() }];
        let channel = Some(Channel { chan_id, pending_htlcs, ..Default::default() });
        ChannelEventUpdate {
            channel: Some(Changed::UpdatedChannel(ChannelCommitUpdate { channel })),
            r#type: 7,
        }
    }

    fn opening() -> ChannelEventUpdate {
        ChannelEventUpdate { channel: Some(Changed::OpenChannel(Channel::default())), r#type: 0 }
    }

    async fn accept() -> Result<Response<Body>, ()> {
        Ok(Response::new("from LND".into()))
    }

    async fn body(response: Result<Response<Body>, ()>) -> Vec<u8> {
        axum::body::to_bytes(response.unwrap().into_body(), usize::MAX).await.unwrap().into()
    }

    fn encoded(events: &[ChannelEventUpdate]) -> Vec<u8> {
        let frame =
            |event: &ChannelEventUpdate| [vec![0, 0, 0, 0], event.encode_length_delimited_to_vec()].concat();
        events.iter().flat_map(frame).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_replica_gets_every_channel_change_and_rate_limited_commitment_events() {
        let feed = ChannelFeed::default();
        let mut publisher = feed.publisher();
        let call = async {
            publisher.publish(&opening());
            accept().await
        };
        let response = feed.serve(call).await;
        for event in
            [commitment(1, false), commitment(1, true), commitment(1, true), commitment(2, true), opening()]
        {
            publisher.publish(&event);
        }
        tokio::time::advance(COMMITMENT_INTERVAL).await;
        publisher.publish(&commitment(1, true));
        feed.publisher().publish(&opening());
        drop(publisher);
        let expected = [opening(), commitment(1, true), commitment(2, true), opening(), commitment(1, true)];
        assert_eq!(body(response).await, encoded(&expected));
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_link_owner_gets_the_next_commitment_of_a_busy_channel() {
        let feed = ChannelFeed::default();
        let mut publisher = feed.publisher();
        publisher.publish(&commitment(1, true));
        let response = feed.serve(accept()).await;
        feed.note_takeover();
        publisher.publish(&commitment(1, true));
        drop(publisher);
        assert_eq!(body(response).await, encoded(&[commitment(1, true)]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_caller_gets_no_event() {
        let feed = ChannelFeed::default();
        let mut publisher = feed.publisher();
        let response = feed.serve(async { Ok(Status::unknown("permission denied").into_http()) }).await;
        publisher.publish(&opening());
        drop(publisher);
        assert_eq!(body(response).await, b"");
    }

    #[tokio::test(start_paused = true)]
    async fn a_replica_gets_lnds_own_event_stream_while_the_proxy_has_no_subscription() {
        let feed = ChannelFeed::default();
        assert_eq!(body(feed.serve(accept()).await).await, b"from LND");
        drop(feed.publisher());
        assert_eq!(body(feed.serve(accept()).await).await, b"from LND");
    }

    #[tokio::test(start_paused = true)]
    async fn a_subscription_that_misses_an_event_is_closed() {
        let feed = ChannelFeed::default();
        let mut publisher = feed.publisher();
        let response = feed.serve(accept()).await;
        (0..=EVENTS_MAX).for_each(|_| publisher.publish(&opening()));
        assert_eq!(body(response).await, b"");
    }
}
