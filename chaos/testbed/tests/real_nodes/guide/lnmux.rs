//! Follows docs/moving-from-lnmux.md. An interceptor that settles its own invoices stands in for lnmux.

use super::super::{Backend, SendPayment, TIMEOUT};
use super::page::Command;
use super::{FIRST, GUIDE, Page, Reader, SEPARATE_MACHINES, start_nodes};
use bitcoin::hashes::{Hash as _, sha256};
use lightning_invoice::{Currency, InvoiceBuilder, PaymentSecret, RouteHint, RouteHintHop, RoutingFees};
use mux_proto::routerrpc::{ForwardHtlcInterceptResponse, ResolveHoldForwardAction};
use mux_testbed::cluster::{ReplicaClient, ports};
use secp256k1::{SECP256K1, SecretKey};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;

const STEPS: &str = "Migration steps";

scenario!([lnd_0_22_bbolt]: the_migration_from_lnmux_keeps_every_invoice_payable);
async fn the_migration_from_lnmux_keeps_every_invoice_payable(backend: Backend) {
    let (guide, page) = (Page::read(GUIDE), Page::read("moving-from-lnmux.md"));
    assert_eq!(page.commands(STEPS).len(), (0..3).map(|at| page.block(STEPS, at).len()).sum::<usize>());
    let network = Box::pin(start_nodes(backend, guide.lnd_conf())).await;
    let mut reader = Box::pin(Reader::new(network, guide, false)).await;
    let [on_alice, on_bob] = ["alice", "bob"].map(|node| Lnmux::start(&reader, node));
    on_alice.receive(&reader).await;

    reader.network.step("2. lnmux releases alice, and the cluster takes it");
    drop(on_alice);
    for Command { machine, line } in reader.page.commands(SEPARATE_MACHINES) {
        let line = line.replace(" bob.example:bob.join", "").replace(" --join bob.join", "");
        if machine != "bob" && !line.contains(" invoice add ") {
            reader.enter(Command { machine, line }).await;
        }
    }
    reader.wait_healthy(1).await;
    on_bob.receive(&reader).await;

    reader.network.step("3. the application switches to the cluster");
    follow(&mut reader, page.block(STEPS, 0)).await;
    let (address, home) = (ports::free(1).unwrap()[0], reader.machines.home(FIRST));
    reader.machines.expose(FIRST, 10_009, address.port()).await;
    let application = ReplicaClient::new(address, &home.join("mux-cluster")).unwrap();
    let application = application.with_macaroon(&home.join("application.macaroon")).unwrap();
    reader.pay(&application.lnmux_add_invoice(2_500_000).await.unwrap(), "alice").await;
    assert_eq!(application.lnmux_list_invoices(0).await.unwrap().len(), 1);

    reader.network.step("4. the setup does not disturb lnmux, and the cluster takes bob");
    follow(&mut reader, page.block(STEPS, 1)).await;
    on_bob.receive(&reader).await;
    drop(on_bob);
    follow(&mut reader, page.block(STEPS, 2)).await;
    reader.wait_healthy(2).await;
    reader.receive_through("bob").await;
    assert_eq!(application.lnmux_list_invoices(0).await.unwrap().len(), 2);
    Box::pin(reader.end()).await;
}

async fn follow(reader: &mut Reader, commands: Vec<Command>) {
    for command in commands {
        reader.enter(command).await;
    }
}

/// Holds one LND's interceptor stream until it is dropped.
struct Lnmux {
    node: &'static str,
    /// The preimage of the latest invoice.
    preimage: watch::Sender<[u8; 32]>,
    _task: AbortOnDropHandle<()>,
}

impl Lnmux {
    fn start(reader: &Reader, node: &'static str) -> Self {
        let (client, (preimage, latest)) = (reader.lnd(node).client.clone(), watch::channel([0; 32]));
        let task = tokio::spawn(async move {
            let (answers, queued) = mpsc::channel(1);
            let mut htlcs = client.intercept(ReceiverStream::new(queued)).await.unwrap();
            while let Ok(Some(htlc)) = htlcs.message().await {
                let answer = ForwardHtlcInterceptResponse {
                    incoming_circuit_key: htlc.incoming_circuit_key,
                    action: ResolveHoldForwardAction::Settle.into(),
                    preimage: latest.borrow().to_vec().into(),
                    ..Default::default()
                };
                answers.send(answer).await.unwrap();
            }
        });
        Self { node, preimage, _task: AbortOnDropHandle::new(task) }
    }

    /// Has an invoice of lnmux's virtual node paid through this LND.
    async fn receive(&self, reader: &Reader) {
        let preimage: [u8; 32] = rand::random();
        self.preimage.send_replace(preimage);
        let hint = RouteHintHop {
            src_node_id: reader.lnd(self.node).pubkey.parse().unwrap(),
            short_channel_id: 12_345,
            fees: RoutingFees { base_msat: 0, proportional_millionths: 0 },
            cltv_expiry_delta: 40,
            htlc_minimum_msat: None,
            htlc_maximum_msat: None,
        };
        let key = SecretKey::from_slice(&[7; 32]).unwrap();
        let invoice = InvoiceBuilder::new(Currency::Simnet)
            .description("lnmux".into())
            .payment_hash(sha256::Hash::hash(&preimage))
            .payment_secret(PaymentSecret(preimage))
            .current_timestamp()
            .min_final_cltv_expiry_delta(40)
            .amount_milli_satoshis(2_500_000)
            .private_route(RouteHint(vec![hint]))
            .build_signed(|message| SECP256K1.sign_ecdsa_recoverable(message, &key));
        let paying =
            reader.network.payers[0].client.pay(SendPayment::for_request(invoice.unwrap().to_string()));
        let payment = tokio::time::timeout(TIMEOUT, paying).await.unwrap().unwrap();
        assert!(payment.succeeded(), "{payment:?}");
    }
}
