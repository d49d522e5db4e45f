//! State that only a simulation can expose: the full history of every HTLC.

use super::{
    Core,
    channel::StageLimit,
    htlc::{Htlc, HtlcKey, HtlcStage, Outcome, OutgoingHtlc, Resolution},
    memory::EventLoopInput,
};
use mux_proto::lndsim::v1 as ctl;

impl Core {
    /// Returns the response to `Control.GetState`.
    #[must_use]
    pub fn state(&self) -> ctl::GetStateResponse {
        let settings = &self.db.settings;
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        ctl::GetStateResponse {
            alias: settings.alias.clone(),
            identity_pubkey: settings.identity_pubkey.clone(),
            network: settings.network.clone(),
            power: self.mem.power.into(),
            chain: Some(self.db.chain.view(self.now_ms)),
            flags: Some(ctl::Flags {
                require_interceptor: settings.require_interceptor,
                store_final_htlc_resolutions: settings.store_final_htlc_resolutions,
                version: settings.version.clone(),
            }),
            channels: self.db.channels.keys().filter_map(|id| self.channel_entry(*id)).collect(),
            interceptor_connected: self.mem.slot.is_some(),
            streams_accepted: self.counters.accepted,
            streams_refused: self.counters.refused,
            streams_killed: self.counters.killed,
            last_kill: self.last_kill.clone(),
            held_htlcs: count(self.mem.held.len()),
            mailbox_packets: count(self.mem.mailbox.len()),
            blocked_on_send: self.mem.sending,
            offers_sent: self.counters.deliveries,
            complaints: self.db.complaints.clone(),
            last_outcome_seq: self.db.outcomes.len() as u64,
            unheld_ms: self.mem.unheld_ms.iter().copied().collect(),
        }
    }

    /// Returns the response to `Control.GetLedger`.
    #[must_use]
    pub fn ledger(&self) -> ctl::GetLedgerResponse {
        let keys = self.htlc_keys();
        ctl::GetLedgerResponse {
            htlcs: keys.into_iter().filter_map(|key| self.htlc(key)).collect(),
            complaints: self.db.complaints.clone(),
        }
    }

    /// Returns the keys of all HTLCs, oldest first.
    #[must_use]
    pub fn htlc_keys(&self) -> Vec<HtlcKey> {
        let mut htlcs: Vec<&Htlc> = self.db.htlcs.values().collect();
        htlcs.sort_by_key(|htlc| htlc.terms.arrival);
        htlcs.into_iter().map(|htlc| htlc.terms.key).collect()
    }

    /// Returns the response to `Control.GetHtlc`.
    #[must_use]
    pub fn htlc(&self, key: HtlcKey) -> Option<ctl::HtlcEntry> {
        self.db.htlcs.get(&key).map(|htlc| self.entry(htlc))
    }

    /// Returns up to `max` outcomes, starting at sequence number `seq`.
    #[must_use]
    pub fn outcomes_from(&self, seq: u64, max: usize) -> Vec<ctl::Outcome> {
        let skip = usize::try_from(seq.saturating_sub(1)).unwrap_or(usize::MAX);
        self.db.outcomes.iter().skip(skip).take(max).map(ctl::Outcome::from).collect()
    }

    /// Returns all HTLC outcomes except the first `known`, which the caller has already seen.
    #[must_use]
    pub fn outcomes_since(&self, known: usize) -> &[Outcome] {
        self.db.outcomes.get(known..).unwrap_or_default()
    }

    /// Returns whether the node has stopped reading interceptor responses.
    #[must_use]
    pub fn reads_frozen(&self) -> bool {
        self.db.settings.reads_frozen
    }

    /// Returns the node's best block, as announced to a new subscriber.
    #[must_use]
    pub fn tip_epoch(&self) -> mux_proto::chainrpc::BlockEpoch {
        self.db.chain.epoch(self.db.chain.height())
    }

    /// Returns the blocks above `height`, oldest first.
    #[must_use]
    pub fn epochs_above(&self, height: u32) -> Vec<mux_proto::chainrpc::BlockEpoch> {
        let above = height.saturating_add(1)..=self.db.chain.height();
        above.map(|height| self.db.chain.epoch(height)).collect()
    }

    fn channel_entry(&self, chan_id: u64) -> Option<ctl::ChannelEntry> {
        let channel = self.db.channels.get(&chan_id)?;
        let limit = match channel.limit {
            StageLimit::Mailbox => ctl::Stage::Mailbox,
            StageLimit::Sent => ctl::Stage::Sent,
            StageLimit::Signed => ctl::Stage::Signed,
            StageLimit::Revoked => ctl::Stage::Revoked,
            StageLimit::Final => ctl::Stage::Final,
        };
        Some(ctl::ChannelEntry {
            chan_id,
            remote_pubkey: channel.remote_pubkey.clone(),
            channel_point: channel.point(),
            status: Self::channel_status(channel).into(),
            active: self.is_active(chan_id),
            capacity_sat: i64::try_from(channel.capacity_sat).unwrap_or(i64::MAX),
            local_msat: channel.local_msat,
            remote_msat: channel.remote_msat,
            next_htlc_id: channel.next_htlc_id,
            pending_htlcs: u32::try_from(self.pending_htlcs(chan_id).len()).unwrap_or(u32::MAX),
            stage_limit: limit.into(),
        })
    }

