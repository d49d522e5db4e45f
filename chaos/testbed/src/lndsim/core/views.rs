//! The responses to LND's read-only RPCs.

use super::{
    Core,
    channel::{Channel, ChannelStatus, CloseType, Commitment},
    htlc::{Htlc, HtlcKey, HtlcStage},
};
use mux_proto::lnrpc;

/// Why `LookupHtlcResolution` fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolutionLookupError {
    /// The node was started without `--store-final-htlc-resolutions`.
    #[error("cannot lookup with flag --store-final-htlc-resolutions=false")]
    NotStored,
    /// The HTLC is unknown or not final.
    #[error("htlc unknown")]
    Unknown,
}

impl Core {
    /// Returns the response to `GetInfo`.
    #[must_use]
    #[allow(deprecated, reason = "LND still sets these fields")]
    pub fn get_info(&self) -> lnrpc::GetInfoResponse {
        let (settings, chain) = (&self.db.settings, &self.db.chain);
        let synced = chain.is_synced(self.now_ms);
        let open = self.db.channels.values().filter(|channel| channel.status == ChannelStatus::Open);
        let active = open.clone().filter(|channel| self.is_active(channel.chan_id)).count();
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        lnrpc::GetInfoResponse {
            identity_pubkey: settings.identity_pubkey.clone(),
            alias: settings.alias.clone(),
            num_active_channels: count(active),
            num_peers: count(active),
            block_height: chain.height(),
            block_hash: display_hash(chain.hash(chain.height())),
            synced_to_chain: synced,
            best_header_timestamp: i64::try_from(chain.found_unix_ms / 1000).unwrap_or(i64::MAX),
            version: settings.version.clone(),
            num_inactive_channels: count(open.count().saturating_sub(active)),
            chains: vec![lnrpc::Chain { chain: "bitcoin".to_owned(), network: settings.network.clone() }],
            synced_to_graph: chain.synced,
            require_htlc_interceptor: settings.require_interceptor,
            store_final_htlc_resolutions: settings.store_final_htlc_resolutions,
            wallet_synced: synced,
            color: "#3399ff".to_owned(),
            testnet: settings.network != "mainnet",
            ..Default::default()
        }
    }

    /// `ListChannels`: the channels that LND believes to be open, excluding those that it is closing itself.
    #[must_use]
    pub fn list_channels(&self, request: &lnrpc::ListChannelsRequest) -> lnrpc::ListChannelsResponse {
        let peer = hex::encode(&request.peer);
        let unknown = |commitment| commitment != Commitment::Local;
        let open = |status| match status {
            ChannelStatus::Open => true,
            ChannelStatus::Closing(commitment) => unknown(commitment),
            ChannelStatus::ForceClosed(..) | ChannelStatus::Resolved(..) => false,
        };
        let channels = self.db.channels.values().filter(|channel| open(channel.status) && !channel.borked);
        let channels = channels
            .filter(|channel| !request.active_only || self.is_active(channel.chan_id))
            .filter(|channel| !request.inactive_only || !self.is_active(channel.chan_id))
            .filter(|channel| peer.is_empty() || channel.remote_pubkey == peer)
            .filter_map(|channel| self.lnrpc_channel(channel.chan_id));
        lnrpc::ListChannelsResponse { channels: channels.collect() }
    }

