//! What is sent to one webhook next, what is done, and when a failure is tried again.
//!
//! * Changes of one invoice go one after the other; invoices do not wait for one another.
//! * Failures have at most half of the places, so that what is new gets through beside them.
//! * What is held in memory is bounded: so many changes that are not delivered. What is neither there nor still to be read is done.
//! * The log hears which events are done ([`Progress`]). A next leader sends the others, and again what was done since the last note.
//! * The change after one that is given up goes when the log knows of that: the next leader would try the first one again, and it
//!   would come too late.

use super::message::Change;
use mux_raft::machine::{DEAD_LETTERS_PER_ENTRY_MAX, OPEN_EVENTS_MAX, Told};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::PaymentHash;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Nothing more is read while the log does not hear of so many that are given up.
const DEAD_MAX: usize = 100;

/// Events that concern no webhook are noted when there are so many of them: nothing is lost if they are looked at again.
const IDLE_STEP: u64 = 1_000;

/// When and how much is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// After the first failure; three times as long after each further one …
    pub first_pause: Duration,
    /// … up to this.
    pub longest_pause: Duration,
    /// A failure so long after the first attempt is the last one.
    pub give_up_after: Duration,
    /// Deliveries at the same time.
    pub parallel: usize,
    /// Changes in memory that are not delivered.
    pub window: usize,
    /// When the window is full of failures, the oldest gets its last try if the receiver has taken so many others since its first.
    pub overtaken: u64,
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            first_pause: Duration::from_secs(2),
            longest_pause: Duration::from_secs(3_600),
            give_up_after: Duration::from_secs(3 * 24 * 3_600),
            parallel: 8,
            window: 1_000,
            overtaken: 10_000,
        }
    }
}

impl Rules {
    /// `chance`: 0 to 1. Spreads over half as long again.
    fn pause(&self, attempts: u32, chance: f64) -> Duration {
        let factor = 3_u32.saturating_pow(attempts.saturating_sub(1).min(15));
        let pause = self.first_pause.saturating_mul(factor).min(self.longest_pause);
        pause.mul_f64(1.0 + chance.clamp(0.0, 1.0) / 2.0)
    }
}

/// How an attempt failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failure {
    /// For people.
    pub error: String,
    /// The receiver asks for so much patience.
    pub retry_after: Option<Duration>,
    /// Nobody has looked at the message: when another one gets through, this one is tried, too.
    pub is_absent: bool,
}

/// A change that is given up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GivenUp {
    /// Its event.
    pub sequence: u64,
    /// Its invoice.
    pub hash: PaymentHash,
    /// How often it was tried.
    pub attempts: u32,
    /// The last failure.
    pub error: String,
}

/// For the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// What is done.
    pub told: Told,
    /// What of it was given up and is not in the log yet, oldest first.
    pub dead: Vec<GivenUp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// An earlier change of its invoice is not done.
    Queued,
    Fresh,
    UnderWay {
        is_repeat: bool,
    },
    Again(Duration),
}

#[derive(Debug)]
struct Waiting {
    change: Change,
    stage: Stage,
    attempts: u32,
    tried: Option<Tried>,
    is_absent: bool,
    /// If the receiver refuses it once more, it is given up.
    is_last_try: bool,
}

#[derive(Clone, Copy, Debug)]
struct Tried {
    first: Duration,
    last: Duration,
    /// [`Deliveries::taken`] at the first time.
    taken: u64,
}

