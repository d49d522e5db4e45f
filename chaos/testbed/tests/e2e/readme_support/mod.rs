//! Parses the code blocks of the manual and runs them on the local machine.

#![allow(unreachable_pub)] // shared test code

pub mod document;
pub mod lnd;
pub mod machine;
pub mod proxy;
