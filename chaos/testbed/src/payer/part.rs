//! Sends one part of a payment: builds the onion, locks in the HTLC, and waits for and decodes the outcome.

use super::{
    FrontPeer, HtlcOutcome, NewHtlc, Payer, PeerError, blinded, failure, onion, plan::PaymentParams,
    wallet::Wallet,
};
use crate::ledger::{ExcludedRoute, PartFailure, PartOutcome, PartRecord, PaymentId};
use mux_raft::types::{PaymentHash, Preimage};
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

/// The state shared by all attempts of a payment.
pub(super) struct PaymentContext {
    pub(super) route: PaymentParams,
    /// The simulated wallet that sends this payment, if the payer uses mission control.
    pub(super) wallet: Option<Wallet>,
    /// Set once no more attempts may be sent.
    pub(super) closed: AtomicBool,
}

/// A share of the payment amount that still has to be sent as one HTLC.
#[derive(Clone, Debug)]
pub(super) struct UnsentPaymentPart {
    pub(super) amount_msat: u64,
    pub(super) attempt: u32,
    pub(super) hint: usize,
    pub(super) wait: Duration,
    /// For each route hint index, the error with which that front node refused this part since it was last sent.
    pub(super) closed: BTreeMap<usize, String>,
}

pub(super) enum AttemptOutcome {
    Ended(PartOutcome),
    NotTaken(PeerError),
    /// The payer has no usable route left.
    NoRoute(Vec<ExcludedRoute>),
    /// The payment stopped sending attempts before this one was sent.
    Withdrawn,
}

/// Chooses a route for one part of a payment, sends its HTLC, and waits for the outcome.
pub(super) async fn send(
    run: &PaymentContext,
    payer: &Payer,
    id: PaymentId,
    piece: &mut UnsentPaymentPart,
) -> AttemptOutcome {
    tokio::time::sleep(piece.wait).await;
    if piece.attempt > 1 && run.closed.load(Ordering::Acquire) {
        return AttemptOutcome::Withdrawn;
    }
    let route = &run.route;
    if let Some(wallet) = &run.wallet {
        match wallet.choose(route, piece) {
            Some(hint) => piece.hint = hint,
            None => return AttemptOutcome::NoRoute(wallet.excluded_routes(route, piece)),
        }
    }
    match try_send(payer, id, route, piece).await {
        Ok(end) => AttemptOutcome::Ended(end),
        Err(error) => AttemptOutcome::NotTaken(error),
    }
}

async fn try_send(
    payer: &Payer,
    id: PaymentId,
    route: &PaymentParams,
    piece: &UnsentPaymentPart,
) -> Result<PartOutcome, PeerError> {
    let hint = &route.hints[piece.hint];
    let peer = payer
        .peer_of(hint.front)
        .ok_or_else(|| PeerError::Refused("the payer has no channel to the node in the route hint".into()))?;
    let height = peer.height().await?;
    let fee_msat = hint
        .fee_msat(piece.amount_msat)
        .ok_or_else(|| PeerError::Refused("the routing fee overflows".into()))?;
    let hop = onion::HintedHop {
        front: hint.front,
        payee: route.payee,
        scid: hint.scid,
        fee_msat,
        cltv_delta: hint.cltv_delta,
    };
    let terms = onion::PartTerms {
        amount_msat: piece.amount_msat,
        total_msat: route.total_msat,
        height,
        final_cltv: route.final_cltv,
        hash: route.hash,
        secret: route.secret.clone(),
    };
    let built = match route.last_hops.get(&hint.front) {
        Some(last) => blinded::build(&hop, last, &terms),
        None => onion::build(&hop, &terms),
    };
    let built = built.map_err(|error| PeerError::Refused(error.to_string()))?;
    let incoming_amount_msat =
        if route.underfunded { built.outgoing_amount_msat / 2 } else { built.incoming_amount_msat };
    let htlc = NewHtlc {
        hash: Some(route.hash),
        incoming_amount_msat,
        outgoing_amount_msat: built.outgoing_amount_msat,
        incoming_expiry: built.incoming_expiry,
        outgoing_expiry: built.outgoing_expiry,
        outgoing_scid: built.outgoing_scid,
        onion: built.packet.into(),
        ..NewHtlc::default()
    };
    send_and_record(payer, id, peer.as_ref(), htlc, &route.hash, Some(&built.secrets)).await
}

/// Locks in an HTLC and waits for its outcome. Records both in the ledger.
pub(super) async fn send_and_record(
    payer: &Payer,
    id: PaymentId,
    peer: &dyn FrontPeer,
    htlc: NewHtlc,
    hash: &PaymentHash,
    secrets: Option<&onion::HopSecrets>,
) -> Result<PartOutcome, PeerError> {
    let amount_msat = htlc.outgoing_amount_msat;
    let key = peer.add_htlc(htlc).await?;
    let record = PartRecord {
        front: peer.node(),
        chan_id: key.chan_id,
        htlc_id: key.htlc_id,
        amount_msat,
        sent_unix_ms: payer.ledger.now_unix_ms(),
        ended_unix_ms: 0,
        end: None,
    };
    let part = payer.ledger.part_sent(id, record);
    let end = end_of(peer.outcome(key).await, hash, secrets);
    payer.ledger.part_ended(id, part, end.clone());
    Ok(end)
}

/// Converts an HTLC outcome for the ledger, by verifying the preimage or decoding the failure.
fn end_of(outcome: HtlcOutcome, hash: &PaymentHash, secrets: Option<&onion::HopSecrets>) -> PartOutcome {
    match outcome {
        HtlcOutcome::Settled(bytes) => PartOutcome::Settled {
            preimage_valid: <[u8; 32]>::try_from(bytes.as_ref())
                .is_ok_and(|bytes| Preimage(bytes).payment_hash() == *hash),
        },
        HtlcOutcome::FailedBy(source, code) => {
            PartOutcome::Failed(PartFailure { source, code, data: String::new() })
        }
        HtlcOutcome::Packet(packet) => PartOutcome::Failed(
            secrets.map_or_else(failure::unreadable, |secrets| failure::decode(&packet, secrets)),
        ),
    }
}
