//! Subscribers that store their position and resume from it, without knowing about restores.

use super::shop::MerchantWorkload;
use crate::check::disaster::Subscription;
use crate::cluster::CallError;
use mux_proto::lnrpc::{InvoiceSubscription, invoice::InvoiceState};
use mux_proto::mux::v1::EventKind;
use mux_raft::types::PaymentHash;
use std::time::Duration;
use tonic::Code;

#[derive(Clone, Copy, Debug)]
enum SubscriptionKind {
    /// LND's `SubscribeInvoices`, by `settle_index`.
    Invoices,
    /// `SubscribeEvents`, by sequence number.
    Events,
}

struct Subscriber {
    shop: MerchantWorkload,
    name: String,
    position: u64,
}

/// Starts two subscribers for each feed: one that stays connected, and one that connects only now and then.
pub(super) fn start_all(shop: &MerchantWorkload) {
    for feed in [SubscriptionKind::Invoices, SubscriptionKind::Events] {
        for (habit, stay_secs, away_ms) in [("steady", 10, 600), ("occasional", 1, 12_000)] {
            let name = format!("{habit} subscriber of {feed:?}");
            shop.history().subscriptions.insert(name.clone(), Subscription::default());
            let subscriber = Subscriber { shop: shop.clone(), name, position: 1 };
            tokio::spawn(subscriber.run(feed, Duration::from_secs(stay_secs), away_ms));
        }
    }
}

impl Subscriber {
    async fn run(mut self, feed: SubscriptionKind, stay: Duration, away_ms: u64) {
        loop {
            self.record(|subscription| subscription.resumed_after = self.position);
            let ended = match feed {
                SubscriptionKind::Invoices => tokio::time::timeout(stay, self.follow_invoices()).await,
                SubscriptionKind::Events => tokio::time::timeout(stay, self.follow_events()).await,
            };
            let restores = self.shop.history().restores;
            if let Ok(Err(error)) = ended
                && error.code() == Some(Code::OutOfRange)
                && restores > 0
            {
                self.shop.log(format_args!("the {} cannot resume after {}", self.name, self.position));
                self.record(|subscription| subscription.refusal = Some((restores, error.to_string())));
            }
            self.shop.pause(if self.shop.is_closed() { 600 } else { away_ms }).await;
        }
    }

    async fn follow_invoices(&mut self) -> Result<(), CallError> {
        let request = InvoiceSubscription { add_index: 0, settle_index: self.position };
        let mut stream = self.shop.replica().lightning.subscribe_invoices(request).await?.into_inner();
        while let Some(invoice) = stream.message().await? {
            let hash = PaymentHash::try_from(&*invoice.r_hash).expect("an invoice should have a hash");
            self.shop.history().note_number("add_index", invoice.add_index, &hash);
            if invoice.state() == InvoiceState::Settled {
                self.position = invoice.settle_index;
                self.shop.history().note_number("settle_index", invoice.settle_index, &hash);
                self.credit(hash);
            }
        }
        Ok(())
    }

    async fn follow_events(&mut self) -> Result<(), CallError> {
        let mut stream = self.shop.replica().events(self.position).await?;
        while let Some(event) = stream.message().await? {
            let hash = PaymentHash::try_from(&*event.hash).expect("an event should have a hash");
            self.position = event.sequence;
            // A webhook's ID also depends on the event's time.
            let meaning = format!("{:?} of {hash} at {}", event.kind(), event.log_time_ms);
            self.shop.log(format_args!("the {} receives {meaning} {}", self.name, event.detail));
            self.shop.history().note_number("event", event.sequence, &meaning);
            if event.kind() == EventKind::Settled {
                self.credit(hash);
            }
        }
        Ok(())
    }

    fn credit(&self, hash: PaymentHash) {
        self.shop.log(format_args!("the {} credits {hash} at {}", self.name, self.position));
        self.record(|subscription| *subscription.settled.entry(hash).or_default() += 1);
    }

    fn record(&self, change: impl FnOnce(&mut Subscription)) {
        change(self.shop.history().subscriptions.entry(self.name.clone()).or_default());
    }
}
