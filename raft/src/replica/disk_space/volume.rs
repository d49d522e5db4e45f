//! The rules that turn the measured sizes of a volume into its headroom and limits.

use crate::archive::ArchiveSpace;
use crate::machine::books::disk_space::{DiskStage, Headroom};
use crate::types::ReplicaId;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

/// The largest reserve. It holds the Raft log at its largest, so a bigger disk needs no more.
const RESERVE_BYTES_MAX: u64 = 256 << 20;
const BALLAST_BYTES_MAX: u64 = 32 << 20;
/// The Raft log may always hold this much, so that it is not snapshotted all the time.
const LOG_BYTES_MIN: u64 = 256 << 10;
/// The headroom is at most this many times the space that is really free, because only the archive can use its own
/// free pages.
const HEADROOM_PER_FREE_BYTE: u64 = 4;

/// A file system, without the blocks that it reserves for root.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Volume {
    pub(super) size_bytes: u64,
    pub(super) free_bytes: u64,
}

impl Volume {
    /// Measures the file system that holds `dir`. Blocks.
    pub(super) fn of(dir: &Path) -> io::Result<Self> {
        let disk = rustix::fs::statvfs(dir)?;
        if disk.f_blocks == 0 {
            return Err(io::Error::other("the file system reports no size"));
        }
        let size = disk.f_blocks.saturating_sub(disk.f_bfree).saturating_add(disk.f_bavail);
        let [size_bytes, free_bytes] =
            [size, disk.f_bavail].map(|blocks| blocks.saturating_mul(disk.f_frsize));
        Ok(Self { size_bytes, free_bytes })
    }

    pub(super) fn ballast_bytes(self) -> u64 {
        (self.size_bytes / 12).min(BALLAST_BYTES_MAX)
    }

    /// Returns the limit for the entries in the Raft log. sled needs about four times as much, and never shrinks.
    pub(super) fn log_bytes_max(self) -> u64 {
        (self.size_bytes / 48).min(self.free_bytes / 8).max(LOG_BYTES_MIN)
    }
}

/// A volume, and what the replica still needs of it or can reuse.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct VolumeUse {
    pub(super) volume: Volume,
    pub(super) archive: ArchiveSpace,
    pub(super) ballast_bytes: u64,
    /// The size of the latest snapshot. The next one is written before it is deleted.
    pub(super) snapshot_bytes: u64,
    /// The space of the final records of unfinished invoices.
    pub(super) owed_bytes: u64,
}

impl VolumeUse {
    pub(super) fn headroom(&self) -> Headroom {
        let free = self.volume.free_bytes.saturating_sub(self.snapshot_bytes);
        let needed = self.owed_bytes.saturating_add(self.archive.queued_bytes);
        let bytes = free.saturating_add(self.archive.reusable_bytes).saturating_sub(needed);
        Headroom {
            bytes: bytes.min(free.saturating_mul(HEADROOM_PER_FREE_BYTE)),
            reserve_bytes: (self.volume.size_bytes / 10).min(RESERVE_BYTES_MAX),
        }
    }

    /// Returns how much the replica can write until the disk is full.
    pub(super) fn usable_bytes(&self) -> u64 {
        self.volume.free_bytes.saturating_add(self.archive.reusable_bytes).saturating_add(self.ballast_bytes)
    }

    /// Returns whether an additional snapshot is safe. One that does not fit stops the replica.
    pub(super) fn has_space_for_snapshot(&self) -> bool {
        self.volume.free_bytes
            > self.snapshot_bytes.saturating_add(self.snapshot_bytes / 4).saturating_add(LOG_BYTES_MIN)
    }

    /// Returns whether the ballast file is missing or halved, and can be created without making the cluster refuse anything.
    pub(super) fn has_space_for_ballast(&self) -> bool {
        let wanted = self.volume.ballast_bytes();
        let free_bytes = self.volume.free_bytes.saturating_add(self.ballast_bytes).saturating_sub(wanted);
        let after = Self { volume: Volume { free_bytes, ..self.volume }, ..*self }.headroom();
        self.ballast_bytes < wanted - wanted / 4
            && free_bytes >= wanted.saturating_mul(2)
            && after.stage_after(DiskStage::NoRecords) < DiskStage::NoRecords
    }
}

