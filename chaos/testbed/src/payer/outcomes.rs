//! Delivers HTLC outcomes from a simulated LND to the tasks that wait for them.

use super::{HtlcKey, HtlcOutcome, NewHtlc};
use crate::ledger::FailureSource;
use mux_proto::lndsim::v1::{AddHtlcRequest, Outcome, htlc_failure::Speaker, outcome};
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc};
use tokio::sync::oneshot;

enum OutcomeEntry {
    Ended(HtlcOutcome),
    Awaited(oneshot::Sender<HtlcOutcome>),
}

/// The HTLC outcomes of one node. Clones share the same state.
#[derive(Clone, Default)]
pub struct OutcomeRegistry {
    slots: Arc<Mutex<HashMap<HtlcKey, OutcomeEntry>>>,
}

impl OutcomeRegistry {
    /// Records an outcome that the node reported. Only the first outcome of an HTLC is kept.
    pub fn deliver(&self, outcome: Outcome) {
        let key = HtlcKey { chan_id: outcome.chan_id, htlc_id: outcome.htlc_id };
        let Some(ended) = read(outcome) else { return };
        let mut slots = self.slots.lock();
        if !matches!(slots.get(&key), Some(OutcomeEntry::Ended(_)))
            && let Some(OutcomeEntry::Awaited(waiting)) =
                slots.insert(key, OutcomeEntry::Ended(ended.clone()))
        {
            // The payer may have timed out and dropped the receiver.
            let _ = waiting.send(ended);
        }
    }

    /// Waits for an HTLC's outcome, without a timeout.
    pub async fn of(&self, key: HtlcKey) -> HtlcOutcome {
        let ended = {
            let mut slots = self.slots.lock();
            if let Some(OutcomeEntry::Ended(outcome)) = slots.get(&key) {
                return outcome.clone();
            }
            let (sender, receiver) = oneshot::channel();
            slots.insert(key, OutcomeEntry::Awaited(sender));
            receiver
        };
        match ended.await {
            Ok(outcome) => outcome,
            // The outcome will never arrive. The caller has its own timeout.
            Err(_) => std::future::pending().await,
        }
    }
}

fn read(outcome: Outcome) -> Option<HtlcOutcome> {
    Some(match outcome.result? {
        outcome::Result::SettledPreimage(preimage) => HtlcOutcome::Settled(preimage),
        outcome::Result::Failed(failure) => {
            let code = u16::try_from(failure.bolt4_code).unwrap_or(0);
            match failure.speaker() {
                Speaker::VirtualNode => HtlcOutcome::Packet(failure.packet),
                Speaker::FrontNode => HtlcOutcome::FailedBy(FailureSource::FrontNode, code),
                Speaker::Downstream => HtlcOutcome::FailedBy(FailureSource::Downstream, code),
                Speaker::Upstream => HtlcOutcome::FailedBy(FailureSource::Upstream, code),
                Speaker::Unspecified => HtlcOutcome::FailedBy(FailureSource::Unreadable, code),
            }
        }
    })
}

impl From<NewHtlc> for AddHtlcRequest {
    fn from(htlc: NewHtlc) -> Self {
        Self {
            payment_hash: htlc.hash.map(|hash| hash.0.to_vec().into()).unwrap_or_default(),
            incoming_amount_msat: htlc.incoming_amount_msat,
            outgoing_amount_msat: htlc.outgoing_amount_msat,
            incoming_expiry: htlc.incoming_expiry,
            outgoing_expiry: htlc.outgoing_expiry,
            outgoing_requested_chan_id: htlc.outgoing_scid,
            onion_blob: htlc.onion,
            downstream_preimage: htlc.downstream_preimage,
            ..Self::default()
        }
    }
}
