//! A watch-only front node, whose keys are in another LND.

use super::payouts::{Payouts, succeeded};
use super::{Backend, HoldInvoice, Lnd, Network, PAYER, Payee, TIMEOUT, invoice, proxy, wait_until};
use crate::{holds::assert_collected, proofs::protective_force_close};
use mux_proto::{lnrpc::WalletState, mux::v1::InvoiceState};

/// Starts a signer with a copy of the front node's wallet, and makes the front node delete its private keys.
async fn move_keys_to_signer(network: &mut Network) -> Lnd {
    let (dir, front) = (network.dir.0.path(), &mut network.fronts[0]);
    front.stop().await;
    let wallet_dir = dir.join("signer/data/chain/bitcoin").join(network.backend.network);
    std::fs::create_dir_all(&wallet_dir).unwrap();
    std::fs::copy(front.macaroon_file().with_file_name("wallet.db"), wallet_dir.join("wallet.db")).unwrap();
    let signer = Lnd::start(network.backend.without_delay(), dir, "signer", &network.fronts_chain, &[]).await;
    signer.wait_state(WalletState::ServerActive).await;
    let flags = vec![
        "--remotesigner.enable".to_owned(),
        "--remotesigner.migrate-wallet-to-watch-only".to_owned(),
        format!("--remotesigner.rpchost={}", signer.grpc),
        format!("--remotesigner.tlscertpath={}", signer.tls_cert.display()),
        format!("--remotesigner.macaroonpath={}", signer.macaroon_file().display()),
        // Otherwise a check that happens to run during the signer's restart stops LND.
        "--healthcheck.remotesigner.attempts=0".to_owned(),
    ];
    front.restart_with(flags).await;
    signer
}

async fn receive_and_send(setup: &Payouts) {
    let network = &setup.network;
    let payment = network.pay_over(network.channel_to(0).await, &invoice(&network.clients()).await).await;
    network.agree(&[payment]).await;
    let payment = setup.order_at_peer().await.send(&setup.clients[0]).await.unwrap();
    assert!(succeeded(&payment), "{payment:?}");
    setup.assert_ledger_equals_channel().await;
}

scenario!([lnd_0_22_bbolt]: a_watch_only_node_receives_pays_and_claims_on_chain_across_restarts_of_its_signer);
async fn a_watch_only_node_receives_pays_and_claims_on_chain_across_restarts_of_its_signer(backend: Backend) {
    let mut network = Network::without_channels(backend, (&["payer"], PAYER), (&["alice"], &[])).await;
    let mut signer = Box::pin(move_keys_to_signer(&mut network)).await;
    let mut setup = Box::pin(Payouts::with_one_channel(network)).await;
    Box::pin(receive_and_send(&setup)).await;

    setup.network.step("the signer restarts while a hold invoice is accepted");
    let held = HoldInvoice::accepted(&setup.network, Payee::Cluster, 0, 1).await;
    signer.restart().await;
    let network = &mut setup.network;
    let payment = network.pay_over(network.channel_to(0).await, &invoice(&network.clients()).await).await;
    network.agree(&[payment]).await;

    network.step("the signer is down at the settle, which stops LND");
    // LND waits for a paused signer, so the settle is confirmed before LND stops.
    signer.process.pause().unwrap();
    held.settle(network).await;
    signer.stop().await;
    network.fronts[0].process.ended(TIMEOUT).await.unwrap();
    network.fronts[0].is_stopped = true;
    network.wait_state(held.hash, InvoiceState::Settling).await;
    signer.restart().await;
    network.fronts[0].restart().await;
    proxy::wait_attached(&network.proxies[0]).await;
    network.wait_channels().await;
    network.wait_ready().await;
    let is_settled = || async { network.fronts[0].htlc_expiry(held.hash).await.is_none().then_some(()) };
    wait_until("the HTLC has left the channel", is_settled).await;
    assert_collected(network, &[(0, &held)]).await;
    Box::pin(receive_and_send(&setup)).await;

    setup
        .network
        .step("the signer signs the invoice, the commitment and the claim of a protective force-close");
    let (held, _) = Box::pin(protective_force_close(&mut setup.network)).await;
    assert_collected(&setup.network, &[(0, &held)]).await;
    assert_eq!(setup.network.count_logged("could not store a preimage"), 0);
    signer.stop().await;
    setup.network.end().await;
}
