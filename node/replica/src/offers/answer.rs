//! Answers one invoice request, without writing to the Raft log.

use super::{FetchFailure, MessagingError, MessengerSetup, OfferMessenger};
use anyhow::Context as _;
use mux_proto::mux::proxy::v1::{FindMessageRouteRequest, QueuedMessage, SendMessageRequest};
use mux_raft::blocking::WorkFailed;
use mux_raft::machine::State;
use mux_raft::machine::applications::offers::{OfferId, OfferPayment};
use mux_raft::types::{ApplicationId, Msat, NodePubkey};
use muxd_lightning::blinding::BlindedInvoice;
use muxd_offers::fetch::{Fetch, FetchedInvoice};
use muxd_offers::message::{Contents, MessagePath, OnionMessage, Received, open, seal};
use muxd_offers::request::{Request, RequestError, arrived_on_offer_path, refusal};
use muxd_offers::transport::{probe_contents, transport_key};
use secp256k1::PublicKey;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// Payers do not wait longer for a reply.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// The time for a reply over a node's existing connections, so that a stalled node does not block the others.
const RELAY_TIMEOUT: Duration = Duration::from_secs(3);

/// A request is confirmed after this time even if its reply is still unsent. Otherwise, a few slow routes would stop the
/// proxy from delivering more requests.
const CONFIRM_AFTER: Duration = Duration::from_millis(800);

/// Creates the invoices for offers.
pub trait BlindedIssuer: Send + Sync {
    /// Creates a stateless invoice with a new hash, which expires no later than its offer. Runs on a blocking thread.
    ///
    /// # Errors
    /// [`RequestError::Expired`], or a reason that is not for payers.
    fn issue_blinded(
        &self,
        owner: Option<ApplicationId>,
        amount: Msat,
        payment: &OfferPayment,
    ) -> anyhow::Result<BlindedInvoice>;
}

/// What became of a request. The metric catalogue explains each value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Invoice,
    Refused,
    Invalid,
    Limited,
    Deferred,
    Undelivered,
    Unconfirmed,
    Failed,
}

impl Outcome {
    pub(super) fn count(self) {
        let result = match self {
            Self::Invoice => "invoice",
            Self::Refused => "refused",
            Self::Invalid => "invalid",
            Self::Limited => "limited",
            Self::Deferred => "deferred",
            Self::Undelivered => "undelivered",
            Self::Unconfirmed => "unconfirmed",
            Self::Failed => "failed",
        };
        metrics::counter!("mux_offer_requests_total", "result" => result).increment(1);
    }
}

/// What a message on the offers' path contains.
enum Opened {
    Request(Box<Request>),
    Invalid(RequestError),
    /// The proxy's test of the path.
    Probe,
}

impl OfferMessenger {
    /// Answers a request that arrived through `arrival`. Runs `confirm`, unless another replica should answer instead.
    pub(super) async fn answer(
        self: Arc<Self>,
        arrival: NodePubkey,
        request: QueuedMessage,
        confirm: impl Future<Output = ()>,
    ) {
        let started = Instant::now();
        let Ok(prepared) = timeout(ANSWER_TIMEOUT, Box::pin(self.prepare(arrival, request))).await else {
            return Outcome::Deferred.count();
        };
        let Some((outcome, reply, path)) = prepared else {
            Outcome::Invalid.count();
            return confirm.await;
        };
        let Some(outcome) = outcome else {
            confirm.await;
            // Only the tested node may carry this reply. Its proxy reports a failure.
            drop(timeout(RELAY_TIMEOUT, Box::pin(self.send_reply(arrival, false, path, reply))).await);
            return;
        };
        let mut delivery = Box::pin(self.deliver(arrival, path, reply));
        let mut is_sent = timeout(CONFIRM_AFTER, &mut delivery).await;
        confirm.await;
        if is_sent.is_err() {
            is_sent = timeout(ANSWER_TIMEOUT, delivery).await;
        }
        let outcome = is_sent.unwrap_or(Err(Outcome::Undelivered)).err().unwrap_or(outcome);
        outcome.count();
        if outcome == Outcome::Invoice {
            metrics::histogram!("mux_offer_request_seconds").record(started.elapsed());
        }
    }

    /// Returns the reply and its path. A probe request has no outcome, because it is not counted.
    async fn prepare(
        self: &Arc<Self>,
        arrival: NodePubkey,
        request: QueuedMessage,
    ) -> Option<(Option<Outcome>, Contents, MessagePath)> {
        let (opened, path) = self.paced(move |setup| read_request(setup, arrival, request)).await.ok()??;
        let (outcome, reply) = match opened {
            Opened::Request(request) => self.decide(request).await,
            Opened::Invalid(why) => (Outcome::Refused, refusal(&why.to_string())),
            Opened::Probe => return Some((None, refusal("the request is a probe"), path)),
        };
        Some((Some(outcome), reply, path))
    }

    /// Answers a request for one of the cluster's offers without an onion message.
    ///
    /// # Errors
    /// The offer is not active, or does not allow the request.
    pub async fn fetch_own(
        self: &Arc<Self>,
        fetch: &Fetch,
    ) -> Result<(FetchedInvoice, BlindedInvoice), FetchFailure> {
        let refused = |why: &dyn std::fmt::Display| FetchFailure::Refused(why.to_string());
        let (Contents::InvoiceRequest(bytes), Some(path)) = (fetch.contents(), fetch.destinations().pop())
        else {
            unreachable!("a fetch has a request and a destination");
        };
        let request = Request::parse(&bytes, self.setup.network, self.read(State::date_ms))
            .map_err(|why| refused(&why))?;
        let (_, reply) = self.decide(Box::new(request)).await;
        let invoice =
            fetch.verify(&path, &reply, self.setup.wiring.clock.wall_ms()).map_err(|why| refused(&why))?;
        // The cluster's own paths name their first node by its key.
        let blinded = invoice.to_blinded(|_| None);
        Ok((invoice, blinded))
    }

