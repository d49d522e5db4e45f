//! The interceptable switch: one client, the held set and the event loop (htlcswitch/interceptable_switch.go,
//! htlcswitch/held_htlc_set.go).
//!
//! The loop handles one input at a time and sends to the client synchronously. While a send waits for the client to
//! read, the loop processes neither auto-fails nor responses.

use super::{
    Core, Rejected,
    answer::{self, AmountOverrides, InterceptorAction},
    channel::Channel,
    failure::{Code, Failure},
    htlc::{HtlcKey, HtlcStage, InterceptResponseRecord, Resolution},
    input::StreamId,
    memory::{EventLoopInput, HeldHtlc, InterceptorSlot, ResolutionPacket},
    output::{Output, StreamError},
    package::PackageRef,
};
use mux_proto::{lndsim::v1::Power, routerrpc::ForwardHtlcInterceptResponse};
use rand::seq::SliceRandom as _;

/// Maximum number of recorded periods during which no interceptor was connected.
const UNHELD_MAX: usize = 1_000;

impl Core {
    pub(super) fn stream_opened(&mut self, stream: StreamId) -> Result<(), Rejected> {
        if self.mem.slot.is_some() {
            self.counters.refused = self.counters.refused.saturating_add(1);
            return Err(Rejected::SlotTaken);
        }
        self.counters.accepted = self.counters.accepted.saturating_add(1);
        if self.mem.unheld_ms.len() >= UNHELD_MAX {
            self.mem.unheld_ms.pop_front();
        }
        self.mem.unheld_ms.push_back(self.now_ms.saturating_sub(self.mem.unheld_since_ms));
        self.mem.slot = Some(InterceptorSlot { stream, registered: false, broken: false, dead: false });
        self.mem.queue.push_back(EventLoopInput::Register(stream));
        Ok(())
    }

    pub(super) fn stream_sent(&mut self, stream: StreamId) {
        if self.slot_of(stream).is_some() {
            self.mem.sending = false;
        }
    }

    pub(super) fn stream_answer(&mut self, stream: StreamId, response: Box<ForwardHtlcInterceptResponse>) {
        if self.slot_of(stream).is_some_and(|slot| !slot.broken && !slot.dead) {
            self.mem.queue.push_back(EventLoopInput::Answer(stream, response));
        }
    }

    pub(super) fn stream_closed(&mut self, stream: StreamId) {
        if self.slot_of(stream).is_some_and(|slot| !slot.dead) {
            self.break_slot(stream);
        }
    }

    /// Marks the stream as closed and queues the release of the interceptor slot.
    pub(super) fn break_slot(&mut self, stream: StreamId) {
        let Some(slot) = self.slot_of(stream) else { return };
        if !std::mem::replace(&mut slot.broken, true) {
            self.mem.sending = false;
            self.mem.queue.push_back(EventLoopInput::Detach(stream));
        }
    }

    fn slot_of(&mut self, stream: StreamId) -> Option<&mut InterceptorSlot> {
        self.mem.slot.as_mut().filter(|slot| slot.stream == stream)
    }

    /// Runs the event loop until it is idle or blocked on the client.
    pub(super) fn run_loop(&mut self) {
        while self.mem.power == Power::ServerActive && !self.mem.sending {
            if !self.is_collecting_hook_calls()
                && let Some(key) = self.mem.to_send.pop_front()
            {
                self.send_to_interceptor(key);
            } else if let Some(input) = self.mem.queue.pop_front() {
                self.process(input);
            } else {
                return;
            }
        }
    }

    fn send_to_interceptor(&mut self, key: HtlcKey) {
        let rules = self.rules();
        let (Some(slot), Some(held)) = (self.mem.slot, self.mem.held.get(&key).copied()) else { return };
        let Some(htlc) = self.htlc_mut(key) else { return };
        if slot.broken || !slot.registered {
            return;
        }
        htlc.progress.deliveries = htlc.progress.deliveries.saturating_add(1);
        let ghosts = u32::from(htlc.progress.stage.is_over());
        htlc.progress.ghost_deliveries = htlc.progress.ghost_deliveries.saturating_add(ghosts);
        let request = Box::new(htlc.intercept_request(rules, held.on_chain));
        self.counters.deliveries = self.counters.deliveries.saturating_add(1);
        if !slot.dead {
            self.mem.sending = true;
            self.outputs.push(Output::Deliver(slot.stream, request));
        }
    }

    fn process(&mut self, input: EventLoopInput) {
        match input {
            EventLoopInput::Register(stream) => self.register(stream),
            EventLoopInput::Detach(stream) => self.detach(stream),
            EventLoopInput::Intercept { key, replay, place } => self.intercept(key, replay, place),
            EventLoopInput::InterceptOnChain(key) => self.intercept_on_chain(key),
            EventLoopInput::Block(height) => self.handle_block(height),
            EventLoopInput::Answer(stream, response) => self.answer(stream, &response),
        }
    }

