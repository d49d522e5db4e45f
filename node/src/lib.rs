//! The programs `muxd` and `muxcli`. docs/architecture.md lists the crates that implement them.

mod formats;

pub use formats::AllFormats;
