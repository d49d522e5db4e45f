//! Every replica is lost, and the cluster is restored from a backup that lacks its latest payments.

use super::payouts::{PayingSetup, Payouts, append, payments, succeeded};
use super::rpc::EmptyMessage;
use super::{AMOUNT_MSAT, Backend, HoldInvoice, Network, PERMISSIONS, Payee, SendPayment, TIMEOUT, invoice};
use crate::holds::assert_collected;
use crate::payout_shares::{add_application, with_macaroon};
use mux_proto::lnrpc::{self, InvoiceSubscription};
use mux_proto::mux::v1::{AddInvoiceRequest, AddInvoiceResponse, InvoiceState};
use mux_raft::machine::sending::AttemptTag;
use mux_raft::types::PaymentHash;
use mux_testbed::cluster::{fetch, ports, until};
use mux_testbed::receiver::{DeliveryFault, Receiver};
use muxd_front_node::TAG_RECORD;

impl Network {
    /// Receives an invoice from before a backup, a later one and a stateless one through a channel, and checks that a
    /// restore recovers them. Returns them, and the `settle_index` that an application has stored.
    async fn recover_three_payments(&mut self, chan_id: u64) -> (Vec<AddInvoiceResponse>, u64) {
        let earlier = invoice(&self.clients()).await;
        let backup = self.cluster.save_covering_backup(TIMEOUT).await.unwrap();
        let stateless = AddInvoiceRequest { amount_msat: AMOUNT_MSAT, stateless: true, ..Default::default() };
        let stateless = self.clients()[0].add_invoice(stateless).await.unwrap();
        let invoices = vec![earlier, invoice(&self.clients()).await, stateless];
        let mut paid = Vec::new();
        for invoice in &invoices {
            let hash = self.pay_over(chan_id, invoice).await.hash();
            paid.push((hash, self.wait_state(hash, InvoiceState::Settled).await));
        }
        self.cluster.lose_replicas().await.unwrap();
        let output = self.cluster.restore(&backup, &[]).await.unwrap();
        assert!(output.contains("Recovered payments: 3 ") && !output.contains("GAP"), "{output}");
        self.wait_ready().await;
        let announced_again = output.split_once("announced again").map_or("", |(_, rest)| rest);
        for (hash, before) in &paid {
            let after = self.wait_state(*hash, InvoiceState::Settled).await;
            assert_eq!((after.amount_received_msat, after.add_index), (AMOUNT_MSAT, before.add_index));
            assert!(after == *before || announced_again.contains(&hash.to_string()), "{after:?} {output}");
        }
        assert!(self.cluster.books_agree_since(&backup).await);
        (invoices, paid[2].1.settle_index)
    }
}

scenario!(all: payments_after_the_backup_are_in_the_books_and_cannot_be_paid_again);
async fn payments_after_the_backup_are_in_the_books_and_cannot_be_paid_again(backend: Backend) {
    let mut network = Network::start(backend, &["payer", "thief"], &["alice"], true).await;
    let channel = network.channel_to(0).await;
    let (invoices, settle_index) = network.recover_three_payments(channel).await;

    network.step("another payer tries the same invoices");
    for invoice in &invoices {
        let payment = network.payers[1].client.pay(SendPayment::to(invoice)).await.unwrap();
        assert!(!payment.succeeded() && !payment.attempts.is_empty(), "{payment:?}");
    }

    network.step("the application resumes, and hears of four new payments");
    let mut unheard = Vec::new();
    for _ in 0..4 {
        unheard.push(network.pay_over(channel, &invoice(&network.clients()).await).await.hash());
    }
    let request = InvoiceSubscription { add_index: 0, settle_index };
    let mut stream = network.clients()[0].lightning.subscribe_invoices(request).await.unwrap().into_inner();
    while !unheard.is_empty() {
        let heard = tokio::time::timeout(TIMEOUT, stream.message()).await.unwrap().unwrap().unwrap();
        unheard.retain(|hash| *hash != PaymentHash::try_from(&*heard.r_hash).unwrap());
    }
    network.end().await;
}

