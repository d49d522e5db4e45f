use super::PERMISSION_RETRY;
use super::retries::RETRY;
use crate::channel_feed::{ChannelFeed, Publisher};
use crate::health::ProxyHealth;
use mux_proto::lnrpc::channel_event_update::{Channel as Changed, UpdateType};
use mux_proto::lnrpc::{Channel, ChannelEventUpdate};
use mux_proto::routerrpc::HtlcEvent;
use mux_proto::routerrpc::htlc_event::Event;
use muxd_firewall::{Outcome, Resolved};
use muxd_front_node::{
    ChannelSnapshot, Commitment, LndClient, LndError, LocalLnd, LoggedErrors, NodeRelease, Refusal,
    commitment, listing,
};
use muxd_lightning::htlc::HtlcId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep};
use tonic::Streaming;

/// How often the macaroon file is checked for a rotation.
const MACAROON_INTERVAL: Duration = Duration::from_secs(1);

/// Information from LND that does not arrive on the interceptor stream.
pub(super) enum LndNotification {
    Block(u32),
    Listed(Box<ChannelList>),
    /// A channel opened, closed, or became active or inactive.
    ChannelChanged,
    /// LND accepted the subscription to HTLC events (`true`), or refused the macaroon for it.
    Subscribed(bool),
    Resolved(Resolved),
    /// An incoming HTLC is irrevocably resolved off chain.
    Final(HtlcId),
    Committed(u64, Commitment),
    /// LND runs without `--requireinterceptor`.
    NotRequired,
    /// LND runs without `--store-final-htlc-resolutions`.
    NoRecords,
}

/// The result of a `ListChannels` call.
pub(super) struct ChannelList {
    pub(super) took: Duration,
    pub(super) listing: ChannelSnapshot,
    /// The incoming HTLCs that LND has already forwarded.
    pub(super) forwarded: BTreeSet<HtlcId>,
    pub(super) channels: Vec<muxd_firewall::Channel>,
}

/// Reports blocks, commitments, HTLC resolutions and missing LND flags, and lists the pending HTLCs whenever `ask` is notified. Also
/// picks up a rotated macaroon.
pub(super) async fn follow(
    client: LndClient,
    lnd: LocalLnd,
    notifications: mpsc::Sender<LndNotification>,
    ask: Arc<Notify>,
    feed: ChannelFeed,
) {
    let blocks = async {
        let mut logged_errors = LoggedErrors::default();
        loop {
            match client.block_epochs().await {
                Ok(mut epochs) => {
                    logged_errors.forget();
                    while let Ok(Some(epoch)) = epochs.message().await {
                        let _ = notifications.send(LndNotification::Block(epoch.height)).await;
                    }
                }
                Err(error) if logged_errors.is_news(&error.to_string()) => {
                    tracing::warn!(%error, "cannot subscribe to LND's blocks, so the proxy cannot detect responses that would reach LND too late; retrying");
                }
                Err(_) => {}
            }
            sleep(RETRY).await;
        }
    };
    // LND checks a macaroon only when a call starts, so a revocation ends no stream.
    let macaroon = async {
        loop {
            sleep(MACAROON_INTERVAL).await;
            lnd.exchange_macaroon(&client).await;
        }
    };
    let lists = async {
        let mut logged_errors = LoggedErrors::default();
        loop {
            ask.notified().await;
            let (channels, took) = loop {
                let started = Instant::now();
                match client.list_channels_patiently().await {
                    Ok(channels) => break (channels, started.elapsed()),
                    Err(error) if logged_errors.is_news(&error.to_string()) => {
                        tracing::warn!(%error, "cannot list LND's channels, so forwarded HTLCs may be delayed; retrying");
                    }
                    Err(_) => {}
                }
                sleep(RETRY).await;
            };
            logged_errors.forget();
            let (listing, forwarded) = (listing(&channels), forwarded(&channels));
            let channels = channels.iter().filter_map(muxd_firewall::Channel::from_lnd).collect();
            let list = ChannelList { took, listing, forwarded, channels };
            let _ = notifications.send(LndNotification::Listed(Box::new(list))).await;
        }
    };
    let (channels, htlcs) =
        (follow_channels(&client, &feed, &notifications), follow_htlcs(&client, &notifications));
    tokio::join!(blocks, macaroon, lists, channels, htlcs, report_missing_flags(&client, &notifications));
}

/// Reports whether the macaroon permits the protective force-close, until it does. `health` is `None` if none is needed.
pub(super) async fn check_close_permissions(client: LndClient, health: Option<ProxyHealth>) {
    let Some(health) = health.filter(|_| !client.kind().properties().closes_for_settled) else { return };
    while !(client.may_close_channels().await && client.may_store_preimages().await) {
        if !health.set_cannot_close(true) {
            tracing::warn!(
                "without a replica, the proxy cannot force-close a channel for a settled HTLC: run `muxd setup` again, or add \
                 uri:/lnrpc.Lightning/CloseChannel and uri:/lnrpc.Lightning/AddInvoice to lnd.macaroon"
            );
        }
        sleep(6 * PERMISSION_RETRY).await;
    }
    health.set_cannot_close(false);
}

