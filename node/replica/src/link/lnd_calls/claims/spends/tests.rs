use super::*;
use bitcoin::taproot::LeafVersion;
use bitcoin::{ScriptBuf, TxIn, absolute::LockTime, transaction::Version};
use mux_raft::types::Preimage;

/// A preimage that begins with the byte that marks a taproot annex.
const PREIMAGE: [u8; 32] = [0x50; 32];
const SIGNATURE: &[u8] = &[1; 64];
const SAT: u64 = 5_000;
const EXPIRY: BlockHeight = 100;
const P2WSH: u8 = 0x00;
const P2TR: u8 = 0x51;

fn script(preimage: [u8; 32]) -> Vec<u8> {
    [&[0xa9, 20], &ripemd160::Hash::hash(&Preimage(preimage).payment_hash().0)[..], &[0x88]].concat()
}

fn success() -> Witness {
    Witness::from_slice(&[SIGNATURE, &PREIMAGE, &script(PREIMAGE)])
}

fn timeout(preimage: [u8; 32]) -> Witness {
    Witness::from_slice(&[SIGNATURE, &[], &script(preimage)])
}

fn transaction(previous_output: OutPoint, witness: Witness, output: Vec<TxOut>) -> Transaction {
    let input = vec![TxIn { previous_output, witness, ..TxIn::default() }];
    Transaction { version: Version::TWO, lock_time: LockTime::ZERO, input, output }
}

fn terms() -> HtlcTerms {
    HtlcTerms { hash: Preimage(PREIMAGE).payment_hash(), amount: Amount::from_sat(SAT), expiry: EXPIRY }
}

fn prove(version: u8, amounts: &[u64], spent: &[(BlockHeight, Witness)]) -> SpendProof {
    spends(version, amounts, spent).proof(&terms())
}

/// Builds a commitment with outputs of these amounts, and spends them in order.
fn spends(version: u8, amounts: &[u64], spent: &[(BlockHeight, Witness)]) -> CommitmentSpends {
    let script_pubkey = ScriptBuf::from([&[version, 32][..], &[7; 32]].concat());
    let output = |sat: &u64| TxOut { value: Amount::from_sat(*sat), script_pubkey: script_pubkey.clone() };
    let commitment = transaction(OutPoint::null(), Witness::new(), amounts.iter().map(output).collect());
    let txid = commitment.compute_txid();
    let mut spends = CommitmentSpends::new(&[OutPoint::null()]);
    spends.add_block(80, &[commitment]);
    for ((height, witness), index) in spent.iter().zip(0..) {
        spends.add_block(*height, &[transaction(OutPoint::new(txid, index), witness.clone(), Vec::new())]);
    }
    spends
}

#[test]
fn an_unspent_output_of_the_same_amount_is_not_the_htlc_that_lnd_saw_spent() {
    let prove = |spent: &[_]| spends(P2WSH, &[SAT; 3], spent).proof_if_spent(&terms());
    assert_eq!(prove(&[(90, success())]), SpendProof::Claimed(90));
    assert_eq!(prove(&[(90, success()), (101, timeout(PREIMAGE))]), SpendProof::Ambiguous);
    assert_eq!(prove(&[]), SpendProof::Ambiguous);
}

#[test]
fn the_witness_distinguishes_a_claim_from_a_timeout_regardless_of_the_expiry() {
    for version in [P2WSH, P2TR] {
        assert_eq!(prove(version, &[SAT, 9], &[]), SpendProof::Pending);
        assert_eq!(prove(version, &[SAT, 9], &[(90, success())]), SpendProof::Claimed(90));
        assert_eq!(prove(version, &[SAT, 9], &[(110, success())]), SpendProof::Claimed(110));
        assert_eq!(prove(version, &[SAT, 9], &[(101, timeout(PREIMAGE))]), SpendProof::TimedOut(101));
    }
}

#[test]
fn the_preimage_in_another_spend_proves_nothing() {
    let spent = [(101, timeout(PREIMAGE)), (90, success())];
    assert_eq!(prove(P2WSH, &[SAT], &spent), SpendProof::TimedOut(101), "not an output of the commitment");
    assert_eq!(prove(P2WSH, &[SAT, 400], &spent), SpendProof::TimedOut(101), "a smaller part");
    assert_eq!(prove(P2WSH, &[SAT, SAT], &spent), SpendProof::Ambiguous);
    assert_eq!(prove(P2WSH, &[SAT, SAT], &[(90, success())]), SpendProof::Pending);
}

