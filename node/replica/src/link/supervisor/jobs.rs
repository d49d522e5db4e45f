//! The background work of a link: consensus calls, slow LND calls and elliptic-curve operations. Each result returns to
//! the supervisor as a [`JobResult`].

use super::answers;
use crate::link::core::{EndangeredHtlc, HtlcId, HtlcResponse, LookupResult, ScreenResult};
use crate::link::journal::DecisionSource;
use crate::link::lnd_calls::discounts::{DiscountLookups, UnderpaidHtlc};
use crate::link::lnd_calls::lookup;
use crate::link::lnd_calls::rescue;
use crate::link::spans;
use crate::link::view::CurrentConnection;
use mux_raft::blocking::{BlockingRunner, BlockingWork};
use mux_raft::consensus::{Committed, Consensus, ProposeError};
use mux_raft::fault;
use mux_raft::machine::Command;
use mux_raft::machine::model::InvoiceKind;
use mux_raft::trace;
use mux_raft::types::{CircuitKey, Msat, NodePubkey, PaymentHash, ReplicaId};
use muxd_common::task;
use muxd_front_node::LndClient;
use muxd_front_node::stream::AnswerSender;
use muxd_lightning::htlc::{BLINDED_MARK, HtlcAction, HtlcRequest, Resolution};
use muxd_lightning::screen::Screened;
use muxd_lightning::screen::{HtlcScreener, RejectCause, ScreenContext};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument as _, Span};

/// Timeout for a proposal or read barrier. It is longer than the consensus layer's own timeout.
const PROPOSAL_DEADLINE: Duration = Duration::from_secs(15);

/// Delay before retrying a failed catch-up barrier or round trip to LND.
const CATCH_UP_RETRY: Duration = Duration::from_millis(50);

/// Time to wait for `ListChannels` before looking up resolutions without it. A stalled chain backend or a busy database
/// can block that call for minutes, but rarely blocks resolution lookups.
const LIST_WAIT: Duration = Duration::from_secs(1);

/// Number of consecutive attempts at the round trip to LND after a process stall.
const HEAR_TRIES: u32 = 10;

/// Delay after `HEAR_TRIES` failed attempts, before the next series.
const HEAR_PAUSE: Duration = Duration::from_secs(1);

/// Time to wait after LND's response, so that the events that LND sent before it reach the supervisor first.
const HEARD_AFTER: Duration = Duration::from_millis(10);

pub(super) enum JobResult {
    Proposed {
        id: u64,
        result: Result<Committed, ProposeError>,
    },
    Barrier {
        stream: u64,
        passed: bool,
    },
    /// A round trip to LND completed.
    Heard {
        number: u64,
    },
    /// Every attempt at a round trip to LND failed or timed out.
    NotHeard {
        number: u64,
    },
    /// A lookup of unverified HTLCs returned a result.
    LookedUp {
        number: u64,
        lookup_result: LookupResult,
    },
    /// The stateless validation of these HTLCs completed.
    Screened(Vec<(u64, HtlcId, ScreenResult)>),
    ForceCloseEnded {
        chan_id: u64,
    },
    /// A proxy has settled this HTLC on chain, or the close of its channel has confirmed.
    SettledOnChain(HtlcId),
    /// The permission check returned whether the macaroon permits closing channels.
    MayClose(bool),
    /// The catch-up read barrier passed (`true`) or failed.
    CaughtUp(bool),
}

pub(super) struct ScreenJob {
    pub(super) number: u64,
    pub(super) htlc: HtlcId,
    pub(super) request: Arc<HtlcRequest>,
    pub(super) context: ScreenContext,
    pub(super) span: Span,
}

/// The results of a batch of [`ScreenJob`]s, by job number and HTLC.
#[derive(Default)]
struct ScreenedBatch {
    done: Vec<(u64, HtlcId, ScreenResult)>,
    /// The HTLCs whose validation needs their channel's inbound discount.
    underpaid: Vec<(u64, HtlcId, UnderpaidHtlc)>,
}

