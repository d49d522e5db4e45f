use super::*;
use mux_raft::machine::model::InvoiceState;

const SECOND: Duration = Duration::from_secs(1);

fn change(sequence: u64, invoice: u64) -> Change {
    let mut hash = PaymentHash([0; 32]);
    hash.0[..8].copy_from_slice(&invoice.to_be_bytes());
    Change {
        sequence,
        time_ms: sequence,
        hash,
        state: InvoiceState::Open,
        amount_msat: None,
        set_id: None,
        lightning_address: None,
    }
}

fn offered(rules: DeliveryPolicy, invoices: &[u64]) -> Deliveries {
    let mut deliveries = Deliveries::new(rules, &DeliveryCursor::default());
    (1..)
        .zip(invoices)
        .for_each(|(sequence, invoice)| deliveries.offer(sequence, Some(change(sequence, *invoice))));
    deliveries
}

/// Starts all deliveries that are due, and returns their sequence numbers.
fn start_due(deliveries: &mut Deliveries, now: Duration) -> Vec<u64> {
    std::iter::from_fn(|| deliveries.next(now)).map(|change| change.sequence).collect()
}

fn refused() -> Failure {
    Failure { error: "500".into(), ..Failure::default() }
}

#[test]
fn events_of_an_invoice_are_delivered_in_order_without_blocking_other_invoices() {
    let mut deliveries = offered(DeliveryPolicy::default(), &[1, 1, 2, 1]);
    assert_eq!(start_due(&mut deliveries, SECOND), [1, 3]);
    assert!(!deliveries.failed(1, refused(), SECOND, 0.0));
    deliveries.delivered(3, SECOND);
    assert_eq!(start_due(&mut deliveries, SECOND), [0; 0]);
    assert_eq!(deliveries.next_at(), Some(3 * SECOND));
    assert_eq!(start_due(&mut deliveries, 3 * SECOND), [1]);
    deliveries.delivered(1, 3 * SECOND);
    assert_eq!(start_due(&mut deliveries, 3 * SECOND), [2]);
}

fn cursor(until: u64, open: impl IntoIterator<Item = u64>) -> DeliveryCursor {
    DeliveryCursor { until, open: open.into_iter().collect() }
}

#[test]
fn the_proposed_cursor_covers_exactly_the_delivered_events() {
    let mut deliveries = offered(DeliveryPolicy::default(), &[1, 2, 3, 4]);
    assert_eq!(deliveries.progress(), None);
    start_due(&mut deliveries, SECOND);
    deliveries.delivered(2, SECOND);
    let progress = deliveries.progress().unwrap();
    assert_eq!(progress, Progress { told: cursor(2, [1]), dead: Vec::new() });
    deliveries.noted(&progress);
    assert_eq!(deliveries.progress(), None);
    deliveries.delivered(4, SECOND);
    assert_eq!(deliveries.progress().unwrap().told, cursor(4, [1, 3]));
    deliveries.delivered(1, SECOND);
    deliveries.delivered(3, SECOND);
    assert_eq!(deliveries.progress().unwrap().told, cursor(4, []));
}

#[test]
fn a_new_leader_sends_only_undelivered_events_and_sends_them_before_new_events() {
    let mut deliveries = Deliveries::new(DeliveryPolicy::default(), &cursor(9, [3, 7]));
    let offer = |deliveries: &mut Deliveries, events: std::ops::RangeInclusive<u64>| {
        events.for_each(|sequence| deliveries.offer(sequence, Some(change(sequence, sequence))));
    };
    assert_eq!(deliveries.wants(), Some(2));
    offer(&mut deliveries, 3..=5);
    assert_eq!(deliveries.wants(), Some(6));
    offer(&mut deliveries, 7..=11);
    assert_eq!(deliveries.wants(), Some(11));
    assert_eq!(start_due(&mut deliveries, SECOND), [3, 7, 10, 11]);
    deliveries.delivered(10, SECOND);
    assert_eq!(deliveries.progress().unwrap().told, cursor(10, [3, 7]));
}

#[test]
fn pruned_events_are_skipped_and_the_cursor_moves_past_them() {
    let mut deliveries = Deliveries::new(DeliveryPolicy::default(), &cursor(9, [3, 7, 8]));
    assert_eq!(deliveries.skip_to(3), None);
    assert_eq!(deliveries.skip_to(5), Some((3, 3)));
    assert_eq!(deliveries.wants(), Some(6));
    assert_eq!(deliveries.skip_to(20), Some((7, 19)));
    assert_eq!(deliveries.skip_to(20), None);
    assert_eq!(deliveries.wants(), Some(19));
    assert_eq!(deliveries.progress().unwrap().told, cursor(19, []));
}

