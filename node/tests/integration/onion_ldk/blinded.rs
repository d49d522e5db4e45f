//! Payments over the cluster's blinded paths. LDK builds the onion and forwards it, and the cluster validates the HTLC.

use super::nodes::{HEIGHT, LdkStubs};
use super::{AMOUNT, bytes, hop, keys, policy};
use lightning::blinded_path::BlindedHop;
use lightning::ln::channelmanager::{PendingHTLCRouting, RecipientOnionFields};
use lightning::ln::msgs::UpdateAddHTLC;
use lightning::ln::onion_payment::peel_payment_onion;
use lightning::ln::onion_utils::create_payment_onion;
use lightning::ln::types::ChannelId;
use lightning::routing::router::{BlindedTail, Path};
use lightning::sign::KeysManager;
use lightning::types::payment as ldk;
use mux_raft::machine::applications::offers::{OfferId, OfferPayment};
use mux_raft::machine::model::parts::PayerNotes;
use mux_raft::machine::model::{DetailsCause, FailReason, FrontNodePolicy, InvoiceKind, TemporaryCause};
use mux_raft::types::{Msat, NodePubkey};
use muxd_lightning::blinding::{BlindedInvoice, Unblinder};
use muxd_lightning::htlc::{Failure, FrontNodeCode};
use muxd_lightning::htlc::{HtlcId, HtlcRequest};
use muxd_lightning::invoice::{Hint, InvoiceDescription, InvoiceHash, InvoiceSpec};
use muxd_lightning::invoice::{Issuer, create_blinded};
use muxd_lightning::onion::payer::{PayloadBuilder, build_onion};
use muxd_lightning::screen::{ClusterScreener, RejectCause, ScreenContext, Screened};
use muxd_lightning::screen::{HtlcScreener as _, InboundFee};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use secp256k1::{SECP256K1, SecretKey};
use std::{collections::BTreeMap, sync::Arc};

const THE_FAILURE: Failure = Failure::Code(FrontNodeCode::InvalidOnionHmac);

/// The most blocks that LDK adds to an expiry.
const SHADOW_BLOCKS: u32 = 432;

fn details() -> OfferPayment {
    OfferPayment {
        offer: OfferId([7; 32]),
        quantity: Some(3),
        payer_key: NodePubkey([2; 33]),
        note: "tea".into(),
    }
}

fn screener() -> ClusterScreener {
    ClusterScreener::new(Arc::new(keys()))
}

fn session() -> SecretKey {
    SecretKey::from_slice(&[9; 32]).unwrap()
}

/// An invoice with one path, and the nodes on it.
struct Fixture {
    invoice: BlindedInvoice,
    nodes: Vec<KeysManager>,
    front: FrontNodePolicy,
}

impl Fixture {
    fn new(amount_msat: Msat, entry: Option<FrontNodePolicy>, front: FrontNodePolicy) -> Self {
        let mut nodes = Vec::new();
        let mut hint = |seed: u8, policy: FrontNodePolicy| {
            let signer = KeysManager::new(&[seed; 32], 0, 0, true);
            let node = NodePubkey(signer.get_node_secret_key().public_key(SECP256K1).serialize());
            nodes.push(signer);
            Hint { node, policy }
        };
        let (entry, last) = (entry.map(|policy| hint(1, policy)), hint(2, front));
        let entry_hops: BTreeMap<_, _> = entry.map(|entry| (last.node, entry)).into_iter().collect();
        let spec = InvoiceSpec {
            hash: InvoiceHash::Stateless,
            amount_msat,
            description: InvoiceDescription::Plain(String::new()),
            label: None,
            expiry_s: 3_600,
            min_final_cltv: 80,
            fallback: None,
            hints: vec![last],
        };
        let (issuer, rng) = (Issuer::default(), &mut StdRng::seed_from_u64(1));
        let invoice =
            create_blinded(&keys(), (&spec, &entry_hops), issuer, &details(), HEIGHT, 1_800_000_000, rng);
        Self { invoice: invoice.unwrap(), nodes, front }
    }

