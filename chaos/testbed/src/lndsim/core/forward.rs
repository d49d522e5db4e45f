//! Handles resumed HTLCs: the switch forwards them over a real channel, or fails them if there is none, as for a
//! virtual short channel ID.

use super::{
    Core,
    answer::AmountOverrides,
    channel::DownstreamBehavior,
    failure::{Code, Failure, LinkFailure},
    htlc::{HtlcKey, OutgoingHtlc, Resolution},
    memory::ResolutionPacket,
    package::PackageRef,
};
use mux_proto::routerrpc::{self, htlc_event};
use mux_raft::types::Preimage;

impl Core {
    /// Forwards an HTLC without an outbound fee, the most permissive policy. If the HTLC is replayed and resumed again
    /// while its circuit exists, the second forward is dropped. That is the only check: LND does not verify that the
    /// incoming HTLC is still pending (htlcswitch/circuit_map.go, `CommitCircuits`).
    pub(super) fn forward(&mut self, key: HtlcKey, place: PackageRef, amounts: AmountOverrides) {
        let Some(htlc) = self.db.htlcs.get(&key) else { return };
        if htlc.progress.circuit().is_some() {
            return;
        }
        let chan_id = htlc.terms.requested_chan_id;
        let modified = |new: u64, original: u64| if new == 0 { original } else { new };
        let amount_msat = modified(amounts.outgoing_msat, htlc.terms.outgoing_amount_msat);
        let incoming_msat = modified(amounts.incoming_msat, htlc.terms.incoming_amount_msat);
        let was_forwarded = !htlc.progress.forwards.is_empty();
        if !self.is_active(chan_id) {
            return self.fail_forward(key, place, LinkFailure::UnknownChannel);
        }
        let fee_msat =
            self.db.channels.get(&key.chan_id).map_or(0, |from| from.inbound_fee_msat(amount_msat));
        if i128::from(incoming_msat) < i128::from(amount_msat) + fee_msat.max(0) {
            return self.fail_forward(key, place, LinkFailure::FeeInsufficient);
        }
        let incoming_active = self.is_active(key.chan_id);
        let Some(channel) = self.channel_mut(chan_id) else { return };
        let Some(left) = channel.local_msat.checked_sub(amount_msat) else {
            return self.fail_forward(key, place, LinkFailure::InsufficientBalance);
        };
        if !incoming_active {
            return self.fail_forward(key, place, LinkFailure::IncomingPeerOffline);
        }
        channel.local_msat = left;
        let htlc_id = channel.next_outgoing_id;
        channel.next_outgoing_id = htlc_id.saturating_add(1);
        if let Some(htlc) = self.htlc_mut(key) {
            let info = routerrpc::HtlcInfo { outgoing_amt_msat: amount_msat, ..htlc.terms.info() };
            let (result, circuit) = (None, true);
            let forward = OutgoingHtlc { chan_id, htlc_id, amount_msat, result, place, circuit };
            htlc.progress.forwards.push(forward);
            let event = routerrpc::ForwardEvent { info: Some(info) };
            self.htlc_event(key, htlc_event::Event::ForwardEvent(event));
        }
        if was_forwarded {
            self.complain(format!("{key}: one incoming HTLC caused a second outgoing HTLC"));
        }
        self.index_forward(key);
        self.committed(chan_id);
        self.resolve_downstream(key);
    }

    /// Fails an HTLC that the switch cannot forward (htlcswitch/switch.go, `failAddPacket`).
    fn fail_forward(&mut self, key: HtlcKey, place: PackageRef, failure: LinkFailure) {
        let resolution = Resolution::Fail(Failure::FrontNode(failure.code()));
        drop(self.mailbox_add(key, ResolutionPacket { resolution, place, link_failure: Some(failure) }));
    }

    /// Lets the downstream peer resolve the HTLC's forwards according to its configured behavior.
    pub(super) fn resolve_downstream(&mut self, key: HtlcKey) {
        while self.answer_forward(key) {}
        self.redeliver(key);
    }

    /// Resolves the newest pending forward. Returns false if there is none or the peer holds it.
    fn answer_forward(&mut self, key: HtlcKey) -> bool {
        let Some(htlc) = self.db.htlcs.get(&key) else { return false };
        let waiting = htlc.progress.forwards.iter().rposition(|forward| forward.result.is_none());
        let Some(forwarded) = waiting.and_then(|at| htlc.progress.forwards.get(at)) else { return false };
        let (chan_id, amount_msat) = (forwarded.chan_id, forwarded.amount_msat);
        let behaviour =
            self.db.channels.get(&chan_id).map_or(DownstreamBehavior::Hold, |channel| channel.downstream);
        let result = match (behaviour, &htlc.terms.downstream_preimage) {
            (DownstreamBehavior::Hold, _) => return false,
            (DownstreamBehavior::Settle, Some(preimage)) => Resolution::Settle(preimage.clone()),
            (DownstreamBehavior::Settle | DownstreamBehavior::Fail, _) => {
                Resolution::Fail(Failure::Downstream(Code::TemporaryChannelFailure))
            }
        };
        if let Some(channel) = self.channel_mut(chan_id) {
            let side = if result.settles() { &mut channel.remote_msat } else { &mut channel.local_msat };
            *side = side.saturating_add(amount_msat);
        }
        self.committed(chan_id);
        let forwards = self.htlc_mut(key).map(|htlc| &mut htlc.progress.forwards);
        if let Some(forward) = forwards.zip(waiting).and_then(|(forwards, at)| forwards.get_mut(at)) {
            forward.result = Some(result.clone());
        }
        self.index_forward(key);
        if let Resolution::Settle(preimage) = &result {
            self.learn_preimage(preimage);
        }
        true
    }

    /// Passes the downstream result to the incoming link. Also called after a restart.
    pub(super) fn redeliver(&mut self, key: HtlcKey) {
        let circuit = self.db.htlcs.get(&key).and_then(|htlc| htlc.progress.circuit());
        if let Some((place, result)) = circuit.and_then(|out| Some((out.place, out.result.clone()?))) {
            drop(self.mailbox_add(key, ResolutionPacket::new(result, place)));
        }
    }

    /// Removes the HTLC from the circuit map once its resolution is durable (`DeleteCircuits`).
    pub(super) fn delete_circuit(&mut self, key: HtlcKey) {
        if self.db.forwards.contains(&key)
            && let Some(forward) = self.htlc_mut(key).and_then(|htlc| htlc.progress.forwards.last_mut())
        {
            forward.circuit = false;
            self.index_forward(key);
        }
    }

    pub(super) fn index_forward(&mut self, key: HtlcKey) {
        let open = |forward: &OutgoingHtlc| forward.circuit || forward.result.is_none();
        if self.db.htlcs.get(&key).is_some_and(|htlc| htlc.progress.forwards.iter().any(open)) {
            self.db.forwards.insert(key);
        } else {
            self.db.forwards.remove(&key);
        }
    }

    /// Adds a preimage to the witness cache and claims all on-chain HTLCs with its hash.
    pub(super) fn learn_preimage(&mut self, preimage: &Preimage) {
        let hash = preimage.payment_hash();
        if self.db.witness.insert(hash, preimage.clone()).is_none() {
            self.dirty.records.push(super::Record::Witness(preimage.clone()));
        }
        let keys: Vec<HtlcKey> = self.db.live.iter().copied().collect();
        for key in keys {
            if self.db.htlcs.get(&key).is_some_and(|htlc| htlc.terms.payment_hash == hash) {
                self.claim(key);
            }
        }
    }
}
