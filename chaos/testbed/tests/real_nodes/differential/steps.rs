//! Generates the calls and payments.

use super::pair::{Kind, Pair, Responses, SUBSCRIBE};
use bytes::Bytes;
use mux_proto::invoicesrpc::lookup_invoice_msg::InvoiceRef;
use mux_proto::invoicesrpc::{CancelInvoiceMsg, LookupInvoiceMsg, SettleInvoiceMsg};
use mux_proto::lnrpc::{self as api, Invoice, InvoiceSubscription, invoice::InvoiceState};
use mux_raft::types::Preimage;
use prost::Message as _;
use rand::{RngExt as _, rngs::StdRng, seq::IndexedRandom as _};
use std::collections::HashMap;

const KINDS: [Kind; 3] = [Kind::OwnPreimage, Kind::GivenPreimage, Kind::Hold];

/// An expiry in seconds that the test waits for.
const SHORT_EXPIRY_S: i64 = 3;

pub async fn generated(pair: &mut Pair<'_>, rng: &mut StdRng) {
    // Prefer recent invoices, because older ones are mostly finished.
    let count = pair.twins.len();
    let at = rng.random_range(count.saturating_sub(4)..count.max(1));
    match if count == 0 { 0 } else { rng.random_range(0..100) } {
        0..20 => add(pair, rng).await,
        20..28 => Box::pin(add_invalid(pair, rng, at)).await,
        28..48 => pay(pair, rng, at).await,
        48..56 => settle(pair, at).await,
        56..61 => cancel(pair, at).await,
        61..65 => delete(pair, at).await,
        65..73 => look_up(pair, rng, at).await,
        73..81 => list(pair, rng).await,
        81..88 => decode(pair, rng, at).await,
        88..94 => malformed(pair, rng).await,
        94..97 => replay(pair, rng).await,
        _ => pair.mine().await,
    }
}

fn pick<T: Clone>(rng: &mut StdRng, choices: &[T]) -> T {
    choices.choose(rng).unwrap().clone()
}

/// Returns preimages that do not depend on the seed, because no comparison depends on their values.
pub fn preimages() -> [Preimage; 2] {
    [Preimage(rand::random()), Preimage(rand::random())]
}

async fn add(pair: &mut Pair<'_>, rng: &mut StdRng) {
    let (value, value_msat) = pick(rng, &[(0, 0), (5_000, 0), (0, 7_000_123)]);
    let (memo, description_hash) = pick(
        rng,
        &[
            (String::new(), vec![]),
            ("t\u{e9}a \"<&>\" \u{1f375}".into(), vec![]),
            ("m".repeat(639), vec![]),
            ("m\n".repeat(512), vec![7; 32]),
            (String::new(), vec![8; 32]),
        ],
    );
    let expiry =
        if rng.random_ratio(1, 15) { SHORT_EXPIRY_S } else { pick(rng, &[0, -1, 7_200, 31_536_000]) };
    let (cltv_expiry, private) = (pick(rng, &[0, 24, 144, 1_008]), rng.random());
    let description_hash = description_hash.into();
    let request = Invoice {
        memo,
        value,
        value_msat,
        description_hash,
        expiry,
        cltv_expiry,
        private,
        ..Default::default()
    };
    pair.add("AddInvoice", pick(rng, &KINDS), &request, preimages()).await;
    if expiry == SHORT_EXPIRY_S {
        pair.observe(pair.twins.len() - 1, |invoice| invoice.state() == InvoiceState::Canceled).await;
    }
}

async fn add_invalid(pair: &mut Pair<'_>, rng: &mut StdRng, at: usize) {
    let valid = Invoice::default;
    let hop = api::HopHint { node_id: pair.network.payers[0].pubkey.clone(), ..Default::default() };
    let requests = [
        Invoice { value: 1, value_msat: 1, ..valid() },
        Invoice { value: -1, ..valid() },
        Invoice { value_msat: -1, ..valid() },
        Invoice { value: 10_000_100_000_000, ..valid() },
        Invoice { memo: "m".repeat(640), ..valid() },
        Invoice { memo: "m".repeat(1_025), ..valid() },
        Invoice { memo: "Order 7\nTea".into(), ..valid() },
        Invoice {
            memo: pick(rng, &["\0", "\u{200d}", "\u{2028}", "\u{378}", "\u{f0000}"]).into(),
            ..valid()
        },
        Invoice { description_hash: vec![1; 31].into(), ..valid() },
        Invoice { expiry: 31_536_001, ..valid() },
        Invoice { cltv_expiry: 23, ..valid() },
        Invoice { fallback_addr: "nonsense".into(), ..valid() },
        Invoice { fallback_addr: "no address".into(), ..valid() },
        Invoice { route_hints: vec![api::RouteHint::default()], ..valid() },
        Invoice { route_hints: vec![api::RouteHint { hop_hints: vec![hop] }; 21], ..valid() },
    ];
    let kind = pick(rng, &KINDS);
    for (number, request) in requests.iter().enumerate() {
        pair.add(&format!("AddInvoice, invalid request {number}"), kind, request, preimages()).await;
    }
    if pair.twins[at].kind != Kind::OwnPreimage && pair.look_up(at).await[0].is_ok() {
        let known = pair.twins[at].preimages.clone();
        pair.add("AddInvoice, known hash", pick(rng, &KINDS[1..]), &valid(), known).await;
    }
}

