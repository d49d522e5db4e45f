//! `apply`: the only code path that changes the state.
//!
//! All replicas must process an entry in the same order:
//!
//! 1. Advance the time: heights become stale, and deadlines, timers and expiries fire.
//! 2. Execute the command.
//! 3. Fire the deadlines, timers and expiries that the command made due.
//! 4. Decide the sets whose settlement preconditions the command may have satisfied.
//! 5. Prune old records.
//! 6. Book the payments that have ended in the ledger.
//! 7. Add the entry to the rolling hash.

use super::applications::ownership::Ownership;
use super::cluster::definition::DefinitionCommand;
use super::command::{Command, CommandExtension, Envelope};
use super::level::COMMAND_FORMAT;
use super::model::archive::{ArchiveLookup, ArchiveUnreadable, roll};
use super::model::reply::{ApplyOutcome, Reason, Rejection, Reply, invalid};
use super::model::{Event, GAP_GRACE_MS, GAP_MS, LogPosition, OfferPayment, Step};
use super::receiving::{FINALS_PER_ENTRY_MAX, HTLCS_PER_ENTRY_MAX};
use super::sending::SendingCommand;
use super::spanning::archive_reads::recall;
use super::spanning::squatters::check_caller;
use super::state::State;
use crate::invariants;
use crate::mutant::{Mutant, planted};
use crate::types::{LogTimeMs, NodePubkey};

/// An error that stops the replica, because continuing would make it diverge from the other replicas or from what it
/// acknowledged. The state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FatalApply {
    /// A newer version of `muxd` wrote the entry.
    #[error(
        "log entry of feature level {found}; muxd {} supports up to {COMMAND_FORMAT}: upgrade this replica",
        env!("CARGO_PKG_VERSION")
    )]
    UnknownFormat {
        /// The feature level of the entry.
        found: u16,
    },
    /// The cluster was raised to a feature level that this version does not support.
    #[error(
        "the cluster is at feature level {level}, which needs muxd {version} or later; this is {}, which supports \
         up to {COMMAND_FORMAT}: upgrade this replica",
        env!("CARGO_PKG_VERSION")
    )]
    NeedsVersion {
        /// The cluster's feature level.
        level: u16,
        /// The first version of `muxd` that supports the level.
        version: String,
    },
    /// The entry does not come after the last applied entry.
    #[error("Raft log entry {found} is out of order: it cannot follow {applied}")]
    OutOfOrder {
        /// The entry's position.
        found: LogPosition,
        /// The position of the last applied entry.
        applied: LogPosition,
    },
    /// An archived record that the entry needs could not be read.
    #[error(transparent)]
    Archive(#[from] ArchiveUnreadable),
}

/// The HTLC sets whose settlement preconditions must be checked again after a command.
enum SetsToRecheck {
    None,
    Node(NodePubkey),
    All,
}

impl State {
    /// Applies one Raft log entry. `None` is an entry without a command (a new leader's first entry, or a membership
    /// change), which still advances the position and the term. `archive` must hold every record that this state has
    /// archived. Later records are ignored.
    ///
    /// # Errors
    /// Returns [`FatalApply`] if the replica must stop.
    pub fn apply(
        &mut self,
        at: LogPosition,
        entry: Option<&Envelope>,
        archive: &dyn ArchiveLookup,
    ) -> Result<ApplyOutcome, FatalApply> {
        // The rules see the base command, and only `execute_extended` sees the extension.
        let extension = entry.and_then(|envelope| envelope.command.extension());
        let base = entry.filter(|_| extension.is_some()).map(|envelope| Envelope {
            format: envelope.format,
            time_ms: envelope.time_ms,
            request_id: envelope.request_id,
            command: envelope.command.base().clone(),
        });
        let entry = base.as_ref().or(entry);
        self.check_applicable(at, entry)?;
        let mut step = Step::default();
        if let Some(envelope) = entry {
            // This read comes first, because the others end by changing the state.
            let key = extension.and_then(|extension| extension.pay_details.key);
            let keyed = key.map(|key| archive.keyed_payment(&self.books.archive, &key.id)).transpose()?;
            self.read_archive(&mut step, envelope, archive)?;
            step.loaded.is_key_archived = keyed.flatten().is_some();
        }
        if at.term != self.now.applied.term {
            step.nodes.extend(self.cluster.front_nodes.keys());
        }
        self.now.applied = at;
        if entry.is_some() {
            self.restore.term_ids.note_command(at, extension.and_then(|extension| extension.term_id));
        }
        let was_all_booked = self.is_all_booked();
        let reply = entry.map(|envelope| self.apply_envelope(&mut step, envelope, extension));
        if was_all_booked && self.rules.ledger {
            self.book_entry(&mut step)?;
        }
        self.forget_reported_invoices();
        if self.rules.archive {
            self.archiver(&mut step).archive_finished();
        }
        if self.rules.unpaid_archive {
            self.archiver(&mut step).rest();
        }
        if !self.rules.applications {
            // A stateless invoice of an earlier cluster can have an owner, which snapshots cannot store yet.
            self.applications.ownership = Ownership::default();
        }
        let Step { nodes, emitted: changes, alarms, archived, .. } = step;
        let archived = self.seal(archived);
        self.count_disk_use(entry.map(|envelope| &envelope.command), &archived, &changes);
        self.extend_chain_hash(reply.as_ref(), &changes);
        if invariants::are_due(self.checked_records()) {
            self.check_invariants();
        }
        Ok(ApplyOutcome {
            reply,
            nodes: nodes.into_iter().collect(),
            events: !changes.is_empty(),
            changes,
            alarms,
            archived,
        })
    }

