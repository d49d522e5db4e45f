//! Turns the plugin's hook calls into LND's interceptor requests and events, and the proxy's responses into answers.

use super::client::{PluginMessages, lost};
use super::ledger::{IntendedResolution, LedgerRevision};
use super::session::Session;
use crate::protocol::{Answer, CallId, Event};
use crate::rpc::{Forward, HookCall, HookHtlc, PeerChannel, PeerChannels};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use mux_proto::lnrpc::channel_event_update::{Channel as Changed, UpdateType};
use mux_proto::lnrpc::{Channel, ChannelAcceptRequest, ChannelCommitUpdate, ChannelEventUpdate, Htlc};
use mux_proto::routerrpc::htlc_event::Event as HtlcEventKind;
use mux_proto::routerrpc::{
    ForwardFailEvent, ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse, HtlcEvent, LinkFailEvent,
    SettleEvent,
};
use muxd_front_node::adapter::{request_to_lnd, resolution_from_lnd};
use muxd_lightning::htlc::{
    BLINDED_MARK, Failure, FrontNodeCode, HtlcAction, HtlcChanges, HtlcId, HtlcRequest,
};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use tokio::sync::mpsc;
use tonic::{Status, Streaming};

pub(super) type RequestSender = mpsc::Sender<Result<ForwardHtlcInterceptRequest, Status>>;

/// An HTLC that the plugin holds for this session.
pub(super) struct HeldHtlc {
    call: CallId,
    hook: Box<HookCall>,
    is_on_chain: bool,
    /// The revision from which the ledger has the HTLC. `None` for a forward, which the ledger does not follow.
    recorded: Option<LedgerRevision>,
}

/// The HTLCs that wait for the proxy's response.
pub(super) type HeldHtlcs = BTreeMap<HtlcId, HeldHtlc>;

/// `outgoing` is the id of the outgoing channel, if CLN has one.
fn request(id: HtlcId, held: &HeldHtlc, outgoing: Option<u64>) -> ForwardHtlcInterceptRequest {
    let HookCall { htlc, onion, .. } = &*held.hook;
    request_to_lnd(HtlcRequest {
        id: Some(id),
        payment_hash: htlc.payment_hash.0.to_vec().into(),
        incoming_amount_msat: htlc.amount_msat,
        incoming_expiry: htlc.cltv_expiry,
        outgoing_amount_msat: onion.forward_msat,
        outgoing_expiry: onion.outgoing_cltv_value,
        outgoing_requested_chan_id: outgoing
            .or_else(|| onion.short_channel_id.map(|scid| scid.0))
            .unwrap_or(u64::MAX),
        outgoing_requested_node_id: onion.next_node_id.map(|node| node.0.to_vec().into()).unwrap_or_default(),
        onion_blob: onion.next_onion.clone().into(),
        auto_fail_height: i32::try_from(held.hook.auto_fail_height(held.is_on_chain)).unwrap_or(i32::MAX),
        custom_records: onion
            .is_blinded()
            .then(|| (BLINDED_MARK, [].as_slice().into()))
            .into_iter()
            .collect(),
        ..HtlcRequest::default()
    })
}

/// CLN cannot apply the changes of a resume. Such an HTLC is failed, because a guarded resume must never forward it.
fn answer_for(action: HtlcAction) -> Answer {
    match action {
        HtlcAction::Settle(preimage) => Answer::Settle(preimage.0),
        HtlcAction::Resume(changes) if changes == HtlcChanges::default() => Answer::Continue,
        HtlcAction::Resume(_) | HtlcAction::Fail(None) => Answer::Fail,
        HtlcAction::Fail(Some(Failure::Message(packet))) => Answer::FailOnion(*packet),
        HtlcAction::Fail(Some(Failure::Code(code))) => Answer::FailBadOnion(match code {
            FrontNodeCode::InvalidOnionVersion => 0xc004,
            FrontNodeCode::InvalidOnionHmac => 0xc005,
            FrontNodeCode::InvalidOnionKey => 0xc006,
        }),
    }
}

