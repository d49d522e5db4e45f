//! The times of sending. Those of the cutoff are in `core`, because they are part of a proof.

use std::time::Duration;

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

// The start of a payment

/// The time from a call's arrival in which its payment must be committed. A replica cannot notice that a client behind
/// a partition has given up, so a call that tracks waits this long before it reports a failure.
pub const START_WITHIN: Duration = ms(3_000);
/// How long a call waits for its turn, and an attempt for HTLC slots before it is replaced.
pub(super) const TURN_WAIT: Duration = ms(1_000);
/// The longest survey. A node that has not answered by then is slow.
pub(super) const SURVEY_LIMIT: Duration = ms(1_500);
/// How long a survey waits for fee estimates after the other answers.
pub(super) const QUOTE_WAIT: Duration = ms(15);
/// The age at which a fee estimate is requested again, and the age at which it is no longer used.
pub(super) const QUOTE_FRESH: Duration = ms(10_000);
pub(super) const QUOTE_USABLE: Duration = ms(600_000);

// Calls and commits

/// The limit for a lookup that a caller or a request waits for.
pub(super) const LOOKUP_TIMEOUT: Duration = ms(3_000);
/// The limit for any other call or commit. It exceeds a proxy's checks.
pub(super) const CALL_TIMEOUT: Duration = ms(10_000);
/// The limit for one page of a node's history, and for the commits that follow from it.
pub(super) const PAGE_TIMEOUT: Duration = ms(60_000);
/// The pause before a proposal or a lookup is repeated.
pub(super) const RETRY_PAUSE: Duration = ms(100);

// A payment in flight

/// The interval at which an unclear attempt's record is read.
pub(super) const POLL_INTERVAL: Duration = ms(1_000);
/// How long a replica leaves a failure for lack of a route to the sender, which alone knows the failed HTLCs, and
/// whether it restricted the request.
pub(super) const SENDER_FIRST: Duration = ms(500);
/// How long an attempt may go without confirmation from LND before it is in doubt. A cutoff takes less.
pub(super) const DOUBT_AFTER: Duration = ms(120_000);
/// The first and the longest interval between checks for HTLC slots or new HTLCs.
pub(super) const CHECK_MIN: Duration = ms(25);
pub(super) const CHECK_MAX: Duration = ms(200);
/// What each payment ahead in the queue, and each open stream, adds to that interval, so that thousands cost little.
pub(super) const CHECK_PER_PAYMENT: Duration = ms(2);
pub(super) const CHECK_PER_STREAM: Duration = Duration::from_micros(500);

// In the background

/// A longer gap between two ticks means that the process was paused. Requests then count as old for one more tick.
pub(super) const PAUSE_MIN: Duration = ms(3_000);
pub(super) const TICK: Duration = ms(1_000);
/// The interval at which each paying macaroon is checked.
pub(super) const PROBE_INTERVAL: Duration = ms(5_000);
/// How long a routine procedure may cause an obstacle, such as a reload of the proxy or a join. It exceeds a link's backoff.
pub(super) const ROUTINE_MAX: Duration = ms(15_000);
/// How far a front node's clock may be behind this replica's in a reconciliation.
pub(super) const CLOCK_LAG_MAX: Duration = ms(120_000);
