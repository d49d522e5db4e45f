//! Gives LND the payment requests that are hard to write, and both sides those that BOLT 11 forbids.

use crate::network::payouts::{Order, Payouts, succeeded};
use crate::network::{Backend, RpcClient, SendPayment};
use bitcoin::bech32::{Fe32, Fe32IterExt as _};
use lightning_invoice::{RawBolt11Invoice, RawTaggedField, SignedRawBolt11Invoice, TaggedField};
use mux_proto::lnrpc::{PayReq, PayReqString, PaymentFailureReason};
use mux_raft::machine::model::FrontNodePolicy;
use mux_raft::types::{Msat, PaymentHash};
use muxd_lightning::invoice::{Hint, InvoiceDescription, InvoiceHash, InvoiceSpec, create};
use muxd_lightning::keys::{ClusterKeys, ClusterSeed, Network};
use secp256k1::{SECP256K1, SecretKey};
use serde_json::Value;

const MEMO: &str = "Order 9f3c1b7e5d2a8c6f0e1b3d47a9c5e2f8b6d0a4c7e1f at Coffee Shop";

/// A time at which the ambiguous examples are so.
const CREATED_S: u64 = 1_799_000_000;

fn groups(text: &str) -> Vec<Fe32> {
    text.chars().map(|group| Fe32::from_char(group).unwrap()).collect()
}

/// Changes the fields, and signs with another key.
fn altered(text: &str, change: impl FnOnce(&mut Vec<RawTaggedField>)) -> String {
    let (mut raw, ..): (RawBolt11Invoice, _, _) =
        text.parse::<SignedRawBolt11Invoice>().unwrap().into_parts();
    change(&mut raw.data.tagged_fields);
    let key = SecretKey::from_slice(&[7; 32]).unwrap();
    raw.sign(|hash| Ok::<_, ()>(SECP256K1.sign_ecdsa_recoverable(hash, &key))).unwrap().to_string()
}

async fn decode(client: &RpcClient, text: &str) -> Result<PayReq, String> {
    let decoded = client.call("/lnrpc.Lightning/DecodePayReq", PayReqString { pay_req: text.into() }).await;
    decoded.map_err(|status| status.message().to_owned())
}

/// The examples are explained in the tests of `muxd_lightning::invoice::encode`.
async fn assert_one_reading(lnd: &RpcClient, network: Network) {
    let keys = ClusterKeys::derive(&ClusterSeed::from_bytes([1; 32]));
    let policy = FrontNodePolicy { scid: 1, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
    let issue = |hash, description| {
        let spec = InvoiceSpec {
            hash,
            amount_msat: Msat(1_234_000),
            description,
            label: None,
            expiry_s: 3_600,
            min_final_cltv: 80,
            fallback: None,
            hints: vec![Hint { node: keys.node_pubkey(), policy }],
        };
        create(&keys, network, &spec, CREATED_S, &mut rand::rng()).unwrap().payment_request
    };
    let hash = |tail: &str| -> [u8; 32] {
        groups(&format!("{tail:q>52}")).into_iter().fes_to_bytes().collect::<Vec<_>>().try_into().unwrap()
    };
    let memo = issue(InvoiceHash::Stored, InvoiceDescription::Plain(MEMO.into()));
    let chosen =
        issue(InvoiceHash::Hold(PaymentHash(hash("pp5qqqq"))), InvoiceDescription::Hash(hash("dqqlqpq")));
    let description_first = altered(&memo, |fields| fields.swap(0, 1));
    let without_filler =
        altered(&chosen, |all| all.retain(|one| matches!(one, RawTaggedField::KnownSemantics(_))));
    for (text, ambiguous) in [(memo, description_first), (chosen, without_filler)] {
        assert_eq!(decode(lnd, &text).await.unwrap().num_satoshis, 1_234);
        assert_eq!(decode(lnd, &ambiguous).await.unwrap_err(), "ambiguous invoice signature boundary");
    }
}

scenario!([lnd_0_22_bbolt]: payment_requests_are_written_and_refused_by_the_rules_of_lnd);
async fn payment_requests_are_written_and_refused_by_the_rules_of_lnd(backend: Backend) {
    let setup = Box::pin(Payouts::start(backend.without_delay(), None)).await;
    let (network, both) = (&setup.network, [&setup.network.fronts[0].client, &setup.clients[0]]);
    network.step("LND finds one reading, and pays");
    assert_one_reading(both[0], backend.network.parse().unwrap()).await;
    let added =
        network.cluster.muxcli(0, &["--json", "invoice", "add", "1234sat", "--description", MEMO]).await;
    let added: Value = serde_json::from_str(&added.unwrap().out).unwrap();
    let request = SendPayment::for_request(added["payment_request"].as_str().unwrap().into());
    assert!(network.payers[0].client.pay(request).await.unwrap().succeeded());

    network.step("both sides refuse malformed requests");
    let valid = setup.order(1_000).await;
    let with = |text: String| {
        let mut order = Order { hash: valid.hash.clone(), request: valid.request.clone() };
        order.request.payment_request = text;
        order
    };
    let text = &valid.request.payment_request;
    let fields = ["pp5", "sp5", "hpn", "np5"].map(|header| {
        let length = if header == "hpn" { 51 } else { 52 };
        format!("{header}{}", "q".repeat(length))
    });
    let mut malformed: Vec<_> = fields
        .iter()
        .map(|field| altered(text, |fields| fields.push(RawTaggedField::UnknownSemantics(groups(field)))))
        .collect();
    let is_secret = |field: &RawTaggedField| {
        matches!(field, RawTaggedField::KnownSemantics(TaggedField::PaymentSecret(_)))
    };
    malformed.push(altered(text, |fields| fields.retain(|field| !is_secret(field))));
    for text in malformed {
        assert_eq!(decode(both[1], &text).await, decode(both[0], &text).await);
        let order = with(text);
        let [lnd, own] = [order.send(both[0]).await.unwrap_err(), order.send(both[1]).await.unwrap_err()];
        assert_eq!((own.code(), own.message()), (lnd.code(), lnd.message()));
    }
    // Bit 100 is required, and unknown.
    let features = RawTaggedField::UnknownSemantics(groups(&format!("9q4p{}sgq", "q".repeat(17))));
    let unknown = with(altered(text, |fields| fields.insert(0, features)));
    for client in both.into_iter().rev() {
        assert_eq!(
            unknown.send(client).await.unwrap().failure_reason(),
            PaymentFailureReason::FailureReasonNoRoute
        );
    }
    assert!(succeeded(&valid.send(both[1]).await.unwrap()));
    setup.network.end().await;
}
