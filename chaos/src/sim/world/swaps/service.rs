//! The API calls of the swap service and of the cluster's operator.

use super::{Swap, wait_for};
use crate::cluster::ReplicaClient;
use crate::payer::invoice::PayableInvoice;
use crate::sim::world::environment::Driver;
use mux_proto::lnrpc::invoice::InvoiceState as LndState;
use mux_proto::mux::v1::{InvoiceState, Settings};
use mux_proto::{invoicesrpc, lnrpc};
use mux_raft::types::{BlockHeight, Preimage};
use tonic::Code;

pub(super) const AMOUNT_MSAT: u64 = 6_000_000;

/// The service assumes that LND cancels this many blocks before `expiry_height`, as LND 0.20 does.
const HOLD_EXPIRY_DELTA: BlockHeight = 12;

/// Retries a call on each replica in turn until it returns a value.
fn call<T: Send + 'static, F: Future<Output = Option<T>> + Send>(
    driver: &mut impl Driver,
    what: &str,
    attempt: impl Fn(ReplicaClient) -> F + Send + 'static,
) -> Result<T, String> {
    let mut result = driver.env().payers.retry(attempt);
    wait_for(driver, what, |_| result.try_recv().ok())
}

pub(super) fn set_margin(driver: &mut impl Driver, blocks: BlockHeight) -> Result<(), String> {
    let settings =
        Settings { margin_blocks: Some(blocks), mpp_timeout_ms: Some(60_000), ..Settings::default() };
    call(
        driver,
        "the settings update",
        move |client| async move { client.update_settings(settings).await.ok() },
    )
}

pub(super) fn add_hold_invoice(
    driver: &mut impl Driver,
    preimage: &Preimage,
) -> Result<PayableInvoice, String> {
    let hash = preimage.payment_hash().0;
    call(driver, "the hold invoice to be created", move |mut client| async move {
        // The lookup makes the replica catch up, and finds the result of an attempt whose response was lost.
        if let Some(invoice) = look_up(&mut client, hash).await {
            return PayableInvoice::parse(&invoice.payment_request).ok();
        }
        let (hash, value_msat) = (hash.to_vec().into(), AMOUNT_MSAT.cast_signed());
        let request = invoicesrpc::AddHoldInvoiceRequest { hash, value_msat, ..Default::default() };
        PayableInvoice::parse(&client.holds.add_hold_invoice(request).await.ok()?.get_ref().payment_request)
            .ok()
    })
}

/// Waits for ACCEPTED, and returns the height at which the service expects the invoice to be canceled.
pub(super) fn wait_for_deadline(
    driver: &mut impl Driver,
    preimage: &Preimage,
) -> Result<BlockHeight, String> {
    let hash = preimage.payment_hash().0;
    call(driver, "the hold invoice to be ACCEPTED", move |mut client| async move {
        let invoice = look_up(&mut client, hash).await.filter(|one| one.state() == LndState::Accepted)?;
        let expiry = invoice.htlcs.iter().map(|htlc| htlc.expiry_height).min()?;
        Some(expiry.cast_unsigned() - HOLD_EXPIRY_DELTA)
    })
}

pub(super) fn settle_swap(driver: &mut impl Driver, swap: &Swap) -> Result<(), String> {
    let preimage = swap.preimage.0;
    let result = call(driver, "SettleInvoice of an accepted hold invoice", move |mut client| async move {
        let request = invoicesrpc::SettleInvoiceMsg { preimage: preimage.to_vec().into() };
        match client.holds.settle_invoice(request).await {
            Ok(_) => Some(Ok(())),
            Err(status) if status.code() == Code::Unknown && status.message().starts_with("invoice ") => {
                Some(Err(status.message().to_owned()))
            }
            Err(_) => None,
        }
    })?;
    result
        .map_err(|why| format!("a settle before the reported deadline was refused ({why}): {:?}", swap.parts))
}

/// Waits until the cluster reports the invoice state that matches what LND collected.
pub(super) fn wait_for_final_state(
    driver: &mut impl Driver,
    preimage: &Preimage,
    is_whole: bool,
) -> Result<(), String> {
    let hash = preimage.payment_hash();
    let state = if is_whole { InvoiceState::Settled } else { InvoiceState::Partial };
    let mut wait = || {
        call(driver, &format!("{hash} to be {state:?}"), move |client| async move {
            (client.invoice(hash).await.ok()??.state() == state).then_some(())
        })
    };
    // The verification reads hundreds of blocks one after another, which is slow on the worst networks.
    wait().or_else(|_| wait())
}

async fn look_up(client: &mut ReplicaClient, hash: [u8; 32]) -> Option<lnrpc::Invoice> {
    let request = lnrpc::PaymentHash { r_hash: hash.to_vec().into(), ..Default::default() };
    Some(client.lightning.lookup_invoice(request).await.ok()?.into_inner())
}
