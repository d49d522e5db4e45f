//! The log output: its configuration, filter and format.

mod filter;
mod harmless;
mod repeats;

pub use crate::output::AUDIT;
pub use filter::{check_filter, filter_of_environment, filter_warning};
pub use mux_raft_io::list;

use crate::output::{self, Priority};
use anyhow::Context as _;
use repeats::RepeatFilter;
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicBool, Ordering};
use tracing_subscriber::filter::{FilterExt as _, LevelFilter, dynamic_filter_fn};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer, Registry};

/// The `[log]` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Log {
    /// The format of each line.
    pub format: LogFormat,
    /// A `tracing` filter, such as `info,openraft=warn`.
    pub filter: String,
}

impl Default for Log {
    fn default() -> Self {
        Self { format: LogFormat::Text, filter: "info,openraft=warn".into() }
    }
}

/// The format of the log output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

static IS_SHUTTING_DOWN: AtomicBool = AtomicBool::new(false);

/// Mutes openraft's log output during a graceful shutdown, which openraft would report as a series of errors. The
/// caller logs real shutdown failures.
pub fn ending() {
    IS_SHUTTING_DOWN.store(true, Ordering::Relaxed);
}

fn is_logged(target: &str, ending: bool) -> bool {
    !(ending && target.starts_with("openraft"))
}

/// Initializes logging without OpenTelemetry span export.
///
/// # Errors
/// Fails if the filter is invalid, or if a `tracing` subscriber is already installed.
pub fn init_lines(log: &Log) -> Result<(), String> {
    let lines = lines(log).map_err(|error| format!("{error:#}"))?;
    let started = tracing_subscriber::registry().with(lines).try_init();
    started.map_err(|error| error.to_string())
}

/// Passes each formatted line to [`output::write_stderr`].
struct LineWriter(Priority);

impl MakeWriter<'_> for LineWriter {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        Self(self.0)
    }

    fn make_writer_for(&self, line: &tracing::Metadata<'_>) -> Self {
        Self(output::priority_of(line))
    }
}

impl std::io::Write for LineWriter {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        output::write_stderr(line, self.0);
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Builds the `tracing` layer that writes log lines to standard error. See also [`output::never_block`].
pub fn lines(log: &Log) -> anyhow::Result<Box<dyn Layer<Registry> + Send + Sync>> {
    let lines = tracing_subscriber::fmt::layer().with_writer(LineWriter(Priority::Log));
    let muting = dynamic_filter_fn(|metadata, _| {
        is_logged(metadata.target(), IS_SHUTTING_DOWN.load(Ordering::Relaxed))
    });
    let text = filter_of_environment().unwrap_or_else(|| log.filter.clone());
    let filter = filter::build(&text).with_context(|| format!("log.filter {text:?}"))?;
    // Without a level hint, the dynamic filter would enable every level.
    let filter = filter.and(muting.with_max_level_hint(LevelFilter::TRACE)).and(RepeatFilter::default());
    Ok(match log.format {
        LogFormat::Text => {
            use std::io::IsTerminal as _;
            lines.with_ansi(std::io::stderr().is_terminal()).with_filter(filter).boxed()
        }
        LogFormat::Json => {
            lines.json().flatten_event(true).with_current_span(false).with_filter(filter).boxed()
        }
    })
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    /// Discouraged log field names, each paired with its standard name. Consistent names let one search find all
    /// related log lines.
    const NAMES: [(&str, &str); 8] = [
        ("hash", "payment_hash"),
        ("key", "circuit_key"),
        ("htlc", "circuit_key"),
        ("node", "front_node"),
        ("alias", "front_node"),
        ("member", "replica"),
        ("peer", "replica"),
        ("entry", "index"),
    ];

    fn sources(folder: &Path, files: &mut Vec<PathBuf>) {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                sources(&path, files);
            } else if path.extension().is_some_and(|ending| ending == "rs") {
                files.push(path);
            }
        }
    }

    /// The macros that write at the default log level.
    const SHOWN: [&str; 5] = ["error!(", "warn!(", "info!(", "info_span!(", "trace_step!("];

    /// Returns the text up to the parenthesis that closes a macro call.
    fn arguments(rest: &str) -> &str {
        let (mut depth, mut is_text, mut is_escaped) = (1, false, false);
        let end = rest.find(|c: char| {
            is_text ^= c == '"' && !is_escaped;
            is_escaped = c == '\\' && !is_escaped;
            if !is_text {
                depth += i32::from(c == '(') - i32::from(c == ')');
            }
            depth == 0
        });
        &rest[..end.unwrap_or(rest.len())]
    }

    /// Returns the file and the arguments of each call of these macros.
    fn calls(macros: &[&str]) -> Vec<(PathBuf, String)> {
        let own = Path::new(env!("CARGO_MANIFEST_DIR"));
        let (mut files, mut calls) = (Vec::new(), Vec::new());
        for folder in ["..", "../../raft/src", "../../raft/io/src"] {
            sources(&own.join(folder), &mut files);
        }
        for path in files.iter().filter(|path| !path.ends_with("src/logs.rs")) {
            let source = std::fs::read_to_string(path).unwrap();
            for name in macros {
                calls.extend(
                    source.split(*name).skip(1).map(|rest| (path.clone(), arguments(rest).to_owned())),
                );
            }
        }
        assert!(
            calls.len() > 50,
            "the source scan found only {} calls, so it is probably broken",
            calls.len()
        );
        calls
    }

    fn fields(arguments: &str) -> impl Iterator<Item = &str> {
        arguments.split('"').step_by(2).flat_map(|outside| outside.split(',')).map(str::trim)
    }

    fn uses_debug(arguments: &str) -> bool {
        arguments.contains("?}")
            || arguments.contains("field::debug")
            || fields(arguments).any(|field| field.starts_with('?') || field.contains("= ?"))
    }

    #[test]
    fn log_fields_have_consistent_names_across_the_sources() {
        for (path, line) in calls(&[&SHOWN[..], &["debug!(", "debug_span!("][..]].concat()) {
            for field in fields(&line).map(|field| field.trim_start_matches(['%', '?'])) {
                let name = field.split_once(" = ").map_or(field, |(name, _)| name);
                let wrong = NAMES.iter().find(|(wrong, _)| *wrong == name);
                assert!(wrong.is_none(), "{path:?}: {wrong:?} in {line}");
            }
        }
    }

    #[test]
    fn no_log_line_at_level_info_or_above_formats_a_value_with_debug() {
        for wrong in [r#"?leader, "a")"#, r#"a = f(), last = ?id, "a")"#, r#""a) {id:?}")"#] {
            assert!(uses_debug(arguments(wrong)), "{wrong}");
        }
        assert!(!uses_debug(arguments(r#"%error, "a, ?"), debug!(a, ?id)"#)));
        let wrong: Vec<_> = calls(&SHOWN).into_iter().filter(|(_, line)| uses_debug(line)).collect();
        assert!(wrong.is_empty(), "use `%`, `list`, or a plain `Option`, which omits the field: {wrong:#?}");
    }
}
