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

struct Node {
    node: NodePubkey,
    assigned: Option<ReplicaId>,
    sessions_given: u64,
    session: Option<Link>,
    former: Vec<RequestId>,
    tip: Option<Tip>,
    /// Whether the node's last height was far from the other nodes' heights. Tracked from level 4 on.
    refuted: bool,
}

struct Link {
    id: u64,
    owner: ReplicaId,
    stream: RequestId,
    term: u64,
    heard_ms: u64,
    inactive: Vec<u64>,
}

pub struct Part {
    pub key: CircuitKey,
    pub hash: PaymentHash,
    amount: u128,
    expiry: BlockHeight,
    /// The deadline that the part had, in an accepted set, when the settings last changed.
    pinned: BlockHeight,
    session: u64,
    gone: bool,
    on_chain: bool,
    pub verdict: Option<Verdict>,
    end: Option<bool>,
    unconfirmed: bool,
}

impl Part {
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
    total: u128,
    started_ms: u64,
    accepted_ms: u64,
    intent: bool,
    tombstone: bool,
    pub received: u128,
}

pub struct ReferenceModel {
    level: u16,
    term: u64,
    time_ms: u64,
    grace_ms: u64,
    settings: Settings,
    nodes: Vec<Node>,
    pub parts: Vec<Part>,
    pub bills: Vec<ModelInvoice>,
    pub decisions: Vec<PaymentHash>,
}

use DetailsCause as Cause;

impl ReferenceModel {
    pub fn new() -> Self {
        Self {
            level: 1,
            term: 0,
            time_ms: 0,
            grace_ms: 0,
            settings: Settings::default(),
            nodes: vec![],
            parts: vec![],
            bills: vec![],
            decisions: vec![],
        }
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
        match command {
            Command::Tick | Command::Configure(_) => self.try_all(None),
            Command::LinkUp { node, .. }
            | Command::LinkReport { node, .. }
            | Command::HtlcFinals { node, .. } => self.try_all(Some(*node)),
            _ => {}
        }
        self.forget();
    }

    // Heights.

    fn is_fresh(&self, node: &Node) -> bool {
        node.tip.is_some_and(|tip| tip.synced && self.time_ms - tip.confirmed_at_ms <= 60_000)
    }

    fn fresh_heights(&self) -> Vec<u32> {
        self.nodes.iter().filter(|node| self.is_fresh(node)).map(|node| node.tip.unwrap().height).collect()
    }

    fn first_median(&self) -> Option<u32> {
        let mut heights = self.fresh_heights();
        heights.sort();
        (!heights.is_empty()).then(|| heights[heights.len() / 2])
    }