scenario!(all: the_old_majority_returns_after_a_restore_and_is_fenced);
async fn the_old_majority_returns_after_a_restore_and_is_fenced(backend: Backend) {
    let mut network = Network::start(backend, &["payer", "thief"], &["alice"], true).await;
    let (channel, backup) =
        (network.channel_to(0).await, network.cluster.save_covering_backup(TIMEOUT).await.unwrap());
    let (paid, unpaid) = (invoice(&network.clients()).await, invoice(&network.clients()).await);
    network.pay_over(channel, &paid).await;
    network.cluster.replicas[0].process.kill().await.unwrap();
    network.cluster.replicas[1..].iter_mut().for_each(|replica| replica.process.pause().unwrap());
    let restored = network.cluster.restore_from_file(&backup, &[]).await.unwrap();
    assert!(restored.done() && !restored.out.contains("WARNING"), "{restored:?}");
    let mut old = network.cluster.start_restored().unwrap();
    network.wait_ready().await;
    let held = if backend.carries_holds() {
        Some(HoldInvoice::accepted(&network, Payee::Cluster, 0, 2).await)
    } else {
        None
    };
    network.pay_over(channel, &unpaid).await;

    network.step("the two old replicas return, and the proxy restarts");
    old[1..].iter_mut().for_each(|replica| replica.process.resume().unwrap());
    network.proxies[0].restart().await.unwrap();
    for replica in &old[1..] {
        let request = AddInvoiceRequest { amount_msat: AMOUNT_MSAT, ..Default::default() };
        let is_fenced = || async {
            replica
                .client
                .add_invoice(request.clone())
                .await
                .err()?
                .to_string()
                .contains("fenced")
                .then_some(())
        };
        until("the old replica reports the fence", TIMEOUT, is_fenced).await.unwrap();
    }
    network.wait_ready().await;
    for invoice in [&paid, &unpaid] {
        let payment = network.payers[1].client.pay(SendPayment::to(invoice)).await.unwrap();
        assert!(!payment.succeeded() && !payment.attempts.is_empty(), "{payment:?}");
    }
    let new = network.pay_over(channel, &invoice(&network.clients()).await).await.hash();
    network.wait_state(new, InvoiceState::Settled).await;
    if let Some(held) = held {
        held.settle(&network).await;
        assert_collected(&network, &[(0, &held)]).await;
    }
    network.end().await;
}

scenario!(all: a_journal_is_read_when_its_proxy_is_back_after_dying_with_the_replicas);
async fn a_journal_is_read_when_its_proxy_is_back_after_dying_with_the_replicas(backend: Backend) {
    let mut network = Network::start(backend, &["payer", "thief"], &["alice"], true).await;
    for front in &network.fronts {
        network.bake(front, &[PERMISSIONS, &["/lnrpc.Lightning/PendingChannels"]].concat()).await;
    }
    let (paid, unpaid) = (invoice(&network.clients()).await, invoice(&network.clients()).await);
    let backup = network.cluster.save_covering_backup(TIMEOUT).await.unwrap();
    let hash = network.pay_over(network.channel_to(0).await, &paid).await.hash();
    network.wait_state(hash, InvoiceState::Settled).await;
    network.proxies[0].kill_all().await.unwrap();
    for replica in &mut network.cluster.replicas {
        replica.process.kill().await.unwrap();
    }
    let restored = network.cluster.restore_from_file(&backup, &[]).await.unwrap();
    assert!(restored.code == Some(3) && restored.out.contains("GAP alice"), "{restored:?}");
    network.proxies[0].restart().await.unwrap();
    network.cluster.start_restored().unwrap();
    network.wait_state(hash, InvoiceState::Settled).await;
    network.wait_ready().await;
    assert!(!network.payers[1].client.pay(SendPayment::to(&paid)).await.unwrap().succeeded());
    // Only LND numbers its HTLCs so that the cluster can prove that none is missing.
    if !backend.is_cln() {
        let has_no_gap = || async {
            (!network.cluster.muxcli(0, &["status"]).await.ok()?.out.contains("MuxRestoreIncomplete"))
                .then_some(())
        };
        until("the gap is closed", TIMEOUT, has_no_gap).await.unwrap();
        network.pay_over(network.channel_to(0).await, &unpaid).await;
    }
    network.end().await;
}

