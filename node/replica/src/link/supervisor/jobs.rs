//! What a link waits for beside its task: consensus, LND's slow calls, elliptic curves. Results come back
//! as [`Event`]s.

use super::answers;
use crate::link::core::{Answer, Checked, EndangeredHtlc, HtlcId, Vetted};
use crate::link::lnd_calls::rescue;
use crate::link::lnd_calls::vet;
use crate::link::spans;
use mux_raft::blocking::{Blocking, Work};
use mux_raft::consensus::{Committed, Consensus, ProposeError};
use mux_raft::fault;
use mux_raft::machine::Command;
use mux_raft::trace;
use mux_raft::types::{CircuitKey, NodePubkey, PaymentHash, ReplicaId};
use muxd_front_node::LndClient;
use muxd_front_node::stream::Answers;
use muxd_lightning::htlc::HtlcRequest;
use muxd_lightning::screen::{HtlcScreener, ScreenContext};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument as _, Span};

/// Longer than consensus lets any proposal take.
const PROPOSAL_DEADLINE: Duration = Duration::from_secs(15);

/// How soon a replica asks again whether it has caught up.
const CATCH_UP_RETRY: Duration = Duration::from_millis(50);

/// How long the ends of HTLCs wait for LND's list. Its chain backend or a busy database can keep it from listing its channels
/// for minutes, and hardly from telling how HTLCs ended.
const LIST_PATIENCE: Duration = Duration::from_secs(1);

/// How often LND is asked whether it is there, after a standstill, before it is left alone for a moment.
const HEAR_TRIES: u32 = 10;

/// How long.
const HEAR_PAUSE: Duration = Duration::from_secs(1);

/// So much later than LND's answer everything that came before it has been told.
const HEARD_AFTER: Duration = Duration::from_millis(10);

/// What comes back.
pub(super) enum Event {
    /// A proposal ended.
    Proposed { id: u64, result: Result<Committed, ProposeError> },
    /// A stream's read barrier passed, or did not.
    Barrier { stream: u64, passed: bool },
    /// LND answered a question.
    Heard { number: u64 },
    /// It did not, or only with errors.
    NotHeard { number: u64 },
    /// LND was asked what is there.
    LookedUp { number: u64, vetted: Vetted },
    /// The stateless checks of these are done.
    Screened(Vec<(u64, HtlcId, Checked)>),
    /// An attempt to force-close a channel ended.
    ForceCloseEnded { chan_id: u64 },
    /// Whether LND lets this replica close channels.
    MayClose(bool),
    /// Everything committed when it was asked is applied here, or that could not be found out.
    CaughtUp(bool),
}

/// An HTLC on its way through the screener.
pub(super) struct ScreenJob {
    pub(super) number: u64,
    pub(super) htlc: HtlcId,
    pub(super) request: Arc<HtlcRequest>,
    pub(super) context: ScreenContext,
    pub(super) span: Span,
}

/// Starts them. Each ends within a deadline, and is dropped with its result once the link is gone.
pub(super) struct Jobs {
    pub(super) consensus: Arc<dyn Consensus>,
    pub(super) screener: Arc<dyn HtlcScreener>,
    pub(super) blocking: Blocking,
    pub(super) events: mpsc::Sender<Event>,
    /// LND is at a list, which can take it minutes. One for an earlier stream is of no use any more.
    pub(super) listing: Option<AbortOnDropHandle<()>>,
}

impl Jobs {
    /// `htlcs`: the spans of those it is made for, if anybody looks at spans.
    pub(super) fn propose(&self, id: u64, htlcs: &[Span], command: Command) {
        let (consensus, events) = (Arc::clone(&self.consensus), self.events.clone());
        let (span, context) = spans::proposal(htlcs);
        let proposing = async move {
            let result = timeout(PROPOSAL_DEADLINE, consensus.propose(command, None)).await;
            let result = result.unwrap_or_else(|_| Err(ProposeError::Unknown("no answer in time".into())));
            fault::point("proposal.ended");
            let _ = events.send(Event::Proposed { id, result }).await;
        };
        tokio::spawn(trace::scope(context, proposing).instrument(span));
    }

    /// Proposes something that is derived from the state again if nothing comes of it.
    pub(super) fn try_propose(&self, command: Command) {
        let consensus = Arc::clone(&self.consensus);
        tokio::spawn(async move {
            if let Ok(Err(error)) = timeout(PROPOSAL_DEADLINE, consensus.propose(command, None)).await {
                tracing::debug!(%error, "not proposed");
            }
        });
    }

    /// Lets the holder of a stream know that this replica waits for it.
    pub(super) fn await_stream(&self, holder: ReplicaId, node: NodePubkey) {
        let consensus = Arc::clone(&self.consensus);
        tokio::spawn(async move { consensus.await_stream(holder, node).await });
    }

    pub(super) fn barrier(&self, stream: u64) {
        let (consensus, events) = (Arc::clone(&self.consensus), self.events.clone());
        tokio::spawn(async move {
            let passed = passes(&*consensus).await;
            let _ = events.send(Event::Barrier { stream, passed }).await;
        });
    }

    pub(super) fn catch_up(&self) {
        let (consensus, events) = (Arc::clone(&self.consensus), self.events.clone());
        tokio::spawn(async move {
            let passed = passes(&*consensus).await;
            if !passed {
                sleep(CATCH_UP_RETRY).await;
            }
            let _ = events.send(Event::CaughtUp(passed)).await;
        });
    }

