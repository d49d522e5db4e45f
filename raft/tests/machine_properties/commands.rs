//! The effect of each command in the reference model.

use super::{
    Cause, ModelFrontNode, ModelHtlc, ModelInvoice, ModelSession, ReferenceModel, details, temporary,
};
use mux_raft::machine::command::*;
use mux_raft::machine::model::*;
use mux_raft::types::*;

impl ReferenceModel {
    #[allow(clippy::too_many_lines, reason = "one arm for each command")]
    pub(super) fn command(&mut self, command: &Command) {
        match command {
            Command::RaiseFeatureLevel { level, .. } => {
                if self.level < 9 {
                    self.parts.iter_mut().for_each(|part| part.arrived_ms = part.started_ms);
                }
                if std::mem::replace(&mut self.level, *level) < 7 && *level >= 7 {
                    self.try_all(None);
                }
            }
            Command::Tick
            | Command::SetRetention { .. }
            | Command::EnrolStore { .. }
            | Command::NoteLogs { .. }
            | Command::AcceptRestoration
            | Command::Application(_)
            | Command::DiskSpace(_)
            | Command::Clock(_)
            // The random histories do not contain the following commands.
            | Command::PutFrontNodeAccess { .. }
            | Command::SetFrontNodeDisabled { .. }
            | Command::RemoveFrontNode { .. }
            | Command::RetireReplica { .. }
            | Command::ClaimLink { .. }
            | Command::TakeSeat { .. }
            | Command::WantReplicas { .. }
            | Command::AddInvoiceWithPreimage(..)
            | Command::DeleteInvoice { .. }
            | Command::SetRootKey { .. }
            | Command::PutWebhook { .. }
            | Command::RemoveWebhook { .. }
            | Command::NoteDeliveries { .. }
            | Command::SetSettledAtDecision { .. }
            | Command::VerifyChannels { .. }
            | Command::SetChannelSlots { .. }
            | Command::ChangeFirewall { .. }
            | Command::Sending(_)
            | Command::OfferHtlcsWithRecords { .. }
            | Command::Recovery(_)
            | Command::Extended(_)
            | Command::Definition(_)
            | Command::WidenMargin
            | Command::Internal(_)
            | Command::RemoveDeadLetter { .. } => {}
            Command::Configure(settings) => {
                for part in &mut self.parts {
                    let is_accepted = |one: &ModelInvoice| one.hash == part.hash && one.state == InvoiceState::Accepted;
                    if self.level >= 7 && self.invoices.iter().any(is_accepted) {
                        part.pinned = part.deadline(self.settings.margin_blocks);
                    }
                }
                self.settings = settings.clone();
            }
            Command::PutFrontNode { node, .. } => self.nodes.push(ModelFrontNode {
                node: *node,
                assigned: None,
                sessions_given: 0,
                session: None,
                former: vec![],
                tip: None,
                refuted: false,
            }),
            Command::AssignLink { node, replica } => {
                self.nodes.iter_mut().find(|known| known.node == *node).unwrap().assigned = *replica;
            }
            Command::LinkUp { node, replica, stream } => self.up(node, *replica, *stream),
            Command::LinkReport { node, session, tip, inactive_channels } => {
                let (term, time_ms) = (self.term, self.time_ms);
                let node = self.nodes.iter_mut().find(|known| known.node == *node).unwrap();
                let Some(link) = node.session.as_mut().filter(|link| link.id == *session) else { return };
                (link.term, link.heard_ms, link.inactive) = (term, time_ms, inactive_channels.clone());
                if let Some(ChainTip { height, hash, synced }) = *tip {
                    node.tip = Some(Tip { height, hash, synced, confirmed_at_ms: time_ms });
                }
            }
            Command::LinkDown { node, session } => self.down(node, *session),
            Command::OfferHtlcs { node, session, offers: htlcs } => {
                let known = self.nodes.iter().find(|known| known.node == *node).unwrap();
                if known.session.as_ref().is_some_and(|link| link.id == *session) {
                    for proposed in htlcs {
                        self.receive(*node, *session, proposed);
                    }
                    self.try_all(Some(*node));
                }
            }
            Command::HtlcFinals { node, finals } => {
                for end in finals {
                    let key = CircuitKey { node: *node, chan_id: end.chan_id, htlc_id: end.htlc_id };
                    self.end(key, end.outcome);
                }
            }
            Command::ResolveHtlc { key, settled } => self.resolve(key, *settled),
            Command::AddInvoice(new) => {
                let usable =
                    new.terms.kind != InvoiceKind::Stateless && self.time_ms < new.terms.expires_at_ms;
                if usable && self.invoice(&new.hash).is_none() {
                    self.invoices.push(ModelInvoice::new(new.hash, &new.secret, new.terms));
                }
            }
            Command::SettleInvoice { hash, set_id: _, preimage, keep_intent } => {
                self.settle(hash, preimage.as_ref(), *keep_intent);
            }
            Command::CancelInvoice { hash, scope } => self.cancel(hash, scope),
        }
    }

