//! The delivery schedule of one webhook: which event to send next, which events are done (delivered or dead-lettered),
//! and when to retry.
//!
//! * Changes of one invoice are sent in order. Different invoices do not wait for each other.
//! * Retries use at most half of the lowest number of concurrent deliveries, so that new events still get through.
//! * Only a bounded window of undelivered changes is in memory. An event that has been read and is not in the window is
//!   done.
//! * A checkpoint ([`Progress`]) records in the Raft log which events are done. The next leader sends all others,
//!   including those that were delivered after the last checkpoint.
//! * The change that follows a dead letter of the same invoice is sent only after that dead letter is checkpointed.
//!   Otherwise the next leader would retry the dead letter, and it would arrive out of order.
//! * While the list of dead letters is full, failing events are retried without end.

use super::concurrency::Concurrency;
use super::message::Change;
use mux_raft::machine::{DEAD_LETTERS_KEPT, DEAD_LETTERS_PER_ENTRY_MAX, DeliveryCursor, OPEN_EVENTS_MAX};
use mux_raft::mutant::{Mutant, planted};
use mux_raft::types::PaymentHash;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Number of skipped events (those that are not invoice state changes) after which a checkpoint is written. It can be
/// high, because the next leader only reads these events again and delivers nothing.
const IDLE_STEP: u64 = 1_000;

/// The retry policy and concurrency limits for webhook deliveries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeliveryPolicy {
    /// The delay after the first failure. It triples after each further failure.
    pub first_pause: Duration,
    /// The maximum delay between attempts, before jitter.
    pub longest_pause: Duration,
    /// The retry period. An event that fails this long after its first attempt becomes a dead letter.
    pub give_up_after: Duration,
    /// The number of concurrent deliveries that a receiver must take. It gets more while it keeps up.
    pub parallel: usize,
    /// Maximum number of undelivered changes in memory.
    pub window: usize,
    /// Number of other events that the receiver must accept after an event's first attempt before that event may be
    /// dead-lettered early. Applies only to the oldest event, and only while the window is full of failed events.
    pub overtaken: u64,
}

impl Default for DeliveryPolicy {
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

impl DeliveryPolicy {
    /// Returns the delay before the next attempt. `chance` is a random number from 0 to 1 that adds up to 50% of
    /// jitter.
    fn pause(&self, attempts: u32, chance: f64) -> Duration {
        let factor = 3_u32.saturating_pow(attempts.saturating_sub(1).min(15));
        let pause = self.first_pause.saturating_mul(factor).min(self.longest_pause);
        pause.mul_f64(1.0 + chance.clamp(0.0, 1.0) / 2.0)
    }
}

/// A failed delivery attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failure {
    /// A human-readable error message.
    pub error: String,
    /// The delay that the receiver requested with `Retry-After`.
    pub retry_after: Option<Duration>,
    /// Whether the receiver was unavailable, as opposed to rejecting the message. If so, the event is retried sooner
    /// once another delivery succeeds.
    pub is_absent: bool,
}

/// A dead letter: an invoice state change whose delivery is no longer retried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetteredEvent {
    /// The event's sequence number.
    pub sequence: u64,
    /// The invoice's payment hash.
    pub hash: PaymentHash,
    /// The number of delivery attempts.
    pub attempts: u32,
    /// The error of the last attempt.
    pub error: String,
}

/// A checkpoint to write to the Raft log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The cursor that records which events are delivered or dead-lettered.
    pub told: DeliveryCursor,
    /// The dead letters that `told` covers and that are not in the Raft log yet, oldest first.
    pub dead: Vec<DeadLetteredEvent>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DeliveryStage {
    /// The change is waiting for an earlier change of the same invoice.
    Queued,
    Fresh,
    UnderWay {
        is_repeat: bool,
    },
    Again(Duration),
}

#[derive(Debug)]
struct PendingDelivery<C> {
    change: C,
    stage: DeliveryStage,
    attempts: u32,
    tried: Option<AttemptHistory>,
    is_absent: bool,
    /// Whether the change becomes a dead letter if the receiver rejects it again.
    is_last_try: bool,
}

#[derive(Clone, Copy, Debug)]
struct AttemptHistory {
    first: Duration,
    last: Duration,
    /// The number of deliveries in flight at the start of the last attempt.
    open: usize,
    /// The value of [`Schedule::taken`] at the first attempt.
    taken: u64,
}

/// A state change that a [`Schedule`] can hold.
pub trait ScheduledChange: Clone {
    /// Returns the hash of the invoice or outgoing payment. Changes with the same hash are delivered in order.
    fn payment_hash(&self) -> PaymentHash;
}

