//! Handles the items that arrive on the interceptor stream, and the end of the stream.

use super::*;

impl Supervisor {
    pub(super) fn stream_items(&mut self, items: Vec<StreamItem>) {
        for item in items {
            match item {
                StreamItem::Attached => self.clear_error(),
                StreamItem::Held => self.stream_held(),
                StreamItem::Request(request) => {
                    self.metrics.intercepted();
                    self.intercepted(request);
                }
                StreamItem::Ended(error) => self.stream_ended(&error),
            }
        }
    }

    /// Passes an intercepted HTLC to the core, or buffers it. Forwards only need the interceptor slot to be held. Our
    /// HTLCs also wait for the preflight checks, because a different node may have replaced the one that was checked
    /// before.
    pub(super) fn intercepted(&mut self, request: Arc<HtlcRequest>) {
        let ours = self.parts.screener.may_be_ours(request.outgoing_requested_chan_id);
        match &mut self.stream {
            Some(stream) if !stream.held || (ours && !self.is_checked) => stream.set_aside(request),
            _ => self.with_core(|core, state, now| core.intercepted(request, state, now)),
        }
    }

    pub(super) fn stream_held(&mut self) {
        let Some(stream) = &mut self.stream else { return };
        stream.held = true;
        self.held_since = Some(Instant::now());
        let empty_for = self.empty_since.take().map(|since| since.elapsed());
        self.metrics.stream_up(true, empty_for);
        let in_place_of = self.take_over.as_ref().map(|take_over| take_over.owner);
        tracing::info!(
            front_node = %self.parts.front.alias, degraded = !self.raft.quorum, in_place_of,
            empty_ms = empty_for.map(|empty_for| empty_for.as_secs_f64() * 1e3), "acquired the interceptor stream"
        );
        self.clear_error();
        self.logged_errors.forget();
        self.reaches(true);
        self.begin();
    }

    /// Starts processing HTLCs on a held stream. Until the node passes the preflight checks, only forwards are
    /// processed.
    pub(super) fn begin(&mut self) {
        let Some(stream) = self.stream.as_mut().filter(|stream| stream.held) else { return };
        let early = stream.take_early();
        let how = match (self.raft.quorum, self.assigned_since, &self.take_over) {
            _ if !self.is_checked => StreamMode::Unchecked,
            // A takeover needs no leader: this replica proposes its claim on the link once a leader is elected.
            (_, None, Some(_)) => StreamMode::Takeover,
            (false, _, _) => StreamMode::Degraded,
            (true, _, _) => StreamMode::Assigned,
        };
        let id = RequestId(rand::random());
        self.with_core(|core, state, now| core.stream_opened(id, how, state, now));
        if self.is_checked {
            self.follow_resolutions();
        }
        early.into_iter().for_each(|request| self.intercepted(request));
    }

    pub(super) fn follow_resolutions(&mut self) {
        let Some(client) = self.client.clone() else { return };
        let blocking = self.jobs.blocking.clone();
        let tasks =
            self.findings.get_or_insert_with(|| ResolutionTasks::new(client, blocking, EVENTS_QUEUED_MAX));
        let interval = self.parts.config.timing.lookup_interval;
        tasks.start_lookups(Arc::clone(&self.parts.consensus), self.parts.front.node, interval);
    }

    pub(super) fn stream_ended(&mut self, error: &LndError) {
        if matches!(error, LndError::Replaced) {
            tracing::info!(front_node = %self.parts.front.alias, "the proxy switched to another replica; reopening the stream");
            // Another replica may now be handling the outstanding HTLCs, so start over with a new stream.
            self.close_stream();
            self.open_at = Instant::now();
            return;
        }
        let held_for = self.held_since.map(|since| since.elapsed());
        if matches!(error, LndError::Refused(_)) && !self.has_old_macaroon {
            self.reaches(false);
        }
        self.close_stream();
        self.open_at = self.next_try(error, held_for);
        let text = error.to_string();
        let is_new_error = self.logged_errors.is_news(&text);
        if is_new_error || held_for.is_some() {
            tracing::warn!(front_node = %self.parts.front.alias, %error, "interceptor stream ended");
        }
        self.parts.connection.note_error(error);
        self.parts.status.write().last_error = Some(text);
    }

    /// Returns the time at which to reopen a stream that LND refused or ended.
    pub(super) fn next_try(&mut self, error: &LndError, held_for: Option<Duration>) -> Instant {
        let now = Instant::now();
        if error.is_slot_taken() {
            // Another client holds the interceptor slot right now, so any period without a holder starts after this.
            self.empty_since = Some(now);
            if let Some(take_over) = &mut self.take_over {
                take_over.tried();
                return self.started + take_over.due();
            }
            if !self.raft.quorum {
                return now + jitter(DEGRADED_RETRY);
            }
            self.await_stream();
            let since = self.assigned_since.map_or(Duration::MAX, |since| since.elapsed());
            return now + slot_retry_delay(since, jitter(self.parts.config.timing.slot_retry));
        }
        if held_for.is_some_and(|held_for| held_for >= STREAM_GOOD_AFTER) {
            self.backoff.reset();
            self.reopened = false;
        }
        if held_for.is_some() && !std::mem::replace(&mut self.reopened, true) {
            return now;
        }
        now + jitter(self.backoff.failed(matches!(error, LndError::Refused(_))))
    }

    pub(super) fn close_stream(&mut self) {
        let Some(stream) = self.stream.take() else { return };
        self.has_old_macaroon = false;
        if let Some(tasks) = &mut self.findings {
            tasks.stop_lookups();
        }
        self.held_since = None;
        self.successor = None;
        if stream.held {
            self.empty_since = (!self.is_shared()).then(Instant::now);
            self.parts.connection.note_change();
            self.metrics.stream_up(false, None);
            self.with_core(LinkCore::stream_closed);
        }
    }
}
