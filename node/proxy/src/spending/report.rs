//! Tells a replica what the cap still allows, and whether LND accepts the proxy's paying macaroon.

use super::{CHECK_TIMEOUT, SpendingCap, now_s, read};
use crate::slot::InterceptorSlotHandle;
use crate::upstream::UpstreamConnection;
use http::HeaderMap;
use mux_proto::mux::proxy::v1::CapReport;
use muxd_front_node::PaymentClient;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

/// The shortest time between two listings for the reports.
const LISTING_INTERVAL: Duration = Duration::from_secs(5);

impl SpendingCap {
    /// Returns the report for a call with these headers. It is empty unless the call has the replicas' macaroon.
    pub(crate) async fn report(
        &self,
        headers: &HeaderMap,
        upstream: &UpstreamConnection,
        slot: &InterceptorSlotHandle,
    ) -> CapReport {
        let Some((caller, expiry)) = self.caller(headers).await else { return CapReport::default() };
        let lnd = PaymentClient::new(upstream.channel.clone(), caller);
        let (is_counted, checked) =
            tokio::join!(self.count_payments(&lnd), timeout(CHECK_TIMEOUT, self.refusal(slot, &expiry)));
        let cost_max_msat = self.ledger.lock().cost_max_msat(now_s());
        let mut report = CapReport { cost_max_msat: Some(cost_max_msat), ..CapReport::default() };
        report.check_error = match checked {
            Ok(Ok(Some(refusal))) => return CapReport { refusal, ..report },
            Ok(Ok(None)) if is_counted => return report,
            Ok(Ok(None)) => "the proxy could not list the last day's payments".to_owned(),
            Ok(Err(status)) => format!("the proxy could not check its paying macaroon: {}", status.message()),
            Err(_) => "the proxy timed out while checking its paying macaroon".to_owned(),
        };
        report
    }

    /// As for a payment, the macaroon leaves the proxy only with an expiry. LND shows requests to its RPC middleware.
    async fn refusal(&self, slot: &InterceptorSlotHandle, expiry: &str) -> Result<Option<String>, Status> {
        let macaroon = match read(&self.config.macaroon).await {
            Ok(macaroon) => macaroon.with_caveat(expiry).to_bytes().to_vec(),
            Err(why) => return Ok(Some(format!("{why:#}"))),
        };
        let lnd = slot.lnd()?;
        match lnd.payment_refusal(macaroon.into()).await? {
            Some(refusal) if refusal.contains(expiry) => Err(Status::deadline_exceeded(refusal)),
            refusal => Ok(refusal),
        }
    }

    /// Reads the payments that can change the report. Returns whether the last day's have ever been read.
    async fn count_payments(&self, lnd: &PaymentClient) -> bool {
        let first = timeout(CHECK_TIMEOUT, self.refresh(&self.new_payments, Duration::MAX, lnd));
        if !matches!(first.await, Ok(Ok(()))) {
            return false;
        }
        // A slow listing delays the next one.
        let pause = self.open_payments.try_lock().map(|listing| LISTING_INTERVAL.max(listing.took * 20));
        if let Some(pause) = pause.ok().filter(|_| self.ledger.lock().may_allow_more(now_s())) {
            let _ = timeout(LISTING_INTERVAL, self.refresh(&self.open_payments, pause, lnd)).await;
        }
        true
    }
}
