//! The node's startup, shutdown and crashes.

use super::{
    Core, Rejected, Reply,
    memory::{TimerEvent, VolatileState},
    output::{Output, StreamError},
};
use mux_proto::{
    lndsim::v1::{self as ctl, Power},
    lnrpc::WalletState,
};

impl Core {
    /// Returns the current startup state.
    #[must_use]
    pub fn power(&self) -> Power {
        self.mem.power
    }

    /// Returns the startup state as LND reports it, or `None` while the node is down.
    #[must_use]
    pub fn wallet_state(&self) -> Option<WalletState> {
        match self.mem.power {
            Power::Unspecified | Power::Down => None,
            Power::WaitingToStart => Some(WalletState::WaitingToStart),
            Power::Locked => Some(WalletState::Locked),
            Power::Unlocked => Some(WalletState::Unlocked),
            Power::RpcActive => Some(WalletState::RpcActive),
            Power::ServerActive => Some(WalletState::ServerActive),
        }
    }

    pub(super) fn restart(&mut self, request: &ctl::RestartRequest) -> Result<Reply, Rejected> {
        if request.phases.iter().any(|phase| phase.power() == Power::Unspecified) {
            return Err(Rejected::Invalid("every restart phase must set the `power` field".to_owned()));
        }
        if request.graceful
            && let Some(slot) = self.mem.slot.filter(|slot| !slot.broken)
        {
            let error = StreamError::unknown("switch shutting down");
            self.outputs.push(Output::CloseStream(slot.stream, error));
        }
        self.crash(request.graceful);
        if request.peers_stay_offline {
            self.db.channels.values_mut().for_each(|channel| channel.stays_away = true);
            self.dirty.channels.extend(self.db.channels.keys());
        }
        let phases = request.phases.iter().map(|phase| (phase.power(), phase.duration_ms));
        self.mem.plan = phases.chain([(Power::ServerActive, 0)]).collect();
        self.next_phase();
        Ok(Reply::Done)
    }

    pub(super) fn next_phase(&mut self) {
        if let Some((power, duration_ms)) = self.mem.plan.pop_front() {
            self.enter(power);
            if !self.mem.plan.is_empty() {
                self.mem.schedule(self.now_ms.saturating_add(duration_ms), TimerEvent::NextPhase);
            }
        }
    }

    /// Sets the startup state. Moving to an earlier state crashes the node first.
    pub(super) fn set_power(&mut self, power: Power) -> Result<Reply, Rejected> {
        if power == Power::Unspecified {
            return Err(Rejected::Invalid("the `power` field is required".to_owned()));
        }
        if (power as i32) < (self.mem.power as i32) {
            self.crash(false);
        }
        self.mem.plan.clear();
        self.enter(power);
        Ok(Reply::Done)
    }

    /// Finishes a startup that was waiting for the chain, once the chain is synced.
    pub(super) fn start_if_synced(&mut self) {
        if self.mem.starting && !self.waits_for_chain() {
            self.enter(Power::ServerActive);
        }
    }

    fn enter(&mut self, wanted: Power) {
        let starts = wanted == Power::ServerActive && self.mem.power != wanted;
        self.mem.starting = starts && self.waits_for_chain();
        let power = if self.mem.starting { Power::RpcActive } else { wanted };
        let before = std::mem::replace(&mut self.mem.power, power);
        if before == power {
            return;
        }
        if (before == Power::Down) != (power == Power::Down) {
            self.outputs.push(Output::Listening(power != Power::Down));
        }
        if let Some(state) = self.wallet_state() {
            self.outputs.push(Output::WalletState(state));
        }
        if power == Power::RpcActive {
            self.follow_chain();
            self.start_if_synced();
        }
        if power == Power::ServerActive {
            self.server_started();
        }
    }

    /// Drops the volatile state, resets all connections, and rolls back unsigned updates.
    fn crash(&mut self, gracefully: bool) {
        let ids: Vec<u64> = self.db.channels.keys().copied().collect();
        for chan_id in ids {
            self.roll_back_unsigned(chan_id);
            if let Some(channel) = self.channel_mut(chan_id) {
                channel.online = false;
            }
        }
        self.outputs.push(Output::ResetConnections { of: None, gracefully });
        let timers_total = self.mem.timers_total;
        self.mem = VolatileState::new(Power::Down);
        self.mem.timers_total = timers_total;
        self.outputs.push(Output::Listening(false));
    }

    /// Starts the event loop: replays on-chain HTLCs, redelivers downstream results, and reconnects the peers that were
    /// not disconnected on purpose.
    fn server_started(&mut self) {
        self.mem.loop_height = self.db.chain.height();
        self.mem.unheld_since_ms = self.now_ms;
        self.resume_on_chain();
        self.resume_payments();
        let forwards: Vec<_> = self.db.forwards.iter().copied().collect();
        forwards.into_iter().for_each(|key| self.redeliver(key));
        let ids: Vec<u64> = self.db.channels.values().filter(|c| !c.stays_away).map(|c| c.chan_id).collect();
        for chan_id in ids {
            if let Some(channel) = self.channel_mut(chan_id) {
                channel.online = false;
            }
            self.roll_back_unsigned(chan_id);
            self.peer_online(chan_id);
        }
        self.counters.starts += 1;
        if self.is_cln() {
            self.resubmit();
        }
    }
}
