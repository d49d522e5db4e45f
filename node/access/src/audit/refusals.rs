//! Rate-limits the audit lines of refused calls, which any client that reaches the port can cause.

use super::CallRecord;
use muxd_common::logs::AUDIT;
use muxd_common::task;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// The maximum number of lines for one reason in one [`WINDOW`].
pub(super) const LINES_MAX: u32 = 10;

pub(super) const WINDOW: Duration = Duration::from_secs(60);

/// Logs refused calls. Each reason has its own limit, so that a flood of calls without a macaroon cannot hide the use
/// of a revoked one.
#[derive(Clone, Default)]
pub(crate) struct RefusalLog(Arc<Mutex<BTreeMap<&'static str, RateLimitWindow>>>);

struct RateLimitWindow {
    ends: Instant,
    lines: u32,
    suppressed: u64,
}

impl RefusalLog {
    pub(crate) fn record(&self, call: &CallRecord, reason: &'static str) {
        if self.admits(reason) {
            call.log("call refused", "Refused", Some(reason), None);
        }
    }

    fn admits(&self, reason: &'static str) -> bool {
        let now = Instant::now();
        let mut windows = self.0.lock();
        let window = windows.entry(reason).or_insert(RateLimitWindow { ends: now, lines: 0, suppressed: 0 });
        if now >= window.ends {
            (window.ends, window.lines) = (now + WINDOW, 0);
        }
        if window.lines < LINES_MAX {
            window.lines += 1;
            return true;
        }
        if window.suppressed == 0 {
            task::spawn(self.clone().report_suppressed(reason, window.ends));
        }
        window.suppressed = window.suppressed.saturating_add(1);
        false
    }

    async fn report_suppressed(self, reason: &'static str, at: Instant) {
        sleep_until(at).await;
        let suppressed = self.0.lock().get_mut(reason).map(|window| std::mem::take(&mut window.suppressed));
        tracing::info!(target: AUDIT, result = "Refused", reason, suppressed, "more calls were refused than are logged");
    }
}
