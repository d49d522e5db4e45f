use super::damage::inflict;
use super::disk::LoopDisk;
use super::ledger::Acknowledgements;
use super::point_schedule::FaultPointSchedule;
use super::report::StorageReport;
use super::writer::log_of;
use crate::provenance::Provenance;
use anyhow::Context as _;
use mux_raft::testing::copy_dir;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::Serialize;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

/// The fault points (named locations in the storage code) that a single replica reaches, either at every start or
/// repeatedly.
const POINTS: [&str; 20] = [
    "apply.answered",
    "apply.applied",
    "apply.begin",
    "archive.sync",
    "archive.synced",
    "archive.write",
    "archive.written",
    "log.garbage",
    "log.synced",
    "log.told",
    "log.write",
    "log.written",
    "snapshot.begin",
    "snapshot.forgotten",
    "snapshot.half",
    "snapshot.kept",
    "snapshot.rename",
    "snapshot.renamed",
    "snapshot.written",
    "vote.saved",
];

/// Minimum number of rounds needed to try every fault point. Shorter runs are inconclusive.
pub(crate) const ROUNDS_THAT_COUNT: u64 = 35;

/// Number of rounds per file system, which is replaced before it fills up. This is not a multiple of the 20-round cycle
/// of fault kinds, so each kind occurs early on one disk and late on another.
const ROUNDS_PER_DISK: usize = 14;

/// Timeout for the writer to reach a fault point. After that, the point counts as not reached.
const REACH_TIMEOUT: Duration = Duration::from_secs(15);

/// How long the writer keeps running after a power cut. Anything that it acknowledges in this time must survive too.
const AFTERWARDS: Duration = Duration::from_millis(200);

/// Timeout for the writer to detect a disk fault.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum growth of the log file before a short write, in bytes. It is less than the retained part of the log.
const SHORT_BYTES: u64 = 200_000;
/// Maximum number of attempts to cause a short write in one round.
const SHORT_TRIES: usize = 8;

/// The number of odd-numbered rounds in one cycle through the fault kinds. Each kind except `PowerAtPoint` gets one of
/// these rounds, and `Damage` also gets the rest.
const TURNS: usize = 10;

/// Maximum number of corruptions per round. They are tried separately until one has an effect, because corrupting an
/// unused byte tests nothing.
const DAMAGED_MAX: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum StorageFault {
    PowerAtRandom,
    PowerAtPoint,
    KillAtRandom,
    KillAtPoint,
    Full,
    /// The disk starts failing all writes (EIO), and is then replaced by a copy.
    Broken,
    /// A write to the Raft log is short, and later writes are rejected (`RLIMIT_FSIZE`).
    Short,
    /// While the replica is down, a bit is flipped, a file is truncated, a page is zeroed, or two pages are swapped.
    Damage,
}

impl StorageFault {
    const ALL: [Self; 8] = [
        Self::PowerAtPoint,
        Self::PowerAtRandom,
        Self::Damage,
        Self::KillAtPoint,
        Self::KillAtRandom,
        Self::Full,
        Self::Short,
        Self::Broken,
    ];

    fn of(round: usize) -> Self {
        // Power cuts at fault points matter most, so they take every other round. Corruption takes four in ten of the
        // remaining rounds, because there are many bytes to cover.
        if round.is_multiple_of(2) {
            return Self::PowerAtPoint;
        }
        let others = &Self::ALL[1..];
        others.get((round / 2) % TURNS).copied().unwrap_or(Self::Damage)
    }

    pub(super) fn text(self) -> &'static str {
        match self {
            Self::PowerAtRandom => "power cut at a random moment",
            Self::PowerAtPoint => "power cut at a fault point",
            Self::KillAtRandom => "SIGKILL at a random moment",
            Self::KillAtPoint => "SIGKILL at a fault point",
            Self::Full => "disk full",
            Self::Broken => "write errors (EIO)",
            Self::Short => "short write to the Raft log, then write errors",
            Self::Damage => "file corruption while the replica was down",
        }
    }
}