impl Session {
    pub(super) async fn follow_plugin(&self, mut inbox: PluginMessages) -> Result<!, Status> {
        loop {
            match inbox.next_event().await.ok_or_else(lost)? {
                Event::Htlc(call, hook) => self.intercept_hook(call, hook).await?,
                Event::Expired(call) => self.expired(call),
                Event::Opening { call, peer, funding_msat } => {
                    let request = ChannelAcceptRequest {
                        node_pubkey: peer.0.to_vec().into(),
                        pending_chan_id: call.0.to_be_bytes().to_vec().into(),
                        funding_amt: funding_msat / 1_000,
                    };
                    if self
                        .acceptor
                        .lock()
                        .as_ref()
                        .is_none_or(|acceptor| acceptor.try_send(request).is_err())
                    {
                        self.plugin.answer(call, Answer::Continue);
                    }
                }
                Event::Block(block) => {
                    // A reorganization can give an scid to another channel.
                    if block.height <= self.block.send_replace(block.clone()).height {
                        self.ids.lock().forget_scids();
                    }
                }
                // Anyone can connect, and each event makes the clients list all channels.
                Event::PeerChanged(peer) if !self.ids.lock().peers().values().any(|known| *known == peer) => {
                }
                Event::ChannelsChanged | Event::PeerChanged(_) => self.channels_changed(),
                Event::CoinsMoved => self.check_if_open(),
                Event::Forward(forward) => self.forwarded(&forward),
            }
        }
    }

