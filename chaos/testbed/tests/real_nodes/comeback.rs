//! A healthy cluster serves again after a restart of everything, and a lost one is restored without a backup.

use super::{Backend, HoldInvoice, Network, Payee, SendPayment, invoice, wait_until};
use crate::holds::assert_collected;
use mux_proto::mux::v1::InvoiceState;
use muxd_front_node::NodeKind;
use muxd_front_node::join::{JoinEndpoint, JoinFile};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

impl Network {
    /// Writes the current join file of an LND front node, and returns its path.
    fn write_join_file(&self, at: usize) -> String {
        let (lnd, address) = (&self.fronts[at], self.proxies[at].address.to_string());
        let file = JoinFile {
            network: self.backend.network.parse().unwrap(),
            kind: NodeKind::Lnd,
            pubkey: lnd.pubkey.parse().unwrap(),
            alias: lnd.name.into(),
            endpoints: vec![JoinEndpoint { address, tls_cert: fs::read_to_string(&lnd.tls_cert).unwrap() }],
            macaroon: fs::read(lnd.macaroon_file()).unwrap(),
            paying_macaroon: None,
            ports: Vec::new(),
        };
        let path = self.dir.0.path().join(format!("{}.join", lnd.name));
        fs::write(&path, file.to_toml()).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        path.display().to_string()
    }

    async fn wait_doctor(&self, texts: &[&str]) {
        wait_until(&format!("doctor says {texts:?}"), || async {
            let report = self.cluster.muxcli(0, &["doctor"]).await.ok()?.out;
            texts.iter().all(|text| report.contains(text)).then_some(())
        })
        .await;
    }
}

scenario!([lnd_0_22_bbolt]: a_cluster_returns_after_a_late_proxy_and_a_renewed_certificate_and_needs_no_backup);
async fn a_cluster_returns_after_a_late_proxy_and_a_renewed_certificate_and_needs_no_backup(
    backend: Backend,
) {
    let mut network = Network::start(backend, &["payer", "thief"], &["alice"], true).await;
    let channel = network.channel_to(0).await;
    let (paid, unpaid) = (invoice(&network.clients()).await, invoice(&network.clients()).await);
    network.cluster.save_recovery_file().await.unwrap();
    let held = HoldInvoice::accepted(&network, Payee::Cluster, 0, 1).await;

    for is_renewed in [false, true] {
        network.step("everything stops, and the replicas start first");
        network.cluster.kill_replicas().await.unwrap();
        network.proxies[0].kill_all().await.unwrap();
        let alice = &mut network.fronts[0];
        alice.stop().await;
        if is_renewed {
            fs::remove_file(&alice.tls_cert).unwrap();
            fs::remove_file(alice.tls_cert.with_extension("key")).unwrap();
        }
        alice.restart().await;
        network.cluster.start_replicas().unwrap();
        network.wait_doctor(&["The proxy of alice has not confirmed"]).await;
        network.proxies[0].restart().await.unwrap();
        if is_renewed {
            network.wait_doctor(&["The proxy of alice has not confirmed", "the certificate that"]).await;
            let join = ["front-node", "join", &network.write_join_file(0)];
            let joins = || async { network.cluster.muxcli(0, &join).await.ok()?.done().then_some(()) };
            wait_until("the join succeeds", joins).await;
        }
        // After two restarts in quick succession, LND's peers do not reconnect.
        for payer in &network.payers {
            payer.connect(network.front(0)).await.unwrap();
        }
        network.wait_channels().await;
        network.wait_ready().await;
    }

    network.step("all replicas are lost, and nobody has taken a backup");
    let hash = network.pay_over(channel, &paid).await.hash();
    network.wait_state(hash, InvoiceState::Settled).await;
    network.cluster.kill_replicas().await.unwrap();
    let join = network.write_join_file(0);
    let restored = network.cluster.restore_from_file(Path::new(""), &["--join", &join]).await.unwrap();
    assert!(restored.done() && !restored.out.contains("WARNING"), "{restored:?}");
    network.cluster.start_restored().unwrap();
    network.wait_ready().await;
    assert!(!network.payers[1].client.pay(SendPayment::to(&paid)).await.unwrap().succeeded());
    network.pay_over(channel, &unpaid).await;
    held.settle(&network).await;
    assert_collected(&network, &[(0, &held)]).await;
    network.end().await;
}

scenario!([lnd_0_22_bbolt]: a_rehearsal_with_a_spare_node_leaves_production_alone);
async fn a_rehearsal_with_a_spare_node_leaves_production_alone(backend: Backend) {
    let mut network = Network::start(backend, &["payer"], &["alice", "bob"], true).await;
    network.muxcli("front-node remove bob").await;
    let (channel, [alice, bob]) = (network.channel_to(0).await, [0, 1].map(|at| network.write_join_file(at)));
    let held = HoldInvoice::accepted(&network, Payee::Cluster, 0, 1).await;
    let backup = network.cluster.save_backup("backup").await.unwrap();
    network.proxies[0].kill_all().await.unwrap();
    network.cluster.restore_from_file(&backup, &["--join", &alice, "--join", &bob]).await.unwrap();
    let production = network.cluster.start_restored().unwrap();
    let join = ["front-node", "join", &bob];
    wait_until("the copy has bob", || async {
        network.cluster.muxcli(0, &join).await.ok()?.done().then_some(())
    })
    .await;
    network.wait_output("status", |status| status.to_string().contains("\"session_confirmed\":true")).await;

    network.step("the copy reaches production's node");
    network.proxies[0].restart().await.unwrap();
    network.wait_doctor(&["cannot use alice, because another cluster with a quorum does"]).await;
    network.cluster.kill_replicas().await.unwrap();
    network.cluster.replicas = production;
    let refused = network.cluster.muxcli(0, &join).await.unwrap();
    assert!(refused.err.contains("delete the proxy's journal directory"), "{refused:?}");
    network.wait_healthy(1).await;
    network.pay_over(channel, &invoice(&network.clients()).await).await;
    held.settle(&network).await;
    assert_collected(&network, &[(0, &held)]).await;
    network.end().await;
}