    /// Returns the HTLC that an LDK payer sends to the path's first node.
    fn send(&self, height: u32, shadow_blocks: u32) -> UpdateAddHTLC {
        let (path, amount) = (&self.invoice.paths[0], self.invoice.amount_msat);
        let fee = amount.hop_fee(Msat(path.fee_base_msat.into()), path.fee_ppm).unwrap();
        let hops = path.hops.iter().map(|hop| BlindedHop {
            blinded_node_id: hop.node_id,
            encrypted_payload: hop.encrypted_data.clone(),
        });
        let route = Path {
            hops: vec![hop(path.first_node, 1, fee, u32::from(path.cltv_delta) + shadow_blocks)],
            blinded_tail: Some(BlindedTail {
                trampoline_hops: Vec::new(),
                hops: hops.collect(),
                blinding_point: path.path_key,
                excess_final_cltv_expiry_delta: shadow_blocks,
                final_value_msat: amount.0,
            }),
        };
        let (payment_hash, fields) =
            (ldk::PaymentHash(self.invoice.hash.0), RecipientOnionFields::spontaneous_empty());
        let (onion_routing_packet, amount_msat, cltv_expiry) = create_payment_onion(
            SECP256K1,
            &route,
            &session(),
            amount.0,
            &fields,
            height,
            &payment_hash,
            &None,
            None,
            [3; 32],
        )
        .unwrap();
        UpdateAddHTLC {
            channel_id: ChannelId([0; 32]),
            htlc_id: 0,
            amount_msat,
            payment_hash,
            cltv_expiry,
            skimmed_fee_msat: None,
            onion_routing_packet,
            blinding_point: None,
            hold_htlc: None,
        }
    }

    /// Pays the invoice. Returns what the front node's interceptor gets, or `None` if a node refuses the HTLC.
    fn pay(&self, height: u32, shadow_blocks: u32) -> Option<HtlcRequest> {
        self.forward(self.send(height, shadow_blocks), height)
    }

    fn forward(&self, mut add: UpdateAddHTLC, height: u32) -> Option<HtlcRequest> {
        let mut request = None;
        for node in &self.nodes {
            let next = peel_payment_onion(&add, node, &LdkStubs::default(), SECP256K1, height, false).ok()?;
            let PendingHTLCRouting::Forward { onion_packet, short_channel_id, blinded, .. } = next.routing
            else {
                panic!("the node does not forward the HTLC")
            };
            request = Some(HtlcRequest {
                id: Some(HtlcId { chan_id: 1, htlc_id: 0 }),
                payment_hash: self.invoice.hash.0.to_vec().into(),
                incoming_amount_msat: add.amount_msat,
                incoming_expiry: add.cltv_expiry,
                outgoing_amount_msat: next.outgoing_amt_msat,
                outgoing_expiry: next.outgoing_cltv_value,
                outgoing_requested_chan_id: short_channel_id,
                auto_fail_height: i32::try_from(add.cltv_expiry).unwrap() - 19,
                onion_blob: bytes(&onion_packet).into(),
                ..HtlcRequest::default()
            });
            let path_key = blinded.unwrap().inbound_blinding_point;
            add.blinding_point = Some(Unblinder::new(&node.get_node_secret_key(), &path_key).next_path_key());
            (add.amount_msat, add.cltv_expiry) = (next.outgoing_amt_msat, next.outgoing_cltv_value);
            add.onion_routing_packet = onion_packet;
        }
        request
    }

    fn screen(&self, request: &HtlcRequest) -> (Screened, PayerNotes) {
        screener().screen_with_records(request, &ScreenContext { policy: self.front, height: Some(HEIGHT) })
    }

    /// Returns a valid HTLC, except that the last hop has these payloads.
    fn with_payloads(&self, payloads: &[PayloadBuilder]) -> HtlcRequest {
        let key = self.invoice.paths[0].hops[1].node_id;
        let hops: Vec<_> = payloads.iter().map(|payload| (key, payload.clone().framed())).collect();
        let onion_blob = build_onion(&session(), &hops, &self.invoice.hash).unwrap().packet.to_vec().into();
        HtlcRequest { onion_blob, ..self.pay(HEIGHT, 0).unwrap() }
    }
}

fn on_chain(request: &HtlcRequest) -> HtlcRequest {
    HtlcRequest { auto_fail_height: request.incoming_expiry.try_into().unwrap(), ..request.clone() }
}

#[test]
fn ldk_pays_and_forwards_over_paths_with_any_fees() {
    let mut rng = StdRng::seed_from_u64(1);
    for round in 0..40 {
        let [entry, front] = [7, policy().scid].map(|scid| {
            let [fee_base_msat, fee_ppm] =
                [(); 2].map(|()| rng.random_range(0..9_000_u32).saturating_sub(3_000));
            FrontNodePolicy { scid, fee_base_msat, fee_ppm, cltv_delta: 80 }
        });
        let amount = Msat(rng.random_range(1..1_000_000_000));
        let fixture = Fixture::new(amount, (round >= 20).then_some(entry), front);
        let request = fixture.pay(HEIGHT, 0).unwrap();
        for (request, is_on_chain) in [(on_chain(&request), true), (request, false)] {
            let (screened, records) = fixture.screen(&request);
            let Screened::Offer(htlc) = screened else { panic!("round {round}: {screened:?}") };
            assert_eq!(records, PayerNotes { offer_payment: Some(details()), ..PayerNotes::default() });
            assert_eq!((htlc.terms.kind, htlc.terms.amount_msat), (InvoiceKind::Stateless, amount));
            assert_eq!(
                (htlc.total_msat, htlc.outgoing_expiry, htlc.on_chain),
                (amount, HEIGHT + 86, is_on_chain)
            );
            assert!(screener().preimage(&fixture.invoice.hash, &htlc.secret).is_some());
        }
    }
}

