//! Tests of the contract that both archives share, and of crashes and corruption on disk.

mod catalog;
mod contract;
mod disk;
mod engine;
mod generator;
mod ledger;
mod memory;
mod owners;
