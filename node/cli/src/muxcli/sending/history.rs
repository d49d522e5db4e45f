//! `muxcli payment list` and `muxcli payment show`.

use super::args::{PaymentListArgs, PaymentStateArg};
use super::view::{PAYMENT_HEADER, payment_json, payment_row, payment_text};
use crate::muxcli::connect::{Client, SendingApi};
use crate::muxcli::failover::CallEffect;
use crate::muxcli::failure::Failure;
use crate::muxcli::output::{self, render};
use crate::muxcli::paged_list::PagedList;
use mux_proto::mux::v1::{
    GetOutgoingPaymentRequest, ListOutgoingPaymentsRequest, OutgoingPayment, OutgoingPaymentState,
};
use mux_raft::types::PaymentHash;

/// Returns the latest payment of a hash.
pub(super) async fn get(client: &mut Client, hash: &PaymentHash) -> Result<OutgoingPayment, Failure> {
    let request = GetOutgoingPaymentRequest { hash: hash.0.to_vec().into() };
    client.call(CallEffect::Reads, request, SendingApi::get_outgoing_payment).await
}

pub(super) async fn show(client: &mut Client, hash: &PaymentHash, as_json: bool) -> Result<String, Failure> {
    let payment = get(client, hash).await?;
    Ok(render(as_json, &payment_json(&payment), &payment_text(&payment)))
}

/// Prints each page as it arrives.
pub(super) async fn list(client: &mut Client, args: &PaymentListArgs, as_json: bool) -> Result<(), Failure> {
    let mut listed =
        if as_json { PagedList::json("payments") } else { PagedList::table(&PAYMENT_HEADER, "No payments.") };
    let state = match args.state {
        None => OutgoingPaymentState::Unspecified,
        Some(PaymentStateArg::InFlight) => OutgoingPaymentState::InFlight,
        Some(PaymentStateArg::Succeeded) => OutgoingPaymentState::Succeeded,
        Some(PaymentStateArg::Failed) => OutgoingPaymentState::Failed,
    };
    let from_ms = args.from.as_ref().map_or(0, |period| period.start);
    let to_ms = args.to.as_ref().map_or(0, |period| period.end.max(1));
    if to_ms != 0 && from_ms >= to_ms {
        return Err(Failure::Usage("the period is empty: --from must be before --to".into()));
    }
    let (mut left, mut before_index) = (args.limit, args.before.unwrap_or(0));
    // A page with fewer payments than requested does not mean that the list is complete.
    while left > 0 {
        let application = args.app.clone().unwrap_or_default();
        let request = ListOutgoingPaymentsRequest {
            before_index,
            limit: left,
            state: state.into(),
            from_ms,
            to_ms,
            application,
            reference: args.reference.clone().unwrap_or_default(),
            ..Default::default()
        };
        let page = client.call(CallEffect::Reads, request, SendingApi::list_outgoing_payments).await?;
        left = left.saturating_sub(u32::try_from(page.payments.len()).unwrap_or(u32::MAX));
        before_index = page.next_before_index;
        let text = match &mut listed {
            PagedList::Json(list) => list.page(page.payments.iter().map(payment_json)),
            PagedList::Table(list) => list.page(page.payments.iter().map(payment_row)),
        };
        if !output::print_page(&text)? {
            return Ok(());
        }
        if before_index == 0 {
            break;
        }
    }
    output::print(&match listed {
        PagedList::Json(list) => list.end(&[("next_before_index", before_index.into())]),
        PagedList::Table(list) => list.end(),
    })
}
