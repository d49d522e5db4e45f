//! Real proxy processes are killed, reloaded and stopped next to a simulated LND.

use super::InterceptorClient;
use super::revoking::RevokingLnd;
use crate::support::{connect_via, control, htlc, wait};
use mux_proto::routerrpc::ResolveHoldForwardAction;
use mux_testbed::cluster::{
    Executable, LndEndpoint, Process, ProcessPlacement, ProxyProcess, RelayState, TcpRelay, fetch, until,
};
use mux_testbed::lndsim::{Config, RunningNode, Server};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, prlimit};
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::UnixDatagram;
use tokio::time::timeout;

pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn start() -> (RunningNode, ProxyProcess) {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let proxy = start_at(&node, node.ready().grpc, &ProcessPlacement::here()).await;
    (node, proxy)
}

async fn start_at(node: &RunningNode, grpc: SocketAddr, spot: &ProcessPlacement) -> ProxyProcess {
    let proxy = launch(node, grpc, spot);
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
    proxy
}

/// Starts a proxy with a macaroon that its clients do not use, in a file that tests can replace.
fn launch(node: &RunningNode, grpc: SocketAddr, spot: &ProcessPlacement) -> ProxyProcess {
    let macaroon = macaroon_file(node);
    std::fs::copy(node.dir().join("multiplexer.macaroon"), &macaroon).unwrap();
    let lnd = LndEndpoint {
        alias: "alice",
        grpc,
        peer_address: node.ready().peer_address,
        tls_cert: &node.ready().tls_cert,
        macaroon: &macaroon,
    };
    let executable = Executable::at(env!("CARGO_BIN_EXE_demo"));
    ProxyProcess::start(&executable, (spot, node.dir()), &lnd, 1).unwrap()
}

fn macaroon_file(node: &RunningNode) -> PathBuf {
    node.dir().join("proxy.macaroon")
}

fn corrupt_macaroon(node: &RunningNode) {
    let mut macaroon = std::fs::read(macaroon_file(node)).unwrap();
    *macaroon.last_mut().unwrap() ^= 1;
    std::fs::write(macaroon_file(node), macaroon).unwrap();
}

async fn is_ready(proxy: &ProxyProcess) -> bool {
    fetch(proxy.metrics, "/readyz").await.unwrap().starts_with(b"HTTP/1.1 200")
}

async fn wait_for_log(process: &Process, text: &str, times: usize) {
    let count = || std::fs::read_to_string(process.log()).unwrap().matches(text).count();
    until(text, TIMEOUT, || async { (count() >= times).then_some(()) }).await.unwrap();
}

/// Waits until exactly this many processes use the proxy's configuration file.
async fn wait_for_processes(proxy: &ProxyProcess, expected: usize) {
    let count = || {
        let entries = std::fs::read_dir("/proc").unwrap().flatten();
        let lines = entries.filter_map(|entry| std::fs::read_to_string(entry.path().join("cmdline")).ok());
        lines.filter(|line| line.contains(proxy.config.to_str().unwrap())).count()
    };
    let what = format!("{expected} proxy processes run");
    until(&what, TIMEOUT, || async { (count() == expected).then_some(()) }).await.unwrap();
}

#[tokio::test]
async fn a_proxy_reports_whether_its_lnd_waits_for_the_leader_election() {
    for standby in [true, false] {
        let node = Server::start(Config { standby, ..Config::new("alice") }).await.unwrap();
        let mut proxy = launch(&node, node.ready().grpc, &ProcessPlacement::here());
        let expected = [standby, !standby].map(|is_set| Some(f64::from(u8::from(is_set))));
        let is_reported = || async {
            let gauges =
                [proxy.metric("mux_proxy_lnd_waiting").await, proxy.metric("mux_proxy_seat_held").await];
            (gauges == expected).then_some(())
        };
        until("the proxy reports LND's state", TIMEOUT, is_reported).await.unwrap();
        proxy.kill_all().await.unwrap();
    }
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

    let channel = connect_via(proxy.interceptors[0], &node).await;
    let mut client = InterceptorClient::open(&channel).await.unwrap();
    let replayed = client.next().await.unwrap();
    client.answer(&replayed, ResolveHoldForwardAction::Settle, 1).await;
    wait(&node, |state| state.last_outcome_seq == 1).await;
}