    fn entry(&self, htlc: &Htlc) -> ctl::HtlcEntry {
        let (terms, progress) = (&htlc.terms, &htlc.progress);
        let paid = |out: &&OutgoingHtlc| out.result.as_ref().is_some_and(Resolution::settles);
        let fin = match &progress.stage {
            HtlcStage::Final(fin) => Some(ctl::FinalResolution {
                settled: fin.settled,
                offchain: fin.offchain,
                recorded: fin.recorded,
                unix_ms: fin.unix_ms,
            }),
            _ => None,
        };
        let seq = progress.outcome_seq.and_then(|seq| usize::try_from(seq.saturating_sub(1)).ok());
        let answers = progress.answers.iter().map(|answer| ctl::ClientAnswer {
            action: answer.action.clone(),
            unix_ms: answer.unix_ms,
            error: answer.error.clone(),
            on_chain: answer.on_chain,
            ghost: answer.ghost,
            in_nodes_name: answer.in_nodes_name,
        });
        ctl::HtlcEntry {
            chan_id: terms.key.chan_id,
            htlc_id: terms.key.htlc_id,
            payment_hash: terms.payment_hash.0.to_vec().into(),
            incoming_amount_msat: terms.incoming_amount_msat,
            outgoing_amount_msat: terms.outgoing_amount_msat,
            incoming_expiry: terms.incoming_expiry,
            outgoing_expiry: terms.outgoing_expiry,
            outgoing_requested_chan_id: terms.requested_chan_id,
            added_unix_ms: terms.added_unix_ms,
            stage: self.stage(htlc).into(),
            offers: progress.deliveries,
            answers: answers.collect(),
            preimage_revealed: progress.preimage_revealed,
            r#final: fin,
            outcome: seq.and_then(|seq| self.db.outcomes.get(seq)).map(ctl::Outcome::from),
            forwarded_chan_id: progress.forwards.last().map_or(0, |out| out.chan_id),
            node_paid: match &progress.stage {
                HtlcStage::Final(fin) => fin.settled && !progress.is_outbid(),
                HtlcStage::Vanished(paid) => *paid,
                _ => false,
            },
            lost_as_dust: matches!(&progress.stage, HtlcStage::Final(fin) if !fin.settled && !fin.offchain)
                && self.is_dust(htlc),
            dust: self.is_dust(htlc),
            closing_unix_ms: self
                .db
                .channels
                .get(&terms.key.chan_id)
                .map_or(0, |channel| channel.closing_unix_ms),
            paid_on: u32::try_from(progress.forwards.iter().filter(|out| paid(out)).count())
                .unwrap_or(u32::MAX),
            ghost_offers: progress.ghost_deliveries,
            never_offered_again: self.is_forgotten(htlc)
                || (progress.forgotten && matches!(&progress.stage, HtlcStage::Final(_))),
            unheld_ms: progress.unheld_ms,
            outbid: progress.is_outbid(),
        }
    }

    /// Returns whether the HTLC is pending on an active channel, but is not queued, held, forwarded or resolved.
    pub(super) fn is_forgotten(&self, htlc: &Htlc) -> bool {
        let key = htlc.terms.key;
        let queued =
            |input: &EventLoopInput| matches!(input, EventLoopInput::Intercept { key: at, .. } if *at == key);
        htlc.progress.stage == HtlcStage::Locked
            && self.is_active(key.chan_id)
            && htlc.progress.circuit().is_none()
            && !self.mem.held.contains_key(&key)
            && !self.mem.mailbox.contains_key(&key)
            && !self.mem.queue.iter().any(queued)
    }

    fn stage(&self, htlc: &Htlc) -> ctl::Stage {
        match &htlc.progress.stage {
            HtlcStage::Locked if self.mem.mailbox.contains_key(&htlc.terms.key) => ctl::Stage::Mailbox,
            HtlcStage::Locked => ctl::Stage::Locked,
            HtlcStage::Sent(_) => ctl::Stage::Sent,
            HtlcStage::Signed(_) => ctl::Stage::Signed,
            HtlcStage::Revoked(_) => ctl::Stage::Revoked,
            HtlcStage::OnChain(_) => ctl::Stage::OnChain,
            HtlcStage::Final(_) => ctl::Stage::Final,
            HtlcStage::Vanished(_) => ctl::Stage::Vanished,
        }
    }
}
