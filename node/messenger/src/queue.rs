//! Decides which replica gets each incoming message. It does no I/O, and times come from a monotonic clock.

#[cfg(test)]
mod tests;

use muxd_common::rate::{Rate, RateLimiter};
use muxd_offers::message::OnionMessage;
use secp256k1::PublicKey;
use std::collections::BTreeMap;
use std::time::Duration;

/// The limits of the queue. The oldest request is dropped at each.
const REQUESTS_MAX: usize = 1_000;
const BYTES_MAX: usize = 4 << 20;
const AGE_MAX: Duration = Duration::from_secs(30);

/// The rate limit, which is about the rate at which LND relays replies. A large request counts once for every
/// [`BYTES_PER_REQUEST`].
const REQUESTS: Rate = Rate::per_second(40, 4);
const BYTES_PER_REQUEST: usize = 4_096;

/// A burst is spread over at most this time, because answering it at once would take the replicas' CPUs from HTLCs.
pub(crate) const TURN_WAIT_MAX: Duration = Duration::from_secs(3);

/// How many unconfirmed requests a replica may have. They fill only a small part of the HTTP/2 connection's window, which
/// HTLCs may share.
const WINDOW: usize = 8;

/// How long a request stays with one replica before another gets it too.
const REDELIVERY_DELAY: Duration = Duration::from_secs(1);

/// The limits on expected replies. A recipient knows its reply path, and could otherwise flood a replica.
const REPLY_PATHS_MAX: usize = 4_096;
const REPLY_WAIT: Duration = Duration::from_secs(120);
const REPLIES_PER_PATH_MAX: u8 = 8;

/// Identifies one replica's `Exchange` call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ExchangeId(pub(crate) u64);