#[test]
fn the_cursor_stops_advancing_at_the_limit_of_undelivered_events() {
    let rules = DeliveryPolicy { parallel: 1, ..DeliveryPolicy::default() };
    let mut deliveries = Deliveries::new(rules, &DeliveryCursor::default());
    let events = 3 * OPEN_EVENTS_MAX as u64;
    (1..=events).for_each(|sequence| deliveries.offer(sequence, Some(change(sequence, sequence))));
    while let Some(next) = deliveries.next(SECOND) {
        if next.sequence % 2 == 0 {
            deliveries.delivered(next.sequence, SECOND);
        } else {
            deliveries.failed(next.sequence, refused(), SECOND, 0.0);
        }
    }
    let told = deliveries.progress().unwrap().told;
    assert_eq!((told.until, told.open.len()), (2 * OPEN_EVENTS_MAX as u64, OPEN_EVENTS_MAX));
}

#[test]
fn an_event_is_not_dead_lettered_until_the_cursor_can_record_it() {
    let last = OPEN_EVENTS_MAX as u64 + 1;
    let rules = DeliveryPolicy { parallel: 2 * OPEN_EVENTS_MAX, ..DeliveryPolicy::default() };
    let mut deliveries = offered(rules, &(1..=last).collect::<Vec<_>>());
    assert_eq!(start_due(&mut deliveries, SECOND).len() as u64, last);
    let mut now = SECOND + rules.give_up_after;
    assert!(!deliveries.failed(last, refused(), now, 0.0), "a note cannot name all that are open before it");
    assert_eq!(deliveries.progress(), None);
    deliveries.delivered(1, now);
    now = deliveries.next_at().unwrap();
    assert_eq!(start_due(&mut deliveries, now), [last]);
    assert!(deliveries.failed(last, refused(), now, 0.0));
    let progress = deliveries.progress().unwrap();
    assert_eq!((&progress.told, progress.dead.len()), (&cursor(last, 2..last), 1));
    deliveries.noted(&progress);
    assert_eq!(deliveries.progress(), None);
}

#[test]
fn the_cursor_advances_over_irrelevant_events_only_in_large_steps() {
    let mut deliveries = Deliveries::new(DeliveryPolicy::default(), &DeliveryCursor::default());
    (1..IDLE_STEP).for_each(|sequence| deliveries.offer(sequence, None));
    assert_eq!(deliveries.progress(), None);
    deliveries.offer(IDLE_STEP, None);
    assert_eq!(deliveries.progress().unwrap().told, cursor(IDLE_STEP, []));
}

#[test]
fn retries_back_off_and_the_event_is_dead_lettered_after_the_retry_period() {
    let rules = DeliveryPolicy::default();
    let mut deliveries = offered(rules, &[1, 1]);
    let (mut now, mut pauses) = (SECOND, Vec::new());
    loop {
        assert_eq!(start_due(&mut deliveries, now), [1]);
        if deliveries.failed(1, refused(), now, 1.0) {
            break;
        }
        let due = deliveries.next_at().unwrap();
        pauses.push(due - now);
        now = due;
    }
    assert_eq!(pauses[..3], [3 * SECOND, 9 * SECOND, 27 * SECOND]);
    assert!(pauses.iter().all(|pause| *pause <= rules.longest_pause * 3 / 2));
    assert!(now >= rules.give_up_after && now <= rules.give_up_after + rules.longest_pause * 2);
    assert!(pauses.len() < 100, "{}", pauses.len());
    assert_eq!(start_due(&mut deliveries, now), [0; 0], "the next leader would try 1 again, after 2");
    let progress = deliveries.progress().unwrap();
    assert_eq!((&progress.told, progress.dead.len()), (&cursor(1, []), 1));
    deliveries.noted(&progress);
    assert_eq!(start_due(&mut deliveries, now), [2], "the invoice goes on");
    assert_eq!(progress.dead[0].attempts as usize, pauses.len() + 1);
    assert_eq!(progress.dead[0].error, "500");
}

#[test]
fn no_event_is_given_up_while_the_list_of_dead_letters_is_full() {
    let rules = DeliveryPolicy::default();
    let mut deliveries = offered(rules, &Vec::from_iter(1..=150));
    let mut now = SECOND;
    let mut fail_for_a_month = |deliveries: &mut Deliveries| {
        let mut dead = 0;
        for _ in 0..30 * 24 * 60 {
            now += 60 * SECOND;
            for sequence in start_due(deliveries, now) {
                deliveries.failed(sequence, refused(), now, 0.0);
            }
            if let Some(progress) = deliveries.progress() {
                dead += progress.dead.len();
                deliveries.noted(&progress);
            }
        }
        dead
    };
    assert_eq!((fail_for_a_month(&mut deliveries), deliveries.waiting.len()), (DEAD_LETTERS_KEPT, 50));
    deliveries.set_listed(DEAD_LETTERS_KEPT - 7);
    assert_eq!((fail_for_a_month(&mut deliveries), deliveries.waiting.len()), (7, 43));
}

