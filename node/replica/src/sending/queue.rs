//! Lets an attempt wait for its budget's share of HTLC slots, by the rules of `slots`.

use super::Sender;
use super::paths::BlindedPaths;
use super::records::failure;
use super::slots::{self, ChannelLoad, Demand, Grant, Turn};
use super::timers::{CHECK_MIN, CHECK_PER_PAYMENT, TURN_WAIT};
use mux_proto::routerrpc::SendPaymentRequest;
use mux_raft::machine::sending::{
    AttemptRequest, Cause, Failure, FailureReason, IN_FLIGHT_MAX, OutgoingPayment,
};
use mux_raft::machine::{CHANNEL_SLOTS_MAX, State};
use mux_raft::types::NodePubkey;
use muxd_common::input::foreign_invoice::ForeignInvoice;
use prost::Message as _;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const NO_SLOTS: &str = "the payment needs more HTLC slots than its budget's share has left: raise \
    max_shard_size_msat, or wait for the payments in flight";

/// The grants with which a payment has found no route, by node.
pub(super) type TriedGrants = BTreeMap<NodePubkey, Vec<Grant>>;

/// What other payments use of a node's slots.
#[derive(Default)]
struct Load {
    /// The sum and the number of the payments ahead in the queue.
    ahead: Demand,
    position: u32,
    /// The HTLCs outside the queue, by channel id and by whether they are of the same budget.
    htlcs: BTreeMap<(u64, bool), u64>,
}

impl Sender {
    /// Waits for an attempt's turn, and restricts its message. Returns the grant unless it is final, or why the attempt
    /// must end without a request.
    pub(super) async fn wait_for_slots(
        &self,
        payment: &OutgoingPayment,
        request: &AttemptRequest,
        message: &mut SendPaymentRequest,
        tried: &[Grant],
    ) -> Result<Option<Grant>, Failure> {
        let has_others = |state: &State| {
            state
                .sending
                .budgets()
                .keys()
                .any(|key| *key != payment.root_key && state.active_budget(*key).is_some())
        };
        if !self.read(has_others) {
            return Ok(None);
        }
        let (started, amount_msat) = (Instant::now(), payment.amount_msat.0);
        let demand = Demand::of(message, amount_msat);
        let demand = Demand { extra: demand.extra.min(self.demand_of(payment).extra), ..demand };
        let timeout = Duration::from_secs(request.timeout_s.into());
        loop {
            let load = self.load(payment, &request.node);
            let channels = self.channel_loads(&request.node, &message.outgoing_chan_ids, &load);
            match slots::turn(&channels, load.ahead, demand, tried) {
                Turn::Never => return Err(failure(FailureReason::Refused, NO_SLOTS)),
                // After a longer wait, the macaroon of this attempt would expire soon.
                Turn::Now { grant, is_final } if started.elapsed() < TURN_WAIT => {
                    grant.restrict(message, amount_msat, &channels);
                    return Ok((!is_final).then_some(grant));
                }
                Turn::Later if started.elapsed() < timeout => {
                    sleep(CHECK_MIN + CHECK_PER_PAYMENT * load.position).await;
                }
                Turn::Now { .. } | Turn::Later => return Err(Cause::Waited.failure()),
            }
        }
    }

    fn load(&self, payment: &OutgoingPayment, node: &NodePubkey) -> Load {
        // A payment that has left the queue returns at its end, because later payments may have taken its slots.
        let has_returned = payment.attempts.windows(2).any(|pair| {
            !pair[0].request.waits() && pair[1].request.expires_at_ms >= pair[0].request.fence_ms
        });
        let (mut load, mut unknown) = (Load::default(), Vec::new());
        let (watches, demands) = (self.watches.lock(), self.demands.lock());
        self.read(|state| {
            for other in state.sending.payments_in_flight().filter(|other| other.hash != payment.hash) {
                let Some(request) = other.open_attempt().map(|attempt| attempt.request) else { continue };
                let (is_own, is_here) = (other.root_key == payment.root_key, request.node == *node);
                let first_hops = || watches.first_hops(request.tag).filter(move |_| is_here);
                let has_left =
                    state.date_ms() >= request.fence_ms && (!is_here || first_hops().next().is_some());
                if !is_own || has_left {
                    first_hops().for_each(|id| *load.htlcs.entry((id, is_own)).or_default() += 1);
                } else if other.index < payment.index || has_returned {
                    load.position += 1;
                    match demands.get(&other.index) {
                        Some(demand) => load.ahead = load.ahead.plus(*demand),
                        None => unknown.push(other.clone()),
                    }
                }
            }
        });
        drop((watches, demands));
        Load {
            ahead: unknown.iter().map(|other| self.demand_of(other)).fold(load.ahead, Demand::plus),
            ..load
        }
    }

    /// Returns the most HTLCs that any attempt of a payment can have. The result is cached, because parsing is slow.
    fn demand_of(&self, payment: &OutgoingPayment) -> Demand {
        let options = SendPaymentRequest::decode(payment.order.options.as_slice()).unwrap_or_default();
        let mut demand = Demand::of(&options, payment.amount_msat.0);
        match ForeignInvoice::stored(&payment.order.payment_request) {
            Ok(invoice) if invoice.allows_parts() => {
                let shards = BlindedPaths::of(&invoice).shards_max(payment.amount_msat.0);
                demand = demand.with_path_shards(&options, shards);
            }
            Ok(_) => demand.extra = 0,
            Err(_) => {}
        }
        let mut demands = self.demands.lock();
        if demands.len() >= 2 * IN_FLIGHT_MAX {
            demands.pop_first();
        }
        demands.insert(payment.index, demand);
        demand
    }

    /// Returns the node's channels among `allowed`, or all if that is empty.
    fn channel_loads(&self, node: &NodePubkey, allowed: &[u64], load: &Load) -> Vec<ChannelLoad> {
        let listed = self.nodes().map(|nodes| nodes.channels(node)).unwrap_or_default();
        let loads = listed.iter().filter_map(|one| {
            let mut ids = [&[one.channel.id][..], &one.channel.aliases].concat();
            ids.sort_unstable();
            ids.dedup();
            let count = |is_own| ids.iter().filter_map(|id| load.htlcs.get(&(*id, is_own))).sum();
            let (own, others) = (count(true), count(false));
            ids.retain(|id| allowed.is_empty() || allowed.contains(id));
            let (slots, is_usable) = (one.channel.slots.into(), one.spendable_msat > 0);
            Some(ChannelLoad { ids, slots, is_usable, own, others }).filter(|one| !one.ids.is_empty())
        });
        let mut loads: Vec<_> = loads.collect();
        if loads.is_empty() {
            // This replica has not listed the channels yet, so all HTLCs count as if they were on one.
            let count = |is_own| load.htlcs.iter().filter(|(key, _)| key.1 == is_own).map(|(_, n)| n).sum();
            let (slots, own, others) = (CHANNEL_SLOTS_MAX.into(), count(true), count(false));
            loads.push(ChannelLoad { slots, own, others, ..ChannelLoad::default() });
        }
        loads
    }
}
