//! Runs `security.seed_command` and reads the seed from its standard output.

use muxd_common::config::Problem;
use muxd_common::input::{mask, shown};
use muxd_lightning::keys::ClusterSeed;
use std::io::{self, Read};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};
use zeroize::Zeroizing;

/// The time that the command may take.
pub(super) const TIMEOUT: Duration = Duration::from_secs(30);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How long to wait for the output after the command has exited. A process that it started may keep the pipe open.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of bytes that are kept of each output.
const OUTPUT_BYTES_MAX: usize = 4_096;

/// The number of characters of the standard error that a message quotes.
const QUOTE_MAX: usize = 500;

/// The length of the seed in Base64, its shortest text form.
const SEED_LETTERS_MIN: usize = 43;

type Output = Zeroizing<Vec<u8>>;

/// Runs `program` without a shell in `dir`, the directory of the configuration file.
pub(super) fn run(
    program: &str,
    arguments: &[String],
    dir: &Path,
    timeout: Duration,
) -> Result<ClusterSeed, Problem> {
    let problem = |wrong: String, remedy: &str| {
        Problem::new("security.seed_command", format!("{} {wrong}", mask::text(program)), remedy)
    };
    let mut child = spawn(program, arguments, dir).map_err(|error| {
        problem(format!("cannot be started: {error}"), "install the program, or correct its path")
    })?;
    let (stdout, stderr) = (read(child.stdout.take()), read(child.stderr.take()));
    let Some(status) = wait(&mut child, timeout) else {
        let wrong = format!("did not exit within {} seconds", timeout.as_secs());
        return Err(problem(wrong, "check that it can reach the secret store, and does not wait for input"));
    };
    if !status.success() {
        let quote = quote(&stderr.recv_timeout(OUTPUT_TIMEOUT).unwrap_or_default());
        return Err(problem(format!("failed ({status}){quote}"), "run it by hand as the replica's user"));
    }
    let printed = stdout.recv_timeout(OUTPUT_TIMEOUT).map_err(|_| {
        problem(
            "exited, but its standard output stayed open".into(),
            "redirect the output of background processes",
        )
    })?;
    let seed = std::str::from_utf8(&printed).ok().and_then(|text| text.parse().ok());
    seed.ok_or_else(|| {
        let wrong = format!("printed {} bytes that are not a valid seed", printed.len());
        problem(wrong, "make it print only the seed, in hexadecimal (64 digits) or Base64")
    })
}

fn spawn(program: &str, arguments: &[String], dir: &Path) -> io::Result<Child> {
    let dir = std::path::absolute(dir.join("."))?;
    // As in a shell, a name without a slash is looked up in PATH.
    let program = if program.contains('/') { dir.join(program) } else { program.into() };
    let mut command = Command::new(program);
    command.args(arguments).current_dir(dir);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()
}

/// Reads a pipe to its end on another thread, so that the command never blocks on it.
fn read(pipe: Option<impl Read + Send + 'static>) -> mpsc::Receiver<Output> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        // Allocate the maximum size up front, so that a reallocation cannot leave a copy of the seed in memory.
        let mut output = Zeroizing::new(Vec::with_capacity(OUTPUT_BYTES_MAX + 1));
        if let Some(mut pipe) = pipe {
            // A read error leaves the output incomplete, which the caller reports.
            let _ = pipe.by_ref().take(OUTPUT_BYTES_MAX as u64).read_to_end(&mut output);
            let _ = io::copy(&mut pipe, &mut io::sink());
        }
        let _ = sender.send(output);
    });
    receiver
}

/// Waits for the command to exit. Kills it and returns `None` after `timeout`.
fn wait(child: &mut Child, timeout: Duration) -> Option<ExitStatus> {
    let started = Instant::now();
    while started.elapsed() < timeout {
        if let Ok(Some(status)) = child.try_wait() {
            return Some(status);
        }
        thread::sleep(POLL_INTERVAL);
    }
    // The command may have exited in the meantime.
    let _ = child.kill();
    let _ = child.wait();
    None
}

/// Formats the standard error for a message. It is masked, because a script that traces its commands prints the seed.
fn quote(stderr: &[u8]) -> String {
    let text = String::from_utf8_lossy(stderr);
    // Escapes such as `\n` in JSON join the seed to other letters, so every long run of Base64 letters is masked too.
    let is_separator = |letter: char| !letter.is_ascii_alphanumeric() && !"+/_-".contains(letter);
    let runs = text.trim().split_inclusive(is_separator);
    let runs = runs.map(|run| if run.len() < SEED_LETTERS_MIN { run } else { "(masked) " });
    let masked = mask::message(&runs.collect::<String>());
    let start: String = masked.chars().take(QUOTE_MAX).collect();
    if start.is_empty() { start } else { format!(": {}", shown::line(&start)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine as _;
    use base64::prelude::BASE64_STANDARD;

    const SEED: &str = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";

    fn shell(script: &str, timeout: Duration) -> Result<ClusterSeed, Problem> {
        run("sh", &["-c".to_owned(), script.to_owned()], Path::new(""), timeout)
    }

    #[test]
    fn the_standard_output_is_the_seed() {
        let seed = shell(&format!("head -c 200000 /dev/zero >&2; echo {SEED}"), TIMEOUT).unwrap();
        assert_eq!(seed.to_file_text().trim(), SEED);
    }

    #[test]
    fn errors_name_the_cause_and_never_show_the_seed() {
        let base64 = BASE64_STANDARD.encode(hex::decode(SEED).unwrap());
        for (script, cause) in [
            (format!("echo {SEED}; echo vault is sealed >&2; exit 2"), "(exit status: 2): vault is sealed"),
            (format!("set -x; echo {SEED}; echo {base64}; false"), "failed (exit status: 1)"),
            (format!(r#"printf %s '"a\n{base64}\n"' >&2; false"#), "failed (exit status: 1)"),
            (format!("echo seed={SEED}"), "printed 70 bytes that are not a valid seed"),
            ("true".to_owned(), "printed 0 bytes"),
        ] {
            let problem = shell(&script, TIMEOUT).unwrap_err().to_string();
            assert!(problem.contains(cause), "{problem}");
            assert!(!problem.contains(&SEED[..16]) && !problem.contains(&base64[..16]), "{problem}");
        }
        let missing = run("./no-such-program", &[], Path::new(""), TIMEOUT).unwrap_err();
        assert!(missing.wrong.contains("cannot be started"), "{missing}");
    }

    #[test]
    fn a_command_that_hangs_is_killed() {
        let problem = shell("exec sleep 600", Duration::from_millis(50)).unwrap_err();
        assert!(problem.wrong.contains("did not exit within"), "{problem}");
    }
}
