//! Builds the log filter from `log.filter` or `RUST_LOG`. Tolerates typos, which would otherwise hide alarms.

use super::AUDIT;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// Directives that cap the HTTP/2 crates at `info`. At `debug` and `trace` they log frames, which contain macaroons.
const NEVER_BELOW_INFO: [&str; 4] = ["h2=info", "hyper=info", "hyper_util=info", "tonic=info"];

/// This project's log targets, whose `ALARM` lines must stay visible. Targets match by prefix, so `muxd` includes every
/// `muxd_*` crate.
const OWN: [&str; 2] = ["muxd", "mux_raft"];

/// The other crate names that are recognized in a filter, rather than treated as typos.
const OTHERS: &[&str] = &[
    AUDIT,
    "mux_raft_io",
    "muxd_access",
    "muxd_api",
    "muxd_cli",
    "muxd_common",
    "muxd_front_node",
    "muxd_lightning",
    "muxd_proxy",
    "muxd_replica",
    "muxd_server",
    "muxd_setup",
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

/// Builds the effective filter from the configured one.
pub(super) fn build(text: &str) -> anyhow::Result<EnvFilter> {
    check_filter(text)?;
    let directives = ParsedFilter::of(text).directives;
    let mut filter = EnvFilter::try_new(directives.join(",")).map_err(anyhow::Error::msg)?;
    // Only a directive for the audit log itself, or `off`, disables the audit log.
    let sets_audit = |directive: &String| target(directive) == AUDIT || directive.eq_ignore_ascii_case("off");
    let audit = (!directives.iter().any(sets_audit)).then(|| format!("{AUDIT}=info"));
    for directive in NEVER_BELOW_INFO.map(str::to_owned).into_iter().chain(audit) {
        filter = filter.add_directive(directive.parse().map_err(anyhow::Error::msg)?);
    }
    Ok(filter)
}

/// The value of `RUST_LOG`, which overrides `log.filter`.
#[must_use]
pub fn filter_of_environment() -> Option<String> {
    std::env::var("RUST_LOG").ok().filter(|text| !text.is_empty())
}

/// Checks the syntax of a filter.
///
/// # Errors
/// Returns the parser's error message if the syntax is invalid.
pub fn check_filter(text: &str) -> anyhow::Result<()> {
    EnvFilter::try_new(text).map(drop).map_err(anyhow::Error::msg)
}

/// Returns a warning that lists the words in a filter that are ignored as typos, if there are any.
#[must_use]
pub fn filter_warning(text: &str) -> Option<String> {
    let ParsedFilter { unknown, uses_default, .. } = ParsedFilter::of(text);
    let (is, what) = match unknown.as_slice() {
        [] => return None,
        [_] => ("is neither a level nor a module", "it is ignored"),
        _ => ("are neither levels nor modules", "they are ignored"),
    };
    let names: Vec<String> = unknown.iter().map(|word| format!("{word:?}")).collect();
    let default = if uses_default { ", and the log level is info" } else { "" };
    Some(format!("{} {is}: {what}{default}", names.join(" and ")))
}

/// The module path at the start of a directive.
fn target(directive: &str) -> &str {
    directive.split(['=', '[']).next().unwrap_or_default()
}

/// A parsed log filter, with typos removed and with extra directives that keep alarms visible.
struct ParsedFilter<'a> {
    directives: Vec<String>,
    /// Words that are neither levels nor modules. `tracing` would take them for modules and disable all other output.
    unknown: Vec<&'a str>,
    /// Whether the level falls back to `info`, because a typo was ignored and no remaining directive applies to this
    /// project's crates.
    uses_default: bool,
}

impl<'a> ParsedFilter<'a> {
    /// Parses a filter. Alarms stay enabled even if it names only other modules; only an explicit `off` disables them.
    fn of(text: &'a str) -> Self {
        let is_level = |word: &str| word.parse::<LevelFilter>().is_ok();
        let is_module = |part: &str| {
            let root = target(part).split("::").next().unwrap_or_default();
            OWN.iter().chain(OTHERS).any(|module| module.starts_with(root))
        };
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        let (known, unknown): (Vec<&str>, Vec<&str>) =
            parts.partition(|part| part.contains(['=', '[']) || is_level(part) || is_module(part));
        let is_covered = |own: &&str| {
            known.iter().any(|part| is_level(part) || (!part.contains('[') && own.starts_with(target(part))))
        };
        let uses_default = !unknown.is_empty() && !OWN.iter().any(is_covered);
        let mut directives: Vec<String> = known.iter().map(|part| (*part).to_owned()).collect();
        if uses_default {
            directives.push("info".to_owned());
        } else if !known.is_empty() {
            directives.extend(OWN.iter().filter(|own| !is_covered(own)).map(|own| format!("{own}=error")));
        }
        Self { directives, unknown, uses_default }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::Level;
    use tracing_subscriber::layer::SubscriberExt as _;

    #[test]
    fn a_mistyped_filter_never_silences_the_log_output() {
        for (typed, applied, warned) in [
            ("info,openraft=warn", "info,openraft=warn", ""),
            ("", "", ""),
            ("off", "off", ""),
            ("WARN, muxd_replica::link=debug", "WARN,muxd_replica::link=debug", ""),
            ("warn,muxd_replica::link", "warn,muxd_replica::link", ""),
            ("mux=debug", "mux=debug", ""),
            ("inof", "info", "the log level is info"),
            ("inof,openraft=warn", "openraft=warn,info", "\"inof\" is neither"),
            ("warn,loud", "warn", "\"loud\" is neither a level nor a module: it is ignored"),
            ("openraft=debug", "openraft=debug,muxd=error,mux_raft=error", ""),
            ("muxd_replica::lnik=debug", "muxd_replica::lnik=debug,muxd=error,mux_raft=error", ""),
            ("muxd=info", "muxd=info,mux_raft=error", ""),
        ] {
            assert_eq!(ParsedFilter::of(typed).directives.join(","), applied, "{typed}");
            check_filter(applied).unwrap();
            let warning = filter_warning(typed).unwrap_or_default();
            assert!(
                warning.contains(warned) && warning.is_empty() == warned.is_empty(),
                "{typed}: {warning}"
            );
        }
    }

    macro_rules! is_enabled {
        ($filter:literal, $target:literal, $level:expr) => {{
            let subscriber = tracing_subscriber::registry().with(build($filter).unwrap());
            tracing::subscriber::with_default(subscriber, || tracing::enabled!(target: $target, $level))
        }};
    }

    #[test]
    fn the_prefix_muxd_selects_every_crate_of_the_program() {
        assert!(is_enabled!("warn,muxd=debug", "muxd_proxy::run", Level::DEBUG));
    }

    #[test]
    fn the_audit_log_stays_visible_unless_it_is_switched_off() {
        assert!(is_enabled!("error", "audit", Level::INFO));
        assert!(is_enabled!("muxd_api=debug", "audit", Level::INFO));
        assert!(!is_enabled!("info,audit=off", "audit", Level::INFO));
        assert!(!is_enabled!("off", "audit", Level::INFO));
    }

    #[test]
    fn a_filter_for_other_modules_leaves_the_alarms_of_every_crate_visible() {
        assert!(is_enabled!("openraft=debug", "muxd_replica::link::supervisor", Level::ERROR));
        assert!(is_enabled!("muxd_api=debug", "muxd_proxy::run", Level::ERROR));
        assert!(!is_enabled!("off", "muxd_replica::link::supervisor", Level::ERROR));
    }
}
