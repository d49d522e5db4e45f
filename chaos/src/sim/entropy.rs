//! Replaces the operating system's randomness with a seeded generator.
//!
//! Hash maps, openraft's timeouts, tokio's choices and key generation all get randomness through the C library's
//! `getrandom`, `getentropy` or `syscall`. A deterministic program overrides these functions by including
//! `entropy/symbols.rs` in its `main.rs`. A program that may hold real funds must never do so. The overrides use this
//! module's generator on threads that were given a seed.

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use std::cell::RefCell;

struct SeededGenerator {
    rng: StdRng,
    drawn: u64,
}

thread_local! {
    static STREAM: RefCell<Option<SeededGenerator>> = const { RefCell::new(None) };
}

/// Derives all further randomness on this thread from the seed, if the program includes the overrides. Call this before
/// the thread does anything else, because the standard library generates its hash map keys once per thread.
pub fn seed_thread(seed: [u8; 32]) {
    let fresh = SeededGenerator { rng: StdRng::from_seed(seed), drawn: 0 };
    STREAM.with(|stream| *stream.borrow_mut() = Some(fresh));
}

/// Fills `bytes` from the thread's generator. Returns false and writes nothing if the thread has no seed.
pub fn fill(bytes: &mut [u8]) -> bool {
    // This is called from C, even during thread shutdown, so it must not panic.
    let filled = STREAM.try_with(|stream| {
        let mut stream = stream.try_borrow_mut().ok()?;
        let stream = stream.as_mut()?;
        stream.rng.fill_bytes(bytes);
        stream.drawn += u64::try_from(bytes.len()).unwrap_or(0);
        Some(())
    });
    matches!(filled, Ok(Some(())))
}

/// Returns the number of random bytes that this thread has used since it was seeded.
#[must_use]
pub fn drawn() -> u64 {
    STREAM.with(|stream| stream.borrow().as_ref().map_or(0, |stream| stream.drawn))
}

/// Returns whether the standard library's randomness is derived from the thread's seed. This is false in a program
/// without the overrides.
#[must_use]
pub fn is_in_force() -> bool {
    use std::hash::BuildHasher as _;
    let draw = || {
        let thread = std::thread::spawn(|| {
            seed_thread([7; 32]);
            std::collections::hash_map::RandomState::new().hash_one(1)
        });
        thread.join().ok()
    };
    let first = draw();
    first.is_some() && first == draw()
}
