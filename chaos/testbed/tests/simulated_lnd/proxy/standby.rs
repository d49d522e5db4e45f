//! Real proxy processes are killed, reloaded and stopped next to a simulated LND.

use super::Client;
use crate::support::{WithMacaroon, channel_to, control, htlc, macaroon, wait};
use mux_proto::routerrpc::ResolveHoldForwardAction;
use mux_testbed::cluster::{Beside, Executable, Neighbour, Process, Spot, fetch, until};
use mux_testbed::lndsim::{Config, Running, Server};
use std::time::Duration;
use tonic::service::interceptor::InterceptedService;

const TIMEOUT: Duration = Duration::from_secs(30);

async fn start() -> (Running, Beside) {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let files = node.ready();
    let lnd =
        Neighbour { alias: "alice", grpc: files.grpc, tls_cert: &files.tls_cert, macaroon: &files.macaroon };
    let executable = Executable::at(env!("CARGO_BIN_EXE_demo"));
    let proxy = Beside::start(&executable, (&Spot::here(), node.dir()), &lnd, 1).unwrap();
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
    (node, proxy)
}

async fn wait_for_log(process: &Process, text: &str, times: usize) {
    let count = || std::fs::read_to_string(process.log()).unwrap().matches(text).count();
    until(text, TIMEOUT, || async { (count() >= times).then_some(()) }).await.unwrap();
}

/// Waits until exactly this many processes use the proxy's configuration file.
async fn wait_for_processes(proxy: &Beside, expected: usize) {
    let count = || {
        let entries = std::fs::read_dir("/proc").unwrap().flatten();
        let lines = entries.filter_map(|entry| std::fs::read_to_string(entry.path().join("cmdline")).ok());
        lines.filter(|line| line.contains(proxy.config.to_str().unwrap())).count()
    };
    let what = format!("{expected} proxy processes run");
    until(&what, TIMEOUT, || async { (count() == expected).then_some(()) }).await.unwrap();
}

#[tokio::test]
async fn a_held_htlc_survives_repeated_kills_and_a_reload() {
    let (node, mut proxy) = start().await;
    control(&node).await.add_htlc(htlc(1, 800)).await.unwrap();
    proxy.kill_active(TIMEOUT).await.unwrap();
    proxy.kill_active(TIMEOUT).await.unwrap();
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
    proxy.hand_over(TIMEOUT).await.unwrap();
    proxy.kill_active(TIMEOUT).await.unwrap();
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
    wait_for_processes(&proxy, 2).await;

    let channel = channel_to(proxy.interceptors[0], &node.tls_cert_pem()).await;
    let channel = InterceptedService::new(channel, WithMacaroon(Some(macaroon(&node))));
    let mut client = Client::sit(&channel).await.unwrap();
    let replayed = client.next().await.unwrap();
    client.answer(&replayed, ResolveHoldForwardAction::Settle, 1).await;
    wait(&node, |state| state.last_outcome_seq == 1).await;
}

#[tokio::test]
async fn a_killed_standby_is_replaced_and_sigterm_stops_both_processes() {
    let (node, mut proxy) = start().await;
    proxy.kill_standby();
    wait_for_log(&proxy.process, "waiting as the standby", 2).await;
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
    assert!(proxy.process.terminate(TIMEOUT).await.unwrap().success());
    wait_for_processes(&proxy, 0).await;
    assert_eq!(node.state().streams_accepted, 1, "no standby took the slot");
}

#[tokio::test]
async fn a_new_proxy_replaces_an_orphan_but_not_a_managed_process() {
    let (_node, mut proxy) = start().await;
    let mut duplicate = proxy.launch_another("duplicate", &[]).unwrap();
    assert!(!duplicate.ended(TIMEOUT).await.unwrap().success());
    wait_for_log(&duplicate, "cannot listen on", 1).await;

    proxy.kill_active(TIMEOUT).await.unwrap();
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
    let mut restarted = proxy.launch_another("restarted", &[]).unwrap();
    wait_for_log(&restarted, "proxy runs", 1).await;
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
    assert!(restarted.terminate(TIMEOUT).await.unwrap().success());
    wait_for_processes(&proxy, 0).await;
}

#[tokio::test]
async fn a_new_proxy_that_cannot_reach_lnd_leaves_the_orphan_active() {
    let (node, mut proxy) = start().await;
    proxy.kill_active(TIMEOUT).await.unwrap();
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
    let nowhere = mux_testbed::cluster::ports::free(1).unwrap()[0].to_string();
    let config = std::fs::read_to_string(&proxy.config).unwrap();
    std::fs::write(&proxy.config, config.replace(&node.ready().grpc.to_string(), &nowhere)).unwrap();
    let restarted = proxy.launch_another("restarted", &[]).unwrap();
    wait_for_log(&restarted, "the running proxy stays active", 1).await;
    assert!(fetch(proxy.metrics, "/readyz").await.unwrap().starts_with(b"HTTP/1.1 200"));
}

#[tokio::test]
async fn peers_take_over_from_each_other() {
    let (_node, mut proxy) = start().await;
    proxy.kill_all().await.unwrap();
    let mut active = proxy.launch_another("first", &["--standby", "peer"]).unwrap();
    wait_for_log(&active, "proxy runs", 1).await;
    for (host, is_graceful) in [(2, false), (3, true)] {
        let livez = format!("127.0.0.{host}:{}", proxy.metrics.port());
        let flags = ["--standby", "peer", "--livez-listen", &livez];
        let mut standby = proxy.launch_another(&format!("peer-{host}"), &flags).unwrap();
        proxy.wait_for_standby(TIMEOUT).await.unwrap();
        standby.hang_up().unwrap();
        wait_for_log(&standby, "waiting as the standby", 2).await;
        assert!(fetch(livez.parse().unwrap(), "/livez").await.unwrap().starts_with(b"HTTP/1.1 200"));
        wait_for_processes(&proxy, 2).await;
        if is_graceful {
            assert!(active.terminate(TIMEOUT).await.unwrap().success());
        } else {
            active.kill().await.unwrap();
        }
        wait_for_log(&standby, "has taken over", 1).await;
        active = standby;
    }
    let _standby = proxy.launch_another("last", &["--standby", "peer"]).unwrap();
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
}
