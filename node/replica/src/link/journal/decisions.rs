//! Hands the decided settles to the node's proxies, which finish them even if no replica runs.
//!
//! A SETTLE response carries its decision. This module covers the HTLCs that are not on offer, a proxy that has lost its
//! directory, and the proxies of a node's other endpoints.

use super::log_copy::owns_link;
use super::{RECORD_BYTES_MAX, ReceiptSource};
use crate::link::RescueConfig;
use crate::link::supervisor::answers::preimage;
use futures::future::join_all;
use mux_proto::mux::proxy::v1::{Decision, HandOverRequest, HandedDecision};
use mux_raft::machine::State;
use mux_raft::machine::model::{Htlc, Verdict};
use mux_raft::types::{BlockHeight, CircuitKey, Msat, PaymentHash, Preimage};
use muxd_front_node::rescue::{DUST_LIMIT, close_height};
use muxd_front_node::{Dialer, LndClient, LndError};
use muxd_lightning::htlc::HtlcId;
use muxd_lightning::screen::HtlcScreener;
use prost::Message as _;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// An HTLC is handed over if it is still not final after this time.
const INTERVAL: Duration = Duration::from_secs(1);

/// The interval at which every decision is handed over again.
const REPEAT: Duration = Duration::from_secs(10);

/// Creates the decisions for one front node's proxies.
#[derive(Clone)]
pub(in crate::link) struct DecisionSource {
    pub(in crate::link) receipts: ReceiptSource,
    pub(in crate::link) screener: Arc<dyn HtlcScreener>,
    pub(in crate::link) rescue: RescueConfig,
}

/// The outcome of a handover.
#[derive(Default)]
pub(in crate::link) struct Handover {
    /// Whether the proxy would lack a decision after a restart.
    pub(in crate::link) is_volatile: bool,
    on_chain: Vec<HtlcId>,
}

impl DecisionSource {
    pub(in crate::link) fn decision(
        &self,
        state: &State,
        HtlcId { chan_id, htlc_id }: HtlcId,
        expiry: BlockHeight,
        amount: Msat,
        preimage: &Preimage,
    ) -> Decision {
        let may_close = self.rescue.force_close && amount >= DUST_LIMIT;
        let key = CircuitKey { node: self.receipts.node, chan_id, htlc_id };
        let margin = RescueConfig::margin(self.rescue.margin_blocks, state, &key);
        let close_height = if may_close { close_height(expiry, margin).max(1) } else { 0 };
        Decision { chan_id, htlc_id, preimage: preimage.0.to_vec().into(), expiry, close_height }
    }

    fn decided<'a>(&self, state: &'a State) -> impl Iterator<Item = &'a Htlc> {
        let node = self.receipts.node;
        state
            .receiving
            .unresolved_htlcs(&node)
            .filter(|htlc| htlc.verdict == Some(Verdict::Settle))
            .collect::<Vec<_>>()
            .into_iter()
    }

    /// Hands the unresolved parts of one invoice over. Succeeds if the endpoint keeps no decisions.
    pub(in crate::link) async fn hand_over_invoice(
        &self,
        client: &LndClient,
        hash: PaymentHash,
    ) -> Result<Handover, LndError> {
        self.hand_over(client, |htlc| htlc.hash == hash).await
    }

    async fn hand_over(
        &self,
        client: &LndClient,
        is_wanted: impl Fn(&Htlc) -> bool,
    ) -> Result<Handover, LndError> {
        let found: Vec<_> = self.receipts.consensus.state().read(|state| {
            let with_receipt = |htlc: &Htlc| {
                let receipt = state.receipt(&htlc.hash)?;
                let (secret, stored) = (&receipt.invoice.secret, receipt.invoice.preimage.as_ref());
                let preimage = preimage(&htlc.hash, secret, stored, &*self.screener).ok()?;
                let (expiry, amount) = (htlc.incoming_expiry, htlc.incoming_amount_msat);
                Some((self.decision(state, htlc.key.into(), expiry, amount, &preimage), receipt))
            };
            self.decided(state).filter(|htlc| is_wanted(htlc)).map(with_receipt).collect()
        });
        let (mut outcome, mut error) =
            (Handover { is_volatile: found.iter().any(Option::is_none), ..Handover::default() }, None);
        let sealed = found.into_iter().flatten().filter_map(|(decision, receipt)| {
            Some(HandedDecision { decision: Some(decision), receipt: Some(self.receipts.seal(receipt)?) })
        });
        let mut sealed = sealed.peekable();
        while sealed.peek().is_some() {
            let (mut decisions, mut bytes) = (Vec::new(), 0);
            while let Some(next) = sealed.next_if(|_| bytes < RECORD_BYTES_MAX) {
                bytes += next.encoded_len();
                decisions.push(next);
            }
            let ids = decisions.iter().flat_map(|one| &one.decision);
            let ids: Vec<_> = ids.map(|one| HtlcId { chan_id: one.chan_id, htlc_id: one.htlc_id }).collect();
            let response = match client.hand_over(HandOverRequest { decisions }).await {
                Ok(Some(response)) => response,
                Ok(None) => break,
                // The proxy of a standby takes the decisions although the call fails.
                Err(failed) => {
                    error = Some(failed);
                    continue;
                }
            };
            outcome.is_volatile |= !response.is_durable;
            outcome
                .on_chain
                .extend(ids.into_iter().zip(response.on_chain).filter(|(_, is_so)| *is_so).map(|(id, _)| id));
        }
        error.map_or(Ok(outcome), Err)
    }

    /// Keeps the proxy of every endpoint up to date, and reports the HTLCs that one has settled on chain. Never returns.
    pub(in crate::link) async fn keep_handed_over(&self, dialer: &Dialer, report: &(dyn Fn(HtlcId) + Sync)) {
        join_all((0..dialer.endpoint_count()).map(|at| Box::pin(self.keep_at(dialer, at, report)))).await;
    }

    async fn keep_at(&self, dialer: &Dialer, endpoint: usize, report: &(dyn Fn(HtlcId) + Sync)) {
        let (mut before, mut handed, mut repeat_at) = (BTreeSet::new(), BTreeSet::new(), Instant::now());
        let mut has_failed = false;
        loop {
            sleep(INTERVAL).await;
            let cell = self.receipts.consensus.state();
            let now: BTreeSet<_> = cell.read(|state| self.decided(state).map(|htlc| htlc.key).collect());
            // Only the owner repeats a handover that succeeded, so that its settings apply if the replicas' differ.
            if Instant::now() >= repeat_at && (has_failed || owns_link(&self.receipts)) {
                (handed, repeat_at) = (BTreeSet::new(), Instant::now() + REPEAT);
            }
            handed.retain(|key| now.contains(key));
            let due: BTreeSet<_> =
                now.intersection(&before).filter(|key| !handed.contains(*key)).copied().collect();
            before = now;
            if due.is_empty() {
                continue;
            }
            let call = async {
                let Some(client) = dialer.connect_to_proxy(endpoint).await? else {
                    return Ok(Handover::default());
                };
                self.hand_over(&client, |htlc| due.contains(&htlc.key)).await
            };
            // The link reports a proxy that does not respond.
            let outcome = timeout(REPEAT, Box::pin(call)).await.ok().and_then(Result::ok);
            has_failed = outcome.is_none() || (has_failed && !handed.is_empty());
            outcome.into_iter().flat_map(|outcome| outcome.on_chain).for_each(report);
            handed.extend(due);
        }
    }
}