    /// Does everything that can fail on an unreadable archive, and changes the state only after the last read.
    fn read_archive(
        &mut self,
        step: &mut Step,
        envelope: &Envelope,
        archive: &dyn ArchiveLookup,
    ) -> Result<(), ArchiveUnreadable> {
        step.loaded = recall(self, envelope, archive)?;
        if envelope.command == Command::Tick {
            let overdue = self.archiver(step).overdue(envelope.time_ms, archive)?;
            let backlog = self.has_ledger_backlog().then(|| self.read_backlog(archive)).transpose()?;
            // Retention must not remove a payment before the ledger has it.
            if backlog.as_ref().is_none_or(|batch| batch.is_last) && !self.restore.is_retention_suspended() {
                self.archiver(step).forget_archived(envelope.time_ms, archive)?;
            }
            backlog.into_iter().for_each(|batch| self.book_backlog(step, batch));
            overdue.into_iter().for_each(|invoice| self.archiver(step).wake(invoice));
        }
        let may_change = matches!(
            envelope.command,
            Command::OfferHtlcs { .. }
                | Command::OfferHtlcsWithRecords { .. }
                | Command::CancelInvoice { .. }
                | Command::Internal(_)
        );
        self.archiver(step).wake_named(envelope.time_ms, may_change);
        Ok(())
    }

    fn check_applicable(&self, at: LogPosition, entry: Option<&Envelope>) -> Result<(), FatalApply> {
        if let Some(envelope) = entry
            && envelope.format > COMMAND_FORMAT
        {
            return Err(FatalApply::UnknownFormat { found: envelope.format });
        }
        if let Some(Command::RaiseFeatureLevel { level, version }) = entry.map(|envelope| &envelope.command)
            && *level > COMMAND_FORMAT
        {
            return Err(FatalApply::NeedsVersion { level: *level, version: version.clone() });
        }
        let applied = self.now.applied;
        // The default position means that nothing has been applied. A Raft log may start at index 0.
        let follows = applied == LogPosition::default() || at.index > applied.index;
        if !follows || at.term < applied.term {
            return Err(FatalApply::OutOfOrder { found: at, applied });
        }
        Ok(())
    }

