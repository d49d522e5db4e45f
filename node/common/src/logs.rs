//! The log output: its configuration, filter and format.

mod repeats;

use repeats::Repeats;
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicBool, Ordering};
use tracing_subscriber::filter::{FilterExt as _, LevelFilter, dynamic_filter_fn};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer, Registry};

/// These show traffic, macaroons included, frame by frame: what they print of it is not ours to promise.
const NEVER_BELOW_INFO: [&str; 4] = ["h2=info", "hyper=info", "hyper_util=info", "tonic=info"];

/// Whose lines hold the alarms.
const OWN: [&str; 2] = ["muxd", "mux_raft"];

/// What else writes lines in this process.
const OTHERS: [&str; 12] = [
    "openraft",
    "h2",
    "hyper",
    "hyper_util",
    "tonic",
    "tower",
    "axum",
    "rustls",
    "tokio",
    "sled",
    "opentelemetry",
    "opentelemetry_sdk",
];

/// `[log]`
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Log {
    /// Text for people or JSON for machines.
    pub format: LogFormat,
    /// `tracing` filter.
    pub filter: String,
}

impl Default for Log {
    fn default() -> Self {
        Self { format: LogFormat::Text, filter: "info,openraft=warn".into() }
    }
}

/// Form of the log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// For people.
    Text,
    /// One object a line.
    Json,
}

/// Set once the replica ends in order.
static ENDING: AtomicBool = AtomicBool::new(false);

/// From now on openraft says nothing: it calls its own orderly end an error, line by line. What goes wrong then is told
/// by whoever ends it.
pub fn ending() {
    ENDING.store(true, Ordering::Relaxed);
}

fn is_told(target: &str, ending: bool) -> bool {
    !(ending && target.starts_with("openraft"))
}

/// Starts writing the log of a process that tells a collector nothing.
///
/// # Errors
/// A text: the filter is wrong, or logs are written already.
pub fn init_lines(log: &Log) -> Result<(), String> {
    let started = tracing_subscriber::registry().with(lines(log)?).try_init();
    started.map_err(|error| error.to_string())
}

/// The layer that writes the log output to standard error.
///
/// # Errors
/// The filter is invalid.
pub fn lines(log: &Log) -> Result<Box<dyn Layer<Registry> + Send + Sync>, String> {
    let lines = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
    let told = dynamic_filter_fn(|metadata, _| is_told(metadata.target(), ENDING.load(Ordering::Relaxed)));
    // It leaves levels to the other one; without this all of them would be looked at.
    let filter = filter(log)?.and(told.with_max_level_hint(LevelFilter::TRACE)).and(Repeats::default());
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

fn filter(log: &Log) -> Result<EnvFilter, String> {
    let text = filter_of_environment().unwrap_or_else(|| log.filter.clone());
    check_filter(&text).map_err(|error| format!("log.filter {text:?}: {error}"))?;
    let Understood { text, .. } = understood(&text);
    let filter = EnvFilter::try_new(&text).map_err(|error| format!("log.filter {text:?}: {error}"))?;
    NEVER_BELOW_INFO.iter().try_fold(filter, |filter, text| {
        let directive = text.parse().map_err(|error| format!("log.filter {text:?}: {error}"))?;
        Ok(filter.add_directive(directive))
    })
}

/// What `RUST_LOG` says, which wins over `log.filter`.
pub fn filter_of_environment() -> Option<String> {
    std::env::var("RUST_LOG").ok().filter(|text| !text.is_empty())
}

/// Whether log lines can be chosen by this.
///
/// # Errors
/// What is wrong with it.
pub fn check_filter(text: &str) -> Result<(), String> {
    EnvFilter::try_new(text).map(drop).map_err(|error| error.to_string())
}

/// What in a filter is ignored because it can only be a typing error.
pub fn doubt_of_filter(text: &str) -> Option<String> {
    let Understood { strangers, goes_on, .. } = understood(text);
    let (is, what) = match strangers.as_slice() {
        [] => return None,
        [_] => ("is neither a level nor a module", "it is ignored"),
        _ => ("are neither levels nor modules", "they are ignored"),
    };
    let names: Vec<String> = strangers.iter().map(|stranger| format!("{stranger:?}")).collect();
    let goes_on = if goes_on { ", and the log goes on at info" } else { "" };
    Some(format!("{} {is}: {what}{goes_on}", names.join(" and ")))
}

/// A filter as it is applied.
struct Understood<'a> {
    text: String,
    /// Words that are neither levels nor modules. Taken at its word, the filter would ask for lines of modules of that name and no
    /// others.
    strangers: Vec<&'a str>,
    /// Nothing else says which lines are wanted of this program.
    goes_on: bool,
}

