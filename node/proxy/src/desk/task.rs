//! The task that sits in LND's seat: it hears LND, the clients and the clock, and sends what [`Seat`] says.
//!
//! Nothing here waits for a client: LND forwards nothing for the whole node while its interceptor does not read.

use super::news::{News, follow};
use super::retries::{RETRY, Retries, connect};
use super::{EVENTS_MAX, End, Event, OFFERS_MAX, Place, Standing, Told, away};
use crate::measure::Measure;
use crate::seat::{ClientId, Offer, Output, Seat};
use bytes::Bytes;
use muxd_front_node::{LndClient, LndError, Neighbour, Refusal};
use muxd_front_node::{
    Told as Troubles, stream::Answers as LndAnswers, stream::Stream as Interception, stream::StreamItem,
};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

/// Between looks at time limits.
const TICK: Duration = Duration::from_millis(50);

/// The seat is the proxy's for good. Earlier LND's refusal may still be on its way.
const SETTLED_AFTER: Duration = Duration::from_secs(1);

pub(super) struct Task {
    pub(super) seat: Seat,
    /// For clients that sit down.
    pub(super) events: mpsc::Sender<Event>,
    pub(super) clients: BTreeMap<ClientId, (mpsc::Sender<Told>, End)>,
    pub(super) last_client: u64,
    pub(super) began: Instant,
    pub(super) lnd: Arc<RwLock<Option<LndClient>>>,
    pub(super) stands: watch::Sender<Standing>,
    /// Why there was no seat, since there was one for good.
    pub(super) troubles: Troubles,
    /// Since when there is one, until that is for good.
    pub(super) settles_since: Option<Instant>,
    pub(super) measure: Measure,
}

/// LND's stream, open or being opened, and what is heard beside it.
struct Up {
    client: LndClient,
    stream: Interception,
    /// Ends with it.
    closed: oneshot::Receiver<()>,
    news: mpsc::Receiver<News>,
    /// Has LND's list of HTLCs asked for.
    ask: Arc<Notify>,
    /// Has everything else asked for: nothing shall be on its way before the call for the seat.
    seated: Arc<Notify>,
    _follower: AbortOnDropHandle<()>,
}

impl Task {
    pub(super) async fn run(
        mut self,
        lnd: Neighbour,
        client: Option<LndClient>,
        mut events: mpsc::Receiver<Event>,
    ) {
        let mut connecting = match client {
            Some(client) => Box::pin(std::future::ready(Ok(client))),
            None => connect(lnd.clone(), Duration::ZERO, false),
        };
        let mut retries = Retries::new();
        let mut up: Option<Up> = None;
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                client = &mut connecting, if up.is_none() => match client {
                    Ok(client) => up = Some(self.sit_down(client, lnd.clone())),
                    Err(error) => {
                        let is_unusable = matches!(error, LndError::Refused(Refusal::InterceptorNotRequired));
                        self.stays_away(&error);
                        connecting = connect(lnd.clone(), RETRY, is_unusable);
                    }
                },
                Some(heard) = hear(&mut up) => match heard {
                    Heard::Stream(StreamItem::Held) => {
                        self.held(&mut up);
                        self.ask_for_list(up.as_ref());
                    }
                    Heard::Stream(StreamItem::Request(offer)) => {
                        self.seat.offered(self.began.elapsed(), compact(offer));
                    }
                    Heard::Stream(StreamItem::Ended(error)) => {
                        let was_held = up.take().is_some_and(|up| up.stream.held);
                        self.lost(&error);
                        connecting = connect(lnd.clone(), retries.next(was_held), false);
                    }
                    Heard::Beside(News::NotRequired) => {
                        up = None;
                        self.lost(&Refusal::InterceptorNotRequired.into());
                        connecting = connect(lnd.clone(), RETRY, true);
                    }
                    Heard::Beside(news) => self.learn(news),
                },
                event = events.recv() => match event {
                    Some(Event::Resign(free)) => {
                        if let Some(up) = up.take() {
                            up.leave().await;
                        }
                        let _ = free.send(());
                        return;
                    }
                    Some(event) => {
                        let is_held = up.as_ref().is_some_and(|up| up.stream.held);
                        self.event(event, is_held);
                    }
                    None => return,
                },
                _ = tick.tick() => {
                    let now = self.began.elapsed();
                    self.seat.tick(now);
                    self.measure.look(&self.seat, now);
                    self.settle();
                    self.ask_for_list(up.as_ref());
                }
            }
            self.send(up.as_ref().map(|up| &up.stream.answers));
        }
    }
}

impl Up {
    /// Returns when LND has heard it.
    async fn leave(self) {
        drop(self.stream);
        let _ = self.closed.await;
        let _ = self.client.hears().await;
    }
}