scenario!(lnd: a_restore_recovers_outgoing_payments_that_lnd_has_deleted);
async fn a_restore_recovers_outgoing_payments_that_lnd_has_deleted(backend: Backend) {
    let proxied =
        PayingSetup { cap_sat: Some((100_000, 1_000_000)), is_bob_proxied: true, ..PayingSetup::default() };
    let mut setup = Box::pin(Payouts::start_with(backend, proxied)).await;
    // A write moves the log time past the start of the journals. A restore of an earlier backup reports a gap.
    assert!(succeeded(&setup.order(3_000).await.send(&setup.clients[0]).await.unwrap()));
    let backup = setup.network.cluster.save_covering_backup(TIMEOUT).await.unwrap();
    let order = setup.order(4_000).await;
    let paid = order.send(&setup.clients[0]).await.unwrap();
    assert!(succeeded(&paid), "{paid:?}");
    setup.network.cluster.save_covering_backup(TIMEOUT).await.unwrap();
    for front in &setup.network.fronts {
        let deleted = front
            .client
            .call("/lnrpc.Lightning/DeleteAllPayments", DeleteAllPayments { all_payments: true })
            .await;
        let EmptyMessage {} = deleted.unwrap();
        assert_eq!(payments(&front.client).await, []);
    }
    for replica in &mut setup.network.cluster.replicas {
        replica.process.kill().await.unwrap();
    }
    let restored = setup.network.cluster.restore_from_file(&backup, &[]).await.unwrap();
    assert!(restored.done() && restored.out.contains("Sending resumes by itself"), "{restored:?}");
    setup.network.cluster.start_restored().unwrap();
    setup.network.wait_ready().await;
    let tracked =
        until("the payout is tracked", TIMEOUT, || async { order.track(&setup.clients[1]).await.ok() });
    assert_eq!(tracked.await.unwrap(), paid);
    let next = setup.order(5_000).await;
    let sent = until("sending resumes", 5 * TIMEOUT, || async { next.send(&setup.clients[2]).await.ok() });
    assert!(succeeded(&sent.await.unwrap()));
    assert_eq!(order.send(&setup.clients[0]).await.unwrap_err().message(), "invoice is already paid");
    setup.network.end().await;
}

