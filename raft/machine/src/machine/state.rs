//! The replicated state, and the handlers and views that borrow its topics. Only [`State::apply`] changes it.

use super::applications::{ApplicationHandler, Applications};
use super::books::{ArchiveHandler, Books};
use super::cluster::{Cluster, ClusterHandler, NodeView};
use super::model::{LogPosition, Now, Step};
use super::receiving::index::RecordHandler;
use super::receiving::{Receiving, ReceivingHandler, SetView};
use super::restore::Restore;
use super::sending::{Sending, SendingHandler};
use crate::machine::level;
use crate::machine::level::Rules;
use crate::types::LogTimeMs;

/// The replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    /// The rules of the cluster's feature level.
    pub rules: Rules,
    /// The settings, the replicas and the front nodes.
    pub cluster: Cluster,
    /// The applications, with their keys, addresses, offers and webhooks.
    pub applications: Applications,
    /// What the cluster knows about the clusters before it.
    pub restore: Restore,
    /// Invoices, HTLCs and events.
    pub receiving: Receiving,
    /// Outgoing payments and budgets.
    pub sending: Sending,
    /// The archive, the ledger and the disk space.
    pub books: Books,
    pub(crate) now: Now,
    pub(crate) chain_hash: [u8; 32],
}

impl State {
    /// Returns the position of the last applied entry.
    #[must_use]
    pub fn applied(&self) -> LogPosition {
        self.now.applied
    }

    /// Returns the current log time.
    #[must_use]
    pub fn time_ms(&self) -> LogTimeMs {
        self.now.time_ms
    }

    /// Returns the feature level, which determines the available commands and rules: see [`super::level`].
    #[must_use]
    pub fn feature_level(&self) -> u16 {
        self.rules.level
    }

    /// Returns the rolling hash over all applied entries.
    #[must_use]
    pub fn chain_hash(&self) -> [u8; 32] {
        self.chain_hash
    }

    /// Returns the cluster's time: the date of the current log time.
    #[must_use]
    pub fn date_ms(&self) -> u64 {
        self.now.time_ms.saturating_sub(self.cluster.calendar.offset_ms())
    }

    /// Returns whether the cluster has reached [`level::FLOOR`]. Until then, it only finishes the work that it has accepted.
    #[must_use]
    pub fn takes_new_work(&self) -> bool {
        self.feature_level() >= level::FLOOR
    }

    /// Returns the links and block heights of the front nodes.
    #[must_use]
    pub fn nodes(&self) -> NodeView<'_> {
        NodeView { rules: &self.rules, now: self.now, cluster: &self.cluster }
    }

    /// Returns the deadlines and settlement preconditions of the HTLC sets.
    #[must_use]
    pub fn sets(&self) -> SetView<'_> {
        let Self { rules, now, cluster, restore, receiving, .. } = self;
        SetView { rules, now: *now, cluster, restore, receiving }
    }

    pub(crate) fn edit(&mut self) -> RecordHandler<'_> {
        self.receiving.edit(&self.cluster.settings)
    }

    pub(crate) fn cluster_handler<'a>(&'a mut self, step: &'a mut Step) -> ClusterHandler<'a> {
        ClusterHandler { rules: &self.rules, now: self.now, cluster: &mut self.cluster, step }
    }

    pub(crate) fn application_handler(&mut self) -> ApplicationHandler<'_> {
        let (last_event, payment_sequence) = (self.receiving.last_event, self.payment_sequence());
        let Self { rules, now, applications, .. } = self;
        ApplicationHandler { rules, now: *now, last_event, payment_sequence, applications }
    }

    pub(crate) fn receiver<'a>(&'a mut self, step: &'a mut Step) -> ReceivingHandler<'a> {
        let Self { rules, now, cluster, applications, restore, receiving, .. } = self;
        ReceivingHandler { rules, now: *now, cluster, applications, restore, receiving, step }
    }

    pub(crate) fn sender<'a>(&'a mut self, step: &'a mut Step) -> SendingHandler<'a> {
        SendingHandler {
            earlier_sequence: self.payment_sequence(),
            may_be_internal: self.receiving.may_have_paid_internally(),
            sent_msat: None,
            details: Default::default(),
            date_ms: self.date_ms(),
            rules: &self.rules,
            now: self.now,
            cluster: &self.cluster,
            restored: self.restore.restored(),
            loaded: &step.loaded,
            applications: &mut self.applications,
            sending: &mut self.sending,
            archived: &mut step.archived,
        }
    }

    pub(crate) fn archiver<'a>(&'a mut self, step: &'a mut Step) -> ArchiveHandler<'a> {
        let Self { rules, now, cluster, applications, restore, receiving, books, .. } = self;
        ArchiveHandler { rules, now: *now, cluster, applications, restore, receiving, books, step }
    }

    /// Rebuilds everything that is derived from the records.
    pub(crate) fn rebuild_index(&mut self) {
        self.receiver(&mut Step::default()).rebuild_index();
        self.applications.requests.rebuild_index();
    }

    /// Returns the sequence number of the latest start or end of a payment, or the number to which a restore or an
    /// operator has raised it.
    #[must_use]
    pub fn payment_sequence(&self) -> u64 {
        self.sending.last_sequence.max(self.restore.generation()).max(self.sending.raised_index)
    }
}
