//! A payer, a front node and the virtual node.

use mux_raft::machine::command::ProposedHtlc;
use mux_raft::machine::model::{FrontNodePolicy, InvoiceKind, InvoiceTerms};
use mux_raft::types::{Msat, NodePubkey, PaymentHash, PaymentSecret, Preimage};
use muxd_lightning::htlc::{Failure, FrontNodeCode};
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_lightning::onion::payer::{PayloadBuilder, ReceivedFailure, build_onion, read_failure};
use muxd_lightning::onion::{FailureKey, forwarder, peel};
use muxd_lightning::screen::{InterceptedHtlc, RejectCause, Screened, screen};
use secp256k1::{SECP256K1, SecretKey};

pub(crate) const HEIGHT: u32 = 800_000;
pub(crate) const AMOUNT: Msat = Msat(100_000);
pub(crate) const FEE: Msat = Msat(1_000 + 100_000 * 50 / 1_000_000);
pub(crate) const OUTGOING_EXPIRY: u32 = HEIGHT + 83;
pub(crate) const DELTA: u16 = 80;
pub(crate) const INCOMING_EXPIRY: u32 = OUTGOING_EXPIRY + DELTA as u32;

/// A payer, a front node and the virtual node, with one HTLC in flight. Each test corrupts one part of the HTLC.
pub(crate) struct PaymentFixture {
    pub(crate) keys: ClusterKeys,
    pub(crate) front: SecretKey,
    pub(crate) policy: FrontNodePolicy,
    pub(crate) height: Option<u32>,
    pub(crate) hash: PaymentHash,
    pub(crate) secret: PaymentSecret,
    pub(crate) terms: InvoiceTerms,
    /// The virtual node's payload, with its length prefix. `None` uses a valid payload.
    pub(crate) payload: Option<Vec<u8>>,
    /// Modifies the onion that the front node passes on.
    pub(crate) spoil_onion: fn(&mut Vec<u8>),
    /// Modifies the HTLC that LND delivers.
    pub(crate) spoil_htlc: fn(&mut InterceptedHtlc<'_>),
}

/// The result of validating the HTLC, and the data needed to decode its failure.
pub(crate) struct ValidationResult {
    pub(crate) screened: Screened,
    pub(crate) shared_secrets: Vec<[u8; 32]>,
    pub(crate) front_key: FailureKey,
    pub(crate) onion: Vec<u8>,
}

impl PaymentFixture {
    pub(crate) fn new() -> Self {
        Self::with_kind(InvoiceKind::Stored)
    }

    pub(crate) fn with_kind(kind: InvoiceKind) -> Self {
        let keys = ClusterKeys::derive(&ClusterSeed::from_bytes([1; 32]));
        let terms = InvoiceTerms {
            kind,
            amount_msat: AMOUNT,
            expires_at_ms: 1_800_000_000_000,
            min_final_cltv: 80,
            key_epoch: 0,
        };
        let (secret, hash) = if kind == InvoiceKind::Hold {
            let hash = Preimage([9; 32]).payment_hash();
            (keys.secrets().issue_for_hash(&terms, &hash).unwrap(), hash)
        } else {
            keys.secrets().issue(&terms, &mut rand::rng()).unwrap()
        };
        let scid = keys.virtual_scid(&NodePubkey([2; 33]), 0, &|_| false);
        let policy = FrontNodePolicy { scid, fee_base_msat: 1_000, fee_ppm: 50, cltv_delta: DELTA };
        Self {
            keys,
            front: SecretKey::from_slice(&[0x22; 32]).unwrap(),
            policy,
            height: Some(HEIGHT),
            hash,
            secret,
            terms,
            payload: None,
            spoil_onion: |_| {},
            spoil_htlc: |_| {},
        }
    }

    pub(crate) fn payload(mut self, payload: Vec<u8>) -> Self {
        self.payload = Some(payload);
        self
    }

    pub(crate) fn honest_payload(&self) -> PayloadBuilder {
        PayloadBuilder::new(AMOUNT, OUTGOING_EXPIRY).payment_data(&self.secret, AMOUNT)
    }

