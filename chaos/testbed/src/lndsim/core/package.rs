//! Forwarding packages: the HTLCs that one commitment locked in (channeldb/forwarding_package.go), and how a restarted
//! link replays them (htlcswitch/link.go, `resolveFwdPkgs`, `processRemoteAdds`).
//!
//! This models an LND bug. On replay, LND skips the acknowledged HTLCs and renumbers the rest from 0. It uses that
//! wrong index both to check whether an HTLC was forwarded before and to acknowledge its resolution. As a result, some
//! pending HTLCs are never replayed, and some resolved HTLCs are replayed at every link start (the code calls these
//! "ghosts"). A response to one HTLC can also stop another from being replayed. Turning
//! [`Settings::miscounts`](super::Settings::miscounts) off gives correct indexes.

use super::{
    Core,
    htlc::{HtlcKey, HtlcStage, Resolution},
    memory::EventLoopInput,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Maximum number of HTLCs that a peer adds in one commitment (config.go, `defaultChannelCommitBatchSize`).
const BATCH_MAX: usize = 10;

/// A reference to a forwarding package entry (`channeldb.AddRef`), which the HTLC's resolution acknowledges.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PackageRef {
    /// Identifies the forwarding package by the `htlc_id` of its first HTLC.
    pub package: u64,
    /// The position within the package.
    pub position: u16,
}

/// A forwarding package: the HTLCs that one commitment locked in.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Package {
    /// The HTLCs' indexes in the channel.
    adds: Vec<u64>,
    /// Positions of the HTLCs that were passed to the switch (`FwdFilter`).
    forwarded: BTreeSet<u16>,
    /// Positions that a resolution acknowledged (`AckFilter`).
    acknowledged: BTreeSet<u16>,
}

impl Package {
    fn is_done(&self) -> bool {
        self.acknowledged.len() >= self.adds.len()
    }

    /// Returns each unacknowledged HTLC's ID and the package position that LND assigns to it when replaying it.
    fn unacknowledged(&self, miscounts: bool) -> Vec<(u64, u16)> {
        let positions = (0_u16..).zip(self.adds.iter().copied());
        let left = positions.filter(|(position, _)| !self.acknowledged.contains(position));
        let counted = (0_u16..).zip(left);
        counted.map(|(count, (position, id))| (id, if miscounts { count } else { position })).collect()
    }
}

/// The commitment that a peer is about to sign.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingCommitment {
    package: u64,
    opened_ms: u64,
}

impl Core {
    /// Locks in an HTLC, joining the current commitment if the peer has not signed it yet. `forwarded` is false for a
    /// payment to the node itself.
    pub(super) fn lock_in(&mut self, key: HtlcKey, forwarded: bool) -> PackageRef {
        let open = self.mem.batches.get(&key.chan_id).filter(|batch| {
            let package = self.db.packages.get(&(key.chan_id, batch.package));
            self.now_ms.saturating_sub(batch.opened_ms) < u64::from(self.db.settings.commitment_ms)
                && package.is_some_and(|package| package.adds.len() < BATCH_MAX)
        });
        let batch = open.copied().unwrap_or_else(|| {
            self.close_batch(key.chan_id);
            PendingCommitment { package: key.htlc_id, opened_ms: self.now_ms }
        });
        self.mem.batches.insert(key.chan_id, batch);
        self.append(key, forwarded, batch.package)
    }

    pub(super) fn append(&mut self, key: HtlcKey, forwarded: bool, package: u64) -> PackageRef {
        let entry = self.db.packages.entry((key.chan_id, package)).or_default();
        let position = u16::try_from(entry.adds.len()).unwrap_or(u16::MAX);
        entry.adds.push(key.htlc_id);
        if forwarded {
            entry.forwarded.insert(position);
        }
        self.dirty.packages.insert((key.chan_id, package));
        PackageRef { package, position }
    }