/// The first process is the one that a shell runs in the foreground.
#[tokio::test]
async fn after_reloads_the_first_process_still_reloads_and_stops_the_proxy() {
    let (node, mut proxy) = start().await;
    for reloads in 1..=3 {
        proxy.process.hang_up().unwrap();
        proxy.follow_takeover(TIMEOUT).await.unwrap();
        wait(&node, |state| state.streams_accepted == 1 + reloads).await;
    }
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
    wait_for_processes(&proxy, 3).await;

    let first = Pid::from_raw(proxy.process.pid().try_into().unwrap()).unwrap();
    kill_process(first, Signal::INT).unwrap();
    assert_eq!(proxy.process.ended(TIMEOUT).await.unwrap().code(), Some(0));
    wait_for_processes(&proxy, 0).await;
}

#[tokio::test]
async fn after_reloads_the_first_process_exits_with_the_code_of_a_crash_and_the_standby_takes_over() {
    let (_node, mut proxy) = start().await;
    proxy.hand_over(TIMEOUT).await.unwrap();
    proxy.hand_over(TIMEOUT).await.unwrap();
    proxy.kill_active(TIMEOUT).await.unwrap();
    assert_eq!(proxy.process.ended(TIMEOUT).await.unwrap().code(), Some(128 + Signal::KILL.as_raw()));
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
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
    wait_for_log(&restarted, "proxy started", 1).await;
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
    assert!(restarted.terminate(TIMEOUT).await.unwrap().success());
    wait_for_processes(&proxy, 0).await;
}

#[tokio::test]
async fn a_new_proxy_replaces_a_reloaded_one_only_after_the_first_process_is_killed() {
    let (_node, mut proxy) = start().await;
    proxy.hand_over(TIMEOUT).await.unwrap();
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
    let mut duplicate = proxy.launch_another("duplicate", &[]).unwrap();
    assert!(!duplicate.ended(TIMEOUT).await.unwrap().success());
    wait_for_log(&duplicate, "cannot listen on", 1).await;

    proxy.process.kill().await.unwrap();
    let mut restarted = proxy.launch_another("restarted", &[]).unwrap();
    wait_for_log(&restarted, "proxy started", 1).await;
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
    assert!(restarted.terminate(TIMEOUT).await.unwrap().success());
    wait_for_processes(&proxy, 0).await;
}

#[tokio::test]
async fn a_new_proxy_that_cannot_reach_lnd_leaves_the_orphan_active_until_sigterm() {
    let (node, mut proxy) = start().await;
    proxy.kill_active(TIMEOUT).await.unwrap();
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
    let nowhere = mux_testbed::cluster::ports::free(1).unwrap()[0].to_string();
    let config = std::fs::read_to_string(&proxy.config).unwrap();
    std::fs::write(&proxy.config, config.replace(&node.ready().grpc.to_string(), &nowhere)).unwrap();
    let mut restarted = proxy.launch_another("restarted", &[]).unwrap();
    wait_for_log(&restarted, "the running proxy stays active", 1).await;
    assert!(is_ready(&proxy).await);

    assert!(restarted.terminate(TIMEOUT).await.unwrap().success());
    wait_for_processes(&proxy, 0).await;
}

#[tokio::test]
async fn a_new_proxy_with_a_rejected_macaroon_leaves_the_orphan_active() {
    let (node, mut proxy) = start().await;
    proxy.kill_active(TIMEOUT).await.unwrap();
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
    corrupt_macaroon(&node);
    let restarted = proxy.launch_another("restarted", &[]).unwrap();
    wait_for_log(&restarted, "the running proxy stays active", 1).await;
    assert!(is_ready(&proxy).await);

    std::fs::copy(&node.ready().macaroon, macaroon_file(&node)).unwrap();
    wait_for_log(&restarted, "proxy started", 1).await;
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
}

#[tokio::test]
async fn a_reload_with_a_rejected_macaroon_keeps_the_running_proxy() {
    let (node, mut proxy) = start().await;
    corrupt_macaroon(&node);
    proxy.process.hang_up().unwrap();
    wait_for_log(&proxy.process, "hot restart failed", 1).await;
    wait_for_log(&proxy.process, "verification failed", 1).await;
    assert!(proxy.process.is_running());
    assert!(is_ready(&proxy).await);
    assert_eq!(node.state().streams_accepted, 1, "the proxy kept its stream");
}

