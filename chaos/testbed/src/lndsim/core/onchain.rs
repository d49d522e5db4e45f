//! Channel closes and on-chain HTLC resolution (contractcourt).
//!
//! LND acts on a commitment only after several confirmations. Until then it is unaware of one that the peer published,
//! and lists the channel as open. Once it acts, it replays each HTLC with an output to the interceptor, unless it has
//! stored the preimage. Given the preimage, LND claims the output in the next block; otherwise the peer recovers it at expiry. Dust has no output and
//! is lost at once. An HTLC missing from the peer's latest commitment disappears without any record.

use super::{
    Core, Rejected, Reply,
    channel::{Channel, ChannelStatus, CloseType, Commitment},
    failure::{Code, Failure},
    htlc::{Htlc, HtlcKey, HtlcOutput, HtlcStage, OnChainHtlc, Resolution},
    memory::EventLoopInput,
};
use mux_proto::lnrpc::{self, channel_event_update as event};
use sha2::{Digest as _, Sha256};

impl Core {
    /// Handles `Lightning.CloseChannel`. Replies with the closing transaction, which confirms in the next block.
    pub(super) fn close_channel(&mut self, request: &lnrpc::CloseChannelRequest) -> Result<Reply, Rejected> {
        let point = request.channel_point.as_ref();
        let point =
            point.ok_or_else(|| Rejected::Invalid("must specify channel point in close channel".into()))?;
        let known =
            |channel: &&Channel| matches!(channel.status, ChannelStatus::Open | ChannelStatus::Closing(_));
        let channel = self.db.channels.values().filter(known).find(|channel| channel.is_point(point));
        let channel = channel.ok_or_else(|| Rejected::NotFound("channel not found".to_owned()))?;
        let (chan_id, status) = (channel.chan_id, channel.status);
        let refused = |text: String| Err(Rejected::Precondition(text));
        match (request.force, status) {
            (true, ChannelStatus::Open) => self.broadcast(chan_id, Commitment::Local),
            (true, ChannelStatus::Closing(Commitment::Local)) => {
                return refused("channel is already in the process of being force closed".to_owned());
            }
            // The peer has already broadcast its commitment, so the node does not broadcast its own.
            (true, _) => {}
            (false, _) if !self.is_active(chan_id) => {
                return refused(
                    "unable to gracefully close channel while peer is offline (try force closing it \
                     instead): channel link not found"
                        .to_owned(),
                );
            }
            (false, _) => match self.pending_htlcs(chan_id).len() {
                0 => self.resolve_channel(chan_id, CloseType::Cooperative),
                active => {
                    return refused(format!(
                        "cannot coop close channel with active htlcs (number of active htlcs: {active}), \
                         bypass this check and initiate the coop close by setting no_wait=true"
                    ));
                }
            },
        }
        Ok(Reply::Closing(chan_id, self.closing_txid(chan_id)))
    }

    /// Returns the closing transaction's ID, in internal byte order.
    pub(super) fn closing_txid(&self, chan_id: u64) -> [u8; 32] {
        let mut hasher = Sha256::new();
        hasher.update(b"closing");
        hasher.update(self.db.settings.identity_pubkey.as_bytes());
        hasher.update(chan_id.to_be_bytes());
        hasher.finalize().into()
    }

    /// Broadcasts a commitment. This stops the link, so later off-chain resolutions have no effect.
    pub(super) fn broadcast(&mut self, chan_id: u64, commitment: Commitment) {
        for key in self.pending_htlcs(chan_id) {
            if self.db.htlcs.get(&key).is_some_and(|htlc| self.is_dust(htlc) && self.is_forgotten(htlc))
                && let Some(htlc) = self.htlc_mut(key)
            {
                htlc.progress.forgotten = true;
            }
        }
        self.roll_back_unsigned(chan_id);
        let closing_unix_ms = self.now_ms;
        if let Some(channel) = self.channel_mut(chan_id) {
            channel.status = ChannelStatus::Closing(commitment);
            channel.online = false;
            channel.closing_unix_ms = closing_unix_ms;
        }
        if let Some(channel) = self.db.channels.get(&chan_id).filter(|_| self.is_cln()) {
            self.channel_event(
                event::UpdateType::InactiveChannel,
                event::Channel::InactiveChannel(channel.point_message()),
            );
        }
    }

    /// Counts a confirmation of the closing transaction, which is mined in the first block after its broadcast.
    fn count_confirmation(&mut self, chan_id: u64, height: u32) {
        let rules = self.rules();
        let Some(channel) = self.channel_mut(chan_id) else { return };
        if channel.spent_height == 0 {
            channel.spent_height = height;
        }
        let confirmations = height.saturating_sub(channel.spent_height).saturating_add(1);
        if confirmations >= rules.close_confirmations(channel.capacity_sat) {
            self.confirm(chan_id, height);
        }
    }

