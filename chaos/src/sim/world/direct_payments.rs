//! Payments to the LND nodes themselves.
//!
//! LND does not send these to the interceptor. However, when they are locked in together with intercepted HTLCs, LND
//! fails to replay some of those after a restart.

use super::{blocks::BlockSchedule, environment::Environment};
use crate::lndsim::core::Command;
use crate::sim::random;
use mux_proto::lndsim::v1::{AddHtlcRequest, HtlcEntry};
use sha2::{Digest as _, Sha256};
use std::time::Duration;

/// The interval between payments to each node.
const EVERY: Duration = Duration::from_millis(1_500);

/// The number of blocks until a direct payment's HTLC expires. Other simulated HTLCs expire sooner.
const BLOCKS: u32 = 400;

/// The size of a BOLT 4 onion, in bytes. The content is never read.
const ONION_BYTES: usize = 1366;

const AMOUNT_MSAT: u64 = 2_000_000;

/// Returns whether an HTLC pays the LND node itself, in which case it requests no outgoing channel.
pub(super) fn is_own(htlc: &HtlcEntry) -> bool {
    htlc.outgoing_requested_chan_id == 0
}

/// Pays each node periodically, in runs in which HTLCs are locked in together.
pub(super) fn pay_nodes_if_due(env: &Environment, blocks: &BlockSchedule) {
    // Skip the swap phase, in which scheduled mining is off. These payments would use the hostile payers' channels
    // and cause LND to force-close them.
    if blocks.is_stopped || !env.swarm.lnds.locks_together() || !env.now.is_multiple_of(EVERY) {
        return;
    }
    for lnd in &env.lnds {
        let preimage = random::seed_of(env.swarm.seed, &format!("{} {}", lnd.alias(), env.now));
        let expiry = env.chain.height() + BLOCKS;
        lnd.command(Command::AddHtlc(AddHtlcRequest {
            payment_hash: Sha256::digest(preimage).to_vec().into(),
            own_preimage: preimage.to_vec().into(),
            onion_blob: vec![0; ONION_BYTES].into(),
            incoming_amount_msat: AMOUNT_MSAT,
            outgoing_amount_msat: AMOUNT_MSAT,
            incoming_expiry: expiry,
            outgoing_expiry: expiry,
            ..AddHtlcRequest::default()
        }));
    }
}
