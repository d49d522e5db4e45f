use crate::bench::lone_host;
use mux_chaos::lndsim::{Config, core::Command};
use mux_chaos::sim::host::{CrashKind, Host, HostId};
use mux_chaos::sim::lnd::{LndHost, SimChain};
use mux_chaos::sim::net::{NetConditions, Network};
use mux_chaos::sim::swarm::{RunConfig, SimLndConfig};
use mux_chaos::sim::time::{SimTime, TICK};
use mux_chaos::sim::trace::Trace;
use mux_proto::lndsim::v1::OpenChannelRequest;
use mux_raft::clock::Clock as _;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

fn step(host: &mut Host, from_ms: u64, until_ms: u64) {
    host.step(SimTime::from_ms(from_ms), SimTime::from_ms(until_ms));
}

#[test]
fn time_advances_only_when_a_host_is_stepped_and_timers_fire_at_their_deadline() {
    let fired = Arc::new(Mutex::new(Vec::new()));
    let writes = Arc::clone(&fired);
    let mut host = lone_host(|_, clock| async move {
        for ms in [3, 4, 10, 30] {
            sleep(Duration::from_millis(ms)).await;
            writes.lock().push(clock.now().as_ms());
        }
    });
    assert!(fired.lock().is_empty());
    step(&mut host, 0, 5);
    assert_eq!(*fired.lock(), [3]);
    step(&mut host, 5, 15);
    assert_eq!(*fired.lock(), [3, 7]);
    step(&mut host, 15, 500);
    assert_eq!(*fired.lock(), [3, 7, 17, 47]);
}

/// Sets a flag when it is dropped.
struct DropFlag(Arc<AtomicBool>);

impl Drop for DropFlag {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_crash_drops_pending_tasks_without_running_them_to_completion() {
    let (dropped, finished) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let (guard, done) = (DropFlag(Arc::clone(&dropped)), Arc::clone(&finished));
    let mut host = lone_host(|_, _| async move {
        tokio::spawn(async move {
            let _guard = guard;
            sleep(Duration::from_millis(100)).await;
            done.store(true, Ordering::Relaxed);
        });
    });
    step(&mut host, 0, 95);
    assert!(!dropped.load(Ordering::Relaxed));
    host.crash(CrashKind::Killed);
    assert!(dropped.load(Ordering::Relaxed) && !host.is_up());
    step(&mut host, 95, 200);
    assert!(!finished.load(Ordering::Relaxed));
}

#[test]
fn a_paused_host_sees_a_time_jump_when_it_resumes() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let writes = Arc::clone(&seen);
    let mut host = lone_host(|_, clock| async move {
        loop {
            let before = Instant::now();
            sleep(Duration::from_millis(10)).await;
            let took = u64::try_from(before.elapsed().as_millis()).unwrap();
            writes.lock().push((clock.now().as_ms(), took));
        }
    });
    step(&mut host, 0, 15);
    host.pause();
    step(&mut host, 15, 20);
    assert!(host.is_paused());
    assert_eq!(*seen.lock(), [(10, 10)]);
    host.resume();
    step(&mut host, 1_000, 1_005);
    assert_eq!(
        *seen.lock(),
        [(10, 10), (1_000, 990)],
        "a timer that expired during the pause fires only once"
    );
    step(&mut host, 1_005, 1_025);
    assert_eq!(*seen.lock(), [(10, 10), (1_000, 990), (1_010, 10), (1_020, 10)]);
}

#[test]
fn a_restarted_process_shares_the_simulated_time() {
    let mut host = lone_host(|_, _| async {});
    step(&mut host, 0, 500);
    host.crash(CrashKind::PowerCut);
    let seen = Arc::new(Mutex::new(None));
    let writes = Arc::clone(&seen);
    host.start(SimTime::from_ms(700), 5_000, |_, clock| async move {
        *writes.lock() = Some((clock.now().as_ms(), clock.monotonic(), clock.wall_ms() % 1_000_000));
    });
    step(&mut host, 700, 705);
    assert_eq!(*seen.lock(), Some((700, Duration::from_millis(700), 5_700)));
}

#[test]
#[should_panic(expected = "started threads")]
fn a_host_that_starts_a_thread_panics_the_simulation() {
    let mut host = lone_host(|_, _| async {
        tokio::task::spawn_blocking(|| {});
    });
    step(&mut host, 0, 5);
    host.crash(CrashKind::Killed);
}

#[test]
fn a_command_for_an_lnd_node_survives_a_crash_in_the_same_tick() {
    let network = Network::new(1, NetConditions::default(), Trace::new(["alice".to_owned()], 0));
    let config = Config::new("alice");
    let chain = SimChain::at(config.height);
    let like = SimLndConfig { proxies: false, ..RunConfig::draw(1).lnds };
    let mut lnd = LndHost::new(HostId(1), config, &like, chain, &network);
    let start = |lnd: &mut LndHost, now: SimTime| {
        lnd.start(now);
        lnd.step(now, now + TICK);
    };
    start(&mut lnd, SimTime::ZERO);
    let open = OpenChannelRequest { chan_id: 77 << 40, capacity_sat: 100_000, ..Default::default() };
    lnd.command(Command::OpenChannel(open));
    lnd.end(CrashKind::Killed);
    start(&mut lnd, SimTime::ZERO + TICK);
    assert!(lnd.running().unwrap().state().channels.iter().any(|channel| channel.chan_id == 77 << 40));
}
