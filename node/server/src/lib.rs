//! The replica as a process: [`server`] starts, supervises and stops it, and [`restore`] creates its data from a backup.
//!
//! Start reading at [`server::Node`].

pub mod restore;
pub mod server;