/// What happens to a message.
#[derive(Debug)]
pub(crate) enum Output {
    Request { to: ExchangeId, id: u64, message: OnionMessage, is_redelivery: bool },
    Reply { to: ExchangeId, message: OnionMessage },
    Dropped(DropReason),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DropReason {
    UnknownPath,
    RateLimited,
    QueueFull,
    Expired,
}

struct Request {
    message: OnionMessage,
    arrived_at: Duration,
    turn_at: Duration,
    /// The replica that got the request last, and when.
    delivery: Option<(ExchangeId, Duration)>,
}

#[derive(Default)]
struct Replica {
    takes_requests: bool,
    /// The delivery time of each request that this replica has not confirmed, even if another one has.
    unconfirmed: BTreeMap<u64, Duration>,
    confirmed_at: Duration,
}

impl Replica {
    fn is_silent(&self, now: Duration) -> bool {
        self.unconfirmed.values().any(|at| self.confirmed_at.max(*at) + REDELIVERY_DELAY <= now)
    }
}

struct ReplyPath {
    to: ExchangeId,
    until: Duration,
    replies_left: u8,
}

/// The requests that no replica has confirmed yet, and the replies that replicas expect.
pub(crate) struct Queue {
    request_path_key: PublicKey,
    rate: RateLimiter,
    requests: BTreeMap<u64, Request>,
    last_id: u64,
    bytes: usize,
    replicas: BTreeMap<ExchangeId, Replica>,
    reply_paths: BTreeMap<PublicKey, ReplyPath>,
    outputs: Vec<Output>,
}

impl Queue {
    pub(crate) fn new(request_path_key: PublicKey) -> Self {
        Self {
            request_path_key,
            rate: RateLimiter::default(),
            requests: BTreeMap::new(),
            last_id: 0,
            bytes: 0,
            replicas: BTreeMap::new(),
            reply_paths: BTreeMap::new(),
            outputs: Vec::new(),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(crate) fn attach(&mut self, exchange: ExchangeId) {
        self.replicas.insert(exchange, Replica::default());
    }

    pub(crate) fn detach(&mut self, exchange: ExchangeId) {
        self.replicas.remove(&exchange);
        self.reply_paths.retain(|_, path| path.to != exchange);
    }

    /// A replica that stops taking requests gives back those that it has.
    pub(crate) fn set_takes_requests(&mut self, exchange: ExchangeId, takes_requests: bool) {
        let Some(replica) = self.replicas.get_mut(&exchange) else { return };
        replica.takes_requests = takes_requests;
        if !takes_requests {
            replica.unconfirmed.clear();
        }
    }

    /// Records that a replica has answered or discarded a request.
    pub(crate) fn confirm(&mut self, exchange: ExchangeId, id: u64, now: Duration) {
        let Some(replica) = self.replicas.get_mut(&exchange) else { return };
        replica.confirmed_at = now;
        if replica.unconfirmed.remove(&id).is_some() {
            self.remove(id);
        }
    }

    /// Directs the messages with this path key to one replica. At the limit, it forgets the oldest path.
    pub(crate) fn expect_reply(&mut self, path_key: PublicKey, to: ExchangeId, now: Duration) {
        let path = ReplyPath { to, until: now + REPLY_WAIT, replies_left: REPLIES_PER_PATH_MAX };
        self.reply_paths.retain(|_, path| now < path.until);
        if self.reply_paths.len() >= REPLY_PATHS_MAX
            && let Some((&oldest, _)) = self.reply_paths.iter().min_by_key(|(_, path)| path.until)
        {
            self.reply_paths.remove(&oldest);
        }
        self.reply_paths.insert(path_key, path);
    }

    /// Takes a message from the node.
    pub(crate) fn receive(&mut self, message: OnionMessage, now: Duration) {
        if message.path_key == self.request_path_key {
            return self.enqueue(message, now);
        }
        let output = match self.reply_paths.get_mut(&message.path_key).filter(|path| now < path.until) {
            Some(path) if path.replies_left > 0 => {
                path.replies_left -= 1;
                Output::Reply { to: path.to, message }
            }
            Some(_) => Output::Dropped(DropReason::RateLimited),
            None => Output::Dropped(DropReason::UnknownPath),
        };
        self.outputs.push(output);
    }

    /// Returns what to do. Call it after each change, and regularly unless the queue is empty.
    pub(crate) fn poll(&mut self, now: Duration) -> Vec<Output> {
        while let Some((&id, oldest)) = self.requests.first_key_value() {
            let is_full = self.requests.len() > REQUESTS_MAX || self.bytes > BYTES_MAX;
            if !is_full && now < oldest.arrived_at + AGE_MAX {
                break;
            }
            self.remove(id);
            self.outputs.push(Output::Dropped(if is_full {
                DropReason::QueueFull
            } else {
                DropReason::Expired
            }));
        }
        for replica in self.replicas.values_mut() {
            replica.unconfirmed.retain(|_, at| now < *at + AGE_MAX);
        }
        self.deliver(now);
        std::mem::take(&mut self.outputs)
    }

    fn enqueue(&mut self, message: OnionMessage, now: Duration) {
        let bytes = message.packet.len();
        let requests = bytes.div_ceil(BYTES_PER_REQUEST).max(1) as u64;
        let Some(wait) = self.rate.reserve(REQUESTS, requests, TURN_WAIT_MAX, now) else {
            return self.outputs.push(Output::Dropped(DropReason::RateLimited));
        };
        self.last_id += 1;
        self.bytes += bytes;
        self.requests
            .insert(self.last_id, Request { message, arrived_at: now, turn_at: now + wait, delivery: None });
    }

    fn remove(&mut self, id: u64) {
        self.bytes -= self.requests.remove(&id).map_or(0, |request| request.message.packet.len());
    }

    /// Gives each request that is due to the least busy replica that does not have it.
    fn deliver(&mut self, now: Duration) {
        // If all replicas seem silent, their requests are probably slow to answer, and must not hold up the others.
        let are_all_silent = self.replicas.values().all(|one| !one.takes_requests || one.is_silent(now));
        let is_ready = |one: &Replica| {
            one.takes_requests && one.unconfirmed.len() < WINDOW && (are_all_silent || !one.is_silent(now))
        };
        for (&id, request) in &mut self.requests {
            if now < request.turn_at || !self.replicas.values().any(is_ready) {
                break;
            }
            let has_it = |one: &Replica| one.unconfirmed.contains_key(&id);
            if let Some((holder, at)) = request.delivery
                && now < at + REDELIVERY_DELAY
                && self.replicas.get(&holder).is_some_and(has_it)
            {
                continue;
            }
            let ready = self.replicas.iter_mut().filter(|(_, one)| is_ready(one) && !has_it(one));
            if let Some((&to, replica)) =
                ready.min_by_key(|(_, one)| (one.unconfirmed.len(), one.confirmed_at))
            {
                replica.unconfirmed.insert(id, now);
                let is_redelivery = request.delivery.replace((to, now)).is_some();
                self.outputs.push(Output::Request {
                    to,
                    id,
                    message: request.message.clone(),
                    is_redelivery,
                });
            }
        }
    }
}
