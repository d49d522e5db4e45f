//! Faults of a simulated LND node. Each returns `None` if the node is down or the fault has no target.

use crate::{cluster::Lnd, ledger::unix_ms};
use mux_proto::lndsim::v1::{
    ChannelRef, CutStreamsRequest, ForceCloseRequest, OpenChannelRequest, Power, RestartRequest,
    SetHeightRequest, SetStageLimitRequest, Stage, channel_entry::Status, cut_streams_request::Mode,
    force_close_request::Commitment, restart_request::Phase,
};

/// Number of times that each peer reconnects in a replay storm.
const FLAPS: usize = 3;

/// The age from which a pending dust HTLC counts as delayed by an outage, in milliseconds.
const DELAYED_MS: u64 = 15_000;

/// Details to append to the fault's description (may be empty), or `None` if the fault was not possible.
pub(super) type FaultDetails = Option<String>;

pub(super) async fn restart(lnd: &Lnd, chance: u64) -> FaultDetails {
    let down = Phase { power: Power::Down.into(), duration_ms: chance / 2 % 3_000 };
    let starting = Phase { power: Power::RpcActive.into(), duration_ms: chance / 4 % 300 };
    let graceful = chance.is_multiple_of(2);
    let request = RestartRequest { phases: vec![down, starting], graceful, peers_stay_offline: false };
    lnd.control().restart(request).await.ok()?;
    Some(format!(", down for {} ms", down.duration_ms))
}

pub(super) async fn cut_streams(lnd: &Lnd, chance: u64) -> FaultDetails {
    let mode = if chance.is_multiple_of(4) { Mode::Stall } else { Mode::Reset };
    let request = CutStreamsRequest {
        mode: mode.into(),
        hold_slot_ms: chance / 4 % 1_500,
        all_connections: chance.is_multiple_of(2),
    };
    lnd.control().cut_streams(request).await.ok()?;
    Some(if mode == Mode::Stall { ", stalled silently".into() } else { String::new() })
}

/// Makes the node replay every held HTLC several times.
pub(super) async fn storm(lnd: &Lnd) -> FaultDetails {
    for _ in 0..FLAPS {
        for channel in lnd.state().await.ok()?.channels {
            let active = channel.status() == Status::Open && channel.active;
            if active {
                lnd.control().peer_flap(ChannelRef { chan_id: channel.chan_id }).await.ok()?;
            }
        }
    }
    Some(String::new())
}

/// Makes the node withhold HTLC resolutions, either in its mailbox or after sending them to the peer but before signing
/// a commitment.
pub(super) async fn hold_answers(lnd: &Lnd, chance: u64) -> FaultDetails {
    let limit = if chance.is_multiple_of(2) { Stage::Mailbox } else { Stage::Sent };
    let request = SetStageLimitRequest { chan_id: 0, limit: limit.into(), release_after_ms: 0 };
    lnd.control().set_stage_limit(request).await.ok()?;
    Some(format!(", resolutions stop at {}", limit.as_str_name()))
}

/// Restarts the node so that it loses the withheld resolutions, and undoes [`hold_answers`].
pub(super) async fn lose_answers(lnd: &Lnd) {
    let request = RestartRequest { phases: Vec::new(), graceful: false, peers_stay_offline: false };
    // A node that is down has already lost the resolutions. Its control API still works.
    let _ = lnd.control().restart(request).await;
    let limit = Stage::Final.into();
    let _ =
        lnd.control().set_stage_limit(SetStageLimitRequest { chan_id: 0, limit, release_after_ms: 0 }).await;
}

/// Force-closes one channel with its pending HTLCs, and opens a replacement.
///
/// Spares a channel with a dust HTLC that is delayed by an outage that lasted until `outage_until_ms`. No cluster can
/// settle such an HTLC before the close, and it has no output to claim afterwards.
pub(super) async fn force_close(lnd: &Lnd, chance: u64, outage_until_ms: u64) -> FaultDetails {
    let mut delayed = lnd.books().await.ok()?.htlcs;
    let added_before_ms = outage_until_ms.min(unix_ms() - DELAYED_MS);
    delayed.retain(|htlc| htlc.dust && htlc.r#final.is_none() && htlc.added_unix_ms < added_before_ms);
    let channels = lnd.state().await.ok()?.channels;
    // Keep the channel with outbound liquidity open, because forwards leave through it.
    let incoming =
        channels.iter().filter(|one| one.status() == Status::Open && one.remote_msat > one.local_msat);
    let incoming: Vec<_> =
        incoming.filter(|one| delayed.iter().all(|htlc| htlc.chan_id != one.chan_id)).collect();
    let channel = incoming.get(usize::try_from(chance).unwrap_or(0) % incoming.len().max(1))?;
    lnd.control().open_channel(OpenChannelRequest::default()).await.ok()?;
    let request = ForceCloseRequest {
        chan_id: channel.chan_id,
        commitment: Commitment::Local.into(),
        wait_for_block: false,
    };
    lnd.control().force_close(request).await.ok()?;
    Some(format!(", with {} HTLCs", channel.pending_htlcs))
}

/// Mines blocks on the chain that all nodes share. A node that is down sees the new tip when it is back.
pub(crate) async fn mine(lnds: &[Lnd], blocks: u32) -> FaultDetails {
    let mut height = 0;
    for lnd in lnds {
        height = height.max(lnd.state().await.ok()?.chain.unwrap_or_default().tip_height);
    }
    for lnd in lnds {
        lnd.control().set_height(SetHeightRequest { height: height + blocks }).await.ok()?;
    }
    Some(format!(" and all other nodes, new height {}", height + blocks))
}
