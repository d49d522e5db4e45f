//! Fuzz targets for the parsers that read untrusted input.
//!
//! Each module has `run`, which panics if the parser misbehaves, and `seeds`, which returns valid inputs to start from. The tests
//! run seeded mutations of these; `.ci/run fuzz` runs libFuzzer.

pub mod backup;
pub mod blinded_htlc;
pub mod invoice;
pub mod invoice_request;
pub mod journal;
pub mod macaroon;
pub mod offer;
pub mod onion;
pub mod onion_message;
mod payee;
pub mod plugin;
pub mod rest;
pub mod wrapper;

/// A fuzz target.
pub struct Target {
    /// The name of its libFuzzer program.
    pub name: &'static str,
    /// Processes one input.
    pub run: fn(&[u8]),
    /// Returns valid inputs.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All fuzz targets.
pub const TARGETS: [Target; 12] = [
    Target { name: "backup", run: backup::run, seeds: backup::seeds },
    Target { name: "blinded_htlc", run: blinded_htlc::run, seeds: blinded_htlc::seeds },
    Target { name: "invoice", run: invoice::run, seeds: invoice::seeds },
    Target { name: "invoice_request", run: invoice_request::run, seeds: invoice_request::seeds },
    Target { name: "journal", run: journal::run, seeds: journal::seeds },
    Target { name: "macaroon", run: macaroon::run, seeds: macaroon::seeds },
    Target { name: "offer", run: offer::run, seeds: offer::seeds },
    Target { name: "onion", run: onion::run, seeds: onion::seeds },
    Target { name: "onion_message", run: onion_message::run, seeds: onion_message::seeds },
    Target { name: "plugin", run: plugin::run, seeds: plugin::seeds },
    Target { name: "rest", run: rest::run, seeds: rest::seeds },
    Target { name: "wrapper", run: wrapper::run, seeds: wrapper::seeds },
];

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    #[test]
    fn no_parser_panics_on_a_mutated_seed_input() {
        let mut rng = StdRng::seed_from_u64(1);
        for target in &super::TARGETS {
            for seed in (target.seeds)() {
                for _ in 0..100 {
                    let mut input = seed.clone();
                    let at = rng.random_range(0..input.len());
                    match rng.random_range(0..3) {
                        0 => input.truncate(at),
                        1 => input.insert(at, rng.random()),
                        _ => input[at] = rng.random(),
                    }
                    let result = std::panic::catch_unwind(|| (target.run)(&input));
                    assert!(result.is_ok(), "{}: {input:02x?}", target.name);
                }
            }
        }
    }
}