/// The deliveries to one webhook. Times are those of any clock that never goes back.
#[derive(Debug)]
pub struct Deliveries {
    rules: Rules,
    /// Events up to here were offered, or are nobody's business any more …
    read: u64,
    /// … but these, which former leaders left.
    unread: BTreeSet<u64>,
    waiting: BTreeMap<u64, Waiting>,
    /// The waiting ones of each invoice.
    lines: BTreeMap<PaymentHash, VecDeque<u64>>,
    fresh: BTreeSet<u64>,
    again: BTreeSet<(Duration, u64)>,
    under_way: usize,
    /// Of those under way, the ones that failed before.
    repeated: usize,
    /// How many changes the receiver took.
    taken: u64,
    /// The last event that is done.
    newest_done: u64,
    /// Given up, and the log does not know. They still stand first in their lines.
    dead: BTreeMap<u64, GivenUp>,
    /// The log knows that all up to here are done.
    noted: u64,
    /// Something was done since then.
    is_worth_noting: bool,
}

impl Deliveries {
    /// Goes on with what the log does not call done.
    #[must_use]
    pub fn new(rules: Rules, told: &Told) -> Self {
        Self {
            rules,
            read: told.until,
            unread: told.open.clone(),
            waiting: BTreeMap::new(),
            lines: BTreeMap::new(),
            fresh: BTreeSet::new(),
            again: BTreeSet::new(),
            under_way: 0,
            repeated: 0,
            taken: 0,
            newest_done: 0,
            dead: BTreeMap::new(),
            noted: told.without_gap(),
            is_worth_noting: false,
        }
    }

    /// After which event to read on; what comes then is offered in order. `None`: there is no room.
    pub fn wants(&mut self) -> Option<u64> {
        if self.waiting.len() >= self.rules.window {
            self.make_room();
            return None;
        }
        let next = self.unread.first().map_or(self.read, |open| open.saturating_sub(1));
        (self.dead.len() < DEAD_MAX).then_some(next)
    }

    /// A receiver that refuses so many and takes the others would hear of nothing new until they are given up.
    fn make_room(&mut self) {
        if !self.fresh.is_empty() {
            return;
        }
        let Some((sequence, oldest)) = self.waiting.first_key_value() else { return };
        let (Stage::Again(due), Some(tried)) = (oldest.stage, oldest.tried) else { return };
        let is_overtaken = self.taken.saturating_sub(tried.taken) >= self.rules.overtaken;
        if oldest.is_absent || oldest.is_last_try || !is_overtaken {
            return;
        }
        let sequence = *sequence;
        self.postpone(sequence, due, Duration::ZERO);
        if let Some(waiting) = self.waiting.get_mut(&sequence) {
            waiting.is_last_try = true;
        }
    }

    /// The events before this one are no longer kept. Returns between which two some were not delivered, if there are any.
    pub fn skip_to(&mut self, first: u64) -> Option<(u64, u64)> {
        let kept = self.unread.split_off(&first);
        let lost = std::mem::replace(&mut self.unread, kept);
        let (next, last) = (self.read.saturating_add(1), first.saturating_sub(1));
        let to = if last >= next { last } else { *lost.last()? };
        self.read = self.read.max(last);
        self.is_worth_noting = true;
        Some((lost.first().copied().unwrap_or(next), to))
    }

    /// Everything that failed is tried again now, as if for the first time.
    pub fn hurry(&mut self, now: Duration) {
        for (due, sequence) in std::mem::take(&mut self.again) {
            self.postpone(sequence, due, now.min(due));
            if let Some(waiting) = self.waiting.get_mut(&sequence) {
                (waiting.tried, waiting.attempts, waiting.is_last_try) = (None, 0, false);
            }
        }
    }

    fn postpone(&mut self, sequence: u64, from: Duration, to: Duration) {
        self.again.remove(&(from, sequence));
        self.again.insert((to, sequence));
        if let Some(waiting) = self.waiting.get_mut(&sequence) {
            waiting.stage = Stage::Again(to);
        }
    }