    /// Moves the channel's HTLCs on chain, once the commitment has as many confirmations as LND requires.
    pub(super) fn confirm(&mut self, chan_id: u64, height: u32) {
        let Some(channel) = self.channel_mut(chan_id) else { return };
        let ChannelStatus::Closing(commitment) = channel.status else { return };
        if channel.spent_height == 0 {
            channel.spent_height = height;
        }
        channel.status = ChannelStatus::ForceClosed(commitment, channel.spent_height);
        if let Some(summary) = self.close_summary(chan_id) {
            self.channel_event(event::UpdateType::ClosedChannel, event::Channel::ClosedChannel(summary));
        }
        for key in self.pending_htlcs(chan_id) {
            self.put_on_chain(key, commitment, height);
        }
        self.resolve_if_empty(chan_id, commitment);
    }

    fn put_on_chain(&mut self, key: HtlcKey, commitment: Commitment, height: u32) {
        let dust = self.db.htlcs.get(&key).is_some_and(|htlc| self.is_dust(htlc));
        let Some(htlc) = self.htlc_mut(key) else { return };
        let gone = match &htlc.progress.stage {
            HtlcStage::Signed(resolution) => (commitment == Commitment::RemoteLatest).then_some(resolution),
            HtlcStage::Revoked(resolution) => (commitment != Commitment::Local).then_some(resolution),
            _ => None,
        };
        if let Some(resolution) = gone.cloned() {
            htlc.progress.stage = HtlcStage::Vanished(resolution.settles());
            self.close_htlc(key, resolution.settles());
            if !resolution.settles() {
                self.outcome(key, resolution);
            }
            return;
        }
        // The peer can time the HTLC out without waiting for LND's confirmations.
        let taken_back = height > htlc.terms.incoming_expiry;
        let own_commitment = commitment == Commitment::Local;
        htlc.progress.stage =
            HtlcStage::OnChain(OnChainHtlc { own_commitment, claim: None, claimed_height: None });
        htlc.progress.output = (!dust).then_some(HtlcOutput::Unspent);
        if dust || taken_back {
            self.lose(key);
        } else if self.preimage_for(&self.db.htlcs[&key]).is_some() {
            self.claim(key);
        } else {
            self.mem.queue.push_back(EventLoopInput::InterceptOnChain(key));
        }
    }

    /// Returns whether the HTLC is too small to have an on-chain output.
    pub(super) fn is_dust(&self, htlc: &Htlc) -> bool {
        let channel = self.db.channels.get(&htlc.terms.key.chan_id);
        channel.is_some_and(|channel| htlc.terms.incoming_amount_msat / 1000 < channel.dust_limit_sat)
    }

    /// Resolves an unclaimed HTLC in the peer's favor.
    fn lose(&mut self, key: HtlcKey) {
        self.time_out(key, HtlcOutput::Abandoned);
    }

    fn time_out(&mut self, key: HtlcKey, spend: HtlcOutput) {
        let recorded_as_settled = matches!(spend, HtlcOutput::Outbid(_)) && self.rules().any_spend_settles;
        self.spend_output(key, spend);
        self.finish(key, recorded_as_settled, false);
        self.outcome(key, Resolution::Fail(Failure::Upstream(Code::PermanentChannelFailure)));
    }

    fn spend_output(&mut self, key: HtlcKey, spend: HtlcOutput) {
        if let Some(output) = self.htlc_mut(key).and_then(|htlc| htlc.progress.output.as_mut()) {
            *output = spend;
        }
    }

    /// Broadcasts the claim of an HTLC output whose preimage is known.
    pub(super) fn claim(&mut self, key: HtlcKey) {
        let Some(htlc) = self.db.htlcs.get(&key) else { return };
        let preimage = self.preimage_for(htlc);
        if let Some(HtlcStage::OnChain(output)) = self.htlc_mut(key).map(|htlc| &mut htlc.progress.stage) {
            output.claim = output.claim.take().or(preimage);
        }
    }

    /// Applies a new block to closing channels and pending HTLCs, including any force-close that it triggers.
    pub(super) fn chain_block(&mut self, height: u32) {
        let closing = |status: ChannelStatus| matches!(status, ChannelStatus::Closing(_));
        let ids: Vec<u64> =
            self.db.channels.values().filter(|c| closing(c.status)).map(|c| c.chan_id).collect();
        ids.into_iter().for_each(|chan_id| self.count_confirmation(chan_id, height));
        let keys: Vec<HtlcKey> = self.db.live.iter().copied().collect();
        for key in keys {
            let Some(htlc) = self.db.htlcs.get(&key) else { continue };
            let expiry = htlc.terms.incoming_expiry;
            match htlc.progress.stage.clone() {
                HtlcStage::OnChain(output) => self.on_chain_block(key, &output, height),
                HtlcStage::Final(_) | HtlcStage::Vanished(_) => {}
                stage => self.off_chain_block(key, &stage, expiry, height),
            }
        }
    }

