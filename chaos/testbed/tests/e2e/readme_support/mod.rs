//! The manual as a program: the blocks of its pages, and a machine that carries them out.

#![allow(unreachable_pub)] // shared test code

pub mod document;
pub mod lnd;
pub mod machine;
pub mod proxy;
