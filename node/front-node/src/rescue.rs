//! The protective force-close, for a proxy and for a link.
//!
//! LND defends an HTLC only if it has stored the preimage. LND 0.22 does that for a SETTLE that reaches the channel's link,
//! but not while the peer is offline, and LND 0.21 never does. The peer could then take the money back. The channel is
//! therefore force-closed, and the HTLC is settled again if LND delivers it from the chain.

use crate::deltas::LND_BROADCAST_DELTA;
use crate::{LndClient, LndError};
use mux_machine::machine::model::LND_INTERCEPT_DELTA;
use mux_machine::mutant::{Mutant, planted};
use mux_machine::types::{BlockHeight, Msat, Preimage};
use mux_proto::lnrpc::{ChannelPoint, channel_point::FundingTxid};
use std::collections::BTreeMap;
use tonic::Code;

/// How long a late settle may take off chain before its channel is closed.
pub const OFF_CHAIN_GRACE_MS: u64 = 10_000;

/// LND's default dust limit. A smaller HTLC has no on-chain output, so it can only be paid off chain, and a force-close
/// loses it. On a channel without anchors, the effective limit is higher by the fee of the claim.
pub const DUST_LIMIT: Msat = Msat(354_000);

/// The pause between two attempts to force-close a channel at the same block height.
const CLOSE_RETRY_MS: u64 = 10_000;

/// Returns the height from which a settled HTLC needs a force-close.
#[must_use]
pub fn close_height(expiry: BlockHeight, margin: BlockHeight) -> BlockHeight {
    let margin = if planted(Mutant::ClosesTooLate) { 4 } else { margin };
    expiry.saturating_sub(LND_BROADCAST_DELTA.saturating_add(margin))
}

/// What a link or a proxy knows about an HTLC that is decided to settle, and is not final.
#[derive(Clone, Copy, Debug)]
pub struct PendingSettle {
    /// The HTLC's [`close_height`], or `None` if it must never cause a force-close.
    pub close_height: Option<BlockHeight>,
    /// The CLTV expiry.
    pub expiry: BlockHeight,
    /// Whether the channel has closed.
    pub is_on_chain: bool,
    /// Whether its outcome can no longer be determined. Only a link knows that.
    pub is_unconfirmed: bool,
    /// For how long it could have settled off chain. `None` if its peer is known to be offline, or the time is unknown.
    pub waited_ms: Option<u64>,
}

/// What a [`PendingSettle`] needs at one block height.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Danger {
    /// It can wait, or nothing helps any more.
    None,
    /// Its channel must be force-closed now.
    NeedsClose,
    /// It is on chain, and LND must claim it before it expires.
    NeedsClaim,
}

impl PendingSettle {
    /// Returns what the HTLC needs.
    #[must_use]
    pub fn danger(self, height: BlockHeight) -> Danger {
        let blocks_left = self.expiry.saturating_sub(height);
        // A separate alarm covers an UNCONFIRMED HTLC that is on chain or expired. Any other may still have an open channel, if
        // its front node was removed and added again. `ListChannels` cannot rule that out, because it omits borked channels.
        let is_past_help = if self.is_on_chain {
            self.is_unconfirmed || blocks_left == 0
        } else {
            self.is_unconfirmed && blocks_left == 0
        };
        let may_settle =
            self.waited_ms.is_some_and(|ms| ms < OFF_CHAIN_GRACE_MS) && blocks_left > LND_INTERCEPT_DELTA;
        if is_past_help || self.close_height.is_none_or(|close_height| height < close_height) {
            Danger::None
        } else if self.is_on_chain {
            Danger::NeedsClaim
        } else if may_settle {
            Danger::None
        } else {
            Danger::NeedsClose
        }
    }
}

/// The last attempt to close each channel. An attempt can have no effect without failing (LND may not list the channel), so
/// attempts are repeated until the HTLCs are on chain or final.
#[derive(Debug, Default)]
pub struct CloseAttempts(BTreeMap<u64, CloseAttempt>);

#[derive(Clone, Copy, Debug)]
struct CloseAttempt {
    height: BlockHeight,
    /// `None` while the attempt is in flight.
    ended_ms: Option<u64>,
}

