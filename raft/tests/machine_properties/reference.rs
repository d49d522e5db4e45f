//! A naive reference model of the state machine. It uses lists without indexes and recomputes everything on demand.
//!
//! The model was written from the rules, not from the implementation. It tracks HTLC decisions and invoice states, but
//! no events.

#![allow(unreachable_pub, clippy::unwrap_used)]

use mux_raft::machine::command::*;
use mux_raft::machine::model::*;
use mux_raft::types::*;

#[path = "commands.rs"]
mod commands;
#[path = "jamming.rs"]
mod jamming;

struct ModelFrontNode {
    node: NodePubkey,
    assigned: Option<ReplicaId>,
    sessions_given: u64,
    session: Option<ModelSession>,
    former: Vec<RequestId>,
    tip: Option<Tip>,
    /// Whether the node's last height was far from the other nodes' heights. Tracked from level 4 on.
    refuted: bool,
}

struct ModelSession {
    id: u64,
    owner: ReplicaId,
    stream: RequestId,
    term: u64,
    heard_ms: u64,
    inactive: Vec<u64>,
}

pub struct ModelHtlc {
    pub key: CircuitKey,
    pub hash: PaymentHash,
    amount: u128,
    total: u128,
    arrived_ms: u64,
    /// The time from which the MPP timeout of the HTLC's set counts.
    started_ms: u64,
    expiry: BlockHeight,
    /// The block deadline that the HTLC had when the settings last changed, or 0 if its set was not accepted then.
    pinned: BlockHeight,
    session: u64,
    gone: bool,
    on_chain: bool,
    pub verdict: Option<Verdict>,
    end: Option<bool>,
    unconfirmed: bool,
}

impl ModelHtlc {
    fn deadline(&self, margin: BlockHeight) -> BlockHeight {
        (self.expiry - 22 - margin).max(self.pinned)
    }
}

pub struct ModelInvoice {
    pub hash: PaymentHash,
    secret: PaymentSecret,
    terms: InvoiceTerms,
    pub state: InvoiceState,
    pub attempt: u32,
    accepted_ms: u64,
    intent: bool,
    tombstone: bool,
    pub received: u128,
}

#[derive(Default)]
pub struct ReferenceModel {
    level: u16,
    term: u64,
    time_ms: u64,
    grace_ms: u64,
    settings: Settings,
    nodes: Vec<ModelFrontNode>,
    pub parts: Vec<ModelHtlc>,
    pub invoices: Vec<ModelInvoice>,
    pub decisions: Vec<PaymentHash>,
}

use DetailsCause as Cause;

impl ReferenceModel {
    pub fn new() -> Self {
        Self { level: 1, ..Self::default() }
    }

    pub fn apply(&mut self, term: u64, entry: Option<(u64, &Command)>) {
        self.term = term;
        let Some((time_ms, command)) = entry else { return };
        let former = self.time_ms;
        self.time_ms = former.max(time_ms);
        if former > 0 && self.time_ms - former > 5_000 {
            self.grace_ms = self.time_ms + 10_000;
        }
        self.due();
        self.command(command);
        self.due();
        if matches!(command, Command::Tick | Command::LinkReport { .. }) {
            self.accept_all_deferred();
        }
        match command {
            Command::Tick | Command::Configure(_) => self.try_all(None),
            Command::LinkUp { node, .. }
            | Command::LinkReport { node, .. }
            | Command::HtlcFinals { node, .. } => self.try_all(Some(*node)),
            _ => {}
        }
        self.forget();
    }

    fn is_fresh(&self, node: &ModelFrontNode) -> bool {
        node.tip.is_some_and(|tip| tip.synced && self.time_ms - tip.confirmed_at_ms <= 60_000)
    }

    fn fresh_heights(&self) -> Vec<u32> {
        self.nodes.iter().filter(|node| self.is_fresh(node)).map(|node| node.tip.unwrap().height).collect()
    }

    /// Returns the heights of the nodes that are fresh and not flagged.
    fn plausible_heights(&self) -> Vec<u32> {
        let nodes = self.nodes.iter().filter(|node| self.is_fresh(node) && !self.is_flagged(node));
        nodes.map(|node| node.tip.unwrap().height).collect()
    }

    fn is_flagged(&self, node: &ModelFrontNode) -> bool {
        if !self.is_fresh(node) {
            return node.refuted;
        }
        let is_off = |median: u32| node.tip.unwrap().height.abs_diff(median) > 6;
        if self.fresh_heights().len() > 2 {
            return is_off(upper_median(self.fresh_heights()).unwrap());
        }
        let believed = self.nodes.iter().filter(|other| self.is_fresh(other) && !other.refuted);
        let highest = believed.map(|other| other.tip.unwrap().height).max();
        node.refuted && highest.is_some_and(is_off)
    }