/// Returns the best headroom that a majority of each set of voters has, or `None` if no majority has reported.
pub(super) fn of_quorum(
    voter_sets: &[BTreeSet<ReplicaId>],
    reported: &BTreeMap<ReplicaId, Headroom>,
) -> Option<Headroom> {
    // Volumes can differ in size, so compare each with its own reserve.
    let rank = |one: &Headroom| (u128::from(one.bytes) << 20) / u128::from(one.reserve_bytes.max(1));
    let of_set = |voters: &BTreeSet<ReplicaId>| {
        let mut all: Vec<_> = voters.iter().filter_map(|id| reported.get(id).copied()).collect();
        all.sort_by_key(rank);
        all.into_iter().rev().nth(voters.len() / 2)
    };
    voter_sets.iter().map(of_set).collect::<Option<Vec<_>>>()?.into_iter().min_by_key(rank)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: u64 = 1 << 20;

    fn volume(size_mb: u64, free_mb: u64) -> VolumeUse {
        VolumeUse {
            volume: Volume { size_bytes: size_mb * MB, free_bytes: free_mb * MB },
            ..VolumeUse::default()
        }
    }

    fn stage(used: VolumeUse) -> DiskStage {
        used.headroom().stage_after(DiskStage::Normal)
    }

    #[test]
    fn the_disk_stage_thresholds_adapt_to_the_volume_size() {
        for (size_mb, free_mb, expected) in [
            (64, 50, DiskStage::Normal),
            (64, 30, DiskStage::Shares),
            (64, 12, DiskStage::NoRecords),
            (64, 6, DiskStage::NoPayments),
            (10_240, 1_536, DiskStage::Normal),
            (10_240, 500, DiskStage::NoRecords),
            (500_000, 5_000, DiskStage::Normal),
        ] {
            assert_eq!(stage(volume(size_mb, free_mb)), expected, "{free_mb} of {size_mb} MB");
        }
    }

    #[test]
    fn owed_bytes_count_as_used_and_reusable_archive_space_as_free_unless_the_disk_is_full() {
        assert_eq!(stage(VolumeUse { owed_bytes: 30 * MB, ..volume(64, 40) }), DiskStage::NoRecords);
        let archive = ArchiveSpace { reusable_bytes: 30 * MB, queued_bytes: 0 };
        assert_eq!(stage(VolumeUse { archive, ..volume(64, 12) }), DiskStage::Normal);
        assert_eq!(stage(VolumeUse { archive, ..volume(64, 1) }), DiskStage::NoPayments);
    }

    #[test]
    fn the_ballast_file_never_causes_a_refusal() {
        assert!(volume(64, 20).has_space_for_ballast());
        assert!(!volume(64, 17).has_space_for_ballast());
        let with = |ballast_bytes| VolumeUse { ballast_bytes, ..volume(96, 80) }.has_space_for_ballast();
        assert_eq!([with(4 * MB), with(8 * MB)], [true, false]);
    }

    #[test]
    fn a_snapshot_is_forced_only_if_it_fits() {
        let fits = |snapshot_bytes| VolumeUse { snapshot_bytes, ..volume(64, 3) }.has_space_for_snapshot();
        assert_eq!([fits(MB), fits(3 * MB)], [true, false]);
    }

    #[test]
    fn the_smallest_disk_limits_the_headroom_only_if_the_quorum_needs_its_replica() {
        let [large, medium, small] =
            [(10_240, 9_000), (64, 40), (10_240, 300)].map(|(size, free)| volume(size, free).headroom());
        let (voters, all) =
            (BTreeSet::from([1, 2, 3]), BTreeMap::from([(1, small), (2, large), (3, medium)]));
        let of = |sets: &[BTreeSet<u64>], ids: &[u64]| {
            of_quorum(sets, &ids.iter().map(|id| (*id, all[id])).collect())
        };
        let joint = [voters, BTreeSet::from([1, 2])];
        assert_eq!(of(&joint[..1], &[1, 2, 3]), Some(medium));
        assert_eq!(of(&joint[..1], &[1, 2]), Some(small));
        assert_eq!(of(&joint[..1], &[2]), None);
        assert_eq!(of(&joint, &[1, 2, 3]), Some(small));
    }
}