scenario!(lnd: a_restore_keeps_macaroons_budgets_keys_and_webhook_ids_and_adopts_no_foreign_payout);
async fn a_restore_keeps_macaroons_budgets_keys_and_webhook_ids_and_adopts_no_foreign_payout(
    backend: Backend,
) {
    let proxied =
        PayingSetup { cap_sat: Some((100_000, 1_000_000)), is_bob_proxied: true, ..PayingSetup::default() };
    let mut setup = Box::pin(Payouts::start_with(backend, proxied)).await;
    for at in 0..setup.clients.len() {
        let replica = &mut setup.network.cluster.replicas[at];
        append(&replica.dir.join("muxd.toml"), "\n[webhooks]\nallow = ['127.0.0.1']\n");
        replica.process.kill().await.unwrap();
        setup.network.cluster.restart_replica(at).unwrap();
    }
    setup.network.wait_ready().await;
    let limits = ["--per-payment", "9000sat", "--per-day", "10000sat"];
    let leaked = add_application(&setup, "desk", &limits).await.remove(0);
    let backup = setup.network.cluster.save_covering_backup(TIMEOUT).await.unwrap();

    setup.network.step("after the backup: a webhook, an invoice, two payouts, and a new macaroon");
    let receiver =
        Receiver::start([127, 0, 0, 1].into(), Box::new(|_, _| DeliveryFault::None)).await.unwrap();
    let added = setup
        .network
        .cluster
        .muxcli(0, &["--json", "webhook", "add", &receiver.url("/"), "--payments"])
        .await;
    let added: serde_json::Value = serde_json::from_str(&added.unwrap().out).unwrap();
    receiver.expect("/", added["secret"].as_str().unwrap()).unwrap();
    let keyed =
        AddInvoiceRequest { amount_msat: AMOUNT_MSAT, idempotency_key: "order".into(), ..Default::default() };
    let unpaid = setup.network.clients()[0].add_invoice(keyed.clone()).await.unwrap();
    let (first, mut foreign) = (setup.order(6_000).await, setup.order(1_000).await);
    assert!(succeeded(&first.send(&leaked).await.unwrap()));
    let tag = [&[7; 12][..], &AttemptTag::SIGNED_SUFFIX].concat();
    foreign.request.first_hop_custom_records.insert(TAG_RECORD, tag.into());
    foreign.request.timeout_seconds = 60;
    assert!(succeeded(&foreign.send(&setup.network.fronts[0].client).await.unwrap()));
    let dir = setup.network.cluster.dir().join("rotated");
    std::fs::create_dir(&dir).unwrap();
    let rotated = setup.muxcli(false, &["app", "rotate", "desk", "--dir", dir.to_str().unwrap()]).await;
    assert!(rotated.done(), "{rotated:?}");
    let desk = with_macaroon(leaked.clone(), &dir.join("desk.macaroon"));
    for replica in &mut setup.network.cluster.replicas {
        replica.process.kill().await.unwrap();
    }

    let restored = setup.network.cluster.restore_from_file(&backup, &[]).await.unwrap();
    assert!(restored.done(), "{restored:?}");
    setup.network.cluster.start_restored().unwrap();
    setup.network.wait_ready().await;
    assert_eq!(
        setup.network.clients()[0].add_invoice(keyed).await.unwrap().payment_request,
        unpaid.payment_request
    );
    let next = setup.order(3_000).await;
    assert!(succeeded(
        &until("sending resumes", 5 * TIMEOUT, || async { next.send(&desk).await.ok() }).await.unwrap()
    ));
    assert!(first.track(&leaked).await.is_err() && succeeded(&first.track(&desk).await.unwrap()));
    assert!(!setup.order(2_000).await.send(&desk).await.is_ok_and(|over_budget| succeeded(&over_budget)));
    let sent = setup.network.cluster.muxcli(0, &["--json", "payment", "list"]).await.unwrap().out;
    assert!(sent.contains(&first.hash) && !sent.contains(&foreign.hash), "{sent}");
    let successes = || receiver.notes().told.into_iter().filter(|change| change.state == "SUCCEEDED");
    let has_last = || async { successes().find(|change| change.payment_hash == next.hash) };
    until("the last payout is announced", TIMEOUT, has_last).await.unwrap();
    assert_eq!((successes().count(), receiver.notes().wrong), (2, vec![]));
    setup.network.end().await;
}

scenario!(all: a_deleted_segment_of_a_running_journal_raises_an_alarm);
async fn a_deleted_segment_of_a_running_journal_raises_an_alarm(backend: Backend) {
    let network = Network::start(backend, &["payer"], &["alice"], true).await;
    network.cluster.save_covering_backup(TIMEOUT).await.unwrap();
    network.pay_over(network.channel_to(0).await, &invoice(&network.clients()).await).await;
    let status = || async { network.cluster.muxcli(0, &["status"]).await.unwrap().out };
    assert!(!status().await.contains("MuxJournalGap"));
    let journal = format!("{}-firewall/journal", network.proxies[0].config.with_extension("").display());
    let files = std::fs::read_dir(journal).unwrap().map(|file| file.unwrap().path());
    let segments = files.filter(|path| path.extension().is_some_and(|extension| extension == "segment"));
    std::fs::remove_file(segments.max().unwrap()).unwrap();
    let has_alarm = || async { status().await.contains("MuxJournalGap").then_some(()) };
    until("the damage is reported", TIMEOUT, has_alarm).await.unwrap();
    network.end().await;
}

