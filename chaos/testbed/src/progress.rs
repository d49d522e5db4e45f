//! Human-readable progress output.

use std::{
    io::Write as _,
    time::{Duration, Instant},
};

/// Prints progress lines, prefixed with the elapsed time. Cheap to clone.
#[derive(Clone)]
pub struct ProgressLog {
    began: Instant,
}

impl ProgressLog {
    /// Prints the title and starts the clock.
    #[must_use]
    pub fn begin(title: &str) -> Self {
        let progress = Self { began: Instant::now() };
        progress.print(title);
        progress
    }

    /// Returns the time since this instance was created.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Prints one line, prefixed with the elapsed time.
    pub fn say(&self, what: impl AsRef<str>) {
        self.print(&format!("{:>6.1} s  {}", self.elapsed().as_secs_f64(), what.as_ref()));
    }

    /// Prints text without a timestamp, such as a table or a list.
    pub fn print(&self, text: &str) {
        let mut out = std::io::stdout().lock();
        // A closed stdout is no reason to abort the run.
        let _ = writeln!(out, "{text}").and_then(|()| out.flush());
    }
}
