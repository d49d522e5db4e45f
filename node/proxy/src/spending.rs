//! Pays for the replicas with a macaroon that only the proxy has, within a cap that a replica cannot change.
//!
//! A replica calls `SendPaymentV2` with its own macaroon, which cannot pay. The proxy checks the request, and passes it
//! on with the paying macaroon. It copies the request's `time-before` caveat, so that LND still enforces the expiry.

mod ledger;
mod listing;
mod report;

use super::upstream::UpstreamConnection;
use anyhow::{Context as _, anyhow, bail};
use axum::body::Body;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request};
use http_body_util::{BodyExt as _, Limited};
use ledger::Ledger;
use lightning_invoice::SignedRawBolt11Invoice;
use listing::{Depth, Listing};
use mux_machine::types::PaymentHash;
use mux_proto::lnrpc::CloseChannelRequest;
use mux_proto::routerrpc::{RouteFeeRequest, SendPaymentRequest};
use muxd_common::config::{FileChecker, Problem};
use muxd_common::input::encoded;
use muxd_common::macaroon::Macaroon;
use muxd_front_node::{PROXY_STOPS, PaymentClient, TAG_RECORD};
use prost::Message as _;
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};
use subtle::ConstantTimeEq as _;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

pub(super) const SEND_PAYMENT: &str = "/routerrpc.Router/SendPaymentV2";

const REQUEST_BYTES_MAX: usize = 16 << 10;

/// The time for reading a request and checking it with LND.
const CHECK_TIMEOUT: Duration = Duration::from_secs(8);

/// The interval at which the ledger is read from LND, and the shorter one while the cap is reached.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
const REFRESH_INTERVAL_AT_CAP: Duration = Duration::from_secs(1);

/// How long a request waits for the end of payments whose fee limit only an earlier process knew.
const ASSUMED_WAIT: Duration = Duration::from_secs(5);

/// The `[sending]` section.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SendingConfig {
    /// The LND macaroon that permits `SendPaymentV2`.
    pub macaroon: PathBuf,
    /// A copy of the macaroon that the replicas have in `[[paying_nodes]]`.
    pub caller_macaroon: PathBuf,
    /// The limit for one payment's amount and fee limit together.
    pub payment_max_sat: u64,
    /// The limit for the payments that start in any 24 hours, with their fees.
    pub day_max_sat: u64,
}

impl SendingConfig {
    pub(super) fn resolve(&mut self, base: &Path) {
        (self.macaroon, self.caller_macaroon) = (base.join(&self.macaroon), base.join(&self.caller_macaroon));
    }

    pub(super) fn check(&self, has_cluster: bool, files: &mut FileChecker) {
        files.macaroon("sending.macaroon", &self.macaroon);
        files.macaroon("sending.caller_macaroon", &self.caller_macaroon);
        if !has_cluster {
            files.problems.push(Problem::new(
                "sending",
                "only replicas can pay",
                "add [cluster], or remove [sending]",
            ));
        }
        let content = |path| std::fs::read(path).ok().map(|file| encoded::macaroon(&file).into_owned());
        if content(&self.macaroon).is_some_and(|paying| Some(paying) == content(&self.caller_macaroon)) {
            let wrong = "this is the paying macaroon, so a replica could bypass the cap";
            let remedy = "bake a macaroon without SendPaymentV2 for the replicas";
            files.problems.push(Problem::new("sending.caller_macaroon", wrong, remedy));
        }
    }
}

/// What a request may cost.
#[derive(Debug, PartialEq, Eq)]
struct PaymentCost {
    hash: PaymentHash,
    tag: Vec<u8>,
    cost_msat: u64,
}

/// The cap on the replicas' payments.
pub(super) struct SpendingCap {
    config: SendingConfig,
    ledger: parking_lot::Mutex<Ledger>,
    new_payments: Mutex<Listing>,
    /// Only a payment that would exceed the cap waits for this listing.
    open_payments: Mutex<Listing>,
    is_closed: AtomicBool,
}

impl SpendingCap {
    pub(super) fn new(config: SendingConfig) -> Self {
        let ledger = Ledger::new(
            config.payment_max_sat.saturating_mul(1_000),
            config.day_max_sat.saturating_mul(1_000),
        );
        for result in ["sent", "refused"] {
            metrics::counter!("mux_proxy_payments_total", "result" => result).increment(0);
        }
        let [new_payments, open_payments] =
            [Depth::New, Depth::Open].map(|depth| Mutex::new(Listing::new(depth)));
        Self { config, ledger: ledger.into(), new_payments, open_payments, is_closed: AtomicBool::new(false) }
    }

    /// Admits no more payments, because the next process does not know this one's ledger.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }

