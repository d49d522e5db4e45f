//! Gives the cluster the new `tls.cert` of a paying node from `muxd init --join`.

use super::super::{Page, Reader, json_in};
use super::job::{Effort, Job, PROXY_READY, count_logged, wait_logged};
use super::{OPERATIONS, REPLICAS, sending};
use crate::network::wait_until;
use std::fs;

pub async fn replace(reader: &mut Reader) {
    let mut job = Job::begin(reader, "LND has a new tls.cert").await;
    // The payer pays through bob while alice restarts.
    job.reader.wait_for("front-node disable alice --wait", |_| true).await;
    job.payer.wait_for_more(2).await;
    Box::pin(restart_with_new_certificate(job.reader)).await;
    job.ignore_earlier_changes();

    job.follow(Page::read(OPERATIONS).commands("When an LND renews its certificate")).await;
    for (machine, dir) in REPLICAS {
        let shell = job.reader.machines.shell(machine);
        let list = format!("muxcli --config {dir}/muxd.toml --json front-node list");
        let is_linked = || async { has_link_to_alice(&shell.output(&list).await).then_some(()) };
        wait_until(&format!("`{list}` on {machine} shows a link to alice"), is_linked).await;
    }
    job.reader.wait_for("front-node enable alice", |_| true).await;
    job.reader.wait_healthy(2).await;
    job.reader.receive_through("alice").await;
    sending::pay_out(job.reader, sending::SHOP, 2).await;
    job.end(Effort::only_commands(2)).await;
}

async fn restart_with_new_certificate(reader: &mut Reader) {
    reader.network.step("alice restarts without its certificate");
    let (at, earlier) = (reader.index_of("alice"), count_logged(reader, "alice", PROXY_READY));
    let alice = &mut reader.network.fronts[at];
    let old = fs::read(&alice.tls_cert).unwrap();
    alice.stop().await;
    fs::remove_file(&alice.tls_cert).unwrap();
    fs::remove_file(alice.tls_cert.with_extension("key")).unwrap();
    alice.restart().await;
    assert!(fs::read(&alice.tls_cert).unwrap() != old, "LND must have created another certificate");
    wait_logged(reader, "alice", "loaded LND", 1).await;
    wait_logged(reader, "alice", PROXY_READY, earlier + 1).await;
    reader.network.wait_channels().await;
}

fn has_link_to_alice(output: &str) -> bool {
    let listed = json_in(output).unwrap();
    let alice =
        listed["front_nodes"].as_array().unwrap().iter().find(|node| node["alias"] == "alice").unwrap();
    alice["link_state"].as_str().is_some_and(|state| state.starts_with("up") || state.starts_with("standby"))
}
