//! What follows in the other topics when the settings, the feature level or the front nodes change.

use crate::machine::cluster::unknown;
use crate::machine::level::Rules;
use crate::machine::model::reply::{Reason, Reply, invalid};
use crate::machine::model::{FrontNodeExtra, FrontNodeMode, Settings, Step};
use crate::machine::state::State;
use crate::types::NodePubkey;

impl State {
    pub(crate) fn configure(&mut self, step: &mut Step, settings: &Settings) -> Reply {
        if let Some(why) = unusable(settings) {
            return invalid(why);
        }
        self.receiver(step).pin_deadlines();
        settings.clone_into(&mut self.cluster.settings);
        // Timers, deadlines and the list of sets waiting to settle depend on the settings, so recompute them.
        self.receiver(step).rebuild_index();
        Reply::Done
    }

    pub(crate) fn remove_front_node(&mut self, step: &mut Step, node: NodePubkey, force: bool) -> Reply {
        if self.cluster.front_node(&node).is_none() {
            return unknown(node);
        }
        let paying = self.sending.open_attempts_at(&node);
        if paying > 0 {
            return invalid(Reason::NodeHasPayments(node, paying));
        }
        let unresolved = self.receiving.unresolved_htlcs(&node).count();
        if unresolved > 0 && !force {
            return invalid(Reason::NodeHasHtlcs(node, unresolved));
        }
        if !force && let Some((_, takeover)) = self.applications.takeovers.running_at(&node) {
            return invalid(Reason::TakeoverRuns(takeover.open.len(), node));
        }
        if !force && self.applications.takeovers.has_payments_at(&node) && !self.sending.is_exclusive(&node) {
            return invalid(Reason::NodeHasEarlierPayments(node));
        }
        self.applications.takeovers.abandon(&node, self.now.time_ms);
        let Some(front) = self.cluster.front_nodes.get_mut(&node) else { return unknown(node) };
        front.session = None;
        front.assigned = None;
        // A removed node's tip is no longer updated, so exclude it from the height calculations.
        if let Some(tip) = &mut front.tip {
            tip.synced = false;
        }
        self.cluster.extra.insert(node, FrontNodeExtra { mode: FrontNodeMode::Removed, access: None });
        self.sending.exclusive_nodes.remove(&node);
        self.cluster.definition.note_removal(&node);
        step.nodes.insert(node);
        if self.rules.removal_fails_sets {
            self.receiver(step).fail_sets_at_removed();
        }
        Reply::Done
    }

    pub(crate) fn raise_feature_level(&mut self, step: &mut Step, level: u16) -> Reply {
        let now = self.feature_level();
        if level < now {
            return invalid(Reason::LevelIsHigher(now));
        }
        let former = std::mem::replace(&mut self.rules, Rules::at(level));
        if !former.ledger && self.rules.ledger {
            self.books.ledger.last_old_event = self.receiving.last_event;
        }
        if !former.competing_sets && self.rules.competing_sets {
            self.receiver(step).record_earlier_arrivals();
        }
        if !former.removal_fails_sets && self.rules.removal_fails_sets {
            // Fail the sets that were left waiting for front nodes removed at an earlier feature level.
            self.receiver(step).fail_sets_at_removed();
        }
        if !former.doubt_per_set && self.rules.doubt_per_set && self.restore.is_reconciling() {
            self.receiver(step).go_on_where_certain();
        }
        if !former.unpaid_archive && self.rules.unpaid_archive {
            self.archiver(step).begin_sweep();
        }
        if !former.commitments && self.rules.commitments {
            // Settle the hold invoices that already have a preimage and were waiting for a link or a channel.
            self.receiver(step).decide_pending(None);
        }
        Reply::Done
    }

    /// Raises the feature level of a restored state that does not belong to a cluster yet.
    pub(super) fn raise_to(&mut self, level: u16) {
        self.raise_feature_level(&mut Step::default(), level.max(self.feature_level()));
    }
}

/// Returns an error message if these settings would make every payment fail.
fn unusable(settings: &Settings) -> Option<Reason> {
    if settings.parts_per_set_max == 0 {
        return Some(Reason::NoPartsPerSet);
    }
    if settings.held_per_channel_max == 0 {
        return Some(Reason::NoHeldPerChannel);
    }
    if settings.mpp_timeout_ms == 0 || settings.accept_timeout_ms == 0 {
        return Some(Reason::NoTimeout);
    }
    None
}
