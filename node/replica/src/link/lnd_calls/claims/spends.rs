//! Determines what the spends of a commitment's outputs prove about an HTLC.
//!
//! LND does not report which output belongs to which HTLC, and the peer may know the preimage. One witness with the
//! preimage is therefore not enough: it may spend another HTLC with the same hash, even an outgoing one. The proof
//! checks every output with the HTLC's amount, so it is valid no matter which of them belongs to the HTLC. For the same
//! reason, it is valid for several commitments of which one has the HTLC.

use bitcoin::hashes::{Hash as _, ripemd160, sha256};
use bitcoin::taproot::TAPROOT_CONTROL_BASE_SIZE;
use bitcoin::{Amount, OutPoint, TapLeafHash, Transaction, TxOut, Witness};
use mux_raft::machine::model::Htlc;
use mux_raft::types::{BlockHeight, PaymentHash};
use std::collections::BTreeMap;

/// The values that identify an HTLC's output.
pub(super) struct HtlcTerms {
    hash: PaymentHash,
    amount: Amount,
    expiry: BlockHeight,
}

impl From<&Htlc> for HtlcTerms {
    fn from(htlc: &Htlc) -> Self {
        let amount = Amount::from_sat(htlc.incoming_amount_msat.0 / 1_000);
        Self { hash: htlc.hash, amount, expiry: htlc.incoming_expiry }
    }
}

/// The on-chain outcome of an HTLC. Each height is that of the block with the last spend that the proof relies on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpendProof {
    /// A commitment is not found yet, or an output that may be the HTLC's is unspent.
    Pending,
    /// The output was spent with the preimage.
    Claimed(BlockHeight),
    /// The output was spent after the HTLC's expiry, without the preimage.
    TimedOut(BlockHeight),
    /// The candidate outputs were spent in different ways, or there is no candidate.
    Ambiguous,
}

/// The commitment outputs of one or more channels, and their spends. Not `Debug`: witnesses contain preimages.
pub(super) struct CommitmentSpends {
    /// Whether the commitment has been found, by funding output.
    fundings: BTreeMap<OutPoint, bool>,
    outputs: BTreeMap<OutPoint, (TxOut, Option<Spend>)>,
}

struct Spend {
    height: BlockHeight,
    witness: Witness,
}

impl Spend {
    fn has_preimage(&self, hash: &PaymentHash) -> bool {
        // Skip the last witness element (a script, control block or taproot annex): the spender may put anything in it.
        let mut arguments = self.witness.iter().take(self.witness.len().saturating_sub(1));
        arguments.any(|item| item.len() == 32 && sha256::Hash::hash(item).to_byte_array() == hash.0)
    }

    /// A P2WSH spend reveals the payment hash in its script (BOLT 3). A taproot timeout spend does not.
    fn may_be_timeout(&self, output: &TxOut, htlc: &HtlcTerms) -> bool {
        let lock = ripemd160::Hash::hash(&htlc.hash.0).to_byte_array();
        let script = self.witness.last().unwrap_or_default();
        let may_match = !output.script_pubkey.is_p2wsh() || script.windows(lock.len()).any(|at| at == lock);
        may_match && self.height >= htlc.expiry
    }

    /// Returns the number of a taproot script's arguments, which precede the script and the control block.
    fn taproot_arguments(&self) -> usize {
        self.witness.len().saturating_sub(if self.witness.taproot_annex().is_some() { 3 } else { 2 })
    }