/// Pays an invoice in up to three parts. An incomplete payment is cancelled before either side times it out.
async fn pay(pair: &mut Pair<'_>, rng: &mut StdRng, at: usize) {
    if pair.twins[at].is_attempted {
        return add(pair, rng).await;
    }
    let is_open =
        pair.look_up(at).await[0].as_ref().is_ok_and(|invoice| invoice.state() == InvoiceState::Open);
    let (kind, value_msat) = (pair.twins[at].kind, pair.twins[at].added[0].value_msat.cast_unsigned());
    let total_msat = if value_msat == 0 { 4_000_001 } else { value_msat + pick(rng, &[0, 0, 1, 1_000_000]) };
    let parts = if is_open { rng.random_range(1..=3) } else { 1 };
    for part in 1..=parts {
        let amount_msat = total_msat / parts + if part == parts { total_msat % parts } else { 0 };
        let records = [(65_536, vec![1]), (696_969, vec![]), (7_629_169, vec![rng.random(); 700])];
        let records: HashMap<_, _> = records.into_iter().filter(|_| rng.random_ratio(1, 3)).collect();
        pair.send_part(at, amount_msat, total_msat, records).await;
        let expected = match kind {
            _ if part < parts => InvoiceState::Open,
            Kind::Hold => InvoiceState::Accepted,
            Kind::OwnPreimage | Kind::GivenPreimage => InvoiceState::Settled,
        };
        pair.observe(at, |found| !is_open || (found.state() == expected && found.htlcs.len() as u64 == part))
            .await;
        if part < parts && rng.random_ratio(1, 6) {
            return cancel(pair, at).await;
        }
    }
}

async fn settle(pair: &mut Pair<'_>, at: usize) {
    let is_accepted = send_preimage(pair, at).await;
    pair.observe(at, |found| !is_accepted || found.state() == InvoiceState::Settled).await;
}

/// Calls `SettleInvoice`, and returns whether it succeeded.
pub async fn send_preimage(pair: &mut Pair<'_>, at: usize) -> bool {
    let request =
        |side: usize| SettleInvoiceMsg { preimage: pair.twins[at].preimages[side].0.to_vec().into() };
    let responses: Responses<()> = pair.call("/invoicesrpc.Invoices/SettleInvoice", request).await;
    pair.comparison.responses("SettleInvoice", "invoicesrpc.SettleInvoiceResp", &responses);
    responses[0].is_ok()
}

pub async fn cancel(pair: &mut Pair<'_>, at: usize) {
    let request = |side: usize| CancelInvoiceMsg { payment_hash: pair.twins[at].added[side].r_hash.clone() };
    let responses: Responses<()> = pair.call("/invoicesrpc.Invoices/CancelInvoice", request).await;
    pair.comparison.responses("CancelInvoice", "invoicesrpc.CancelInvoiceResp", &responses);
    pair.observe(at, |_| true).await;
}

pub async fn delete(pair: &mut Pair<'_>, at: usize) {
    let request = |side: usize| api::DelCanceledInvoiceReq {
        invoice_hash: hex::encode(&pair.twins[at].added[side].r_hash),
    };
    let responses: Responses<api::DelCanceledInvoiceResp> =
        pair.call("/lnrpc.Lightning/DeleteCanceledInvoice", request).await;
    pair.comparison.responses("DeleteCanceledInvoice", "lnrpc.DelCanceledInvoiceResp", &responses);
    pair.observe(at, |_| true).await;
}

async fn look_up(pair: &mut Pair<'_>, rng: &mut StdRng, at: usize) {
    let (is_by_hash, lookup_modifier) = (rng.random(), rng.random_range(0..3));
    let request = |side: usize| {
        let Invoice { r_hash, payment_addr, .. } = pair.twins[at].added[side].clone();
        let invoice_ref =
            if is_by_hash { InvoiceRef::PaymentHash(r_hash) } else { InvoiceRef::PaymentAddr(payment_addr) };
        LookupInvoiceMsg { invoice_ref: Some(invoice_ref), lookup_modifier }
    };
    let responses = pair.call("/invoicesrpc.Invoices/LookupInvoiceV2", request).await;
    pair.compare_invoices(
        &format!("LookupInvoiceV2, by hash: {is_by_hash}, modifier {lookup_modifier}"),
        responses,
    );
}