    /// The next event, in order. `None`: it changes no invoice's state.
    pub fn offer(&mut self, sequence: u64, change: Option<Change>) {
        let was_left = self.unread.remove(&sequence);
        if sequence <= self.read && !was_left {
            return;
        }
        self.read = self.read.max(sequence);
        let Some(change) = change else { return };
        let line = self.lines.entry(change.hash).or_default();
        line.push_back(sequence);
        let stage = if line.len() == 1 { Stage::Fresh } else { Stage::Queued };
        if stage == Stage::Fresh {
            self.fresh.insert(sequence);
        }
        let waiting =
            Waiting { change, stage, attempts: 0, tried: None, is_absent: false, is_last_try: false };
        self.waiting.insert(sequence, waiting);
    }

    /// What to send now; [`Self::delivered`] or [`Self::failed`] tells how it ended.
    pub fn next(&mut self, now: Duration) -> Option<Change> {
        if self.under_way >= self.rules.parallel {
            return None;
        }
        let due = self.again.first().filter(|(due, _)| *due <= now && self.may_repeat()).copied();
        let sequence = match due {
            Some(first) => {
                self.again.remove(&first);
                self.repeated = self.repeated.saturating_add(1);
                first.1
            }
            None => self.fresh.pop_first()?,
        };
        let waiting = self.waiting.get_mut(&sequence)?;
        waiting.stage = Stage::UnderWay { is_repeat: due.is_some() };
        waiting.attempts = waiting.attempts.saturating_add(1);
        let first = Tried { first: now, last: now, taken: self.taken };
        waiting.tried = Some(Tried { last: now, ..waiting.tried.unwrap_or(first) });
        self.under_way = self.under_way.saturating_add(1);
        Some(waiting.change.clone())
    }

    fn may_repeat(&self) -> bool {
        self.repeated < (self.rules.parallel / 2).max(1)
    }

    /// When [`Self::next`] has something again, if nothing else happens.
    #[must_use]
    pub fn next_at(&self) -> Option<Duration> {
        let has_place = self.under_way < self.rules.parallel && self.may_repeat();
        self.again.first().filter(|_| has_place).map(|(due, _)| *due)
    }

    /// The receiver has it.
    pub fn delivered(&mut self, sequence: u64, now: Duration) {
        if self.land(sequence).is_none() {
            return;
        }
        self.taken = self.taken.saturating_add(1);
        if let Some(done) = self.end(sequence) {
            self.advance(&done.hash);
        }
        // He is there again: what he never saw need not wait for its turn, but is no reason to press him either.
        let patience = self.rules.first_pause.saturating_mul(10);
        let absent = self.again.iter().filter_map(|(due, sequence)| {
            let waiting = self.waiting.get(sequence).filter(|waiting| waiting.is_absent)?;
            let sooner = now.max(waiting.tried?.last.saturating_add(patience));
            (sooner < *due).then_some((*sequence, *due, sooner))
        });
        for (sequence, due, sooner) in absent.collect::<Vec<_>>() {
            self.postpone(sequence, due, sooner);
        }
    }

    /// He does not. `chance`: 0 to 1. Returns whether it is given up.
    pub fn failed(&mut self, sequence: u64, failure: Failure, now: Duration, chance: f64) -> bool {
        let Some(attempts) = self.land(sequence) else { return false };
        let pause = self.rules.pause(attempts, chance);
        let asked = failure.retry_after.unwrap_or_default().min(self.rules.longest_pause);
        let Some(waiting) = self.waiting.get(&sequence) else { return false };
        let first = waiting.tried.map_or(now, |tried| tried.first);
        let is_last_try = waiting.is_last_try && !failure.is_absent;
        let is_over = is_last_try || now.saturating_sub(first) >= self.rules.give_up_after;
        if !is_over || !self.can_be_told(sequence) {
            let due = now.saturating_add(pause.max(asked));
            let Some(waiting) = self.waiting.get_mut(&sequence) else { return false };
            waiting.stage = Stage::Again(due);
            (waiting.is_absent, waiting.is_last_try) = (failure.is_absent, false);
            self.again.insert((due, sequence));
            return false;
        }
        let hash = waiting.change.hash;
        self.dead.insert(sequence, GivenUp { sequence, hash, attempts, error: failure.error });
        self.end(sequence);
        true
    }

