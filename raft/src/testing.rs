//! In-memory test doubles, shared by the tests of all crates.
//!
//! * `engine`: a storage engine for the Raft log.
//! * `fault_points`: a search for the fault points in the sources.
//! * `files`: copies of data directories. `invoices`: sample invoices and HTLCs.
//! * `network`: a network between gRPC clients and services. `time`: simulated time, and waiting.

mod engine;
mod fault_points;
mod files;
mod invoices;
mod network;
mod time;

pub use engine::{EngineCall, FailureMode, LogContents, MemoryEngine};
pub use fault_points::collect_fault_points;
pub use files::copy_dir;
pub use invoices::{NEVER_MS, add_invoice, hash, part};
pub use network::MemoryNetwork;
pub use time::{TokioClock, WAIT_TIMEOUT, eventually, simulate};

/// Restores an unsealed backup without any journal.
pub fn restore_alone(
    backup: &std::path::Path,
    plan: &crate::backup::RestorePlan,
    storage: (&dyn crate::store::OpenEngine, &dyn crate::archive::OpenArchive),
    voids_open: bool,
) -> crate::backup::RestoreSummary {
    let backup = backup.to_owned();
    let backup = crate::backup::VerifiedBackup::new(&backup, None).expect("the backup should be valid");
    let restored = crate::backup::restore_members(plan, &[], &backup, storage, &mut |state, archive, _| {
        state.begin_anew();
        Ok(if voids_open {
            crate::backup::void_open(state, &**archive).expect("the archive should work")
        } else {
            0
        })
    });
    restored.expect("the restore should succeed")
}
