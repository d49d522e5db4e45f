//! Turns a backup's state into that of a new cluster: replays the Raft log, fences the proxies, and adds the receipts.

use super::JournalSources;
use super::takeover::Endpoint;
use super::time::RestoreClock;
use mux_proto::mux::proxy::v1::JournalStatus;
use mux_raft::archive::Archive;
use mux_raft::backup::{LogReplay, RecoveredBooks, RecoveryReport, ReplayLimit, RestoreError};
use mux_raft::clock::Clock;
use mux_raft::machine::State;
use mux_raft::machine::cluster::clock::Calendar;
use mux_raft::machine::model::Invoice;
use mux_raft::machine::restore::Takeover;
use mux_raft::machine::restore::history::RecordOrigin;
use mux_raft::replica::note_fencing_restore;
use mux_raft::types::{LogIndex, NodePubkey, PaymentHash};
use rand::RngExt as _;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

/// What the operator asked a restore to do.
#[derive(Clone, Copy, Debug)]
pub struct RecoveryOptions {
    /// Whether to cancel the open invoices, and refuse all earlier ones.
    pub void_open: bool,
    pub replay: ReplayLimit,
    /// Whether to leave the proxies as they are.
    pub is_dry_run: bool,
    /// Whether a cluster that is still running is an error, and not only a gap.
    pub refuses_running_cluster: bool,
}

/// What a restore did and found.
#[derive(Debug)]
pub struct Recovered {
    pub payments: RecoveryReport,
    /// The last entry that the state has, and its state hash.
    pub replayed: (RecordOrigin, [u8; 32]),
    /// The last entry in any copy of the Raft log.
    pub last_copied: LogIndex,
    /// Whether a copy of the Raft log has shown that the backup's definition was not edited.
    pub is_definition_confirmed: bool,
    /// The number of the newest credential key in any copy of the Raft log.
    pub newest_key: u32,
    /// The aliases of the front nodes that may have seen later entries than the state has.
    pub incomplete: Vec<String>,
    /// Whether the backup's cluster has had another history, because its data was rolled back.
    pub has_fork: bool,
    /// The payments with a pending HTLC that no record explains.
    pub unexplained: BTreeSet<PaymentHash>,
    /// The alias and address of each endpoint through which an earlier cluster can still act.
    pub unfenced: Vec<(String, String)>,
    /// The aliases of the front nodes that were not contacted, because their address in the backup may be forged.
    pub unconfirmed: Vec<String>,
    /// The alias of a front node that a cluster with a quorum uses.
    pub used_by_running_cluster: Option<String>,
    pub has_later_generation: bool,
    /// The warnings about clocks.
    pub clocks: String,
}

/// See [`Recovered`] and [`Takeover`].
#[derive(Default)]
struct NodeStandings {
    unfenced: Vec<(String, String)>,
    incomplete: Vec<String>,
    complete_payers: BTreeSet<NodePubkey>,
}

/// Receives each recovered payment.
pub type PaymentSink<'a> = dyn FnMut(&Invoice, &Calendar) -> io::Result<()> + Send + 'a;

fn still_running(alias: &str) -> RestoreError {
    RestoreError::Refused(format!(
        "the cluster is still running: it shows a quorum to the proxy of {alias}. Nothing was changed. Replace \
         lost replicas instead, or stop the cluster first. For a drill, add --dry-run"
    ))
}