/// Runs all rounds.
///
/// # Errors
/// Fails if the run could not be executed. Misbehavior of the replica goes into the report instead.
pub(super) fn run(rounds: usize, seed: u64) -> anyhow::Result<StorageReport> {
    let mut run = StorageRun {
        random: StdRng::seed_from_u64(seed),
        report: StorageReport { run: Provenance::here(), seed, ..StorageReport::default() },
        disk: LoopDisk::new()?,
        known: Acknowledgements::default(),
        next: 0,
        turns: FaultPointSchedule::new(&POINTS),
    };
    for round in 0..rounds {
        if round > 0 && round.is_multiple_of(ROUNDS_PER_DISK) {
            run.new_disk()?;
        }
        let kind = StorageFault::of(round);
        let before = run.report.violations.len();
        let what = run.round(kind).with_context(|| format!("round {round}, {}", kind.text()))?;
        *run.report.rounds.entry(kind).or_default() += 1;
        println!("{round:4}  {what}; {} acknowledgements", run.known.count());
        if run.report.violations.len() > before {
            println!("      {}", run.report.violations[before..].join("; "));
            break;
        }
    }
    run.report.acknowledged += run.known.count() as u64;
    run.report.points.clone_from(run.turns.met());
    run.report.missed = run.turns.missed();
    if run.report.rounds.contains_key(&StorageFault::Short) && run.report.short == 0 {
        run.report.missed.push("a short write");
    }
    // Only a long run must include detected corruption, because a single corruption may well be harmless.
    if rounds as u64 >= ROUNDS_THAT_COUNT && run.report.refused == 0 {
        run.report.missed.push("corruption that the replica detected");
    }
    Ok(run.report)
}

struct StorageRun {
    random: StdRng,
    report: StorageReport,
    disk: LoopDisk,
    known: Acknowledgements,
    /// The first invoice number that no writer has used.
    next: u64,
    turns: FaultPointSchedule,
}

impl StorageRun {
    /// Switches to an empty disk, and resets the acknowledgements and invoice numbers.
    fn new_disk(&mut self) -> anyhow::Result<()> {
        self.report.acknowledged += self.known.count() as u64;
        (self.disk, self.known, self.next) = (LoopDisk::new()?, Acknowledgements::default(), 0);
        Ok(())
    }

    fn round(&mut self, kind: StorageFault) -> anyhow::Result<String> {
        match kind {
            StorageFault::PowerAtPoint | StorageFault::KillAtPoint => self.at_point(kind),
            StorageFault::PowerAtRandom | StorageFault::KillAtRandom => {
                let mut writer = self.writer(&[])?;
                writer.wait_for(&mut self.known, REACH_TIMEOUT, "leads")?;
                let after = Duration::from_millis(self.random.random_range(20..900));
                writer.read_for(&mut self.known, after)?;
                self.stop(writer, kind == StorageFault::PowerAtRandom)?;
                self.verify()?;
                Ok(format!("{} after {} ms", kind.text(), after.as_millis()))
            }
            StorageFault::Full => self.full(),
            StorageFault::Broken => self.broken(),
            StorageFault::Short => self.short(),
            StorageFault::Damage => self.damage(),
        }
    }

    fn at_point(&mut self, kind: StorageFault) -> anyhow::Result<String> {
        let point = self.turns.next();
        let nth = self.random.random_range(1..=minimum_hits(point));
        let mut writer = self.writer(&["--point", point, "--nth", &nth.to_string()])?;
        let met = writer.wait_for(&mut self.known, REACH_TIMEOUT, "point")?;
        self.stop(writer, kind == StorageFault::PowerAtPoint)?;
        if met {
            self.turns.was_met(point);
        }
        self.verify()?;
        let not = if met { "" } else { ", not reached" };
        Ok(format!("{} {point} ({nth}){not}", kind.text()))
    }

