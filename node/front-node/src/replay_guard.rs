//! The answer to a forwarded HTLC that may be a replay. Links and the proxy both use it.
//!
//! LND drops a resumed replay only while the HTLC's circuit exists (`CommitCircuits` in htlcswitch/circuit_map.go). It deletes the
//! circuit when it signs the removal of the incoming HTLC, but lists that HTLC as pending until the peer revokes. The peer controls
//! both the replay and the revocation, so no query or delay makes RESUME safe: LND may send a second outgoing HTLC. FAIL is unsafe
//! too, because it bypasses the circuit and refunds the payer while the outgoing HTLC can still settle.
//!
//! RESUME is therefore reserved for the first delivery of an HTLC that was locked in while the current stream was open
//! ([`NewHtlcTracker`](super::NewHtlcTracker)). Every other forward gets a *guarded resume*, which leaves the decision to LND's circuit map:
//!
//! | state in LND | effect |
//! |---|---|
//! | The circuit exists | LND drops the replay; the outgoing HTLC decides the result |
//! | The circuit was half-open when LND restarted | LND fails the HTLC back, as it does without an interceptor |
//! | The removal is signed | The fee check fails, and the channel rejects that second resolution |
//! | The HTLC was never forwarded | The fee check fails; the payer gets `fee_insufficient` and can retry |

use muxd_lightning::htlc::{HtlcAction, HtlcChanges, HtlcRequest};

/// The smallest incoming amount that can be set, in msat. LND reads 0 as "unchanged".
const INCOMING_MSAT: u64 = 1;

/// Resumes an HTLC with an incoming amount below its outgoing amount. `CheckHtlcForward` (htlcswitch/link.go) rejects that under
/// every fee policy, including zero fees and negative inbound fees.
pub fn guarded_resume(request: &HtlcRequest) -> HtlcAction {
    HtlcAction::Resume(HtlcChanges {
        in_amount_msat: INCOMING_MSAT,
        out_amount_msat: request.outgoing_amount_msat.max(INCOMING_MSAT + 1),
        ..HtlcChanges::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_incoming_amount_is_below_the_outgoing_amount_even_for_tiny_htlcs() {
        for outgoing_amount_msat in [0, 1, 2, 1_000, u64::MAX] {
            let request = HtlcRequest { outgoing_amount_msat, ..Default::default() };
            let HtlcAction::Resume(answer) = guarded_resume(&request) else { panic!("not a resume") };
            assert!((1..answer.out_amount_msat).contains(&answer.in_amount_msat), "{answer:?}");
        }
    }
}
