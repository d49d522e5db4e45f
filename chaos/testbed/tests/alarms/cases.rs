//! The table of faults, with one file per group of areas. A row is a function that returns a [`Case`].

use crate::case::Case;
use crate::entry::Entry;
use muxd_api::handlers::alarms::{Severity, catalogue};

/// A row's name and its function.
type Row = (&'static str, fn() -> Case);

/// Lists a file's rows in `ROWS`, and makes a test of each.
macro_rules! rows {
    ($($name:ident),+ $(,)?) => {
        pub(super) const ROWS: &[super::Row] = &[$((stringify!($name), $name as fn() -> Case)),+];

        mod row {
            $(
                #[test]
                #[ignore = "needs Prometheus; the stage `alarms` runs it"]
                fn $name() {
                    crate::driver::run(super::$name());
                }
            )+
        }
    };
}

mod channels;
mod journals;
mod nodes;
mod offers;
mod paging;
mod payments;
mod replicas;
mod sending;

fn all() -> Vec<Row> {
    [
        replicas::ROWS,
        nodes::ROWS,
        channels::ROWS,
        journals::ROWS,
        offers::ROWS,
        payments::ROWS,
        sending::ROWS,
        paging::ROWS,
    ]
    .concat()
}

#[test]
fn every_row_has_a_known_alarm_a_cause_and_a_remedy() {
    for (name, row) in all() {
        let case = row();
        assert!(case.cause.is_some() && case.remedy.is_some(), "{name} needs a cause and a remedy");
        assert!(!Entry::of(case.alarm).surfaces.is_empty(), "{name}");
        assert_eq!(case.volume_megabytes.is_some(), name.contains("small_volume"), "{name}");
    }
}

#[test]
fn every_alarm_of_the_catalogue_has_a_row() {
    let caused: Vec<_> = all().into_iter().map(|(_, row)| row().alarm).collect();
    let alarms = catalogue().filter(|entry| entry.severity != Severity::Unchecked).map(|entry| entry.name);
    let missing: Vec<_> = alarms.filter(|name| !caused.contains(name)).collect();
    assert!(missing.is_empty(), "add a row to tests/alarms/cases/ for each of {missing:?}");
}
