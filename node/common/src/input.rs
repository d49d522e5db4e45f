//! Parsers for values that users type, paste or mount.
//!
//! Each kind of value has one pure parser, which is shared by command lines, `muxd.toml`, the environment, the API and
//! files. A parser accepts unambiguous input and never guesses. Its error shows a form that it accepts.
//!
//! * [`amount`], [`duration`], [`count`], [`switch`], [`address`] and [`identifier`] parse single values.
//! * [`payment_request`] parses BOLT 11, and recognizes formats that are mistaken for it. [`pay_link`] parses
//!   Lightning addresses and LNURLs.
//! * [`description`] validates the text of a new invoice, offer or Lightning address.
//! * [`encoded`] decodes bytes that were saved as hexadecimal or Base64 text. For text files, see
//!   [`mux_raft_io::text_file`].
//! * [`credential`] reads a front node's certificate or macaroon, which may be inside a join file.
//! * `mounted` checks the permissions of secret files. `mask` redacts a secret that was given in place of its path.
//! * [`shown`] escapes untrusted text for output to a terminal.

pub mod address;
pub mod amount;
pub mod count;
pub mod credential;
pub mod description;
pub mod duration;
pub mod encoded;
pub mod foreign_invoice;
pub mod identifier;
pub mod mask;
pub mod mounted;
pub mod pay_link;
pub mod payment_request;
pub mod shown;
pub mod switch;

/// Removes the invisible characters and the surrounding whitespace that are often copied with a value.
fn plain(text: &str) -> String {
    text.replace(shown::is_invisible, "").trim().to_owned()
}

/// Returns whether a number has three digits after a point, like `1.500`, which means 1500 in many locales.
fn may_group_thousands(number: &str) -> bool {
    number.split_once('.').is_some_and(|(_, fraction)| fraction.len() == 3)
}

/// Returns a property test configuration with a fixed seed, so that every run uses the same cases.
#[cfg(test)]
pub(crate) fn seeded() -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, RngSeed};
    Config { rng_seed: RngSeed::Fixed(1), cases: 2_000, ..Config::default() }
}