impl ScheduledChange for Change {
    fn payment_hash(&self) -> PaymentHash {
        self.hash
    }
}

/// A delivery schedule for invoice state changes.
pub type Deliveries = Schedule<Change>;

/// The delivery schedule of one webhook for one sequence of events. Times come from any monotonic clock.
#[derive(Debug)]
pub struct Schedule<C> {
    rules: DeliveryPolicy,
    /// All events up to this sequence number have been read or are done, except those in `unread`.
    read: u64,
    /// Events up to `read` that earlier leaders left undelivered and that have not been read yet.
    unread: BTreeSet<u64>,
    waiting: BTreeMap<u64, PendingDelivery<C>>,
    /// The sequence numbers of each invoice's pending changes, in order.
    lines: BTreeMap<PaymentHash, VecDeque<u64>>,
    fresh: BTreeSet<u64>,
    again: BTreeSet<(Duration, u64)>,
    under_way: usize,
    concurrency: Concurrency,
    /// Number of deliveries in flight that are retries.
    repeated: usize,
    /// Number of changes that the receiver has accepted.
    taken: u64,
    /// The highest sequence number of a delivered or dead-lettered event.
    newest_done: u64,
    /// Dead letters that are not checkpointed yet. Each still blocks the later changes of its invoice.
    dead: BTreeMap<u64, DeadLetteredEvent>,
    /// The number of dead letters that are checkpointed.
    listed: usize,
    /// The sequence number up to which the Raft log records all events as done.
    noted: u64,
    /// Whether an event was delivered or dead-lettered since the last checkpoint.
    is_worth_noting: bool,
}

impl<C: ScheduledChange> Default for Schedule<C> {
    fn default() -> Self {
        Self::new(DeliveryPolicy::default(), &DeliveryCursor::default())
    }
}

impl<C: ScheduledChange> Schedule<C> {
    /// Resumes delivery from a checkpointed cursor.
    #[must_use]
    pub fn new(rules: DeliveryPolicy, told: &DeliveryCursor) -> Self {
        Self {
            rules,
            read: told.until,
            unread: told.open.clone(),
            waiting: BTreeMap::new(),
            lines: BTreeMap::new(),
            fresh: BTreeSet::new(),
            again: BTreeSet::new(),
            under_way: 0,
            concurrency: Concurrency::new(rules.parallel),
            repeated: 0,
            taken: 0,
            newest_done: 0,
            dead: BTreeMap::new(),
            listed: 0,
            noted: told.without_gap(),
            is_worth_noting: false,
        }
    }

    /// Returns the sequence number after which to read more events, which must be passed to [`Self::offer`] in order.
    /// Returns `None` if there is no space for more events.
    pub fn wants(&mut self) -> Option<u64> {
        if self.waiting.len() >= self.rules.window {
            self.make_room();
            return None;
        }
        Some(self.unread.first().map_or(self.read, |open| open.saturating_sub(1)))
    }

    /// Records how many dead letters the Raft log lists.
    pub fn set_listed(&mut self, count: usize) {
        self.listed = count;
    }

    /// Records how many feeds the leader delivers.
    pub(super) fn set_feeds(&mut self, count: usize) {
        self.concurrency.share_with(count);
    }

    fn has_place_for_dead_letter(&self) -> bool {
        self.listed.saturating_add(self.dead.len()) < DEAD_LETTERS_KEPT
    }

    /// Schedules a final attempt for the oldest failed event. Otherwise, a receiver that rejects a full window of
    /// events but accepts others would get no new events until the retry period ends.
    fn make_room(&mut self) {
        if !self.fresh.is_empty() || !self.has_place_for_dead_letter() {
            return;
        }
        let Some((sequence, oldest)) = self.waiting.first_key_value() else { return };
        let (DeliveryStage::Again(due), Some(tried)) = (oldest.stage, oldest.tried) else { return };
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

    /// Skips the events before `first`, which are no longer retained. Returns the first and last undelivered sequence
    /// numbers among them, if there are any.
    pub(crate) fn skip_to(&mut self, first: u64) -> Option<(u64, u64)> {
        let kept = self.unread.split_off(&first);
        let lost = std::mem::replace(&mut self.unread, kept);
        let (next, last) = (self.read.saturating_add(1), first.saturating_sub(1));
        let to = if last >= next { last } else { *lost.last()? };
        self.read = self.read.max(last);
        self.is_worth_noting = true;
        Some((lost.first().copied().unwrap_or(next), to))
    }

    /// Records that all of the webhook's events up to `reached` have been offered. The other numbers belong to other
    /// applications, or to no retained event.
    pub(super) fn read_until(&mut self, reached: u64) {
        self.unread.retain(|open| *open > reached);
        self.read = self.read.max(reached);
    }

    /// Asks for a checkpoint, because events that the webhook has not selected would look undelivered without one.
    pub(super) fn note_unselected(&mut self) {
        self.is_worth_noting = true;
    }

    /// Schedules all failed events for an immediate retry, and resets their backoff and retry period.
    pub(crate) fn hurry(&mut self, now: Duration) {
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
            waiting.stage = DeliveryStage::Again(to);
        }
    }