#[tokio::test]
async fn both_processes_switch_to_a_rotated_macaroon_without_a_reload() {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let lnd = RevokingLnd::start(&node).await;
    let mut proxy = start_at(&node, lnd.address, &ProcessPlacement::here()).await;
    let channel = connect_via(proxy.interceptors[0], &node).await;

    lnd.revoke(&std::fs::read(macaroon_file(&node)).unwrap());
    let cold = until("the standby is not counted", TIMEOUT, || async {
        let page = String::from_utf8(fetch(proxy.metrics, "/metrics").await.ok()?).ok()?;
        page.contains("\nmux_proxy_standbys 0\n").then_some(())
    });
    cold.await.unwrap();
    assert!(InterceptorClient::open(&channel).await.is_err(), "the proxy cannot check a client's macaroon");

    std::fs::copy(&node.ready().macaroon, macaroon_file(&node)).unwrap();
    until("a client is admitted", TIMEOUT, || async { InterceptorClient::open(&channel).await.ok() })
        .await
        .unwrap();
    assert_eq!(node.state().streams_accepted, 1, "the proxy kept its stream");
    proxy.kill_active(TIMEOUT).await.unwrap();
    wait(&node, |state| state.streams_accepted == 2).await;
}

#[tokio::test]
async fn a_crash_dumps_no_core() {
    let (_node, mut proxy) = start().await;
    let pid = Pid::from_raw(proxy.pid().try_into().unwrap()).unwrap();
    let maximum = getrlimit(Resource::Core).maximum;
    prlimit(Some(pid), Resource::Core, Rlimit { current: maximum, maximum }).unwrap();
    kill_process(pid, Signal::ABORT).unwrap();
    let status = proxy.process.ended(TIMEOUT).await.unwrap();
    assert_eq!((status.signal(), status.core_dumped()), (Some(Signal::ABORT.as_raw()), false));
}

#[tokio::test]
async fn systemd_learns_the_new_main_process_after_a_reload_and_after_a_crash() {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let path = node.dir().join("notify");
    let systemd = UnixDatagram::bind(&path).unwrap();
    let enter = vec!["env".into(), format!("NOTIFY_SOCKET={}", path.display()).into()];
    let mut proxy =
        start_at(&node, node.ready().grpc, &ProcessPlacement { enter, ..ProcessPlacement::here() }).await;
    let next_message = async || {
        let mut message = [0; 64];
        let length = timeout(TIMEOUT, systemd.recv(&mut message)).await.unwrap().unwrap();
        String::from_utf8_lossy(&message[..length]).into_owned()
    };
    proxy.hand_over(TIMEOUT).await.unwrap();
    assert_eq!(next_message().await, format!("MAINPID={}\n", proxy.pid()));
    assert!(proxy.process.ended(TIMEOUT).await.unwrap().success(), "systemd needs no relay");
    proxy.kill_active(TIMEOUT).await.unwrap();
    assert_eq!(next_message().await, format!("MAINPID={}\n", proxy.pid()));
}

/// Runs the same sequence of kills and restarts that the `bench proxy` benchmark measures.
#[tokio::test]
async fn each_kill_of_a_restarted_peer_causes_one_takeover() {
    let (node, mut proxy) = start().await;
    proxy.restart_as_peers(TIMEOUT).await.unwrap();
    let before = node.state().streams_accepted;
    for kills in 1..=2 {
        proxy.kill_active(TIMEOUT).await.unwrap();
        proxy.wait_for_standby(TIMEOUT).await.unwrap();
        wait(&node, |state| state.streams_accepted == before + kills).await;
        wait_for_processes(&proxy, 2).await;
    }
}

