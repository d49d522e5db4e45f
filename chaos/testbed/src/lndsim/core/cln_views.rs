//! The results of CLN's RPC methods, and the parameters of its hook `htlc_accepted`.

use super::{
    Core,
    channel::{Channel, ChannelStatus},
    htlc::{FinalResolution, Htlc, HtlcKey, HtlcStage},
};
use mux_proto::routerrpc::ForwardHtlcInterceptRequest;
use muxd_cln::Scid;
use serde_json::{Value, json};

/// A channel is spliced, which changes its scid, once in this many blocks.
const SPLICE_BLOCKS: u32 = 8;

fn channel_id(channel: &Channel) -> String {
    hex::encode(channel.funding.0)
}

impl Core {
    /// Returns the result of a method that changes nothing, or `None` if the method is unknown.
    #[must_use]
    pub fn cln_result(&self, method: &str, params: &Value) -> Option<Value> {
        let (settings, chain) = (&self.db.settings, &self.db.chain);
        let listed = || self.db.channels.values().filter(|channel| !self.is_forgotten_by_cln(channel));
        Some(match method {
            "getinfo" => json!({
                "id": settings.identity_pubkey,
                "alias": settings.alias,
                "version": settings.version,
                "network": if settings.network == "mainnet" { "bitcoin" } else { &settings.network },
                "blockheight": chain.height(),
                // Unlike LND, CLN ignores the age of its last block.
                "warning_lightningd_sync": (!chain.is_synced(chain.found_unix_ms)).then_some("Still loading latest blocks"),
            }),
            // Only the header's time, and always that of the last block.
            "getrawblockbyheight" => {
                let time = u32::try_from(chain.found_unix_ms / 1_000).ok()?.to_le_bytes();
                json!({ "block": hex::encode([&[0; 68][..], &time, &[0; 8]].concat()) })
            }
            "listpeerchannels" => {
                let channels = listed()
                    .filter(|channel| params["id"].is_null() || params["id"] == channel.remote_pubkey);
                json!({ "channels": Vec::from_iter(channels.map(|channel| self.peer_channel(channel))) })
            }
            "listchannels" => {
                let is_ours = params["destination"] == settings.identity_pubkey;
                let channels = listed().filter(|channel| is_ours && channel.in_graph());
                json!({ "channels": Vec::from_iter(channels.map(|channel| self.half_channel(channel))) })
            }
            "listconfigs" => {
                json!({ "configs": { "important-plugin": { "values_str": ["mux-cln-plugin"] } } })
            }
            "listnodes" => json!({ "nodes": [] }),
            "listchannelmoves" => json!({ "channelmoves": self.moves_from(false, params) }),
            "listchainmoves" => json!({ "chainmoves": self.moves_from(true, params) }),
            "wait" => {
                json!({ "created": self.db.moves[usize::from(params["subsystem"] == "chainmoves")].len() })
            }
            "listdatastore" => {
                let key: Vec<String> = serde_json::from_value(params["key"].clone()).ok()?;
                let below =
                    self.db.datastore.range(key.clone()..).take_while(|(other, _)| other.starts_with(&key));
                json!({ "datastore": Vec::from_iter(below.map(|(key, hex)| json!({ "key": key, "hex": hex }))) })
            }
            _ => return None,
        })
    }

    /// Returns a channel's current scid. Splices start once a proxy has stored the first one, so that the cluster and
    /// the simulation's ledger have the same id for the channel.
    #[must_use]
    pub fn current_scid(&self, chan_id: u64) -> Scid {
        let key = |channel| vec!["mux".to_owned(), "channels".to_owned(), channel_id(channel)];
        let is_known = self
            .db
            .channels
            .get(&chan_id)
            .is_some_and(|channel| self.db.datastore.contains_key(&key(channel)));
        Scid(
            chan_id ^ if is_known { u64::from(self.db.chain.height() / SPLICE_BLOCKS % 256) << 8 } else { 0 },
        )
    }

    /// Returns the parameters of `htlc_accepted` for an HTLC that the node delivers.
    #[must_use]
    pub fn hook_params(&self, key: HtlcKey, request: &ForwardHtlcInterceptRequest) -> Value {
        let mut params = json!({
            "htlc": {
                "short_channel_id": self.current_scid(key.chan_id),
                "id": key.htlc_id,
                "amount_msat": request.incoming_amount_msat,
                "cltv_expiry": request.incoming_expiry,
                "payment_hash": hex::encode(&request.payment_hash),
            },
            "onion": {
                "forward_msat": request.outgoing_amount_msat,
                "outgoing_cltv_value": request.outgoing_expiry,
                "next_onion": hex::encode(&request.onion_blob),
            },
        });
        if request.outgoing_requested_node_id.is_empty() {
            params["onion"]["short_channel_id"] = json!(Scid(request.outgoing_requested_chan_id));
        } else {
            params["onion"]["next_node_id"] = json!(hex::encode(&request.outgoing_requested_node_id));
        }
        if let Some(outgoing) = self.db.channels.get(&request.outgoing_requested_chan_id) {
            params["forward_to"] = json!(channel_id(outgoing));
        }
        params
    }