async fn list(pair: &mut Pair<'_>, rng: &mut StdRng) {
    let future = 4_000_000_000;
    let (creation_date_start, creation_date_end) =
        pick(rng, &[(0, 0), (0, 0), (0, 0), (1, future), (future, 0), (0, 1), (5, 5)]);
    let anywhere = rng.random_range(0..pair.twins.len() as u64 + 3);
    let request = api::ListInvoiceRequest {
        pending_only: rng.random(),
        index_offset: pick(rng, &[0, anywhere, anywhere]),
        num_max_invoices: pick(rng, &[0, 1, 5, 100_000]),
        reversed: rng.random(),
        creation_date_start,
        creation_date_end,
    };
    compare_list(pair, request).await;
}

pub async fn compare_list(pair: &mut Pair<'_>, request: api::ListInvoiceRequest) {
    let mut pages: Responses<api::ListInvoiceResponse> =
        pair.call("/lnrpc.Lightning/ListInvoices", |_| request).await;
    let [lnd, own] = pages
        .each_mut()
        .map(|page| page.as_mut().map(|page| std::mem::take(&mut page.invoices)).unwrap_or_default());
    let call = format!("{request:?}");
    pair.comparison.responses(&call, "lnrpc.ListInvoiceResponse", &pages);
    pair.comparison.values(&call, "number of invoices", [lnd.len(), own.len()]);
    lnd.into_iter().zip(own).for_each(|(lnd, own)| pair.compare_invoices("ListInvoices", [Ok(lnd), Ok(own)]));
}

/// Decodes each side's own payment request, and then the same text on both sides.
async fn decode(pair: &mut Pair<'_>, rng: &mut StdRng, at: usize) {
    let texts = pair.twins[at].added.each_ref().map(|invoice| invoice.payment_request.clone());
    decode_texts(pair, "DecodePayReq", texts.clone()).await;
    let text = pick(rng, &texts);
    let changed = [
        text.clone(),
        text.to_uppercase(),
        text.replacen('l', "L", 1),
        format!("{text}q"),
        format!("{text}b"),
        text.replacen("sb", "s b", 1),
        text.replace('1', ""),
        String::new(),
    ];
    for text in changed {
        decode_texts(pair, "DecodePayReq, same text", [text.clone(), text]).await;
    }
}

async fn decode_texts(pair: &mut Pair<'_>, call: &str, texts: [String; 2]) {
    let request = |side: usize| api::PayReqString { pay_req: texts[side].clone() };
    let responses: Responses<api::PayReq> = pair.call("/lnrpc.Lightning/DecodePayReq", request).await;
    if texts[0] == texts[1] && responses.iter().all(Result::is_ok) {
        // No exception applies to a payment request that both sides see.
        pair.comparison.values(
            call,
            "all fields are equal",
            [true, responses[0].as_ref().ok() == responses[1].as_ref().ok()],
        );
    } else {
        pair.comparison.responses(call, "lnrpc.PayReq", &responses);
    }
}

/// Makes each call with a hash, preimage or address that is unknown or malformed.
async fn malformed(pair: &mut Pair<'_>, rng: &mut StdRng) {
    let bytes = Bytes::from(vec![9; pick(rng, &[0, 5, 32, 33])]);
    let text = pick(rng, &[hex::encode(&bytes), "z".repeat(64), "abc".into()]);
    #[allow(deprecated, reason = "clients still send text")]
    let by_text = api::PaymentHash { r_hash_str: text.clone(), ..Default::default() };
    let by = |invoice_ref| LookupInvoiceMsg { invoice_ref, ..Default::default() }.encode_to_vec();
    let requests = [
        ("/lnrpc.Lightning/LookupInvoice", by_text.encode_to_vec()),
        (
            "/lnrpc.Lightning/LookupInvoice",
            api::PaymentHash { r_hash: bytes.clone(), ..Default::default() }.encode_to_vec(),
        ),
        (
            "/lnrpc.Lightning/DeleteCanceledInvoice",
            api::DelCanceledInvoiceReq { invoice_hash: text }.encode_to_vec(),
        ),
        ("/invoicesrpc.Invoices/SettleInvoice", SettleInvoiceMsg { preimage: bytes.clone() }.encode_to_vec()),
        (
            "/invoicesrpc.Invoices/CancelInvoice",
            CancelInvoiceMsg { payment_hash: bytes.clone() }.encode_to_vec(),
        ),
        ("/invoicesrpc.Invoices/LookupInvoiceV2", by(None)),
        ("/invoicesrpc.Invoices/LookupInvoiceV2", by(Some(InvoiceRef::PaymentHash(bytes.clone())))),
        ("/invoicesrpc.Invoices/LookupInvoiceV2", by(Some(InvoiceRef::PaymentAddr(bytes.clone())))),
        ("/invoicesrpc.Invoices/LookupInvoiceV2", by(Some(InvoiceRef::SetId(bytes)))),
    ];
    for (method, encoded) in requests {
        let request = ByteFields::decode(encoded.as_slice()).unwrap();
        let responses: Responses<()> = pair.call(method, |_| request.clone()).await;
        pair.comparison.responses(
            &format!("{method}, {request:?}"),
            "invoicesrpc.SettleInvoiceResp",
            &responses,
        );
    }
}

