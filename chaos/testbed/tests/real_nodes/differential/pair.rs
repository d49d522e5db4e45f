//! A real LND and a replica that receive the same calls and payments. Arrays of two hold LND's value first.

use super::comparison::Comparison;
use super::exceptions::{HOP_DELTA, WIRE_RECORD};
use crate::network::rpc::{self, Client, Subscription};
use crate::network::{Network, TIMEOUT, wait_until};
use bytes::Bytes;
use mux_proto::invoicesrpc::{AddHoldInvoiceRequest, AddHoldInvoiceResp, SubscribeSingleInvoiceRequest};
use mux_proto::lnrpc::{self as api, Invoice, InvoiceSubscription, invoice::InvoiceState};
use mux_raft::types::Preimage;
use mux_testbed::cluster::until;
use prost::Message;
use std::collections::HashMap;
use tokio::task::JoinHandle;
use tonic::Status;

pub const INVOICE: &str = "lnrpc.Invoice";
pub const SUBSCRIBE: &str = "/lnrpc.Lightning/SubscribeInvoices";
const LOOKUP: &str = "/lnrpc.Lightning/LookupInvoice";

/// The blocks that payers add to an invoice's final CLTV delta.
const BLOCK_PADDING: u32 = 3;

pub type Responses<T> = [Result<T, Status>; 2];

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    OwnPreimage,
    GivenPreimage,
    Hold,
}

/// An invoice that exists on both sides. The hashes differ, because a payer pays each hash only once.
pub struct Twin {
    pub kind: Kind,
    /// The preimages. They are unrelated to the invoices if the kind is [`Kind::OwnPreimage`].
    pub preimages: [Preimage; 2],
    /// The invoices as they were when they were added.
    pub added: [Invoice; 2],
    /// Whether the payer has sent an HTLC.
    pub is_attempted: bool,
    /// The HTLCs in flight.
    pub sent: Vec<[JoinHandle<Result<rpc::Attempt, Status>>; 2]>,
    updates: [Subscription<Invoice>; 2],
    /// The last state that `updates` delivered.
    state: Option<InvoiceState>,
}

pub struct Pair<'a> {
    pub network: &'a mut Network,
    pub clients: [Client; 2],
    pub comparison: Comparison,
    pub twins: Vec<Twin>,
    virtual_node: String,
    chan_id: u64,
    /// The number of HTLCs that the payer has sent to each side.
    htlcs: u64,
    /// Subscriptions to new invoices only, and to settlements only.
    live: [[Subscription<Invoice>; 2]; 2],
}

impl<'a> Pair<'a> {
    pub async fn new(network: &'a mut Network) -> Self {
        let clients = [network.fronts[0].client.clone(), network.replica_as_lnd(0)];
        let live = [0, u64::MAX].map(|add_index| {
            clients
                .each_ref()
                .map(|client| client.subscribe(SUBSCRIBE, InvoiceSubscription { add_index, settle_index: 0 }))
        });
        let info: api::GetInfoResponse = clients[1].call("/lnrpc.Lightning/GetInfo", ()).await.unwrap();
        let mut comparison = Comparison::new();
        comparison.name("node", [network.fronts[0].pubkey.clone(), info.identity_pubkey.clone()]);
        let (virtual_node, chan_id) = (info.identity_pubkey, network.channel_to(0).await);
        let pair =
            Self { network, clients, comparison, twins: Vec::new(), virtual_node, chan_id, htlcs: 0, live };
        pair.mine().await;
        pair
    }

    /// Mines a block, and waits until both sides know it.
    pub async fn mine(&self) {
        self.network.mine(1).await;
        let height = self.network.fronts[0].info().await.block_height;
        let known = || async {
            let info: api::GetInfoResponse =
                self.clients[1].call("/lnrpc.Lightning/GetInfo", ()).await.ok()?;
            (info.block_height == height).then_some(())
        };
        wait_until("the cluster knows the block", known).await;
    }

