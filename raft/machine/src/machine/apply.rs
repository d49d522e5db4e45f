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

use super::applications::ApplicationCommand;
use super::archive::{ArchiveLookup, ArchiveRecord, ArchiveUnreadable, NewRecord};
use super::archive_reads::{LoadedRecords, recall};
use super::command::{COMMAND_FORMAT, Command, Envelope, FINALS_PER_ENTRY_MAX, HTLCS_PER_ENTRY_MAX};
use super::extension::CommandExtension;
use super::level;
use super::level::{COMMITMENTS, DOUBT_OF_SETS, JAMMING, REMOVAL_FAILS_SETS, RESTING};
use super::links::unknown;
use super::model::{Event, FrontNodeExtra, FrontNodeMode, GAP_GRACE_MS, GAP_MS, Settings};
use super::ownership::Ownership;
use super::reply::{Alarm, ApplyOutcome, Rejection, Reply, invalid};
use super::squatters::check_caller;
use super::state::{LogPosition, State};
use crate::invariants;
use crate::mutant::{Mutant, planted};
use crate::types::{LogTimeMs, NodePubkey, PaymentHash};
use std::collections::BTreeSet;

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

/// The side effects collected while one Raft log entry is applied.
#[derive(Debug, Default)]
pub(super) struct ApplyEffects {
    pub(super) nodes: BTreeSet<NodePubkey>,
    pub(super) events: bool,
    /// The events of this entry, copied for the rolling hash because the same entry may archive them.
    pub(super) emitted: Vec<Event>,
    pub(super) alarms: Vec<Alarm>,
    pub(super) archived: Vec<NewRecord>,
    /// The invoices that this entry added, which move to the archive while they are unpaid.
    pub(super) added: Vec<PaymentHash>,
    /// The records that retention has just removed, and from which a webhook could still have needed events.
    pub(super) pruned: Vec<ArchiveRecord>,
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
        self.recalled = entry.map_or(Ok(LoadedRecords::default()), |envelope| {
            recall(&self.core, &self.extended, envelope, archive)
        })?;
        let mut step = ApplyEffects::default();
        if let Some(envelope) = entry {
            let overdue = self.archiving(&mut step).overdue(envelope, archive)?;
            let has_backlog = matches!(envelope.command, Command::Tick) && self.has_ledger_backlog();
            let backlog = has_backlog.then(|| self.read_backlog(archive)).transpose()?;
            // Retention must not remove a payment before the ledger has it.
            if backlog.as_ref().is_none_or(|batch| batch.is_last) && !self.is_retention_suspended() {
                self.archiving(&mut step).forget_archived(envelope, archive)?;
                std::mem::take(&mut step.pruned).iter().for_each(|record| self.note_missed_events(record));
            }
            backlog.into_iter().for_each(|batch| self.book_backlog(&mut step, batch));
            self.archiving(&mut step).wake_named(envelope);
            overdue.into_iter().for_each(|invoice| self.archiving(&mut step).wake(invoice));
        }
        if at.term != self.core.applied.term {
            step.nodes.extend(self.core.front_nodes.keys());
        }
        self.core.applied = at;
        if entry.is_some() {
            self.term_ids.note_command(at, extension.and_then(|extension| extension.term_id));
        }
        let was_all_booked = self.is_all_booked();
        let reply = entry.map(|envelope| self.apply_envelope(&mut step, envelope, extension));
        if was_all_booked && self.feature_level() >= level::LEDGER {
            self.book_entry(&mut step)?;
        }
        self.forget_reported_invoices();
        self.recalled = LoadedRecords::default();
        if self.feature_level() >= level::ARCHIVE {
            self.archiving(&mut step).archive_finished();
        }
        if self.feature_level() >= level::RESTING {
            self.archiving(&mut step).rest();
        }
        if self.feature_level() < level::APPLICATIONS {
            // A stateless invoice of an earlier cluster can have an owner, which snapshots cannot store yet.
            self.ownership = Ownership::default();
        }
        self.count_disk_use(entry, &step);
        self.extend_chain_hash(reply.as_ref(), &step.emitted);
        if invariants::are_due(self.checked_records()) {
            self.check_invariants();
        }
        let nodes = step.nodes.into_iter().collect();
        let ApplyEffects { events, emitted: changes, alarms, archived, .. } = step;
        Ok(ApplyOutcome { reply, nodes, events, changes, alarms, archived })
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
        let applied = self.core.applied;
        // The default position means that nothing has been applied. A Raft log may start at index 0.
        let follows = applied == LogPosition::default() || at.index > applied.index;
        if !follows || at.term < applied.term {
            return Err(FatalApply::OutOfOrder { found: at, applied });
        }
        Ok(())
    }

    fn apply_envelope(
        &mut self,
        step: &mut ApplyEffects,
        envelope: &Envelope,
        extension: Option<&CommandExtension>,
    ) -> Reply {
        self.advance_time(envelope.time_ms);
        self.receiving(step).run_due();
        let known = envelope.request_id.filter(|_| !planted(Mutant::ForgetDedupe));
        let known = known.and_then(|id| self.core.requests.get(&id));
        let reply = if let Some((_, reply)) = known {
            reply.clone()
        } else {
            self.displace_squatters(step, &envelope.command);
            let named = envelope.command.invoice_hash();
            let named =
                named.and_then(|hash| self.core.invoice(&hash).or_else(|| self.recalled.invoices.get(&hash)));
            let caller = extension.and_then(|extension| extension.caller);
            let reply =
                match check_caller(caller, named).and_then(|()| self.check_share(&envelope.command, named)) {
                    Ok(()) => self.execute_extended(step, &envelope.command, extension),
                    Err(rejection) => Reply::Rejected(rejection),
                };
            self.receiving(step).run_due();
            self.try_gates(step, &envelope.command);
            if let Some(id) = envelope.request_id
                && !matches!(reply, Reply::Rejected(Rejection::LimitReached(_)))
            {
                self.keep_request(id, &envelope.command, reply.clone());
            }
            reply
        };
        self.receiving(step).settle_doubts();
        self.release_deleted_tombstones();
        self.extended.provisional.forget_expired(self.core.time_ms);
        self.receiving(step).forget();
        self.forget_requests();
        self.note_activity(&envelope.command, &step.emitted);
        reply
    }

    /// Advances log time, which never goes backwards. A long gap means that the cluster was unavailable, so timers get
    /// a grace period.
    fn advance_time(&mut self, time_ms: LogTimeMs) {
        let former = self.core.time_ms;
        self.core.time_ms = former.max(time_ms);
        if former != 0 && self.core.time_ms.saturating_sub(former) > GAP_MS {
            self.core.grace_until_ms = self.core.time_ms.saturating_add(GAP_GRACE_MS);
        }
    }

    /// Executes a base command with the fields of its extension, which have no effect if the command is rejected.
    fn execute_extended(
        &mut self,
        step: &mut ApplyEffects,
        command: &Command,
        extension: Option<&CommandExtension>,
    ) -> Reply {
        let reply = match (command, extension) {
            (_, Some(CommandExtension { premise: premise @ Some(_), .. }))
                if *premise != self.premise_of(command) =>
            {
                invalid(super::definition::CHANGED_MEANWHILE)
            }
            (Command::AddInvoice(new), Some(CommandExtension { is_provisional: true, .. })) => {
                self.extended.provisional.insert(new)
            }
            (Command::Sending(command), Some(extension)) => {
                let earlier = self.payment_sequence();
                let mut handler = self.sending(step);
                handler.sent_msat = extension.sent_msat;
                let reply = handler.execute_sending(command);
                if let Some(date_ms) = extension.settled_at_ms.filter(|_| self.payment_sequence() > earlier) {
                    self.date_recovered_payment(command, date_ms);
                }
                reply
            }
            _ => self.execute(step, command),
        };
        if let Some(CommandExtension { offer_payments, refusals, carries_holds, .. }) = extension
            && !matches!(reply, Reply::Rejected(_))
        {
            for (htlc, payment) in command.htlcs().iter().zip(offer_payments) {
                if let Some(payment) = payment {
                    self.receiving(step).record_offer_payment(htlc, payment);
                }
            }
            if let Command::LinkReport { node, .. } = command {
                self.refuse_htlcs(step, *node, refusals);
                self.holds.nodes.extend(carries_holds.map(|carries| (*node, carries)));
            }
        }
        reply
    }

    #[expect(clippy::too_many_lines, reason = "one exhaustive match dispatches every command")]
    fn execute(&mut self, step: &mut ApplyEffects, command: &Command) -> Reply {
        match command {
            Command::Tick => Reply::Done,
            Command::Configure(settings) => self.configure(step, settings),
            Command::PutFrontNode { node, alias, policy } => {
                self.links(step).put_front_node(*node, alias, *policy)
            }
            Command::AssignLink { node, replica } => self.links(step).assign_link(*node, *replica),
            Command::LinkUp { node, replica, stream } => self.links(step).link_up(*node, *replica, *stream),
            Command::LinkReport { node, session, tip, inactive_channels } => {
                self.links(step).link_report(*node, (*session, *tip, inactive_channels))
            }
            Command::LinkDown { node, session } => self.links(step).link_down(*node, *session),
            Command::OfferHtlcs { node, session, offers: htlcs } => {
                if htlcs.len() > HTLCS_PER_ENTRY_MAX {
                    return invalid(format!("more than {HTLCS_PER_ENTRY_MAX} in one entry"));
                }
                self.receiving(step).receive_htlcs(*node, *session, htlcs)
            }
            Command::OfferHtlcsWithRecords { node, session, offers: htlcs, records } => {
                self.receiving(step).receive_htlcs_with_records((*node, *session), htlcs, records)
            }
            Command::HtlcFinals { node, finals } => {
                if finals.len() > FINALS_PER_ENTRY_MAX {
                    return invalid(format!("more than {FINALS_PER_ENTRY_MAX} in one entry"));
                }
                self.receiving(step).htlc_finals(*node, finals)
            }
            Command::ResolveHtlc { key, settled } => self.receiving(step).resolve_htlc(*key, *settled),
            Command::AddInvoice(invoice) => self.receiving(step).add_invoice(invoice, None),
            Command::AddInvoiceWithPreimage(invoice, preimage) => {
                self.receiving(step).add_invoice(invoice, Some(preimage))
            }
            Command::SettleInvoice { hash, set_id, preimage, keep_intent } => {
                self.receiving(step).settle_invoice(*hash, *set_id, (preimage.as_ref(), *keep_intent))
            }
            Command::CancelInvoice { hash, scope } => self.receiving(step).cancel_invoice(*hash, scope),
            Command::RaiseFeatureLevel { level, .. } => self.raise_feature_level(step, *level),
            Command::AcceptRestoration => self.receiving(step).accept_restoration(),
            Command::EnrolStore { replica, store } => self.extended.stores.enrol_store(*replica, *store),
            Command::NoteLogs { ends } => self.extended.stores.note_logs(ends),
            Command::SetRetention { keep_finished_ms } => {
                self.archiving(step).set_retention(*keep_finished_ms)
            }
            Command::PutFrontNodeAccess { node, alias, policy, access } => {
                self.put_access_without_terms(step, *node, (alias, *policy), access)
            }
            Command::SetFrontNodeDisabled { node, disabled } => {
                self.links(step).set_front_node_disabled(*node, *disabled)
            }
            Command::RemoveFrontNode { node, force } => self.remove_front_node(step, *node, *force),
            Command::RetireReplica { replica } => self.members().retire_replica(*replica),
            Command::ClaimLink { node, replica, stream, replaces } => {
                self.links(step).claim_link((*node, *replica), *stream, *replaces)
            }
            Command::TakeSeat { seat, former, replica, store } => {
                self.members().take_seat((*seat, *former), (*replica, *store))
            }
            Command::WantReplicas { names } => self.wanted.want_replicas(names),
            Command::DeleteInvoice { hash } => self.delete_invoice(step, *hash),
            Command::SetRootKey { id, revoked } => {
                match self.application_data.check_unreserved(self.feature_level(), *id) {
                    Ok(()) => self.application_data.set_root_key(*id, *revoked),
                    Err(rejection) => Reply::Rejected(rejection),
                }
            }
            Command::PutWebhook { id, url, description, active } => self
                .application_data
                .webhooks
                .put_webhook(self.core.time_ms, self.core.last_event, *id, url, description, *active),
            Command::RemoveWebhook { id } => {
                self.applications.forget_webhook(*id);
                self.application_data.webhooks.remove_webhook(*id)
            }
            Command::NoteDeliveries { id, told, dead } => {
                let now = (self.feature_level(), self.core.last_event);
                self.application_data.webhooks.note_deliveries(now, *id, told, dead)
            }
            Command::RemoveDeadLetter { id, sequence } => {
                self.application_data.webhooks.remove_dead_letter(*id, *sequence)
            }
            Command::SetSettledAtDecision { enabled } => {
                self.receiving(step).set_settled_at_decision(*enabled)
            }
            Command::VerifyChannels { node, chan_ids } => self.links(step).verify_channels(*node, chan_ids),
            Command::SetChannelSlots { node, slots } => self.links(step).set_channel_slots(*node, slots),
            Command::ChangeFirewall { changes } => {
                self.firewall.change_firewall(self.core.applied.index, changes)
            }
            Command::Sending(command) => self.sending(step).execute_sending(command),
            Command::Recovery(command) => self.execute_recovery(step, command),
            Command::Application(application) => match command.to_offer_command() {
                Some(offer) => self.execute_offer(&offer),
                None if let ApplicationCommand::Remove { id } = **application => {
                    self.remove_application(step, id)
                }
                None => self.application_handler().execute(application),
            },
            Command::DiskSpace(command) => self.execute_disk_space(command),
            Command::Clock(command) => self.execute_clock(command),
            Command::WidenMargin => self.widen_margin(),
            Command::Internal(command) => self.execute_internal(step, command),
            Command::Definition(command) => self.execute_definition(step, command),
            Command::Extended(_) => invalid("a command has two extensions"),
        }
    }

    fn try_gates(&mut self, step: &mut ApplyEffects, command: &Command) {
        // A busy leader proposes no ticks, but every link reports its inactive channels once per second.
        if matches!(command, Command::Tick | Command::LinkReport { .. }) {
            self.receiving(step).accept_deferred_sets();
            self.receiving(step).forget_pending();
            self.forget_refusals();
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
            SetsToRecheck::Node(node) => self.receiving(step).decide_pending(Some(node)),
            SetsToRecheck::All => self.receiving(step).decide_pending(None),
        }
    }

    fn delete_invoice(&mut self, step: &mut ApplyEffects, hash: PaymentHash) -> Reply {
        let invoice =
            self.receiving(step).known_invoice(&hash).map(|invoice| (invoice.state, invoice.owner()));
        let is_new = !self.is_deleted(&hash);
        let reply = self.application_data.delete_invoice(hash, invoice.map(|(state, _)| state));
        if is_new && reply == Reply::Done && self.feature_level() >= level::SHARES {
            self.shares.count_deleted(invoice.and_then(|(_, owner)| owner), 1);
        }
        reply
    }

    fn configure(&mut self, step: &mut ApplyEffects, settings: &Settings) -> Reply {
        if let Some(why) = unusable(settings) {
            return invalid(why);
        }
        self.receiving(step).pin_deadlines();
        settings.clone_into(&mut self.core.settings);
        // Timers, deadlines and the list of sets waiting to settle depend on the settings, so recompute them.
        self.rebuild_index();
        Reply::Done
    }

    /// Sets the rolling hash to `SHA-256(previous ‖ term ‖ index ‖ reply ‖ events)`. From feature level 2 on, the
    /// archive's hash is included too. Once two replicas differ in any of these inputs, their hashes never match again.
    fn extend_chain_hash(&mut self, reply: Option<&Reply>, events: &[Event]) {
        let LogPosition { term, index } = self.core.applied;
        let mut bytes = [term.to_be_bytes(), index.to_be_bytes()].concat();
        postcard::to_extend(&reply, &mut bytes).expect("serializing a reply should not fail");
        for event in events {
            postcard::to_extend(event, &mut bytes).expect("serializing an event should not fail");
        }
        if self.feature_level() >= level::ARCHIVE {
            bytes.extend(self.extended.archive.hash);
        }
        self.core.chain_hash = super::archive::roll(&self.core.chain_hash, &bytes);
    }

    fn remove_front_node(&mut self, step: &mut ApplyEffects, node: NodePubkey, force: bool) -> Reply {
        if self.front_node(&node).is_none() {
            return unknown(node);
        }
        let paying = self.open_attempts_at(&node);
        if paying > 0 {
            return invalid(format!(
                "front node {node} has {paying} outgoing payments in flight: disable it and wait until they end, or \
                 resolve them"
            ));
        }
        let unresolved = self.unresolved_htlcs(&node).count();
        if unresolved > 0 && !force {
            return invalid(format!(
                "front node {node} has {unresolved} HTLCs whose end is not known: disable it and wait until there are \
                 none, or use force, which gives up what they carry"
            ));
        }
        let Some(front) = self.core.front_nodes.get_mut(&node) else { return unknown(node) };
        front.session = None;
        front.assigned = None;
        // A removed node's tip is no longer updated, so exclude it from the height calculations.
        if let Some(tip) = &mut front.tip {
            tip.synced = false;
        }
        self.extended.front_nodes.insert(node, FrontNodeExtra { mode: FrontNodeMode::Removed, access: None });
        self.exclusive_nodes.remove(&node);
        self.definition.note_removal(&node);
        step.nodes.insert(node);
        if self.feature_level() >= level::REMOVAL_FAILS_SETS {
            self.receiving(step).fail_sets_at_removed();
        }
        Reply::Done
    }

    pub(super) fn raise_feature_level(&mut self, step: &mut ApplyEffects, level: u16) -> Reply {
        let now = self.feature_level();
        if level < now {
            return invalid(format!("the cluster is at feature level {now}"));
        }
        self.extended.level = level;
        if now < level::LEDGER && level >= level::LEDGER {
            self.ledger.last_old_event = self.core.last_event;
        }
        if now < JAMMING && level >= JAMMING {
            self.receiving(step).record_earlier_arrivals();
        }
        if now < REMOVAL_FAILS_SETS && level >= REMOVAL_FAILS_SETS {
            // Fail the sets that were left waiting for front nodes removed at an earlier feature level.
            self.receiving(step).fail_sets_at_removed();
        }
        if now < DOUBT_OF_SETS && level >= DOUBT_OF_SETS && self.is_reconciling() {
            self.receiving(step).go_on_where_certain();
        }
        if now < RESTING && level >= RESTING {
            self.archiving(step).begin_sweep();
        }
        if now < COMMITMENTS && level >= COMMITMENTS {
            // Settle the hold invoices that already have a preimage and were waiting for a link or a channel.
            self.receiving(step).decide_pending(None);
        }
        Reply::Done
    }
}

/// Returns an error message if these settings would make every payment fail.
fn unusable(settings: &Settings) -> Option<&'static str> {
    if settings.parts_per_set_max == 0 {
        return Some("parts_per_set_max must be at least 1");
    }
    if settings.held_per_channel_max == 0 {
        return Some("held_per_channel_max must be at least 1");
    }
    if settings.mpp_timeout_ms == 0 || settings.accept_timeout_ms == 0 {
        return Some("timeouts must be greater than 0");
    }
    None
}
