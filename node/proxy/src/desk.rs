//! LND's seat and those who share it: how clients come to it and what they are told.
//!
//! * `task`: sits there, and lets [`Seat`](super::seat::Seat) say what goes where. `retries`: when it tries again. `news`: what LND tells
//!   beside its offers.

mod news;
mod retries;
mod task;

use super::measure::Measure;
use super::seat::{ClientId, Offer, Patience, Role, Seat};
use mux_raft::types::LogIndex;
use muxd_front_node::Told as Troubles;
use muxd_front_node::{LndClient, Neighbour};
use muxd_lightning::htlc::Resolution;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;
use task::Task;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// Offers that a client has not read yet. One that is slower than this is shown out: LND has no more than some ten thousand.
const OFFERS_MAX: usize = 65_536;

/// Things that happened and were not looked at yet.
const EVENTS_MAX: usize = 4_096;

/// What a client is told.
pub(super) enum Told {
    /// An HTLC that it may answer.
    Offer(Offer),
    /// A replica: whether it is served from now on.
    Served(bool),
}

/// What others tell the task.
enum Event {
    Sit {
        role: Role,
        sits: oneshot::Sender<Result<Place, Status>>,
    },
    /// With when it came.
    Answered(ClientId, Result<Resolution, Status>, Instant),
    Claimed(ClientId, LogIndex),
    Left(ClientId),
    /// LND's seat is to be left; answered when it is free.
    Resign(oneshot::Sender<()>),
}

/// What the process has to know of the seat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// It is not the proxy's, for this reason.
    Away(String),
    /// LND must be changed first, or the proxy's macaroon.
    Refused(String),
    /// The proxy sits in it.
    Held,
    /// The same, but replicas cannot use this LND, for this reason.
    HeldForOthers(String),
}

/// Why a client's stream was ended here.
pub(super) type End = Arc<RwLock<Option<Status>>>;

/// For those who bring clients. Clones bring them to the same seat.
#[derive(Clone)]
pub(super) struct Desk {
    events: mpsc::Sender<Event>,
    /// LND's connection, while there is one.
    lnd: Arc<RwLock<Option<LndClient>>>,
    standing: watch::Receiver<Standing>,
}

/// A client's stream. Dropped: the client has left.
pub(super) struct Place {
    id: ClientId,
    events: mpsc::Sender<Event>,
    /// What it is told.
    pub(super) told: mpsc::Receiver<Told>,
    /// Why it is told no more, if not because of the client.
    pub(super) end: End,
}

impl Desk {
    /// Starts the task, which ends with the token. The interceptors have names.
    /// `has_cluster`: replicas may come, and virtual scids are theirs. `client`: reached already.
    pub(super) fn start(
        lnd: Neighbour,
        interceptors: Vec<(String, Patience)>,
        has_cluster: bool,
        client: Option<LndClient>,
        stop: CancellationToken,
    ) -> Self {
        let (events, heard) = mpsc::channel(EVENTS_MAX);
        let (stands, standing) = watch::channel(Standing::Away("LND was not reached yet".into()));
        let connection = Arc::default();
        let (names, patience) = interceptors.into_iter().unzip();
        let task = Task {
            seat: Seat::new(patience, has_cluster),
            events: events.clone(),
            clients: BTreeMap::new(),
            last_client: 0,
            began: Instant::now(),
            lnd: Arc::clone(&connection),
            stands,
            troubles: Troubles::default(),
            settles_since: None,
            measure: Measure::new(names),
        };
        let task = Box::pin(task.run(lnd, client, heard));
        tokio::spawn(async move { stop.run_until_cancelled(task).await });
        Self { events, lnd: connection, standing }
    }

    /// Whether the proxy has LND's seat.
    pub(super) fn standing(&self) -> watch::Receiver<Standing> {
        self.standing.clone()
    }

    /// LND's connection.
    ///
    /// # Errors
    /// UNAVAILABLE while there is none.
    pub(super) fn lnd(&self) -> Result<LndClient, Status> {
        self.lnd.read().clone().ok_or_else(away)
    }

    /// A client's stream begins.
    ///
    /// # Errors
    /// As LND refuses it.
    pub(super) async fn sit(&self, role: Role) -> Result<Place, Status> {
        let (sits, place) = oneshot::channel();
        self.events.send(Event::Sit { role, sits }).await.map_err(|_| away())?;
        place.await.map_err(|_| away())?
    }
}

impl Desk {
    /// Leaves LND's seat for good, and returns when it is free. The clients' streams end.
    pub(super) async fn resign(&self) {
        let (free, is_free) = oneshot::channel();
        if self.events.send(Event::Resign(free)).await.is_ok() {
            let _ = is_free.await;
        }
    }
}

impl Place {
    /// Tells who answers.
    pub(super) fn answers(&self) -> Answers {
        Answers { id: self.id, events: self.events.clone() }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let (events, left) = (self.events.clone(), Event::Left(self.id));
        if let Err(mpsc::error::TrySendError::Full(left)) = events.try_send(left) {
            tokio::spawn(async move { events.send(left).await });
        }
    }
}

/// Takes a client's answers.
pub(super) struct Answers {
    id: ClientId,
    events: mpsc::Sender<Event>,
}

impl Answers {
    pub(super) async fn send(&self, answer: Result<Resolution, Status>) {
        // Nobody hears it when the proxy ends, and LND offers the HTLC again.
        let _ = self.events.send(Event::Answered(self.id, answer, Instant::now())).await;
    }

    /// A replica says where the log gave it the link.
    pub(super) async fn claim(&self, at: LogIndex) {
        let _ = self.events.send(Event::Claimed(self.id, at)).await;
    }
}

fn away() -> Status {
    Status::unavailable("the proxy does not reach its LND, or LND is still starting")
}