    fn refute(&mut self) {
        let refuted: Vec<bool> =
            self.nodes.iter().map(|node| self.level >= 4 && self.is_flagged(node)).collect();
        self.nodes.iter_mut().zip(refuted).for_each(|(node, refuted)| node.refuted = refuted);
    }

    fn height(&self, key: &NodePubkey) -> Option<u32> {
        let node = self.nodes.iter().find(|node| node.node == *key)?;
        let own = node.tip.map(|tip| tip.height);
        match (own, upper_median(self.plausible_heights())) {
            (_, median) if self.level >= 4 && self.is_flagged(node) => median,
            (Some(own), Some(median)) => Some(own.max(median)),
            (own, median) => own.or(median),
        }
    }

    /// Returns the height against which new HTLCs are validated.
    fn accept_height(&self, node: &ModelFrontNode) -> Option<u32> {
        if self.level >= 4 {
            let own = node.tip.filter(|tip| tip.synced && !self.is_flagged(node));
            return self.plausible_heights().into_iter().min().or_else(|| own.map(|tip| tip.height));
        }
        let known = !self.is_flagged(node)
            && (self.is_fresh(node) || upper_median(self.plausible_heights()).is_some());
        if known { self.height(&node.node) } else { None }
    }

    /// Returns the height that is compared with a set's deadline to fail the set.
    fn deadline_height(&self, key: &NodePubkey) -> Option<u32> {
        let node = self.nodes.iter().find(|node| node.node == *key)?;
        if self.level >= 4 {
            let own = node.tip.filter(|_| !self.is_flagged(node)).map(|tip| tip.height);
            return self.plausible_heights().into_iter().min().max(own);
        }
        self.height(key)
    }

    /// Returns the height that is checked before a decision to settle.
    fn decision_height(&self, node: &ModelFrontNode) -> Option<u32> {
        if self.is_fresh(node) && !self.is_flagged(node) {
            return self.height(&node.node);
        }
        if self.level < 4 {
            return None;
        }
        let tip = node.tip.filter(|tip| tip.synced);
        let guess = |tip: Tip| {
            let minutes = (self.time_ms - tip.confirmed_at_ms) / 60_000;
            tip.height + u32::try_from(minutes / 5).unwrap().max(6)
        };
        let Some(median) = upper_median(self.plausible_heights()) else {
            let seen = self.nodes.iter().filter_map(|node| node.tip.filter(|tip| tip.synced));
            return tip.map(|tip| guess(tip).max(seen.map(|tip| tip.height).max().unwrap()));
        };
        let others = self.plausible_heights().len();
        match tip {
            Some(tip) if tip.height > median && (others == 1 || tip.height <= median + 6) => Some(guess(tip)),
            _ => Some(median),
        }
    }

    fn lowest(&self, key: &NodePubkey) -> Option<u32> {
        let own = self.nodes.iter().find(|node| node.node == *key)?.tip?.height;
        let mut heights = self.fresh_heights();
        heights.push(own);
        heights.into_iter().min()
    }

    fn invoice(&mut self, hash: &PaymentHash) -> Option<&mut ModelInvoice> {
        self.invoices.iter_mut().find(|invoice| invoice.hash == *hash)
    }

    /// Returns the undecided parts of an invoice. From level 9 on, those of an open invoice can differ in their totals.
    fn set(&self, hash: &PaymentHash) -> Vec<&ModelHtlc> {
        self.parts.iter().filter(|part| part.hash == *hash && part.verdict.is_none()).collect()
    }

    /// Returns the undecided parts with this total.
    fn group(&self, hash: &PaymentHash, total: u128) -> Vec<&ModelHtlc> {
        self.set(hash).into_iter().filter(|part| part.total == total).collect()
    }

    fn sum(&self, hash: &PaymentHash, total: u128) -> u128 {
        self.group(hash, total).iter().map(|part| part.amount).sum()
    }

    /// Returns whether the invoice is an accepted hold invoice, which only a cancel or its deadline fails (level 7+).
    fn committed(&self, hash: &PaymentHash) -> bool {
        let held = |invoice: &ModelInvoice| {
            invoice.state == InvoiceState::Accepted && invoice.terms.kind == InvoiceKind::Hold
        };
        self.level >= 7 && self.invoices.iter().any(|invoice| invoice.hash == *hash && held(invoice))
    }

