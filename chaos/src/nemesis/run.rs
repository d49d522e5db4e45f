//! One nemesis run, from starting the cluster to printing the report.

use super::{
    Arguments, DOES_NOT_COUNT, RecordToFalsify, VIOLATED,
    clients::roster::ReplicaList,
    faults::{
        Fault, FaultEngine, FaultKind, FaultResources, FaultSchedule, FaultScope, SlowDisk, UpgradePhase,
    },
    net::{SmallDisks, TestNetwork},
    report::{self, NemesisReport, UnsupportedFault},
    round::{self, RoundPlan, RunContext},
    verdict::{self, RunResults},
    webhook::WebhookCheck,
};
use crate::{
    cluster::{Cluster, ClusterOptions, Executable, StartOptions},
    ledger::Ledger,
    progress::ProgressLog,
    provenance::Provenance,
};
use anyhow::{Context as _, Result, anyhow, ensure};
use mux_raft::machine::level::FLOOR;
use std::{process::ExitCode, sync::Arc, time::Duration};

/// Timeout for incomplete HTLC sets, in milliseconds. It is shorter than the default so that timeouts occur during a
/// run.
const MPP_TIMEOUT_MS: u64 = 20_000;

pub(super) async fn run(
    arguments: Arguments,
    mut net: TestNetwork,
    run: u32,
    loopback: Option<String>,
) -> Result<ExitCode> {
    // Record the commit first, because the checkout may change during the run.
    drop(Provenance::here());
    let progress =
        ProgressLog::begin("Nemesis: injecting faults into three replica and two simulated LND processes.");
    let seed = arguments.seed.unwrap_or_default();
    progress.print(&format!("Seed {seed}. {}", report::repeat(&arguments, loopback.is_none())));
    let (mut kinds, mut skipped) = kinds(&arguments, &net)?;
    net.small_disks_wanted = small_disks(&arguments, &mut kinds, &mut skipped);
    match &loopback {
        None => progress
            .print("Every process runs in its own network namespace, and each replica in its own zone."),
        Some(why) => {
            progress.print(&format!(
                "ATTENTION: NO ZONES ({why}). All processes run on loopback instead of in network namespaces. \
                 Relays simulate partitions instead of dropping packets, and some fault kinds are skipped."
            ));
        }
    }
    let site = Arc::new(net);
    let mut options = ClusterOptions::new(Executable::this()?);
    options.site = site.clone();
    options.seed = seed;
    options.lnd_proxies = arguments.proxies;
    options.cln = arguments.cln;
    options.dir.clone_from(&arguments.dir);
    if kinds.contains(&FaultKind::OtherVersion) {
        options.start_as = previous_version_options(&arguments);
    }
    options.settings.push(("webhooks.allow".into(), format!("[\"{}\"]", site.here())));
    let cluster = Box::pin(Cluster::start(options)).await?;
    let slow = slow_disk(run, &cluster, &mut kinds, &mut skipped);
    let faults = faults(&arguments, &kinds, site.small_disks_wanted)?;
    let resources = FaultResources { previous: arguments.previous.clone(), slow };
    for left_out in &skipped {
        progress.print(&format!("ATTENTION: NO {}: {}.", left_out.kind.name().to_uppercase(), left_out.why));
    }
    let roster = ReplicaList::default();
    roster.set(&cluster);
    let webhook =
        WebhookCheck::start(site.here(), roster.clone(), progress.clone(), cluster.options().seed).await?;
    // Wait now, because faults would delay the registration.
    webhook.wait_registered().await;
    let mut engine = FaultEngine::new(cluster, site, roster.clone(), resources, progress.clone());
    let world =
        RunContext { roster, ledger: Arc::new(Ledger::default()), progress: progress.clone(), seed, webhook };
    let verdict = rounds(&mut engine, &world, &faults, &arguments).await;
    let verdict = verdict.inspect_err(|_| keep(&mut engine))?;
    let report = NemesisReport::new(&arguments, loopback, &faults, skipped, verdict, engine.cluster.dir());
    if !report.verdict.violations.is_empty() {
        keep(&mut engine);
        report.write_evidence(engine.cluster.dir())?;
    }
    report.print(&progress);
    if arguments.json {
        progress.print(&serde_json::to_string(&report)?);
    }
    Ok(match (report.verdict.violations.is_empty(), report.counts) {
        (false, _) => ExitCode::from(VIOLATED),
        (true, false) => ExitCode::from(DOES_NOT_COUNT),
        (true, true) => ExitCode::SUCCESS,
    })
}

/// Creates the disk throttle if the slow-disk fault is selected and the host supports it.
fn slow_disk(
    run: u32,
    cluster: &Cluster,
    kinds: &mut Vec<FaultKind>,
    skipped: &mut Vec<UnsupportedFault>,
) -> Option<SlowDisk> {
    if !kinds.contains(&FaultKind::SlowDisk) {
        return None;
    }
    match SlowDisk::open(run, cluster.dir()) {
        Ok(slow) => Some(slow),
        Err(error) => {
            let why = format!("block I/O throttling is not available: {error}");
            skipped.push(UnsupportedFault { kind: FaultKind::SlowDisk, why });
            kinds.retain(|kind| *kind != FaultKind::SlowDisk);
            None
        }
    }
}

fn keep(engine: &mut FaultEngine) {
    engine.keep_files();
    eprintln!("nemesis: data and logs are kept in {}", engine.cluster.dir().display());
}