#[tokio::test]
async fn peers_take_over_from_each_other() {
    let (_node, mut proxy) = start().await;
    proxy.kill_all().await.unwrap();
    let mut active = proxy.launch_another("first", &["--standby", "peer"]).unwrap();
    wait_for_log(&active, "proxy started", 1).await;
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

async fn wait_for_probes(proxy: &ProxyProcess) {
    let is_probed =
        || async { (proxy.metric("mux_proxy_probing_standbys").await == Some(1.0)).then_some(()) };
    until("the standby probes the active proxy", TIMEOUT, is_probed).await.unwrap();
}

#[tokio::test]
async fn a_stalled_log_delays_neither_a_reload_nor_the_new_standby() {
    let (node, mut proxy) = start().await;
    wait_for_probes(&proxy).await;
    proxy.process.stall_log().unwrap();
    proxy.process.hang_up().unwrap();
    wait(&node, |state| state.streams_accepted == 2).await;
    proxy.wait_for_standby(TIMEOUT).await.unwrap();
    assert!(proxy.process.terminate(TIMEOUT).await.unwrap().success());
}

#[tokio::test]
#[ignore = "waits for the timeout of 10 s"]
async fn a_hang_is_detected_by_the_standby_which_takes_over_and_keeps_a_held_htlc() {
    let freeze = async |as_peers| {
        let (node, mut proxy) = start().await;
        if as_peers {
            proxy.restart_as_peers(TIMEOUT).await.unwrap();
        }
        wait_for_probes(&proxy).await;
        control(&node).await.add_htlc(htlc(1, 800)).await.unwrap();
        let before = node.state().streams_accepted;
        proxy.process.stall_log().unwrap();
        proxy.process.pause().unwrap();
        assert_eq!(proxy.process.ended(TIMEOUT).await.unwrap().signal(), Some(Signal::KILL.as_raw()));
        wait(&node, |state| state.streams_accepted == before + 1).await;

        let channel = connect_via(proxy.interceptors[0], &node).await;
        let open = || async { InterceptorClient::open(&channel).await.ok() };
        let mut client = until("the new proxy admits a client", TIMEOUT, open).await.unwrap();
        let replayed = client.next().await.unwrap();
        client.answer(&replayed, ResolveHoldForwardAction::Settle, 1).await;
        wait(&node, |state| state.last_outcome_seq == 1).await;
    };
    tokio::join!(Box::pin(freeze(false)), Box::pin(freeze(true)));
}

/// Neither process may exit within this time, which exceeds the timeout.
const LONGER_THAN_A_HANG: Duration = Duration::from_secs(12);

#[tokio::test]
#[ignore = "waits for the timeout of 10 s"]
async fn a_hang_is_not_detected_when_both_processes_were_suspended() {
    let (_node, mut proxy) = start().await;
    wait_for_probes(&proxy).await;
    let standby = Pid::from_raw(proxy.standby_pid().unwrap().try_into().unwrap()).unwrap();
    kill_process(standby, Signal::STOP).unwrap();
    proxy.process.pause().unwrap();
    tokio::time::sleep(LONGER_THAN_A_HANG).await;
    kill_process(standby, Signal::CONT).unwrap();
    assert!(proxy.process.ended(Duration::from_secs(2)).await.is_err());
    proxy.process.resume().unwrap();
    assert!(proxy.process.ended(LONGER_THAN_A_HANG).await.is_err());
    wait_for_probes(&proxy).await;
}

#[tokio::test]
#[ignore = "waits for the timeout of 10 s"]
async fn a_hang_is_not_detected_when_only_lnd_and_the_disk_are_stalled() {
    let node = Server::start(Config::new("alice")).await.unwrap();
    let relay = TcpRelay::start(node.ready().grpc).await.unwrap();
    let mut proxy = start_at(&node, relay.address(), &ProcessPlacement::here()).await;
    // Opening a FIFO blocks like a disk that does not respond.
    let fifo = node.dir().join("fifo");
    rustix::fs::mkfifoat(rustix::fs::CWD, &fifo, rustix::fs::Mode::RWXU).unwrap();
    std::fs::rename(fifo, proxy.config.with_file_name("proxy-alice-firewall/journal/lock")).unwrap();
    proxy.restart().await.unwrap();
    wait_for_log(&proxy.process, "waiting as the standby", 2).await;
    wait_for_probes(&proxy).await;
    relay.set(RelayState::Stalled);
    assert!(proxy.process.ended(2 * LONGER_THAN_A_HANG).await.is_err());
    assert!(!is_ready(&proxy).await, "the proxy has noticed that LND is stalled");
}
