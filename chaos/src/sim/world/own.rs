//! Payments to the LND nodes themselves.
//!
//! They are nobody's concern here but LND's, which does not offer them. Those that were locked in together with HTLCs that it
//! offers make it forget some of these when it starts again.

use super::World;
use crate::lndsim::core::Command;
use crate::sim::random;
use mux_proto::lndsim::v1::{AddHtlcRequest, HtlcEntry};
use sha2::{Digest as _, Sha256};
use std::time::Duration;

/// Between two payments to a node.
const EVERY: Duration = Duration::from_millis(1_500);

/// Blocks until their HTLCs end: more than others have.
const BLOCKS: u32 = 400;

/// BOLT 4. Nobody looks into it.
const ONION_BYTES: usize = 1366;

const AMOUNT_MSAT: u64 = 2_000_000;

/// Whether it was such a payment: no channel is asked for.
pub(super) fn is_own(htlc: &HtlcEntry) -> bool {
    htlc.outgoing_requested_chan_id == 0
}

impl World {
    /// Pays all nodes, in runs in which HTLCs are locked in together.
    pub(super) fn pay_nodes_in_time(&self) {
        // These payments would land on the hostile payers' channels, and make LND close them by itself.
        if self.blocks.is_stopped || !self.swarm.lnds.locks_together() || !self.now.is_multiple_of(EVERY) {
            return;
        }
        for lnd in &self.lnds {
            let preimage = random::seed_of(self.swarm.seed, &format!("{} {}", lnd.alias(), self.now));
            let expiry = self.chain.height() + BLOCKS;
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
}
