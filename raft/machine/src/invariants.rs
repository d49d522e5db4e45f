//! The switch for the checks of invariants and preconditions.
//!
//! The checks panic. They run in debug builds, and in the simulation, which is a release build and therefore calls
//! [`enable`]. A released program never runs them: stopping every replica at the same entry would do more harm than
//! most broken invariants.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The average number of records that a step may check.
const RECORDS_PER_STEP: usize = 100;

static IS_ENABLED: AtomicBool = AtomicBool::new(cfg!(debug_assertions));

/// Turns the checks on in a release build.
pub fn enable() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

/// Returns whether the checks are on.
#[inline]
#[must_use]
pub fn are_enabled() -> bool {
    IS_ENABLED.load(Ordering::Relaxed)
}

/// Returns whether a structure of this size must be checked after the current step. A large one is checked at
/// intervals, because filling it would otherwise take quadratic time.
#[inline]
#[must_use]
pub fn are_due(records: usize) -> bool {
    static STEPS: AtomicUsize = AtomicUsize::new(0);
    let interval = records.div_ceil(RECORDS_PER_STEP);
    are_enabled() && (interval <= 1 || STEPS.fetch_add(1, Ordering::Relaxed).is_multiple_of(interval))
}

/// Like `debug_assert!`, but also active in the simulation.
#[macro_export]
macro_rules! precondition {
    ($($arguments:tt)+) => {
        if $crate::invariants::are_enabled() {
            assert!($($arguments)+);
        }
    };
}

pub use precondition;
