use super::retries::RETRY;
use mux_proto::lnrpc::Channel;
use mux_proto::lnrpc::channel_event_update::{Channel as Changed, UpdateType};
use muxd_front_node::{Commitment, Listing, Told, commitment, listing};
use muxd_front_node::{LndClient, Neighbour};
use muxd_lightning::htlc::HtlcId;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep};

/// How often the macaroon file is checked for a rotation.
const MACAROON_INTERVAL: Duration = Duration::from_secs(1);

/// What LND tells of itself, on a connection.
pub(super) enum News {
    Block(u32),
    /// How long LND took for it, and those that it has sent on.
    Listed(Duration, Listing, BTreeSet<HtlcId>),
    Committed(u64, Commitment),
    /// It runs without `--requireinterceptor`.
    NotRequired,
    /// It runs without `--store-final-htlc-resolutions`.
    NoRecords,
}

/// Tells of blocks, of flags that are missing, and, when it is asked, what is pending.
pub(super) async fn follow(client: LndClient, lnd: Neighbour, told: mpsc::Sender<News>, ask: Arc<Notify>) {
    let blocks = async {
        let mut troubles = Told::default();
        loop {
            match client.block_epochs().await {
                Ok(mut epochs) => {
                    troubles.forget();
                    while let Ok(Some(epoch)) = epochs.message().await {
                        let _ = told.send(News::Block(epoch.height)).await;
                    }
                }
                Err(error) if troubles.is_news(&error.to_string()) => {
                    tracing::warn!(%error, "LND tells of no blocks: nobody knows which refusals come too late for it");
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
        let mut troubles = Told::default();
        loop {
            ask.notified().await;
            let (channels, took) = loop {
                let asked = Instant::now();
                match client.list_channels_patiently().await {
                    Ok(channels) => break (channels, asked.elapsed()),
                    Err(error) if troubles.is_news(&error.to_string()) => {
                        tracing::warn!(%error, "HTLCs for others wait: LND does not list what it has");
                    }
                    Err(_) => {}
                }
                sleep(RETRY).await;
            };
            troubles.forget();
            let _ = told.send(News::Listed(took, listing(&channels), forwarded(&channels))).await;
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
                        let _ = told.send(News::Committed(channel.chan_id, commitment(&channel))).await;
                    }
                }
            }
            sleep(RETRY).await;
        }
    };
    // However long its chain backend takes.
    let flags = async {
        let info = loop {
            match client.checked_info().await {
                Ok(info) => break info,
                Err(_) => sleep(RETRY).await,
            }
        };
        let missing = match (info.require_htlc_interceptor, info.store_final_htlc_resolutions) {
            (false, _) => News::NotRequired,
            (true, false) => News::NoRecords,
            (true, true) => return,
        };
        let _ = told.send(missing).await;
    };
    tokio::join!(blocks, macaroon, lists, commitments, flags);
}

/// Incoming HTLCs that have an outgoing half. On a channel they are numbered by who sent them.
fn forwarded(channels: &[Channel]) -> BTreeSet<HtlcId> {
    let htlcs = channels.iter().flat_map(|channel| {
        let incoming = channel.pending_htlcs.iter().filter(|htlc| htlc.incoming);
        let forwarded = incoming.filter(|htlc| htlc.forwarding_channel != 0);
        forwarded.map(|htlc| HtlcId { chan_id: channel.chan_id, htlc_id: htlc.htlc_index })
    });
    htlcs.collect()
}