    /// Causes a short write. Depending on where the log writes next, the write may be rejected entirely instead. That
    /// must be harmless too, and leads to another attempt.
    fn short(&mut self) -> anyhow::Result<String> {
        let (before, mut summary) = (self.report.short, String::new());
        for _ in 0..SHORT_TRIES {
            summary = self.short_once()?;
            if self.report.short > before || !self.report.violations.is_empty() {
                break;
            }
        }
        Ok(summary)
    }

    /// Limits the file size so that one write is short and later ones are rejected. The replica must stop, and must not
    /// treat the partial write as complete at its next start. Half of the attempts also cut the power.
    fn short_once(&mut self) -> anyhow::Result<String> {
        // Use an odd size, so that the limit is not on a block or segment boundary.
        let more = self.random.random_range(1..SHORT_BYTES) | 1;
        let power = self.random.random_bool(0.5);
        let mut writer = self.writer(&["--short", &more.to_string()])?;
        writer.wait_for(&mut self.known, REACH_TIMEOUT, "limit")?;
        let limit = writer.last.strip_prefix("limit ").and_then(|limit| limit.parse::<u64>().ok());
        let limit = limit.with_context(|| {
            format!("expected the file size limit from the writer, got {:?}", writer.last)
        })?;
        self.expect_stop(&mut writer, "short write", &["File too large"])?;
        // Writes beyond the limit are rejected, so a file that ends exactly at the limit received a partial write.
        let bytes = std::fs::metadata(log_of(&self.disk.path()))?.len();
        self.stop(writer, power)?;
        let was_short = bytes == limit;
        self.report.short += u64::from(was_short);
        self.verify()?;
        let (what, then) = (StorageFault::Short.text(), if power { ", then a power cut" } else { "" });
        let not = if was_short { "" } else { ", NOT SHORT: rejected entirely" };
        Ok(format!("{what}, after {more} more bytes{not}{then}"))
    }

    fn full(&mut self) -> anyhow::Result<String> {
        let mut writer = self.writer(&[])?;
        writer.wait_for(&mut self.known, REACH_TIMEOUT, "leads")?;
        self.disk.fill()?;
        self.expect_stop(&mut writer, "full disk", &["No space left"])?;
        self.stop(writer, false)?;
        self.disk.free_space()?;
        self.verify()?;
        Ok(StorageFault::Full.text().to_owned())
    }

    /// Moves the data directory to a disk that then fails all writes, including those that the file system has
    /// deferred.
    fn broken(&mut self) -> anyhow::Result<String> {
        let mut disk = LoopDisk::breakable()?;
        if self.disk.path().join("data").exists() {
            copy_dir(&self.disk.path().join("data"), &disk.path().join("data"))?;
        }
        // Flush the copy before the disk fails.
        disk.power_on()?;
        self.disk = disk;
        let mut writer = self.writer(&[])?;
        writer.wait_for(&mut self.known, REACH_TIMEOUT, "leads")?;
        let after = Duration::from_millis(self.random.random_range(20..900));
        writer.read_for(&mut self.known, after)?;
        self.disk.break_down()?;
        // ext4 becomes read-only when it cannot write its journal, which may happen first.
        self.expect_stop(&mut writer, "write errors", &["Input/output error", "Read-only file system"])?;
        self.stop(writer, false)?;
        self.disk.replace()?;
        self.verify()?;
        Ok(format!("{} after {} ms", StorageFault::Broken.text(), after.as_millis()))
    }

