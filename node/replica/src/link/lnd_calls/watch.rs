//! Monitors a front node's liveness, chain tip and channels. Standbys do this too, so that they are ready for a
//! takeover.
//!
//! LND counts as alive while it responds to calls that do not need its chain backend. `GetInfo` waits for that backend,
//! which can stall for a long time while payments continue. `GetInfo` therefore only provides the node's identity and
//! tip, and a missing response is not treated as a failure.

use super::channels::follow_channels;
use super::tips::TipTracker;
use crate::link::backoff::{jitter, reconnect_backoff};
use crate::link::reach::ListedChannel;
use crate::link::{ChannelSums, LinkTiming};
use mux_proto::lnrpc::GetInfoResponse;
use mux_raft::clock::Clock;
use mux_raft::machine::command::ChainTip;
use mux_raft::mutant::{Mutant, planted};
use muxd_front_node::{ChannelSnapshot, Commitment};
use muxd_front_node::{Dialer, EndpointConnection, LndClient, LndError};
use muxd_lightning::polling::idle_interval;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Delay before the next probe after an error.
const PROBE_RETRY: Duration = Duration::from_millis(300);

/// Number of consecutive probe errors after which the connection is dropped.
const PROBE_ERRORS_MAX: u32 = 2;

/// Interval between checks of the tip when no block arrives.
const INFO_INTERVAL: Duration = Duration::from_secs(5);

/// Minimum delay between `GetInfo` calls, because thousands of blocks may arrive in a row.
const INFO_PAUSE: Duration = Duration::from_millis(300);

/// Delay before reopening a subscription that ended.
pub(super) const SUBSCRIBE_RETRY: Duration = Duration::from_secs(1);

/// An update from the watcher about a front node.
pub(crate) enum FrontNodeUpdate {
    /// The node is connected and serves calls. `is_checked` is whether its identity is already verified.
    Connected {
        client: Box<LndClient>,
        is_checked: bool,
    },
    /// The node passed the preflight checks.
    Checked(Box<GetInfoResponse>),
    /// The client switched to a new macaroon, which may permit calls that LND rejected before.
    Admitted,
    /// The node is unreachable or must not be used.
    Lost(LndError),
    Tip(ChainTip),
    /// The peer of this channel signed a new commitment.
    Committed(u64, Commitment),
    Channels {
        /// All ids of the active channels, including aliases.
        active: BTreeSet<u64>,
        room: InboundLiquidity,
        sums: ChannelSums,
        /// Whether the node has an announced channel, or no channels at all.
        is_public: bool,
        channels: Arc<[ListedChannel]>,
        /// `None` if an event has only changed whether a channel is active.
        list: Option<NewList>,
    },
}

/// What only a response to `ListChannels` shows.
pub(crate) struct NewList {
    /// The pending HTLCs.
    pub(crate) listing: ChannelSnapshot,
    /// Time at which the list was requested.
    pub(crate) asked_at: Instant,
    /// The time by which the next list will be requested.
    pub(crate) next_at: Instant,
}

/// A front node's channel counts and inbound liquidity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct InboundLiquidity {
    pub(crate) active: usize,
    /// Number of channels whose peer is offline or that are about to close.
    pub(crate) inactive: usize,
    /// Total amount that the active channels can receive.
    pub(crate) receivable_msat: u64,
}

/// Monitors the node and reconnects after every failure, until the receiver of `updates` is dropped.
pub(crate) async fn watch(
    dialer: &Dialer,
    timing: &LinkTiming,
    network: &str,
    clock: Arc<dyn Clock>,
    updates: mpsc::Sender<FrontNodeUpdate>,
) {
    let mut backoff = reconnect_backoff(timing);
    let tips = Mutex::new(TipTracker::new(network));
    let chain = ChainState { tips, hears_blocks: AtomicBool::new(false), began: Instant::now(), clock };
    loop {
        let attach = async {
            let attached = dialer.attach().await?;
            // A refused proxy gets no response from this replica, so its node keeps the HTLCs that it holds.
            attached.client.check_proxy_version().await?;
            Ok(attached)
        };
        let error = match Box::pin(attach).await {
            Ok(attached) => {
                backoff.reset();
                Box::pin(watch_connection(attached, dialer, &chain, timing, &updates)).await
            }
            Err(error) => error,
        };
        let is_refused = matches!(error, LndError::Refused(_));
        if is_refused {
            dialer.doubt();
        }
        let pause = jitter(backoff.failed(is_refused));
        if updates.send(FrontNodeUpdate::Lost(error)).await.is_err() {
            return;
        }
        sleep(pause).await;
    }
}

/// The state of the node's chain, which persists across reconnects.
struct ChainState {
    tips: Mutex<TipTracker>,
    /// Whether a subscription would report the next block.
    hears_blocks: AtomicBool,
    began: Instant,
    clock: Arc<dyn Clock>,
}

