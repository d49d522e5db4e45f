//! Executes the commands of the control API.

use super::{
    Core, Rejected, Reply,
    channel::{Channel, ChannelStatus, Commitment, DownstreamBehavior, StageLimit},
    htlc::HtlcKey,
    input::Command,
    output::{Output, StreamError},
};
use mux_proto::{
    lndsim::v1::{
        self as ctl, cut_streams_request::Mode, force_close_request, set_downstream_request::Behaviour,
    },
    lnrpc::{PendingUpdate, channel_event_update as event},
};
use rand::RngExt as _;
use sha2::{Digest as _, Sha256};

impl Core {
    pub(super) fn command(&mut self, command: Command) -> Result<Reply, Rejected> {
        match command {
            Command::AddHtlc(request) => return self.add_htlc(request),
            Command::AddHtlcOnce(id, request) => return self.add_htlc_once(id, request),
            Command::AddHtlcs(request) => return self.add_htlcs(request),
            Command::FailHtlc(request) => return self.fail_htlc(&request),
            Command::ReplayHtlc(key) => self.replay_htlc(key)?,
            Command::OpenChannel(request) => return self.open_channel(request),
            Command::PeerDisconnect(request) => self.peers(&request, true, false)?,
            Command::PeerReconnect(request) => self.peers(&request, false, true)?,
            Command::PeerFlap(request) => self.peers(&request, true, true)?,
            Command::PeerBorks(request) => {
                self.peers(&request, true, false)?;
                self.channel_mut(request.chan_id).into_iter().for_each(|channel| channel.borked = true);
            }
            Command::ForceClose(request) => self.force_close(&request)?,
            Command::SetStageLimit(request) => self.set_stage_limit(&request)?,
            Command::StopSigning(request) => {
                let limit = if request.stop { ctl::Stage::Signed } else { ctl::Stage::Final };
                let chan_id = request.chan_id;
                let limit = limit.into();
                self.set_stage_limit(&ctl::SetStageLimitRequest { chan_id, limit, release_after_ms: 0 })?;
            }
            Command::SetDownstream(request) => self.set_downstream(&request)?,
            Command::SetInboundFee { chan_id, base_msat, rate_ppm } => {
                for chan_id in self.selected_channels(chan_id)? {
                    if let Some(channel) = self.channel_mut(chan_id) {
                        (channel.inbound_base_msat, channel.inbound_rate_ppm) = (base_msat, rate_ppm);
                    }
                }
            }
            Command::SetPaying(request) => self.set_paying(&request),
            Command::MineBlocks(request) => return self.mine_blocks(&request),
            Command::SetHeight(request) => return self.set_height(&request),
            Command::Reorg(request) => return self.reorg(&request),
            Command::SetChainView(request) => return self.set_chain_view(&request),
            Command::StopChainBackend(request) => return self.stop_backend(&request),
            Command::SetFlags(request) => self.set_flags(request),
            Command::SetWalletState(request) => return self.set_power(request.power()),
            Command::Restart(request) => return self.restart(&request),
            Command::CutStreams(request) => self.cut_streams(&request),
            Command::EndStream => {
                let slot = self.mem.slot.ok_or_else(|| Rejected::Precondition("no stream is open".into()))?;
                self.end_stream(slot.stream, StreamError::unknown("forward does not exist"));
            }
            Command::BlockLookups(block) => self.mem.lookups_wait = block,
            Command::BlockGraph(block) => self.mem.graph_waits = block,
            Command::FreezeReads(request) => {
                self.db.settings.reads_frozen = request.frozen;
                self.dirty.settings = true;
            }
            Command::DropFinalEvents(request) => {
                self.db.settings.final_events_dropped = request.drop;
                self.dirty.settings = true;
            }
            Command::RotateTlsCert => self.outputs.push(Output::RotateTlsCert),
        }
        Ok(Reply::Done)
    }