impl JournalSources<'_> {
    /// Changes the state and its archive. `dir` becomes the data directory, and has the temporary data. Blocks between its calls.
    pub async fn recover(
        &self,
        (state, archive, dir): (&mut State, &dyn Archive, Option<&Path>),
        options: RecoveryOptions,
        (clock, rng): (&dyn Clock, &mut StdRng),
        list: &mut PaymentSink<'_>,
    ) -> Result<Recovered, RestoreError> {
        self.check_copies(state)?;
        self.require_credential_key(state)?;
        let mut replay = LogReplay::new(state, dir, options.replay)?;
        // The first round finds the front nodes that were added after the backup, and fails before anything is fenced.
        if options.replay.index > state.applied().index {
            self.replay(state, archive, &mut replay).await?;
            if self.check_files.is_some_and(|suit| !suit(state)) {
                return Err(RestoreError::Refused(
                    "the cluster changes during the restore: repeat the command".into(),
                ));
            }
            self.require_credential_key(state)?;
        }
        let fences = Box::pin(self.take_over(state, rng.random(), options.is_dry_run)).await;
        if let Some(alias) =
            fences.used_by_running_cluster.as_ref().filter(|_| options.refuses_running_cluster)
        {
            return Err(still_running(alias));
        }
        let logs = self.replay(state, archive, &mut replay).await?;
        self.require_credential_key(state)?;

        // A rehearsal also fences its spare node, which must not let it prevail over production.
        let has_fenced = fences.fenced.iter().any(|(node, _)| state.has_used(node));
        dir.filter(|_| has_fenced).map(note_fencing_restore).transpose().map_err(RestoreError::Storage)?;
        let (replayed, last_copied) = ((state.origin(), state.chain_hash()), replay.last_copied());
        let (is_definition_confirmed, newest_key) = (replay.is_definition_confirmed(), replay.newest_key());
        let branches = Box::pin(self.find_branches(state)).await?;
        let time = RestoreClock::read(self, state, clock).await;
        let (payers, mut books) = (replay.payers().clone(), RecoveredBooks::after(replay, state));
        books.branches = branches;
        let unread = self.read(state, archive, &mut books, &fences.fenced, time.now_ms(state)).await?;
        let has_fork = books.branches.has_fork;
        let NodeStandings { unfenced, incomplete, mut complete_payers } =
            self.standings(state, &fences.fenced, &if has_fork { BTreeMap::new() } else { logs });
        if !incomplete.is_empty() {
            state.forget_settle_requests();
        }
        state.restore.may_lack_keys |= !incomplete.is_empty() || fences.has_later_generation;
        books.may_lack_internal &= !incomplete.is_empty();
        // Sending must then not resume by itself, because an internal payment may be unknown.
        complete_payers.retain(|_| !books.may_lack_internal);
        let unexplained = books.unexplained.values().flatten().map(|htlc| htlc.hash).collect();
        books.takeover = Some(Takeover {
            token: fences.token,
            unread,
            unresolved: fences.unresolved,
            complete_payers,
            signed_nodes: self.definition(state).signed_nodes.clone(),
            payers,
            ..Takeover::default()
        });
        books.is_cluster_running = fences.used_by_running_cluster.is_some();
        let (calendar, now) = (books.calendar().clone(), (time.now_ms(state), rng));
        let payments =
            books.apply(state, archive, now, options.void_open, &mut |one| list(one, &calendar))?;
        self.adopt_credential_key(state);
        Ok(Recovered {
            payments,
            replayed,
            last_copied,
            is_definition_confirmed,
            newest_key,
            incomplete,
            has_fork,
            unexplained,
            unfenced,
            unconfirmed: self.unconfirmed_nodes(state).await,
            used_by_running_cluster: fences.used_by_running_cluster,
            has_later_generation: fences.has_later_generation,
            clocks: time.finish(state),
        })
    }

    /// `logs` has the status of each copy of the Raft log that has the state's history.
    fn standings(
        &self,
        state: &State,
        fenced: &BTreeSet<Endpoint>,
        logs: &BTreeMap<Endpoint, JournalStatus>,
    ) -> NodeStandings {
        let mut found = NodeStandings::default();
        for front in self.fronts(state).into_values() {
            let mut endpoints = front.endpoints.iter().map(|endpoint| (front.node, endpoint.address.clone()));
            let open: Vec<_> = endpoints.clone().filter(|endpoint| !fenced.contains(endpoint)).collect();
            if open.is_empty()
                && endpoints.all(|one| logs.get(&one).is_some_and(|copy| self.has_all_of(state, copy)))
            {
                found.complete_payers.insert(front.node);
            } else {
                found.incomplete.push(front.alias.clone());
            }
            found.unfenced.extend(open.into_iter().map(|(_, address)| (front.alias.clone(), address)));
        }
        found
    }
}