    fn peer_channel(&self, channel: &Channel) -> Value {
        let state = match channel.status {
            _ if !channel.is_known_to_close() => "CHANNELD_NORMAL",
            ChannelStatus::Closing(_) if channel.spent_height == 0 => "AWAITING_UNILATERAL",
            _ => "ONCHAIN",
        };
        let chan_id = channel.chan_id;
        // CLN keeps the HTLCs of a closed channel until it forgets the channel.
        let keys = if channel.status == ChannelStatus::Open {
            self.pending_htlcs(chan_id)
        } else {
            let all = HtlcKey { chan_id, htlc_id: 0 }..=HtlcKey { chan_id, htlc_id: u64::MAX };
            self.db.htlcs.range(all).map(|(key, _)| *key).collect()
        };
        let mut htlcs: Vec<_> = keys.iter().filter_map(|key| self.listed_htlc(&self.db.htlcs[key])).collect();
        let mut outgoing_msat = 0;
        for Htlc { terms, progress } in self.db.forwards.iter().map(|key| &self.db.htlcs[key]) {
            for out in progress.forwards.iter().filter(|out| out.chan_id == chan_id && out.result.is_none()) {
                outgoing_msat += out.amount_msat;
                htlcs.push(json!({
                    "direction": "out", "id": out.htlc_id, "amount_msat": out.amount_msat, "expiry": terms.outgoing_expiry,
                    "payment_hash": terms.payment_hash, "state": "SENT_ADD_ACK_REVOCATION",
                }));
            }
        }
        json!({
            "peer_id": channel.remote_pubkey,
            "peer_connected": self.is_active(chan_id),
            "state": state,
            "channel_id": channel_id(channel),
            "short_channel_id": self.current_scid(chan_id),
            "funding_txid": hex::encode(channel.funding.0),
            "funding_outnum": channel.funding.1,
            "opener": "remote",
            "total_msat": channel.capacity_sat * 1_000,
            "to_us_msat": channel.local_msat + outgoing_msat,
            "their_reserve_msat": channel.reserve_sat() * 1_000,
            "our_reserve_msat": channel.reserve_sat() * 1_000,
            "our_max_htlc_value_in_flight_msat": u64::MAX,
            "max_accepted_htlcs": channel.max_accepted_htlcs,
            "htlcs": htlcs,
        })
    }

    fn listed_htlc(&self, Htlc { terms, progress }: &Htlc) -> Option<Value> {
        let state = match progress.stage {
            HtlcStage::Final(FinalResolution { offchain: true, .. }) => return None,
            HtlcStage::Signed(_) | HtlcStage::Vanished(_) => "SENT_REMOVE_COMMIT",
            HtlcStage::Revoked(_) => "RCVD_REMOVE_REVOCATION",
            _ if progress.stored.is_some() || self.mem.mailbox.contains_key(&terms.key) => "SENT_REMOVE_HTLC",
            _ => "RCVD_ADD_ACK_REVOCATION",
        };
        Some(json!({
            "direction": "in", "id": terms.key.htlc_id, "amount_msat": terms.incoming_amount_msat,
            "expiry": terms.incoming_expiry, "payment_hash": terms.payment_hash, "state": state,
        }))
    }

    fn half_channel(&self, channel: &Channel) -> Value {
        json!({
            "source": channel.remote_pubkey, "short_channel_id": self.current_scid(channel.chan_id),
            "amount_msat": channel.capacity_sat * 1_000, "active": true, "base_fee_millisatoshi": 0,
            "fee_per_millionth": 0, "delay": 34, "htlc_minimum_msat": 0,
        })
    }

    fn moves_from(&self, is_on_chain: bool, params: &Value) -> Vec<Value> {
        let number = |name: &str| params[name].as_u64().and_then(|number| usize::try_from(number).ok());
        let moves = (1_u64..).zip(&self.db.moves[usize::from(is_on_chain)]);
        let page = moves
            .skip(number("start").unwrap_or(0).saturating_sub(1))
            .take(number("limit").unwrap_or(usize::MAX));
        page.map(|(index, credit)| {
            let tag = match (is_on_chain, credit.is_forward) {
                (true, _) => "htlc_fulfill",
                (false, true) => "routed",
                (false, false) => "invoice",
            };
            json!({
                "created_index": index, "account_id": channel_id(&self.db.channels[&credit.chan_id]),
                "credit_msat": credit.amount_msat, "primary_tag": tag, "payment_hash": credit.hash,
            })
        })
        .collect()
    }
}
