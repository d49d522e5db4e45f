//! Tells a replica what the cap still allows, and whether LND accepts the proxy's paying macaroon.

use super::{CHECK_TIMEOUT, REFRESH_INTERVAL, SpendingCap, first_page, next_page, now_s, read};
use crate::slot::InterceptorSlotHandle;
use crate::upstream::UpstreamConnection;
use http::HeaderMap;
use mux_proto::mux::proxy::v1::CapReport;
use muxd_front_node::PaymentClient;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::Status;

/// The shortest time between two listings of the last day's payments for the reports.
const LISTING_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the time until the next listing. LND's key-value store decodes every payment that it has for each one.
fn pause_after(listing: Duration) -> Duration {
    LISTING_INTERVAL.max(listing * 20)
}

/// The state of the listings for the reports. They do not replace those before a payment.
#[derive(Default)]
pub(super) struct Listing {
    has_succeeded: bool,
    not_before: Option<Instant>,
}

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
        let cost_max_msat = self.ledger.lock().await.0.cost_max_msat(now_s());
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

    /// Reads the last day's payments if that can change the report. Returns whether they have ever been read.
    async fn count_payments(&self, lnd: &PaymentClient) -> bool {
        let mut listing = self.listing.lock().await;
        let is_useful = {
            let (ledger, refreshed_at) = &mut *self.ledger.lock().await;
            listing.has_succeeded |= refreshed_at.is_some();
            !listing.has_succeeded || ledger.may_allow_more(now_s())
        };
        let started_at = Instant::now();
        if is_useful && listing.not_before.is_none_or(|time| time <= started_at) {
            // This applies if the call is cancelled, because LND goes on with the listing.
            listing.not_before = Some(started_at + REFRESH_INTERVAL);
            let listed = timeout(CHECK_TIMEOUT, self.observe_last_day(lnd)).await;
            listing.has_succeeded |= matches!(listed, Ok(Ok(())));
            listing.not_before = Some(Instant::now() + pause_after(started_at.elapsed()));
        }
        listing.has_succeeded
    }

    /// Does not hold the ledger's lock during a call, because payments wait for that lock.
    async fn observe_last_day(&self, lnd: &PaymentClient) -> Result<(), Status> {
        let mut request = first_page();
        while let Some(payments) = next_page(lnd, &mut request).await? {
            let (ledger, _) = &mut *self.ledger.lock().await;
            payments.iter().for_each(|payment| ledger.observe_late(payment));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_listing_delays_the_next_one_but_not_until_a_reached_cap_raises_an_alarm() {
        assert_eq!(pause_after(Duration::from_millis(10)), LISTING_INTERVAL);
        assert_eq!(pause_after(Duration::from_secs(3)), Duration::from_secs(60));
        assert!(pause_after(CHECK_TIMEOUT) < Duration::from_secs(5 * 60));
    }
}
