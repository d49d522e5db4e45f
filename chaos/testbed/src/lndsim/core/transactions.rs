//! The contents of blocks: commitment transactions with their HTLC outputs, and the spends of those.
//!
//! Scripts contain only the hash lock, and signatures are placeholders. Funding transactions are not simulated.

use super::{
    Core,
    channel::Channel,
    htlc::{Htlc, HtlcKey, HtlcOutput},
};
use bitcoin::{
    Amount, Block, BlockHash, CompactTarget, OutPoint, ScriptBuf, Transaction, TxIn, TxMerkleNode, TxOut,
    Witness,
    absolute::LockTime,
    block,
    hashes::{Hash as _, ripemd160},
    opcodes::all::{OP_EQUAL, OP_HASH160},
    transaction::Version,
};

/// Number of blocks below the tip that the backend keeps.
const PRUNE_DEPTH: u32 = 5_000;

impl Core {
    /// Returns the response to `ChainKit.GetBlockHash`.
    #[must_use]
    pub fn block_hash(&self, height: u32) -> Option<[u8; 32]> {
        (height <= self.db.chain.height()).then(|| self.db.chain.hash(height))
    }

    /// Returns the response to `ChainKit.GetBlock`.
    #[must_use]
    pub fn raw_block(&self, hash: &[u8; 32]) -> Option<Vec<u8>> {
        let chain = &self.db.chain;
        let funded = self.db.channels.keys().filter_map(|chan_id| u32::try_from(chan_id >> 40).ok());
        let recent = (chain.height().saturating_sub(PRUNE_DEPTH)..=chain.height()).rev();
        let height = funded.chain(recent).find(|height| chain.hash(*height) == *hash)?;
        let header = block::Header {
            version: block::Version::TWO,
            prev_blockhash: BlockHash::from_byte_array(chain.hash(height.saturating_sub(1))),
            merkle_root: TxMerkleNode::all_zeros(),
            time: 0,
            bits: CompactTarget::default(),
            nonce: 0,
        };
        let closed = self.db.channels.values().filter(|channel| (1..=height).contains(&channel.spent_height));
        let txdata = closed.filter_map(|channel| self.transactions(channel, height)).flatten().collect();
        Some(bitcoin::consensus::serialize(&Block { header, txdata }))
    }

    /// Returns a force-closed channel's transactions in the block at this height.
    fn transactions(&self, channel: &Channel, height: u32) -> Option<Vec<Transaction>> {
        let key = |htlc_id| HtlcKey { chan_id: channel.chan_id, htlc_id };
        let htlcs = (0..channel.next_htlc_id).filter_map(|htlc_id| self.db.htlcs.get(&key(htlc_id)));
        let htlcs: Vec<&Htlc> = htlcs.filter(|htlc| htlc.progress.output.is_some()).collect();
        let outputs = htlcs.iter().map(|htlc| TxOut {
            value: Amount::from_sat(htlc.terms.incoming_amount_msat / 1000),
            script_pubkey: script(htlc).to_p2wsh(),
        });
        let commitment = spend(channel.point().parse().ok()?, &[], outputs.collect());
        let txid = commitment.compute_txid();
        let mut transactions = Vec::from_iter((channel.spent_height == height).then_some(commitment));
        for (htlc, index) in htlcs.iter().zip(0..) {
            let argument: &[u8] = match &htlc.progress.output {
                Some(HtlcOutput::Claimed(at, preimage)) if *at == height => &preimage.0,
                Some(HtlcOutput::Outbid(at)) if *at == height => &[],
                Some(HtlcOutput::Abandoned) if htlc.terms.incoming_expiry.saturating_add(1) == height => &[],
                _ => continue,
            };
            let script = script(htlc);
            let witness = [&[1; 71], argument, script.as_bytes()];
            transactions.push(spend(OutPoint::new(txid, index), &witness, Vec::new()));
        }
        Some(transactions)
    }
}

fn script(htlc: &Htlc) -> ScriptBuf {
    let lock = ripemd160::Hash::hash(&htlc.terms.payment_hash.0).to_byte_array();
    ScriptBuf::builder().push_opcode(OP_HASH160).push_slice(lock).push_opcode(OP_EQUAL).into_script()
}

fn spend(previous_output: OutPoint, witness: &[&[u8]], output: Vec<TxOut>) -> Transaction {
    let input = TxIn { previous_output, witness: Witness::from_slice(witness), ..TxIn::default() };
    Transaction { version: Version::TWO, lock_time: LockTime::ZERO, input: vec![input], output }
}
