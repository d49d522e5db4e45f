//! The rules of money. This crate performs no I/O, and has neither a clock nor randomness.
//!
//! * [`types`]: domain types (hashes, amounts, circuit keys), shared by every crate.
//! * [`machine`]: commands, state and `apply`.
//! * [`mutant`]: deliberate bugs for mutation testing.
//!
//! This crate is internal. `mux_raft` re-exports these modules under their stable paths.

pub mod machine;
pub mod mutant;
pub mod types;