#[test]
fn retries_leave_half_of_the_parallel_deliveries_for_new_events() {
    let mut deliveries = offered(DeliveryPolicy::default(), &[1, 2, 3, 4, 5, 6, 7, 8]);
    for sequence in start_due(&mut deliveries, SECOND) {
        deliveries.failed(sequence, refused(), SECOND, 0.0);
    }
    (9..20).for_each(|sequence| deliveries.offer(sequence, Some(change(sequence, sequence))));
    let sent = start_due(&mut deliveries, 60 * SECOND);
    assert_eq!(sent, [1, 2, 3, 4, 9, 10, 11, 12]);
}

#[test]
fn missed_events_are_retried_early_when_an_unreachable_receiver_is_back() {
    let mut deliveries = offered(DeliveryPolicy::default(), &[1, 2]);
    let mut now = SECOND;
    let away = || Failure { is_absent: true, ..refused() };
    for _ in 0..12 {
        for sequence in start_due(&mut deliveries, now) {
            deliveries.failed(sequence, away(), now, 0.0);
        }
        now = deliveries.next_at().unwrap();
    }
    deliveries.offer(3, Some(change(3, 3)));
    let back = now - Duration::from_secs(1_800);
    assert_eq!(start_due(&mut deliveries, back), [3]);
    deliveries.delivered(3, back);
    assert_eq!(start_due(&mut deliveries, back), [1, 2]);
}

#[test]
fn an_event_is_not_dead_lettered_at_the_first_failure_after_a_week_long_pause() {
    let mut deliveries = offered(DeliveryPolicy::default(), &[1]);
    start_due(&mut deliveries, SECOND);
    deliveries.failed(1, refused(), SECOND, 0.0);
    let later = Duration::from_secs(7 * 24 * 3_600);
    deliveries.hurry(later);
    assert_eq!(start_due(&mut deliveries, later), [1]);
    assert!(!deliveries.failed(1, refused(), later, 0.0));
}

#[test]
fn failed_events_are_retried_every_time_that_the_webhook_is_resumed() {
    let mut deliveries = offered(DeliveryPolicy::default(), &[1, 2, 3, 4]);
    for turn in 1..10 {
        assert_eq!(start_due(&mut deliveries, turn * SECOND).len(), 4, "{turn}");
        (1..=4).for_each(|sequence| {
            deliveries.failed(sequence, refused(), turn * SECOND, 0.0);
        });
        deliveries.hurry(turn * SECOND);
    }
}

#[test]
fn retry_after_is_honored_up_to_the_longest_retry_delay() {
    let mut deliveries = offered(DeliveryPolicy::default(), &[1]);
    start_due(&mut deliveries, SECOND);
    let busy = |seconds| Failure { retry_after: Some(Duration::from_secs(seconds)), ..refused() };
    deliveries.failed(1, busy(100), SECOND, 0.0);
    assert_eq!(deliveries.next_at(), Some(101 * SECOND));
    start_due(&mut deliveries, 101 * SECOND);
    deliveries.failed(1, busy(u64::MAX), 101 * SECOND, 0.0);
    assert_eq!(deliveries.next_at(), Some(101 * SECOND + DeliveryPolicy::default().longest_pause));
}

/// Keeps the window full while the receiver rejects the events selected by `is_refused`. Returns the dead letters and
/// the last sequence number read.
fn with_refused(
    rules: DeliveryPolicy,
    is_refused: impl Fn(u64) -> bool,
    failure: &Failure,
) -> (Vec<u64>, u64) {
    let mut deliveries = Deliveries::new(rules, &DeliveryCursor::default());
    let (mut now, mut sequence, mut dead) = (SECOND, 0, Vec::new());
    for _ in 0..1_000 {
        while deliveries.wants().is_some() {
            sequence += 1;
            deliveries.offer(sequence, Some(change(sequence, sequence)));
            assert!(deliveries.waiting.len() <= rules.window);
        }
        for sent in start_due(&mut deliveries, now) {
            if !is_refused(sent) {
                deliveries.delivered(sent, now);
            } else if deliveries.failed(sent, failure.clone(), now, 0.5) {
                dead.push(sent);
            }
        }
        if let Some(progress) = deliveries.progress() {
            deliveries.noted(&progress);
            deliveries.set_listed(0);
        }
        now += Duration::from_millis(10);
    }
    (dead, sequence)
}

