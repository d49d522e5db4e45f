//! Runs one row of the table.

use crate::case::Case;
use crate::entry::{Entry, FOR_MAX};
use crate::monitored::{MonitoredCluster, Step};
use crate::observer::{Finding, METRIC_REFRESH, Observer, Reading, Surface};
use crate::prometheus::Ranges;
use crate::support::{cluster_permit, slow_elections};
use futures::FutureExt as _;
use futures::future::join_all;
use mux_testbed::cluster::SmallVolumes;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::time::Duration;

/// The time that a scrape and an evaluation of the rules take, on a busy machine.
const SCRAPE_DELAY: Duration = Duration::from_secs(8);

pub(crate) fn run(case: Case) {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(Box::pin(start_and_follow(case)));
}

async fn start_and_follow(case: Case) {
    let mut volumes = None;
    if let Some(megabytes) = case.volume_megabytes {
        // The permit stands for the cluster of the child process.
        let _permit = cluster_permit().await;
        volumes = SmallVolumes::for_this_test(megabytes).unwrap();
        if volumes.is_none() {
            return;
        }
    }
    let started = MonitoredCluster::start(Ranges::ShortenedBelowADay, |options| {
        (options.replicas, options.lnds, options.lnd_proxies) = (1, 1, true);
        if let Some(volumes) = volumes.clone() {
            options.site = volumes;
        }
        slow_elections(options);
        (case.options)(options);
    });
    let mut world = Box::pin(started).await;
    world.volumes = volumes;
    let outcome = AssertUnwindSafe(Box::pin(follow(&mut world, case))).catch_unwind().await;
    if let Err(panic) = outcome {
        Box::pin(world.print_diagnosis()).await;
        resume_unwind(panic);
    }
}

async fn follow(world: &mut MonitoredCluster, case: Case) {
    let (alarm, standing) = (case.alarm, case.standing);
    let entry = Entry::of(alarm);

    perform(world, "the set-up", case.prepare).await;
    world.wait_scraped().await;
    let absent = world.observer().wait_only(standing, Some(alarm), &Surface::ALL).await;
    absent.unwrap_or_else(|why| panic!("{alarm}: the cluster is not healthy before the fault: {why}"));

    perform(world, "the fault", case.cause).await;
    let observer = world.observer();
    let waits = entry.surfaces.iter().map(|surface| wait_raised(&observer, *surface, alarm, &entry));
    let missing: Vec<_> = join_all(waits).await.into_iter().filter_map(Result::err).collect();
    assert!(missing.is_empty(), "{alarm} is not raised in time:\n{}", missing.join("\n"));
    world.step("the alarm is raised");
    let related = [&[alarm][..], standing, case.also].concat();
    let alone = observer.wait_only(&related, None, entry.surfaces).await;
    alone.unwrap_or_else(|why| panic!("{alarm}: the fault also raises an unrelated alarm: {why}"));
    perform(world, "further checks", case.check).await;

    perform(world, "the remedy", case.remedy).await;
    if case.is_remembered {
        Box::pin(world.restart_replicas()).await;
    }
    let cleared = world.observer().wait_only(standing, Some(alarm), &Surface::ALL).await;
    cleared.unwrap_or_else(|why| panic!("{alarm}: the cluster is not healthy after the remedy: {why}"));
    world.step("the alarm has cleared");
}

async fn perform(world: &mut MonitoredCluster, name: &str, step: Option<Step>) {
    let Some(step) = step else { return };
    world.step(name);
    step(&mut *world).await;
    world.update_targets();
}

async fn wait_raised(
    observer: &Observer,
    surface: Surface,
    alarm: &str,
    entry: &Entry,
) -> Result<(), String> {
    let delay = match surface {
        Surface::Console | Surface::Status | Surface::Doctor => Duration::ZERO,
        Surface::Metric => METRIC_REFRESH,
        Surface::Prometheus => METRIC_REFRESH + SCRAPE_DELAY,
    };
    let is_shown = |surface: Surface, reading: anyhow::Result<Reading>| {
        let reading = reading?;
        let is_raised = |finding: &Finding| finding.severity != "unchecked" || entry.may_be_unchecked;
        anyhow::ensure!(reading.named(alarm).any(is_raised), "the alarm is absent");
        for area in entry.areas.iter().filter(|_| surface == Surface::Doctor) {
            let result = &reading.json["checks"][area.name()];
            anyhow::ensure!(result.is_string() && *result != "ok", "the area {} is {result}", area.name());
        }
        anyhow::Ok(())
    };
    observer.wait(&[surface], entry.within + delay, &is_shown).await?;
    if surface != Surface::Prometheus {
        return Ok(());
    }
    let fires = |_: Surface, reading: anyhow::Result<Reading>| {
        let is_due = |alert: &Finding| alert.pending_for.is_none_or(|time| time > FOR_MAX);
        let reading = reading?;
        anyhow::ensure!(reading.named(alarm).any(is_due), "the alert does not fire");
        anyhow::Ok(())
    };
    observer.wait(&[surface], FOR_MAX + SCRAPE_DELAY, &fires).await
}