/// Any request whose fields are strings or bytes with numbers up to 3.
#[derive(Clone, PartialEq, prost::Message)]
struct ByteFields {
    #[prost(bytes = "vec", optional, tag = "1")]
    first: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "2")]
    second: Option<Vec<u8>>,
    #[prost(bytes = "vec", optional, tag = "3")]
    third: Option<Vec<u8>>,
}

/// Subscribes with earlier indexes. LND replays all adds and then all settlements, and the replica interleaves them.
async fn replay(pair: &mut Pair<'_>, rng: &mut StdRng) {
    let listed = pair.listed().await;
    let last_settled = listed.iter().map(|invoice| invoice.settle_index).max().unwrap_or(0);
    if last_settled == 0 {
        return;
    }
    let (add_index, settle_index) =
        (listed.choose(rng).unwrap().add_index, rng.random_range(1..=last_settled));
    let is_replayed =
        |invoice: &&Invoice| matches!(invoice.state(), InvoiceState::Open | InvoiceState::Settled);
    let adds = listed.iter().filter(is_replayed).filter(|invoice| invoice.add_index > add_index).count();
    let count = adds + listed.iter().filter(|invoice| invoice.settle_index > settle_index).count();
    let mut replayed = [Vec::new(), Vec::new()];
    for (client, replayed) in pair.clients.iter().zip(&mut replayed) {
        let mut stream =
            client.subscribe::<Invoice>(SUBSCRIBE, InvoiceSubscription { add_index, settle_index });
        for _ in 0..count {
            replayed.push(stream.next().await.unwrap());
        }
    }
    let [lnd, mut own] = replayed;
    own.sort_by_key(|invoice| invoice.settle_index);
    for (at, (lnd, own)) in lnd.into_iter().zip(own).enumerate() {
        let call = if at < adds {
            "SubscribeInvoices, replay of adds"
        } else {
            "SubscribeInvoices, replay of settlements"
        };
        pair.comparison.values(call, "add_index", [lnd.add_index, own.add_index]);
        pair.compare_invoices(call, [Ok(lnd), Ok(own)]);
    }
}

/// Makes the calls that need a prepared state, and then those after which the add indexes of the two sides differ.
pub async fn diverging(pair: &mut Pair<'_>) {
    let (valid, paid) = (Invoice { value: 1_000, ..Default::default() }, pair.twins.len());
    pair.add("AddInvoice", Kind::OwnPreimage, &valid, preimages()).await;
    pair.send_part(paid, 1_000_000, 1_000_000, HashMap::new()).await;
    pair.observe(paid, |invoice| invoice.state() == InvoiceState::Settled).await;
    pair.add("AddInvoice", Kind::Hold, &valid, preimages()).await;
    let add_index = pair.twins[paid].added[0].add_index;
    for (call, settle_index) in
        [("SubscribeInvoices, no settle_index", 0), ("SubscribeInvoices, future settle_index", 9_999)]
    {
        let request = InvoiceSubscription { add_index, settle_index };
        let [mut lnd, mut own] = pair.clients.each_ref().map(|client| client.subscribe(SUBSCRIBE, request));
        pair.compare_invoices(call, [lnd.next().await, own.next().await]);
    }

    let text = format!("lightning:{}", pair.twins[paid].added[0].payment_request);
    decode_texts(pair, "DecodePayReq, with a prefix", [text.clone(), text]).await;

    let held = paid + 1;
    pair.send_part(held, 1_000_000, 1_000_000, HashMap::new()).await;
    pair.observe(held, |invoice| invoice.state() == InvoiceState::Accepted).await;
    cancel(pair, held).await;
    delete(pair, held).await;
    pair.add("AddHoldInvoice, deleted hash", Kind::Hold, &valid, pair.twins[held].preimages.clone()).await;
    for (call, request) in [
        ("AddInvoice, AMP", Invoice { is_amp: true, ..valid.clone() }),
        ("AddInvoice, beyond the limits", Invoice { cltv_expiry: 1_009, ..valid }),
    ] {
        pair.add(call, Kind::OwnPreimage, &request, preimages()).await;
    }
}
