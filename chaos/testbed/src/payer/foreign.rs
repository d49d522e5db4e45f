//! Sends HTLCs that a front node forwards over a real channel. They are not for the virtual node, so the cluster must
//! always resume them.

use super::{
    NewHtlc, Payer, PeerError,
    failure::{self, Action},
    part,
};
use crate::ledger::{ExpectedOutcome, PartOutcome, PaymentId, PaymentOutcome, PaymentSpec};
use mux_raft::types::{PaymentHash, Preimage};
use rand::Rng as _;
use tokio::time::Instant;

const ONION_LEN: usize = 1366;

pub(super) async fn pay(payer: &Payer, peer: usize, outgoing_chan_id: u64, amount_msat: u64) -> PaymentId {
    let mut preimage = [0; 32];
    let mut onion = vec![0; ONION_LEN];
    {
        let mut rng = payer.rng.lock();
        rng.fill_bytes(&mut preimage);
        rng.fill_bytes(&mut onion[1..]);
    }
    let hash = Preimage(preimage).payment_hash();
    let id = payer.ledger.begin(PaymentSpec {
        label: "not for us".into(),
        hash,
        total_msat: amount_msat,
        expect: ExpectedOutcome::Settle,
        stored: false,
        foreign: true,
        blinded: false,
    });
    let htlc = TransitHtlc { hash, preimage, onion, outgoing_chan_id, amount_msat };
    let sent = retry(payer, id, peer, &htlc);
    let end = match tokio::time::timeout(payer.retry_policy.give_up_after, sent).await {
        Err(_) => PaymentOutcome::Undecided,
        Ok(Err(error)) => PaymentOutcome::NotSent(error.to_string()),
        Ok(Ok(PartOutcome::Settled { .. })) => PaymentOutcome::Settled,
        Ok(Ok(PartOutcome::Failed(failure))) => PaymentOutcome::Failed(failure),
    };
    payer.ledger.end(id, end);
    id
}

/// Sends the HTLC, and retries temporary failures for a limited time.
async fn retry(
    payer: &Payer,
    id: PaymentId,
    peer: usize,
    htlc: &TransitHtlc,
) -> Result<PartOutcome, PeerError> {
    let started = Instant::now();
    loop {
        let sent = send(payer, id, peer, htlc).await;
        let again = match &sent {
            Ok(PartOutcome::Failed(failure)) => failure::action(failure) != Action::GiveUp,
            Err(PeerError::Unavailable(_)) => true,
            Ok(PartOutcome::Settled { .. }) | Err(PeerError::Refused(_)) => false,
        };
        if !again || started.elapsed() > payer.retry_policy.retry_for {
            return sent;
        }
        tokio::time::sleep(payer.retry_policy.backoff).await;
    }
}

struct TransitHtlc {
    hash: PaymentHash,
    preimage: [u8; 32],
    onion: Vec<u8>,
    outgoing_chan_id: u64,
    amount_msat: u64,
}

async fn send(
    payer: &Payer,
    id: PaymentId,
    peer: usize,
    foreign: &TransitHtlc,
) -> Result<PartOutcome, PeerError> {
    /// The CLTV delta of a typical forwarding hop.
    const CLTV_DELTA: u32 = 80;
    const FINAL_CLTV: u32 = 83;
    let front = &payer.peers[peer];
    let height = front.height().await?;
    let htlc = NewHtlc {
        hash: Some(foreign.hash),
        incoming_amount_msat: foreign.amount_msat + foreign.amount_msat / 1000 + 1000,
        outgoing_amount_msat: foreign.amount_msat,
        incoming_expiry: height + FINAL_CLTV + CLTV_DELTA,
        outgoing_expiry: height + FINAL_CLTV,
        outgoing_scid: foreign.outgoing_chan_id,
        onion: foreign.onion.clone().into(),
        downstream_preimage: foreign.preimage.to_vec().into(),
    };
    // Pass no onion secrets: the virtual node is not on this route, so a failure packet from it counts as unreadable.
    part::send_and_record(payer, id, front.as_ref(), htlc, &foreign.hash, None).await
}