#[derive(Clone, PartialEq, prost::Message)]
struct DeleteAllPayments {
    #[prost(bool, tag = "3")]
    all_payments: bool,
}

scenario!(holds: hold_invoices_accepted_after_the_backup_are_collected_with_and_without_a_journal);
async fn hold_invoices_accepted_after_the_backup_are_collected_with_and_without_a_journal(backend: Backend) {
    for is_proxied in [true, false].into_iter().filter(|is_proxied| *is_proxied || !backend.is_cln()) {
        let mut network = Network::start(backend, &["payer", "closer"], &["alice"], is_proxied).await;
        let backup = network.cluster.save_backup("backup").await.unwrap();
        let off_chain = HoldInvoice::accepted(&network, Payee::Cluster, 0, 2).await;
        let on_chain = HoldInvoice::accepted(&network, Payee::Cluster, 1, 1).await;
        network.cluster.lose_replicas().await.unwrap();
        network.payers[1].force_close().await;
        network.mine(8).await;
        network.cluster.restore(&backup, &["--void-open"]).await.unwrap();
        for held in [&off_chain, &on_chain] {
            held.wait(&network, lnrpc::invoice::InvoiceState::Accepted).await;
            held.settle(&network).await;
        }
        assert_collected(&network, &[(0, &off_chain), (1, &on_chain)]).await;
        network.end().await;
    }
}

scenario!(lnd: without_a_journal_void_open_refuses_paid_stateless_and_lightning_address_invoices);
async fn without_a_journal_void_open_refuses_paid_stateless_and_lightning_address_invoices(backend: Backend) {
    let mut network = Network::start(backend, &["payer", "thief"], &["alice"], false).await;
    let (listen, replica) = (ports::free(1).unwrap()[0], &mut network.cluster.replicas[0]);
    let file = replica.dir.join("muxd.toml");
    let section =
        format!("[lnurl]\ndomain = 'pay.example'\nlisten = '{listen}'\n[[lnurl.names]]\nname = 'shop'\n");
    std::fs::write(&file, std::fs::read_to_string(&file).unwrap() + &section).unwrap();
    replica.process.terminate(TIMEOUT).await.unwrap();
    network.cluster.restart_replica(0).unwrap();
    network.wait_healthy(1).await;
    let request_invoice = || async {
        let page =
            fetch(listen, &format!("/.well-known/lnurlp/shop/invoice?amount={AMOUNT_MSAT}")).await.ok()?;
        let body: serde_json::Value =
            serde_json::from_str(str::from_utf8(&page).ok()?.split_once("\r\n\r\n")?.1).ok()?;
        Some(body["pr"].as_str()?.to_owned())
    };
    let of_address = || until("the address has an invoice", TIMEOUT, request_invoice);
    let backup = network.cluster.save_backup("backup").await.unwrap();
    let stateless = AddInvoiceRequest { amount_msat: AMOUNT_MSAT, stateless: true, ..Default::default() };
    let stateless = network.clients()[0].add_invoice(stateless).await.unwrap().payment_request;
    let requests = [stateless, of_address().await.unwrap()].map(SendPayment::for_request);
    for request in &requests {
        assert!(network.payers[0].client.pay(request.clone()).await.unwrap().succeeded());
    }
    network.cluster.lose_replicas().await.unwrap();
    assert!(network.cluster.restore(&backup, &["--void-open"]).await.unwrap().contains("GAP alice, "));
    network.wait_healthy(1).await;
    for request in requests {
        let payment = network.payers[1].client.pay(request).await.unwrap();
        assert!(!payment.succeeded() && !payment.attempts.is_empty(), "{payment:?}");
    }
    let new = SendPayment::for_request(of_address().await.unwrap());
    assert!(network.payers[1].client.pay(new).await.unwrap().succeeded());
    network.end().await;
}