impl Task {
    /// LND answers: the seat is asked for, and everything else only afterwards.
    fn sit_down(&self, client: LndClient, lnd: Neighbour) -> Up {
        let (told, news) = mpsc::channel(EVENTS_MAX);
        let ask = Arc::new(Notify::new());
        let follower = Box::pin(follow(client.clone(), lnd, told, Arc::clone(&ask)));
        let seated = Arc::new(Notify::new());
        let is_seated = Arc::clone(&seated);
        let (open, closed) = oneshot::channel();
        *self.lnd.write() = Some(client.clone());
        Up {
            stream: Interception::open(client.clone(), open),
            client,
            closed,
            news,
            ask,
            seated,
            _follower: AbortOnDropHandle::new(tokio::spawn(async move {
                is_seated.notified().await;
                follower.await;
            })),
        }
    }

    /// The seat is ours. What was there before is asked for only after that.
    fn held(&mut self, up: &mut Option<Up>) {
        if let Some(up) = up {
            self.measure.seat(true);
            self.settles_since = Some(Instant::now());
            up.stream.held = true;
            up.seated.notify_one();
            self.stands.send_replace(Standing::Held);
        }
    }

    /// What goes wrong from now on is news.
    fn settle(&mut self) {
        if self.settles_since.is_some_and(|since| since.elapsed() >= SETTLED_AFTER) {
            self.settles_since = None;
            self.troubles.forget();
            tracing::info!("sits in LND's interceptor seat");
        }
    }

    /// If the seat needs it. That takes a look at every HTLC, and there can be many.
    fn ask_for_list(&mut self, up: Option<&Up>) {
        if let Some(up) = up.filter(|up| up.stream.held)
            && self.seat.asks_for_list(self.began.elapsed())
        {
            up.ask.notify_one();
        }
    }

    fn lost(&mut self, error: &LndError) {
        *self.lnd.write() = None;
        self.stays_away(error);
        let why = Status::unavailable(format!("LND's own stream has ended: {error}"));
        self.seat.stream_ended(self.began.elapsed(), &why);
    }

    /// Told once for each reason, also if they take turns.
    fn stays_away(&mut self, error: &LndError) {
        self.measure.seat(false);
        self.settles_since = None;
        let why = match error {
            LndError::Refused(_) => Standing::Refused(error.to_string()),
            _ => Standing::Away(error.to_string()),
        };
        self.stands.send_replace(why);
        if self.troubles.is_news(&error.to_string()) {
            tracing::warn!(%error, "no seat at LND: it is tried again and again, and LND offers everything anew then");
        }
    }

    fn learn(&mut self, news: News) {
        let now = self.began.elapsed();
        match news {
            News::Block(height) => self.seat.block(height),
            News::Listed(took, listing, forwarded) => self.seat.listed(now, took, (&listing, &forwarded)),
            News::Committed(chan_id, commitment) => self.seat.committed(now, chan_id, &commitment),
            News::NoRecords if self.seat.has_cluster() => {
                let why = Refusal::ResolutionsNotStored;
                tracing::warn!(%why, "replicas cannot use this LND, and only HTLCs for others pass");
                self.stands.send_replace(Standing::HeldForOthers(why.to_string()));
            }
            News::NoRecords => {}
            News::NotRequired => unreachable!("see `run`"),
        }
    }

    fn event(&mut self, event: Event, is_held: bool) {
        let now = self.began.elapsed();
        match event {
            Event::Sit { role, sits } => {
                self.last_client = self.last_client.saturating_add(1);
                let id = ClientId(self.last_client);
                let seated = if is_held { self.seat.connect(now, id, role) } else { Err(away()) };
                let place = seated.map(|()| {
                    let (tell, told) = mpsc::channel(OFFERS_MAX);
                    let end = End::default();
                    self.clients.insert(id, (tell, Arc::clone(&end)));
                    Place { id, events: self.events.clone(), told, end }
                });
                // Whoever has gone meanwhile leaves by dropping it.
                let _ = sits.send(place);
            }
            Event::Answered(client, answer, came) => {
                self.seat.answered(now, client, answer);
                Measure::judged(came);
            }
            Event::Claimed(client, at) => self.seat.claimed(client, at),
            Event::Left(client) => self.left(client),
            Event::Resign(_) => unreachable!("see `run`"),
        }
    }

    fn left(&mut self, client: ClientId) {
        self.clients.remove(&client);
        self.seat.disconnect(self.began.elapsed(), client);
    }

