//! The link: how an HTLC resolution becomes final (htlcswitch/link.go, mailbox.go), and how peers disconnect and
//! reconnect.
//!
//! The stages are: mailbox (in memory) → sent (the payer's side has the preimage) → signed (acknowledged, no replay) →
//! revoked by the peer → final. A channel's stage limit holds resolutions at one stage. Without a limit they become
//! final immediately.

use super::{
    Core,
    channel::{ChannelStatus, StageLimit},
    htlc::{FinalResolution, HtlcKey, HtlcStage, Outcome, Resolution},
    memory::{ResolutionPacket, TimerEvent},
    output::{Output, StreamError},
    record::Record,
};
use mux_proto::{
    lnrpc::{ChannelEventUpdate, channel_event_update as event},
    routerrpc::{self, htlc_event},
};
use mux_raft::types::Preimage;

impl Core {
    /// Puts a resolution into the mailbox. For an already resolved HTLC this is a spurious response: it is accepted,
    /// but does not affect that HTLC.
    pub(super) fn mailbox_add(&mut self, key: HtlcKey, packet: ResolutionPacket) -> Result<(), StreamError> {
        if self.mem.mailbox.contains_key(&key) {
            return Err(StreamError::unknown("mailbox already has packet"));
        }
        let over = self.db.htlcs.get(&key).is_none_or(|htlc| htlc.progress.stage.is_over());
        if !over || self.is_open(key.chan_id) {
            self.mem.mailbox.insert(key, packet);
            self.advance(key);
        }
        Ok(())
    }

    /// Drops an interceptor response to an HTLC that is already being settled or failed. If the channel no longer has
    /// the HTLC, LND acknowledges the forwarding package entry that the response refers to, even if that entry belongs
    /// to another HTLC (`cleanupSpuriousResponse`).
    fn drop_spurious(&mut self, key: HtlcKey) {
        let Some(packet) = self.mem.mailbox.remove(&key) else { return };
        if self.db.htlcs.get(&key).is_some_and(|htlc| htlc.progress.stage.is_over()) {
            self.acknowledge(key.chan_id, packet.place);
            self.delete_circuit(key);
        }
    }

    /// Advances an HTLC's resolution as far as the peer and the stage limit allow.
    pub(super) fn advance(&mut self, key: HtlcKey) {
        while self.is_active(key.chan_id) {
            let Some(htlc) = self.db.htlcs.get(&key) else { return };
            if !matches!(htlc.progress.stage, HtlcStage::Locked | HtlcStage::Sent(_)) {
                self.drop_spurious(key);
            }
            let Some(htlc) = self.db.htlcs.get(&key) else { return };
            let (here, resolution) = match &htlc.progress.stage {
                HtlcStage::Locked => {
                    let packet = self.mem.mailbox.get(&key);
                    (StageLimit::Mailbox, packet.map(|packet| packet.resolution.clone()))
                }
                HtlcStage::Sent(resolution) => (StageLimit::Sent, Some(resolution.clone())),
                HtlcStage::Signed(resolution) => (StageLimit::Signed, Some(resolution.clone())),
                HtlcStage::Revoked(resolution) => (StageLimit::Revoked, Some(resolution.clone())),
                HtlcStage::OnChain(_) | HtlcStage::Final(_) | HtlcStage::Vanished(_) => return,
            };
            let Some(resolution) = resolution else { return };
            if !self.passes_limit(key, here) {
                return;
            }
            self.step(key, here, resolution);
        }
    }

    fn passes_limit(&mut self, key: HtlcKey, here: StageLimit) -> bool {
        let Some(channel) = self.db.channels.get(&key.chan_id) else { return false };
        if here < channel.limit || self.mem.released.contains(&key) {
            return true;
        }
        if channel.limit_release_ms > 0 && self.mem.waiting.insert(key) {
            let at = self.now_ms.saturating_add(channel.limit_release_ms);
            self.mem.schedule(at, TimerEvent::Release(key));
        }
        false
    }

    /// Resumes a settle or fail that a test paused with `SetStageLimit`, once its delay has expired.
    pub(super) fn release(&mut self, key: HtlcKey) {
        if self.mem.waiting.remove(&key) {
            self.mem.released.insert(key);
            self.advance(key);
        }
    }

