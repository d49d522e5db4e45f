use super::single::{self, SeedReport};
use crate::sim::entropy;
use clap::Args;
use std::process::{Command, ExitCode, Output, Stdio};
use std::time::Duration;

/// One seed to run in a new process of the same program.
#[derive(Clone, Debug)]
pub struct SeedProcess {
    /// The seed.
    pub seed: u64,
    /// The simulated duration of the fault phase.
    pub time: Duration,
    /// Whether the run loses all replicas and restores a backup.
    pub disaster: bool,
    /// Whether to print the event trace.
    pub trace: bool,
    /// The deliberate bug to enable for mutation testing; see [`mux_raft::mutant`]. Requires a program built with
    /// mutants.
    pub mutant: Option<&'static str>,
    /// Whether to report the seed as failed regardless of the result.
    pub doctored: bool,
}

/// The hidden arguments of a child process. Programs that start child processes include them in their own arguments.
#[derive(Clone, Debug, Args)]
pub struct ChildArgs {
    /// Run this one seed in the current process
    #[arg(long, hide = true, requires = "here_seconds")]
    here: Option<u64>,
    #[arg(long, hide = true)]
    here_seconds: Option<u64>,
    #[arg(long, hide = true)]
    here_disaster: bool,
    #[arg(long, hide = true)]
    here_trace: bool,
    #[arg(long, hide = true)]
    here_doctor: bool,
}

impl ChildArgs {
    /// Runs the seed if this is a child process. Every program that starts child processes must call this first.
    #[must_use]
    pub fn run(&self) -> Option<ExitCode> {
        if !entropy::is_in_force() {
            eprintln!(
                "cannot simulate: this program was built without the seeded randomness of sim/entropy/symbols.rs, so runs would not be reproducible"
            );
            return Some(ExitCode::FAILURE);
        }
        let (seed, seconds) = self.here.zip(self.here_seconds)?;
        Some(single::run(SeedProcess {
            seed,
            time: Duration::from_secs(seconds),
            disaster: self.here_disaster,
            trace: self.here_trace,
            mutant: None,
            doctored: self.here_doctor,
        }))
    }
}

impl SeedProcess {
    /// Runs the seed. An error explains why there is no report, which is as serious as a violation.
    pub(crate) fn run(&self) -> Result<SeedReport, String> {
        let (report, trace) = self.run_to_end(self.errors())?;
        if self.trace {
            println!("{trace}");
        }
        Ok(report)
    }

    /// Runs the seed again and returns its trace.
    pub(crate) fn trace(&self) -> Result<String, String> {
        Self { trace: true, ..self.clone() }.run_to_end(self.errors()).map(|(_, trace)| trace)
    }

    /// Reruns a seed that produced no report, and writes its standard error to `errors`.
    pub(crate) fn capture_stderr(&self, errors: std::fs::File) {
        // Ignore the error: the caller already knows that this seed fails, and only wants its standard error.
        let _ = self.run_to_end(errors.into());
    }

    fn errors(&self) -> Stdio {
        let is_verbose = self.trace || std::env::var_os("RUST_LOG").is_some();
        if is_verbose { Stdio::inherit() } else { Stdio::null() }
    }

    /// Runs the child process and returns its report and the output that preceded the report.
    fn run_to_end(&self, errors: Stdio) -> Result<(SeedReport, String), String> {
        let failed = |doing: &str, error: &dyn std::fmt::Display| format!("{doing}: {error}");
        let program = std::env::current_exe()
            .map_err(|error| failed("cannot find this program's executable", &error))?;
        let mut command = Command::new(program);
        let (seed, seconds) = (self.seed.to_string(), self.time.as_secs().to_string());
        command.args(["--here", &seed, "--here-seconds", &seconds]).env_remove(mux_raft::mutant::VARIABLE);
        if let Some(mutant) = self.mutant {
            command.env(mux_raft::mutant::VARIABLE, mutant);
        }
        if self.trace {
            command.arg("--here-trace");
        }
        if self.disaster {
            command.arg("--here-disaster");
        }
        if self.doctored {
            command.arg("--here-doctor");
        }
        let Output { status, stdout, .. } = command
            .stderr(errors)
            .output()
            .map_err(|error| failed("cannot run the child process", &error))?;
        let text = String::from_utf8_lossy(&stdout);
        let text = text.trim_end();
        let (before, last) = text.rsplit_once('\n').unwrap_or(("", text));
        if status.code() == Some(single::HUNG.into()) {
            return Err(format!("the run hung at {last} s of simulated time"));
        }
        let report = serde_json::from_str(last).map_err(|error| {
            format!("the child process exited with {status} and printed no report ({error})")
        })?;
        Ok((report, before.to_owned()))
    }
}
