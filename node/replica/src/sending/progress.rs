//! Shows the HTLCs of the payments in flight. They are not in the Raft log: each replica has them from its own tracking.

use super::Sender;
use super::records::lnd_payment;
use super::timers::{CHECK_MAX, CHECK_MIN, CHECK_PER_STREAM};
use futures::stream::{self, BoxStream, StreamExt as _};
use mux_proto::lnrpc::Payment;
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_raft::machine::sending::OutgoingPayment;
use mux_raft::types::{PaymentHash, Scope};
use std::future::ready;
use std::sync::Arc;
use tokio::time::sleep;

impl Sender {
    /// Adds the known HTLCs to those of these payments that are still in flight.
    pub fn add_htlcs(&self, payments: &mut [Payment]) {
        for shown in payments.iter_mut().filter(|shown| shown.status() == PaymentStatus::InFlight) {
            let current =
                shown.payment_hash.parse().ok().and_then(|hash| self.changed_since(Scope::Cluster, &hash, 0));
            if let Some((_, current)) = current.filter(|(_, one)| one.payment_index == shown.payment_index) {
                shown.htlcs = current.htlcs;
            }
        }
    }

    /// Returns a payment as LND's API shows it, with its date. Reads the state.
    pub fn lnd_payment(&self, payment: &OutgoingPayment) -> Payment {
        lnd_payment(&self.read(|state| state.cluster.calendar().dated_payment(payment)))
    }

    /// Streams a payment that is in flight: at once, and whenever its HTLCs change. The stream does not end.
    pub fn progress_of(self: &Arc<Self>, payment: &OutgoingPayment) -> BoxStream<'static, Payment> {
        let (this, hash, index) = (Arc::clone(self), payment.hash, payment.index);
        let changed = move |version| {
            this.changed_since(Scope::Cluster, &hash, version).filter(|(_, one)| one.payment_index == index)
        };
        let (version, first) = changed(0).unwrap_or_else(|| (0, self.lnd_payment(payment)));
        let open = self.quota(Scope::Cluster, Some(payment.root_key)).streams.token();
        let later = stream::unfold((changed, version, open), |(changed, version, open)| async move {
            let mut interval = CHECK_MIN;
            loop {
                let streams = u32::try_from(open.task_tracker().len()).unwrap_or(u32::MAX);
                sleep(interval + CHECK_PER_STREAM * streams).await;
                if let Some((version, payment)) = changed(version) {
                    return Some((payment, (changed, version, open)));
                }
                interval = CHECK_MAX.min(2 * interval);
            }
        });
        stream::iter([first]).chain(later).boxed()
    }

    /// Streams each of a scope's payments in flight whenever its HTLCs change. The stream does not end.
    pub fn progress_of_all(self: &Arc<Self>, scope: Scope) -> BoxStream<'static, Payment> {
        let (this, version) = (Arc::clone(self), self.watches.lock().version());
        let changes = stream::unfold((Arc::clone(self), version), |(this, version)| async move {
            sleep(2 * CHECK_MIN).await;
            let watches = this.watches.lock();
            let (hashes, version) = (watches.changed_since(version), watches.version());
            drop(watches);
            Some((stream::iter(hashes), (this, version)))
        });
        // Each payment is read just before it is sent, so that it never follows its own final state.
        changes
            .flatten()
            .filter_map(move |hash| ready(this.changed_since(scope, &hash, 0).map(|(_, one)| one)))
            .boxed()
    }

    /// Returns a payment in flight and the version of its HTLCs, if that is higher than `version`.
    fn changed_since(&self, scope: Scope, hash: &PaymentHash, version: u64) -> Option<(u64, Payment)> {
        let tag =
            self.read(|state| Some(state.sending.payment_in_flight(hash)?.open_attempt()?.request.tag))?;
        let (version, htlcs) = self.watches.lock().htlcs_since(tag, version)?;
        let payment = self.open_payment(hash, tag).filter(|payment| scope.includes(payment.owner()))?;
        Some((version, Payment { htlcs, ..self.lnd_payment(&payment) }))
    }
}