    fn down(&mut self, node: &NodePubkey, session: SessionId) {
        let node = self.nodes.iter_mut().find(|known| known.node == *node).unwrap();
        if node.session.as_ref().is_some_and(|link| link.id == session) {
            node.session = None;
        }
    }

    fn up(&mut self, node: &NodePubkey, replica: ReplicaId, stream: RequestId) {
        let (term, time_ms) = (self.term, self.time_ms);
        let node = self.nodes.iter_mut().find(|known| known.node == *node).unwrap();
        if node.assigned != Some(replica) {
            return;
        }
        if let Some(link) = &mut node.session {
            if link.stream == stream && link.owner == replica {
                (link.term, link.heard_ms) = (term, time_ms);
                return;
            }
            let live = link.term == term && time_ms - link.heard_ms <= 3_000;
            if live && node.former.contains(&stream) {
                return;
            }
        }
        node.former.push(stream);
        node.sessions_given += 1;
        let id = node.sessions_given;
        node.session =
            Some(ModelSession { id, owner: replica, stream, term, heard_ms: time_ms, inactive: vec![] });
    }

    fn receive(&mut self, node: NodePubkey, session: u64, proposed: &ProposedHtlc) {
        let key = CircuitKey { node, chan_id: proposed.chan_id, htlc_id: proposed.htlc_id };
        let (on_chain, committed) = (proposed.on_chain, self.is_committed_part(&key));
        if let Some(part) = self.parts.iter_mut().find(|part| part.key == key) {
            part.session = session;
            part.on_chain |= on_chain;
            part.gone = part.end.is_some();
            if part.verdict.is_none() && on_chain && !committed {
                let (hash, total) = (part.hash, part.total);
                let is_open = self.invoice(&hash).unwrap().state == InvoiceState::Open;
                let leaves = self.level >= 10 && is_open && self.group(&hash, total).len() > 1;
                let reason = |height, part| {
                    details(height, if part == key { Cause::OnChain } else { Cause::SetOnChain })
                };
                if leaves {
                    self.release(&hash, total, &[key]);
                    let verdict = Verdict::Fail(reason(self.height(&node).unwrap_or(0), key));
                    self.parts.iter_mut().find(|part| part.key == key).unwrap().verdict = Some(verdict);
                } else {
                    self.fail_group(&hash, total, reason);
                }
            }
            return;
        }
        let known = self.nodes.iter().find(|known| known.node == node).unwrap();
        if self.level >= 4 && !on_chain && self.accept_height(known).is_none() {
            return;
        }
        let verdict = self.judge(node, proposed).err().map(Verdict::Fail);
        let time_ms = self.time_ms;
        let total = u128::from(proposed.total_msat.0);
        let started_ms = self.group(&proposed.hash, total).first().map(|part| part.started_ms);
        if verdict.is_none() && started_ms.is_none() {
            self.invoice(&proposed.hash).unwrap().attempt += 1;
        }
        self.parts.push(ModelHtlc {
            key,
            hash: proposed.hash,
            amount: u128::from(proposed.outgoing_amount_msat.0),
            total,
            arrived_ms: time_ms,
            started_ms: started_ms.unwrap_or(time_ms),
            expiry: proposed.incoming_expiry,
            pinned: 0,
            session,
            gone: false,
            on_chain,
            verdict,
            end: None,
            unconfirmed: false,
        });
        if verdict.is_none() {
            self.accept_if_full(&proposed.hash, total);
        }
    }