    /// Returns whether this taproot spend cannot be the timeout of an HTLC with the hash that `claim` reveals on the same
    /// commitment.
    ///
    /// HTLCs with one hash and direction share their success leaf, whose hash is in a timeout's control block. Exactly one
    /// of an HTLC's two leaves needs both signatures, so with the preimage, the leaves of one direction have four arguments.
    fn has_other_hash_than(&self, claim: &Self) -> bool {
        if self.witness.iter().take(self.taproot_arguments()).any(|argument| argument.len() == 32) {
            // Only a success leaf takes a preimage.
            return true;
        }
        let path =
            self.witness.taproot_control_block().and_then(|block| block.get(TAPROOT_CONTROL_BASE_SIZE..));
        let (Some(path), Some(success)) = (path, claim.witness.taproot_leaf_script()) else { return false };
        let success = TapLeafHash::from_script(success.script, success.version).to_byte_array();
        self.taproot_arguments().saturating_add(claim.taproot_arguments()) == 4
            && !path.as_chunks::<32>().0.contains(&success)
    }
}

/// Finds the transaction that spends this output.
pub(super) fn spender(transactions: &[Transaction], output: OutPoint) -> Option<&Transaction> {
    transactions.iter().find(|tx| tx.input.iter().any(|input| input.previous_output == output))
}

impl CommitmentSpends {
    pub(super) fn new(fundings: &[OutPoint]) -> Self {
        Self {
            fundings: fundings.iter().map(|funding| (*funding, false)).collect(),
            outputs: BTreeMap::new(),
        }
    }

    pub(super) fn clear(&mut self) {
        self.fundings.values_mut().for_each(|is_found| *is_found = false);
        self.outputs.clear();
    }

    pub(super) fn add_block(&mut self, height: BlockHeight, transactions: &[Transaction]) {
        for (funding, is_found) in &mut self.fundings {
            let Some(commitment) = spender(transactions, *funding) else { continue };
            *is_found = true;
            let txid = commitment.compute_txid();
            for (output, index) in commitment.output.iter().zip(0..) {
                self.outputs.insert(OutPoint::new(txid, index), (output.clone(), None));
            }
        }
        for input in transactions.iter().flat_map(|tx| &tx.input) {
            if let Some((_, spend)) = self.outputs.get_mut(&input.previous_output) {
                *spend = Some(Spend { height, witness: input.witness.clone() });
            }
        }
    }

    /// Evaluates the spends seen so far. The caller must know that one commitment has an output for this HTLC.
    pub(super) fn proof(&self, htlc: &HtlcTerms) -> SpendProof {
        let may_be_unspent =
            self.outputs.values().any(|(output, spend)| output.value == htlc.amount && spend.is_none());
        if may_be_unspent { SpendProof::Pending } else { self.proof_if_spent(htlc) }
    }

    /// Like [`Self::proof`], but for an HTLC whose output is known to be spent in the scanned blocks. Unspent outputs
    /// are ignored, so a peer cannot block the proof by leaving an output of the same amount unspent.
    pub(super) fn proof_if_spent(&self, htlc: &HtlcTerms) -> SpendProof {
        if self.fundings.values().any(|is_found| !is_found) {
            return SpendProof::Pending;
        }
        let (mut claimed, mut timed_out, mut height) = (false, false, 0);
        let candidates = self.outputs.iter().filter(|(_, (output, _))| output.value == htlc.amount);
        let spent =
            candidates.filter_map(|(point, (output, spend))| Some((point.txid, output, spend.as_ref()?)));
        let claims: Vec<_> = spent.clone().filter(|(.., spend)| spend.has_preimage(&htlc.hash)).collect();
        for (commitment, output, spend) in spent {
            height = height.max(spend.height);
            if spend.has_preimage(&htlc.hash) {
                claimed = true;
            } else {
                let is_other = output.script_pubkey.is_p2tr()
                    && claims
                        .iter()
                        .any(|(txid, _, claim)| *txid == commitment && spend.has_other_hash_than(claim));
                timed_out |= !is_other && spend.may_be_timeout(output, htlc);
            }
        }
        match (claimed, timed_out) {
            (true, false) => SpendProof::Claimed(height),
            (false, true) => SpendProof::TimedOut(height),
            _ => SpendProof::Ambiguous,
        }
    }
}

#[cfg(test)]
mod tests;