    /// Calls both sides, each with the request for its index.
    pub async fn call<In, Out>(&self, method: &'static str, request: impl Fn(usize) -> In) -> Responses<Out>
    where
        In: Message + Default + 'static,
        Out: Message + Default + 'static,
    {
        tokio::join!(self.clients[0].call(method, request(0)), self.clients[1].call(method, request(1)))
            .into()
    }

    /// Adds an invoice on both sides, and compares the responses.
    pub async fn add(&mut self, call: &str, kind: Kind, request: &Invoice, preimages: [Preimage; 2]) {
        let responses: Responses<api::AddInvoiceResponse> = if kind == Kind::Hold {
            let hash = |side: usize| Bytes::from(preimages[side].payment_hash().0.to_vec());
            let hold = |side| AddHoldInvoiceRequest {
                memo: request.memo.clone(),
                hash: hash(side),
                value: request.value,
                value_msat: request.value_msat,
                description_hash: request.description_hash.clone(),
                expiry: request.expiry,
                fallback_addr: request.fallback_addr.clone(),
                cltv_expiry: request.cltv_expiry,
                route_hints: request.route_hints.clone(),
                private: request.private,
            };
            let responses = self.call("/invoicesrpc.Invoices/AddHoldInvoice", hold).await;
            [0, 1].map(|side| {
                let AddHoldInvoiceResp { payment_request, add_index, payment_addr } =
                    responses[side].clone()?;
                Ok(api::AddInvoiceResponse { r_hash: hash(side), payment_request, add_index, payment_addr })
            })
        } else {
            let regular = |side: usize| match kind {
                Kind::GivenPreimage => {
                    Invoice { r_preimage: preimages[side].0.to_vec().into(), ..request.clone() }
                }
                Kind::OwnPreimage | Kind::Hold => request.clone(),
            };
            self.call("/lnrpc.Lightning/AddInvoice", regular).await
        };
        if let [Ok(lnd), Ok(own)] = &responses {
            self.track(kind, preimages, [lnd, own]).await;
        }
        self.comparison.responses(call, "lnrpc.AddInvoiceResponse", &responses);
    }

    async fn track(&mut self, kind: Kind, preimages: [Preimage; 2], added: [&api::AddInvoiceResponse; 2]) {
        let at = self.twins.len();
        self.comparison.name(&format!("hash {at}"), added.map(|added| hex::encode(&added.r_hash)));
        self.comparison.name(&format!("address {at}"), added.map(|added| hex::encode(&added.payment_addr)));
        self.comparison.name(&format!("request {at}"), added.map(|added| added.payment_request.clone()));
        let r_hash = |side: usize| added[side].r_hash.clone();
        let updates = [0, 1].map(|side| {
            let request = SubscribeSingleInvoiceRequest { r_hash: r_hash(side) };
            self.clients[side].subscribe("/invoicesrpc.Invoices/SubscribeSingleInvoice", request)
        });
        let added =
            self.call(LOOKUP, |side| api::PaymentHash { r_hash: r_hash(side), ..Default::default() }).await;
        let added = added.map(Result::unwrap);
        self.twins.push(Twin {
            kind,
            preimages,
            added,
            is_attempted: false,
            sent: Vec::new(),
            updates,
            state: None,
        });
        self.observe(at, |_| true).await;
    }

    pub async fn look_up(&self, at: usize) -> Responses<Invoice> {
        let r_hash = |side: usize| self.twins[at].added[side].r_hash.clone();
        self.call(LOOKUP, |side| api::PaymentHash { r_hash: r_hash(side), ..Default::default() }).await
    }

    /// Waits until the invoice satisfies `is_ready` on both sides. Then compares it, the updates of its subscription, and
    /// the outcomes of its HTLCs if it is finished.
    pub async fn observe(&mut self, at: usize, is_ready: impl Fn(&Invoice) -> bool) {
        let ready = || async {
            Some(self.look_up(at).await)
                .filter(|both| both.iter().all(|one| one.as_ref().map_or(true, &is_ready)))
        };
        let found = match until("the invoice is in the expected state", TIMEOUT, ready).await {
            Ok(found) => found,
            Err(error) => panic!("{error}: {:#?}", self.look_up(at).await),
        };
        let state = found[0].as_ref().map(Invoice::state).ok();
        if let [Ok(lnd), Ok(own)] = &found
            && lnd.preimage_released
        {
            let pays = |one: &Invoice| {
                Preimage((*one.r_preimage).try_into().unwrap()).payment_hash().0 == *one.r_hash
            };
            assert!(pays(lnd) && pays(own), "{lnd:?} {own:?}");
            self.comparison
                .name(&format!("preimage {at}"), [lnd, own].map(|one| hex::encode(&one.r_preimage)));
        }
        self.compare_invoices("LookupInvoice", found);
        if state.is_some() && state != self.twins[at].state {
            self.twins[at].state = state;
            self.compare_update(at).await;
        }
        if !matches!(state, Some(InvoiceState::Open | InvoiceState::Accepted)) {
            for [lnd, own] in std::mem::take(&mut self.twins[at].sent) {
                let outcomes = [lnd.await, own.await]
                    .map(|sent| sent.unwrap().unwrap().failure.map(|failure| failure.code));
                self.comparison.values("the payer", "failure", outcomes);
            }
        }
    }

    async fn compare_update(&mut self, at: usize) {
        let [lnd, own] = &mut self.twins[at].updates;
        let updates = [lnd.next().await, own.next().await];
        let state = updates[0].as_ref().map(Invoice::state);
        let is_final = matches!(state, Ok(InvoiceState::Settled | InvoiceState::Canceled));
        let ends = if is_final { Some([lnd.next().await, own.next().await]) } else { None };
        for messages in [Some(updates), ends].into_iter().flatten() {
            self.compare_invoices("SubscribeSingleInvoice", messages);
        }
    }

    /// Compares two invoices. The payer sends each HTLC first to LND and then to the cluster, over the same channel, so
    /// their indexes must differ by one.
    pub fn compare_invoices(&mut self, call: &str, mut invoices: Responses<Invoice>) {
        for htlc in invoices[1].iter_mut().flat_map(|invoice| &mut invoice.htlcs) {
            htlc.htlc_index -= 1;
        }
        self.comparison.responses(call, INVOICE, &invoices);
    }

    /// Sends one HTLC to each side, and returns when both have reached the front node.
    pub async fn send_part(
        &mut self,
        at: usize,
        amount_msat: u64,
        total_amt_msat: u64,
        records: HashMap<u64, Vec<u8>>,
    ) {
        let (payer, front) = (&self.network.payers[0], &self.network.fronts[0]);
        let height = front.info().await.block_height;
        let mut sent = Vec::new();
        for (side, invoice) in self.twins[at].added.iter().enumerate() {
            let expiry = height + u32::try_from(invoice.cltv_expiry).unwrap() + BLOCK_PADDING;
            let to_front = rpc::Hop {
                chan_id: self.chan_id,
                expiry,
                amt_to_forward_msat: amount_msat.cast_signed(),
                pub_key: front.pubkey.clone(),
                ..rpc::Hop::default()
            };
            let mpp_record = Some(rpc::MppRecord {
                total_amt_msat: total_amt_msat.cast_signed(),
                payment_addr: invoice.payment_addr.clone(),
            });
            let custom_records = records.iter().map(|(kind, value)| (*kind, value.clone().into())).collect();
            let last = rpc::Hop { mpp_record, custom_records, ..to_front.clone() };
            let (total_time_lock, hops) = if side == 0 {
                (expiry, vec![last])
            } else {
                let (chan_id, pub_key) =
                    (invoice.route_hints[0].hop_hints[0].chan_id, self.virtual_node.clone());
                (expiry + HOP_DELTA, vec![to_front, rpc::Hop { chan_id, pub_key, ..last }])
            };
            let total_amt_msat = amount_msat.cast_signed();
            let route = Some(rpc::Route { total_time_lock, hops, total_amt_msat, ..Default::default() });
            let request = rpc::SendToRoute {
                payment_hash: invoice.r_hash.clone(),
                route,
                skip_temp_err: false,
                first_hop_custom_records: HashMap::from([(WIRE_RECORD, vec![1].into())]),
            };
            let client = payer.client.clone();
            let task = tokio::spawn(async move { client.send_to_route(request).await });
            let index = 2 * self.htlcs + side as u64;
            let arrived = || async {
                let mut pending =
                    front.channels().await.into_iter().flat_map(|channel| channel.pending_htlcs);
                (task.is_finished() || pending.any(|htlc| htlc.htlc_index == index)).then_some(())
            };
            wait_until("the HTLC has reached the front node", arrived).await;
            sent.push(task);
        }
        self.htlcs += 1;
        self.twins[at].is_attempted = true;
        self.twins[at].sent.push(sent.try_into().unwrap());
    }

    /// Returns all invoices as LND lists them.
    pub async fn listed(&self) -> Vec<Invoice> {
        let request = api::ListInvoiceRequest { num_max_invoices: 10_000, ..Default::default() };
        let page: api::ListInvoiceResponse =
            self.clients[0].call("/lnrpc.Lightning/ListInvoices", request).await.unwrap();
        page.invoices
    }

    /// Compares everything that the subscriptions from the start of the run have delivered.
    pub async fn compare_subscriptions(&mut self) {
        let settled = self.listed().await.iter().filter(|invoice| invoice.settle_index != 0).count();
        for (at, count) in [self.twins.len() + settled, settled].into_iter().enumerate() {
            for _ in 0..count {
                let [lnd, own] = &mut self.live[at];
                let messages = [Ok(lnd.next().await.unwrap()), Ok(own.next().await.unwrap())];
                self.compare_invoices("SubscribeInvoices", messages);
            }
        }
    }
}
