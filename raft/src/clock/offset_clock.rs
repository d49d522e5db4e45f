use super::Clock;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

/// A clock that adds an offset to wall-clock time, for testing clock skew. Clones share the offset.
#[derive(Clone, derive_more::Debug)]
#[debug("OffsetClock {{ offset_ms: {:?}, .. }}", self.offset_ms)]
pub struct OffsetClock {
    inner: Arc<dyn Clock>,
    offset_ms: Arc<AtomicI64>,
}

impl OffsetClock {
    /// Wraps `inner` and shifts its wall-clock time by `offset_ms`.
    #[must_use]
    pub fn new(inner: Arc<dyn Clock>, offset_ms: i64) -> Self {
        Self { inner, offset_ms: Arc::new(AtomicI64::new(offset_ms)) }
    }

    /// Changes the wall-clock offset.
    pub fn set_offset_ms(&self, offset_ms: i64) {
        self.offset_ms.store(offset_ms, Ordering::Relaxed);
    }
}

impl Clock for OffsetClock {
    fn wall_ms(&self) -> u64 {
        self.inner.wall_ms().saturating_add_signed(self.offset_ms.load(Ordering::Relaxed))
    }

    fn monotonic(&self) -> Duration {
        self.inner.monotonic()
    }
}
