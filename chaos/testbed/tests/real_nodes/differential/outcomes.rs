//! Compares invoices whose preimage is released while the direct peer does not respond.

use super::pair::{Kind, Pair, Responses};
use super::steps::{self, preimages};
use crate::network::{Backend, CSV_DELAY, Network, TIMEOUT};
use mux_proto::invoicesrpc::CancelInvoiceMsg;
use mux_proto::lnrpc::{Invoice, ListInvoiceRequest, invoice::InvoiceState};
use mux_testbed::cluster::until;
use std::collections::HashMap;

/// An amount that is worth a claim on chain, and one that has no output.
const LARGE_MSAT: u64 = 400_000_000;
const DUST_MSAT: u64 = 100_000;

/// Adds a hold invoice on both sides, and pays it in these parts.
async fn accepted(pair: &mut Pair<'_>, parts: &[u64]) -> usize {
    let (at, total_msat) = (pair.twins.len(), parts.iter().sum::<u64>());
    let request = Invoice { value_msat: total_msat.cast_signed(), cltv_expiry: 400, ..Default::default() };
    pair.add("AddHoldInvoice", Kind::Hold, &request, preimages()).await;
    for part in parts {
        pair.send_part(at, *part, total_msat, HashMap::new()).await;
    }
    pair.observe(at, |found| found.state() == InvoiceState::Accepted).await;
    at
}

/// Pauses the payer, and settles the invoices.
async fn release(pair: &mut Pair<'_>, invoices: &[usize]) {
    pair.network.payers[0].process.pause().unwrap();
    for at in invoices {
        steps::send_preimage(pair, *at).await;
        pair.observe(*at, |found| found.state() == InvoiceState::Accepted && found.preimage_released).await;
    }
    steps::compare_list(pair, ListInvoiceRequest { pending_only: true, ..Default::default() }).await;
}

scenario!([lnd_0_22_bbolt]: a_delayed_claimed_or_partly_lost_payment_is_shown_as_by_lnd);
async fn a_delayed_claimed_or_partly_lost_payment_is_shown_as_by_lnd(backend: Backend) {
    let mut network = Network::start(backend.without_delay(), &["payer"], &["alice"], false).await;
    let pair = &mut Pair::new(&mut network).await;
    pair.comparison.allows_late_outcomes = true;

    pair.network.step("the payer is paused while the invoice is settled");
    let delayed = accepted(pair, &[LARGE_MSAT]).await;
    release(pair, &[delayed]).await;
    steps::cancel(pair, delayed).await;
    steps::delete(pair, delayed).await;
    pair.network.payers[0].process.resume().unwrap();
    pair.observe(delayed, |found| found.state() == InvoiceState::Settled).await;

    pair.network.step("the front node force-closes, which loses the dust");
    let (claimed, partial) =
        (accepted(pair, &[LARGE_MSAT]).await, accepted(pair, &[LARGE_MSAT, DUST_MSAT]).await);
    let lost = accepted(pair, &[DUST_MSAT]).await;
    release(pair, &[claimed, partial, lost]).await;
    pair.twins.iter_mut().for_each(|twin| twin.sent.clear());
    pair.network.payers[0].process.kill().await.unwrap();
    pair.network.fronts[0].force_close().await;
    let mine = async |blocks| {
        pair.network.chain.mine(blocks).await;
        pair.network.fronts[0].follow(&pair.network.chain).await.unwrap();
    };
    // The cluster has its proof after 6 blocks. LND waits for the second stage of its claim.
    for (side, blocks) in [(1, 1), (0, CSV_DELAY / 20)] {
        let ended = || async {
            mine(blocks).await;
            let found = [pair.look_up(claimed).await, pair.look_up(partial).await];
            found
                .iter()
                .all(|both| both[side].as_ref().unwrap().state() != InvoiceState::Accepted)
                .then_some(())
        };
        until("the HTLCs are resolved on chain", 3 * TIMEOUT, ended).await.unwrap();
    }
    pair.observe(claimed, |found| found.state() == InvoiceState::Settled).await;
    for (at, paid_msat) in [(partial, LARGE_MSAT.cast_signed()), (lost, 0)] {
        pair.observe(at, |found| (found.state(), found.amt_paid_msat) == (InvoiceState::Canceled, paid_msat))
            .await;
        steps::send_preimage(pair, at).await;
        steps::delete(pair, at).await;
        let request =
            |side: usize| CancelInvoiceMsg { payment_hash: pair.twins[at].added[side].r_hash.clone() };
        let [lnd, own]: Responses<()> = pair.call("/invoicesrpc.Invoices/CancelInvoice", request).await;
        assert_eq!((lnd.is_ok(), own.unwrap_err().message()), (true, "invoice already settled"));
    }
    for pending_only in [true, false] {
        steps::compare_list(pair, ListInvoiceRequest { pending_only, ..Default::default() }).await;
    }
    pair.compare_subscriptions().await;
    pair.comparison.assert_no_differences();
    network.end().await;
}
