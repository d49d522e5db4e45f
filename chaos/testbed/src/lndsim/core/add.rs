//! Adds incoming HTLCs to the node.

use super::{
    Core, Rejected, Reply,
    channel::Channel,
    failure::Code,
    htlc::{Htlc, HtlcKey, HtlcStage, HtlcTerms},
    memory::EventLoopInput,
    package::PackageRef,
    record::Record,
};
use mux_proto::lndsim::v1 as ctl;
use mux_raft::types::{PaymentHash, Preimage};

/// Length of an onion in bytes (BOLT 4).
const ONION_BYTES: usize = 1366;
const PUBKEY_BYTES: usize = 33;
/// The value of `outgoing_requested_chan_id` when the onion names the next node instead of a channel.
const NO_CHANNEL: u64 = u64::MAX;

impl Core {
    pub(super) fn add_htlc(&mut self, request: ctl::AddHtlcRequest) -> Result<Reply, Rejected> {
        let (chan_id, amount_msat) = (request.chan_id, request.incoming_amount_msat);
        let terms = terms(request)?;
        let chan_id = self.channel_with_room(chan_id, 1, amount_msat)?;
        let key = self.next_key(chan_id);
        let place = self.lock_in(key, terms.own_preimage.is_none());
        self.begin(key, HtlcTerms { place, ..terms });
        Ok(Reply::Added(key))
    }

    pub(super) fn add_htlc_once(&mut self, id: u64, request: ctl::AddHtlcRequest) -> Result<Reply, Rejected> {
        if let Some(key) = self.db.requested.get(&id) {
            return Ok(Reply::Added(*key));
        }
        let reply = self.add_htlc(request)?;
        if let Reply::Added(key) = reply {
            self.db.requested.insert(id, key);
            self.dirty.records.push(Record::Requested(id, key));
        }
        Ok(reply)
    }

    /// Locks in several HTLCs with one commitment that contains no other new HTLC.
    pub(super) fn add_htlcs(&mut self, request: ctl::AddHtlcsRequest) -> Result<Reply, Rejected> {
        let wanted = request.htlcs.first().map_or(0, |first| first.chan_id);
        if request.htlcs.iter().any(|htlc| htlc.chan_id != wanted) {
            return Err(Rejected::Invalid(
                "all HTLCs of one commitment must be on the same channel".to_owned(),
            ));
        }
        let amount_msat = request.htlcs.iter().map(|htlc| htlc.incoming_amount_msat).sum();
        let all = request.htlcs.into_iter().map(terms).collect::<Result<Vec<HtlcTerms>, Rejected>>()?;
        let chan_id = self.channel_with_room(wanted, all.len(), amount_msat)?;
        self.close_batch(chan_id);
        let mut placed = Vec::new();
        for terms in all {
            let key = self.next_key(chan_id);
            let package =
                placed.first().map_or(key.htlc_id, |(first, _): &(HtlcKey, HtlcTerms)| first.htlc_id);
            let place = self.append(key, terms.own_preimage.is_none(), package);
            placed.push((key, HtlcTerms { place, ..terms }));
        }
        let keys = placed.iter().map(|(key, _)| *key).collect();
        placed.into_iter().for_each(|(key, terms)| self.begin(key, terms));
        Ok(Reply::AddedTogether(keys))
    }

    fn next_key(&mut self, chan_id: u64) -> HtlcKey {
        let htlc_id = self.channel_mut(chan_id).map_or(0, |channel| {
            let next = channel.next_htlc_id.saturating_add(1);
            std::mem::replace(&mut channel.next_htlc_id, next)
        });
        HtlcKey { chan_id, htlc_id }
    }

    /// Records a locked-in HTLC and passes it to the link.
    fn begin(&mut self, key: HtlcKey, terms: HtlcTerms) {
        if let Some(channel) = self.channel_mut(key.chan_id) {
            channel.remote_msat = channel.remote_msat.saturating_sub(terms.incoming_amount_msat);
        }
        let arrival = self.db.htlcs.len() as u64;
        let terms = HtlcTerms { key, arrival, added_unix_ms: self.now_ms, ..terms };
        let (place, own_preimage) = (terms.place, terms.own_preimage.clone());
        self.dirty.records.push(Record::HtlcAdded(terms.clone()));
        self.db.htlcs.insert(key, Htlc::new(terms));
        self.db.live.insert(key);
        self.committed(key.chan_id);
        match own_preimage {
            Some(preimage) => self.settle_own_invoice(key, place, preimage),
            None => self.mem.queue.push_back(EventLoopInput::Intercept { key, replay: false, place }),
        }
    }