#[test]
fn memory_is_bounded_and_bad_messages_do_not_stop_the_rest() {
    let rules = DeliveryPolicy { window: 10, overtaken: 20, ..DeliveryPolicy::default() };
    let (dead, read) = with_refused(rules, |sequence| sequence == 1, &refused());
    assert!(dead.is_empty() && read > 1_000, "there is room beside one: {dead:?} of {read}");
    let (dead, read) = with_refused(rules, |sequence| sequence % 5 == 1, &refused());
    assert!(dead.starts_with(&[1, 6, 11]) && read > 500, "{dead:?} of {read}");
    let (dead, read) = with_refused(rules, |sequence| sequence > 100, &refused());
    assert!(dead.is_empty() && read < 120, "nobody takes what comes after them: {dead:?} of {read}");
    let away = Failure { is_absent: true, ..refused() };
    let (dead, _) = with_refused(rules, |sequence| sequence % 5 == 1, &away);
    assert!(dead.is_empty(), "nobody has looked at them: {dead:?}");
}

#[test]
fn a_failed_event_is_not_dead_lettered_early_while_other_events_are_only_queued() {
    let rules = DeliveryPolicy { window: 10, overtaken: 0, ..DeliveryPolicy::default() };
    let mut deliveries = offered(rules, &[1, 2, 3, 4, 5, 6, 7, 8, 9, 10]);
    assert_eq!(start_due(&mut deliveries, SECOND).len(), 8);
    deliveries.failed(1, refused(), SECOND, 0.0);
    assert_eq!(deliveries.wants(), None);
    assert_eq!(deliveries.next_at(), Some(3 * SECOND));
}

/// Offers 500 events per second for 20 s to a receiver that takes `time` per request and works on `workers` at once.
/// Returns how many it accepted and refused, and the most requests that it had open in the last 10 s.
fn under_load(time: Duration, workers: usize, fails_above: usize, feeds: usize) -> (u64, u64, usize) {
    let mut deliveries = Deliveries::new(DeliveryPolicy::default(), &DeliveryCursor::default());
    deliveries.set_feeds(feeds);
    let (mut open, mut offered, mut refusals, mut most) = (VecDeque::<(u64, Duration)>::new(), 0, 0, 0);
    for step in 1..=10_000 {
        let now = step * Duration::from_millis(2);
        while offered < u64::from(step) && deliveries.wants().is_some() {
            offered += 1;
            deliveries.offer(offered, Some(change(offered, offered)));
        }
        while let Some((sequence, _)) = open.pop_front_if(|(_, done)| *done <= now) {
            deliveries.delivered(sequence, now);
        }
        for sequence in start_due(&mut deliveries, now) {
            let free = open.len().checked_sub(workers).map_or(now, |earlier| open[earlier].1);
            if open.len() < fails_above {
                open.push_back((sequence, free + time));
            } else {
                refusals += 1;
                deliveries.failed(sequence, Failure { is_absent: true, ..refused() }, now, 0.5);
            }
        }
        most = if step > 5_000 { most.max(open.len()) } else { 0 };
    }
    (deliveries.taken, refusals, most)
}

#[test]
fn the_concurrency_grows_for_a_slow_receiver_but_not_for_one_that_struggles() {
    let time = Duration::from_millis(200);
    let (accepted, _, most) = under_load(time, usize::MAX, usize::MAX, 2);
    assert!(accepted >= 9_800 && most <= 128, "{accepted}, {most}");
    assert_eq!(under_load(time, usize::MAX, usize::MAX, 64).2, 8, "all feeds share the open files");
    let (accepted, _, most) = under_load(time, 1, usize::MAX, 1);
    assert!(accepted >= 99 && most <= 32, "a queue must not reach the timeout: {accepted}, {most}");
    let (accepted, refusals, _) = under_load(time, usize::MAX, 8, 1);
    assert!(accepted >= 700 && refusals <= accepted / 10, "{accepted}, {refusals}");
}

mod history;

#[test]
fn the_cursor_skips_other_owners_events_but_keeps_undelivered_events_open() {
    let mut deliveries = Deliveries::new(DeliveryPolicy::default(), &cursor(9, [3, 7]));
    deliveries.offer(7, Some(change(7, 1)));
    deliveries.offer(40, Some(change(40, 2)));
    deliveries.read_until(5_000);
    assert_eq!(deliveries.wants(), Some(5_000), "event 3 no longer exists");
    assert_eq!(start_due(&mut deliveries, SECOND), [7, 40]);
    deliveries.delivered(40, SECOND);
    assert_eq!(deliveries.progress().unwrap().told, cursor(5_000, [7]));
}
