//! Deterministic simulation: real replicas in one thread, with simulated network, time and disks.
//!
//! Each process of the cluster is a [`host::Host`]: a separate tokio runtime whose clock is paused until the driver
//! runs it for one tick. Hosts communicate only through [`net`], which lives outside all runtimes and delivers messages
//! after random delays. A tick is no longer than the minimum message delay, so no message is due in the tick in which
//! it was sent. All randomness in a run derives from one seed: both the simulation's own choices ([`random`]) and what
//! the code under test requests from the operating system ([`entropy`]).
//!
//! Nothing may depend on real time, on the iteration order of unordered collections, or on what ran earlier in the
//! process. Tokio counts its runtimes and seeds its own random choices with that count, so the `simulate` binary runs
//! each seed in a new process.
//!
//! * `time`, `random`, `entropy`: simulated time and seeded randomness.
//! * `host`, `net`, `disk`: simulated processes, the network between them, and their disks.
//! * `lnd`: LND nodes, each on its own host.
//! * `payments`: payers and applications.
//! * `sending`: applications that send payments through the cluster.
//! * `trace`: the event trace and its hash.
//! * `panics`, `watchdog`: detection of panics in tasks, and of a run that hangs.
//! * `coverage`: the conditions that a set of runs must reach to be valid.
//! * `swarm`: the run configuration derived from a seed.
//! * `world`: the cluster with its load, faults and invariant checks.
//! * `day`: a simulation of the state machine alone, for scenarios that take hours.
//! * `command`: the `simulate` program.

pub mod command;
pub mod coverage;
pub mod day;
pub mod disk;
pub mod entropy;
pub mod host;
pub mod lnd;
pub mod net;
pub mod panics;
pub mod payments;
pub mod random;
pub mod sending;
pub mod swarm;
pub mod time;
pub mod trace;
mod watchdog;
pub mod world;
