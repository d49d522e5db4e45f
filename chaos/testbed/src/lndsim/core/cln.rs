//! How the node differs from LND when it simulates Core Lightning (lightningd/peer_htlcs.c of v26.12).
//!
//! The interceptor slot stands for the plugin's hook, which `server::cln` calls.
//!
//! * The hook gets the HTLCs of one commitment in any order.
//! * An answer is stored at once. The node settles on chain with it, and force-closes by itself before the expiry.
//! * The node never fails a held HTLC, and does not deliver it again when its channel goes on chain.
//! * HTLCs are replayed only at the node's start, also on a closing channel.
//! * The only trace of a settled HTLC is a coin movement.

use super::{
    Core,
    answer::InterceptorAction,
    channel::{Channel, ChannelStatus, Commitment},
    htlc::{Htlc, HtlcKey, HtlcStage, Resolution},
    memory::{EventLoopInput, HeldHtlc, ResolutionPacket},
    package::PackageRef,
    record::Record,
};
use mux_proto::lnrpc::ChannelPoint;
use mux_raft::types::{PaymentHash, Preimage};
use rand::RngExt as _;
use serde::{Deserialize, Serialize};

/// The number of blocks after its resolution at which CLN forgets a channel. Real CLN waits for 100.
const FORGET_AFTER: u32 = 10;

/// A credit to a channel's account.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoinMove {
    pub(super) chan_id: u64,
    pub(super) hash: PaymentHash,
    pub(super) amount_msat: u64,
    pub(super) is_on_chain: bool,
    pub(super) is_forward: bool,
}

impl Channel {
    /// Returns whether CLN knows that the channel is closing. It learns of the peer's commitment from the chain.
    pub(super) fn is_known_to_close(&self) -> bool {
        match self.status {
            ChannelStatus::Open => false,
            ChannelStatus::Closing(commitment) => commitment == Commitment::Local || self.spent_height != 0,
            ChannelStatus::ForceClosed(..) | ChannelStatus::Resolved(..) => true,
        }
    }
}

impl Core {
    /// Returns whether the node simulates Core Lightning.
    #[must_use]
    pub fn is_cln(&self) -> bool {
        self.db.settings.is_cln
    }

    /// Returns the preimage with which the node can claim this HTLC on chain.
    pub(super) fn preimage_for(&self, htlc: &Htlc) -> Option<Preimage> {
        match &htlc.progress.stored {
            Some(Resolution::Settle(preimage)) => Some(preimage.clone()),
            _ if self.is_cln() && htlc.progress.forwards.is_empty() => None,
            _ => self.db.witness.get(&htlc.terms.payment_hash).cloned(),
        }
    }

    pub(super) fn is_forgotten_by_cln(&self, channel: &Channel) -> bool {
        let is_resolved = matches!(channel.status, ChannelStatus::Resolved(..));
        is_resolved && self.db.chain.height() >= channel.resolved_height.saturating_add(FORGET_AFTER)
    }

    /// Returns whether the next hook call waits for more HTLCs that arrived at the same time.
    pub(super) fn is_collecting_hook_calls(&self) -> bool {
        self.is_cln() && matches!(self.mem.queue.front(), Some(EventLoopInput::Intercept { .. }))
    }

    /// Returns the peer of an open channel.
    #[must_use]
    pub fn peer_at(&self, point: &ChannelPoint) -> Option<String> {
        let mut open = self.db.channels.values().filter(|channel| channel.status == ChannelStatus::Open);
        open.find(|channel| channel.point_message() == *point).map(|channel| channel.remote_pubkey.clone())
    }

    pub(super) fn call_hook(&mut self, key: HtlcKey, place: PackageRef) {
        self.mem.held.insert(key, HeldHtlc { on_chain: false, place });
        if self.mem.slot.is_some_and(|slot| slot.registered) {
            self.mem.to_send.insert(self.rng.random_range(0..=self.mem.to_send.len()), key);
        }
    }

    pub(super) fn answer_hook(&mut self, key: HtlcKey, action: InterceptorAction, place: PackageRef) {
        self.mem.held.remove(&key);
        if self.db.channels.get(&key.chan_id).is_some_and(|channel| self.is_forgotten_by_cln(channel)) {
            return self.complain(format!("{key}: answered after CLN freed the HTLC"));
        }
        let hash = self.db.htlcs.get(&key).map(|htlc| htlc.terms.payment_hash);
        match action {
            InterceptorAction::Settle(preimage) if hash != Some(preimage.payment_hash()) => {
                self.complain(format!("{key}: settled with a wrong preimage"));
            }
            InterceptorAction::Settle(preimage) => self.store_answer(key, Resolution::Settle(preimage)),
            InterceptorAction::Fail(failure) => self.store_answer(key, Resolution::Fail(failure)),
            InterceptorAction::Resume(amounts) => self.forward(key, place, amounts),
        }
        self.free_onion(key);
    }

    fn store_answer(&mut self, key: HtlcKey, resolution: Resolution) {
        let Some(htlc) = self.htlc_mut(key) else { return };
        htlc.progress.stored = Some(resolution.clone());
        let (place, is_locked) = (htlc.terms.place, htlc.progress.stage == HtlcStage::Locked);
        if is_locked {
            drop(self.mailbox_add(key, ResolutionPacket::new(resolution, place)));
        }
        self.claim(key);
    }

    /// Handles the unresolved HTLCs at the node's start (`htlcs_resubmit`).
    pub(super) fn resubmit(&mut self) {
        for key in self.db.live.iter().copied().collect::<Vec<_>>() {
            let Htlc { terms, progress } = &self.db.htlcs[&key];
            let is_waiting = matches!(progress.stage, HtlcStage::Locked | HtlcStage::OnChain(_));
            if !is_waiting || !progress.forwards.is_empty() || terms.own_preimage.is_some() {
                continue;
            }
            match progress.stored.clone() {
                Some(resolution) => self.store_answer(key, resolution),
                None => self.mem.queue.push_back(EventLoopInput::Intercept {
                    key,
                    replay: true,
                    place: terms.place,
                }),
            }
        }
    }

    pub(super) fn record_credit(&mut self, key: HtlcKey, is_on_chain: bool) {
        let Some(Htlc { terms, progress }) = self.db.htlcs.get(&key).filter(|_| self.is_cln()) else {
            return;
        };
        let msat = terms.incoming_amount_msat;
        let credit = CoinMove {
            chan_id: key.chan_id,
            hash: terms.payment_hash,
            amount_msat: if is_on_chain { msat / 1_000 * 1_000 } else { msat },
            is_on_chain,
            is_forward: !progress.forwards.is_empty(),
        };
        self.db.moves[usize::from(is_on_chain)].push(credit.clone());
        self.dirty.records.push(Record::CoinMove(credit));
    }

    /// Returns the number of coin movements.
    #[must_use]
    pub fn coin_moves(&self) -> usize {
        self.db.moves.iter().map(Vec::len).sum()
    }

    /// Returns how often the node has started in this process.
    #[must_use]
    pub fn starts(&self) -> u64 {
        self.counters.starts
    }
}
