//! Reads the journals of all front nodes, and finds the periods that they do not cover.

use super::generations::GenerationsSeen;
use super::takeover::Endpoint;
use mux_proto::mux::proxy::v1::{JournalGap, JournalStatus, SealedRecord, UpdateJournalRequest};
use mux_raft::archive::Archive;
use mux_raft::backup::{RecoveredBooks, RestoreError};
use mux_raft::machine::State;
use mux_raft::machine::restore::RestoreGap;
use mux_raft::machine::restore::receipt::JournalRecord;
use mux_raft::types::{LogTimeMs, NodePubkey};
use muxd_front_node::{Dialer, EndpointConfig, FrontNodeConfig, LndError, LndNet, Outage, VerifiedNodes};
use muxd_lightning::keys::ClusterKeys;
use muxd_replica::config::Security;
use muxd_replica::credentials::Keyring;
use muxd_replica::definition::{Definition, Effective, Vetting};
use muxd_replica::joined::reference::added_file;
use muxd_replica::link::{
    KnownHtlcs, LinksConfig, gap_cause, gap_matters, is_late_bootstrap, is_provable, lacked_event_ms, tail_ms,
};
use muxd_replica::macaroon::Bakery;
use muxd_replica::sending::GuardedNet;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a proxy may need to notice that a replica's host is gone.
const DETACH_WAIT: Duration = Duration::from_secs(15);

const RETRY: Duration = Duration::from_millis(500);

/// The number of attempts to read one endpoint.
const ATTEMPTS: u32 = 3;

/// The beginning of the cause of a gap that may only be due to the machine on which the restore runs.
pub(super) const UNREACHABLE: &str =
    "the journal could not be read, because the restore's machine did not reach the proxy";

/// A copy of a front node's journal, for a proxy that cannot be reached.
pub trait JournalCopy: Send + Sync {
    /// Returns the front node's alias.
    fn alias(&self) -> &str;

    /// Passes the records from a log time on to `take`, and returns the journal's status.
    ///
    /// # Errors
    /// The copy cannot be read, or `take` failed.
    fn read(
        &self,
        since_ms: u64,
        take: &mut dyn FnMut(Vec<SealedRecord>) -> io::Result<()>,
    ) -> io::Result<JournalStatus>;

    /// Passes the records of the copied Raft log from a log time on to `take`, if there are any.
    ///
    /// # Errors
    /// As for [`Self::read`].
    fn read_log(
        &self,
        _since_ms: u64,
        _take: &mut dyn FnMut(Vec<SealedRecord>) -> io::Result<()>,
    ) -> io::Result<()> {
        Ok(())
    }
}

/// Returns whether the new cluster's files suit the replayed state. Otherwise the restore fails before it fences a proxy.
pub type FileCheck<'a> = &'a (dyn Fn(&State) -> bool + Sync);

/// Where a restore finds the journals.
pub struct JournalSources<'a> {
    pub links: &'a LinksConfig,
    pub security: &'a Security,
    pub net: Arc<dyn LndNet>,
    pub keys: &'a ClusterKeys,
    /// The credential keys that the new cluster will have. `None` stands for no key file.
    pub keyring: Option<Arc<Keyring>>,
    pub copies: &'a [Box<dyn JournalCopy>],
    pub check_files: Option<FileCheck<'a>>,
}

