//! The manual as a program: the blocks of its pages, and a machine that carries them out.

#![allow(unreachable_pub)] // shared test code
#![allow(clippy::unwrap_used, clippy::panic)] // test code, outside of test functions

pub mod document;
pub mod lnd;
pub mod machine;
pub mod proxy;