    /// Makes the clients list the channels again.
    pub(super) fn channels_changed(&self) {
        let event = ChannelEventUpdate { r#type: UpdateType::ActiveChannel.into(), channel: None };
        let _ = self.channel_events.send(event);
        self.check_if_open();
    }

    fn check_if_open(&self) {
        if self.ledger.lock().open().next().is_some() {
            self.needs_check.notify_one();
        }
    }

    async fn intercept_hook(&self, call: CallId, hook: Box<HookCall>) -> Result<(), Status> {
        let Some(chan_id) = self.incoming_channel(&hook.htlc).await? else {
            tracing::warn!(scid = %hook.htlc.short_channel_id, htlc_id = hook.htlc.id, "cannot find the channel of an HTLC");
            // An HTLC with a virtual scid waits for the next session or its deadline. A forward must not skip the firewall.
            if !hook.is_virtual() {
                self.plugin.answer(call, Answer::Fail);
            }
            return Ok(());
        };
        let id = HtlcId { chan_id, htlc_id: hook.htlc.id };
        let recorded = hook.is_virtual().then(|| {
            self.needs_save.notify_one();
            self.ledger.lock().hold(id, hook.htlc.payment_hash, hook.htlc.amount_msat)
        });
        let outgoing = hook.forward_to.as_ref().and_then(|channel_id| self.ids.lock().of_channel(channel_id));
        let held = HeldHtlc { call, hook, is_on_chain: false, recorded };
        let request = request(id, &held, outgoing);
        self.held.lock().insert(id, held);
        // LND announces a commitment before it delivers the HTLCs. This spares the clients a channel list.
        let channel = Channel {
            chan_id,
            num_updates: self.deliveries.fetch_add(1, Ordering::Relaxed) + 1,
            pending_htlcs: vec![Htlc { incoming: true, htlc_index: id.htlc_id, ..Htlc::default() }],
            ..Channel::default()
        };
        let channel = Some(Changed::UpdatedChannel(ChannelCommitUpdate { channel: Some(channel) }));
        let _ = self
            .channel_events
            .send(ChannelEventUpdate { r#type: UpdateType::ChannelUpdate.into(), channel });
        self.deliver(request)
    }

    /// Delivers each HTLC whose channel has gone on chain a second time, as LND does. It can then only be settled.
    pub(super) fn deliver_on_chain(&self, channels: &BTreeMap<u64, PeerChannel>) -> Result<(), Status> {
        for (id, held) in
            self.held.lock().iter_mut().filter(|(_, held)| held.recorded.is_some() && !held.is_on_chain)
        {
            if channels.get(&id.chan_id).is_some_and(PeerChannel::is_on_chain) {
                held.is_on_chain = true;
                self.deliver(request(*id, held, None))?;
            }
        }
        Ok(())
    }

    fn deliver(&self, request: ForwardHtlcInterceptRequest) -> Result<(), Status> {
        let full = |_| Status::resource_exhausted("too many HTLCs are waiting for the proxy");
        self.requests.try_send(Ok(request)).map_err(full)
    }

    async fn incoming_channel(&self, htlc: &HookHtlc) -> Result<Option<u64>, Status> {
        let known = self.ids.lock().of_arrival(htlc.short_channel_id);
        if known.is_some() {
            return Ok(known);
        }
        let list = PeerChannels { channels: self.list_channels(None).await?.into_values().collect() };
        let Some(id) = self.ids.lock().of_htlc(&list, htlc) else { return Ok(None) };
        self.save_scid(htlc.short_channel_id, id).await?;
        Ok(Some(id))
    }

    fn expired(&self, call: CallId) {
        let expired = self.held.lock().extract_if(.., |_, held| held.call == call).next();
        if let Some((id, _)) = expired {
            self.ledger.lock().answer(id, IntendedResolution::Refuse);
            self.publish(id, 0, HtlcEventKind::ForwardFailEvent(ForwardFailEvent {}));
        }
    }

    /// Reports the end of a forward to the firewall.
    fn forwarded(&self, forward: &Forward) {
        let [incoming, outgoing] =
            [Some(forward.in_channel), forward.out_channel].map(|scid| self.ids.lock().of_scid(scid?));
        let Some(chan_id) = incoming else { return };
        let (htlc, outgoing) = (HtlcId { chan_id, htlc_id: forward.in_htlc_id }, outgoing.unwrap_or(0));
        match &*forward.status {
            "settled" => self.publish(htlc, outgoing, HtlcEventKind::SettleEvent(SettleEvent::default())),
            _ if forward.has_failed_downstream() => self.watch_failure(htlc, outgoing),
            "local_failed" => {
                self.publish(htlc, outgoing, HtlcEventKind::LinkFailEvent(LinkFailEvent::default()))
            }
            _ => {}
        }
    }

    pub(super) fn publish(&self, htlc: HtlcId, outgoing_channel_id: u64, event: HtlcEventKind) {
        let _ = self.htlc_events.send(HtlcEvent {
            incoming_channel_id: htlc.chan_id,
            incoming_htlc_id: htlc.htlc_id,
            outgoing_channel_id,
            event: Some(event),
            ..HtlcEvent::default()
        });
    }

    /// Passes each response on to the plugin as soon as the ledger is saved as far as that response needs.
    pub(super) async fn follow_proxy(
        &self,
        mut responses: Streaming<ForwardHtlcInterceptResponse>,
    ) -> Result<!, Status> {
        let mut waiting = FuturesUnordered::new();
        loop {
            tokio::select! {
                biased;
                Some(saved) = waiting.next() => saved?,
                response = responses.message() => {
                    let response = response?.ok_or_else(|| Status::cancelled("the proxy closed the stream"))?;
                    let resolution = resolution_from_lnd(response)?;
                    let Some(held) = self.held.lock().remove(&resolution.id) else { continue };
                    waiting.push(self.answer(resolution.id, held, answer_for(resolution.action)));
                }
            }
        }
    }

    async fn answer(&self, id: HtlcId, held: HeldHtlc, answer: Answer) -> Result<(), Status> {
        if let Some(recorded) = held.recorded {
            let intent = if matches!(answer, Answer::Settle(_)) {
                IntendedResolution::Settle
            } else {
                IntendedResolution::Refuse
            };
            let answered = self.ledger.lock().answer(id, intent);
            // The HTLC's record is saved while the cluster decides. Another write would get ahead of the settle.
            match intent {
                IntendedResolution::Settle => self.wait_saved(recorded).await?,
                _ => self.save(answered).await?,
            }
        }
        self.plugin.answer(held.call, answer);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blinded_forward_is_marked_after_its_way_from_the_plugin_to_the_proxy() {
        for (payload, is_marked) in [("030a0100", true), ("0302010a", false)] {
            let call = serde_json::json!({
                "htlc": {
                    "short_channel_id": "1x1x0", "id": 0, "amount_msat": 1, "cltv_expiry": 200, "payment_hash": "11".repeat(32),
                },
                "onion": { "forward_msat": 1, "outgoing_cltv_value": 150, "next_onion": "00", "payload": payload },
            });
            let sent = serde_json::to_string(&serde_json::from_value::<HookCall>(call).unwrap()).unwrap();
            let hook = serde_json::from_str(&sent).unwrap();
            let held = HeldHtlc { call: CallId(1), hook, is_on_chain: false, recorded: None };
            let request = request(HtlcId { chan_id: 1, htlc_id: 0 }, &held, None);
            assert_eq!(request.custom_records.contains_key(&BLINDED_MARK), is_marked, "{payload}");
        }
    }
}