    fn judge(&mut self, key: NodePubkey, proposed: &ProposedHtlc) -> Result<(), FailReason> {
        let seen = self.height(&key).unwrap_or(0);
        let fail = |cause| Err(details(seen, cause));
        if proposed.on_chain {
            return fail(Cause::OnChain);
        }
        let node = self.nodes.iter().find(|node| node.node == key).unwrap();
        let Some(height) = self.accept_height(node) else {
            return Err(temporary(TemporaryCause::NoHeight));
        };
        let incoming_min = height + 22 + self.settings.margin_blocks + 6;
        let outgoing_min = height + u32::from(proposed.terms.min_final_cltv) - 3;
        if proposed.incoming_expiry < incoming_min || proposed.outgoing_expiry < outgoing_min {
            return fail(Cause::TooSoon);
        }
        let time_ms = self.time_ms;
        if self.invoice(&proposed.hash).is_none() {
            if proposed.terms.kind != InvoiceKind::Stateless {
                return fail(Cause::UnknownInvoice);
            }
            if time_ms >= proposed.terms.expires_at_ms {
                return fail(Cause::Expired);
            }
            self.invoices.push(ModelInvoice::new(proposed.hash, &proposed.secret, proposed.terms));
        }
        let invoice = self.invoice(&proposed.hash).unwrap();
        if invoice.secret != proposed.secret || invoice.terms != proposed.terms {
            return fail(Cause::WrongSecret);
        }
        self.accept_deferred(&proposed.hash, proposed.total_msat.0.into());
        let invoice = self.invoice(&proposed.hash).unwrap();
        match invoice.state {
            InvoiceState::Open => {}
            InvoiceState::Expired => return fail(Cause::Expired),
            InvoiceState::Canceled => return fail(Cause::Canceled),
            _ => return fail(Cause::AlreadyPaid),
        }
        let total = u128::from(proposed.total_msat.0);
        let invoiced = u128::from(invoice.terms.amount_msat.0);
        let base = if invoiced == 0 { total } else { invoiced };
        self.judge_amounts(key, proposed, base, seen)
    }

    fn judge_amounts(
        &mut self,
        key: NodePubkey,
        proposed: &ProposedHtlc,
        base: u128,
        seen: u32,
    ) -> Result<(), FailReason> {
        let (amount, total) =
            (u128::from(proposed.outgoing_amount_msat.0), u128::from(proposed.total_msat.0));
        let (settings, parts) = (self.settings.clone(), self.set(&proposed.hash));
        let deviates = self.level < 9 && parts.iter().any(|part| part.total != total);
        if amount == 0 || total == 0 || total < base || total > 2 * base || deviates {
            return Err(details(seen, Cause::WrongTotal));
        }
        let fits = self.sum(&proposed.hash, total) + amount <= 2 * base
            && parts.len() < settings.parts_per_set_max as usize;
        let too_much = details(seen, Cause::TooMuch);
        let (displaced, completes) = match self.level {
            9.. => self.displaced_by(key, proposed, 2 * base, too_much)?,
            _ if fits => (Vec::new(), true),
            _ => return Err(too_much),
        };
        let on_channel = |part: &&ModelHtlc| {
            part.verdict.is_none() && part.key.node == key && part.key.chan_id == proposed.chan_id
        };
        if self.parts.iter().filter(on_channel).count() >= settings.held_per_channel_max as usize {
            return Err(temporary(TemporaryCause::ChannelFull));
        }
        if !displaced.is_empty() {
            self.release(&proposed.hash, total, &displaced);
        }
        if completes || self.make_room(key, proposed) { Ok(()) } else { Err(FailReason::MppTimeout) }
    }

    fn is_committed_part(&self, key: &CircuitKey) -> bool {
        self.parts.iter().any(|part| part.key == *key && part.verdict.is_none() && self.committed(&part.hash))
    }