    fn open_channel(&mut self, mut request: ctl::OpenChannelRequest) -> Result<Reply, Rejected> {
        if request.chan_id == 0 {
            request.chan_id = self.free_chan_id();
        }
        if self.db.channels.contains_key(&request.chan_id) {
            return Err(Rejected::Precondition(format!("channel {} exists", request.chan_id)));
        }
        let mut hasher = Sha256::new();
        hasher.update(self.db.settings.identity_pubkey.as_bytes());
        hasher.update(request.chan_id.to_be_bytes());
        let txid: [u8; 32] = hasher.finalize().into();
        let remote = if request.remote_pubkey.is_empty() {
            format!("02{}", hex::encode(Sha256::digest(txid)))
        } else {
            request.remote_pubkey.clone()
        };
        let chan_id = request.chan_id;
        let channel = Channel::new(&request, remote, (txid, 0));
        let reply = Reply::Opened(chan_id, channel.point());
        self.db.channels.insert(chan_id, channel);
        self.dirty.channels.insert(chan_id);
        if let Some(channel) = self.lnrpc_channel(chan_id) {
            let funding = PendingUpdate {
                txid: txid.into_iter().rev().collect(),
                output_index: 0,
                ..Default::default()
            };
            self.channel_event(
                event::UpdateType::PendingOpenChannel,
                event::Channel::PendingOpenChannel(funding),
            );
            self.channel_event(event::UpdateType::OpenChannel, event::Channel::OpenChannel(channel));
        }
        Ok(reply)
    }

    /// Returns an unused short channel ID at or below the tip.
    fn free_chan_id(&mut self) -> u64 {
        loop {
            let block = u64::from(self.rng.random_range(1..=self.db.chain.tip().max(1)));
            let tx = u64::from(self.rng.random_range(1..=4_000_u32));
            let chan_id = (block << 40) | (tx << 16);
            if !self.db.channels.contains_key(&chan_id) {
                return chan_id;
            }
        }
    }

    fn peers(&mut self, request: &ctl::ChannelRef, leave: bool, back: bool) -> Result<(), Rejected> {
        for chan_id in self.selected_channels(request.chan_id)? {
            if let Some(channel) = self.channel_mut(chan_id) {
                channel.stays_away = !back;
            }
            if leave {
                self.peer_offline(chan_id);
            }
            if back && self.mem.power == ctl::Power::ServerActive {
                self.peer_online(chan_id);
            }
        }
        Ok(())
    }

    fn force_close(&mut self, request: &ctl::ForceCloseRequest) -> Result<(), Rejected> {
        use force_close_request::Commitment as Wanted;
        let commitment = match request.commitment() {
            Wanted::Unspecified | Wanted::Local => Commitment::Local,
            Wanted::RemoteLatest => Commitment::RemoteLatest,
            Wanted::RemotePrevious => Commitment::RemotePrevious,
        };
        if request.chan_id == 0 {
            return Err(Rejected::Invalid("chan_id is required".to_owned()));
        }
        self.selected_channels(request.chan_id)?;
        if !self.is_open(request.chan_id) {
            return Err(Rejected::Precondition("the channel is not open".to_owned()));
        }
        self.broadcast(request.chan_id, commitment);
        if !request.wait_for_block && !self.db.chain.backend_stopped {
            self.confirm(request.chan_id, self.db.chain.height());
        }
        Ok(())
    }