async fn follow_channels(
    client: &LndClient,
    feed: &ChannelFeed,
    notifications: &mpsc::Sender<LndNotification>,
) {
    for is_again in [false].into_iter().chain(std::iter::repeat(true)) {
        let mut subscribing = std::pin::pin!(client.channel_events());
        let answer = match tokio::time::timeout(RETRY, &mut subscribing).await {
            Ok(answer) => answer,
            // LND confirms a subscription only with its first event, so a list must cover the interruption.
            Err(_) => {
                if is_again {
                    let _ = notifications.send(LndNotification::ChannelChanged).await;
                }
                subscribing.await
            }
        };
        if let Ok(events) = answer {
            read_channel_events(events, feed.publisher(), notifications).await;
        }
        sleep(RETRY).await;
    }
}

async fn read_channel_events(
    mut events: Streaming<ChannelEventUpdate>,
    mut publisher: Publisher,
    notifications: &mpsc::Sender<LndNotification>,
) {
    while let Ok(Some(event)) = events.message().await {
        publisher.publish(&event);
        let notification = match (event.r#type(), event.channel) {
            (UpdateType::ChannelUpdate, Some(Changed::UpdatedChannel(update))) => {
                let Some(channel) = update.channel else { continue };
                LndNotification::Committed(channel.chan_id, commitment(&channel))
            }
            (UpdateType::ChannelUpdate | UpdateType::PendingOpenChannel, _) => continue,
            _ => LndNotification::ChannelChanged,
        };
        let _ = notifications.send(notification).await;
    }
}

async fn follow_htlcs(client: &LndClient, notifications: &mpsc::Sender<LndNotification>) {
    loop {
        match client.htlc_events().await {
            Ok(mut events) => {
                let _ = notifications.send(LndNotification::Subscribed(true)).await;
                while let Ok(Some(event)) = events.message().await {
                    if let Some(resolved) = resolution_in(&event) {
                        let id = resolved.id;
                        let _ = notifications.send(LndNotification::Resolved(resolved)).await;
                        if matches!(event.event, Some(Event::FinalHtlcEvent(end)) if end.offchain) {
                            let _ = notifications.send(LndNotification::Final(id)).await;
                        }
                    }
                }
            }
            Err(LndError::Refused(Refusal::Macaroon { .. })) => {
                let _ = notifications.send(LndNotification::Subscribed(false)).await;
                sleep(PERMISSION_RETRY).await;
            }
            Err(_) => {}
        }
        sleep(RETRY).await;
    }
}

/// Returns the resolution that an event reports. The first report frees a forward's place in the limits, as in
/// circuitbreaker, although the HTLC stays in the channel for another round trip.
fn resolution_in(event: &HtlcEvent) -> Option<Resolved> {
    let outcome = match event.event.as_ref()? {
        Event::SettleEvent(_) => Outcome::Settled,
        Event::FinalHtlcEvent(end) if end.settled => Outcome::Settled,
        Event::ForwardFailEvent(_) | Event::FinalHtlcEvent(_) => Outcome::Failed,
        Event::LinkFailEvent(_) => Outcome::FailedLocally,
        Event::ForwardEvent(_) | Event::SubscribedEvent(_) => return None,
    };
    let id = HtlcId { chan_id: event.incoming_channel_id, htlc_id: event.incoming_htlc_id };
    Some(Resolved {
        id,
        outgoing: HtlcId { chan_id: event.outgoing_channel_id, htlc_id: event.outgoing_htlc_id },
        outcome,
    })
}

/// Reports a required LND flag that is not set.
async fn report_missing_flags(client: &LndClient, notifications: &mpsc::Sender<LndNotification>) {
    // Retry indefinitely, because `GetInfo` blocks while LND's chain backend is stalled.
    let info = loop {
        match client.checked_info().await {
            Ok(info) => break info,
            Err(_) => sleep(RETRY).await,
        }
    };
    if let Err(too_old) = NodeRelease::of(&info.version).check() {
        tracing::warn!("{too_old:#}");
    }
    let missing = match (info.require_htlc_interceptor, info.store_final_htlc_resolutions) {
        (false, _) => LndNotification::NotRequired,
        (true, false) => LndNotification::NoRecords,
        (true, true) => return,
    };
    let _ = notifications.send(missing).await;
}

/// Returns the incoming HTLCs that have an outgoing HTLC. The direction matters, because each side of a channel numbers
/// its HTLCs separately.
fn forwarded(channels: &[Channel]) -> BTreeSet<HtlcId> {
    let htlcs = channels.iter().flat_map(|channel| {
        let incoming = channel.pending_htlcs.iter().filter(|htlc| htlc.incoming);
        let forwarded = incoming.filter(|htlc| htlc.forwarding_channel != 0);
        forwarded.map(|htlc| HtlcId { chan_id: channel.chan_id, htlc_id: htlc.htlc_index })
    });
    htlcs.collect()
}
