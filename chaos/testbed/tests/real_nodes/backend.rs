//! The matrix of backends on which the scenarios run.

use super::store::Store;
use mux_testbed::real::{LND_0_22, Release};
use std::time::Duration;

/// Defines one test of a scenario for each backend: `all`, `lnd`, `cln`, those that carry hold invoices
/// (`holds`, `lnd_holds`), or those in a list.
macro_rules! scenario {
    (all: $name:ident) => {
        scenario!([lnd_0_22_bbolt, lnd_0_22_sqlite, lnd_0_22_postgres, lnd_0_21_bbolt, cln_26_12, cln_26_06]: $name);
    };
    (lnd: $name:ident) => {
        scenario!([lnd_0_22_bbolt, lnd_0_22_sqlite, lnd_0_22_postgres, lnd_0_21_bbolt]: $name);
    };
    (holds: $name:ident) => {
        scenario!([lnd_0_22_bbolt, lnd_0_22_sqlite, lnd_0_22_postgres, cln_26_12, cln_26_06]: $name);
    };
    (lnd_holds: $name:ident) => {
        scenario!([lnd_0_22_bbolt, lnd_0_22_sqlite, lnd_0_22_postgres]: $name);
    };
    (cln: $name:ident) => {
        scenario!([cln_26_12, cln_26_06]: $name);
    };
    ([$($backend:ident),+]: $name:ident) => {
        mod $name {$(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            #[ignore = "needs real nodes: see docs/testing.md"]
            async fn $backend() {
                Box::pin(super::$name($crate::network::Backend::named(stringify!($backend)))).await;
            }
        )+}
    };
}

const LND_0_21: Release = Release { variable: "MUX_TEST_LND_0_21", command: "lnd", version: "0.21." };
const CLN_26_12: Release =
    Release { variable: "MUX_TEST_CLN_26_12", command: "lightningd", version: "26.12" };
const CLN_26_06: Release =
    Release { variable: "MUX_TEST_CLN_26_06", command: "lightningd", version: "26.06" };

/// What a scenario's front nodes run, and how far away their peers are.
#[derive(Clone, Copy, Debug)]
pub struct Backend {
    pub release: Release,
    pub store: Store,
    /// `simnet`, or `regtest` if Core Lightning takes part.
    pub network: &'static str,
    pub round_trip: Duration,
}

impl Backend {
    pub fn named(name: &str) -> Self {
        let (release, store, network) = match name {
            "lnd_0_22_bbolt" => (LND_0_22, Store::Bbolt, "simnet"),
            "lnd_0_22_sqlite" => (LND_0_22, Store::Sqlite, "simnet"),
            "lnd_0_22_postgres" => (LND_0_22, Store::Postgres, "simnet"),
            "lnd_0_21_bbolt" => (LND_0_21, Store::Bbolt, "simnet"),
            "cln_26_12" => (CLN_26_12, Store::Sqlite, "regtest"),
            "cln_26_06" => (CLN_26_06, Store::Sqlite, "regtest"),
            _ => panic!("unknown backend {name}"),
        };
        Self { release, store, network, round_trip: Duration::from_millis(100) }
    }

    pub fn is_cln(self) -> bool {
        self.release.command == "lightningd"
    }

    pub fn carries_holds(self) -> bool {
        self.release != LND_0_21
    }

    /// Returns the number of blocks to mine on top of new channels. A restarted CLN scans the last 30 blocks again, and
    /// aborts if a peer reconnects while an announced channel seems too young (lightningd/channel_gossip.c).
    pub fn confirmations(self) -> u32 {
        if self.network == "regtest" { 36 } else { 6 }
    }

    pub fn without_delay(self) -> Self {
        Self { round_trip: Duration::ZERO, ..self }
    }

    /// Returns the backend of the LND nodes that share a chain with this one's front nodes.
    pub fn of_peers(self) -> Self {
        Self { release: LND_0_22, store: Store::Bbolt, ..self.without_delay() }
    }
}