/// Starts background jobs. Each job has a timeout, and its result is discarded if the link has stopped.
pub(super) struct JobSpawner {
    pub(super) consensus: Arc<dyn Consensus>,
    pub(super) screener: Arc<dyn HtlcScreener>,
    pub(super) blocking: BlockingRunner,
    pub(super) events: mpsc::Sender<JobResult>,
    /// The running `ListChannels` lookup, which can take minutes. Replacing this handle aborts the previous lookup.
    pub(super) listing: Option<AbortOnDropHandle<()>>,
    /// The checks of the current connection and macaroon, which retry until LND responds.
    pub(super) permission_checks: JoinSet<()>,
    pub(super) decisions: DecisionSource,
    pub(super) discounts: DiscountLookups,
}

impl JobSpawner {
    /// Proposes a command. `htlcs` contains the spans of its HTLCs if tracing is enabled. `proxy` is set if the command
    /// first needs its journal.
    pub(super) fn propose(&self, id: u64, htlcs: &[Span], command: Command, proxy: Option<LndClient>) {
        let (receipts, events) = (self.decisions.receipts.clone(), self.events.clone());
        let (span, context) = spans::proposal(htlcs);
        let proposing = async move {
            let proposal = async {
                if let Some(proxy) = proxy {
                    let written = Box::pin(receipts.prepare(&proxy, &command)).await;
                    written.map_err(|error| {
                        ProposeError::Unavailable(format!("cannot use the journal: {error}"))
                    })?;
                }
                receipts.consensus.propose(command, None).await
            };
            let result = timeout(PROPOSAL_DEADLINE, proposal).await;
            let result =
                result.unwrap_or_else(|_| Err(ProposeError::Unknown("the proposal timed out".into())));
            fault::point("proposal.ended");
            let _ = events.send(JobResult::Proposed { id, result }).await;
        };
        task::spawn(trace::scope(context, proposing).instrument(span));
    }

    /// Sends a SETTLE response with the invoice's receipt and its decision. Only the replay of a finished payment needs the archive.
    pub(super) fn settle(
        &self,
        hash: PaymentHash,
        request: &HtlcRequest,
        response: Resolution,
        answers: AnswerSender,
    ) {
        let (expiry, amount) = (request.incoming_expiry, Msat(request.incoming_amount_msat));
        let records = self.consensus.state().read(|state| match &response.action {
            // LND can report an on-chain HTLC without its channel.
            HtlcAction::Settle(preimage) if response.id.chan_id != 0 => Some((
                state.receipt(&hash)?,
                self.decisions.decision(state, response.id, expiry, amount, preimage),
            )),
            _ => None,
        });
        if let Some((receipt, decision)) = records {
            return answers.send_with_receipt(
                response,
                self.decisions.receipts.seal(receipt),
                Some(decision),
            );
        }
        let receipts = self.decisions.receipts.clone();
        task::spawn(async move {
            // Without a receipt, the proxy records a gap.
            let receipt = receipts.find(hash).await.ok().flatten();
            answers.send_with_receipt(response, receipt.and_then(|receipt| receipts.seal(receipt)), None);
        });
    }

    /// Proposes a command without reporting the result. If the proposal is lost, the caller notices from the unchanged
    /// state and proposes it again.
    pub(super) fn try_propose(&self, command: Command) {
        let consensus = Arc::clone(&self.consensus);
        task::spawn(async move {
            if let Ok(Err(error)) = timeout(PROPOSAL_DEADLINE, consensus.propose(command, None)).await {
                tracing::debug!(%error, "failed to propose a link transfer or a channel's details to Raft");
            }
        });
    }

    /// Notifies the current holder of a stream that this replica is waiting to take it over.
    pub(super) fn await_stream(&self, holder: ReplicaId, node: NodePubkey) {
        let consensus = Arc::clone(&self.consensus);
        task::spawn(async move { consensus.await_stream(holder, node).await });
    }

    pub(super) fn barrier(&self, stream: u64) {
        let (consensus, events) = (Arc::clone(&self.consensus), self.events.clone());
        task::spawn(async move {
            let passed = passes(&*consensus).await;
            let _ = events.send(JobResult::Barrier { stream, passed }).await;
        });
    }