    fn on_chain_block(&mut self, key: HtlcKey, output: &OnChainHtlc, height: u32) {
        let Some(htlc) = self.db.htlcs.get(&key) else { return };
        let expiry = htlc.terms.incoming_expiry;
        let csv_delay = self.db.channels.get(&key.chan_id).map_or(0, |channel| channel.csv_delay);
        let Some(preimage) = &output.claim else {
            if height >= expiry {
                self.lose(key);
                self.after_htlc(key.chan_id);
            }
            return;
        };
        if output.claimed_height.is_none() && self.db.chain.claims_stuck {
            if height > expiry {
                self.time_out(key, HtlcOutput::Outbid(height));
                self.after_htlc(key.chan_id);
            }
            return;
        }
        if output.claimed_height.is_none() {
            self.spend_output(key, HtlcOutput::Claimed(height, preimage.clone()));
            self.reveal(key, preimage);
            self.record_credit(key, true);
            if let Some(HtlcStage::OnChain(output)) = self.htlc_mut(key).map(|htlc| &mut htlc.progress.stage)
            {
                output.claimed_height = Some(height);
            }
        }
        let claimed = output.claimed_height.unwrap_or(height);
        let wait = if output.own_commitment { csv_delay } else { 0 };
        if height >= claimed.saturating_add(wait) {
            self.finish(key, true, false);
            self.after_htlc(key.chan_id);
        }
    }

    /// Force-closes the channel if an HTLC requires it. The node closes it for an HTLC near expiry whose preimage is in
    /// its witness cache or an invoice. The peer closes it at expiry, if
    /// the peer's commitment still contains the HTLC.
    fn off_chain_block(&mut self, key: HtlcKey, stage: &HtlcStage, expiry: u32, height: u32) {
        if !self.is_open(key.chan_id) {
            return;
        }
        let hash = self.db.htlcs[&key].terms.payment_hash;
        let known = self.preimage_for(&self.db.htlcs[&key]).is_some() || self.db.invoices.contains(&hash);
        if known && height.saturating_add(self.rules().broadcast_delta) >= expiry {
            self.broadcast(key.chan_id, Commitment::Local);
        } else if height >= expiry && !matches!(stage, HtlcStage::Revoked(_)) {
            self.broadcast(key.chan_id, Commitment::RemotePrevious);
        }
    }

    fn after_htlc(&mut self, chan_id: u64) {
        if let Some(ChannelStatus::ForceClosed(commitment, _)) =
            self.db.channels.get(&chan_id).map(|c| c.status)
        {
            self.resolve_if_empty(chan_id, commitment);
        }
    }

    fn resolve_if_empty(&mut self, chan_id: u64, commitment: Commitment) {
        if self.pending_htlcs(chan_id).is_empty() {
            self.resolve_channel(chan_id, commitment.into());
        }
    }

    fn resolve_channel(&mut self, chan_id: u64, closure: CloseType) {
        let height = self.db.chain.height();
        let Some(channel) = self.channel_mut(chan_id) else { return };
        let closed_at = if let ChannelStatus::ForceClosed(_, at) = channel.status { at } else { height };
        channel.status = ChannelStatus::Resolved(closure, closed_at);
        channel.resolved_height = height;
        channel.online = false;
        let point = channel.point_message();
        self.drop_packages(chan_id);
        if closure == CloseType::Cooperative
            && let Some(summary) = self.close_summary(chan_id)
        {
            self.channel_event(event::UpdateType::ClosedChannel, event::Channel::ClosedChannel(summary));
        }
        self.channel_event(
            event::UpdateType::FullyResolvedChannel,
            event::Channel::FullyResolvedChannel(point),
        );
    }

    /// Replays every unclaimed on-chain HTLC after the node starts.
    pub(super) fn resume_on_chain(&mut self) {
        for key in self.db.live.iter().copied().collect::<Vec<_>>() {
            let htlc = &self.db.htlcs[&key];
            let is_claimed = self.rules().stores_preimages && self.preimage_for(htlc).is_some();
            if matches!(htlc.progress.stage, HtlcStage::OnChain(_)) && !is_claimed {
                self.mem.queue.push_back(EventLoopInput::InterceptOnChain(key));
            }
        }
    }
}