    fn set_stage_limit(&mut self, request: &ctl::SetStageLimitRequest) -> Result<(), Rejected> {
        let limit = match request.limit() {
            ctl::Stage::Mailbox => StageLimit::Mailbox,
            ctl::Stage::Sent => StageLimit::Sent,
            ctl::Stage::Signed => StageLimit::Signed,
            ctl::Stage::Revoked => StageLimit::Revoked,
            ctl::Stage::Unspecified | ctl::Stage::Final => StageLimit::Final,
            ctl::Stage::Locked | ctl::Stage::OnChain | ctl::Stage::Vanished => {
                return Err(Rejected::Invalid(
                    "invalid limit: use MAILBOX, SENT, SIGNED, REVOKED or FINAL".to_owned(),
                ));
            }
        };
        for chan_id in self.selected_channels(request.chan_id)? {
            if let Some(channel) = self.channel_mut(chan_id) {
                channel.limit = limit;
                channel.limit_release_ms = request.release_after_ms;
            }
            self.pending_htlcs(chan_id).into_iter().for_each(|key| self.advance(key));
        }
        Ok(())
    }

    fn set_downstream(&mut self, request: &ctl::SetDownstreamRequest) -> Result<(), Rejected> {
        let behaviour = match request.behaviour() {
            Behaviour::Unspecified | Behaviour::Settle => DownstreamBehavior::Settle,
            Behaviour::Fail => DownstreamBehavior::Fail,
            Behaviour::Hold => DownstreamBehavior::Hold,
        };
        for chan_id in self.selected_channels(request.chan_id)? {
            if let Some(channel) = self.channel_mut(chan_id) {
                channel.downstream = behaviour;
            }
        }
        let forwards: Vec<HtlcKey> = self.db.forwards.iter().copied().collect();
        forwards.into_iter().for_each(|key| self.resolve_downstream(key));
        Ok(())
    }

    fn set_flags(&mut self, request: ctl::SetFlagsRequest) {
        let settings = &mut self.db.settings;
        settings.require_interceptor = request.require_interceptor.unwrap_or(settings.require_interceptor);
        settings.store_final_htlc_resolutions =
            request.store_final_htlc_resolutions.unwrap_or(settings.store_final_htlc_resolutions);
        settings.ordered_replay = request.ordered_replay.unwrap_or(settings.ordered_replay);
        settings.miscounts = request.miscounts_packages.unwrap_or(settings.miscounts);
        settings.lists_wait = request.lists_wait.unwrap_or(settings.lists_wait);
        settings.commitment_ms = request.commitment_ms.unwrap_or(settings.commitment_ms);
        let set = |field: &mut String, value: Option<String>| {
            if let Some(value) = value {
                *field = value;
            }
        };
        set(&mut settings.version, request.version);
        set(&mut settings.network, request.network);
        set(&mut settings.identity_pubkey, request.identity_pubkey);
        self.dirty.settings = true;
    }

    fn cut_streams(&mut self, request: &ctl::CutStreamsRequest) {
        if self.is_cln() {
            return self.outputs.push(Output::CutProxies);
        }
        let slot = self.mem.slot.filter(|slot| !slot.broken && !slot.dead);
        let connection = slot.map(|slot| slot.stream);
        if connection.is_none() && !request.all_connections {
            return;
        }
        let which = if request.all_connections { None } else { connection };
        if request.mode() == Mode::Stall {
            return self.outputs.push(Output::StallConnections(which));
        }
        if let Some(slot) = self.mem.slot.as_mut().filter(|slot| !slot.broken && !slot.dead)
            && request.hold_slot_ms > 0
        {
            slot.dead = true;
            let stream = slot.stream;
            // From now on, sends to the dead client are dropped and do not block.
            self.mem.sending = false;
            let at = self.now_ms.saturating_add(request.hold_slot_ms);
            self.mem.schedule(at, super::memory::TimerEvent::SlotExpires(stream));
        }
        self.outputs.push(Output::ResetConnections { of: which, gracefully: false });
    }

    pub(super) fn channel_status(channel: &Channel) -> ctl::channel_entry::Status {
        use ctl::channel_entry::Status as Shown;
        match channel.status {
            ChannelStatus::Open => Shown::Open,
            ChannelStatus::Closing(_) => Shown::Closing,
            ChannelStatus::ForceClosed(..) => Shown::ForceClosed,
            ChannelStatus::Resolved(..) => Shown::Resolved,
        }
    }
}