    fn damage(&mut self) -> anyhow::Result<String> {
        let (data, sound) = (self.disk.path().join("data"), self.disk.path().join("sound"));
        if self.known.count() == 0 {
            // Write first, so that there is acknowledged data that the corruption could destroy.
            self.write_some()?;
        }
        copy_dir(&data, &sound)?;
        let mut summary = String::new();
        for _ in 0..DAMAGED_MAX {
            let what = inflict(&data, &mut self.random)?;
            let reply = self.read()?;
            // Restore the intact copy. This also discards the entries that the reader's replica wrote as leader.
            copy_dir(&sound, &data)?;
            summary = format!("{what}: {}", reply.chars().take(150).collect::<String>());
            if reply != "good" {
                match reply.split_once(' ') {
                    Some(("refused", why)) if !why.trim().is_empty() => self.report.refused += 1,
                    _ => self.report.violations.push(format!("{what}: {reply}")),
                }
                break;
            }
            self.report.unharmed += 1;
        }
        std::fs::remove_dir_all(&sound)?;
        // Flush the restored copy before the next power cut.
        self.disk.power_on()?;
        self.verify()?;
        Ok(summary)
    }

    /// Waits for the writer to stop, and records a violation unless it blames the disk with one of these errors.
    fn expect_stop(
        &mut self,
        writer: &mut WriterProcess,
        fault: &str,
        errors: &[&str],
    ) -> anyhow::Result<()> {
        let stopped = writer.wait_for(&mut self.known, DETECTION_TIMEOUT, "stopped")?;
        let why = &writer.last;
        if !stopped || !errors.iter().any(|error| why.contains(error)) || !why.contains("check the disk") {
            let violation = format!("the replica did not report the {fault}; last output: {why:?}");
            self.report.violations.push(violation);
        }
        Ok(())
    }

    /// Runs a writer until it acknowledges an invoice.
    fn write_some(&mut self) -> anyhow::Result<()> {
        let mut writer = self.writer(&[])?;
        writer.wait_for(&mut self.known, REACH_TIMEOUT, "added")?;
        self.stop(writer, false)?;
        anyhow::ensure!(self.known.count() > 0, "the writer acknowledged nothing within {REACH_TIMEOUT:?}");
        Ok(())
    }

    fn stop(&mut self, mut writer: WriterProcess, power: bool) -> anyhow::Result<()> {
        if power {
            self.disk.cut_power()?;
            writer.read_for(&mut self.known, AFTERWARDS)?;
        }
        writer.end(&mut self.known)?;
        if power {
            self.disk.power_on()?;
        }
        self.next = self.known.added.last().map_or(self.next, |last| self.next.max(last + 1));
        // Skip the invoice numbers that were in flight, because they may have been written too.
        self.next += 1_000;
        Ok(())
    }

    /// Verifies all acknowledgements and records the result.
    fn verify(&mut self) -> anyhow::Result<()> {
        let reply = self.read()?;
        self.report.record_verification(self.known.count() as u64, &reply);
        Ok(())
    }

    fn read(&self) -> anyhow::Result<String> {
        let mut reader = child(&[Path::new("read"), &self.disk.path()])?;
        let mut stdin = reader.stdin.take().context("the reader process has no stdin pipe")?;
        let lines: String = self.known.lines().map(|line| format!("{line}\n")).collect();
        // The reader may exit before it reads its input.
        let _ = stdin.write_all(lines.as_bytes());
        drop(stdin);
        let output = reader.wait_with_output()?;
        let reply = String::from_utf8_lossy(&output.stdout);
        let reply =
            reply.lines().find(|line| ["good", "bad ", "refused "].iter().any(|word| line.starts_with(word)));
        Ok(reply
            .map_or_else(|| format!("the reader exited without a result ({})", output.status), str::to_owned))
    }

    fn writer(&self, further: &[&str]) -> anyhow::Result<WriterProcess> {
        let (dir, first) = (self.disk.path(), self.next.to_string());
        let mut arguments = vec![Path::new("write"), &dir, Path::new(&first)];
        arguments.extend(further.iter().map(Path::new));
        WriterProcess::new(child(&arguments)?)
    }
}