    /// Ends the channel's current batch of HTLCs, so that later HTLCs go into a new commitment.
    pub(super) fn close_batch(&mut self, chan_id: u64) {
        if let Some(batch) = self.mem.batches.remove(&chan_id) {
            self.drop_if_done(chan_id, batch.package);
        }
    }

    /// Acknowledges a package entry once its resolution is durable. The HTLC at that position, which may be the wrong
    /// one, is no longer replayed.
    pub(super) fn acknowledge(&mut self, chan_id: u64, place: PackageRef) {
        let Some(package) = self.db.packages.get_mut(&(chan_id, place.package)) else { return };
        package.acknowledged.insert(place.position);
        self.dirty.packages.insert((chan_id, place.package));
        if self.mem.batches.get(&chan_id).is_none_or(|batch| batch.package != place.package) {
            self.drop_if_done(chan_id, place.package);
        }
    }

    fn drop_if_done(&mut self, chan_id: u64, package: u64) {
        if self.db.packages.get(&(chan_id, package)).is_some_and(Package::is_done) {
            self.drop_package(chan_id, package);
        }
    }

    fn drop_package(&mut self, chan_id: u64, package: u64) {
        self.dirty.packages.insert((chan_id, package));
        let gone = self.db.packages.remove(&(chan_id, package)).unwrap_or_default();
        gone.adds.into_iter().for_each(|htlc_id| self.free_onion(HtlcKey { chan_id, htlc_id }));
    }

    pub(super) fn drop_packages(&mut self, chan_id: u64) {
        self.mem.batches.remove(&chan_id);
        let numbers: Vec<u64> = self
            .db
            .packages
            .range((chan_id, 0)..=(chan_id, u64::MAX))
            .map(|((_, number), _)| *number)
            .collect();
        numbers.into_iter().for_each(|number| self.drop_package(chan_id, number));
    }

    /// Replays all unacknowledged HTLCs when a link starts, except those with a resolution in the mailbox.
    pub(super) fn resolve_packages(&mut self, chan_id: u64) {
        self.close_batch(chan_id);
        let miscounts = self.db.settings.miscounts;
        let mut found = Vec::new();
        for ((_, number), package) in self.db.packages.range((chan_id, 0)..=(chan_id, u64::MAX)) {
            for (htlc_id, position) in package.unacknowledged(miscounts) {
                let place = PackageRef { package: *number, position };
                found.push((HtlcKey { chan_id, htlc_id }, place, package.forwarded.contains(&position)));
            }
        }
        for (key, place, forwarded) in found {
            let Some(htlc) = self.db.htlcs.get(&key) else { continue };
            if self.mem.mailbox.contains_key(&key) {
                continue;
            }
            match htlc.terms.own_preimage.clone() {
                // LND replays a payment to the node's own invoice regardless of the package's `FwdFilter`.
                Some(preimage) if htlc.progress.stage == HtlcStage::Locked => {
                    self.settle_own_invoice(key, place, preimage);
                }
                Some(_) => {}
                None if forwarded && !self.is_cln() => {
                    self.mem.queue.push_back(EventLoopInput::Intercept { key, replay: true, place });
                }
                None => {}
            }
        }
    }

    /// Settles an invoice of the node itself.
    pub(super) fn settle_own_invoice(
        &mut self,
        key: HtlcKey,
        place: PackageRef,
        preimage: mux_raft::types::Preimage,
    ) {
        drop(
            self.mailbox_add(key, super::memory::ResolutionPacket::new(Resolution::Settle(preimage), place)),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn package(adds: u64, acknowledged: &[u16]) -> Package {
        let acknowledged = acknowledged.iter().copied().collect();
        Package { adds: (10..10 + adds).collect(), forwarded: BTreeSet::new(), acknowledged }
    }

    #[test]
    fn unacknowledged_htlcs_are_renumbered_from_0() {
        let package = package(4, &[0, 2]);
        assert_eq!(package.unacknowledged(true), [(11, 0), (13, 1)]);
        assert_eq!(package.unacknowledged(false), [(11, 1), (13, 3)]);
    }
}
