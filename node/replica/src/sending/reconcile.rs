//! After a restore, adopts the payments that the original cluster sent since the backup.

use super::attempt::has_clock_reached;
use super::core::{CUTOFF_MS_MAX, PaymentRecord, RecordStatus};
use super::nodes::PayingNodes;
use super::timers::{CALL_TIMEOUT, CLOCK_LAG_MAX, PAGE_TIMEOUT, POLL_INTERVAL};
use super::{SendError, Sender, records};
use anyhow::{Context as _, bail};
use mux_proto::lnrpc::Payment;
use mux_raft::machine::State;
use mux_raft::machine::sending::{
    AttemptTag, NewPayment, ORDER_BYTES_MAX, Outcome, PaymentOrder, SendingCommand,
};
use mux_raft::types::{Msat, NodePubkey, PaymentHash};
use muxd_common::task;
use muxd_common::time::format_ms;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A front node's record of an attempt.
struct FoundAttempt {
    node: NodePubkey,
    payment: NewPayment,
    status: RecordStatus,
    sent_msat: Option<Msat>,
}

impl FoundAttempt {
    /// Orders the records of one hash. At most one of them has not failed.
    fn weight(&self) -> u8 {
        match self.status {
            RecordStatus::Failed(_) => 0,
            RecordStatus::InFlight { .. } | RecordStatus::Invalid => 1,
            RecordStatus::Succeeded(_) => 2,
        }
    }
}

impl Sender {
    /// Starts the reconciliation on the leader if no earlier cluster can pay, and the restore had all its payments.
    pub(super) fn reconcile_if_safe(self: &Arc<Self>) {
        let is_due = self.read(State::needs_payment_reconciliation) && self.consensus.status().borrow().leads;
        let is_safe = |paying: &PayingNodes| {
            let (nodes, effective) = (self.nodes_to_read(paying), paying.effective());
            self.read(|state| effective.reconciles_by_itself(state))
                && nodes.iter().all(|node| paying.is_behind_fence(node))
        };
        if is_due
            && self.nodes().is_some_and(is_safe)
            && let Ok(running) = Arc::clone(&self.reconciling).try_lock_owned()
        {
            let this = Arc::clone(self);
            task::spawn(self.stop.clone().run_until_cancelled_owned(Box::pin(async move {
                match this.reconcile(&[]).await {
                    Ok(adopted) => {
                        tracing::info!(adopted, "the outgoing payments are reconciled, and sending is on")
                    }
                    Err(error) => {
                        tracing::warn!(%error, "cannot reconcile the outgoing payments; retrying");
                        sleep(CALL_TIMEOUT).await;
                    }
                }
                drop(running);
            })));
        }
    }

    fn nodes_to_read(&self, paying: &PayingNodes) -> BTreeSet<NodePubkey> {
        let effective = paying.effective();
        self.read(|state| effective.payers_to_reconcile(state))
    }

    /// Fails if another cluster may still pay, or unless every node that can have paid is read. Even a copy of the Raft log that looks whole may have been cut
    /// off before a node got the right to pay, so only the configuration or the budget admin can list these nodes.
    fn require_all_read(
        &self,
        paying: &PayingNodes,
        read: &BTreeSet<NodePubkey>,
        payers: &[String],
    ) -> Result<(), SendError> {
        if let Some(alias) = paying.links.node_of_other_cluster() {
            return Err(SendError::Refused(format!(
                "another cluster may still pay, because the proxy of {alias} does not serve this one: stop the other \
                 cluster, and repeat the command when `muxcli status` no longer shows MuxClusterFenced"
            )));
        }
        let effective = paying.effective();
        // A node that was joined for sending during the reconciliation has not been read.
        if let Some(node) = effective.possible_payers().difference(read).next() {
            return Err(self.unreadable(node, "it was set up for sending meanwhile, so repeat the command"));
        }
        let aliases: Vec<String> = read.iter().map(|node| self.alias(node)).collect();
        let is_read =
            |name: &String| aliases.contains(name) || read.iter().any(|node| node.to_string() == *name);
        if let Some(name) = payers.iter().find(|name| !is_read(name)) {
            return Err(SendError::Refused(format!(
                "{name:?} is not set up for sending, so its payments cannot be read: run `muxcli front-node join` with its \
                 current join file. If it is lost for good, check the applications' pending payments by hand, and omit it"
            )));
        }
        if payers.is_empty() && !self.read(|state| effective.knows_all_payers(state)) {
            return Err(SendError::Refused(format!(
                "the restore cannot know whether nodes other than {} got the right to pay after the backup, and their \
                 payments could be made again: pass --payer for every node that has had that right since the backup",
                aliases.join(", ")
            )));
        }
        Ok(())
    }

