//! The cluster pays an offer of LND 0.22, through a front node that at first rations the onion messages of strangers.

use super::setup::{LND_FLAGS, RELAY_ALL, start_proxy};
use crate::network::installations::set_up;
use crate::network::payouts::{Order, Payouts, bake_paying, succeeded};
use crate::network::{Backend, CAPACITY, Network, TIMEOUT, rpc, wait_until};
use mux_proto::invoicesrpc::{CreateOfferRequest, CreateOfferResponse};
use mux_proto::mux::v1::{FetchInvoiceRequest, FetchInvoiceResponse};

const FREEBIE: [&str; 2] =
    ["--protocol.onion-msg-freebie-kbps=64", "--protocol.onion-msg-freebie-burst-bytes=131072"];

/// Runs `muxd setup` for alice, and changes her options as it advises.
async fn follow_the_advice(network: &mut Network) {
    network.step("`muxd setup` names the options that exclude relay-all");
    let lnd_dir = format!("--lnd-dir={}", network.dir.0.path().join("alice").display());
    let rpc = format!("--lnd-option=rpclisten={}", network.fronts[0].grpc);
    let flags = [&*lnd_dir, &rpc, "--lnd-option=bitcoin.simnet=1"];
    let output = set_up(network, "home", &flags).await;
    let advice = &output.out;
    assert!(advice.contains("onion-msg-relay-all=true"), "{output:?}");
    let is_named =
        |flag: &str| flag.starts_with("--protocol.") && advice.contains(flag[2..].split('=').next().unwrap());
    let alice = &mut network.fronts[0];
    alice.arguments.retain(|flag| !is_named(flag.to_str().unwrap()));
    alice.restart_with(vec![RELAY_ALL.to_owned()]).await;
    alice.wait_state(mux_proto::lnrpc::WalletState::ServerActive).await;
    let output = set_up(network, "home", &flags).await;
    assert!(output.done() && !output.out.contains("onion-msg"), "{output:?}");
}

scenario!([lnd_0_22_bbolt]: an_offer_of_lnd_is_paid_with_the_longest_note_that_the_error_allows);
async fn an_offer_of_lnd_is_paid_with_the_longest_note_that_the_error_allows(backend: Backend) {
    let sells = ["--protocol.bolt12-offers", "--db.backend=sqlite", "--db.use-native-sql"];
    let (peers, fronts) = ([LND_FLAGS, &sells].concat(), [LND_FLAGS, &FREEBIE].concat());
    let mut network =
        Network::without_channels(backend.without_delay(), (&["hub", "shop"], &peers), (&["alice"], &fronts))
            .await;
    Box::pin(follow_the_advice(&mut network)).await;
    let (hub, shop, alice) = (&network.payers[0], &network.payers[1], &network.fronts[0]);
    for to in [alice, shop] {
        let open = rpc::OpenChannel { push_sat: CAPACITY / 2, ..rpc::OpenChannel::to(&to.pubkey, CAPACITY) };
        network.open_channel(hub, to, open).await;
    }
    network.mine(6).await;
    alice.wait_in_graph(hub, shop).await;
    shop.wait_in_graph(hub, alice).await;
    let proxy = start_proxy(&network, alice).await;
    let access = (proxy.address, bake_paying(&network, alice).await);
    network.proxies.push(proxy);
    let mut setup = Box::pin(Payouts::configure(network, vec![access], 0)).await;
    setup.network.cluster.wait_newest_level(TIMEOUT).await.unwrap();

    setup.network.step("the shop copies the note into each hop of its paths");
    let request = CreateOfferRequest {
        description: "tea".into(),
        amount_msat: super::PRICE_MSAT,
        ..Default::default()
    };
    let created = setup.network.payers[1].client.call("/invoicesrpc.Invoices/CreateOffer", request).await;
    let CreateOfferResponse { offer, .. } = created.unwrap();
    let fetch = async |note_bytes: usize| {
        let payer_note = "x".repeat(note_bytes);
        let request = FetchInvoiceRequest {
            offer: offer.clone(),
            payer_note,
            timeout_seconds: 5,
            ..Default::default()
        };
        setup.clients[0].call::<_, FetchInvoiceResponse>("/mux.v1.OfferService/FetchInvoice", request).await
    };
    wait_until("the shop sends an invoice", || async { fetch(0).await.ok() }).await;
    let refusal = fetch(24).await.unwrap_err();
    let advice =
        refusal.message().split_once("shorten the note to ").unwrap_or_else(|| panic!("{refusal}")).1;
    let note_max: usize = advice.split(' ').next().unwrap().parse().unwrap();
    assert!(note_max > 0 && fetch(note_max + 1).await.is_err(), "{refusal}");
    let order = Order::of(fetch(note_max).await.unwrap().payment_request);
    let payment = order.send(&setup.clients[0]).await.unwrap();
    assert!(succeeded(&payment), "{payment:?}");
    println!("{}", refusal.message());
    setup.network.end().await;
}