    pub(super) fn catch_up(&self) {
        let (consensus, events) = (Arc::clone(&self.consensus), self.events.clone());
        task::spawn(async move {
            let passed = passes(&*consensus).await;
            if !passed {
                sleep(CATCH_UP_RETRY).await;
            }
            let _ = events.send(JobResult::CaughtUp(passed)).await;
        });
    }

    /// Makes a round trip to LND, with retries.
    pub(super) fn hear(&self, client: LndClient, limit: Duration, number: u64) {
        let events = self.events.clone();
        task::spawn(async move {
            for _ in 0..HEAR_TRIES {
                if timeout(limit, client.answers()).await.is_ok_and(|answered| answered.is_ok()) {
                    // Earlier events arrived first on the same connection. Give their tasks time to pass them on.
                    sleep(HEARD_AFTER).await;
                    let _ = events.send(JobResult::Heard { number }).await;
                    return;
                }
                sleep(CATCH_UP_RETRY).await;
            }
            sleep(HEAR_PAUSE).await;
            let _ = events.send(JobResult::NotHeard { number }).await;
        });
    }

    /// Queries LND whether these HTLCs are still pending.
    pub(super) fn look_up(
        &mut self,
        client: LndClient,
        number: u64,
        with_list: bool,
        htlcs: Vec<(HtlcId, PaymentHash)>,
    ) {
        let events = self.events.clone();
        let asking = task::spawn(async move {
            let answer = |lookup_result| events.send(JobResult::LookedUp { number, lookup_result });
            if !with_list {
                let _ = answer(lookup::look_up(&client, None, &htlcs).await).await;
                return;
            }
            let mut listing = Box::pin(client.list_channels_patiently());
            let mut channels = timeout(LIST_WAIT, &mut listing).await;
            if channels.is_err() {
                let ends = lookup::look_up(&client, None, &htlcs).await;
                let _ = answer(LookupResult { is_partial: true, ..ends }).await;
                channels = Ok(listing.await);
            }
            let channels = channels.ok().and_then(Result::ok);
            let _ = answer(lookup::look_up(&client, channels, &htlcs).await).await;
        });
        if with_list {
            self.listing = Some(AbortOnDropHandle::new(asking));
        }
    }

    /// Validates HTLCs on a blocking thread. It checks the archive first, because a recorded decision takes precedence.
    /// An HTLC that needs a discount gets a task of its own, so that it delays no other.
    pub(super) fn screen(
        &self,
        node: NodePubkey,
        bars_holds: bool,
        client: Option<LndClient>,
        jobs: Vec<ScreenJob>,
    ) {
        let discounts = self.discounts.clone();
        let (screener, consensus) = (Arc::clone(&self.screener), Arc::clone(&self.consensus));
        let (blocking, events) = (self.blocking.clone(), self.events.clone());
        task::spawn(async move {
            let screening = blocking
                .run(BlockingWork::Screen, move || {
                    screen_all(node, bars_holds, jobs, &*screener, &*consensus)
                })
                .await;
            // If the job panicked, its HTLCs get no response. LND replays them on the next stream.
            let Ok(ScreenedBatch { done, underpaid }) = screening else { return };
            fault::point("offer.screened");
            // Sending fails only if the link has stopped.
            let _ = events.send(JobResult::Screened(done)).await;
            // Without a connection, the stream is about to end and no lookup is needed.
            let Some(client) = client else { return };
            for (number, htlc, underpaid) in underpaid {
                let (discounts, client, events) = (discounts.clone(), client.clone(), events.clone());
                task::spawn(async move {
                    let result = discounts.check(&client, node, underpaid).await;
                    let _ = events.send(JobResult::Screened(vec![(number, htlc, result)])).await;
                });
            }
        });
    }

    /// Builds a response on a blocking thread, because that is slow, and sends it.
    pub(super) fn answer(&self, answer: HtlcResponse, answers: AnswerSender) {
        let (screener, blocking) = (Arc::clone(&self.screener), self.blocking.clone());
        task::spawn(async move {
            let worded =
                blocking.run(BlockingWork::Screen, move || answers::response(&answer, &*screener)).await;
            if let Ok(Ok(response)) = worded {
                fault::point("answer.worded");
                answers.send(response);
                fault::point("answer.given");
            }
        });
    }

