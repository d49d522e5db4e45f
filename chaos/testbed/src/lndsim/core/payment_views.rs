//! The responses to the read-only RPCs about outgoing payments, and the ledger of the money that left the node.

use super::{
    Core, Rejected,
    paying::ROUTE_CLTV,
    payment::{Payment, PaymentHtlc, PaymentTerms},
    payment_request::{invalid, msat_of},
    settings::PayingSettings,
};
use crate::lndsim::payee::{self, PayeeBehavior};
use mux_proto::{
    lndsim::v1 as ctl,
    lnrpc::{self, htlc_attempt::HtlcStatus, payment::PaymentStatus},
    routerrpc::{RouteFeeRequest, RouteFeeResponse},
};
use mux_raft::types::PaymentHash;

/// The page size of a `ListPayments` request that names none.
const DEFAULT_PAGE: usize = 100;
/// The channel between the node's peer and the receiver.
const LAST_CHANNEL: u64 = (600 << 40) | (6 << 16);
/// The CLTV expiry delta of the node's peer.
const PEER_CLTV: u32 = 80;

impl Core {
    /// Returns the settings and faults of outgoing payments.
    #[must_use]
    pub fn paying_settings(&self) -> PayingSettings {
        self.db.settings.paying
    }

    /// Returns the current state of a payment, as `TrackPaymentV2` reports it.
    #[must_use]
    pub fn payment(&self, hash: &PaymentHash) -> Option<lnrpc::Payment> {
        self.db.payments.get(hash).map(|payment| self.payment_message(payment))
    }

    /// Returns the response to `ListPayments`.
    ///
    /// # Errors
    /// The range of dates is empty.
    pub fn list_payments(
        &self,
        request: &lnrpc::ListPaymentsRequest,
    ) -> Result<lnrpc::ListPaymentsResponse, Rejected> {
        let (start, end, offset) =
            (request.creation_date_start, request.creation_date_end, request.index_offset);
        if end != 0 && start >= end {
            return Err(invalid(&format!("start date({start}) must be before end date({end})")));
        }
        let dates = start..=if end == 0 { u64::MAX } else { end };
        let follows = |index| if request.reversed { offset == 0 || index < offset } else { index > offset };
        let mut page: Vec<&Payment> = (self.db.payments.values())
            .filter(|payment| request.include_incomplete || payment.status() == PaymentStatus::Succeeded)
            .filter(|payment| follows(payment.index) && dates.contains(&(payment.created_ms / 1_000)))
            .collect();
        page.sort_by_key(|payment| payment.index);
        let size = usize::try_from(request.max_payments).unwrap_or(usize::MAX);
        let size = if size == 0 { DEFAULT_PAGE } else { size }.min(page.len());
        let page = if request.reversed { &page[page.len() - size..] } else { &page[..size] };
        let mut payments: Vec<_> = page.iter().map(|payment| self.payment_message(payment)).collect();
        for payment in payments.iter_mut().filter(|_| request.omit_hops) {
            payment.htlcs.iter_mut().flat_map(|htlc| &mut htlc.route).for_each(|route| route.hops.clear());
            // The SQL store does not load the hops, from which LND computes the fee.
            if self.db.settings.paying.sql_store {
                (payment.fee, payment.fee_sat, payment.fee_msat) = (0, 0, 0);
            }
        }
        Ok(lnrpc::ListPaymentsResponse {
            payments,
            first_index_offset: page.first().map_or(0, |payment| payment.index),
            last_index_offset: page.last().map_or(0, |payment| payment.index),
            total_num_payments: if request.count_total_payments { self.db.payments.len() as u64 } else { 0 },
        })
    }

    /// Returns the response to `EstimateRouteFee`. For a payment request, the server also sends a probe.
    ///
    /// # Errors
    /// The request is invalid, or there is no route to its `dest`.
    pub fn estimate_route_fee(&self, request: &RouteFeeRequest) -> Result<RouteFeeResponse, Rejected> {
        let (amount_msat, behavior) = match (request.dest.len(), request.payment_request.is_empty()) {
            (0, true) | (1.., false) => return Err(invalid("specify either a destination or an invoice")),
            (0, false) => {
                let invoice = self.decode_invoice(&request.payment_request)?;
                let amount_msat = invoice.amount_milli_satoshis();
                (
                    amount_msat.ok_or_else(|| invalid("payment request amount must be greater than 0"))?,
                    payee::behavior_of(&invoice, &self.db.settings.alias),
                )
            }
            (33, true) if request.amt_sat > 0 => (msat_of(request.amt_sat, 0)?, PayeeBehavior::default()),
            (33, true) => return Err(invalid("amount must be greater than 0")),
            (_, true) => return Err(invalid("invalid length destination key")),
        };
        match self.find_route(amount_msat, &behavior, usize::MAX, (u64::MAX, &[])) {
            Ok(_) => Ok(RouteFeeResponse {
                routing_fee_msat: signed(behavior.fee_msat),
                time_lock_delay: self.db.chain.height().saturating_add(ROUTE_CLTV).into(),
                failure_reason: 0,
            }),
            Err(_) if !request.dest.is_empty() => Err(invalid("unable to find a path to destination")),
            Err(reason) => Ok(RouteFeeResponse { failure_reason: reason.into(), ..Default::default() }),
        }
    }

