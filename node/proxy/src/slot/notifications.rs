use super::retries::RETRY;
use mux_proto::lnrpc::Channel;
use mux_proto::lnrpc::channel_event_update::{Channel as Changed, UpdateType};
use muxd_front_node::{ChannelSnapshot, Commitment, LndClient, LocalLnd, LoggedErrors, commitment, listing};
use muxd_lightning::htlc::HtlcId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep};

/// How often the macaroon file is checked for a rotation.
const MACAROON_INTERVAL: Duration = Duration::from_secs(1);

/// Information from LND that does not arrive on the interceptor stream.
pub(super) enum LndNotification {
    Block(u32),
    /// A channel list: the duration of the call, the list, and the incoming HTLCs that LND has already forwarded.
    Listed(Duration, ChannelSnapshot, BTreeSet<HtlcId>),
    Committed(u64, Commitment),
    /// LND runs without `--requireinterceptor`.
    NotRequired,
    /// LND runs without `--store-final-htlc-resolutions`.
    NoRecords,
}

/// Reports blocks, commitments and missing LND flags, and lists the pending HTLCs whenever `ask` is notified. Also
/// picks up a rotated macaroon.
pub(super) async fn follow(
    client: LndClient,
    lnd: LocalLnd,
    notifications: mpsc::Sender<LndNotification>,
    ask: Arc<Notify>,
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
            let _ = notifications
                .send(LndNotification::Listed(took, listing(&channels), forwarded(&channels)))
                .await;
        }
    };
    let commitments = async {
        loop {
            if let Ok(mut events) = client.channel_events().await {
                while let Ok(Some(event)) = events.message().await {
                    if event.r#type() == UpdateType::ChannelUpdate
                        && let Some(Changed::UpdatedChannel(update)) = event.channel
                        && let Some(channel) = update.channel
                    {
                        let _ = notifications
                            .send(LndNotification::Committed(channel.chan_id, commitment(&channel)))
                            .await;
                    }
                }
            }
            sleep(RETRY).await;
        }
    };
    tokio::join!(blocks, macaroon, lists, commitments, report_missing_flags(&client, &notifications));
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