    fn apply_envelope(
        &mut self,
        step: &mut Step,
        envelope: &Envelope,
        extension: Option<&CommandExtension>,
    ) -> Reply {
        self.advance_time(envelope.time_ms);
        self.receiver(step).run_due();
        let known = envelope.request_id.filter(|_| !planted(Mutant::ForgetDedupe));
        let known = known.and_then(|id| self.applications.requests.replies.get(&id));
        let reply = if let Some((_, reply)) = known {
            reply.clone()
        } else {
            self.displace_squatters(step, &envelope.command);
            let named = envelope.command.invoice_hash();
            let named = named
                .and_then(|hash| self.receiving.invoice(&hash).or_else(|| step.loaded.invoices.get(&hash)));
            let caller = extension.and_then(|extension| extension.caller);
            let reply =
                match check_caller(caller, named).and_then(|()| self.check_share(&envelope.command, named)) {
                    Ok(()) => self.execute_extended(step, &envelope.command, extension),
                    Err(rejection) => Reply::Rejected(rejection),
                };
            let reply = if self.rules.coded_reasons { reply } else { reply.with_sentence() };
            self.receiver(step).run_due();
            self.try_gates(step, &envelope.command);
            if let Some(id) = envelope.request_id
                && !matches!(reply, Reply::Rejected(Rejection::LimitReached(_)))
            {
                let holder = self.request_holder(&envelope.command);
                self.applications.requests.keep(id, holder, self.now.time_ms, reply.clone());
            }
            reply
        };
        self.receiver(step).settle_doubts();
        self.release_deleted_tombstones();
        self.receiving.provisional.forget_expired(self.now.time_ms);
        self.applications.takeovers.forget_old(self.now.time_ms);
        self.receiver(step).forget();
        self.applications.requests.forget_oldest(self.now.time_ms);
        self.note_activity(&envelope.command, &step.emitted);
        reply
    }

    /// Advances log time, which never goes backwards. A long gap means that the cluster was unavailable, so timers get
    /// a grace period.
    fn advance_time(&mut self, time_ms: LogTimeMs) {
        let former = self.now.time_ms;
        self.now.time_ms = former.max(time_ms);
        if former != 0 && self.now.time_ms.saturating_sub(former) > GAP_MS {
            self.receiving.grace_until_ms = self.now.time_ms.saturating_add(GAP_GRACE_MS);
        }
    }

    /// Executes a base command with the fields of its extension, which have no effect if the command is rejected.
    fn execute_extended(
        &mut self,
        step: &mut Step,
        command: &Command,
        extension: Option<&CommandExtension>,
    ) -> Reply {
        let reply = match (command, extension) {
            (_, Some(CommandExtension { premise: premise @ Some(_), .. }))
                if *premise != self.premise_of(command) =>
            {
                invalid(Reason::ChangedMeanwhile)
            }
            (Command::AddInvoice(new), Some(CommandExtension { is_provisional: true, .. })) => {
                self.receiving.provisional.insert(new)
            }
            (Command::Sending(command), Some(extension)) => self.execute_sending(step, command, extension),
            _ => self.execute(step, command),
        };
        if let Some(CommandExtension {
            offer_payments, refusals, carries_holds, annotation, event_types, ..
        }) = extension
            && !matches!(reply, Reply::Rejected(_))
        {
            if let (Reply::InvoiceAdded { .. }, Some(hash), Some(_)) =
                (&reply, command.invoice_hash(), annotation)
            {
                self.edit().change_invoice(&hash, |invoice| invoice.annotation.clone_from(annotation));
            }
            if let (Reply::Webhook { id }, Some(types)) = (&reply, event_types) {
                self.applications.select_event_types(*id, types);
            }
            for (htlc, payment) in command.htlcs().iter().zip(offer_payments) {
                if let Some(payment) = payment {
                    self.receiver(step).record_offer_payment(htlc, payment);
                }
            }
            if let Command::LinkReport { node, .. } = command {
                self.receiver(step).refuse_htlcs(*node, refusals);
                self.cluster.holds.nodes.extend(carries_holds.map(|carries| (*node, carries)));
            }
        }
        reply
    }

    fn execute_sending(
        &mut self,
        step: &mut Step,
        command: &SendingCommand,
        extension: &CommandExtension,
    ) -> Reply {
        let earlier = self.payment_sequence();
        let mut handler = self.sender(step);
        (handler.sent_msat, handler.details) = (extension.sent_msat, extension.pay_details.clone());
        let reply = handler.execute_sending(command);
        if self.payment_sequence() > earlier {
            // The call that sent an adopted payment may have had a key.
            self.restore.may_lack_keys |=
                self.rules.annotations && matches!(command, SendingCommand::Adopt { .. });
            extension
                .settled_at_ms
                .into_iter()
                .for_each(|date_ms| self.date_recovered_payment(command, date_ms));
        }
        reply
    }