    fn end(&mut self, key: CircuitKey, outcome: FinalOutcome) {
        let like_decided = self.is_committed_part(&key).then_some(Verdict::Settle);
        let Some(part) = self.parts.iter_mut().find(|part| part.key == key) else { return };
        let (hash, total) = (part.hash, part.total);
        match (part.verdict.or(like_decided), outcome) {
            (Some(Verdict::Settle), FinalOutcome::FailedByLnd) => part.gone = true,
            (Some(Verdict::Settle), FinalOutcome::Unconfirmed) => {
                part.gone |= part.end.is_none();
                part.unconfirmed |= part.end.is_none();
            }
            (Some(Verdict::Settle), FinalOutcome::Settled) => self.finish(&key, true),
            (Some(Verdict::Settle), FinalOutcome::Failed) => self.finish(&key, false),
            (Some(Verdict::Fail(_)), FinalOutcome::Settled) => (part.gone, part.end) = (true, Some(true)),
            (Some(Verdict::Fail(_)), FinalOutcome::Failed) => {
                if part.end != Some(true) {
                    (part.gone, part.end) = (true, Some(false));
                }
            }
            (Some(Verdict::Fail(_)), FinalOutcome::FailedByLnd | FinalOutcome::Unconfirmed) => {
                part.gone = true;
            }
            (None, _) => {
                part.gone = true;
                part.verdict = Some(Verdict::Fail(temporary(TemporaryCause::FailedByLnd)));
                match outcome {
                    FinalOutcome::Settled => part.end = Some(true),
                    FinalOutcome::Failed => part.end = Some(false),
                    FinalOutcome::Unconfirmed => part.unconfirmed = true,
                    FinalOutcome::FailedByLnd => {}
                }
                let invoice = self.invoice(&hash).unwrap();
                invoice.state = InvoiceState::Open;
                invoice.intent = false;
                if !self.set(&hash).is_empty() {
                    self.accept_if_full(&hash, total);
                }
            }
        }
    }

    fn finish(&mut self, key: &CircuitKey, settled: bool) {
        let part = self.parts.iter_mut().find(|part| part.key == *key).unwrap();
        if part.end.is_some() {
            return;
        }
        part.end = Some(settled);
        part.gone = true;
        let hash = part.hash;
        self.add_up(&hash);
    }

    fn resolve(&mut self, key: &CircuitKey, settled: bool) {
        let lowest = self.lowest(&key.node);
        let Some(part) = self.parts.iter_mut().find(|part| part.key == *key) else { return };
        let over = lowest.is_some_and(|height| height > part.expiry + 144);
        if part.end.is_some() || !(part.unconfirmed || over) {
            return;
        }
        match part.verdict {
            // Only a part of an accepted hold invoice can be both undecided and unconfirmed.
            Some(Verdict::Settle) | None => self.finish(key, settled),
            _ => part.end = Some(settled),
        }
    }

    fn settle(&mut self, hash: &PaymentHash, preimage: Option<&Preimage>, keep_intent: bool) {
        let Some(invoice) = self.invoice(hash) else { return };
        let hold = invoice.terms.kind == InvoiceKind::Hold;
        let allowed = preimage.map(Preimage::payment_hash) == hold.then_some(*hash);
        if !allowed || invoice.state != InvoiceState::Accepted {
            return;
        }
        if self.gate(hash) {
            self.decide(hash);
        } else if keep_intent {
            self.invoice(hash).unwrap().intent = true;
        }
    }

    fn cancel(&mut self, hash: &PaymentHash, scope: &CancelScope) {
        let (time_ms, has_set) = (self.time_ms, !self.set(hash).is_empty());
        match (scope, self.invoice(hash)) {
            (CancelScope::Unseen { terms, secret }, None) => {
                if terms.kind == InvoiceKind::Stateless && time_ms < terms.expires_at_ms {
                    let mut invoice = ModelInvoice::new(*hash, secret, *terms);
                    (invoice.state, invoice.tombstone) = (InvoiceState::Canceled, true);
                    self.invoices.push(invoice);
                }
            }
            (_, None) => {}
            (CancelScope::Set(_), Some(_)) => {
                if has_set {
                    self.fail(hash, |height, _| details(height, Cause::Canceled));
                }
            }
            (_, Some(invoice)) => {
                if matches!(invoice.state, InvoiceState::Open | InvoiceState::Accepted) {
                    self.fail(hash, |height, _| details(height, Cause::Canceled));
                    self.invoice(hash).unwrap().state = InvoiceState::Canceled;
                }
            }
        }
    }
}
