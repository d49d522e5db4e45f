//! A copy of a simulated replica's state and archive, with the real API and without Raft or links.

use crate::sim::world::front_nodes::FrontNodeConfig;
use mux_proto::mux::v1::ledger_service_client::LedgerServiceClient;
use mux_proto::mux::v1::{ExportLedgerRequest, ExportLedgerResponse, LedgerFormat};
use mux_raft::blocking::BlockingRunner;
use mux_raft::consensus::{Consensus, StateCell};
use mux_raft::local::LocalConsensus;
use mux_raft::machine::command::{COMMAND_FORMAT, ChainTip};
use mux_raft::machine::model::archive::NewRecord;
use mux_raft::machine::{ArchiveUnreadable, Command, Envelope, LogPosition, Reply, RequestId, State};
use mux_raft::types::{BlockHeight, LogTimeMs};
use muxd_access::macaroon::Admission;
use muxd_api::handlers::Context;
use muxd_replica::NodeWiring;
use muxd_server::server::ApiRoutes;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const KEEP_FINISHED_MS: LogTimeMs = 3_600_000;

/// A month outlasts every invoice and HTLC of a run.
const MONTH_MS: LogTimeMs = 30 * 86_400_000;
const MONTH_BLOCKS: BlockHeight = 30 * 144;

/// More ticks than the records of any run need to expire and to be pruned.
const TICKS_MAX: usize = 10_000;

pub(super) struct ClusterCopy<'a> {
    consensus: Arc<LocalConsensus>,
    fronts: &'a FrontNodeConfig,
    height: BlockHeight,
}

fn copy_cell(from: &StateCell, to: &StateCell) -> Result<(), ArchiveUnreadable> {
    let state = from.read(State::clone);
    let tip = *state.books.archive_tip();
    to.write(|own| *own = state);
    to.archive().start_at(tip.first, tip.first_hash)?;
    for number in tip.first..tip.next {
        let (record, hash_after) = from.archive().record(number)?;
        let bytes = from.archive().chunk(number, number + 1, 0)?.concat();
        to.archive().append(vec![NewRecord { number, bytes, hash_after, record }])?;
    }
    Ok(())
}

impl<'a> ClusterCopy<'a> {
    pub(super) fn of(
        cell: &StateCell,
        fronts: &'a FrontNodeConfig,
        height: BlockHeight,
    ) -> Result<Self, String> {
        let consensus = Arc::new(LocalConsensus::new(1, 0));
        copy_cell(cell, consensus.state()).map_err(|error| error.to_string())?;
        Ok(Self { consensus, fronts, height })
    }

    pub(super) fn is_restored(&self) -> bool {
        self.read(|state| state.restore.restored().is_some())
    }

    /// Returns all pages of the whole ledger, in JSON Lines.
    pub(super) fn export(&self) -> Result<Vec<ExportLedgerResponse>, String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        runtime.map_err(|error| error.to_string())?.block_on(Box::pin(self.read_pages()))
    }

    async fn read_pages(&self) -> Result<Vec<ExportLedgerResponse>, String> {
        let wiring =
            NodeWiring { blocking: BlockingRunner::inline(|_| Duration::ZERO), ..NodeWiring::default() };
        let (config, keys) = (self.fronts.config.api.clone(), Arc::clone(&self.fronts.keys));
        let consensus = Arc::clone(&self.consensus) as Arc<dyn Consensus>;
        let context =
            Context::new(config, consensus, keys, Arc::new(Vec::new), wiring, CancellationToken::new());
        let api = ApiRoutes::new(context, Admission::of_everybody()).await?;
        let mut client = LedgerServiceClient::new(api.routes());
        let (mut pages, mut cursor) = (Vec::new(), String::new());
        loop {
            let format = LedgerFormat::JsonLines.into();
            let request = ExportLedgerRequest { format, cursor, ..ExportLedgerRequest::default() };
            let page = client.export_ledger(request).await.map_err(|status| status.to_string())?.into_inner();
            cursor = page.next_cursor.clone();
            pages.push(page);
            if cursor.is_empty() {
                return Ok(pages);
            }
        }
    }

    /// Lets a month pass at the newest feature level, and ticks until no work is left.
    pub(super) fn pass_month(&mut self) -> Result<(), String> {
        self.run(0, Command::raise_feature_level())?;
        self.run(MONTH_MS, Command::Tick)?;
        self.height += MONTH_BLOCKS;
        self.report_height(self.height)?;
        for _ in 0..TICKS_MAX {
            self.run(0, Command::Tick)?;
            if !self.read(State::has_backlog) {
                break;
            }
        }
        Ok(())
    }

    /// Turns retention on, and lets two months pass, so that it also meets the records that it has appended again.
    pub(super) fn prune_everything(&mut self) -> Result<(), String> {
        let end = self.read(|state| state.books.archive_tip().next);
        self.run(0, Command::SetRetention { keep_finished_ms: Some(KEEP_FINISHED_MS) })?;
        self.pass_month()?;
        self.pass_month()?;
        let first = self.read(|state| state.books.archive_tip().first);
        if first < end { Err(format!("retention stopped at record {first} of {end}")) } else { Ok(()) }
    }

    fn report_height(&self, height: BlockHeight) -> Result<(), String> {
        let nodes: Vec<_> = self.read(|state| state.cluster.front_nodes().map(|front| front.node).collect());
        for node in nodes {
            self.run(0, Command::AssignLink { node, replica: Some(1) })?;
            let reply = self.run(0, Command::LinkUp { node, replica: 1, stream: RequestId([1; 16]) })?;
            let Some(Reply::Session(session)) = reply else {
                return Err(format!("the link to {node} did not come up: {reply:?}"));
            };
            let tip = Some(ChainTip { height, hash: [1; 32], synced: true });
            self.run(0, Command::LinkReport { node, session, tip, inactive_channels: Vec::new() })?;
        }
        Ok(())
    }

    /// Applies a command this long after the last entry, in the same term.
    fn run(&self, after_ms: LogTimeMs, command: Command) -> Result<Option<Reply>, String> {
        let (last, time_ms) = self.read(|state| (state.applied(), state.time_ms() + after_ms));
        let envelope = Envelope { format: COMMAND_FORMAT, time_ms, request_id: None, command };
        let (at, cell) = (LogPosition { index: last.index + 1, ..last }, self.consensus.state());
        let archive = cell.archive();
        let applied = cell.write(|state| state.apply(at, Some(&envelope), archive.as_ref()));
        let applied = applied.map_err(|error| error.to_string())?;
        archive.append(applied.archived).map_err(|error| error.to_string())?;
        Ok(applied.reply)
    }

    fn read<T>(&self, reader: impl FnOnce(&State) -> T) -> T {
        self.consensus.state().read(reader)
    }
}