    /// Registers a client and replays all held HTLCs in random order, as iterating a Go map does.
    fn register(&mut self, stream: StreamId) {
        let Some(slot) = self.slot_of(stream) else { return };
        slot.registered = true;
        let mut keys: Vec<HtlcKey> = self.mem.held.keys().copied().collect();
        if !self.db.settings.ordered_replay {
            keys.shuffle(&mut self.rng);
        }
        self.mem.to_send.extend(keys);
    }

    fn detach(&mut self, stream: StreamId) {
        if self.slot_of(stream).is_none() {
            return;
        }
        self.mem.slot = None;
        self.mem.unheld_since_ms = self.now_ms;
        if self.db.settings.require_interceptor {
            return;
        }
        let off_chain = self.mem.held.iter().filter(|(_, held)| !held.on_chain);
        for (key, place) in off_chain.map(|(key, held)| (*key, held.place)).collect::<Vec<_>>() {
            self.mem.held.remove(&key);
            self.forward(key, place, AmountOverrides::default());
            self.free_onion(key);
        }
    }

    /// Handles an HTLC from the link. The expiry check comes first, even for an HTLC that is already held. So if the
    /// peer reconnects shortly before expiry, LND fails the HTLC without notifying the client, and its held entry
    /// remains. LND does not check whether the HTLC still exists.
    fn intercept(&mut self, key: HtlcKey, replay: bool, place: PackageRef) {
        if self.is_cln() {
            return self.call_hook(key, place);
        }
        let Some(htlc) = self.db.htlcs.get(&key) else { return };
        let (expiry, rules) = (htlc.terms.incoming_expiry, self.rules());
        if i32::try_from(htlc.auto_fail_height(rules)).is_err() {
            return self.fail_locally(key, place, Code::ExpiryTooFar);
        }
        if expiry < self.mem.loop_height.saturating_add(rules.intercept_delta) {
            return self.fail_locally(key, place, Code::ExpiryTooSoon);
        }
        if self.mem.held.contains_key(&key) {
            return;
        }
        let connected = self.mem.slot.is_some_and(|slot| slot.registered);
        let held = HeldHtlc { on_chain: false, place };
        if connected {
            self.mem.held.insert(key, held);
            self.mem.to_send.push_back(key);
        } else if !self.db.settings.require_interceptor {
            self.forward(key, place, AmountOverrides::default());
        } else if replay {
            self.mem.held.insert(key, held);
        } else {
            let unheld_ms = self.now_ms.saturating_sub(self.mem.unheld_since_ms);
            if let Some(htlc) = self.htlc_mut(key) {
                htlc.progress.unheld_ms = Some(unheld_ms);
            }
            self.fail_locally(key, place, Code::TemporaryChannelFailure);
        }
    }

    /// Handles an HTLC output from the on-chain resolver. It replaces any off-chain held entry, without an expiry
    /// check.
    fn intercept_on_chain(&mut self, key: HtlcKey) {
        let Some(htlc) = self.db.htlcs.get(&key) else { return };
        let HtlcStage::OnChain(output) = &htlc.progress.stage else { return };
        if output.claim.is_some() || self.is_held_on_chain(key) || self.is_cln() {
            return;
        }
        self.mem.held.insert(key, HeldHtlc { on_chain: true, place: htlc.terms.place });
        if self.mem.slot.is_some_and(|slot| slot.registered) {
            self.mem.to_send.push_back(key);
        }
    }

    /// Handles a new block: silently fails held HTLCs that are too close to expiry, and drops those that expired on
    /// chain.
    fn handle_block(&mut self, height: u32) {
        self.mem.loop_height = height;
        if self.is_cln() {
            return;
        }
        let due = |(key, held): (&HtlcKey, &HeldHtlc)| {
            let htlc = self.db.htlcs.get(key)?;
            let deadline =
                if held.on_chain { htlc.terms.incoming_expiry } else { htlc.auto_fail_height(self.rules()) };
            (deadline <= height).then_some((*key, *held))
        };
        let due: Vec<(HtlcKey, HeldHtlc)> = self.mem.held.iter().filter_map(due).collect();
        for (key, HeldHtlc { on_chain, place }) in due {
            let failure = Failure::FrontNode(Code::TemporaryChannelFailure);
            if !on_chain && self.require_channel_update(key, &failure).is_err() {
                // LND cannot build the failure message without a `channel_update`. It retries at the next block.
                continue;
            }
            self.mem.held.remove(&key);
            if !on_chain {
                self.fail_locally(key, place, Code::TemporaryChannelFailure);
            }
            self.free_onion(key);
        }
    }

