//! Reads the journals, the paying nodes' records and the cluster's payments for one check.

use super::comparison::Comparison;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::error::ApiError;
use mux_proto::lnrpc::Payment;
use mux_proto::mux::proxy::v1::{JournalStatus, UpdateJournalRequest};
use mux_proto::mux::v1::BooksReport;
use mux_raft::consensus::StateCell;
use mux_raft::machine::{ArchiveUnreadable, State};
use mux_raft::types::{LogTimeMs, NodePubkey};
use muxd_front_node::{Dialer, FrontNodeConfig, LndError, VerifiedNodes};
use muxd_replica::link::Links;
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::OwnedMutexGuard;

/// A running check.
pub(super) struct Check<'a> {
    context: &'a Context,
    since_ms: LogTimeMs,
    /// Each blocking job shares the guard, so a caller that disconnects does not let the next check start early.
    work: Arc<(Mutex<Comparison>, OwnedMutexGuard<()>)>,
    records_read: AtomicU64,
}

#[derive(Debug, thiserror::Error)]
enum ReadError {
    /// The check continues without this endpoint.
    #[error(transparent)]
    Endpoint(#[from] LndError),
    #[error(transparent)]
    Fatal(#[from] ApiError),
}

impl<'a> Check<'a> {
    pub(super) fn new(
        context: &'a Context,
        period: Range<LogTimeMs>,
        now_ms: LogTimeMs,
        turn: OwnedMutexGuard<()>,
    ) -> Self {
        let since_ms = period.start;
        let comparison = Comparison::new(context.keys.journal().clone(), period, now_ms);
        Self {
            context,
            since_ms,
            work: Arc::new((Mutex::new(comparison), turn)),
            records_read: AtomicU64::new(0),
        }
    }

    pub(super) fn records_read(&self) -> u64 {
        self.records_read.load(Ordering::Relaxed)
    }

    pub(super) async fn run(&self) -> Result<BooksReport, ApiError> {
        for front in self.context.running_links.get().map(Links::front_nodes).unwrap_or_default() {
            self.read_node(&front).await?;
        }
        while self.compare(Comparison::add_payments).await? > 0 {}
        Box::pin(self.compare_outgoing()).await?;
        let mut comparison = self.work.0.lock();
        Ok(self.context.read_cluster(|state| comparison.finish(state)))
    }

    async fn compare_outgoing(&self) -> Result<(), ApiError> {
        let sender = &self.context.sender;
        if sender.needs_reconciliation() {
            let cause = "the restored cluster has not reconciled them: run `muxcli payment reconcile`";
            self.work.0.lock().outgoing.add_gap(None, cause);
        }
        for node in sender.nodes_with_payments() {
            self.read_payer(node).await?;
        }
        let next_unconfirmed = || self.work.0.lock().outgoing.next_unconfirmed();
        while self.compare(|comparison, cell| comparison.outgoing.add_payments(cell)).await? > 0 {
            while let Some((node, payment)) = next_unconfirmed() {
                match Box::pin(sender.record_at(&node, &payment.hash)).await {
                    Ok(record) => self.work.0.lock().outgoing.add_lookup(node, &payment, record.as_ref()),
                    Err(error) => self.work.0.lock().outgoing.add_gap(Some(node), &error.to_string()),
                }
            }
        }
        Ok(())
    }

    /// Reads a paying node's records, newest first, until a whole page is too old for the period.
    async fn read_payer(&self, node: NodePubkey) -> Result<(), ApiError> {
        let (sender, calendar) = (&self.context.sender, self.context.calendar());
        let earliest_ms = self.work.0.lock().outgoing.earliest_start_ms();
        let is_recent = |record: &Payment| {
            calendar.log_time(record.creation_time_ns.unsigned_abs() / 1_000_000) >= earliest_ms
        };
        let mut offset = 0;
        loop {
            let mut records = match Box::pin(sender.records_before(&node, offset)).await {
                Ok(records) => records,
                Err(error) => {
                    self.work.0.lock().outgoing.add_gap(Some(node), &error.to_string());
                    return Ok(());
                }
            };
            let (count, continues) = (records.len(), records.iter().any(is_recent));
            offset = records.iter().map(|record| record.payment_index).min().unwrap_or(0);
            records.retain(|record| sender.own_tag(record).is_some());
            // The replica that sent a payment may be ahead of this one.
            self.context.consensus.read_barrier().await?;
            self.compare(move |comparison, cell| {
                comparison.outgoing.add_records(cell, node, &records).map(|()| count)
            })
            .await?;
            if !continues || offset <= 1 {
                return Ok(());
            }
        }
    }

    /// Converts the start of each gap, which is from the proxy's clock.
    fn in_log_time(&self, mut status: JournalStatus) -> JournalStatus {
        let calendar = self.context.calendar();
        status.gaps.iter_mut().for_each(|gap| gap.from_ms = calendar.log_time(gap.from_ms));
        status
    }

    /// Reads every endpoint, as a restore does, because each proxy of a node has its own journal.
    async fn read_node(&self, front: &FrontNodeConfig) -> Result<(), ApiError> {
        let (mut journals, mut cause) = (Vec::new(), None);
        for endpoint in &front.endpoints {
            match self
                .read_endpoint(FrontNodeConfig { endpoints: vec![endpoint.clone()], ..front.clone() })
                .await
            {
                Ok(status) => journals.extend(status.map(|status| self.in_log_time(status))),
                Err(ReadError::Endpoint(error)) => {
                    cause.get_or_insert_with(|| format!("the journal could not be read: {error}"));
                }
                Err(ReadError::Fatal(error)) => return Err(error),
            }
        }
        let mut comparison = self.work.0.lock();
        let coverage = comparison.coverage(front.node);
        if journals.is_empty() {
            coverage.set_unread(cause.as_deref().unwrap_or("the node has no proxy with a journal"));
        }
        for status in &journals {
            coverage.add_gaps(status, self.since_ms, journals.len() < front.endpoints.len());
        }
        Ok(())
    }

    /// Uses its own connection, so that the records do not delay HTLCs. Returns `None` if there is no journal.
    async fn read_endpoint(&self, front: FrontNodeConfig) -> Result<Option<JournalStatus>, ReadError> {
        let (context, node) = (self.context, front.node);
        let (network, net) = (context.config.network.name(), Arc::clone(&context.wiring.lnd));
        let client = Dialer::new(front, network, net, VerifiedNodes::default()).attach().await?.client;
        if client.update_journal(UpdateJournalRequest::default()).await?.is_none() {
            return Ok(None);
        }
        let mut reader = client.read_journal(self.since_ms).await?;
        loop {
            let message = reader.message().await?;
            let (records, applied_ms) = (message.records, context.read_cluster(State::time_ms));
            // The link owner may be ahead of this replica.
            if records.iter().any(|record| record.time_ms >= applied_ms) {
                context.consensus.read_barrier().await.map_err(ApiError::from)?;
            }
            self.compare(move |comparison, cell| {
                comparison.add_records(cell, node, &records).map(|()| records.len())
            })
            .await?;
            if message.status.is_some() {
                return Ok(message.status);
            }
        }
    }

    /// Runs a step on a blocking thread. The step returns the number of records that it read.
    async fn compare(
        &self,
        step: impl FnOnce(&mut Comparison, &StateCell) -> Result<usize, ArchiveUnreadable> + Send + 'static,
    ) -> Result<usize, ApiError> {
        let work = Arc::clone(&self.work);
        let count = self.context.look_up_cluster(move |cell| step(&mut work.0.lock(), cell)).await?;
        self.records_read.fetch_add(count as u64, Ordering::Relaxed);
        Ok(count)
    }
}