#[derive(Debug, thiserror::Error)]
enum ReadError {
    /// The restore continues with a gap.
    #[error(transparent)]
    Endpoint(#[from] LndError),
    #[error(transparent)]
    Fatal(#[from] RestoreError),
}

impl JournalSources<'_> {
    /// Returns the definition that a cluster with this state and this configuration has.
    pub(super) fn definition(&self, state: &State) -> Arc<Effective> {
        let mut local = self.links.definition(self.security);
        local.vetting = Vetting::ExceptSigned;
        let definition = match &self.keyring {
            Some(keyring) => Definition::with_keyring(local, Arc::clone(keyring)),
            None => Definition::new(local, self.keys.definition().clone()),
        };
        definition.refresh(state)
    }

    pub(super) fn fronts(&self, state: &State) -> BTreeMap<NodePubkey, FrontNodeConfig> {
        self.definition(state).fronts.clone()
    }

    /// Anybody may have written the backup, and with it the endpoints and the paths of their macaroons.
    pub(super) fn guarded_net(&self) -> Arc<dyn LndNet> {
        let local = self.links.definition(self.security);
        Arc::new(
            GuardedNet::new(Arc::clone(&self.net), &local, Bakery::new(self.keys))
                .with_keyring(self.keyring.clone()),
        )
    }

    /// Returns the aliases of the nodes whose macaroon is withheld, because nothing vouches for their address in the backup.
    pub(super) async fn unconfirmed_nodes(&self, state: &State) -> Vec<String> {
        let (net, mut aliases) = (self.guarded_net(), Vec::new());
        for front in self.fronts(state).into_values() {
            if added_file(&front.macaroon).is_some()
                && net.macaroon(&front.macaroon).await.is_err_and(|error| error.kind() == GuardedNet::REFUSED)
            {
                aliases.push(front.alias);
            }
        }
        aliases
    }

    pub(super) fn dialer(&self, front: &FrontNodeConfig, endpoint: &EndpointConfig) -> Dialer {
        let front = FrontNodeConfig { endpoints: vec![endpoint.clone()], ..front.clone() };
        Dialer::new(front, &self.links.network, self.guarded_net(), VerifiedNodes::default())
    }

    /// Fails if a copy belongs to no front node.
    pub(super) fn check_copies(&self, backup: &State) -> Result<(), RestoreError> {
        let fronts = self.fronts(backup);
        let is_known =
            |alias: &str| fronts.values().chain(&self.links.front_nodes).any(|front| front.alias == alias);
        let Some(copy) = self.copies.iter().find(|copy| !is_known(copy.alias())) else { return Ok(()) };
        let aliases: Vec<_> = fronts.values().map(|front| front.alias.as_str()).collect();
        Err(RestoreError::Refused(format!(
            "--journal: there is no front node {:?}: use one of {}, or add the node to the configuration",
            copy.alias(),
            aliases.join(", ")
        )))
    }

    /// Adds the records and gaps of every front node in the configuration or the backup to `books`. Returns the nodes with
    /// an endpoint that could not be read.
    pub(super) async fn read(
        &self,
        backup: &State,
        archive: &dyn Archive,
        books: &mut RecoveredBooks,
        fenced: &BTreeSet<Endpoint>,
        now_ms: LogTimeMs,
    ) -> Result<BTreeSet<NodePubkey>, RestoreError> {
        let (mut fronts, mut unread) = (self.fronts(backup), BTreeSet::new());
        let mut removed: Vec<_> =
            self.links.front_nodes.iter().filter(|front| !fronts.contains_key(&front.node)).collect();
        while let Some((_, front)) = fronts.pop_first() {
            let period = (backup.time_ms(), now_ms.max(backup.time_ms()));
            let reader = NodeReader {
                sources: self,
                front: &front,
                books,
                fenced,
                backup: (backup, archive),
                known: KnownHtlcs::in_memory(backup, front.node),
                period,
                offset_ms: backup.cluster.calendar().offset_ms(),
                gaps: Vec::new(),
                unreadable: None,
                generations: GenerationsSeen::new(backup.origin()),
            };
            if !Box::pin(reader.read()).await? {
                unread.insert(front.node);
            }
            // The backup marks these nodes as removed, but a journal shows that they were added again.
            let added = removed.extract_if(.., |front| books.has_front_node(&front.node));
            fronts.extend(added.map(|front| (front.node, front.clone())));
        }
        Ok(unread)
    }
}

struct NodeReader<'a> {
    sources: &'a JournalSources<'a>,
    front: &'a FrontNodeConfig,
    books: &'a mut RecoveredBooks,
    fenced: &'a BTreeSet<Endpoint>,
    backup: (&'a State, &'a dyn Archive),
    known: KnownHtlcs,
    /// The time of the backup and of the restore.
    period: (LogTimeMs, LogTimeMs),
    /// How far log time is ahead of the proxies' clocks.
    offset_ms: u64,
    gaps: Vec<RestoreGap>,
    /// The period of the records that could not be decrypted.
    unreadable: Option<(LogTimeMs, LogTimeMs)>,
    generations: GenerationsSeen,
}