    #[expect(clippy::too_many_lines, reason = "one exhaustive match dispatches every command")]
    fn execute(&mut self, step: &mut Step, command: &Command) -> Reply {
        match command {
            Command::Tick => Reply::Done,
            Command::Configure(settings) => self.configure(step, settings),
            Command::PutFrontNode { node, alias, policy } => {
                self.cluster_handler(step).put_front_node(*node, alias, *policy)
            }
            Command::AssignLink { node, replica } => self.cluster_handler(step).assign_link(*node, *replica),
            Command::LinkUp { node, replica, stream } => {
                self.cluster_handler(step).link_up(*node, *replica, *stream)
            }
            Command::LinkReport { node, session, tip, inactive_channels } => {
                self.cluster_handler(step).link_report(*node, *session, *tip, inactive_channels)
            }
            Command::LinkDown { node, session } => self.cluster_handler(step).link_down(*node, *session),
            Command::OfferHtlcs { node, session, offers: htlcs } => {
                if htlcs.len() > HTLCS_PER_ENTRY_MAX {
                    return invalid(Reason::EntryTooLong(HTLCS_PER_ENTRY_MAX));
                }
                self.receiver(step).receive_htlcs(*node, *session, htlcs)
            }
            Command::OfferHtlcsWithRecords { node, session, offers: htlcs, records } => {
                let offer_payments = records.iter().map(OfferPayment::in_records);
                self.receiver(step).receive_htlcs_with_records(
                    *node,
                    *session,
                    htlcs,
                    records,
                    offer_payments,
                )
            }
            Command::HtlcFinals { node, finals } => {
                if finals.len() > FINALS_PER_ENTRY_MAX {
                    return invalid(Reason::EntryTooLong(FINALS_PER_ENTRY_MAX));
                }
                self.receiver(step).htlc_finals(*node, finals)
            }
            Command::ResolveHtlc { key, settled } => self.receiver(step).resolve_htlc(*key, *settled),
            Command::AddInvoice(invoice) => self.receiver(step).add_invoice(invoice, None),
            Command::AddInvoiceWithPreimage(invoice, preimage) => {
                self.receiver(step).add_invoice(invoice, Some(preimage))
            }
            Command::SettleInvoice { hash, set_id, preimage, keep_intent } => {
                self.receiver(step).settle_invoice(*hash, *set_id, preimage.as_ref(), *keep_intent)
            }
            Command::CancelInvoice { hash, scope } => self.receiver(step).cancel_invoice(*hash, scope),
            Command::RaiseFeatureLevel { level, .. } => self.raise_feature_level(step, *level),
            Command::AcceptRestoration => self.receiver(step).accept_restoration(),
            Command::EnrolStore { replica, store } => self.cluster.members.enrol_store(*replica, *store),
            Command::NoteLogs { ends } => self.cluster.members.note_logs(ends),
            Command::SetRetention { keep_finished_ms } => {
                self.archiver(step).set_retention(*keep_finished_ms)
            }
            Command::PutFrontNodeAccess { node, alias, policy, access } => {
                self.cluster_handler(step).put_access_without_terms(*node, alias, *policy, access)
            }
            Command::SetFrontNodeDisabled { node, disabled } => {
                self.cluster_handler(step).set_front_node_disabled(*node, *disabled)
            }
            Command::RemoveFrontNode { node, force } => self.remove_front_node(step, *node, *force),
            Command::RetireReplica { replica } => self.cluster.members.retire_replica(*replica),
            Command::ClaimLink { node, replica, stream, replaces } => {
                self.cluster_handler(step).claim_link(*node, *replica, *stream, *replaces)
            }
            Command::TakeSeat { seat, former, replica, store } => {
                self.cluster.members.take_seat(*seat, *former, *replica, *store)
            }
            Command::WantReplicas { names } => self.cluster.members.want_replicas(names),
            Command::DeleteInvoice { hash } => self.receiver(step).delete_invoice(*hash),
            Command::SetRootKey { id, revoked } => {
                match self.applications.check_unreserved(&self.rules, *id) {
                    Ok(()) => self.applications.set_root_key(*id, *revoked),
                    Err(rejection) => Reply::Rejected(rejection),
                }
            }
            Command::PutWebhook { id, url, description, active } => {
                self.application_handler().put_webhook(*id, url, description, *active)
            }
            Command::RemoveWebhook { id } => self.application_handler().remove_webhook(*id),
            Command::NoteDeliveries { id, told, dead } => {
                self.application_handler().note_deliveries(*id, told, dead)
            }
            Command::RemoveDeadLetter { id, sequence } => {
                self.application_handler().remove_dead_letter(*id, *sequence)
            }
            Command::SetSettledAtDecision { enabled } => {
                self.receiver(step).set_settled_at_decision(*enabled)
            }
            Command::VerifyChannels { node, chan_ids } => {
                self.cluster_handler(step).verify_channels(*node, chan_ids)
            }
            Command::SetChannelSlots { node, slots } => {
                self.cluster_handler(step).set_channel_slots(*node, slots)
            }
            Command::ChangeFirewall { changes } => {
                self.cluster.firewall.change_firewall(self.now.applied.index, changes)
            }
            Command::Sending(command) => self.execute_sending(step, command, &CommandExtension::default()),
            Command::Recovery(command) => self.execute_recovery(step, command),
            Command::Application(command) => self.execute_application(step, command),
            Command::DiskSpace(command) => self.books.execute_disk_space(command),
            Command::Clock(command) => self.execute_clock(command),
            Command::WidenMargin => self.receiver(step).widen_margin(),
            Command::Internal(command) => self.execute_internal(step, command),
            Command::Definition(command) => {
                if let DefinitionCommand::SetCredentialKey(phase) = **command
                    && self.rules.key_reminder
                {
                    self.restore.issuers.is_file_outdated |=
                        phase.number > self.cluster.credential_key.number;
                }
                self.cluster_handler(step).execute_definition(command)
            }
            Command::Extended(_) => invalid(Reason::TwoExtensions),
        }
    }