    fn step(&mut self, key: HtlcKey, here: StageLimit, resolution: Resolution) {
        let next = match here {
            StageLimit::Mailbox => {
                if let Resolution::Settle(preimage) = &resolution
                    && self.rules().stores_preimages
                    && !self.is_cln()
                {
                    self.learn_preimage(preimage);
                }
                self.announce_sent(key, &resolution);
                HtlcStage::Sent(resolution)
            }
            StageLimit::Sent => {
                if let Some(packet) = self.mem.mailbox.remove(&key) {
                    self.acknowledge(key.chan_id, packet.place);
                }
                self.delete_circuit(key);
                HtlcStage::Signed(resolution)
            }
            StageLimit::Signed => HtlcStage::Revoked(resolution),
            StageLimit::Revoked | StageLimit::Final => return self.finish_off_chain(key, &resolution),
        };
        if let Some(htlc) = self.htlc_mut(key) {
            htlc.progress.stage = next;
        }
    }

    /// Sends the settle or fail to the peer and emits the HTLC event, which does not prove finality. A settle reveals
    /// the preimage to the payer. A failure event has a reason only if the node itself failed the HTLC
    /// (htlcswitch/link.go, `processLocalUpdateFailHTLC`).
    fn announce_sent(&mut self, key: HtlcKey, resolution: &Resolution) {
        let event = match resolution {
            Resolution::Settle(preimage) => {
                self.reveal(key, preimage);
                let preimage = preimage.0.to_vec().into();
                htlc_event::Event::SettleEvent(routerrpc::SettleEvent { preimage })
            }
            Resolution::Fail(_) => match self.link_failure(key) {
                Some(event) => htlc_event::Event::LinkFailEvent(event),
                None => htlc_event::Event::ForwardFailEvent(routerrpc::ForwardFailEvent {}),
            },
        };
        self.htlc_event(key, event);
    }

    fn link_failure(&self, key: HtlcKey) -> Option<routerrpc::LinkFailEvent> {
        let failure = self.mem.mailbox.get(&key)?.link_failure?;
        Some(failure.event(self.db.htlcs.get(&key)?.terms.info()))
    }

    pub(super) fn htlc_event(&mut self, key: HtlcKey, event: htlc_event::Event) {
        let Some(htlc) = self.db.htlcs.get(&key) else { return };
        let forwarded = htlc.progress.circuit();
        let own = htlc.terms.own_preimage.is_some();
        let requested_chan_id = if own { 0 } else { htlc.terms.requested_chan_id };
        let kind = if own { htlc_event::EventType::Receive } else { htlc_event::EventType::Forward };
        let event = routerrpc::HtlcEvent {
            incoming_channel_id: key.chan_id,
            outgoing_channel_id: forwarded.map_or(requested_chan_id, |out| out.chan_id),
            incoming_htlc_id: key.htlc_id,
            outgoing_htlc_id: forwarded.map_or(0, |out| out.htlc_id),
            timestamp_ns: self.now_ms.saturating_mul(1_000_000),
            event_type: kind.into(),
            event: Some(event),
        };
        self.outputs.push(Output::HtlcEvent(event));
    }

    pub(super) fn reveal(&mut self, key: HtlcKey, preimage: &Preimage) {
        if let Some(htlc) = self.htlc_mut(key) {
            htlc.progress.preimage_revealed = true;
        }
        self.outcome(key, Resolution::Settle(preimage.clone()));
    }

    /// Reports an HTLC's outcome to the payer, at most once.
    pub(super) fn outcome(&mut self, key: HtlcKey, result: Resolution) {
        let seq = (self.db.outcomes.len() as u64).saturating_add(1);
        let unix_ms = self.now_ms;
        let Some(htlc) = self.htlc_mut(key).filter(|htlc| htlc.progress.outcome_seq.is_none()) else {
            return;
        };
        htlc.progress.outcome_seq = Some(seq);
        let outcome = Outcome { seq, key, payment_hash: htlc.terms.payment_hash, unix_ms, result };
        self.dirty.records.push(Record::Outcome(outcome.clone()));
        self.db.outcomes.push(outcome);
    }

    fn finish_off_chain(&mut self, key: HtlcKey, resolution: &Resolution) {
        self.finish(key, resolution.settles(), true);
        if resolution.settles() {
            self.record_credit(key, false);
        }
        self.committed(key.chan_id);
        if let Resolution::Fail(_) = resolution {
            self.outcome(key, resolution.clone());
        }
    }

