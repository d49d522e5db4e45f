//! Reads the proxies' copies of the Raft log.

use super::JournalSources;
use super::takeover::Endpoint;
use mux_proto::mux::proxy::v1::{JournalStatus, SealedRecord};
use mux_raft::backup::{Branches, CopyScan, LogChunk, LogReplay, RestoreError};
use mux_raft::machine::State;
use mux_raft::types::NodePubkey;
use muxd_front_node::{EndpointConfig, FrontNodeConfig};
use muxd_replica::link::log_position;
use std::collections::BTreeMap;
use std::io;

impl JournalSources<'_> {
    /// Adds the entries that follow the state to `replay`. Returns the status of each copy that a proxy sent whole.
    pub(super) async fn read_logs(
        &self,
        state: &State,
        replay: &mut LogReplay,
    ) -> Result<BTreeMap<Endpoint, JournalStatus>, RestoreError> {
        let mut statuses = BTreeMap::new();
        for front in self.fronts(state).into_values() {
            let mut add =
                |records: Vec<SealedRecord>| self.add_chunks((state, &front.node), &records, replay);
            for copy in self.copies.iter().filter(|copy| copy.alias() == front.alias) {
                copy.read_log(state.time_ms(), &mut |records| add(records).map_err(io::Error::other))
                    .map_err(|error| RestoreError::Refused(format!("--journal {}: {error}", copy.alias())))?;
            }
            for endpoint in &front.endpoints {
                let status = Box::pin(self.read_log((&front, endpoint), state.time_ms(), &mut add)).await?;
                statuses.extend(status.map(|status| ((front.node, endpoint.address.clone()), status)));
            }
        }
        Ok(statuses)
    }

    /// Reads the copies again, for signs of another history than the state's. Only a whole copy shows one from before the term ids.
    pub(super) async fn find_branches(
        &self,
        state: &State,
        statuses: &BTreeMap<Endpoint, JournalStatus>,
    ) -> Result<Branches, RestoreError> {
        let (mut branches, key) = (Branches::default(), self.keys.journal());
        for front in self.fronts(state).into_values() {
            let mut add = |scan: &mut CopyScan, records: Vec<SealedRecord>| {
                for sealed in records {
                    let chunk = key.open_log(&front.node, &sealed).and_then(|bytes| LogChunk::decode(&bytes));
                    chunk.iter().for_each(|chunk| branches.add_chunk(state, scan, (chunk, sealed.time_ms)));
                }
            };
            for copy in self.copies.iter().filter(|copy| copy.alias() == front.alias) {
                let mut scan = CopyScan::default();
                let mut take = |records| {
                    add(&mut scan, records);
                    Ok(())
                };
                copy.read_log(0, &mut take)
                    .map_err(|error| RestoreError::Refused(format!("--journal {}: {error}", copy.alias())))?;
            }
            for endpoint in &front.endpoints {
                if !statuses.contains_key(&(front.node, endpoint.address.clone())) {
                    continue;
                }
                let mut scan = CopyScan::default();
                let mut take = |records| {
                    add(&mut scan, records);
                    Ok(())
                };
                Box::pin(self.read_log((&front, endpoint), 0, &mut take)).await?;
            }
        }
        Ok(branches)
    }

    /// Returns `None` if the endpoint has no copy or fails. The receipts show whether that leaves a gap.
    async fn read_log(
        &self,
        (front, endpoint): (&FrontNodeConfig, &EndpointConfig),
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
        (state, node): (&State, &NodePubkey),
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
            |(generation, index)| generation == state.generation() && index <= state.applied().index;
        log_position(copy, self.keys.journal()).is_some_and(is_reached)
            && copy.gaps.iter().all(|gap| gap.covered_after_ms > 0)
    }
}