    /// Returns all money that has left the node, and the number of payments that are still open.
    #[must_use]
    pub fn payouts(&self) -> ctl::GetPayoutsResponse {
        let mut payments: Vec<&Payment> = self.db.payments.values().collect();
        payments.sort_by_key(|payment| payment.index);
        let payout = |payment: &Payment| {
            let htlc = payment.settled().last()?;
            let (settled_unix_ms, _) = htlc.resolved?;
            Some(ctl::Payout {
                payment_hash: payment.terms.hash.0.to_vec().into(),
                amount_msat: payment.settled().map(|part| part.amount_msat).sum(),
                fee_msat: payment.settled().map(|part| part.fee_msat).sum(),
                sent_unix_ms: htlc.sent_ms,
                settled_unix_ms,
                is_foreign: !payment.terms.first_hop_records.contains_key(&muxd_front_node::TAG_RECORD),
            })
        };
        let open = self.open_payments();
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        ctl::GetPayoutsResponse {
            payouts: payments.into_iter().filter_map(payout).collect(),
            open_payments: count(open.len()),
            htlcs_in_flight: count(open.iter().filter(|(_, has_htlc)| *has_htlc).count()),
            ..ctl::GetPayoutsResponse::default()
        }
    }

    /// Converts a record to LND's message (routerrpc/router_backend.go, `MarshallPayment`).
    pub(super) fn payment_message(&self, payment: &Payment) -> lnrpc::Payment {
        let terms = &payment.terms;
        let status = match payment.status() {
            PaymentStatus::Initiated if !self.db.settings.paying.use_status_initiated => {
                PaymentStatus::InFlight
            }
            status => status,
        };
        let is_paid = payment.settled().next().is_some();
        let (value_msat, fee_msat) =
            (signed(terms.amount_msat), signed(payment.settled().map(|part| part.fee_msat).sum()));
        let htlcs = payment.htlcs.iter().zip(payment.index << 8..);
        let records = terms.first_hop_records.iter();
        lnrpc::Payment {
            payment_hash: hex::encode(terms.hash.0),
            value: value_msat / 1_000,
            value_sat: value_msat / 1_000,
            value_msat,
            creation_date: signed(payment.created_ms / 1_000),
            creation_time_ns: nanoseconds(payment.created_ms),
            fee: fee_msat / 1_000,
            fee_sat: fee_msat / 1_000,
            fee_msat,
            payment_preimage: hex::encode(if is_paid { terms.preimage.0 } else { [0; 32] }),
            payment_request: terms.payment_request.clone(),
            status: status.into(),
            htlcs: htlcs.map(|(htlc, attempt_id)| self.htlc_message(terms, htlc, attempt_id)).collect(),
            payment_index: payment.index,
            failure_reason: payment.failure.unwrap_or(0),
            first_hop_custom_records: records.map(|(kind, value)| (*kind, value.clone().into())).collect(),
        }
    }

    /// Describes an HTLC with a route of two hops: the node's peer, which takes the whole fee, and the receiver.
    fn htlc_message(&self, terms: &PaymentTerms, htlc: &PaymentHtlc, attempt_id: u64) -> lnrpc::HtlcAttempt {
        let (amount_msat, fee_msat) = (signed(htlc.amount_msat), signed(htlc.fee_msat));
        let hop = |chan_id, pub_key, fee_msat: i64| lnrpc::Hop {
            chan_id,
            amt_to_forward: amount_msat / 1_000,
            amt_to_forward_msat: amount_msat,
            fee: fee_msat / 1_000,
            fee_msat,
            expiry: htlc.expiry.saturating_sub(PEER_CLTV),
            pub_key,
            tlv_payload: true,
            ..Default::default()
        };
        let peer = self.db.channels.get(&htlc.chan_id).map(|channel| channel.remote_pubkey.clone());
        let total_msat = signed(htlc.total_msat());
        let route = lnrpc::Route {
            total_time_lock: htlc.expiry,
            total_fees: fee_msat / 1_000,
            total_fees_msat: fee_msat,
            total_amt: total_msat / 1_000,
            total_amt_msat: total_msat,
            first_hop_amount_msat: total_msat,
            hops: vec![
                hop(htlc.chan_id, peer.unwrap_or_default(), fee_msat),
                hop(LAST_CHANNEL, terms.payee.clone(), 0),
            ],
            ..Default::default()
        };
        let (status, preimage) = match htlc.resolved {
            None => (HtlcStatus::InFlight, Vec::new()),
            Some((_, true)) => (HtlcStatus::Succeeded, terms.preimage.0.to_vec()),
            Some((_, false)) => (HtlcStatus::Failed, Vec::new()),
        };
        lnrpc::HtlcAttempt {
            attempt_id,
            status: status.into(),
            route: Some(route),
            attempt_time_ns: nanoseconds(htlc.sent_ms),
            resolve_time_ns: htlc.resolved.map_or(0, |(at_ms, _)| nanoseconds(at_ms)),
            preimage: preimage.into(),
            ..Default::default()
        }
    }
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn nanoseconds(ms: u64) -> i64 {
    signed(ms.saturating_mul(1_000_000))
}
