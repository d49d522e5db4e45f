//! Reports the total channel balance of the front nodes.

use super::relay::with_missing;
use crate::handlers::RpcResult;
use crate::handlers::context::Context;
use mux_proto::lndapi::lnrpc;
use muxd_replica::link::ChannelSums;
use tonic::Status;

const MSAT_PER_SAT: u64 = 1_000;

/// `lnrpc.Lightning/ChannelBalance`: uses the links' cached balances, which are at most 30 s old while LND is
/// reachable.
pub(super) fn channel_balance(context: &Context) -> RpcResult<lnrpc::ChannelBalanceResponse> {
    let links = (context.links)();
    let known: Vec<ChannelSums> = links.iter().filter_map(|link| link.channels).collect();
    if known.is_empty() {
        return Err(Status::unavailable(
            "this replica does not know the channels of any front node yet: retry, or use another replica",
        ));
    }
    let sum = |part: fn(&ChannelSums) -> u64| known.iter().map(part).fold(0, u64::saturating_add);
    let local_sat = sum(|sums| sums.local_sat);
    #[allow(deprecated, reason = "clients still read `balance`")]
    let balance = lnrpc::ChannelBalanceResponse {
        balance: i64::try_from(local_sat).unwrap_or(i64::MAX),
        pending_open_balance: 0,
        local_balance: amount(local_sat),
        remote_balance: amount(sum(|sums| sums.remote_sat)),
        unsettled_local_balance: amount(sum(|sums| sums.incoming_sat)),
        unsettled_remote_balance: amount(sum(|sums| sums.outgoing_sat)),
        pending_open_local_balance: amount(0),
        pending_open_remote_balance: amount(0),
        custom_channel_data: Default::default(),
    };
    let missing = links.iter().filter(|link| link.channels.is_none()).map(|link| link.alias.clone());
    Ok(with_missing(balance, &missing.collect::<Vec<_>>()))
}

fn amount(sat: u64) -> Option<lnrpc::Amount> {
    Some(lnrpc::Amount { sat, msat: sat.saturating_mul(MSAT_PER_SAT) })
}