    /// Adopts the missing payments, allows sending again, and returns their number. The replicas of the original
    /// cluster must be stopped. `payers` is the budget admin's list of the nodes that could pay since the backup, by alias
    /// or public key. The call is safe to repeat.
    pub async fn reconcile(&self, payers: &[String]) -> Result<u64, SendError> {
        if !self.read(State::needs_payment_reconciliation) {
            return Ok(0);
        }
        let Some(paying) = self.nodes() else {
            let remedy = self.sending_remedy();
            return Err(SendError::Refused(format!(
                "every node that has paid must be able to pay again first: {remedy}"
            )));
        };
        let nodes = self.nodes_to_read(paying);
        let failed = |node, why: anyhow::Error| self.unreadable(node, &format!("{why:#}"));
        // Fail before the long wait if a node is missing or unusable.
        self.require_all_read(paying, &nodes, payers)?;
        for node in &nodes {
            self.records_before(node, 1).await.map_err(|why| failed(node, why.into()))?;
        }
        // The last requests of the original cluster may still be on their way.
        let fence_ms = self.checked_now_ms()? + CUTOFF_MS_MAX;
        sleep(Duration::from_millis(CUTOFF_MS_MAX)).await;
        let mut found = BTreeMap::new();
        for node in &nodes {
            self.await_clock(node, fence_ms).await.map_err(|why| failed(node, why))?;
            self.collect(node, &mut found).await.map_err(|why| failed(node, why))?;
        }
        let mut adopted = 0;
        for found in found.into_values() {
            adopted += u64::from(self.adopt(found).await?);
        }
        self.require_all_read(paying, &nodes, payers)?;
        self.commit(SendingCommand::Reconcile, Instant::now() + PAGE_TIMEOUT).await?;
        Ok(adopted)
    }

    /// Returns the later of this replica's clock and the cluster's time. Fails if they are far apart, because no front
    /// node would reach that time.
    fn checked_now_ms(&self) -> Result<u64, SendError> {
        let (wall_ms, cluster_ms) = (self.wiring.clock.wall_ms(), self.read(State::date_ms));
        if Duration::from_millis(wall_ms.abs_diff(cluster_ms)) <= CLOCK_LAG_MAX {
            return Ok(wall_ms.max(cluster_ms));
        }
        Err(SendError::Refused(format!(
            "the cluster's time is {}, but this replica's clock shows {}: correct the clock if it is wrong, or else run \
             `muxcli cluster confirm-time`, and try again",
            format_ms(cluster_ms),
            format_ms(wall_ms)
        )))
    }

    async fn await_clock(&self, node: &NodePubkey, time_ms: u64) -> anyhow::Result<()> {
        let deadline = Instant::now() + CLOCK_LAG_MAX;
        while !has_clock_reached(&self.client(node).await?, time_ms).await {
            if Instant::now() >= deadline {
                bail!(
                    "its clock has not reached {}: check its clock and the replicas' clocks, and that it checks macaroons",
                    format_ms(time_ms)
                );
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(super) fn unreadable(&self, node: &NodePubkey, why: &str) -> SendError {
        SendError::Refused(format!("cannot read the payments of {}: {why}", self.alias(node)))
    }

    /// Adds a node's records that have a tag of this seed, unless the hash is known as paid or another node's record weighs more.
    /// Reads the whole history, because the backup may be of a cluster that was itself restored and not reconciled.
    async fn collect(
        &self,
        node: &NodePubkey,
        all: &mut BTreeMap<PaymentHash, FoundAttempt>,
    ) -> anyhow::Result<()> {
        let mut history = self.history(*node);
        while let Some(page) = history.next_page().await? {
            for payment in page {
                let is_missable = |tag: &AttemptTag| {
                    tag.is_signed() || !self.read(|state| state.restore.lacks_only_signed_payments())
                };
                let Some(id) = self.own_tag(&payment).filter(is_missable) else { continue };
                let new = new_payment(&payment, id).context("it listed an invalid payment")?;
                if self.find(new.hash).await?.is_some_and(|known| known.success().is_some()) {
                    continue;
                }
                let sent_msat = records::sent_msat(&payment);
                let PaymentRecord { status, .. } = records::record(payment);
                let found = FoundAttempt { node: *node, payment: new, status, sent_msat };
                if all.get(&found.payment.hash).is_none_or(|other| other.weight() < found.weight()) {
                    all.insert(found.payment.hash, found);
                }
            }
        }
        Ok(())
    }

    /// Records a payment unless the state already agrees with it, and returns whether it did.
    async fn adopt(&self, found: FoundAttempt) -> Result<bool, SendError> {
        let FoundAttempt { node, payment, status, sent_msat } = found;
        let (hash, tag) = (payment.hash, payment.id);
        let known = self.find(hash).await?;
        let is_open = known.as_ref().is_some_and(|known| known.end.is_none());
        let is_paid = known.as_ref().is_some_and(|known| known.success().is_some());
        if is_paid || (matches!(status, RecordStatus::Failed(_)) && !is_open) {
            return Ok(false);
        }
        self.commit(SendingCommand::Adopt { payment, node }, Instant::now() + PAGE_TIMEOUT).await?;
        if let RecordStatus::Succeeded(success) = status {
            let end =
                SendingCommand::EndAttempt { hash, tag, outcome: Outcome::Succeeded(success), next: None };
            self.commit_end(end, sent_msat, Instant::now() + PAGE_TIMEOUT).await?;
        }
        Ok(true)
    }
}

pub(super) fn new_payment(payment: &Payment, id: AttemptTag) -> Option<NewPayment> {
    let payment_request = Some(&payment.payment_request).filter(|text| text.len() <= ORDER_BYTES_MAX);
    Some(NewPayment {
        hash: payment.payment_hash.parse().ok()?,
        id,
        root_key: 0,
        order: PaymentOrder {
            payment_request: payment_request.cloned().unwrap_or_default(),
            options: Vec::new(),
        },
        amount_msat: Msat(payment.value_msat.try_into().ok()?),
        fee_limit_msat: Msat::ZERO,
        timeout_ms: 0,
    })
}