#[test]
fn a_discount_that_is_deducted_from_a_path_reduces_the_fee_and_not_the_amount() {
    let front = FrontNodePolicy { fee_base_msat: 1_000, fee_ppm: 0, ..policy() };
    let fixture = Fixture::new(AMOUNT, None, front);
    let mut add = fixture.send(HEIGHT, 0);
    add.amount_msat -= 300;
    let request = fixture.forward(add, HEIGHT).unwrap();
    assert_eq!(request.outgoing_amount_msat, AMOUNT.0 - 300);
    assert!(matches!(
        fixture.screen(&request).0,
        Screened::Reject { cause: RejectCause::IncomingAmount, .. }
    ));

    let context = ScreenContext { policy: front, height: Some(HEIGHT) }.without_fee();
    let Screened::Offer(htlc) = screener().screen_with_records(&request, &context).0 else {
        panic!("rejected")
    };
    assert_eq!((htlc.outgoing_amount_msat, htlc.incoming_amount_msat), (AMOUNT, Msat(AMOUNT.0 + 700)));
    let covers = |base_msat| {
        InboundFee { base_msat, rate_ppm: 0 }.is_covered(&front, AMOUNT, htlc.incoming_amount_msat)
    };
    assert!(covers(-300) && !covers(-299));
}

#[test]
fn a_path_outlasts_its_invoice_but_expires() {
    let fixture = Fixture::new(AMOUNT, Some(FrontNodePolicy { scid: 7, ..policy() }), policy());
    let late = fixture.pay(HEIGHT + 144, SHADOW_BLOCKS).unwrap();
    assert!(matches!(fixture.screen(&late).0, Screened::Offer(_)));
    assert!(fixture.pay(HEIGHT + 3_000, 0).is_none());
}

#[test]
fn every_invalid_htlc_gets_the_same_failure_and_none_on_chain() {
    let fixture = Fixture::new(AMOUNT, None, policy());
    let data_of = |fixture: &Fixture| fixture.invoice.paths[0].hops[1].encrypted_data.clone();
    let (own, cheaper) = (data_of(&fixture), data_of(&Fixture::new(Msat(1), None, policy())));
    let start = |data: &[u8]| PayloadBuilder::new(AMOUNT, HEIGHT).record(10, data);
    let whole = |data: &[u8]| start(data).record(18, &[1, 0, 0]);
    let with = |payload| fixture.with_payloads(&[payload]);
    let valid = || with(whole(&own));
    assert!(matches!(fixture.screen(&valid()).0, Screened::Offer(_)));
    for (request, expected) in [
        (HtlcRequest { payment_hash: vec![1_u8; 32].into(), ..valid() }, RejectCause::OnionHmac),
        (HtlcRequest { incoming_amount_msat: AMOUNT.0, ..valid() }, RejectCause::IncomingAmount),
        (HtlcRequest { outgoing_expiry: HEIGHT + 87, ..valid() }, RejectCause::IncomingExpiry),
        (
            HtlcRequest { incoming_amount_msat: AMOUNT.0 - 1, outgoing_amount_msat: AMOUNT.0 - 1, ..valid() },
            RejectCause::OnionAmount,
        ),
        (HtlcRequest { outgoing_expiry: HEIGHT - 1, ..valid() }, RejectCause::OnionExpiry),
        (with(whole(&cheaper)), RejectCause::SecretNotGenuine),
        (with(whole(&[])), RejectCause::SecretNotGenuine),
        (with(start(&own).record(18, &[])), RejectCause::ZeroAmount),
        (with(start(&own)), RejectCause::Payload),
        (with(start(&own).record(12, &[2; 33]).record(18, &[1])), RejectCause::Payload),
        (with(whole(&own).record(65_537, &[])), RejectCause::Payload),
        (fixture.with_payloads(&[whole(&own), whole(&own)]), RejectCause::NotFinal),
    ] {
        let Screened::Reject { failure, cause } = fixture.screen(&request).0 else { panic!("{expected:?}") };
        assert_eq!((failure, cause), (THE_FAILURE, expected));
        assert!(matches!(fixture.screen(&on_chain(&request)).0, Screened::Silent));
    }
}

#[test]
fn every_recorded_reason_gets_the_same_failure() {
    let request = Fixture::new(AMOUNT, None, policy()).pay(HEIGHT, 0).unwrap();
    for reason in [
        FailReason::MppTimeout,
        FailReason::Temporary { cause: TemporaryCause::GateClosed },
        FailReason::IncorrectDetails { height: HEIGHT, cause: DetailsCause::Canceled },
    ] {
        assert_eq!(screener().failure(&request, reason), THE_FAILURE);
    }
}