    fn due(&mut self) {
        self.refute();
        let margin = self.settings.margin_blocks;
        let hashes: Vec<_> = self.invoices.iter().map(|invoice| invoice.hash).collect();
        let late = |this: &Self, part: &&ModelHtlc| {
            this.deadline_height(&part.key.node).is_some_and(|height| height >= part.deadline(margin))
        };
        for hash in &hashes {
            while let Some(total) = self.set(hash).iter().find(|part| late(self, part)).map(|part| part.total)
            {
                let level = self.level;
                let invoice = self.invoice(hash).unwrap();
                let held = invoice.state == InvoiceState::Accepted && invoice.terms.kind == InvoiceKind::Hold;
                self.fail_group(hash, total, |height, _| details(height, Cause::Deadline));
                if held && level >= 6 {
                    self.invoice(hash).unwrap().state = InvoiceState::Canceled;
                }
            }
        }
        for hash in &hashes {
            if self.set(hash).is_empty() || self.time_ms < self.grace_ms {
                continue;
            }
            let (time_ms, settings) = (self.time_ms, self.settings.clone());
            let invoice = self.invoice(hash).unwrap();
            let hold = invoice.terms.kind == InvoiceKind::Hold;
            let accept_due = time_ms >= invoice.accepted_ms + settings.accept_timeout_ms;
            if invoice.state == InvoiceState::Open {
                self.time_out(hash);
            } else if invoice.state == InvoiceState::Accepted && !hold && accept_due {
                if settings.auto_settle || invoice.intent {
                    self.fail(hash, |_, _| temporary(TemporaryCause::GateClosed));
                } else {
                    self.fail(hash, |height, _| details(height, Cause::AcceptTimeout));
                }
            }
        }
        for hash in &hashes {
            let time_ms = self.time_ms;
            let invoice = self.invoice(hash).unwrap();
            if invoice.state == InvoiceState::Open && time_ms >= invoice.terms.expires_at_ms {
                self.fail(hash, |height, _| details(height, Cause::Expired));
                self.invoice(hash).unwrap().state = InvoiceState::Expired;
            }
        }
    }

    /// Fails the parts with one total. If the invoice has expired, its other parts fail too.
    fn fail_group(
        &mut self,
        hash: &PaymentHash,
        total: u128,
        reason: impl Fn(u32, CircuitKey) -> FailReason,
    ) {
        let keys: Vec<_> = self.group(hash, total).iter().map(|part| part.key).collect();
        self.fail_keys(hash, &keys, reason);
        if self.invoice(hash).unwrap().state == InvoiceState::Expired {
            self.fail(hash, |height, _| details(height, Cause::Expired));
        }
    }

    fn fail(&mut self, hash: &PaymentHash, reason: impl Fn(u32, CircuitKey) -> FailReason) {
        let keys: Vec<_> = self.set(hash).iter().map(|part| part.key).collect();
        self.fail_keys(hash, &keys, reason);
    }

    fn fail_keys(
        &mut self,
        hash: &PaymentHash,
        keys: &[CircuitKey],
        reason: impl Fn(u32, CircuitKey) -> FailReason,
    ) {
        for key in keys {
            let height = self.height(&key.node).unwrap_or(0);
            let part = self.parts.iter_mut().find(|part| part.key == *key).unwrap();
            part.verdict = Some(Verdict::Fail(reason(height, *key)));
        }
        let time_ms = self.time_ms;
        let invoice = self.invoice(hash).unwrap();
        if !keys.is_empty() {
            (invoice.intent, invoice.received) = (false, 0);
            invoice.state = if time_ms >= invoice.terms.expires_at_ms {
                InvoiceState::Expired
            } else {
                InvoiceState::Open
            };
        }
    }

    fn accept_if_full(&mut self, hash: &PaymentHash, total: u128) {
        let (sum, time_ms) = (self.sum(hash, total), self.time_ms);
        if !self.group(hash, total).iter().all(|part| self.part_counts(part)) {
            return;
        }
        let invoice = self.invoice(hash).unwrap();
        if invoice.state == InvoiceState::Open && sum >= total {
            invoice.state = InvoiceState::Accepted;
            invoice.accepted_ms = time_ms;
            let loses =
                |part: &&mut ModelHtlc| part.hash == *hash && part.verdict.is_none() && part.total != total;
            for part in self.parts.iter_mut().filter(loses) {
                part.verdict = Some(Verdict::Fail(FailReason::MppTimeout));
            }
        }
    }