scenario!(lnd_holds: without_a_journal_an_expired_hold_invoice_is_collected_when_its_close_confirms);
async fn without_a_journal_an_expired_hold_invoice_is_collected_when_its_close_confirms(backend: Backend) {
    const EXPIRY_SECS: u32 = 30;
    let mut network = Network::start(backend, &["payer"], &["alice"], false).await;
    network.bake(&network.fronts[0], &[PERMISSIONS, &["/lnrpc.Lightning/PendingChannels"]].concat()).await;
    let held = HoldInvoice::with_expiry(&network, Payee::Cluster, EXPIRY_SECS).await;
    let later = AddInvoiceRequest {
        amount_msat: AMOUNT_MSAT,
        expiry_secs: (EXPIRY_SECS + 5).into(),
        ..Default::default()
    };
    let later = PaymentHash::try_from(&*network.clients()[0].add_invoice(later).await.unwrap().hash).unwrap();
    let backup = network.cluster.save_backup("backup").await.unwrap();
    network.payers[0].begin_payment(SendPayment::for_request(held.payment_request.clone())).await;
    held.wait(&network, lnrpc::invoice::InvoiceState::Accepted).await;
    network.cluster.lose_replicas().await.unwrap();
    network.fronts[0].force_close().await;
    network.cluster.restore(&backup, &[]).await.unwrap();
    network.wait_state(later, InvoiceState::Expired).await;
    network.mine(8).await;
    held.wait(&network, lnrpc::invoice::InvoiceState::Accepted).await;
    held.settle(&network).await;
    assert_collected(&network, &[(0, &held)]).await;
    network.end().await;
}

impl Network {
    /// Puts all volumes back, and waits until every replica is suspended.
    async fn roll_back(&mut self) {
        self.cluster.put_back_volumes(&[0, 1, 2]).await.unwrap();
        self.cluster.start_replicas().unwrap();
        for at in 0..3 {
            self.cluster.until_status_has(at, "MuxClusterOutdated", TIMEOUT).await.unwrap();
        }
    }

    /// Restores the state of the first replica.
    async fn restore_last_state(&mut self) {
        let backup = self.cluster.save_backup_without_quorum(0).await.unwrap();
        self.cluster.kill_replicas().await.unwrap();
        let restored = self.cluster.restore_from_file(&backup, &[]).await.unwrap();
        assert!(restored.done() && !restored.out.contains("WARNING"), "{restored:?}");
        self.cluster.start_restored().unwrap();
        self.wait_ready().await;
    }
}

scenario!(all: a_restored_cluster_whose_volumes_are_put_back_is_suspended_and_loses_nothing);
async fn a_restored_cluster_whose_volumes_are_put_back_is_suspended_and_loses_nothing(backend: Backend) {
    let mut network = Network::start(backend, &["payer", "thief"], &["alice"], true).await;
    network.cluster.save_covering_backup(TIMEOUT).await.unwrap();
    let copied =
        || async { network.proxies[0].metric("mux_proxy_log_copy_bytes").await.filter(|bytes| *bytes > 0.0) };
    until("the proxy has a copy of the Raft log", TIMEOUT, copied).await.unwrap();
    network.restore_last_state().await;
    let (channel, paid) = (network.channel_to(0).await, invoice(&network.clients()).await);
    network.cluster.save_covering_backup(TIMEOUT).await.unwrap();
    network.cluster.copy_volumes().unwrap();
    network.wait_ready().await;
    let hash = network.pay_over(channel, &paid).await.hash();
    network.wait_state(hash, InvoiceState::Settled).await;
    let held = if backend.carries_holds() {
        Some(HoldInvoice::accepted(&network, Payee::Cluster, 0, 2).await)
    } else {
        None
    };

    network.roll_back().await;
    assert!(network.clients()[0].invoice(hash).await.unwrap_err().to_string().contains("outdated"));
    let thief = network.payers[1].client.clone();
    let again = tokio::spawn(async move { thief.pay(SendPayment::to(&paid)).await.unwrap() });
    network.restore_last_state().await;
    assert!(!again.await.unwrap().succeeded());
    network.wait_state(hash, InvoiceState::Settled).await;
    if let Some(held) = held {
        held.settle(&network).await;
        assert_collected(&network, &[(0, &held)]).await;
    }
    network.end().await;
}