    /// Finalizes an HTLC: updates the balances, records the resolution and emits the final event.
    pub(super) fn finish(&mut self, key: HtlcKey, settled: bool, offchain: bool) {
        let recorded = self.db.settings.store_final_htlc_resolutions;
        let fin = FinalResolution { settled, offchain, recorded, unix_ms: self.now_ms };
        let Some(htlc) = self.htlc_mut(key) else { return };
        htlc.progress.stage = HtlcStage::Final(fin);
        let paid = settled && !htlc.progress.is_outbid();
        self.close_htlc(key, paid);
        if self.db.settings.final_events_dropped {
            return;
        }
        let event = routerrpc::FinalHtlcEvent { settled, offchain };
        self.outputs.push(Output::HtlcEvent(routerrpc::HtlcEvent {
            incoming_channel_id: key.chan_id,
            outgoing_channel_id: 0,
            incoming_htlc_id: key.htlc_id,
            outgoing_htlc_id: 0,
            timestamp_ns: self.now_ms.saturating_mul(1_000_000),
            event_type: htlc_event::EventType::Unknown.into(),
            event: Some(htlc_event::Event::FinalHtlcEvent(event)),
        }));
    }

    /// Credits a resolved HTLC's amount to the node or the peer, and drops its pending state.
    pub(super) fn close_htlc(&mut self, key: HtlcKey, paid: bool) {
        let amount = self.db.htlcs.get(&key).map_or(0, |htlc| htlc.terms.incoming_amount_msat);
        if let Some(channel) = self.channel_mut(key.chan_id) {
            let side = if paid { &mut channel.local_msat } else { &mut channel.remote_msat };
            *side = side.saturating_add(amount);
        }
        self.db.live.remove(&key);
        if !self.is_open(key.chan_id) {
            self.delete_circuit(key);
        }
        self.mem.mailbox.remove(&key);
        self.mem.waiting.remove(&key);
        self.mem.released.remove(&key);
        self.free_onion(key);
    }

    /// Handles a peer disconnect. Resolutions that were sent but not signed return to the mailbox.
    pub(super) fn peer_offline(&mut self, chan_id: u64) {
        let Some(channel) = self.channel_mut(chan_id) else { return };
        if !std::mem::replace(&mut channel.online, false) || channel.status != ChannelStatus::Open {
            return;
        }
        let point = channel.point_message();
        self.roll_back_unsigned(chan_id);
        self.channel_event(event::UpdateType::InactiveChannel, event::Channel::InactiveChannel(point));
    }

    /// Rolls back the channel's HTLC removals that were sent but not signed.
    pub(super) fn roll_back_unsigned(&mut self, chan_id: u64) {
        for key in self.pending_htlcs(chan_id) {
            if matches!(self.db.htlcs[&key].progress.stage, HtlcStage::Sent(_))
                && let Some(htlc) = self.htlc_mut(key)
            {
                htlc.progress.stage = HtlcStage::Locked;
            }
        }
    }

    /// Handles a reestablished channel: replays unacknowledged HTLCs in order, and resumes pending resolutions.
    pub(super) fn peer_online(&mut self, chan_id: u64) {
        let Some(channel) = self.channel_mut(chan_id) else { return };
        if channel.status != ChannelStatus::Open
            || channel.borked
            || std::mem::replace(&mut channel.online, true)
        {
            return;
        }
        let point = channel.point_message();
        self.channel_event(event::UpdateType::ActiveChannel, event::Channel::ActiveChannel(point));
        self.resolve_packages(chan_id);
        let (first, last) = (HtlcKey { chan_id, htlc_id: 0 }, HtlcKey { chan_id, htlc_id: u64::MAX });
        let answered = self.mem.mailbox.range(first..=last).map(|(key, _)| *key);
        let keys: std::collections::BTreeSet<HtlcKey> = answered.chain(self.pending_htlcs(chan_id)).collect();
        keys.into_iter().for_each(|key| self.advance(key));
    }

    /// Records that the peer signed a commitment (htlcswitch/link.go, `NotifyChannelUpdate`).
    pub(super) fn committed(&mut self, chan_id: u64) {
        if let Some(channel) = self.channel_mut(chan_id) {
            channel.commit_height = channel.commit_height.saturating_add(1);
        }
        if self.rules().commitment_events {
            self.outputs.push(Output::Commitment(chan_id));
        }
    }

    pub(super) fn channel_event(&mut self, kind: event::UpdateType, channel: event::Channel) {
        self.outputs.push(Output::ChannelEvent(Box::new(ChannelEventUpdate {
            r#type: kind.into(),
            channel: Some(channel),
        })));
    }
}
