//! Follows every routine procedure of the manual under payments, while all surfaces are watched.

mod manual;
mod procedures;

use crate::monitored::{MonitoredCluster, Step};
use crate::observer::{Condition, Observer, POLL_INTERVAL, Reading, Surface};
use crate::page::Page;
use crate::prometheus::Ranges;
use crate::support::payments::BackgroundPayments;
use crate::support::{SOON, TestCluster, slow_elections};
use futures::FutureExt as _;
use futures::future::join_all;
use mux_testbed::cluster::{NodeSource, ReplicaClient};
use mux_testbed::ledger::PaymentOutcome;
use procedures::Procedure;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use tokio::time::sleep;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Prometheus; the stage `alarms` runs it"]
async fn no_routine_procedure_raises_an_alarm_or_fails_a_payment() {
    let started = MonitoredCluster::start(Ranges::AsShipped, |options| {
        (options.lnds, options.spare_lnds, options.lnd_proxies) = (3, 1, true);
        // With join files, this only funds the nodes.
        (options.node_source, options.paying_nodes) = (NodeSource::InitialJoinFiles, true);
        options.settings.push(("lnurl.listen".into(), "\"127.0.0.1:0\"".into()));
        slow_elections(options);
    });
    let mut world = Box::pin(started).await;
    world.wait_scraped().await;
    let watcher = Watcher::default();
    for procedure in procedures::all() {
        Box::pin(follow(&mut world, &watcher, procedure)).await;
    }
    world.wait_scraped().await;
    // An alert that stays pending would fire after the test.
    if let Err(why) = world.observer().wait_only(&[], None, &Surface::ALL).await {
        watcher.report("after all procedures".into(), &why);
    }
    let offences = watcher.offences.take();
    if !offences.is_empty() {
        Box::pin(world.print_diagnosis()).await;
        let lines: Vec<_> = offences.iter().map(|(what, detail)| format!("{what}\n    {detail}")).collect();
        panic!("{} offences:\n{}", lines.len(), lines.join("\n"));
    }
    Box::pin(world.check_ledger()).await;
}

/// The nodes have no proxies, so they could not carry offers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "the stage `alarms` runs it"]
async fn a_new_cluster_without_offers_has_no_notes_about_bolt_12() {
    let world = Box::pin(TestCluster::start(|options| options.replicas = 1)).await;
    Box::pin(procedures::assert_silent_about_offers(&world)).await;
}

#[test]
fn every_section_of_the_operations_page_with_commands_has_a_procedure() {
    let (page, procedures) = (Page::read(manual::OPERATIONS), procedures::all());
    for section in page.sections() {
        // Only a cluster that has not formed within a day needs that command.
        let is_rare = section == "Bootstrap the cluster";
        assert!(is_rare || procedures.iter().any(|one| one.name.starts_with(section)), "{section}");
    }
}

/// Follows one procedure. A failure is reported as an offence, so that one run shows as many as possible.
async fn follow(world: &mut MonitoredCluster, watcher: &Watcher, procedure: Procedure) {
    let Procedure { name, queried, expected, step } = procedure;
    world.step(&format!("PROCEDURE: {name}"));
    world.queried = Some(queried);
    update_clients(world);
    let (observer, earlier_payments) = (world.observer(), world.ledger.snapshot().len());
    let note = |surface: Surface, reading: anyhow::Result<Reading>| {
        reading.map(|reading| watcher.note(name, expected, surface, &reading))
    };
    let watches = join_all(Surface::ALL.map(|surface| Box::pin(watch(&observer, surface, &note))));
    let work = AssertUnwindSafe(Box::pin(under_payments(world, queried, step))).catch_unwind();
    let outcome = tokio::select! {
        outcome = work => outcome,
        _ = watches => unreachable!("the watches do not end"),
    };
    if let Err(panic) = outcome {
        let message = panic.downcast_ref::<String>().map_or("see its panic above", String::as_str);
        watcher.report(format!("{name}: the procedure failed"), message);
        Box::pin(world.print_diagnosis()).await;
    }
    world.update_targets();
    if let Err(why) = world.observer().wait(&Surface::ALL, SOON, &note).await {
        watcher.report(format!("{name}: a surface does not respond"), &why);
    }
    for payment in &world.ledger.snapshot()[earlier_payments..] {
        if payment.ends.iter().any(|end| *end != PaymentOutcome::Settled) {
            watcher.report(format!("{name}: a payment failed"), &format!("{payment:?}"));
        }
    }
}

/// Gives the test's clients the current `api.pem` and admin token.
fn update_clients(world: &mut TestCluster) {
    let dir = PathBuf::from(world.cluster_dir());
    for replica in &mut world.cluster.replicas {
        replica.client = ReplicaClient::new(replica.grpc, &dir).unwrap();
    }
    world.load.reconnect(&world.cluster);
}

async fn under_payments(world: &mut MonitoredCluster, queried: usize, step: Step) {
    let payments = BackgroundPayments::start(world);
    payments.wait_for_more(1).await;
    step(&mut *world).await;
    Box::pin(world.wait_members(queried, world.cluster.replicas.len())).await;
    payments.wait_for_more(2).await;
    payments.stop().await;
}

async fn watch(observer: &Observer, surface: Surface, note: &Condition<'_>) {
    loop {
        if let Err(why) = note(surface, observer.read(surface).await) {
            println!("{surface:?} cannot be read: {why:#}");
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Blames an alarm on the procedure during which it appears.
#[derive(Default)]
struct Watcher {
    /// The alarms that each surface showed last.
    shown: RefCell<BTreeMap<Surface, BTreeSet<String>>>,
    /// What went wrong, and the details of its first occurrence.
    offences: RefCell<Vec<(String, String)>>,
}

impl Watcher {
    fn note(&self, procedure: &str, expected: &[&str], surface: Surface, reading: &Reading) {
        let mut shown = self.shown.borrow_mut();
        let shown = shown.entry(surface).or_default();
        let before = std::mem::take(shown);
        for alarm in reading.findings.iter().filter(|one| one.is_alarm() && one.pending_for.is_none()) {
            shown.insert(alarm.name.clone());
            if !before.contains(&alarm.name) && !expected.contains(&alarm.name.as_str()) {
                self.report(format!("{procedure}: {surface:?} shows {}", alarm.name), &alarm.text);
            }
        }
    }

    fn report(&self, what: String, detail: &str) {
        let mut offences = self.offences.borrow_mut();
        if offences.iter().all(|(known, _)| *known != what) {
            println!("OFFENCE: {what}: {detail}");
            offences.push((what, detail.to_owned()));
        }
    }
}
