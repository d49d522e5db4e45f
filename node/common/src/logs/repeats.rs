//! Rate-limits openraft's warnings and errors. openraft logs every failed attempt, so one unreachable replica causes a
//! line for each heartbeat and each entry. `mux_raft` logs the cause and the affected replica once.

use super::harmless::is_harmless;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tracing::callsite::Identifier;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Event, Level, Metadata};
use tracing_subscriber::layer::{Context, Filter};

/// Maximum number of lines per call site in one [`WINDOW`] of the rate limit.
const LINES_MAX: u32 = 2;

const WINDOW: Duration = Duration::from_secs(600);

/// Prefix of the log targets that are rate-limited.
const TARGET: &str = "openraft";

/// A log filter that passes only the first lines of each openraft call site in each window, and no harmless ones.
#[derive(Default)]
pub(super) struct RepeatFilter(Mutex<HashMap<Identifier, RateLimitWindow>>);

struct RateLimitWindow {
    since: Instant,
    lines: u32,
}

impl RateLimitWindow {
    /// Counts a line, and returns whether it is within the limit.
    fn lets_through(&mut self, now: Instant) -> bool {
        if now.duration_since(self.since) >= WINDOW {
            *self = Self { since: now, lines: 0 };
        }
        self.lines = self.lines.saturating_add(1);
        self.lines <= LINES_MAX
    }
}

impl RepeatFilter {
    fn allows(&self, metadata: &Metadata<'_>, now: Instant) -> bool {
        if !is_counted(metadata) {
            return true;
        }
        let mut windows = self.0.lock();
        let window = windows.entry(metadata.callsite()).or_insert(RateLimitWindow { since: now, lines: 0 });
        window.lets_through(now)
    }
}

/// Returns whether a line is rate-limited. Levels below WARN are exempt, because they appear only if the operator
/// enabled them.
fn is_counted(metadata: &Metadata<'_>) -> bool {
    metadata.target().starts_with(TARGET) && *metadata.level() <= Level::WARN
}

impl<S> Filter<S> for RepeatFilter {
    fn enabled(&self, _: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        true
    }

    /// Returns `Interest::sometimes` for rate-limited call sites, so that `tracing` calls `enabled` for each of their
    /// events. The filter cannot reject an event otherwise.
    fn callsite_enabled(&self, metadata: &'static Metadata<'static>) -> Interest {
        if is_counted(metadata) { Interest::sometimes() } else { Interest::always() }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::TRACE)
    }

    fn event_enabled(&self, event: &Event<'_>, _: &Context<'_, S>) -> bool {
        !(is_counted(event.metadata()) && is_harmless(event)) && self.allows(event.metadata(), Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{self, Write};
    use std::sync::Arc;
    use tracing_subscriber::layer::{Layer as _, SubscriberExt as _};

    #[derive(Clone, Default)]
    struct CapturedOutput(Arc<Mutex<Vec<u8>>>);

    impl Write for CapturedOutput {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn filtered(log: impl FnOnce()) -> String {
        let lines = CapturedOutput::default();
        let writer = lines.clone();
        let layer = tracing_subscriber::fmt::layer().with_writer(move || writer.clone());
        let subscriber = tracing_subscriber::registry().with(layer.with_filter(RepeatFilter::default()));
        tracing::subscriber::with_default(subscriber, log);
        String::from_utf8(lines.0.lock().clone()).unwrap()
    }

    #[test]
    fn a_harmless_openraft_error_is_dropped_and_does_not_hide_a_real_one_from_the_same_call_site() {
        let text = filtered(|| {
            let harmless = "has to forward request to: Some(2), None";
            for error in [harmless, harmless, harmless, "the disk is full"] {
                tracing::error!(target: "openraft::raft::api::management", "the first step error: {error}");
            }
            tracing::error!(target: "openraft::raft", "{}: to-Raft tx send error", "with_raft_state");
        });
        assert!(text.lines().count() == 1 && text.contains("the disk is full"), "{text}");
    }

    #[test]
    fn repeated_openraft_lines_are_rate_limited_and_other_lines_are_still_logged() {
        let text = filtered(|| {
            for heartbeat in 0..5_700 {
                tracing::warn!(target: "openraft::core::heartbeat::worker", heartbeat, "failed to send");
            }
            tracing::error!(target: "openraft::core::raft_core", "something else");
            (0..5).for_each(|number| tracing::warn!(number, "of our own"));
        });
        let count = |part: &str| text.lines().filter(|line| line.contains(part)).count();
        assert_eq!(
            (count("failed to send"), count("something else"), count("of our own")),
            (2, 1, 5),
            "{text}"
        );
    }

    #[test]
    fn a_suppressed_line_is_logged_again_after_ten_minutes() {
        let start = Instant::now();
        let mut window = RateLimitWindow { since: start, lines: 0 };
        let is_logged =
            |window: &mut RateLimitWindow, seconds| window.lets_through(start + Duration::from_secs(seconds));
        assert_eq!([0, 1, 2, 599].map(|seconds| is_logged(&mut window, seconds)), [true, true, false, false]);
        assert_eq!([600, 601, 602].map(|seconds| is_logged(&mut window, seconds)), [true, true, false]);
    }
}