    /// Builds the channel event for a new commitment. LND always marks the channel as active in it (rpcserver.go,
    /// `SubscribeChannelEvents`).
    #[must_use]
    pub fn commitment_event(&self, chan_id: u64) -> Option<lnrpc::ChannelEventUpdate> {
        use lnrpc::channel_event_update::{Channel, UpdateType};
        let channel = lnrpc::Channel { active: true, ..self.lnrpc_channel(chan_id)? };
        let update = lnrpc::ChannelCommitUpdate { channel: Some(channel) };
        let (kind, channel) = (UpdateType::ChannelUpdate.into(), Some(Channel::UpdatedChannel(update)));
        Some(lnrpc::ChannelEventUpdate { r#type: kind, channel })
    }

    pub(super) fn lnrpc_channel(&self, chan_id: u64) -> Option<lnrpc::Channel> {
        let channel = self.db.channels.get(&chan_id)?;
        let mut pending: Vec<lnrpc::Htlc> = self
            .pending_htlcs(chan_id)
            .into_iter()
            .filter_map(|key| self.db.htlcs.get(&key))
            .filter(|htlc| htlc.progress.stage.in_local_commitment())
            .map(incoming_htlc)
            .collect();
        let forwards = self.db.forwards.iter().filter_map(|key| self.db.htlcs.get(key));
        pending.extend(forwards.flat_map(|htlc| outgoing_htlcs(htlc, chan_id)));
        let unsettled = pending.iter().map(|htlc| htlc.amount).sum();
        let limits = |channel: &Channel| lnrpc::ChannelConstraints {
            csv_delay: channel.csv_delay,
            chan_reserve_sat: channel.reserve_sat(),
            dust_limit_sat: channel.dust_limit_sat,
            max_pending_amt_msat: channel.capacity_sat.saturating_mul(1000),
            min_htlc_msat: 1,
            max_accepted_htlcs: channel.max_accepted_htlcs,
        };
        Some(lnrpc::Channel {
            active: self.is_active(chan_id),
            remote_pubkey: channel.remote_pubkey.clone(),
            channel_point: channel.point(),
            chan_id,
            capacity: sat(channel.capacity_sat),
            local_balance: sat(channel.local_msat / 1000),
            remote_balance: sat(channel.remote_msat / 1000),
            unsettled_balance: unsettled,
            pending_htlcs: pending,
            num_updates: channel.commit_height,
            chan_status_flags: "ChanStatusDefault".to_owned(),
            local_constraints: Some(limits(channel)),
            remote_constraints: Some(limits(channel)),
            ..Default::default()
        })
    }

    /// Returns the response to `GetChanInfo`, or `None` if the channel is not in the graph.
    #[must_use]
    #[allow(deprecated, reason = "LND still sets `last_update`")]
    pub fn get_chan_info(&self, request: &lnrpc::ChanInfoRequest) -> Option<lnrpc::ChannelEdge> {
        let wanted = |channel: &&Channel| {
            if request.chan_id == 0 {
                channel.point() == request.chan_point
            } else {
                channel.chan_id == request.chan_id
            }
        };
        let channel = self.db.channels.values().filter(|channel| channel.in_graph()).find(wanted)?;
        let policy = |node: &str| {
            let is_own = node == self.db.settings.identity_pubkey;
            Some(lnrpc::RoutingPolicy {
                time_lock_delta: 80,
                min_htlc: 1000,
                fee_base_msat: 1000,
                fee_rate_milli_msat: 1,
                disabled: !self.is_active(channel.chan_id),
                max_htlc_msat: channel.capacity_sat.saturating_mul(990),
                last_update: u32::try_from(self.now_ms / 1000).unwrap_or(u32::MAX),
                inbound_fee_base_msat: if is_own { channel.inbound_base_msat } else { 0 },
                inbound_fee_rate_milli_msat: if is_own { channel.inbound_rate_ppm } else { 0 },
                ..Default::default()
            })
        };
        let mut keys = [self.db.settings.identity_pubkey.clone(), channel.remote_pubkey.clone()];
        keys.sort();
        let [node1_pub, node2_pub] = keys;
        let last_update = u32::try_from(self.now_ms / 1000).unwrap_or(u32::MAX);
        Some(lnrpc::ChannelEdge {
            last_update,
            channel_id: channel.chan_id,
            chan_point: channel.point(),
            capacity: sat(channel.capacity_sat),
            node1_policy: policy(&node1_pub),
            node2_policy: policy(&node2_pub),
            node1_pub,
            node2_pub,
            ..Default::default()
        })
    }

    /// Returns the response to `LookupHtlcResolution`.
    ///
    /// # Errors
    /// `--store-final-htlc-resolutions` is off, or the HTLC has no record.
    pub fn lookup_resolution(
        &self,
        request: lnrpc::LookupHtlcResolutionRequest,
    ) -> Result<lnrpc::LookupHtlcResolutionResponse, ResolutionLookupError> {
        if !self.db.settings.store_final_htlc_resolutions {
            return Err(ResolutionLookupError::NotStored);
        }
        let key = HtlcKey { chan_id: request.chan_id, htlc_id: request.htlc_index };
        match self.db.htlcs.get(&key).map(|htlc| &htlc.progress.stage) {
            Some(HtlcStage::Final(fin)) if fin.recorded => {
                Ok(lnrpc::LookupHtlcResolutionResponse { settled: fin.settled, offchain: fin.offchain })
            }
            _ => Err(ResolutionLookupError::Unknown),
        }
    }

    /// Returns the response to `PendingChannels`.
    #[must_use]
    pub fn pending_channels(&self) -> lnrpc::PendingChannelsResponse {
        use lnrpc::pending_channels_response::{ForceClosedChannel, PendingChannel, WaitingCloseChannel};
        let height = self.db.chain.height();
        let mut response = lnrpc::PendingChannelsResponse::default();
        for channel in self.db.channels.values() {
            let shown = Some(PendingChannel {
                remote_node_pub: channel.remote_pubkey.clone(),
                channel_point: channel.point(),
                capacity: sat(channel.capacity_sat),
                local_balance: sat(channel.local_msat / 1000),
                remote_balance: sat(channel.remote_msat / 1000),
                ..Default::default()
            });
            let limbo_balance = sat(channel.local_msat / 1000);
            match channel.status {
                ChannelStatus::Closing(Commitment::Local) => {
                    let spent = channel.spent_height;
                    let wanted = self.rules().close_confirmations(channel.capacity_sat);
                    let had = if spent == 0 { 0 } else { height.saturating_sub(spent).saturating_add(1) };
                    response.waiting_close_channels.push(WaitingCloseChannel {
                        channel: shown,
                        limbo_balance,
                        closing_txid: display_hash(self.closing_txid(channel.chan_id)),
                        blocks_til_close_confirmed: wanted.saturating_sub(had),
                        close_height: spent,
                        ..Default::default()
                    });
                }
                ChannelStatus::ForceClosed(_, at) => {
                    let maturity_height = at.saturating_add(channel.csv_delay);
                    let left = i64::from(maturity_height).saturating_sub(i64::from(height));
                    response.pending_force_closing_channels.push(ForceClosedChannel {
                        channel: shown,
                        closing_txid: display_hash(self.closing_txid(channel.chan_id)),
                        limbo_balance,
                        maturity_height,
                        blocks_til_maturity: i32::try_from(left).unwrap_or(0),
                        recovered_balance: 0,
                        ..Default::default()
                    });
                }
                // LND lists every channel with a status flag as waiting, although this one has no closing transaction.
                ChannelStatus::Open | ChannelStatus::Closing(_) if channel.borked => {
                    let waiting = WaitingCloseChannel { channel: shown, limbo_balance, ..Default::default() };
                    response.waiting_close_channels.push(waiting);
                }
                ChannelStatus::Open | ChannelStatus::Closing(_) | ChannelStatus::Resolved(..) => {}
            }
        }
        response
    }

    /// `ClosedChannels`: the channels whose outputs are all resolved.
    #[must_use]
    pub fn closed_channels(&self, request: lnrpc::ClosedChannelsRequest) -> lnrpc::ClosedChannelsResponse {
        let all = !(request.cooperative || request.local_force || request.remote_force);
        let wanted = |closure: CloseType| {
            all || match closure {
                CloseType::Cooperative => request.cooperative,
                CloseType::LocalForce => request.local_force,
                CloseType::RemoteForce => request.remote_force,
            }
        };
        let closed = self.db.channels.values().filter(
            |channel| matches!(channel.status, ChannelStatus::Resolved(closure, _) if wanted(closure)),
        );
        let channels = closed.filter_map(|channel| self.close_summary(channel.chan_id)).collect();
        lnrpc::ClosedChannelsResponse { channels }
    }

    pub(super) fn close_summary(&self, chan_id: u64) -> Option<lnrpc::ChannelCloseSummary> {
        use lnrpc::channel_close_summary::ClosureType;
        let channel = self.db.channels.get(&chan_id)?;
        let (closure, close_height) = match channel.status {
            ChannelStatus::Open => return None,
            ChannelStatus::Closing(commitment) => (commitment.into(), 0),
            ChannelStatus::ForceClosed(commitment, at) => (commitment.into(), at),
            ChannelStatus::Resolved(closure, at) => (closure, at),
        };
        let close_type = match closure {
            CloseType::Cooperative => ClosureType::CooperativeClose,
            CloseType::LocalForce => ClosureType::LocalForceClose,
            CloseType::RemoteForce => ClosureType::RemoteForceClose,
        };
        Some(lnrpc::ChannelCloseSummary {
            channel_point: channel.point(),
            chan_id,
            closing_tx_hash: display_hash(self.closing_txid(chan_id)),
            remote_pubkey: channel.remote_pubkey.clone(),
            capacity: sat(channel.capacity_sat),
            close_height,
            settled_balance: sat(channel.local_msat / 1000),
            close_type: close_type.into(),
            ..Default::default()
        })
    }

    /// Returns whether the closing transaction is in a block, which is all that `CloseChannel` waits for.
    #[must_use]
    pub fn is_close_confirmed(&self, chan_id: u64) -> bool {
        let channel = self.db.channels.get(&chan_id);
        channel.is_some_and(|c| c.spent_height > 0 || matches!(c.status, ChannelStatus::Resolved(..)))
    }
}

fn incoming_htlc(htlc: &Htlc) -> lnrpc::Htlc {
    let forwarded = htlc.progress.circuit();
    lnrpc::Htlc {
        incoming: true,
        amount: sat(htlc.terms.incoming_amount_msat / 1000),
        hash_lock: htlc.terms.payment_hash.0.to_vec().into(),
        expiration_height: htlc.terms.incoming_expiry,
        htlc_index: htlc.terms.key.htlc_id,
        forwarding_channel: forwarded.map_or(0, |out| out.chan_id),
        forwarding_htlc_index: forwarded.map_or(0, |out| out.htlc_id),
        locked_in: !matches!(htlc.progress.stage, HtlcStage::Revoked(_)),
    }
}

fn outgoing_htlcs(htlc: &Htlc, chan_id: u64) -> impl Iterator<Item = lnrpc::Htlc> {
    let out = htlc.progress.forwards.iter();
    out.filter(move |out| out.chan_id == chan_id && out.result.is_none()).map(|out| lnrpc::Htlc {
        incoming: false,
        amount: sat(out.amount_msat / 1000),
        hash_lock: htlc.terms.payment_hash.0.to_vec().into(),
        expiration_height: htlc.terms.outgoing_expiry,
        htlc_index: out.htlc_id,
        forwarding_channel: if out.circuit { htlc.terms.key.chan_id } else { 0 },
        forwarding_htlc_index: if out.circuit { htlc.terms.key.htlc_id } else { 0 },
        locked_in: true,
    })
}

fn sat(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

/// Formats a block or transaction hash for display, with its bytes reversed.
fn display_hash(mut hash: [u8; 32]) -> String {
    hash.reverse();
    hex::encode(hash)
}
