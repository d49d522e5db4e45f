//! Force-closes a channel so that LND claims a settled HTLC on chain.

use mux_proto::lnrpc::{ChannelPoint, channel_point::FundingTxid};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::Preimage;
use muxd_front_node::{LndClient, LndError, RENEW_JOIN_FILE};
use tonic::Code;

/// Force-closes a channel if one of these incoming HTLCs (index and preimage) is still pending on it.
///
/// LND gets the preimages first. It then bumps the commitment's fee to meet the HTLCs' expiry, and closes the channel by itself
/// if this function cannot. A peer can make LND mark a channel as borked; `ListChannels` omits such a channel, so its channel
/// point is known only if this replica listed it earlier.
pub(crate) async fn force_close(
    client: &LndClient,
    alias: &str,
    chan_id: u64,
    htlcs: Vec<(u64, Option<Preimage>)>,
) -> Result<(), LndError> {
    const CALL: &str = "CloseChannel";
    let mut unresolved = Vec::new();
    for (htlc_id, preimage) in htlcs {
        // The Raft log may lag behind LND, for example after an outage of the cluster.
        if let Ok(Some(_)) = client.lookup_htlc(chan_id, htlc_id).await {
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
    let channels = client.list_channels_patiently().await?;
    if let Some(channel) = channels.iter().find(|channel| channel.chan_id == chan_id) {
        unresolved
            .retain(|id| channel.pending_htlcs.iter().any(|htlc| htlc.incoming && htlc.htlc_index == *id));
    }
    let Some(point) = client.channel_point(chan_id).filter(|_| !unresolved.is_empty()) else { return Ok(()) };
    let message = format!("invalid channel point {point:?}");
    let point = parse_point(&point).ok_or(LndError::Rpc { call: CALL, code: Code::NotFound, message })?;
    match client.force_close(point).await {
        Ok(()) => {
            tracing::error!(front_node = %alias, chan_id, "force-closing a channel to save settled HTLCs")
        }
        Err(error) if error.is_closing_already() => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Warns that the macaroon does not permit `CloseChannel`, before a protective force-close needs it.
pub(crate) fn warn_cannot_close(alias: &str) {
    tracing::warn!(
        front_node = %alias,
        "this replica's macaroon does not permit CloseChannel, so hold invoices are unprotected: a peer that stays \
         offline or stops signing gets a settled HTLC back unless you force-close its channel when the alarm fires; to add \
         uri:/lnrpc.Lightning/CloseChannel and uri:/lnrpc.Lightning/AddInvoice, {RENEW_JOIN_FILE}"
    );
}

pub(crate) fn warn_cannot_store_preimages(alias: &str) {
    tracing::warn!(
        front_node = %alias,
        "this replica's macaroon does not permit AddInvoice, so LND cannot bump the fee of a protective force-close; \
         to add uri:/lnrpc.Lightning/AddInvoice, {RENEW_JOIN_FILE}"
    );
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