    /// Whether a note can name all that is open before this one. If not, the log would not hear that it is given up, and its invoice
    /// and all that is new would wait for that: so those before it end first.
    fn can_be_told(&self, sequence: u64) -> bool {
        let before =
            self.unread.range(..sequence).chain(self.waiting.range(..sequence).map(|(open, _)| open));
        before.take(OPEN_EVENTS_MAX).count() < OPEN_EVENTS_MAX
    }

    /// It is under way no more. Returns how often it was tried.
    fn land(&mut self, sequence: u64) -> Option<u32> {
        let waiting = self.waiting.get(&sequence)?;
        let Stage::UnderWay { is_repeat } = waiting.stage else { return None };
        self.under_way = self.under_way.saturating_sub(1);
        if is_repeat {
            self.repeated = self.repeated.saturating_sub(1);
        }
        Some(waiting.attempts)
    }

    /// It is done, one way or the other.
    fn end(&mut self, sequence: u64) -> Option<Change> {
        let waiting = self.waiting.remove(&sequence)?;
        self.newest_done = self.newest_done.max(sequence);
        self.is_worth_noting = true;
        Some(waiting.change)
    }

    /// The next change of an invoice may go.
    fn advance(&mut self, invoice: &PaymentHash) {
        let Some(line) = self.lines.get_mut(invoice) else { return };
        line.pop_front();
        let Some(next) = line.front() else {
            self.lines.remove(invoice);
            return;
        };
        self.fresh.insert(*next);
        if let Some(waiting) = self.waiting.get_mut(next) {
            waiting.stage = Stage::Fresh;
        }
    }

    /// Those that find no room in the next note are not done for the log.
    fn untold(&self) -> impl Iterator<Item = &u64> {
        self.dead.keys().skip(DEAD_LETTERS_PER_ENTRY_MAX)
    }

    /// Whether [`Self::progress`] has something that is worth an entry.
    #[must_use]
    pub fn has_news(&self) -> bool {
        let open = [self.unread.first(), self.waiting.keys().next(), self.untold().next()];
        let done = open.into_iter().flatten().min().map_or(self.read, |first| first.saturating_sub(1));
        self.is_worth_noting || !self.dead.is_empty() || done.saturating_sub(self.noted) >= IDLE_STEP
    }

    /// What the log should hear now. `None`: nothing worth an entry.
    #[must_use]
    pub fn progress(&self) -> Option<Progress> {
        if !self.has_news() {
            return None;
        }
        let open = self.unread.iter().chain(self.waiting.keys()).chain(self.untold());
        let mut open: BTreeSet<u64> = open.copied().collect();
        // Nothing beyond the newest that is done needs to be named; and if there are too many before it, the rest comes again.
        let unnamed = [open.range(self.newest_done..).next(), open.iter().nth(OPEN_EVENTS_MAX)];
        let until = unnamed.into_iter().flatten().min().map_or(self.read, |first| first.saturating_sub(1));
        open.retain(|open| *open <= until);
        if planted(Mutant::ForgetsUndelivered) {
            open.clear();
        }
        let dead = self.dead.range(..=until).take(DEAD_LETTERS_PER_ENTRY_MAX);
        Some(Progress { dead: dead.map(|(_, letter)| letter.clone()).collect(), told: Told { until, open } })
    }

    /// The log has it.
    pub fn noted(&mut self, progress: &Progress) {
        self.noted = self.noted.max(progress.told.without_gap());
        for letter in &progress.dead {
            if self.dead.remove(&letter.sequence).is_some() {
                self.advance(&letter.hash);
            }
        }
        self.is_worth_noting = false;
    }

    /// The oldest change that the receiver does not have.
    #[must_use]
    pub fn oldest(&self) -> Option<&Change> {
        self.waiting.first_key_value().map(|(_, waiting)| &waiting.change)
    }
}

#[cfg(test)]
mod tests;