    /// Sends what is due, without waiting for anybody.
    fn send(&mut self, answers: Option<&LndAnswers>) {
        loop {
            let outputs = self.seat.take_outputs();
            if outputs.is_empty() {
                return;
            }
            for output in outputs {
                match output {
                    Output::Answer(answer) => {
                        Measure::answered(&answer.action);
                        answers.into_iter().for_each(|answers| answers.send(answer.clone()));
                    }
                    Output::Offer(client, offer) => self.tell(client, Told::Offer(offer)),
                    Output::Served(client, is_served) => self.tell(client, Told::Served(is_served)),
                    Output::End(client, status) => self.show_out(client, status),
                }
            }
        }
    }

    fn tell(&mut self, client: ClientId, what: Told) {
        let Some((told, _)) = self.clients.get(&client) else { return };
        if let Err(mpsc::error::TrySendError::Full(_)) = told.try_send(what) {
            let why = "too many HTLCs wait to be read: read them without waiting for anything";
            self.show_out(client, Status::resource_exhausted(why));
            self.seat.disconnect(self.began.elapsed(), client);
        }
    }

    fn show_out(&mut self, client: ClientId, status: Status) {
        // With its sender gone the client's stream ends, and looks why.
        if let Some((_, end)) = self.clients.remove(&client) {
            *end.write() = Some(status);
        }
    }
}

/// Without the buffer in which it came, which is many times as large.
fn compact(offer: Offer) -> Offer {
    let mut offer = Arc::unwrap_or_clone(offer);
    let own = |bytes: &mut Bytes| *bytes = Bytes::copy_from_slice(bytes);
    [&mut offer.onion_blob, &mut offer.payment_hash].into_iter().for_each(own);
    offer.custom_records.values_mut().chain(offer.in_wire_custom_records.values_mut()).for_each(own);
    Arc::new(offer)
}

/// What comes from LND.
enum Heard {
    Stream(StreamItem),
    Beside(News),
}

/// `None`: there is no connection.
async fn hear(up: &mut Option<Up>) -> Option<Heard> {
    let Up { stream, news, .. } = up.as_mut()?;
    tokio::select! {
        Some(item) = stream.items.recv() => Some(Heard::Stream(item)),
        Some(news) = news.recv() => Some(Heard::Beside(news)),
        else => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seat::{Patience, Role};
    use muxd_lightning::htlc::{HtlcId, HtlcRequest};
    use tonic::Code;

    /// On chain: everybody is asked about it at the same time.
    fn offer(htlc_id: u64) -> Offer {
        Arc::new(HtlcRequest {
            id: Some(HtlcId { chan_id: 1, htlc_id }),
            incoming_expiry: 900,
            auto_fail_height: 900,
            ..HtlcRequest::default()
        })
    }

    /// With two interceptors.
    fn task(events: mpsc::Sender<Event>) -> Task {
        Task {
            seat: Seat::new(vec![Patience::Required; 2], false),
            events,
            clients: BTreeMap::new(),
            last_client: 0,
            began: Instant::now(),
            lnd: Arc::default(),
            stands: watch::channel(Standing::Held).0,
            troubles: Troubles::default(),
            settles_since: None,
            measure: Measure::new(Vec::new()),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn troubles_are_told_once_until_the_seat_is_had_for_good() {
        let mut task = task(mpsc::channel(1).0);
        let taken = LndError::from_status("HtlcInterceptor", "a:1", &Status::unknown("it is taken"));
        let is_told_again = |task: &mut Task| task.troubles.is_news(&taken.to_string());
        task.stays_away(&taken);
        task.settles_since = Some(Instant::now());
        task.settle();
        assert!(!is_told_again(&mut task), "the refusal may be on its way");
        tokio::time::sleep(SETTLED_AFTER).await;
        task.settle();
        assert!(is_told_again(&mut task));
    }

    #[tokio::test]
    async fn one_that_does_not_read_is_shown_out_and_stops_nobody_else() {
        let (events, _heard) = mpsc::channel(EVENTS_MAX);
        let mut task = task(events);
        let mut sit = |place| {
            let (sits, mut seated) = oneshot::channel();
            task.event(Event::Sit { role: Role::Interceptor(place), sits }, true);
            seated.try_recv().unwrap().unwrap()
        };
        let (slow, mut quick) = (sit(0), sit(1));
        for number in 0..=u64::try_from(OFFERS_MAX).unwrap() {
            assert!(slow.end.read().is_none(), "it has room for {number}");
            task.seat.offered(Duration::ZERO, offer(number));
            task.send(None);
            assert!(matches!(quick.told.try_recv(), Ok(Told::Offer(_))), "{number}");
        }
        assert_eq!(slow.end.read().as_ref().map(Status::code), Some(Code::ResourceExhausted));
        assert!(quick.end.read().is_none());
    }
}