async fn watch_connection(
    EndpointConnection { client, is_checked }: EndpointConnection,
    dialer: &Dialer,
    chain: &ChainState,
    timing: &LinkTiming,
    updates: &mpsc::Sender<FrontNodeUpdate>,
) -> LndError {
    let connected = FrontNodeUpdate::Connected { client: Box::new(client.clone()), is_checked };
    let _ = updates.send(connected).await;
    let block = Notify::new();
    tokio::select! {
        error = probe(&client, timing) => error,
        refusal = examine(&client, dialer, chain, &block, updates) => refusal,
        () = follow_blocks(&client, chain, &block, updates) => unreachable_watch(&client),
        () = follow_channels(&client, updates) => unreachable_watch(&client),
        () = dialer.proxy_returns(&client) => LndError::Unreachable {
            endpoint: client.endpoint().to_owned(),
            reason: "its proxy is available again, so the stream is moving to the proxy".into(),
        },
    }
}

/// Returns the error for a subscription loop that exited, which only happens when the link stops.
fn unreachable_watch(client: &LndClient) -> LndError {
    LndError::Unreachable { endpoint: client.endpoint().to_owned(), reason: "the link is stopped".into() }
}

/// Probes the node's liveness until it fails, and returns the error.
async fn probe(client: &LndClient, timing: &LinkTiming) -> LndError {
    let mut errors: u32 = 0;
    loop {
        sleep(if errors == 0 { PROBE_INTERVAL } else { PROBE_RETRY }).await;
        let deadline_ms = u64::try_from(timing.answer_timeout.as_millis()).unwrap_or(u64::MAX);
        let silent = planted(Mutant::InfoIsLife)
            && timeout(timing.answer_timeout, client.checked_info()).await.is_err();
        if silent {
            return LndError::Deadline { call: "GetInfo", deadline_ms };
        }
        match timeout(timing.answer_timeout, client.require_active()).await {
            Ok(Ok(())) => errors = 0,
            Err(_) => return LndError::Deadline { call: "GetState", deadline_ms },
            Ok(Err(error @ LndError::NotActive { .. })) => return error,
            Ok(Err(error)) => {
                errors = errors.saturating_add(1);
                if errors >= PROBE_ERRORS_MAX {
                    return error;
                }
            }
        }
    }
}

/// Calls `GetInfo` periodically and after each block, to repeat the preflight checks and read the tip. Returns only if
/// the node must not be used; a missing response is not an error. A revoked macaroon is replaced on the same
/// connection, because a reconnect would drop the interceptor stream.
async fn examine(
    client: &LndClient,
    dialer: &Dialer,
    chain: &ChainState,
    block: &Notify,
    updates: &mpsc::Sender<FrontNodeUpdate>,
) -> LndError {
    // The last response, and until when it may stand for a new one.
    let mut known: Option<(GetInfoResponse, Instant)> = None;
    loop {
        let answer = match known.take() {
            Some((info, until))
                if Instant::now() < until
                    && chain.hears_blocks.load(Ordering::Relaxed)
                    && is_in_chain(client, &info).await =>
            {
                known = Some((info.clone(), until));
                Ok(info)
            }
            _ => {
                client.checked_info().await.inspect(|info| known = Some((info.clone(), reusable_until(info))))
            }
        };
        if dialer.exchange_macaroon(client).await {
            let _ = updates.send(FrontNodeUpdate::Admitted).await;
            continue;
        }
        match answer {
            Ok(info) => {
                let _ = updates.send(FrontNodeUpdate::Checked(Box::new(info.clone()))).await;
                let unix = Duration::from_millis(chain.clock.wall_ms());
                let tip = chain.tips.lock().info(&info, chain.began.elapsed(), unix);
                if let Some(tip) = tip {
                    let _ = updates.send(FrontNodeUpdate::Tip(tip)).await;
                }
            }
            Err(error @ LndError::Refused(_)) => return error,
            Err(error) => {
                tracing::debug!(endpoint = client.endpoint(), %error, "failed to get the chain tip from LND")
            }
        }
        sleep(INFO_PAUSE).await;
        if timeout(INFO_INTERVAL, block.notified()).await.is_ok() {
            known = None;
        }
    }
}

/// LND reads all its channels for `GetInfo`.
fn reusable_until(info: &GetInfoResponse) -> Instant {
    let counts = [info.num_active_channels, info.num_inactive_channels, info.num_pending_channels];
    let channels = if info.synced_to_chain { counts.iter().map(|count| *count as usize).sum() } else { 0 };
    Instant::now() + idle_interval(INFO_INTERVAL, channels)
}

/// Asks the chain backend whether it still has the block of `info`. That costs the same on any node.
async fn is_in_chain(client: &LndClient, info: &GetInfoResponse) -> bool {
    let Ok(hash) = client.block_hash(info.block_height).await else { return false };
    // LND prints block hashes in the reverse of their byte order.
    hex::encode(hash.iter().rev().copied().collect::<Vec<_>>()) == info.block_hash
}

async fn follow_blocks(
    client: &LndClient,
    chain: &ChainState,
    block: &Notify,
    updates: &mpsc::Sender<FrontNodeUpdate>,
) {
    loop {
        chain.hears_blocks.store(false, Ordering::Relaxed);
        if let Ok(mut epochs) = client.block_epochs().await {
            while let Ok(Some(epoch)) = epochs.message().await {
                chain.hears_blocks.store(true, Ordering::Relaxed);
                let tip = chain.tips.lock().epoch(&epoch, chain.began.elapsed());
                if let Some(tip) = tip {
                    let _ = updates.send(FrontNodeUpdate::Tip(tip)).await;
                }
                block.notify_one();
            }
        }
        sleep(SUBSCRIBE_RETRY).await;
    }
}