impl CloseAttempts {
    /// Takes the due HTLCs with their channel ids, and returns the channels on which an attempt begins.
    pub fn begin<T>(
        &mut self,
        due: impl IntoIterator<Item = (u64, T)>,
        height: BlockHeight,
        now_ms: u64,
    ) -> BTreeMap<u64, Vec<T>> {
        self.0.retain(|_, last| {
            last.ended_ms.is_none_or(|at| height <= last.height && now_ms < at.saturating_add(CLOSE_RETRY_MS))
        });
        let mut begun = BTreeMap::<_, Vec<_>>::new();
        for (chan_id, htlc) in due.into_iter().filter(|(chan_id, _)| !self.0.contains_key(chan_id)) {
            begun.entry(chan_id).or_default().push(htlc);
        }
        self.0.extend(begun.keys().map(|chan_id| (*chan_id, CloseAttempt { height, ended_ms: None })));
        begun
    }

    /// Records the end of an attempt, successful or not.
    pub fn end(&mut self, chan_id: u64, now_ms: u64) {
        self.0.get_mut(&chan_id).into_iter().for_each(|attempt| attempt.ended_ms = Some(now_ms));
    }
}

/// What an attempt to force-close a channel has found out.
#[derive(Debug, Default)]
pub struct CloseFindings {
    /// The indexes of the HTLCs that LND has resolved.
    pub resolved: Vec<u64>,
    /// Whether a closing transaction has confirmed. LND does not deliver an HTLC from the chain if it has the preimage.
    pub is_on_chain: bool,
}

/// Force-closes a channel if one of these incoming HTLCs (index and preimage) is still pending on it, and logs a failure.
///
/// LND gets the preimages first. It then bumps the commitment's fee to meet the HTLCs' expiry, and closes the channel by itself
/// if this function cannot. A peer can make LND mark a channel as borked; `ListChannels` omits such a channel, so its channel
/// point is known only if this client listed it earlier.
pub async fn force_close(
    client: &LndClient,
    alias: &str,
    chan_id: u64,
    htlcs: Vec<(u64, Option<Preimage>)>,
) -> CloseFindings {
    let (mut resolved, mut unresolved) = (Vec::new(), Vec::new());
    for (htlc_id, preimage) in htlcs {
        // The caller may lag behind LND, for example after an outage.
        if let Ok(Some(_)) = client.lookup_htlc(chan_id, htlc_id).await {
            resolved.push(htlc_id);
            continue;
        }
        unresolved.push(htlc_id);
        if let Some(preimage) = preimage.filter(|_| !planted(Mutant::PreimageNotStored))
            && let Err(error) = client.store_preimage(&preimage).await
        {
            tracing::error!(
                front_node = %alias, chan_id, htlc_id, %error,
                "CRITICAL: could not store a preimage in LND; check with `lncli pendingchannels` that the channel is \
                 closing, and use `lncli wallet bumpforceclosefee` if its commitment does not confirm"
            );
        }
    }
    let closed = close_for(client, chan_id, unresolved).await;
    let is_on_chain = closed.as_ref().is_err_and(LndError::is_closed_already);
    match closed {
        Ok(true) => {
            tracing::error!(front_node = %alias, chan_id, "force-closing a channel to save settled HTLCs")
        }
        Err(error) if !is_on_chain && !error.is_closing_already() => {
            tracing::error!(front_node = %alias, chan_id, %error, "CRITICAL: the force-close failed");
        }
        Ok(false) | Err(_) => {}
    }
    CloseFindings { resolved, is_on_chain }
}

/// Returns whether the channel had to be closed.
async fn close_for(client: &LndClient, chan_id: u64, mut htlc_ids: Vec<u64>) -> Result<bool, LndError> {
    let channels = client.list_channels_patiently().await?;
    if let Some(channel) = channels.iter().find(|channel| channel.chan_id == chan_id) {
        htlc_ids
            .retain(|id| channel.pending_htlcs.iter().any(|htlc| htlc.incoming && htlc.htlc_index == *id));
    }
    let Some(point) = client.channel_point(chan_id).filter(|_| !htlc_ids.is_empty()) else {
        return Ok(false);
    };
    let message = format!("invalid channel point {point:?}");
    let point =
        parse_point(&point).ok_or(LndError::Rpc { call: "CloseChannel", code: Code::NotFound, message })?;
    client.force_close(point).await.map(|()| true)
}

/// Parses a channel point of the form `txid:index`.
fn parse_point(text: &str) -> Option<ChannelPoint> {
    let (txid, index) = text.split_once(':')?;
    Some(ChannelPoint {
        output_index: index.parse().ok()?,
        funding_txid: Some(FundingTxid::FundingTxidStr(txid.to_owned())),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channel_points_are_read_as_lnd_prints_them() {
        let point = parse_point("ab:7").unwrap();
        assert_eq!(point.output_index, 7);
        assert_eq!(point.funding_txid, Some(FundingTxid::FundingTxidStr("ab".into())));
        assert!(parse_point("ab").is_none() && parse_point("ab:x").is_none());
    }
}