impl NodeReader<'_> {
    /// Returns whether the node has been read as far as it ever can be.
    async fn read(mut self) -> Result<bool, RestoreError> {
        let (front, mut journals, mut errors) = (self.front, Vec::new(), Vec::new());
        for copy in self.sources.copies.iter().filter(|copy| copy.alias() == front.alias) {
            let mut status = self.read_copy(copy.as_ref(), self.books.since_ms())?;
            let since_ms = self.since_ms(&status);
            if since_ms < self.books.since_ms() {
                status = self.read_copy(copy.as_ref(), since_ms)?;
            }
            journals.push(status);
        }
        let (has_copy, mut lacks_journal) = (!journals.is_empty(), false);
        for endpoint in &front.endpoints {
            match self.read_with_retries(endpoint).await {
                Ok(Some(status)) => journals.push(status),
                Ok(None) => lacks_journal = true,
                Err(ReadError::Endpoint(error)) => errors.push(error),
                Err(ReadError::Fatal(error)) => return Err(error),
            }
        }
        if journals.is_empty() {
            let cause = errors.first().map_or_else(
                || "the node has no proxy with a journal".to_owned(),
                |error| match error.outage() {
                    Some(Outage::Endpoint) => format!("{UNREACHABLE}: {error}"),
                    Some(Outage::Node) | None => format!("the journal could not be read: {error}"),
                },
            );
            self.add_gap(self.period, &cause);
        }
        // Another endpoint can have had the interceptor slot only while these proxies did not.
        let can_bypass = lacks_journal
            || journals.len() < front.endpoints.len()
            || (has_copy && front.endpoints.len() > 1);
        let is_proved = !can_bypass && errors.is_empty() && self.is_nothing_missing(&journals).await?;
        for status in &journals {
            let lacked_ms =
                lacked_event_ms(self.backup.0, self.backup.1, &status.cursor, self.sources.keys.journal());
            let lacked_ms = lacked_ms.map_err(|error| RestoreError::Storage(error.to_string()))?;
            lacked_ms.into_iter().for_each(|time_ms| self.books.branches.note_abandoned(time_ms));
            let (generations, is_later) =
                (self.generations, self.books.is_of_later_generation(&status.cursor));
            let backup_date_ms = self.period.0.saturating_sub(self.offset_ms);
            let matters = |gap: &&JournalGap| {
                gap_matters(gap, generations.covered_until_ms(gap, is_later), can_bypass)
                    || is_late_bootstrap(gap, backup_date_ms, can_bypass)
            };
            for gap in status.gaps.iter().filter(matters).filter(|gap| !(is_proved && is_provable(gap))) {
                let dates = [gap.from_ms, if gap.to_ms == 0 { u64::MAX } else { gap.to_ms }];
                self.add_gap(
                    dates.map(|date_ms| date_ms.saturating_add(self.offset_ms)).into(),
                    gap_cause(gap),
                );
            }
            if status.attached_replicas > 0 {
                self.add_gap(
                    self.period,
                    "a replica is still connected to the proxy, and can receive more payments",
                );
            }
        }
        if let Some(period) = self.unreadable {
            self.add_gap(period, "some receipts were altered, or are from another node, seed or version");
        }
        let cursors = journals.iter().map(|status| status.cursor.to_vec());
        self.books.finish_node(front.node, cursors.collect(), self.gaps);
        Ok(errors.is_empty() || !journals.is_empty() && front.endpoints.len() > 1)
    }

    /// Returns whether the node's own records show that nothing happened while its only proxy was down.
    async fn is_nothing_missing(&mut self, journals: &[JournalStatus]) -> Result<bool, RestoreError> {
        let is_needed = |gap: &JournalGap| is_provable(gap) && gap_matters(gap, self.period.0, false);
        let [endpoint] = &self.front.endpoints[..] else { return Ok(false) };
        if !self.is_fenced(endpoint) || !journals.iter().flat_map(|status| &status.gaps).any(is_needed) {
            return Ok(false);
        }
        let (state, archive) = self.backup;
        self.known
            .add_archived(archive, state.books.archive_tip(), self.period.0)
            .map_err(|error| RestoreError::Storage(error.to_string()))?;
        let Ok(attached) = self.sources.dialer(self.front, endpoint).attach().await else { return Ok(false) };
        let Some(unexplained) = self.known.explain_node(&attached.client).await else { return Ok(false) };
        self.books.unexplained.insert(self.front.node, unexplained);
        Ok(true)
    }

    /// Returns the log time from which a journal must be read. Its last records show whether the backup's history is theirs.
    fn since_ms(&self, status: &JournalStatus) -> LogTimeMs {
        if self.books.is_of_later_generation(&status.cursor) {
            return 0;
        }
        self.books.since_ms().min(tail_ms(&status.cursor, self.sources.keys.journal()).unwrap_or(u64::MAX))
    }

    fn is_fenced(&self, endpoint: &EndpointConfig) -> bool {
        self.fenced.contains(&(self.front.node, endpoint.address.clone()))
    }

    fn read_copy(
        &mut self,
        copy: &dyn JournalCopy,
        since_ms: LogTimeMs,
    ) -> Result<JournalStatus, RestoreError> {
        copy.read(since_ms, &mut |records| self.add(&records).map_err(io::Error::other))
            .map_err(|error| RestoreError::Refused(format!("--journal {}: {error}", copy.alias())))
    }

    async fn read_with_retries(
        &mut self,
        endpoint: &EndpointConfig,
    ) -> Result<Option<JournalStatus>, ReadError> {
        for _ in 1..ATTEMPTS {
            match self.read_endpoint(endpoint).await {
                Err(ReadError::Endpoint(_)) => sleep(RETRY).await,
                ended => return ended,
            }
        }
        self.read_endpoint(endpoint).await
    }

    /// Returns `None` if the endpoint has no journal.
    async fn read_endpoint(&mut self, endpoint: &EndpointConfig) -> Result<Option<JournalStatus>, ReadError> {
        let (client, started) =
            (self.sources.dialer(self.front, endpoint).attach().await?.client, Instant::now());
        // A fenced replica gets no new HTLC, and the new cluster reads the receipts of its last settles.
        let is_fenced = self.is_fenced(endpoint);
        let attached = |status: &JournalStatus| if is_fenced { 0 } else { status.attached_replicas };
        let first = loop {
            match client.update_journal(UpdateJournalRequest::default()).await? {
                None => return Ok(None),
                Some(status) if attached(&status) > 0 && started.elapsed() < DETACH_WAIT => {
                    sleep(RETRY).await;
                }
                Some(status) => break status,
            }
        };
        let mut reader = client.read_journal(self.since_ms(&first)).await?;
        loop {
            let message = reader.message().await?;
            self.add(&message.records)?;
            if let Some(status) = message.status {
                return Ok(Some(JournalStatus {
                    attached_replicas: attached(&first).max(attached(&status)),
                    ..status
                }));
            }
        }
    }

    fn add(&mut self, records: &[SealedRecord]) -> Result<(), RestoreError> {
        for sealed in records {
            if let Some(record) = self.sources.keys.journal().open(&self.front.node, sealed) {
                self.generations.add(record.origin());
                if let JournalRecord::Receipt(receipt) = &record {
                    self.books.branches.add_head(self.backup.0, &receipt.head());
                    self.known.add_receipt(receipt);
                }
                self.books.add(record)?;
            } else if sealed.time_ms >= self.period.0 {
                let (from_ms, to_ms) = self.unreadable.unwrap_or((u64::MAX, 0));
                self.unreadable = Some((from_ms.min(sealed.time_ms), to_ms.max(sealed.time_ms)));
            }
        }
        Ok(())
    }

    fn add_gap(&mut self, (from_ms, to_ms): (LogTimeMs, LogTimeMs), cause: &str) {
        let [from_ms, to_ms] = [from_ms, to_ms].map(|time_ms| time_ms.clamp(self.period.0, self.period.1));
        let (node, alias) = (Some(self.front.node), self.front.alias.clone());
        self.gaps.push(RestoreGap { node, alias, from_ms, to_ms, cause: cause.into() });
    }
}