/// Only who says so gets no alarms (`off`): neither a typing error nor a filter for other modules keeps them away.
fn understood(text: &str) -> Understood<'_> {
    let is_level = |word: &str| word.parse::<LevelFilter>().is_ok();
    let target = |part: &str| part.split(['=', '[']).next().unwrap_or_default().to_owned();
    // A module is chosen by the beginning of its path.
    let is_known = |part: &str| {
        let root = target(part).split("::").next().unwrap_or_default().to_owned();
        OWN.iter().chain(&OTHERS).any(|module| module.starts_with(&root))
    };
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    let (known, strangers): (Vec<&str>, Vec<&str>) =
        parts.partition(|part| part.contains(['=', '[']) || is_level(part) || is_known(part));
    let is_told = |own: &&str| {
        known.iter().any(|part| is_level(part) || (!part.contains('[') && own.starts_with(&target(part))))
    };
    let goes_on = !strangers.is_empty() && !OWN.iter().any(is_told);
    let mut applied: Vec<String> = known.iter().map(|part| (*part).to_owned()).collect();
    if goes_on {
        applied.push("info".to_owned());
    } else if !known.is_empty() {
        applied.extend(OWN.iter().filter(|own| !is_told(own)).map(|own| format!("{own}=error")));
    }
    Understood { text: applied.join(","), strangers, goes_on }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::{Path, PathBuf};

    #[test]
    fn no_typing_error_silences_the_log() {
        for (typed, applied, told) in [
            ("info,openraft=warn", "info,openraft=warn", ""),
            ("", "", ""),
            ("off", "off", ""),
            ("WARN, muxd::link=debug", "WARN,muxd::link=debug", ""),
            ("mux=debug", "mux=debug", ""),
            ("inof", "info", "the log goes on at info"),
            ("inof,openraft=warn", "openraft=warn,info", "\"inof\" is neither"),
            ("warn,loud", "warn", "\"loud\" is neither a level nor a module: it is ignored"),
            ("openraft=debug", "openraft=debug,muxd=error,mux_raft=error", ""),
            ("muxd::lnik=debug", "muxd::lnik=debug,muxd=error,mux_raft=error", ""),
            ("muxd=info", "muxd=info,mux_raft=error", ""),
        ] {
            assert_eq!(understood(typed).text, applied, "{typed}");
            check_filter(applied).unwrap();
            let doubt = doubt_of_filter(typed).unwrap_or_default();
            assert!(doubt.contains(told) && doubt.is_empty() == told.is_empty(), "{typed}: {doubt}");
        }
    }

    /// What has another name in log lines, so that one search finds everything.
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

    /// The arguments of each line-writing macro in a source, up to its message.
    fn lines(source: &str) -> impl Iterator<Item = &str> {
        let macros = ["error!(", "warn!(", "info!(", "debug!(", "debug_span!(", "info_span!("];
        macros.into_iter().flat_map(move |name| {
            let called = source.split(name).skip(1);
            called.map(|rest| rest.split_once(");").map_or(rest, |(arguments, _)| arguments))
        })
    }

    #[test]
    fn fields_of_log_lines_have_one_name_each() {
        let own = Path::new(env!("CARGO_MANIFEST_DIR"));
        let mut files = Vec::new();
        sources(&own.join(".."), &mut files);
        sources(&own.join("../../raft/src"), &mut files);
        let mut seen = 0;
        for path in files.iter().filter(|path| !path.ends_with("src/logs.rs")) {
            let source = std::fs::read_to_string(path).unwrap();
            for line in lines(&source) {
                seen += 1;
                let fields = line.split('"').step_by(2).flat_map(|outside| outside.split(','));
                for field in fields.map(|field| field.trim().trim_start_matches(['%', '?'])) {
                    let name = field.split_once(" = ").map_or(field, |(name, _)| name);
                    let wrong = NAMES.iter().find(|(wrong, _)| *wrong == name);
                    assert!(wrong.is_none(), "{path:?}: {wrong:?} in {line}");
                }
            }
        }
        assert!(seen > 50, "the search is broken: {seen}");
    }
}
