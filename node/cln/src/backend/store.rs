//! The backend's data in CLN's datastore, which is part of CLN's database and its backups.
//!
//! | key below `mux` | value |
//! |---|---|
//! | `ledger` | the encoded [`Ledger`] |
//! | `block` | the [`BlockTime`] in JSON |
//! | `channels`, CLN's `channel_id` | a [`KnownChannel`] in JSON |
//! | `scids`, an scid | the ids of the channels that have had it, in JSON |
//! | `outcomes`, the channel id, a page number | one byte for each of [`PAGE_HTLCS`] HTLCs |

use super::block_age::BlockTime;
use super::channel_ids::KnownChannel;
use super::client::PluginClient;
use super::ledger::{Ledger, Outcome};
use crate::protocol::DATASTORE_PREFIX;
use crate::rpc::{Scid, hex_bytes};
use muxd_lightning::htlc::HtlcId;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use std::collections::BTreeMap;
use tonic::Status;

const PAGE_HTLCS: u64 = 256;

/// The byte for each outcome in a page. Other bytes mean that the outcome is unknown.
const CODES: [(u8, Outcome); 4] = [
    (b'f', Outcome::Failed),
    (b's', Outcome::Settled),
    (b'F', Outcome::FailedOnChain),
    (b'S', Outcome::SettledOnChain),
];
const UNKNOWN: u8 = b'-';

#[derive(Deserialize)]
struct Entries {
    datastore: Vec<Entry>,
}

#[derive(Deserialize)]
struct Entry {
    key: Vec<String>,
    #[serde(with = "hex_bytes")]
    hex: Vec<u8>,
}

#[derive(Clone, Copy)]
pub(super) struct Store<'a>(pub(super) &'a PluginClient);

impl Store<'_> {
    pub(super) async fn ledger(self) -> Result<Ledger, Status> {
        let Some(entry) = self.list(&["ledger"]).await?.pop() else { return Ok(Ledger::default()) };
        Ledger::decode(&entry.hex).ok_or_else(unreadable)
    }

    pub(super) async fn put_ledger(self, encoded: &[u8]) -> Result<(), Status> {
        self.put(&["ledger"], encoded).await
    }

    pub(super) async fn block_time(self) -> Result<BlockTime, Status> {
        let Some(entry) = self.list(&["block"]).await?.pop() else { return Ok(BlockTime::default()) };
        serde_json::from_slice(&entry.hex).map_err(|_| unreadable())
    }

    pub(super) async fn put_block_time(self, block: BlockTime) -> Result<(), Status> {
        self.put(&["block"], json!(block).to_string().as_bytes()).await
    }

    pub(super) async fn channels(self) -> Result<BTreeMap<String, KnownChannel>, Status> {
        let read = |mut entry: Entry| Some((entry.key.pop()?, serde_json::from_slice(&entry.hex).ok()?));
        self.list(&["channels"]).await?.into_iter().map(read).collect::<Option<_>>().ok_or_else(unreadable)
    }

    pub(super) async fn put_channel(self, channel_id: &str, channel: KnownChannel) -> Result<(), Status> {
        self.put(&["channels", channel_id], json!(channel).to_string().as_bytes()).await
    }

    pub(super) async fn scids(self) -> Result<Vec<(Scid, Vec<u64>)>, Status> {
        let read =
            |entry: Entry| Some((Scid::parse(entry.key.last()?)?, serde_json::from_slice(&entry.hex).ok()?));
        self.list(&["scids"]).await?.into_iter().map(read).collect::<Option<_>>().ok_or_else(unreadable)
    }

    pub(super) async fn put_scid(self, scid: Scid, ids: &[u64]) -> Result<(), Status> {
        self.put(&["scids", &scid.to_string()], json!(ids).to_string().as_bytes()).await
    }

    pub(super) async fn outcome(self, htlc: HtlcId) -> Result<Option<Outcome>, Status> {
        let page = self.page(htlc.chan_id, htlc.htlc_id / PAGE_HTLCS).await?;
        Ok(CODES.iter().find(|(code, _)| *code == page[position(htlc)]).map(|(_, outcome)| *outcome))
    }

    /// Adds outcomes, which are sorted by HTLC. Only one task may call this at a time.
    pub(super) async fn put_outcomes(self, outcomes: &[(HtlcId, Outcome)]) -> Result<(), Status> {
        let page_of = |htlc: HtlcId| (htlc.chan_id, htlc.htlc_id / PAGE_HTLCS);
        let groups: Vec<_> = outcomes.chunk_by(|one, next| page_of(one.0) == page_of(next.0)).collect();
        for group in groups {
            let (chan_id, number) = page_of(group[0].0);
            let mut page = self.page(chan_id, number).await?;
            for (htlc, outcome) in group {
                page[position(*htlc)] =
                    CODES.iter().find(|(_, one)| one == outcome).map_or(UNKNOWN, |(code, _)| *code);
            }
            self.put(&["outcomes", &chan_id.to_string(), &number.to_string()], &page).await?;
        }
        Ok(())
    }

    async fn page(self, chan_id: u64, number: u64) -> Result<Vec<u8>, Status> {
        let entry = self.list(&["outcomes", &chan_id.to_string(), &number.to_string()]).await?.pop();
        let mut page = entry.map(|entry| entry.hex).unwrap_or_default();
        page.resize(PAGE_HTLCS as usize, UNKNOWN);
        Ok(page)
    }

    /// Returns the entry with this key, or the entries directly below it.
    async fn list(self, key: &[&str]) -> Result<Vec<Entry>, Status> {
        let params = json!({ "key": full(key) });
        Ok(self.0.call::<Entries>("listdatastore", params).await?.datastore)
    }

    async fn put(self, key: &[&str], value: &[u8]) -> Result<(), Status> {
        let params = json!({ "key": full(key), "hex": hex::encode(value), "mode": "create-or-replace" });
        self.0.call::<IgnoredAny>("datastore", params).await.map(drop)
    }
}

fn full<'a>(key: &[&'a str]) -> Vec<&'a str> {
    [&[DATASTORE_PREFIX], key].concat()
}

const fn position(htlc: HtlcId) -> usize {
    (htlc.htlc_id % PAGE_HTLCS) as usize
}

fn unreadable() -> Status {
    Status::failed_precondition(
        "cannot read the proxy's data in Core Lightning's datastore (key \"mux\"): if a newer proxy wrote it, upgrade muxd",
    )
}