    /// Gives a replica's request the paying macaroon if it is within the cap, and returns its tag. Leaves a request with
    /// another macaroon unchanged, for LND to authorize.
    pub(super) async fn authorize(
        &self,
        request: &mut Request<Body>,
        lnd: &UpstreamConnection,
    ) -> Result<Option<Vec<u8>>, Status> {
        let Some((caller, expiry)) = self.caller(request.headers()).await else { return Ok(None) };
        let admit = self.admit(request, PaymentClient::new(lnd.channel.clone(), caller), &expiry);
        let admitted = timeout(CHECK_TIMEOUT, Box::pin(admit))
            .await
            .unwrap_or_else(|_| Err(anyhow!("the check timed out")));
        let result = if admitted.is_ok() { "sent" } else { "refused" };
        metrics::counter!("mux_proxy_payments_total", "result" => result).increment(1);
        // This code tells the replica that nothing was sent.
        admitted.map(Some).map_err(|why| {
            tracing::warn!("refused a replica's payment: {why:#}");
            Status::permission_denied(format!("the proxy refused the payment: {why:#}"))
        })
    }

    /// Releases a request's charge if LND refused it without a stream.
    pub(super) fn note_response(&self, tag: &[u8], headers: &HeaderMap) {
        if Status::from_header_map(headers).is_some_and(|status| muxd_front_node::is_refusal(&status)) {
            self.ledger.lock().release(tag);
        }
    }

    /// Returns the caller's macaroon and its last caveat, if it is the replicas' macaroon with an expiry.
    async fn caller(&self, headers: &HeaderMap) -> Option<(Macaroon, String)> {
        let given = Macaroon::parse(&hex::decode(headers.get("macaroon")?.as_bytes()).ok()?).ok()?;
        let expiry = String::from_utf8(given.caveats().last()?.condition.clone()).ok()?;
        let known =
            read(&self.config.caller_macaroon).await.inspect_err(|why| tracing::warn!("{why:#}")).ok()?;
        let is_known: bool = known.with_caveat(&expiry).to_bytes().ct_eq(&given.to_bytes()).into();
        (is_known && expiry.starts_with("time-before ")).then_some((given, expiry))
    }

    async fn admit(
        &self,
        request: &mut Request<Body>,
        lnd: PaymentClient,
        expiry: &str,
    ) -> anyhow::Result<Vec<u8>> {
        let arrived_at = Instant::now();
        let message = SendPaymentRequest::decode(read_message(request).await?)?;
        let claim = claim(&message)?;
        let paying = read(&self.config.macaroon).await?.with_caveat(expiry);
        let mut paying = HeaderValue::try_from(hex::encode(paying.to_bytes()))?;
        // This call also lets LND refuse a revoked macaroon.
        let earlier = lnd.track(&claim.hash).await.map_err(|status| anyhow!("{}", status.message()))?;
        // LND overwrites a failed payment, after which the ledger could not learn of the failure.
        earlier.iter().for_each(|(payment, _)| self.ledger.lock().observe(payment));
        self.refresh(&self.new_payments, REFRESH_INTERVAL, &lnd).await?;
        let mut may_wait = true;
        while !self.try_charge(&claim, may_wait)? {
            self.refresh(&self.open_payments, REFRESH_INTERVAL_AT_CAP, &lnd).await?;
            may_wait = arrived_at.elapsed() < ASSUMED_WAIT
                && self.ledger.lock().may_get_room(claim.cost_msat, now_s());
            if may_wait {
                sleep(REFRESH_INTERVAL_AT_CAP).await;
            }
        }
        // Encode the request again, so that LND sees only the fields that were checked.
        write_message(request, &message.encode_to_vec());
        paying.set_sensitive(true);
        request.headers_mut().insert("macaroon", paying);
        Ok(claim.tag)
    }

    /// Charges a request. Returns false instead of an error if there is no room and it may wait.
    fn try_charge(&self, claim: &PaymentCost, may_wait: bool) -> anyhow::Result<bool> {
        let mut ledger = self.ledger.lock();
        if self.is_closed.load(Ordering::SeqCst) {
            bail!(PROXY_STOPS);
        }
        if may_wait && !ledger.has_room(claim.cost_msat, now_s()) {
            return Ok(false);
        }
        ledger.charge(&claim.tag, claim.cost_msat, now_s()).map(|()| true)
    }

    async fn refresh(
        &self,
        listing: &Mutex<Listing>,
        age_max: Duration,
        lnd: &PaymentClient,
    ) -> anyhow::Result<()> {
        let list = |request| async move { Ok(lnd.list(request).await?.payments) };
        let listed = listing.lock().await.refresh(&self.ledger, age_max, list).await;
        listed.map_err(|status| anyhow!("cannot list the payments: {}", status.message()))
    }
}