    /// Adds the next event, in sequence order. `change` is `None` if the event does not change an invoice's state.
    pub fn offer(&mut self, sequence: u64, change: Option<C>) {
        let was_left = self.unread.remove(&sequence);
        if sequence <= self.read && !was_left {
            return;
        }
        self.read = self.read.max(sequence);
        let Some(change) = change else { return };
        let line = self.lines.entry(change.payment_hash()).or_default();
        line.push_back(sequence);
        let stage = if line.len() == 1 { DeliveryStage::Fresh } else { DeliveryStage::Queued };
        if stage == DeliveryStage::Fresh {
            self.fresh.insert(sequence);
        }
        let waiting =
            PendingDelivery { change, stage, attempts: 0, tried: None, is_absent: false, is_last_try: false };
        self.waiting.insert(sequence, waiting);
    }

    /// Returns the next change to send now. The caller must report the result with [`Self::delivered`] or
    /// [`Self::failed`].
    pub fn next(&mut self, now: Duration) -> Option<C> {
        if self.under_way >= self.concurrency.limit() {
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
        waiting.stage = DeliveryStage::UnderWay { is_repeat: due.is_some() };
        waiting.attempts = waiting.attempts.saturating_add(1);
        self.under_way = self.under_way.saturating_add(1);
        let (first, taken) = waiting.tried.map_or((now, self.taken), |tried| (tried.first, tried.taken));
        waiting.tried = Some(AttemptHistory { first, last: now, open: self.under_way, taken });
        Some(waiting.change.clone())
    }

    fn may_repeat(&self) -> bool {
        self.repeated < (self.rules.parallel / 2).max(1)
    }

    /// Returns the time at which [`Self::next`] will return a retry, if nothing else happens before then.
    #[must_use]
    pub fn next_at(&self) -> Option<Duration> {
        let has_place = self.under_way < self.concurrency.limit() && self.may_repeat();
        self.again.first().filter(|_| has_place).map(|(due, _)| *due)
    }

    /// Records a successful delivery.
    pub fn delivered(&mut self, sequence: u64, now: Duration) {
        if self.land(sequence).is_none() {
            return;
        }
        self.taken = self.taken.saturating_add(1);
        if let Some(tried) = self.waiting.get(&sequence).and_then(|waiting| waiting.tried) {
            self.concurrency.delivered(now.saturating_sub(tried.last), tried.open);
        }
        if let Some(done) = self.end(sequence) {
            self.advance(&done.payment_hash());
        }
        // The receiver is back. Retry the events that never reached it sooner, but keep a minimum delay so that it is
        // not flooded.
        let min_delay = self.rules.first_pause.saturating_mul(10);
        let absent = self.again.iter().filter_map(|(due, sequence)| {
            let waiting = self.waiting.get(sequence).filter(|waiting| waiting.is_absent)?;
            let sooner = now.max(waiting.tried?.last.saturating_add(min_delay));
            (sooner < *due).then_some((*sequence, *due, sooner))
        });
        for (sequence, due, sooner) in absent.collect::<Vec<_>>() {
            self.postpone(sequence, due, sooner);
        }
    }

    /// Records a failed attempt. `chance` is a random number from 0 to 1 for jitter. Returns whether the event became a
    /// dead letter.
    pub fn failed(&mut self, sequence: u64, failure: Failure, now: Duration, chance: f64) -> bool {
        let Some(attempts) = self.land(sequence) else { return false };
        self.concurrency.failed();
        let pause = self.rules.pause(attempts, chance);
        let requested_pause = failure.retry_after.unwrap_or_default().min(self.rules.longest_pause);
        let Some(waiting) = self.waiting.get(&sequence) else { return false };
        let first = waiting.tried.map_or(now, |tried| tried.first);
        let is_last_try = waiting.is_last_try && !failure.is_absent;
        let is_over = is_last_try || now.saturating_sub(first) >= self.rules.give_up_after;
        if !is_over || !self.has_place_for_dead_letter() || !self.fits_in_checkpoint(sequence) {
            let due = now.saturating_add(pause.max(requested_pause));
            let Some(waiting) = self.waiting.get_mut(&sequence) else { return false };
            waiting.stage = DeliveryStage::Again(due);
            (waiting.is_absent, waiting.is_last_try) = (failure.is_absent, false);
            self.again.insert((due, sequence));
            return false;
        }
        let hash = waiting.change.payment_hash();
        self.dead.insert(sequence, DeadLetteredEvent { sequence, hash, attempts, error: failure.error });
        self.end(sequence);
        true
    }

    /// Returns whether all undelivered events before `sequence` fit into one checkpoint. If they do not, the event must
    /// not become a dead letter yet: it could not be checkpointed, and would block its invoice and all new events.
    fn fits_in_checkpoint(&self, sequence: u64) -> bool {
        let before =
            self.unread.range(..sequence).chain(self.waiting.range(..sequence).map(|(open, _)| open));
        before.take(OPEN_EVENTS_MAX).count() < OPEN_EVENTS_MAX
    }

    /// Removes an attempt from the in-flight counts. Returns the event's number of attempts.
    fn land(&mut self, sequence: u64) -> Option<u32> {
        let waiting = self.waiting.get(&sequence)?;
        let DeliveryStage::UnderWay { is_repeat } = waiting.stage else { return None };
        self.under_way = self.under_way.saturating_sub(1);
        if is_repeat {
            self.repeated = self.repeated.saturating_sub(1);
        }
        Some(waiting.attempts)
    }

    /// Removes a delivered or dead-lettered event from the window.
    fn end(&mut self, sequence: u64) -> Option<C> {
        let waiting = self.waiting.remove(&sequence)?;
        self.newest_done = self.newest_done.max(sequence);
        self.is_worth_noting = true;
        Some(waiting.change)
    }

    /// Makes the invoice's next state change ready to send, after the previous one is done.
    fn advance(&mut self, invoice: &PaymentHash) {
        let Some(line) = self.lines.get_mut(invoice) else { return };
        line.pop_front();
        let Some(next) = line.front() else {
            self.lines.remove(invoice);
            return;
        };
        self.fresh.insert(*next);
        if let Some(waiting) = self.waiting.get_mut(next) {
            waiting.stage = DeliveryStage::Fresh;
        }
    }

    /// Returns the dead letters that exceed the limit for one checkpoint. The next checkpoint lists their events as
    /// undelivered instead.
    fn deferred_dead_letters(&self) -> impl Iterator<Item = &u64> {
        self.dead.keys().skip(DEAD_LETTERS_PER_ENTRY_MAX)
    }

    /// Returns whether there is enough progress for a checkpoint.
    #[must_use]
    pub(crate) fn has_news(&self) -> bool {
        let open = [self.unread.first(), self.waiting.keys().next(), self.deferred_dead_letters().next()];
        let done = open.into_iter().flatten().min().map_or(self.read, |first| first.saturating_sub(1));
        self.is_worth_noting || !self.dead.is_empty() || done.saturating_sub(self.noted) >= IDLE_STEP
    }

    /// Returns the checkpoint to write now, or `None` if there is not enough progress.
    #[must_use]
    pub fn progress(&self) -> Option<Progress> {
        if !self.has_news() {
            return None;
        }
        let open = self.unread.iter().chain(self.waiting.keys()).chain(self.deferred_dead_letters());
        let mut open: BTreeSet<u64> = open.copied().collect();
        // The cursor lists only the undelivered events before the newest completed event. If there are too many of
        // them, the cursor stops early, and the next leader delivers the later events again.
        let unnamed = [open.range(self.newest_done..).next(), open.iter().nth(OPEN_EVENTS_MAX)];
        let until = unnamed.into_iter().flatten().min().map_or(self.read, |first| first.saturating_sub(1));
        open.retain(|open| *open <= until);
        if planted(Mutant::ForgetsUndelivered) {
            open.clear();
        }
        let dead = self.dead.range(..=until).take(DEAD_LETTERS_PER_ENTRY_MAX);
        Some(Progress {
            dead: dead.map(|(_, letter)| letter.clone()).collect(),
            told: DeliveryCursor { until, open },
        })
    }

    /// Records that a checkpoint was committed.
    pub fn noted(&mut self, progress: &Progress) {
        self.noted = self.noted.max(progress.told.without_gap());
        for letter in &progress.dead {
            if self.dead.remove(&letter.sequence).is_some() {
                self.listed = self.listed.saturating_add(1);
                self.advance(&letter.hash);
            }
        }
        self.is_worth_noting = false;
    }

    /// Returns the oldest undelivered change.
    #[must_use]
    pub fn oldest(&self) -> Option<&C> {
        self.waiting.first_key_value().map(|(_, waiting)| &waiting.change)
    }
}

#[cfg(test)]
mod tests;