/// Returns a rough lower bound on the number of times that a writer reaches this fault point.
fn minimum_hits(point: &str) -> u64 {
    match point {
        // A single replica votes only when it starts.
        "vote.saved" => 1,
        "log.garbage" => 4,
        // Every entry passes the log and apply points. Only occasional snapshots pass the others.
        _ if point.starts_with("log.") || point.starts_with("apply.") => 80,
        _ => 4,
    }
}

fn child(arguments: &[&Path]) -> anyhow::Result<Child> {
    let program = std::env::current_exe()?;
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    command.spawn().context("cannot start a child process")
}

struct WriterProcess {
    child: Child,
    lines: Receiver<String>,
    last: String,
}

impl WriterProcess {
    fn new(mut child: Child) -> anyhow::Result<Self> {
        let stdout: ChildStdout = child.stdout.take().context("the writer process has no stdout pipe")?;
        let (sender, lines) = channel();
        let mut output = BufReader::new(stdout).lines().map_while(Result::ok);
        std::thread::spawn(move || output.try_for_each(|line| sender.send(line)));
        Ok(Self { child, lines, last: String::new() })
    }

    /// Consumes the writer's output until a line starts with `prefix`. Returns whether that happened in time.
    fn wait_for(
        &mut self,
        known: &mut Acknowledgements,
        within: Duration,
        prefix: &str,
    ) -> anyhow::Result<bool> {
        let deadline = Instant::now() + within;
        while self.next_line(known, deadline)? {
            if self.last.starts_with(prefix) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn read_for(&mut self, known: &mut Acknowledgements, time: Duration) -> anyhow::Result<()> {
        let deadline = Instant::now() + time;
        while self.next_line(known, deadline)? {}
        Ok(())
    }

    /// Consumes one line. Returns false if the output ends or the deadline passes first.
    fn next_line(&mut self, known: &mut Acknowledgements, deadline: Instant) -> anyhow::Result<bool> {
        let line = self.lines.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        line.map_or(Ok(false), |line| self.take(known, line).map(|()| true))
    }

    fn take(&mut self, known: &mut Acknowledgements, line: String) -> anyhow::Result<()> {
        anyhow::ensure!(!line.starts_with("refused"), "the writer failed to start: {line}");
        if let Ok(line) = line.parse() {
            known.take(line);
        }
        self.last = line;
        Ok(())
    }

    /// Kills the writer and consumes its remaining output.
    fn end(mut self, known: &mut Acknowledgements) -> anyhow::Result<()> {
        self.child.kill()?;
        self.child.wait()?;
        while let Ok(line) = self.lines.recv() {
            self.take(known, line)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn fifteen_rounds_cover_every_fault_and_alternate_with_fault_points() {
        let kinds: Vec<_> = (0..15).map(StorageFault::of).collect();
        assert_eq!(kinds.iter().collect::<BTreeSet<_>>(), StorageFault::ALL.iter().collect());
        assert!(kinds.iter().step_by(2).all(|kind| *kind == StorageFault::PowerAtPoint));
        let damage = (0..60).map(StorageFault::of).filter(|kind| *kind == StorageFault::Damage).count();
        assert_eq!(damage, 12, "corruption rounds out of 60");
        let points = (0..60)
            .map(StorageFault::of)
            .filter(|kind| [StorageFault::PowerAtPoint, StorageFault::KillAtPoint].contains(kind));
        assert!(points.count() >= POINTS.len() + 10, "sixty rounds are enough for all points");
    }

    #[test]
    fn a_full_run_schedules_every_fault_point() {
        let rounds = usize::try_from(ROUNDS_THAT_COUNT).unwrap();
        let turns = |rounds| {
            let kinds = (0..rounds).map(StorageFault::of);
            kinds
                .filter(|kind| [StorageFault::PowerAtPoint, StorageFault::KillAtPoint].contains(kind))
                .count()
        };
        assert_eq!(turns(rounds), POINTS.len());
        assert!(turns(rounds - 1) < POINTS.len(), "fewer rounds would miss a fault point");
    }
}