/// Refuses a `CloseChannel` request with more than a channel and `force`. The links' macaroon permits the call, and a
/// delivery address or a fee rate would let a replica spend the channel's balance.
pub(super) async fn restrict_close(request: &mut Request<Body>) -> Result<(), Status> {
    if !request.uri().path().contains("CloseChannel") {
        return Ok(());
    }
    let message =
        read_message(request).await.map_err(|error| Status::invalid_argument(format!("{error:#}")))?;
    if !CloseChannelRequest::decode(message.clone()).is_ok_and(|known| known.encode_to_vec() == message) {
        return Err(Status::permission_denied(
            "the proxy's cluster port closes channels only without options: call LND itself",
        ));
    }
    write_message(request, &message);
    Ok(())
}

/// Refuses `EstimateRouteFee` for a payment request. The replicas' macaroon permits the call, and LND would send HTLCs
/// that the cap does not count and that the payee can hold.
pub(super) async fn refuse_probe(request: &mut Request<Body>) -> Result<(), Status> {
    if !request.uri().path().contains("EstimateRouteFee") {
        return Ok(());
    }
    let message =
        read_message(request).await.map_err(|error| Status::invalid_argument(format!("{error:#}")))?;
    let message =
        RouteFeeRequest::decode(message).map_err(|error| Status::invalid_argument(error.to_string()))?;
    if !message.payment_request.is_empty() {
        return Err(Status::permission_denied(
            "the proxy's cluster port refuses to estimate a payment request's fee, because LND would \
             send HTLCs: pass dest and amt_sat instead",
        ));
    }
    write_message(request, &message.encode_to_vec());
    Ok(())
}

/// Takes the only gRPC message out of a request.
async fn read_message(request: &mut Request<Body>) -> anyhow::Result<Bytes> {
    let body = Limited::new(std::mem::take(request.body_mut()), REQUEST_BYTES_MAX).collect().await;
    let body = body.map_err(anyhow::Error::msg)?.to_bytes();
    match body.split_first_chunk() {
        Some((header, message)) if *header == frame_header(message) => Ok(body.slice_ref(message)),
        _ => Err(anyhow!("the request is not one uncompressed gRPC message")),
    }
}

fn write_message(request: &mut Request<Body>, message: &[u8]) {
    *request.body_mut() = Body::from([&frame_header(message), message].concat());
    request.headers_mut().remove(http::header::CONTENT_LENGTH);
    // Another subtype would make LND decode the message with another codec.
    request.headers_mut().insert(http::header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
}

fn frame_header(message: &[u8]) -> [u8; 5] {
    let [a, b, c, d] = u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes();
    [0, a, b, c, d]
}

/// Returns the most that a request can cost.
fn claim(request: &SendPaymentRequest) -> anyhow::Result<PaymentCost> {
    let tag = request.first_hop_custom_records.get(&TAG_RECORD).filter(|tag| tag.len() == 16);
    let tag = tag.context("the request has no tag")?.to_vec();
    let (hash, invoice_msat) = match request.payment_request.parse::<SignedRawBolt11Invoice>() {
        Ok(invoice) => {
            let invoice = invoice.raw_invoice();
            let amount_pico = invoice.hrp.raw_amount.map_or(Some(0), |_| invoice.amount_pico_btc());
            (
                invoice.payment_hash().and_then(|hash| hash.0.to_string().parse().ok()),
                amount_pico.map(|pico| pico.div_ceil(10)),
            )
        }
        Err(_) if request.payment_request.is_empty() => {
            (request.payment_hash.as_ref().try_into().ok(), Some(0))
        }
        Err(_) => bail!("the payment request is invalid"),
    };
    let Some(invoice_msat) = invoice_msat.filter(|_| !request.amp) else {
        bail!("the payment uses AMP, or its amount is out of range");
    };
    let given = [
        (request.amt, 1_000),
        (request.amt_msat, 1),
        (request.fee_limit_sat, 1_000),
        (request.fee_limit_msat, 1),
    ];
    // LND converts a negative number to a huge one.
    let cost_msat = given.into_iter().try_fold(invoice_msat, |sum, (value, unit)| {
        sum.checked_add(u64::try_from(value).ok()?.checked_mul(unit)?)
    });
    Ok(PaymentCost {
        hash: hash.context("the request has no payment hash")?,
        tag,
        cost_msat: cost_msat.context("an amount is out of range")?,
    })
}

async fn read(path: &Path) -> anyhow::Result<Macaroon> {
    let unusable = || format!("cannot use the macaroon {}", path.display());
    let file = tokio::fs::read(path).await.with_context(unusable)?;
    Macaroon::parse(&encoded::macaroon(&file)).with_context(unusable)
}

fn now_s() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests;