    fn try_gates(&mut self, step: &mut Step, command: &Command) {
        // A busy leader proposes no ticks, but every link reports its inactive channels once per second.
        if matches!(command, Command::Tick | Command::LinkReport { .. }) {
            self.receiver(step).accept_deferred_sets();
            self.receiver(step).forget_pending();
            self.receiver(step).forget_refusals();
        }
        let scope = match command {
            Command::Tick | Command::Configure(_) => SetsToRecheck::All,
            Command::LinkUp { node, .. }
            | Command::ClaimLink { node, .. }
            | Command::LinkReport { node, .. }
            | Command::HtlcFinals { node, .. } => SetsToRecheck::Node(*node),
            // `OfferHtlcs` and `SettleInvoice` check the settlement preconditions themselves, because their replies
            // report the result.
            Command::OfferHtlcs { .. }
            | Command::OfferHtlcsWithRecords { .. }
            | Command::SettleInvoice { .. }
            | Command::PutFrontNode { .. }
            | Command::AssignLink { .. }
            | Command::LinkDown { .. }
            | Command::ResolveHtlc { .. }
            | Command::AddInvoice(_)
            | Command::AddInvoiceWithPreimage(..)
            | Command::CancelInvoice { .. }
            | Command::RaiseFeatureLevel { .. }
            | Command::SetRetention { .. }
            | Command::AcceptRestoration
            | Command::EnrolStore { .. }
            | Command::NoteLogs { .. }
            | Command::PutFrontNodeAccess { .. }
            | Command::SetFrontNodeDisabled { .. }
            | Command::RemoveFrontNode { .. }
            | Command::RetireReplica { .. }
            | Command::TakeSeat { .. }
            | Command::WantReplicas { .. }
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
            | Command::Recovery(_)
            | Command::Application(_)
            | Command::DiskSpace(_)
            | Command::Clock(_)
            | Command::WidenMargin
            | Command::Internal(_)
            | Command::Definition(_)
            | Command::Extended(_)
            | Command::RemoveDeadLetter { .. } => SetsToRecheck::None,
        };
        match scope {
            SetsToRecheck::None => {}
            SetsToRecheck::Node(node) => self.receiver(step).decide_pending(Some(node)),
            SetsToRecheck::All => self.receiver(step).decide_pending(None),
        }
    }

    /// Sets the rolling hash to `SHA-256(previous ‖ term ‖ index ‖ reply ‖ events)`. From feature level 2 on, the
    /// archive's hash is included too. Once two replicas differ in any of these inputs, their hashes never match again.
    fn extend_chain_hash(&mut self, reply: Option<&Reply>, events: &[Event]) {
        let LogPosition { term, index } = self.now.applied;
        let mut bytes = [term.to_be_bytes(), index.to_be_bytes()].concat();
        postcard::to_extend(&reply, &mut bytes).expect("serializing a reply should not fail");
        for event in events {
            postcard::to_extend(event, &mut bytes).expect("serializing an event should not fail");
        }
        if self.rules.archive {
            bytes.extend(self.books.archive.hash);
        }
        self.chain_hash = roll(&self.chain_hash, &bytes);
    }
}