    /// Picks an active channel whose peer has enough balance and free HTLC slots. A `chan_id` of 0 picks the one with
    /// the largest peer balance.
    fn channel_with_room(&self, chan_id: u64, htlcs: usize, amount_msat: u64) -> Result<u64, Rejected> {
        if self.mem.power != ctl::Power::ServerActive {
            return Err(Rejected::Precondition("the node is not running".to_owned()));
        }
        let wanted = self.selected_channels(chan_id)?;
        let mut channels: Vec<&Channel> = wanted.iter().filter_map(|id| self.db.channels.get(id)).collect();
        channels.retain(|channel| channel.is_active());
        if channels.is_empty() {
            return Err(Rejected::Precondition("no matching channel is active".to_owned()));
        }
        channels.retain(|channel| {
            let pending = self.pending_htlcs(channel.chan_id).len().saturating_add(htlcs);
            channel.receivable_msat() >= amount_msat && pending <= channel.max_accepted_htlcs as usize
        });
        let best = channels.iter().max_by_key(|channel| channel.remote_msat);
        best.map(|channel| channel.chan_id).ok_or_else(|| {
            Rejected::Exhausted("no channel has enough inbound liquidity and free HTLC slots".to_owned())
        })
    }

    pub(super) fn replay_htlc(&mut self, key: HtlcKey) -> Result<(), Rejected> {
        let htlc = self.db.htlcs.get(&key).ok_or_else(|| Rejected::NotFound(format!("no HTLC {key}")))?;
        self.mem.mailbox.remove(&key);
        self.mem.queue.push_back(EventLoopInput::Intercept { key, replay: true, place: htlc.terms.place });
        Ok(())
    }

    pub(super) fn fail_htlc(&mut self, request: &ctl::FailHtlcRequest) -> Result<Reply, Rejected> {
        let key = HtlcKey { chan_id: request.chan_id, htlc_id: request.htlc_id };
        let htlc = self.db.htlcs.get(&key).ok_or_else(|| Rejected::NotFound(format!("no HTLC {key}")))?;
        if self.is_cln() {
            return Err(Rejected::Precondition("CLN never fails a held HTLC".to_owned()));
        }
        if htlc.progress.stage != HtlcStage::Locked || self.mem.mailbox.contains_key(&key) {
            return Err(Rejected::Precondition("the HTLC already has a resolution".to_owned()));
        }
        let place = self.mem.held.get(&key).map_or(htlc.terms.place, |held| held.place);
        self.fail_locally(key, place, Code::TemporaryChannelFailure);
        Ok(Reply::Done)
    }
}

/// Validates a request and converts it to HTLC terms. The caller fills in the key and package position.
fn terms(request: ctl::AddHtlcRequest) -> Result<HtlcTerms, Rejected> {
    let payment_hash: [u8; 32] = exact(&request.payment_hash, "payment_hash")?;
    if request.onion_blob.len() != ONION_BYTES {
        return Err(Rejected::Invalid(format!("onion_blob must have {ONION_BYTES} bytes")));
    }
    let node_id = &request.outgoing_requested_node_id;
    if !node_id.is_empty() && node_id.len() != PUBKEY_BYTES {
        return Err(Rejected::Invalid("outgoing_requested_node_id must have 33 bytes".to_owned()));
    }
    let records = |map: std::collections::HashMap<u64, prost::bytes::Bytes>| {
        map.into_iter().map(|(kind, value)| (kind, value.to_vec())).collect()
    };
    Ok(HtlcTerms {
        key: HtlcKey { chan_id: 0, htlc_id: 0 },
        place: PackageRef { package: 0, position: 0 },
        arrival: 0,
        added_unix_ms: 0,
        payment_hash: PaymentHash(payment_hash),
        incoming_amount_msat: request.incoming_amount_msat,
        outgoing_amount_msat: request.outgoing_amount_msat,
        incoming_expiry: request.incoming_expiry,
        outgoing_expiry: request.outgoing_expiry,
        requested_chan_id: if node_id.is_empty() { request.outgoing_requested_chan_id } else { NO_CHANNEL },
        requested_node_id: node_id.to_vec(),
        onion_blob: request.onion_blob.to_vec(),
        custom_records: records(request.custom_records),
        in_wire_custom_records: records(request.in_wire_custom_records),
        downstream_preimage: preimage(&request.downstream_preimage, "downstream_preimage")?,
        own_preimage: preimage(&request.own_preimage, "own_preimage")?,
    })
}

fn preimage(bytes: &[u8], name: &str) -> Result<Option<Preimage>, Rejected> {
    if bytes.is_empty() { Ok(None) } else { exact(bytes, name).map(|bytes| Some(Preimage(bytes))) }
}

fn exact(bytes: &[u8], name: &str) -> Result<[u8; 32], Rejected> {
    bytes.try_into().map_err(|_| Rejected::Invalid(format!("{name} must have 32 bytes")))
}