    fn is_flagged(&self, node: &Node) -> bool {
        if !self.is_fresh(node) {
            return node.refuted;
        }
        let is_off = |median: u32| node.tip.unwrap().height.abs_diff(median) > 6;
        if self.fresh_heights().len() > 2 {
            return is_off(self.first_median().unwrap());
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

    fn median(&self) -> Option<u32> {
        let nodes = self.nodes.iter().filter(|node| self.is_fresh(node) && !self.is_flagged(node));
        let mut heights: Vec<_> = nodes.map(|node| node.tip.unwrap().height).collect();
        heights.sort();
        (!heights.is_empty()).then(|| heights[heights.len() / 2])
    }

    fn height(&self, key: &NodePubkey) -> Option<u32> {
        let node = self.nodes.iter().find(|node| node.node == *key)?;
        let own = node.tip.map(|tip| tip.height);
        match (own, self.median()) {
            (_, median) if self.level >= 4 && self.is_flagged(node) => median,
            (Some(own), Some(median)) => Some(own.max(median)),
            (own, median) => own.or(median),
        }
    }

    /// Returns the lowest height among the nodes that are fresh and not flagged.
    fn lowest_known(&self) -> Option<u32> {
        let nodes = self.nodes.iter().filter(|node| self.is_fresh(node) && !self.is_flagged(node));
        nodes.map(|node| node.tip.unwrap().height).min()
    }

    /// Returns the height against which new HTLCs are validated.
    fn accept_height(&self, node: &Node) -> Option<u32> {
        if self.level >= 4 {
            let own = node.tip.filter(|tip| tip.synced && !self.is_flagged(node));
            return self.lowest_known().or_else(|| own.map(|tip| tip.height));
        }
        let known = !self.is_flagged(node) && (self.is_fresh(node) || self.median().is_some());
        if known { self.height(&node.node) } else { None }
    }

    /// Returns the height that is compared with a set's deadline to fail the set.
    fn deadline_height(&self, key: &NodePubkey) -> Option<u32> {
        let node = self.nodes.iter().find(|node| node.node == *key)?;
        if self.level >= 4 {
            let own = node.tip.filter(|_| !self.is_flagged(node)).map(|tip| tip.height);
            return self.lowest_known().max(own);
        }
        self.height(key)
    }

    /// Returns the height that is checked before a decision to settle.
    fn decision_height(&self, node: &Node) -> Option<u32> {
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
        let Some(median) = self.median() else {
            let seen = self.nodes.iter().filter_map(|node| node.tip.filter(|tip| tip.synced));
            return tip.map(|tip| guess(tip).max(seen.map(|tip| tip.height).max().unwrap()));
        };
        let others = self.nodes.iter().filter(|node| self.is_fresh(node) && !self.is_flagged(node)).count();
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

    // Sets.

    fn bill(&mut self, hash: &PaymentHash) -> Option<&mut ModelInvoice> {
        self.bills.iter_mut().find(|bill| bill.hash == *hash)
    }

    /// Returns the undecided parts of the current payment attempt.
    fn set(&self, hash: &PaymentHash) -> Vec<&Part> {
        self.parts.iter().filter(|part| part.hash == *hash && part.verdict.is_none()).collect()
    }

    fn sum(&self, hash: &PaymentHash) -> u128 {
        self.set(hash).iter().map(|part| part.amount).sum()
    }

    /// Returns whether the invoice is an accepted hold invoice, which is a commitment from level 7 on.
    fn committed(&self, hash: &PaymentHash) -> bool {
        let held = |bill: &ModelInvoice| {
            bill.state == InvoiceState::Accepted && bill.terms.kind == InvoiceKind::Hold
        };
        self.level >= 7 && self.bills.iter().any(|bill| bill.hash == *hash && held(bill))
    }

    fn due(&mut self) {
        self.refute();
        let margin = self.settings.margin_blocks;
        let hashes: Vec<_> = self.bills.iter().map(|bill| bill.hash).collect();
        let late = |this: &Self, part: &&Part| {
            this.deadline_height(&part.key.node).is_some_and(|height| height >= part.deadline(margin))
        };
        for hash in &hashes {
            if self.set(hash).iter().any(|part| late(self, part)) {
                let level = self.level;
                let bill = self.bill(hash).unwrap();
                let held = bill.state == InvoiceState::Accepted && bill.terms.kind == InvoiceKind::Hold;
                self.fail(hash, |height, _| details(height, Cause::Deadline));
                if held && level >= 6 {
                    self.bill(hash).unwrap().state = InvoiceState::Canceled;
                }
            }
        }
        for hash in &hashes {
            if self.set(hash).is_empty() || self.time_ms < self.grace_ms {
                continue;
            }
            let (time_ms, settings) = (self.time_ms, self.settings.clone());
            let bill = self.bill(hash).unwrap();
            let hold = bill.terms.kind == InvoiceKind::Hold;
            let accept_due = time_ms >= bill.accepted_ms + settings.accept_timeout_ms;
            if bill.state == InvoiceState::Open && time_ms >= bill.started_ms + settings.mpp_timeout_ms {
                self.fail(hash, |_, _| FailReason::MppTimeout);
            } else if bill.state == InvoiceState::Accepted && !hold && accept_due {
                if settings.auto_settle || bill.intent {
                    self.fail(hash, |_, _| temporary(TemporaryCause::GateClosed));
                } else {
                    self.fail(hash, |height, _| details(height, Cause::AcceptTimeout));
                }
            }
        }
        for hash in &hashes {
            let time_ms = self.time_ms;
            let bill = self.bill(hash).unwrap();
            if bill.state == InvoiceState::Open && time_ms >= bill.terms.expires_at_ms {
                self.fail(hash, |height, _| details(height, Cause::Expired));
                self.bill(hash).unwrap().state = InvoiceState::Expired;
            }
        }
    }

    fn fail(&mut self, hash: &PaymentHash, reason: impl Fn(u32, CircuitKey) -> FailReason) {
        let keys: Vec<_> = self.set(hash).iter().map(|part| part.key).collect();
        for key in &keys {
            let height = self.height(&key.node).unwrap_or(0);
            let part = self.parts.iter_mut().find(|part| part.key == *key).unwrap();
            part.verdict = Some(Verdict::Fail(reason(height, *key)));
        }
        let time_ms = self.time_ms;
        let bill = self.bill(hash).unwrap();
        if !keys.is_empty() {
            (bill.intent, bill.received) = (false, 0);
            bill.state =
                if time_ms >= bill.terms.expires_at_ms { InvoiceState::Expired } else { InvoiceState::Open };
        }
    }

    fn accept_if_full(&mut self, hash: &PaymentHash) {
        let (sum, time_ms) = (self.sum(hash), self.time_ms);
        let bill = self.bill(hash).unwrap();
        if bill.state == InvoiceState::Open && sum >= bill.total {
            bill.state = InvoiceState::Accepted;
            bill.accepted_ms = time_ms;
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
            .bills
            .iter()
            .filter(|bill| bill.state == InvoiceState::Accepted)
            .filter(|bill| bill.intent || self.settings.auto_settle && bill.terms.kind != InvoiceKind::Hold)
            .map(|bill| bill.hash)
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
        self.bill(hash).unwrap().state = InvoiceState::Settling;
        self.decisions.push(*hash);
        self.add_up(hash);
    }

    /// Sums the amount received, and finishes a decided invoice whose parts are all final.
    fn add_up(&mut self, hash: &PaymentHash) {
        let counts = |part: &&Part| part.hash == *hash && !matches!(part.verdict, Some(Verdict::Fail(_)));
        let ends: Vec<_> = self.parts.iter().filter(counts).map(|part| (part.end, part.amount)).collect();
        let bill = self.bill(hash).unwrap();
        bill.received = ends.iter().filter(|(end, _)| *end == Some(true)).map(|(_, amount)| amount).sum();
        if bill.state == InvoiceState::Settling && ends.iter().all(|(end, _)| end.is_some()) {
            let whole = ends.iter().all(|(end, _)| *end == Some(true));
            bill.state = if whole { InvoiceState::Settled } else { InvoiceState::Partial };
        }
    }

    fn forget(&mut self) {
        let time_ms = self.time_ms;
        self.bills.retain(|bill| !bill.tombstone || time_ms < bill.terms.expires_at_ms + 3_600_000);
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
            let over =
                |part: &Part| self.lowest(&part.key.node).is_some_and(|height| height > part.expiry + 144);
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
            total: 0,
            started_ms: 0,
            accepted_ms: 0,
            intent: false,
            tombstone: false,
            received: 0,
        }
    }
}

fn details(height: BlockHeight, cause: Cause) -> FailReason {
    FailReason::IncorrectDetails { height, cause }
}

fn temporary(cause: TemporaryCause) -> FailReason {
    FailReason::Temporary { cause }
}
