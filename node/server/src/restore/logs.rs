//! Reads the proxies' copies of the Raft log.

use super::JournalSources;
use super::takeover::Endpoint;
use mux_proto::mux::proxy::v1::{JournalStatus, SealedRecord};
use mux_raft::archive::Archive;
use mux_raft::backup::{BasePiece, Branches, CopyScan, LogChunk, LogReplay, NewestBase, RestoreError};
use mux_raft::machine::State;
use mux_raft::types::NodePubkey;
use muxd_front_node::{EndpointConfig, FrontNodeConfig};
use muxd_replica::link::log_position;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

/// Receives records, with their copy's node and the number of that copy there.
type CopySink<'a> =
    dyn FnMut((&NodePubkey, usize), Vec<SealedRecord>) -> Result<(), RestoreError> + Send + 'a;

impl JournalSources<'_> {
    /// Applies the entries that follow the state. Returns the status of each copy that a proxy sent whole.
    pub(super) async fn replay(
        &self,
        state: &mut State,
        archive: &dyn Archive,
        replay: &mut LogReplay,
    ) -> Result<BTreeMap<Endpoint, JournalStatus>, RestoreError> {
        let mut add = |(node, _): (&NodePubkey, usize), records: Vec<SealedRecord>| {
            self.add_chunks(state, node, &records, replay)
        };
        let statuses = self.read_copies(state, state.time_ms(), &mut add).await?;
        replay.apply(state, archive).map(|()| statuses)
    }

    /// Reads the copies again, for signs of another history than the state's. Only a whole copy shows one from before the term ids.
    pub(super) async fn find_branches(&self, state: &State) -> Result<Branches, RestoreError> {
        let (mut branches, mut scans) = (Branches::default(), BTreeMap::<_, CopyScan>::new());
        let mut add = |(node, copy): (&NodePubkey, usize), records: Vec<SealedRecord>| {
            for sealed in records {
                let chunk =
                    self.keys.journal().open_log(node, &sealed).and_then(|bytes| LogChunk::decode(&bytes));
                let scan = scans.entry((*node, copy)).or_default();
                chunk.iter().for_each(|chunk| branches.add_chunk(state, scan, chunk, sealed.time_ms));
            }
            Ok(())
        };
        self.read_copies(state, 0, &mut add).await?;
        Ok(branches)
    }

    /// Saves the newest base that the copies of the configured front nodes have until a log time, and returns its file in `dir`.
    pub async fn save_base(&self, dir: &Path, until_ms: u64) -> Result<PathBuf, RestoreError> {
        let (empty, mut base) = (State::default(), NewestBase::new(dir, until_ms));
        self.check_copies(&empty)?;
        let (key, mut generations) = (self.keys.journal(), BTreeMap::new());
        let mut add = |(node, _): (&NodePubkey, usize), records: Vec<SealedRecord>| {
            let mut newest_first = records.iter().rev().filter(|sealed| sealed.time_ms <= until_ms);
            if let Some(chunk) =
                newest_first.find_map(|sealed| LogChunk::decode(&key.open_log(node, sealed)?))
            {
                let known: &mut u64 = generations.entry(*node).or_default();
                *known = chunk.generation.max(*known);
            }
            let open = |sealed| BasePiece::decode(&key.open_base(node, sealed)?);
            let added = records.iter().filter_map(open).try_for_each(|piece| base.add(piece));
            added.map_err(|error| RestoreError::Storage(format!("{}: {error}", dir.display())))
        };
        self.read_copies(&empty, 0, &mut add).await?;
        if let Some((file, generation)) = base.finish() {
            let (fronts, newest) =
                (self.fronts(&empty), generations.values().copied().fold(generation, u64::max));
            let aliases = |order| {
                let nodes = generations.iter().filter(|(_, last)| (*last).cmp(&newest) == order);
                nodes
                    .filter_map(|(node, _)| Some(fronts.get(node)?.alias.as_str()))
                    .collect::<Vec<_>>()
                    .join(", ")
            };
            let (earlier, restored) = (aliases(Ordering::Less), aliases(Ordering::Equal));
            if earlier.is_empty() {
                return Ok(file);
            }
            // A rehearsal's copy must not pass for the cluster.
            return Err(RestoreError::Refused(format!(
                "the proxies have served different clusters: {restored} a restored one, and {earlier} an earlier one. Name a \
                 backup, or stop the proxies of the cluster that you do not want"
            )));
        }
        let mut text = "no proxy has a base from which the cluster could be restored. Name a backup, start a front node with its \
                        proxy, or add one with --join"
            .to_owned();
        for front in self.fronts(&empty).into_values() {
            for endpoint in &front.endpoints {
                let error = self.dialer(&front, endpoint).attach().await.err();
                let why = error.map_or_else(|| "it has no suitable base".into(), |error| error.to_string());
                text += &format!("\n  {} ({}): {why}", front.alias, endpoint.address);
            }
        }
        Err(RestoreError::Refused(text))
    }

    /// Passes the records of every copy to `add`. Returns the status of each copy that a proxy sent whole.
    async fn read_copies(
        &self,
        state: &State,
        since_ms: u64,
        add: &mut CopySink<'_>,
    ) -> Result<BTreeMap<Endpoint, JournalStatus>, RestoreError> {
        let mut statuses = BTreeMap::new();
        for front in self.fronts(state).into_values() {
            let copies = self.copies.iter().filter(|copy| copy.alias() == front.alias);
            for (copy, number) in copies.zip(front.endpoints.len()..) {
                copy.read_log(since_ms, &mut |records| {
                    add((&front.node, number), records).map_err(io::Error::other)
                })
                .map_err(|error| RestoreError::Refused(format!("--journal {}: {error}", copy.alias())))?;
            }
            for (number, endpoint) in front.endpoints.iter().enumerate() {
                let mut take = |records| add((&front.node, number), records);
                let status = Box::pin(self.read_log(&front, endpoint, since_ms, &mut take)).await?;
                statuses.extend(status.map(|status| ((front.node, endpoint.address.clone()), status)));
            }
        }
        Ok(statuses)
    }

    /// Returns `None` if the endpoint has no copy or fails. The receipts show whether that leaves a gap.
    async fn read_log(
        &self,
        front: &FrontNodeConfig,
        endpoint: &EndpointConfig,
        since_ms: u64,
        add: &mut (dyn FnMut(Vec<SealedRecord>) -> Result<(), RestoreError> + Send),
    ) -> Result<Option<JournalStatus>, RestoreError> {
        let Ok(attached) = self.dialer(front, endpoint).attach().await else { return Ok(None) };
        if !attached.client.is_shared() {
            return Ok(None);
        }
        let Ok(mut reader) = attached.client.read_log(since_ms).await else { return Ok(None) };
        while let Ok(message) = reader.message().await {
            add(message.records)?;
            if message.status.is_some() {
                return Ok(message.status);
            }
        }
        Ok(None)
    }

    /// A record that cannot be opened leaves a hole, at which the replay ends.
    fn add_chunks(
        &self,
        state: &State,
        node: &NodePubkey,
        records: &[SealedRecord],
        replay: &mut LogReplay,
    ) -> Result<(), RestoreError> {
        let mut chunks = records
            .iter()
            .filter_map(|sealed| LogChunk::decode(&self.keys.journal().open_log(node, sealed)?));
        chunks.try_for_each(|chunk| replay.add(&chunk, state.applied().index))
    }

    /// Returns whether the state has everything that went through a proxy: the end of its copy, which has no open gap.
    pub(super) fn has_all_of(&self, state: &State, copy: &JournalStatus) -> bool {
        let is_reached =
            |(generation, index)| generation == state.restore.generation() && index <= state.applied().index;
        log_position(copy, self.keys.journal()).is_some_and(is_reached)
            && copy.gaps.iter().all(|gap| gap.covered_after_ms > 0)
    }
}