    /// Returns a valid HTLC that carries `onion`.
    pub(crate) fn htlc<'a>(&self, onion: &'a [u8]) -> InterceptedHtlc<'a> {
        InterceptedHtlc {
            chan_id: 7,
            htlc_id: 3,
            hash: self.hash,
            outgoing_amount_msat: AMOUNT,
            outgoing_expiry: OUTGOING_EXPIRY,
            incoming_amount_msat: Msat(AMOUNT.0 + FEE.0),
            incoming_expiry: INCOMING_EXPIRY,
            scid: self.policy.scid,
            onion,
            auto_fail_height: i32::try_from(INCOMING_EXPIRY - 19).unwrap(),
        }
    }

    pub(crate) fn run(&self) -> ValidationResult {
        let payload = self.payload.clone().unwrap_or_else(|| self.honest_payload().framed());
        let route = [
            (
                self.front.public_key(SECP256K1),
                PayloadBuilder::new(AMOUNT, OUTGOING_EXPIRY).scid(self.policy.scid).framed(),
            ),
            (*self.keys.node_public(), payload),
        ];
        let session_key = SecretKey::from_slice(&[0x41; 32]).unwrap();
        let built = build_onion(&session_key, &route, &self.hash).unwrap();
        let hop = forwarder::take_layer(&self.front, &self.hash, &built.packet).unwrap();
        let forward = hop.forward_payload().unwrap();
        let mut onion = hop.next.unwrap().to_vec();
        (self.spoil_onion)(&mut onion);
        let mut htlc = InterceptedHtlc {
            outgoing_amount_msat: forward.amt_to_forward,
            outgoing_expiry: forward.outgoing_cltv,
            scid: forward.scid,
            ..self.htlc(&onion)
        };
        (self.spoil_htlc)(&mut htlc);
        let policy_of = |scid| (scid == self.policy.scid).then_some(self.policy);
        let screened = screen(&self.keys, &htlc, policy_of, self.height);
        ValidationResult { screened, shared_secrets: built.shared_secrets, front_key: hop.failure_key, onion }
    }

    pub(crate) fn accepted(&self) -> ProposedHtlc {
        match self.run().screened {
            Screened::Offer(proposed) => *proposed,
            other => panic!("expected a valid HTLC: {other:?}"),
        }
    }

    pub(crate) fn reject(&self) -> (RejectCause, DecodedFailure) {
        let outcome = self.run();
        match &outcome.screened {
            Screened::Reject { failure, cause } => (*cause, outcome.at_payer(failure)),
            other => panic!("expected a rejection: {other:?}"),
        }
    }
}

/// A failure as the payer decodes it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DecodedFailure {
    FrontNode(FrontNodeCode),
    VirtualNode { code: u16, data: String },
}

impl ValidationResult {
    /// Returns the key that encrypts the virtual node's failures.
    pub(crate) fn virtual_key(&self, world: &PaymentFixture) -> FailureKey {
        peel(world.keys.node_secret(), &world.hash, &self.onion).unwrap().failure_key
    }

    /// Passes a failure back through the front node, and decodes it as the payer does.
    pub(crate) fn at_payer(&self, failure: &Failure) -> DecodedFailure {
        match failure {
            Failure::Code(code) => DecodedFailure::FrontNode(*code),
            Failure::Message(message) => {
                let mut packet = **message;
                assert_eq!(packet.len(), 292, "LND takes no other length");
                self.front_key.wrap(&mut packet);
                let ReceivedFailure { source_index, code, data } =
                    read_failure(&self.shared_secrets, &packet).expect("the payer can read it");
                assert_eq!(source_index, 1, "the virtual node must be the source");
                DecodedFailure::VirtualNode { code, data: hex::encode(data) }
            }
        }
    }
}

/// `incorrect_or_unknown_payment_details` with amount and height.
pub(crate) fn incorrect_details(amount: Msat, height: u32) -> DecodedFailure {
    DecodedFailure::VirtualNode { code: 0x400f, data: format!("{:016x}{height:08x}", amount.0) }
}

pub(crate) fn invalid_payload(tlv_type: &str, offset: u16) -> DecodedFailure {
    DecodedFailure::VirtualNode { code: 0x4016, data: format!("{tlv_type}{offset:04x}") }
}
