//! What people type, paste and mount, made into what the program works with.
//!
//! One parser for each kind, wherever it comes in: command lines, `muxd.toml`, the environment, the API, files. All of them
//! are pure. What has one meaning is taken; what could have two is never guessed, and whatever is refused comes with what to
//! write instead, which is then taken.
//!
//! * `typed`: characters that look the same are the same. `number`: points, commas and blanks in numbers.
//! * [`amount`], [`duration`], [`count`], [`switch`], [`address`], [`identifier`]: with units, schemes, ports, and what else is copied with them.
//! * [`payment_request`]: BOLT 11, and what is taken for it.
//! * [`encoded`]: bytes that were saved as hexadecimal or Base64 text. (Text files: [`mux_raft::text_file`].)
//! * `mounted`: who may read a secret's file. `mask`: what keeps a secret from being printed that is where its file's name belongs.
//! * [`shown`]: the way back, text of strangers on a terminal.

pub mod address;
pub mod amount;
pub mod count;
pub mod duration;
pub mod encoded;
pub mod identifier;
pub mod mask;
pub mod mounted;
mod number;
pub mod payment_request;
pub mod shown;
pub mod switch;
mod typed;

/// For property tests: the same cases in every run.
#[cfg(test)]
pub(crate) fn seeded() -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, RngSeed};
    Config { rng_seed: RngSeed::Fixed(1), cases: 2_000, ..Config::default() }
}