scenario!(lnd: a_rollback_that_loses_only_a_payout_and_a_revocation_suspends_the_cluster);
async fn a_rollback_that_loses_only_a_payout_and_a_revocation_suspends_the_cluster(backend: Backend) {
    let proxied =
        PayingSetup { cap_sat: Some((100_000, 1_000_000)), is_bob_proxied: true, ..PayingSetup::default() };
    let mut setup = Box::pin(Payouts::start_with(backend, proxied)).await;
    for alias in ["alice", "bob"] {
        assert!(setup.muxcli(false, &["payment", "exclusive", alias]).await.done());
    }
    let desk = add_application(&setup, "desk", &["--per-payment", "9000sat", "--per-day", "10000sat"])
        .await
        .remove(0);
    setup.network.cluster.save_covering_backup(TIMEOUT).await.unwrap();
    setup.network.cluster.copy_volumes().unwrap();
    setup.network.wait_ready().await;
    let (order, next) = (setup.order(6_000).await, setup.order(6_000).await);
    assert!(succeeded(&order.send(&desk).await.unwrap()));
    let file = setup.network.cluster.dir().join("rotated.macaroon");
    assert!(
        setup.muxcli(false, &["app", "rotate", "desk", "--save-to", file.to_str().unwrap()]).await.done()
    );

    setup.network.roll_back().await;
    for answer in [order.track(&desk).await, next.send(&desk).await] {
        assert_eq!(answer.unwrap_err().code(), tonic::Code::Unavailable);
    }
    setup.network.restore_last_state().await;
    let rotated = with_macaroon(desk.clone(), &file);
    assert!(succeeded(
        &until("the payout is tracked", TIMEOUT, || async { order.track(&rotated).await.ok() })
            .await
            .unwrap()
    ));
    assert!(order.track(&desk).await.is_err());
    setup.network.end().await;
}

scenario!(lnd_holds: a_replaced_cluster_stays_fenced_when_the_only_proxy_loses_its_directory);
async fn a_replaced_cluster_stays_fenced_when_the_only_proxy_loses_its_directory(backend: Backend) {
    let mut network = Network::start(backend, &["payer"], &["alice"], true).await;
    let backup = network.cluster.save_covering_backup(TIMEOUT).await.unwrap();
    network.cluster.replicas.iter_mut().for_each(|replica| replica.process.pause().unwrap());
    assert!(network.cluster.restore_from_file(&backup, &[]).await.unwrap().done());
    network.cluster.replicas.iter_mut().for_each(|replica| replica.process.resume().unwrap());
    network.cluster.until_status_has(0, "MuxClusterFenced", TIMEOUT).await.unwrap();
    let old = network.cluster.start_restored().unwrap();
    network.wait_ready().await;
    let held = HoldInvoice::accepted(&network, Payee::Cluster, 0, 2).await;

    network.proxies[0].kill_all().await.unwrap();
    std::fs::remove_dir_all(format!("{}-firewall", network.proxies[0].config.with_extension("").display()))
        .unwrap();
    network.proxies[0].restart().await.unwrap();
    network.wait_ready().await;
    network.pay_over(network.channel_to(0).await, &invoice(&network.clients()).await).await;
    for replica in &old {
        assert!(replica.client.list_invoices().await.unwrap_err().to_string().contains("fenced"));
    }
    held.settle(&network).await;
    assert_collected(&network, &[(0, &held)]).await;
    network.end().await;
}
