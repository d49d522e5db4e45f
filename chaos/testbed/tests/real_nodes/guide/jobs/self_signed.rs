//! Renews the certificates of a cluster whose API certificate is self-signed, as version 0.8.0 made it. It has no nodes.

use super::super::machines::Machines;
use super::super::{FIRST, Page};
use super::client::{Client, LND_ADMIN, UNTRUSTED};
use super::{OPERATIONS, certificates};
use crate::network::{Backend, NetworkDir, wait_until};
use mux_testbed::cluster::Executable;
use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose};
use std::{
    fs,
    path::Path,
    time::{Duration, SystemTime},
};

const API_ADDRESSES: [&str; 3] = ["localhost:10009", "127.0.0.1:10010", "127.0.0.1:10011"];
const DAY: Duration = Duration::from_secs(24 * 3_600);

scenario!([lnd_0_22_bbolt]: lncli_connects_at_each_step_from_a_self_signed_certificate_to_the_api_ca);
async fn lncli_connects_at_each_step_from_a_self_signed_certificate_to_the_api_ca(backend: Backend) {
    let dir = NetworkDir(tempfile::Builder::new().prefix("mux-real-").tempdir().unwrap());
    let demo = Executable::at(env!("CARGO_BIN_EXE_demo"));
    let mut machines = Machines::start(dir.0.path().to_owned(), &[FIRST], &demo).await;
    machines.install_lncli(backend.network);
    let shell = machines.shell(FIRST);
    shell.output("muxd init --dir mux-cluster").await;
    make_self_signed(&shell.home.join("mux-cluster"));
    for id in 1..=3 {
        machines
            .keep_running(FIRST, &format!("muxd run --config mux-cluster/replica-{id}/muxd.toml"), " INFO ")
            .await;
    }
    let list = "muxcli --config mux-cluster/replica-1/muxd.toml invoice list";
    wait_until("the cluster has a quorum", || async { shell.run(list).await.ok() }).await;
    let pinning = Client::lncli(&machines, "pinning", LND_ADMIN, API_ADDRESSES);
    pinning.assert_served().await;

    let renew = Page::read(OPERATIONS).commands(certificates::SECTION).remove(0).line;
    let output = shell.output(&renew).await;
    println!("$ {renew}\n{output}");
    assert!(output.contains("--clients-updated"), "the command must name the next step");
    pinning.assert_served().await;
    let updated = Client::lncli(&machines, "updated", LND_ADMIN, API_ADDRESSES);
    updated.assert_served().await;

    for line in [format!("{renew} --clients-updated"), renew] {
        let output = shell.output(&line).await;
        println!("$ {line}\n{output}");
        updated.assert_served().await;
        pinning.assert_refused(UNTRUSTED).await;
    }
    machines.assert_running();
}

/// Replaces the API's CA and certificate in a new cluster directory.
fn make_self_signed(cluster: &Path) {
    let mut params = CertificateParams::new(["127.0.0.1", "::1", "localhost"].map(str::to_owned)).unwrap();
    params.distinguished_name.push(DnType::CommonName, "mux API");
    params.not_before = (SystemTime::now() - DAY).into();
    params.not_after = (SystemTime::now() + DAY * 5 * 365).into();
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = KeyPair::generate().unwrap();
    let cert = params.self_signed(&key).unwrap().pem();
    for file in ["api-ca.pem", "api-ca.key"] {
        fs::remove_file(cluster.join(file)).unwrap();
    }
    fs::write(cluster.join("api.pem"), &cert).unwrap();
    for id in 1..=3 {
        fs::write(cluster.join(format!("replica-{id}/api.pem")), &cert).unwrap();
        fs::write(cluster.join(format!("replica-{id}/api.key")), key.serialize_pem()).unwrap();
    }
}