    fn answer(&mut self, stream: StreamId, response: &ForwardHtlcInterceptResponse) {
        if self.slot_of(stream).is_none_or(|slot| slot.broken || slot.dead) {
            return;
        }
        let on_chain = answer::key(response).is_some_and(|key| self.is_held_on_chain(key));
        let over = |key| self.db.htlcs.get(&key).is_some_and(|htlc| htlc.progress.stage.is_over());
        let ghost = answer::key(response).is_some_and(over);
        // CLN has no auto-fail height of its own, so its plugin does what LND does by itself.
        let htlc = answer::key(response).and_then(|key| self.db.htlcs.get(&key)).filter(|_| self.is_cln());
        let is_auto_fail = htlc
            .is_some_and(|htlc| self.db.chain.height() >= htlc.auto_fail_height(self.db.settings.rules()));
        let result = answer::parse(response).and_then(|(key, action)| {
            self.check_contradiction(key, &action);
            self.resolve(key, action)
        });
        let action = answer::action_name(response);
        let entry = InterceptResponseRecord {
            in_nodes_name: action == "FAIL" && response.failure_message.is_empty() && !is_auto_fail,
            action,
            unix_ms: self.now_ms,
            error: result.as_ref().err().map(|error| error.text.clone()).unwrap_or_default(),
            on_chain,
            ghost,
        };
        if let Some(htlc) = answer::key(response).and_then(|key| self.htlc_mut(key)) {
            htlc.progress.answers.push(entry);
        }
        match result {
            Ok(()) => self.outputs.push(Output::AnswerTaken(stream)),
            Err(error) => self.end_stream(stream, error),
        }
    }

    pub(super) fn end_stream(&mut self, stream: StreamId, error: StreamError) {
        self.counters.killed = self.counters.killed.saturating_add(1);
        self.last_kill.clone_from(&error.text);
        self.outputs.push(Output::CloseStream(stream, error));
        self.break_slot(stream);
    }

    fn resolve(&mut self, key: HtlcKey, action: InterceptorAction) -> Result<(), StreamError> {
        let HeldHtlc { on_chain, place } = *self
            .mem
            .held
            .get(&key)
            .ok_or_else(|| StreamError::unknown(format!("forward does not exist: {key}")))?;
        if self.is_cln() {
            self.answer_hook(key, action, place);
            return Ok(());
        }
        match action {
            InterceptorAction::Settle(preimage) => {
                let hash = self.db.htlcs.get(&key).map(|htlc| htlc.terms.payment_hash);
                if hash != Some(preimage.payment_hash()) {
                    return Err(StreamError::unknown("preimage does not match hash"));
                }
                if on_chain {
                    self.learn_preimage(&preimage);
                } else {
                    self.mailbox_add(key, ResolutionPacket::new(Resolution::Settle(preimage), place))?;
                }
            }
            InterceptorAction::Fail(_) if on_chain => {
                return Err(StreamError::unknown("cannot fail held htlc in the on-chain flow"));
            }
            InterceptorAction::Fail(failure) => {
                self.require_channel_update(key, &failure)?;
                self.mailbox_add(key, ResolutionPacket::new(Resolution::Fail(failure), place))?;
            }
            InterceptorAction::Resume(_) if on_chain => {
                return Err(StreamError::unknown("cannot resume held htlc in the on-chain flow"));
            }
            InterceptorAction::Resume(amounts) => self.forward(key, place, amounts),
        }
        self.mem.held.remove(&key);
        self.free_onion(key);
        Ok(())
    }

    /// Checks that LND can build the failure message. A `temporary_channel_failure` must include the incoming channel's
    /// latest `channel_update`, which the graph keeps only until the funding output is spent (`FailWithCode`).
    fn require_channel_update(&self, key: HtlcKey, failure: &Failure) -> Result<(), StreamError> {
        let in_graph = self.db.channels.get(&key.chan_id).is_some_and(Channel::in_graph);
        if *failure == Failure::FrontNode(Code::TemporaryChannelFailure) && !in_graph {
            return Err(StreamError::unknown("edge not found"));
        }
        Ok(())
    }

    /// Fails an HTLC on the node's own initiative. If the mailbox already has a resolution, the failure is dropped; LND
    /// only logs that.
    pub(super) fn fail_locally(&mut self, key: HtlcKey, place: PackageRef, code: Code) {
        let resolution = Resolution::Fail(Failure::FrontNode(code));
        drop(self.mailbox_add(key, ResolutionPacket::new(resolution, place)));
    }

    fn is_held_on_chain(&self, key: HtlcKey) -> bool {
        self.mem.held.get(&key).is_some_and(|held| held.on_chain)
    }

    /// Records a client error if a response contradicts an earlier one that may have taken effect. A FAIL or RESUME
    /// that was lost in a crash had no effect, so the client may decide again. Responses to resolved HTLCs are ignored.
    fn check_contradiction(&mut self, key: HtlcKey, action: &InterceptorAction) {
        let Some(htlc) = self.db.htlcs.get(&key).filter(|htlc| !htlc.progress.stage.is_over()) else {
            return;
        };
        let on_chain = self.is_held_on_chain(key);
        let forwarded = !htlc.progress.forwards.is_empty();
        let taken = |entry: &&InterceptResponseRecord| entry.error.is_empty();
        let before = htlc.progress.answers.iter().rev().find(taken).map_or("", |entry| entry.action.as_str());
        let (now, taken_back) = match action {
            InterceptorAction::Settle(_) => ("SETTLE", on_chain && before == "FAIL" || forwarded),
            InterceptorAction::Fail(_) => ("FAIL", before == "SETTLE" || forwarded),
            InterceptorAction::Resume(_) => ("RESUME", before == "SETTLE"),
        };
        if taken_back {
            let text = format!("{key}: answered {before}, then {now}");
            self.complain(text);
        }
    }
}
