//! The rules of money. This crate performs no I/O, and has neither a clock nor randomness.
//!
//! * [`types`]: domain types (hashes, amounts, circuit keys), shared by every crate.
//! * [`machine`]: commands, state and `apply`.
//! * [`mutant`]: deliberate bugs for mutation testing. [`invariants`]: the switch for the checks of invariants.
//!
//! This crate is internal. `mux_raft` re-exports these modules under their stable paths.

pub mod invariants;
pub mod machine;
pub mod mutant;
pub mod types;