    /// Asks LND anything.
    pub(super) fn hear(&self, client: LndClient, limit: Duration, number: u64) {
        let events = self.events.clone();
        tokio::spawn(async move {
            for _ in 0..HEAR_TRIES {
                if timeout(limit, client.answers()).await.is_ok_and(|answered| answered.is_ok()) {
                    // The answer's connection brought everything else first; let those who listen tell it.
                    sleep(HEARD_AFTER).await;
                    let _ = events.send(Event::Heard { number }).await;
                    return;
                }
                sleep(CATCH_UP_RETRY).await;
            }
            sleep(HEAR_PAUSE).await;
            let _ = events.send(Event::NotHeard { number }).await;
        });
    }

    /// Asks LND whether these are there.
    pub(super) fn look_up(
        &mut self,
        client: LndClient,
        (number, with_list): (u64, bool),
        htlcs: Vec<(HtlcId, PaymentHash)>,
    ) {
        let events = self.events.clone();
        let asking = tokio::spawn(async move {
            let answer = |vetted| events.send(Event::LookedUp { number, vetted });
            if !with_list {
                let _ = answer(vet::vet(&client, None, &htlcs).await).await;
                return;
            }
            let mut listing = Box::pin(client.list_channels_patiently());
            let mut channels = timeout(LIST_PATIENCE, &mut listing).await;
            if channels.is_err() {
                let ends = vet::vet(&client, None, &htlcs).await;
                let _ = answer(Vetted { is_partial: true, ..ends }).await;
                channels = Ok(listing.await);
            }
            let channels = channels.ok().and_then(Result::ok);
            let _ = answer(vet::vet(&client, channels, &htlcs).await).await;
        });
        if with_list {
            self.listing = Some(AbortOnDropHandle::new(asking));
        }
    }

    /// The recorded verdict comes first, also when it is in the archive.
    pub(super) fn screen(&self, node: NodePubkey, jobs: Vec<ScreenJob>) {
        let (screener, consensus) = (Arc::clone(&self.screener), Arc::clone(&self.consensus));
        let (blocking, events) = (self.blocking.clone(), self.events.clone());
        tokio::spawn(async move {
            let screening =
                blocking.run(Work::Screen, move || screen_all(node, jobs, &*screener, &*consensus)).await;
            // One that panicked is never answered: LND offers what it holds again on the next stream.
            if let Ok(done) = screening {
                fault::point("offer.screened");
                // Nobody listens any more: the link is gone.
                let _ = events.send(Event::Screened(done)).await;
            }
        });
    }

    /// Words an answer, which takes long, and sends it.
    pub(super) fn answer(&self, answer: Answer, answers: Answers) {
        let (screener, blocking) = (Arc::clone(&self.screener), self.blocking.clone());
        tokio::spawn(async move {
            let worded = blocking.run(Work::Screen, move || answers::response(&answer, &*screener)).await;
            if let Ok(Ok(response)) = worded {
                fault::point("answer.worded");
                answers.send(response);
                fault::point("answer.given");
            }
        });
    }

    pub(super) fn check_close_permissions(&self, client: LndClient, alias: String) {
        let events = self.events.clone();
        tokio::spawn(async move {
            let may_close = client.may_close_channels().await;
            let _ = events.send(Event::MayClose(may_close)).await;
            if may_close && !client.may_store_preimages().await {
                rescue::warn_cannot_store_preimages(&alias);
            }
        });
    }

    pub(super) fn force_close(
        &self,
        client: LndClient,
        alias: String,
        chan_id: u64,
        htlcs: &[EndangeredHtlc],
    ) {
        let events = self.events.clone();
        let with_preimage = |htlc: &EndangeredHtlc| {
            (
                htlc.htlc_id,
                answers::preimage(&htlc.hash, &htlc.secret, htlc.preimage.as_ref(), &*self.screener).ok(),
            )
        };
        let htlcs = htlcs.iter().map(with_preimage).collect();
        tokio::spawn(async move {
            if let Err(error) = rescue::force_close(&client, &alias, chan_id, htlcs).await {
                tracing::error!(front_node = %alias, chan_id, %error, "CRITICAL: the force-close failed");
            }
            let _ = events.send(Event::ForceCloseEnded { chan_id }).await;
        });
    }
}

fn screen_all(
    node: NodePubkey,
    jobs: Vec<ScreenJob>,
    screener: &dyn HtlcScreener,
    consensus: &dyn Consensus,
) -> Vec<(u64, HtlcId, Checked)> {
    let mut done = Vec::with_capacity(jobs.len());
    for ScreenJob { number, htlc, request, context, span } in jobs {
        let screening = tracing::debug_span!(parent: &span, "screen");
        let key = CircuitKey { node, chan_id: htlc.chan_id, htlc_id: htlc.htlc_id };
        let cell = consensus.state();
        let tip = cell.read(|state| *state.archive_tip());
        let result = match cell.archive().invoice_of(&tip, &key) {
            Ok(Some(archived)) => Checked::Archived(Box::new(archived)),
            Ok(None) => Checked::Screened(screening.in_scope(|| screener.screen(&request, &context))),
            // The replica stops for it; until then, silence is safe.
            Err(error) => {
                tracing::error!(circuit_key = %key, %error, "cannot look up the verdict of an HTLC");
                continue;
            }
        };
        done.push((number, htlc, result));
    }
    done
}

async fn passes(consensus: &dyn Consensus) -> bool {
    matches!(timeout(PROPOSAL_DEADLINE, consensus.read_barrier()).await, Ok(Ok(_)))
}
