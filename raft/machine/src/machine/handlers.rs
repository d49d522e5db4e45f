//! Lends each topic the fields of the state that it needs. A view only reads them, and a handler lives for one call.

use super::applications::ApplicationHandler;
use super::apply::ApplyEffects;
use super::archiving::ArchiveHandler;
use super::front_nodes::{FrontNodeHandler, FrontNodeView};
use super::heights::HeightView;
use super::index::RecordHandler;
use super::member_slots::MemberHandler;
use super::receiving::{ReceivingHandler, SetView};
use super::sending::SendingHandler;
use super::state::State;

impl State {
    pub(super) fn nodes(&self) -> FrontNodeView<'_> {
        FrontNodeView::of(&self.core, &self.extended.front_nodes)
    }

    pub(super) fn heights(&self) -> HeightView<'_> {
        HeightView::of(&self.core, &self.extended, &self.index)
    }

    pub(super) fn sets(&self) -> SetView<'_> {
        let Self { core, extended, index, deadlines, competing, slots, .. } = self;
        SetView { heights: self.heights(), core, extended, index, deadlines, competing, slots }
    }

    pub(super) fn records(&mut self) -> RecordHandler<'_> {
        let Self { core, index, deadlines, competing, .. } = self;
        RecordHandler { core, index, deadlines, competing }
    }

    pub(super) fn members(&mut self) -> MemberHandler<'_> {
        MemberHandler {
            member_slots: &mut self.member_slots,
            wanted: &mut self.wanted,
            stores: &mut self.extended.stores,
            retired: &mut self.extended.retired_replicas,
        }
    }

    pub(super) fn application_handler(&mut self) -> ApplicationHandler<'_> {
        ApplicationHandler {
            level: self.feature_level(),
            payment_sequence: self.payment_sequence(),
            core: &mut self.core,
            applications: &mut self.applications,
            application_data: &mut self.application_data,
            sending: &mut self.sending,
            raised: &mut self.raised,
            offers: &mut self.offers,
        }
    }

    pub(super) fn links<'a>(&'a mut self, step: &'a mut ApplyEffects) -> FrontNodeHandler<'a> {
        FrontNodeHandler {
            level: self.feature_level(),
            time_ms: self.core.time_ms,
            term: self.core.applied.term,
            all: &mut self.core.front_nodes,
            extra: &mut self.extended.front_nodes,
            former_streams: &mut self.core.former_streams,
            holds: &mut self.holds,
            slots: &mut self.slots,
            step,
        }
    }

    pub(super) fn sending<'a>(&'a mut self, step: &'a mut ApplyEffects) -> SendingHandler<'a> {
        SendingHandler {
            level: self.feature_level(),
            earlier_sequence: self.payment_sequence(),
            may_be_internal: self.may_have_paid_internally(),
            sent_msat: None,
            date_ms: self.date_ms(),
            time_ms: self.core.time_ms,
            nodes: FrontNodeView::of(&self.core, &self.extended.front_nodes),
            restored: self.extended.restored.as_ref(),
            archived_payment: self.recalled.payment.as_ref(),
            archived_internal: self.recalled.internal_payment.as_ref(),
            owned_payment: self.recalled.owned_payment.as_ref(),
            ownership: &mut self.ownership,
            sending: &mut self.sending,
            exclusive_nodes: &mut self.exclusive_nodes,
            declined: &mut self.shares.declined,
            application_data: &mut self.application_data,
            archive: &mut self.extended.archive,
            step,
        }
    }

    pub(super) fn archiving<'a>(&'a mut self, step: &'a mut ApplyEffects) -> ArchiveHandler<'a> {
        let Self { core, index, deadlines, competing, .. } = self;
        ArchiveHandler {
            records: RecordHandler { core, index, deadlines, competing },
            recalled: &self.recalled,
            extended: &mut self.extended,
            unpaid: &mut self.unpaid,
            parts: &mut self.parts,
            deleted: &mut self.application_data.deleted,
            ownership: &mut self.ownership,
            recovery: &mut self.recovery,
            shares: &mut self.shares,
            pruning: &mut self.pruning,
            step,
        }
    }

    pub(super) fn receiving<'a>(&'a mut self, step: &'a mut ApplyEffects) -> ReceivingHandler<'a> {
        ReceivingHandler {
            recalled: &self.recalled,
            holds: &self.holds,
            slots: &self.slots,
            refusals: &self.refusals,
            applications: &self.applications,
            ownership: &mut self.ownership,
            core: &mut self.core,
            extended: &mut self.extended,
            index: &mut self.index,
            deadlines: &mut self.deadlines,
            competing: &mut self.competing,
            settle_modes: &mut self.settle_modes,
            offers: &mut self.offers,
            parts: &mut self.parts,
            recovery: &mut self.recovery,
            step,
        }
    }
}

/// Shorthands for the unit tests of the topics.
#[cfg(test)]
mod shorthands {
    use crate::machine::{DeadLetter, DeliveryCursor, LogPosition, Reply, State};
    use crate::types::{ReplicaId, StoreId};
    use std::collections::BTreeMap;

    impl State {
        pub(crate) fn set_root_key(&mut self, id: u64, revoked: bool) -> Reply {
            self.application_data.set_root_key(id, revoked)
        }

        pub(crate) fn enrol_store(&mut self, replica: ReplicaId, store: StoreId) -> Reply {
            self.extended.stores.enrol_store(replica, store)
        }

        pub(crate) fn note_logs(&mut self, ends: &[(ReplicaId, LogPosition)]) -> Reply {
            self.extended.stores.note_logs(ends)
        }

        pub(crate) fn want_replicas(&mut self, names: &BTreeMap<ReplicaId, String>) -> Reply {
            self.wanted.want_replicas(names)
        }

        pub(crate) fn retire_replica(&mut self, replica: ReplicaId) -> Reply {
            self.members().retire_replica(replica)
        }

        pub(crate) fn take_seat(
            &mut self,
            old: (ReplicaId, Option<StoreId>),
            new: (ReplicaId, StoreId),
        ) -> Reply {
            self.members().take_seat(old, new)
        }

        pub(crate) fn put_webhook(&mut self, id: Option<u64>, url: &str, text: &str, active: bool) -> Reply {
            self.application_data.webhooks.put_webhook(
                self.core.time_ms,
                self.core.last_event,
                id,
                url,
                text,
                active,
            )
        }

        pub(crate) fn remove_webhook(&mut self, id: u64) -> Reply {
            self.application_data.webhooks.remove_webhook(id)
        }

        pub(crate) fn note_deliveries(
            &mut self,
            id: u64,
            told: &DeliveryCursor,
            dead: &[DeadLetter],
        ) -> Reply {
            let now = (self.feature_level(), self.core.last_event);
            self.application_data.webhooks.note_deliveries(now, id, told, dead)
        }

        pub(crate) fn remove_dead_letter(&mut self, id: u64, sequence: u64) -> Reply {
            self.application_data.webhooks.remove_dead_letter(id, sequence)
        }
    }
}