    /// Fails unless a front node has passed the reply to the payer, or to a node that will relay it.
    pub(super) async fn deliver(
        self: &Arc<Self>,
        arrival: NodePubkey,
        path: MessagePath,
        reply: Contents,
    ) -> Result<(), Outcome> {
        let mut nodes = self.working_nodes();
        nodes.retain(|node| *node != arrival);
        nodes.insert(0, arrival);
        for (may_connect, limit) in [(false, RELAY_TIMEOUT), (true, ANSWER_TIMEOUT)] {
            for node in &nodes {
                match timeout(limit, self.send_reply(*node, may_connect, path.clone(), reply.clone())).await {
                    // A relay may silently drop the messages of a peer without a channel.
                    Ok(Ok(())) if may_connect && path.hops.len() > 1 => return Err(Outcome::Unconfirmed),
                    Ok(Ok(())) => return Ok(()),
                    failure => {
                        let failure = failure.map(|sent| sent.map_err(|error| error.to_string()));
                        tracing::debug!(front_node = %node.short(), ?failure, "could not send the reply to an invoice request")
                    }
                }
            }
        }
        Err(Outcome::Undelivered)
    }

    async fn decide(self: &Arc<Self>, request: Box<Request>) -> (Outcome, Contents) {
        let id = request.offer_id();
        if self.read(|state| owner_if_active(state, &id)).is_err() {
            // Another replica may just have created or enabled the offer.
            self.barrier.wait(&*self.setup.consensus).await;
        }
        let owner = match self.read(|state| owner_if_active(state, &id)) {
            Ok(owner) => owner,
            Err(why) => return (Outcome::Refused, refusal(why)),
        };
        let signed = self.paced(move |setup| sign_invoice(setup, owner, &request)).await;
        match signed.unwrap_or_else(|error| Err(error.into())) {
            Ok(invoice) => (Outcome::Invoice, invoice),
            Err(error) if error.downcast_ref::<RequestError>() == Some(&RequestError::Expired) => {
                (Outcome::Refused, refusal(&error.to_string()))
            }
            Err(error) => {
                let error = format!("{error:#}");
                tracing::debug!(offer = %id, error, "could not create an invoice for an offer");
                (Outcome::Failed, refusal("the receiver cannot create this invoice now"))
            }
        }
    }

    async fn send_reply(
        self: &Arc<Self>,
        node: NodePubkey,
        may_connect: bool,
        path: MessagePath,
        reply: Contents,
    ) -> Result<(), MessagingError> {
        let query = FindMessageRouteRequest {
            first_node: path.first_node.encode().into(),
            may_connect,
            is_for_client: false,
            is_recipient: path.hops.len() == 1,
        };
        let route = self.setup.proxies.route(node, query).await?;
        let sealed = self.paced(move |_| seal(&route, &path, &reply, None, &mut rand::rng())).await?;
        let message = Some(sealed?.into());
        self.setup.proxies.send(node, SendMessageRequest { message, ..Default::default() }).await
    }

    /// Runs a job that a stranger caused.
    async fn paced<T: Send + 'static>(
        self: &Arc<Self>,
        job: impl FnOnce(&MessengerSetup) -> T + Send + 'static,
    ) -> Result<T, WorkFailed> {
        let turn = self.pacer.turn().await;
        let running = self.compute(move |setup| {
            let _turn = turn;
            job(setup)
        });
        running.await
    }
}

/// Returns what the message contains, with its reply path. Returns `None` if there is nothing to answer.
fn read_request(
    setup: &MessengerSetup,
    arrival: NodePubkey,
    queued: QueuedMessage,
) -> Option<(Opened, MessagePath)> {
    let message = OnionMessage::try_from(queued.message?).ok()?;
    let Received { contents, reply_path } = open(setup.keys.node_secret(), &message).ok()?;
    let (path, front) = (reply_path?, PublicKey::from_slice(&arrival.0).ok()?);
    if contents == probe_contents(&transport_key(&setup.keys, &front)) {
        return Some((Opened::Probe, path));
    }
    let Contents::InvoiceRequest(bytes) = contents else { return None };
    if !arrived_on_offer_path(&bytes, setup.keys.node_secret(), &message.path_key) {
        return None;
    }
    let request = Request::parse(&bytes, setup.network, setup.consensus.state().read(State::date_ms));
    Some((request.map(Box::new).map_or_else(Opened::Invalid, Opened::Request), path))
}

fn owner_if_active(state: &State, id: &OfferId) -> Result<Option<ApplicationId>, &'static str> {
    match state.applications.offer(id) {
        Some(offer) if offer.is_active(state.date_ms()) => Ok(offer.record.owner),
        Some(offer) if offer.is_disabled => Err("the offer is disabled"),
        Some(_) => Err("the offer has expired"),
        None => Err("the offer is unknown"),
    }
}

fn sign_invoice(
    setup: &MessengerSetup,
    owner: Option<ApplicationId>,
    request: &Request,
) -> anyhow::Result<Contents> {
    let issuer = setup.issuer.upgrade().context("this replica is shutting down")?;
    let invoice = issuer.issue_blinded(owner, request.amount_msat(), &request.payment())?;
    request.respond(&setup.keys, &invoice).map_err(anyhow::Error::msg)
}
