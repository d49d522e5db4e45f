//! Reports the total channel balance of the front nodes, or what one application has contributed to it.

use crate::handlers::shared::RpcResult;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::relay::with_missing;
use mux_proto::lnrpc;
use mux_raft::machine::ScopedState;
use mux_raft::machine::model::InvoiceState;
use mux_raft::types::ApplicationId;
use muxd_replica::link::ChannelSums;
use tonic::{Response, Status};

const MSAT_PER_SAT: u64 = 1_000;

/// `lnrpc.Lightning/ChannelBalance`: uses the links' cached balances, which are at most 30 s old while LND is
/// reachable.
pub(super) fn channel_balance(context: &Context) -> RpcResult<lnrpc::ChannelBalanceResponse> {
    if let Some(application) = context.scope().application() {
        return Ok(Response::new(only_local(context.read(|state| net_received_msat(state, application)))));
    }
    let links = (context.links)();
    let known: Vec<ChannelSums> = links.iter().filter_map(|link| link.channels).collect();
    if known.is_empty() {
        return Err(Status::unavailable(
            "this replica does not know the channels of any front node yet: retry, or use another replica",
        ));
    }
    let sum = |part: fn(&ChannelSums) -> u64| known.iter().map(part).fold(0, u64::saturating_add);
    let balance = lnrpc::ChannelBalanceResponse {
        remote_balance: amount(sum(|sums| sums.remote_sat)),
        unsettled_local_balance: amount(sum(|sums| sums.incoming_sat)),
        unsettled_remote_balance: amount(sum(|sums| sums.outgoing_sat)),
        ..only_local(sum(|sums| sums.local_sat).saturating_mul(MSAT_PER_SAT))
    };
    let missing = links.iter().filter(|link| link.channels.is_none()).map(|link| link.alias.clone());
    Ok(with_missing(balance, &missing.collect::<Vec<_>>()))
}

/// Returns what an application has received minus what it has paid, or 0 if it has paid more. Applications compare this
/// with what they owe their users, so it covers every invoice that is shown as SETTLED.
fn net_received_msat(state: ScopedState<'_>, application: ApplicationId) -> u64 {
    let in_memory = state.invoices_settled(1..=u64::MAX).map(|invoice| match &invoice.set {
        Some(set) if invoice.state == InvoiceState::Settling => set.sum_msat.0,
        _ => invoice.received_msat.0,
    });
    let received =
        in_memory.fold(state.unscoped().applications.received_by(application).0, u64::saturating_add);
    let paid = state.sending_totals();
    received.saturating_sub(paid.sent_msat).saturating_sub(paid.fees_msat)
}

#[allow(deprecated, reason = "clients still read `balance`")]
fn only_local(msat: u64) -> lnrpc::ChannelBalanceResponse {
    let sat = msat / MSAT_PER_SAT;
    lnrpc::ChannelBalanceResponse {
        balance: i64::try_from(sat).unwrap_or(i64::MAX),
        pending_open_balance: 0,
        local_balance: Some(lnrpc::Amount { sat, msat }),
        remote_balance: amount(0),
        unsettled_local_balance: amount(0),
        unsettled_remote_balance: amount(0),
        pending_open_local_balance: amount(0),
        pending_open_remote_balance: amount(0),
        custom_channel_data: Default::default(),
    }
}

fn amount(sat: u64) -> Option<lnrpc::Amount> {
    Some(lnrpc::Amount { sat, msat: sat.saturating_mul(MSAT_PER_SAT) })
}