    pub(super) fn check_close_permissions(
        &mut self,
        client: LndClient,
        alias: String,
        connection: CurrentConnection,
    ) {
        let events = self.events.clone();
        self.permission_checks.spawn(async move {
            let may_close = client.may_close_channels().await;
            let _ = events.send(JobResult::MayClose(may_close)).await;
            let cannot_store = may_close && !client.may_store_preimages().await;
            connection.update_protection(|gaps| {
                (gaps.cannot_close, gaps.cannot_store_preimages) = (!may_close, cannot_store);
            });
            if cannot_store {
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
        let htlcs: Vec<_> = htlcs.iter().map(with_preimage).collect();
        task::spawn(async move {
            let closing = muxd_front_node::rescue::force_close(&client, &alias, chan_id, htlcs.clone());
            let found = Box::pin(closing).await;
            for (htlc_id, _) in htlcs {
                if found.is_on_chain && !found.resolved.contains(&htlc_id) {
                    let _ = events.send(JobResult::SettledOnChain(HtlcId { chan_id, htlc_id })).await;
                }
            }
            let _ = events.send(JobResult::ForceCloseEnded { chan_id }).await;
        });
    }
}

fn screen_all(
    node: NodePubkey,
    bars_holds: bool,
    jobs: Vec<ScreenJob>,
    screener: &dyn HtlcScreener,
    consensus: &dyn Consensus,
) -> ScreenedBatch {
    let mut batch = ScreenedBatch::default();
    for ScreenJob { number, htlc, request, context, span } in jobs {
        let screening = tracing::debug_span!(parent: &span, "screen");
        let key = CircuitKey { node, chan_id: htlc.chan_id, htlc_id: htlc.htlc_id };
        let cell = consensus.state();
        let tip = cell.read(|state| *state.books.archive_tip());
        // The rejection of an HTLC that is valid without the fee. The result is then that of the second validation.
        let mut rejection = None;
        let result = cell.archive().invoice_of(&tip, &key).and_then(|archived| {
            if let Some(archived) = archived {
                return Ok(ScreenResult::Archived(Box::new(archived)));
            }
            let screen = |context: ScreenContext| {
                screening.in_scope(|| screener.screen_with_records(&request, &context))
            };
            let (mut screened, mut records) = screen(context);
            if matches!(screened, Screened::Reject { cause: RejectCause::IncomingAmount, .. })
                && let (valid @ Screened::Offer(_), its_records) = screen(context.without_fee())
            {
                rejection = Some(std::mem::replace(&mut screened, valid));
                records = its_records;
            }
            // An invoice whose preimage the application supplied has the same terms as a hold invoice.
            if let Screened::Offer(part) = &screened
                && part.terms.kind == InvoiceKind::Hold
                && (bars_holds || request.custom_records.contains_key(&BLINDED_MARK))
                && cell.find_invoice(&part.hash)?.is_none_or(|found| found.invoice.needs_preimage())
            {
                return Ok(ScreenResult::Barred);
            }
            Ok(ScreenResult::Screened(screened, records))
        });
        match (result, rejection) {
            (Ok(ScreenResult::Screened(Screened::Offer(proposal), records)), Some(rejection)) => {
                let underpaid = UnderpaidHtlc { proposal, records, policy: context.policy, rejection };
                batch.underpaid.push((number, htlc, underpaid));
            }
            (Ok(result), _) => batch.done.push((number, htlc, result)),
            // An archive error stops the replica. Until then, it is safe not to respond.
            (Err(error), _) => {
                tracing::error!(circuit_key = %key, %error, "cannot read the decision for an HTLC from the archive");
            }
        }
    }
    batch
}

async fn passes(consensus: &dyn Consensus) -> bool {
    matches!(timeout(PROPOSAL_DEADLINE, consensus.read_barrier()).await, Ok(Ok(_)))
}