/// Returns the older version that all replicas start with in a mixed-version run.
fn previous_version_options(arguments: &Arguments) -> StartOptions {
    match &arguments.previous {
        Some(binary) => StartOptions { binary: Some(binary.clone()), ..StartOptions::default() },
        None => StartOptions { feature_level_max: Some(FLOOR), ..StartOptions::default() },
    }
}

/// Splits the requested fault kinds into possible and skipped ones. Disk throttling is checked separately.
fn kinds(arguments: &Arguments, net: &TestNetwork) -> Result<(Vec<FaultKind>, Vec<UnsupportedFault>)> {
    let known = FaultKind::all().map(FaultKind::name).collect::<Vec<_>>().join(", ");
    let parse = |name: &String| {
        FaultKind::named(name)
            .with_context(|| format!("unknown fault kind {name:?}: expected one of {known}"))
    };
    let mut wanted = arguments.kinds.iter().map(parse).collect::<Result<Vec<_>>>()?;
    if wanted.is_empty() {
        wanted = FaultKind::all().collect();
    }
    let impossible = wanted.extract_if(.., |kind| kind.needs_zones() && !net.has_zones());
    let skip = |kind| UnsupportedFault { kind, why: "this fault needs a private mount namespace".into() };
    let skipped = impossible.map(skip).collect();
    Ok((wanted, skipped))
}

/// Decides which processes get a disk that can be filled. Such a disk cannot be slowed down.
fn small_disks(
    arguments: &Arguments,
    kinds: &mut Vec<FaultKind>,
    skipped: &mut Vec<UnsupportedFault>,
) -> SmallDisks {
    match (kinds.contains(&FaultKind::FullDisk), kinds.contains(&FaultKind::SlowDisk), arguments.all_at_once)
    {
        (false, ..) => SmallDisks::None,
        (true, _, 0) | (true, true, ..100) => SmallDisks::OneReplica,
        (true, false, _) => SmallDisks::All,
        (true, true, _) => {
            let why = "all disks are in memory for full-disk; select slow-disk without it in --kinds".into();
            skipped.push(UnsupportedFault { kind: FaultKind::SlowDisk, why });
            kinds.retain(|kind| *kind != FaultKind::SlowDisk);
            SmallDisks::All
        }
    }
}

/// Returns the faults of these kinds, in the scopes that the arguments select and the cluster allows.
fn faults(arguments: &Arguments, kinds: &[FaultKind], disks: SmallDisks) -> Result<Vec<Fault>> {
    let is_possible = |fault: &Fault| match (fault.kind, fault.scope) {
        (_, FaultScope::AllProxies) if !arguments.proxies && !arguments.cln => false,
        (FaultKind::FullDisk, _) => disks == SmallDisks::All,
        (FaultKind::SlowDisk, FaultScope::AllReplicas) => disks == SmallDisks::None,
        _ => true,
    };
    let on_one = kinds.iter().map(|kind| kind.on_one()).filter(|_| arguments.all_at_once < 100);
    let on_all = kinds.iter().flat_map(|kind| kind.on_all()).filter(|_| arguments.all_at_once > 0);
    let faults: Vec<Fault> = on_one.chain(on_all.filter(is_possible)).collect();
    ensure!(
        !faults.is_empty() || kinds.is_empty(),
        "none of the selected kinds can hit all processes at once; select other kinds, or omit --all-at-once"
    );
    Ok(faults)
}

/// Returns whether round `number` uses auto-settle, and whether it injects one fault at a time. Downtime can be
/// attributed only to isolated faults, and is measured only with auto-settle.
fn turn(number: u64) -> (bool, bool) {
    (number % 3 != 1, number % 3 == 2)
}

async fn rounds(
    engine: &mut FaultEngine,
    world: &RunContext,
    faults: &[Fault],
    arguments: &Arguments,
) -> Result<RunResults> {
    let first = engine.cluster.replicas[0].client.clone();
    first.set_mpp_timeout(MPP_TIMEOUT_MS).await?;
    let mut schedule = FaultSchedule::new(faults, arguments.all_at_once, world.seed);
    let whole = Duration::try_from_secs_f64(arguments.minutes * 60.0)
        .map_err(|error| anyhow!("--minutes: {error}"))?;
    let mut left = whole;
    let longest = Duration::from_secs(arguments.round.max(1));
    let mut verdict = RunResults::default();
    let mut watched = Vec::new();
    let mut number = 0;
    while !left.is_zero() {
        let duration = left.min(longest);
        left -= duration;
        let doctor = if left.is_zero() { arguments.doctor.clone() } else { Vec::new() };
        let (auto_settle, alone) = turn(number);
        engine.upgrade = UpgradePhase::at(verdict.fault_time, whole);
        let plan = RoundPlan { number, auto_settle, alone, duration, doctor };
        let results = Box::pin(round::run(engine, &mut schedule, world, &plan, &mut watched)).await?;
        verdict.fault_time += plan.duration;
        verdict.add(results);
        number += 1;
        if !verdict.violations.is_empty() {
            // Stop after a violation, because later rounds would make it harder to find in the data and logs.
            break;
        }
    }
    let falsify = arguments.doctor.contains(&RecordToFalsify::Ledger);
    verdict::reconcile(engine, world, &mut verdict, falsify).await?;
    let last = watched.first().cloned().flatten();
    world.webhook.judge(engine, last, &arguments.doctor, &mut verdict).await;
    Ok(verdict)
}