#[test]
fn the_preimage_in_an_annex_proves_nothing() {
    let mut witness = timeout(PREIMAGE);
    witness.push(PREIMAGE);
    assert_eq!(prove(P2TR, &[SAT], &[(101, witness)]), SpendProof::TimedOut(101));
}

#[test]
fn another_payment_of_the_same_amount_is_excluded_by_its_script_or_height() {
    let spent = |height| [(90, success()), (height, timeout([2; 32]))];
    assert_eq!(prove(P2WSH, &[SAT, SAT], &spent(101)), SpendProof::Claimed(101));
    assert_eq!(prove(P2TR, &[SAT, SAT], &spent(95)), SpendProof::Claimed(95));
    assert_eq!(prove(P2TR, &[SAT, SAT], &spent(101)), SpendProof::Ambiguous);
}

#[test]
fn a_claim_on_one_of_several_channels_proves_nothing_until_the_equal_outputs_of_all_are_claimed() {
    let fundings = [0, 1].map(|vout| OutPoint { vout, ..OutPoint::null() });
    let output = TxOut { value: Amount::from_sat(SAT), script_pubkey: ScriptBuf::new() };
    let commitments = fundings.map(|funding| transaction(funding, Witness::new(), vec![output.clone()]));
    let spend = |at: usize, witness| {
        transaction(OutPoint::new(commitments[at].compute_txid(), 0), witness, Vec::new())
    };
    for (witness, expected) in
        [(success(), SpendProof::Claimed(101)), (timeout(PREIMAGE), SpendProof::Ambiguous)]
    {
        let mut spends = CommitmentSpends::new(&fundings);
        spends.add_block(80, &[commitments[0].clone(), spend(0, success())]);
        assert_eq!([spends.proof(&terms()), spends.proof_if_spent(&terms())], [SpendProof::Pending; 2]);
        spends.add_block(90, &commitments[1..]);
        assert_eq!(spends.proof(&terms()), SpendProof::Pending);
        spends.add_block(101, &[spend(1, witness)]);
        assert_eq!(spends.proof(&terms()), expected);
        spends.clear();
        assert_eq!(spends.proof(&terms()), SpendProof::Pending, "after a reorganization");
    }
}

/// Returns the success and the timeout witness of a taproot HTLC, as in LND's input/script_utils.go. The success leaf
/// needs two signatures if the commitment's owner receives the HTLC, and otherwise the timeout leaf does.
fn taproot_witnesses(preimage: [u8; 32], owner_receives: bool) -> [Witness; 2] {
    let leaves = [script(preimage), vec![0xb1]].map(|leaf| [leaf, vec![u8::from(owner_receives)]].concat());
    let witness = |leaf: usize, arguments: &[&[u8]]| {
        let sibling =
            TapLeafHash::from_script(bitcoin::Script::from_bytes(&leaves[1 - leaf]), LeafVersion::TapScript);
        let control_block = [&[0xc0; 33][..], &sibling.to_byte_array()[..]].concat();
        let mut witness = Witness::from_slice(arguments);
        witness.push(&leaves[leaf]);
        witness.push(control_block);
        witness
    };
    if owner_receives {
        [witness(0, &[SIGNATURE, SIGNATURE, &preimage]), witness(1, &[SIGNATURE])]
    } else {
        [witness(0, &[SIGNATURE, &preimage]), witness(1, &[SIGNATURE, SIGNATURE])]
    }
}

#[test]
fn a_taproot_claim_is_proved_next_to_an_equal_output_only_if_that_has_another_hash() {
    for is_own_commitment in [true, false] {
        let [claim, own_timeout] = taproot_witnesses(PREIMAGE, is_own_commitment);
        let [other_claim, other_timeout] = taproot_witnesses([2; 32], is_own_commitment);
        let [outgoing_claim, _] = taproot_witnesses(PREIMAGE, !is_own_commitment);
        let mut with_annex = own_timeout.clone();
        with_annex.push(PREIMAGE);
        assert_eq!(prove(P2TR, &[SAT], &[(101, own_timeout.clone())]), SpendProof::TimedOut(101));
        for (first, second, expected) in [
            (&claim, &other_timeout, SpendProof::Claimed(101)),
            (&claim, &other_claim, SpendProof::Claimed(101)),
            (&claim, &own_timeout, SpendProof::Ambiguous),
            (&outgoing_claim, &own_timeout, SpendProof::Ambiguous),
            (&outgoing_claim, &with_annex, SpendProof::Ambiguous),
        ] {
            assert_eq!(prove(P2TR, &[SAT, SAT], &[(90, first.clone()), (101, second.clone())]), expected);
        }
    }
}