    fn gate(&self, hash: &PaymentHash) -> bool {
        let parts = self.set(hash);
        self.committed(hash)
            || parts.iter().all(|part| {
                let node = self.nodes.iter().find(|node| node.node == part.key.node).unwrap();
                let Some(link) = &node.session else { return false };
                let live = link.id == part.session && link.term == self.term;
                let heard = self.time_ms - link.heard_ms <= 3_000;
                let deadline = part.deadline(self.settings.margin_blocks);
                let in_time = self.decision_height(node).is_some_and(|height| height < deadline);
                let active = parts.len() == 1 || !link.inactive.contains(&part.key.chan_id);
                live && heard && !part.gone && !part.on_chain && in_time && active
            })
    }

    fn try_all(&mut self, node: Option<NodePubkey>) {
        let mut hashes: Vec<_> = self
            .invoices
            .iter()
            .filter(|invoice| invoice.state == InvoiceState::Accepted)
            .filter(|invoice| {
                invoice.intent || self.settings.auto_settle && invoice.terms.kind != InvoiceKind::Hold
            })
            .map(|invoice| invoice.hash)
            .filter(|hash| node.is_none_or(|node| self.set(hash).iter().any(|part| part.key.node == node)))
            .collect();
        hashes.sort();
        for hash in hashes {
            if self.gate(&hash) {
                self.decide(&hash);
            }
        }
    }

    fn decide(&mut self, hash: &PaymentHash) {
        for part in self.parts.iter_mut().filter(|part| part.hash == *hash && part.verdict.is_none()) {
            part.verdict = Some(Verdict::Settle);
        }
        self.invoice(hash).unwrap().state = InvoiceState::Settling;
        self.decisions.push(*hash);
        self.add_up(hash);
    }

    /// Sums the amount received, and finishes a decided invoice whose parts are all final.
    fn add_up(&mut self, hash: &PaymentHash) {
        let counts =
            |part: &&ModelHtlc| part.hash == *hash && !matches!(part.verdict, Some(Verdict::Fail(_)));
        let ends: Vec<_> = self.parts.iter().filter(counts).map(|part| (part.end, part.amount)).collect();
        let invoice = self.invoice(hash).unwrap();
        invoice.received = ends.iter().filter(|(end, _)| *end == Some(true)).map(|(_, amount)| amount).sum();
        if invoice.state == InvoiceState::Settling && ends.iter().all(|(end, _)| end.is_some()) {
            let whole = ends.iter().all(|(end, _)| *end == Some(true));
            invoice.state = if whole { InvoiceState::Settled } else { InvoiceState::Partial };
        }
    }

    fn forget(&mut self) {
        let time_ms = self.time_ms;
        self.invoices
            .retain(|invoice| !invoice.tombstone || time_ms < invoice.terms.expires_at_ms + 3_600_000);
        let parts = std::mem::take(&mut self.parts);
        let kept = parts.into_iter().filter(|part| {
            let node = self.nodes.iter().find(|node| node.node == part.key.node).unwrap();
            let present = node.session.as_ref().is_some_and(|link| link.id == part.session);
            let over = self.lowest(&node.node).is_some_and(|height| height > part.expiry + 6);
            match part.verdict {
                Some(Verdict::Fail(_)) if part.end == Some(true) => true,
                Some(Verdict::Fail(_)) => !over && (part.end.is_none() || present),
                Some(Verdict::Settle) | None => true,
            }
        });
        self.parts = kept.collect();
        for at in 0..self.parts.len() {
            let over = |part: &ModelHtlc| {
                self.lowest(&part.key.node).is_some_and(|height| height > part.expiry + 144)
            };
            let part = &self.parts[at];
            if part.verdict == Some(Verdict::Settle) && part.end.is_none() && over(part) {
                self.parts[at].unconfirmed = true;
            }
        }
    }
}

impl ModelInvoice {
    fn new(hash: PaymentHash, secret: &PaymentSecret, terms: InvoiceTerms) -> Self {
        Self {
            hash,
            secret: secret.clone(),
            terms,
            state: InvoiceState::Open,
            attempt: 0,
            accepted_ms: 0,
            intent: false,
            tombstone: false,
            received: 0,
        }
    }
}

fn upper_median(mut heights: Vec<u32>) -> Option<u32> {
    heights.sort();
    heights.get(heights.len() / 2).copied()
}

fn details(height: BlockHeight, cause: Cause) -> FailReason {
    FailReason::IncorrectDetails { height, cause }
}

fn temporary(cause: TemporaryCause) -> FailReason {
    FailReason::Temporary { cause }
}
