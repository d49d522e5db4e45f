//! One front node as two LND instances that share a Postgres database and elect their leader in etcd. Each has a proxy.

use super::payouts::{Payouts, append, paid, payments};
use super::{
    Backend, BackgroundPayments, HoldInvoice, Lnd, Network, PAYER, Payee, Payment, free_ports, on_path,
    proxy, wait_until,
};
use crate::{MEANWHILE, holds::assert_collected, sending::pay_out};
use futures::future::join_all;
use mux_proto::lnrpc::WalletState;
use mux_testbed::cluster::{Executable, Process};
use std::{ffi::OsString, path::Path};

/// Returns etcd, and the flags with which LND uses it.
fn start_etcd(dir: &Path) -> (Process, String) {
    let [clients, peers] = free_ports();
    let arguments = format!(
        "--data-dir={}/data --unsafe-no-fsync --listen-client-urls=http://{clients} --advertise-client-urls=http://{clients} \
         --listen-peer-urls=http://{peers} --initial-advertise-peer-urls=http://{peers} --initial-cluster=default=http://{peers}",
        dir.display()
    );
    let arguments: Vec<OsString> = arguments.split(' ').map(Into::into).collect();
    let etcd = Executable::at(on_path("etcd").expect("etcd should be on the PATH"));
    let flags = format!(
        "--cluster.enable-leader-election --cluster.leader-elector=etcd --cluster.id={{name}} \
         --cluster.leader-session-ttl=10 --db.etcd.host={clients} --db.etcd.disabletls"
    );
    (Process::start("etcd", &etcd, &arguments, dir).unwrap(), flags)
}

/// Starts the standby and its proxy, and gives the replicas that proxy as a second endpoint.
async fn add_standby(network: &mut Network) -> Lnd {
    let standby = network.fronts[0].start_standby("alice-standby").await;
    let (executable, macaroon) = (&network.cluster.options().executable, network.fronts[0].macaroon_file());
    let proxy = proxy::launch(executable, network.dir.0.path(), &standby, &macaroon);
    let is_waiting = || async { proxy.metric("mux_proxy_lnd_waiting").await.filter(|gauge| *gauge > 0.0) };
    wait_until("the proxy reports that its LND is a standby", is_waiting).await;
    let endpoint = format!(
        "[[front_nodes.endpoints]]\naddress = \"{}\"\ntls_cert = {:?}\n",
        proxy.address, standby.tls_cert
    );
    network.proxies.push(proxy);
    for at in 0..network.cluster.replicas.len() {
        append(&network.cluster.replicas[at].dir.join("muxd.toml"), &endpoint);
        network.cluster.replicas[at].process.kill().await.unwrap();
        network.cluster.restart_replica(at).unwrap();
    }
    network.wait_ready().await;
    standby
}

/// Kills the leader, and waits until the cluster and the payer use the standby.
async fn fail_over(network: &mut Network, standby: &mut Lnd) {
    network.fronts[0].stop().await;
    // The payer keeps the former leader's address, whose delaying relay must outlive this swap.
    std::mem::swap(&mut network.fronts[0], standby);
    network.fronts[0].wait_state(WalletState::ServerActive).await;
    proxy::wait_attached(&network.proxies[1]).await;
    network.wait_channels().await;
    network.wait_ready().await;
}

scenario!([lnd_0_22_postgres]: a_restarted_cluster_serves_although_the_new_leaders_proxy_never_had_a_head);
async fn a_restarted_cluster_serves_although_the_new_leaders_proxy_never_had_a_head(backend: Backend) {
    let dir = tempfile::tempdir().unwrap();
    let (_etcd, flags) = start_etcd(dir.path());
    let flags: Vec<_> = flags.split(' ').collect();
    let network = Network::without_channels(backend, (&["payer"], PAYER), (&["alice"], &flags)).await;
    let mut network = Box::pin(Payouts::with_one_channel(network)).await.network;
    let mut standby = Box::pin(add_standby(&mut network)).await;
    let held = HoldInvoice::accepted(&network, Payee::Cluster, 0, 1).await;
    network.cluster.kill_replicas().await.unwrap();
    network.fronts[0].stop().await;
    network.proxies[0].kill_all().await.unwrap();
    standby.wait_state(WalletState::ServerActive).await;
    network.proxies[0].restart().await.unwrap();
    std::mem::swap(&mut network.fronts[0], &mut standby);
    network.cluster.start_replicas().unwrap();
    network.wait_channels().await;
    network.wait_ready().await;
    held.settle(&network).await;
    assert_collected(&network, &[(0, &held)]).await;
    network.end().await;
}

scenario!([lnd_0_22_postgres]: no_payment_is_lost_or_doubled_when_lnd_fails_over_to_its_standby);
async fn no_payment_is_lost_or_doubled_when_lnd_fails_over_to_its_standby(backend: Backend) {
    let dir = tempfile::tempdir().unwrap();
    let (_etcd, flags) = start_etcd(dir.path());
    let flags: Vec<_> = flags.split(' ').collect();
    let network = Network::without_channels(backend, (&["payer"], PAYER), (&["alice"], &flags)).await;
    let mut setup = Box::pin(Payouts::with_one_channel(network)).await;
    let mut standby = Box::pin(add_standby(&mut setup.network)).await;
    let orders = join_all((0..12).map(|_| setup.order_at_peer())).await;
    let ([first, burst @ .., last], clients) = (&orders[..], setup.clients.clone()) else {
        panic!("no orders")
    };

    setup.network.step("the leader holds a hold invoice, and is killed under incoming and outgoing payments");
    let held = HoldInvoice::accepted(&setup.network, Payee::Cluster, 0, 1).await;
    // Each replica finds the leader by itself, and refuses to pay until then.
    let mut sent = vec![wait_until("the leader pays", || pay_out(&clients, 0, first)).await];
    let incoming = BackgroundPayments::start(&setup.network);
    incoming.wait_for_more(MEANWHILE).await;
    let outgoing = join_all(burst.iter().enumerate().map(|(at, order)| pay_out(&clients, at, order)));
    let failover = Box::pin(async {
        incoming.wait_for_more(2).await;
        fail_over(&mut setup.network, &mut standby).await;
    });
    sent.extend(tokio::join!(outgoing, failover).0.into_iter().flatten());
    let (network, mut received) = (&setup.network, incoming.stop().await);

    network.step("the new leader collects the hold invoice, receives and pays");
    held.settle(network).await;
    assert_collected(network, &[(0, &held)]).await;
    network.payers[0].client.call::<_, ()>("/routerrpc.Router/ResetMissionControl", ()).await.unwrap();
    let incoming = BackgroundPayments::start(network);
    incoming.wait_for_more(MEANWHILE).await;
    let after = incoming.stop().await;
    assert!(after.iter().all(Payment::succeeded), "{after:?}");
    received.extend(after);
    sent.push(wait_until("the new leader pays", || pay_out(&clients, 0, last)).await);

    network.step("the payer, the application, LND and the ledger agree");
    network.agree(&received).await;
    let reported = paid(sent);
    assert_eq!(paid(payments(&network.fronts[0].client).await), reported);
    assert_eq!(paid(payments(&clients[0]).await), reported);
    setup.assert_ledger_equals_channel().await;

    network.step("the new leader's journal asks for a backup");
    network.wait_output("status", |status| status.to_string().contains("MuxJournalGap")).await;
    network.cluster.save_backup("backup").await.unwrap();
    network.wait_output("status", |status| !status.to_string().contains("MuxJournalGap")).await;
    setup.network.end().await;
}
