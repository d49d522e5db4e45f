//! Seeded randomness. Each purpose has its own stream, so additional draws for one purpose do not affect the others.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use sha2::{Digest as _, Sha256};
use std::ops::RangeInclusive;
use std::time::Duration;

/// Derives the generator seed for a purpose.
#[must_use]
pub fn seed_of(seed: u64, purpose: &str) -> [u8; 32] {
    Sha256::new().chain_update(seed.to_be_bytes()).chain_update(purpose.as_bytes()).finalize().into()
}

/// Creates the random stream for a purpose.
#[must_use]
pub fn stream(seed: u64, purpose: &str) -> StdRng {
    StdRng::from_seed(seed_of(seed, purpose))
}

/// Draws a duration from a range of whole milliseconds.
pub fn time_in(rng: &mut StdRng, range: &RangeInclusive<u64>) -> Duration {
    Duration::from_millis(rng.random_range(range.clone()))
}

/// Returns true with probability `chance`.
pub fn chance(rng: &mut StdRng, chance: f64) -> bool {
    // A probability of zero draws nothing, so a disabled fault does not consume randomness.
    chance > 0.0 && rng.random_bool(chance.min(1.0))
}

/// Draws an exponentially distributed interval with this mean.
pub fn interval(rng: &mut StdRng, mean: Duration) -> Duration {
    let uniform: f64 = rng.random_range(f64::EPSILON..1.0);
    let factor = (-uniform.ln()).min(20.0);
    Duration::from_millis(u64::try_from(mean.mul_f64(factor).as_millis()).unwrap_or(u64::MAX).max(1))
}
