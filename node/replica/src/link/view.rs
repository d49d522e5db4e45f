//! What the API needs from the links beyond their status.

use super::LinksConfig;
use super::journal::{
    Comparer, Comparison, FenceView, JournalView, ReceiptSource, copy_log, follow_fence, keep_base,
    keep_journal,
};
use super::lnd_calls::{firewall, graph};
use super::reach::{ChannelList, ListedChannel, Reach};
use mux_proto::lnrpc::GetInfoResponse;
use mux_raft::types::{BlockHeight, NodePubkey};
use muxd_common::task;
use muxd_front_node::{Dialer, FrontNodeConfig, LndClient, LndError, NodeKind, NodeRelease, Outage};
use parking_lot::RwLock;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// The time without a confirmed tip after which the chain backend counts as stalled. It is asked every five seconds.
const CHAIN_STALLED_AFTER: Duration = Duration::from_secs(9);

/// The time in which a link recovers from a join, a link move or a reload of the proxy.
const CHANGING_FOR: Duration = Duration::from_secs(5);

/// A link is flapping from this many outages on, if each begins within [`FLAPPING_WITHIN`] of the previous one.
const FLAPPING_OUTAGES: u32 = 3;
const FLAPPING_WITHIN: Duration = Duration::from_secs(30);

/// The feature bits of `option_route_blinding` in BOLT 9.
const ROUTE_BLINDING: [u32; 2] = [24, 25];

/// This replica's connection to one front node, and what it learned through it.
#[derive(Clone, Debug)]
pub struct FrontNodeView {
    pub node: NodePubkey,
    pub alias: String,
    pub zone: String,
    /// `None` until this replica has connected to the node.
    pub kind: Option<NodeKind>,
    /// `None` while the node is unreachable.
    pub client: Option<LndClient>,
    /// `None` until LND has listed its channels on this connection.
    pub reach: Option<Reach>,
    pub protection: ProtectionGaps,
    pub journal: JournalView,
    pub fence: FenceView,
    /// Whether the node is connected, and its proxy has no newer data than the cluster.
    pub(crate) is_compared: bool,
    /// The earliest expiry of an HTLC that waits on this replica's stream for lack of a quorum.
    pub earliest_expiry: Option<BlockHeight>,
    /// Whether the node is known to fail every blinded HTLC.
    pub refuses_blinded: bool,
    /// `None` before the node's first response to `GetInfo`.
    pub release: Option<NodeRelease>,
    /// Whether the last attempt to connect or to open the stream failed.
    pub is_failing: bool,
    /// What that error shows to be down.
    pub outage: Option<Outage>,
    /// Whether the link started, connected, began to fail, or acquired or released the stream in the last seconds.
    /// False during the outages of a flapping link.
    pub is_changing: bool,
    pub(crate) channels: Arc<[ListedChannel]>,
    /// The latest list on any connection of this process.
    last_channels: Option<Arc<[ListedChannel]>>,
    /// Whether the node is connected, but its chain backend does not respond.
    pub(crate) is_chain_stalled: bool,
}

impl FrontNodeView {
    /// Returns the channels that the node has last listed, all inactive, or `None` if it has never responded to this process.
    pub fn last_known_channels(&self) -> Option<impl Iterator<Item = &mux_proto::lnrpc::Channel>> {
        Some(self.last_channels.as_ref()?.iter().map(|one| &one.inactive))
    }
}

/// The part of a [`FrontNodeView`] that each new invoice needs for its route hints.
#[derive(Clone, Debug, Default)]
pub struct NodeFacts {
    pub zone: String,
    pub kind: Option<NodeKind>,
    pub reach: Option<Reach>,
    /// Whether this replica is connected to the node through a proxy.
    pub is_proxied: bool,
    /// Whether the node's release is known to carry hold invoices.
    pub carries_holds: bool,
    pub refuses_blinded: bool,
}

/// What this replica cannot do at a front node, because of its macaroon or its configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProtectionGaps {
    pub force_close_is_off: bool,
    pub cannot_close: bool,
    pub cannot_store_preimages: bool,
    pub cannot_read_blocks: bool,
    pub cannot_read_policies: bool,
}

/// The latest [`Reach`] of a connection.
type SharedReach = Arc<RwLock<Option<Reach>>>;

/// A link's current connection, if any. Clones refer to the same value.
#[derive(Clone, Default)]
pub(super) struct CurrentConnection {
    connection: Arc<RwLock<Option<Connection>>>,
    /// The node's implementation, which stays known after the connection is lost.
    kind: Arc<RwLock<Option<NodeKind>>>,
    /// The results of the latest permission checks, which also stay known.
    protection: Arc<RwLock<ProtectionGaps>>,
    refuses_blinded: Arc<RwLock<bool>>,
    last_channels: Arc<RwLock<Option<Arc<[ListedChannel]>>>>,
    release: Arc<RwLock<Option<NodeRelease>>>,
    earliest_expiry: Arc<RwLock<Option<BlockHeight>>>,
    condition: Arc<RwLock<LinkCondition>>,
}

/// Whether a link works, and since when.
#[derive(Clone, Copy)]
struct LinkCondition {
    is_failing: bool,
    outage: Option<Outage>,
    since: Instant,
    /// The number of outages in quick succession, and the start of the last. Errors within [`CHANGING_FOR`] are one outage.
    outages: u32,
    outage_at: Instant,
}

impl LinkCondition {
    fn is_changing(&self) -> bool {
        self.since.elapsed() < CHANGING_FOR && (!self.is_failing || self.outages < FLAPPING_OUTAGES)
    }
}

impl Default for LinkCondition {
    fn default() -> Self {
        Self { is_failing: false, outage: None, since: Instant::now(), outages: 0, outage_at: Instant::now() }
    }
}

/// A connection with its background task, which ends when this is dropped.
struct Connection {
    client: LndClient,
    lists: watch::Sender<ChannelList>,
    reach: SharedReach,
    journal: Arc<RwLock<JournalView>>,
    fence: Arc<RwLock<FenceView>>,
    compared: watch::Receiver<Option<Comparison>>,
    /// The time of the last response to `GetInfo`, or of the connection.
    info_at: Instant,
    _task: AbortOnDropHandle<()>,
}

impl CurrentConnection {
    /// Starts following the node's reach and, behind a proxy, sending it the firewall rules, the receipts and the Raft log.
    /// Returns the comparison with that proxy, before which the link must not act.
    pub(super) fn connected(
        &self,
        client: LndClient,
        front: &FrontNodeConfig,
        dialer: Arc<Dialer>,
        config: Arc<LinksConfig>,
        mut receipts: ReceiptSource,
    ) -> watch::Receiver<Option<Comparison>> {
        let revision = receipts.consensus.state().suspension().revision();
        let direct = Comparison { revision, evidence: receipts.without_journal() };
        receipts.compared = watch::Sender::new((!client.is_shared()).then_some(direct));
        let compared = receipts.compared.subscribe();
        let ((lists, listed), reach) = (watch::channel(ChannelList::default()), SharedReach::default());
        let (lnd, published, node, alias) =
            (client.clone(), Arc::clone(&reach), front.node, front.alias.clone());
        let (journal, fence) = (Arc::<RwLock<JournalView>>::default(), Arc::<RwLock<FenceView>>::default());
        let (shown, verdict) = (Arc::clone(&journal), Arc::clone(&fence));
        let task = task::spawn(async move {
            let show = |view| *shown.write() = view;
            let rules = async {
                if lnd.is_shared() {
                    receipts.until_compared().await;
                    firewall::distribute_rules(&lnd, &*receipts.consensus, &alias).await;
                }
            };
            tokio::join!(
                rules,
                follow_fence(&receipts, &lnd, &alias, &verdict),
                Comparer { source: &receipts, dialer: &dialer, client: &lnd, alias: &alias }
                    .keep_compared(&verdict, &show),
                keep_journal(&receipts, &lnd, &alias, &verdict, &show),
                copy_log(&receipts, &lnd, &verdict),
                keep_base(&receipts, &lnd, &verdict, &config),
                graph::follow_reach(&lnd, node, listed, |reach| *published.write() = Some(reach))
            );
        });
        *self.kind.write() = Some(client.kind());
        *self.connection.write() = Some(Connection {
            client,
            lists,
            reach,
            journal,
            fence,
            compared: compared.clone(),
            info_at: Instant::now(),
            _task: AbortOnDropHandle::new(task),
        });
        compared
    }

    pub(super) fn comparison(&self) -> Option<Comparison> {
        self.connection.read().as_ref().and_then(|connection| *connection.compared.borrow())
    }

    pub(super) fn note_earliest_expiry(&self, expiry: Option<BlockHeight>) {
        *self.earliest_expiry.write() = expiry;
    }

    pub(super) fn note_info(&self, info: &GetInfoResponse) {
        // The proxy lists no features for Core Lightning.
        *self.refuses_blinded.write() =
            !info.features.is_empty() && !ROUTE_BLINDING.iter().any(|bit| info.features.contains_key(bit));
        *self.release.write() = Some(NodeRelease::of(&info.version));
        self.connection.write().iter_mut().for_each(|connection| connection.info_at = Instant::now());
    }

    /// Records that the link has connected, or has opened, acquired or released its stream.
    pub(super) fn note_change(&self) {
        let mut condition = self.condition.write();
        *condition = LinkCondition { is_failing: false, outage: None, since: Instant::now(), ..*condition };
    }

    /// Records an error of the connection or the stream. Only the first of a series is a change.
    pub(super) fn note_error(&self, error: &LndError) {
        let mut condition = self.condition.write();
        condition.outage = error.outage();
        if std::mem::replace(&mut condition.is_failing, true) {
            return;
        }
        condition.since = Instant::now();
        let pause = condition.outage_at.elapsed();
        if condition.outages == 0 || pause >= CHANGING_FOR {
            condition.outages = if pause < FLAPPING_WITHIN { condition.outages.saturating_add(1) } else { 1 };
            condition.outage_at = Instant::now();
        }
    }

    pub(super) fn is_proxied(&self) -> bool {
        self.connection.read().as_ref().is_some_and(|connection| connection.client.is_shared())
    }

    /// Returns whether the connection may lead to a journal.
    pub(super) fn takes_receipts(&self) -> bool {
        self.connection.read().as_ref().is_some_and(|connection| {
            connection.client.is_shared() && !matches!(*connection.journal.read(), JournalView::Absent)
        })
    }

    pub(super) fn update_protection(&self, change: impl FnOnce(&mut ProtectionGaps)) {
        change(&mut self.protection.write());
    }

    pub(super) fn lost(&self) {
        *self.connection.write() = None;
    }

    pub(super) fn listed(&self, list: ChannelList) {
        if list.is_known {
            *self.last_channels.write() = Some(Arc::clone(&list.channels));
        }
        if let Some(connection) = &*self.connection.read() {
            connection.lists.send_replace(list);
        }
    }

    pub(super) fn facts(&self, front: &FrontNodeConfig) -> NodeFacts {
        let connection = self.connection.read();
        NodeFacts {
            zone: front.zone.clone(),
            kind: *self.kind.read(),
            reach: connection.as_ref().and_then(|connection| *connection.reach.read()),
            is_proxied: connection.as_ref().is_some_and(|connection| connection.client.is_shared()),
            carries_holds: self.release.read().as_ref().is_some_and(NodeRelease::carries_holds),
            refuses_blinded: *self.refuses_blinded.read(),
        }
    }

    pub(super) fn view(&self, front: &FrontNodeConfig) -> FrontNodeView {
        let condition = *self.condition.read();
        let connection = self.connection.read();
        FrontNodeView {
            node: front.node,
            alias: front.alias.clone(),
            zone: front.zone.clone(),
            kind: *self.kind.read(),
            client: connection.as_ref().map(|connection| connection.client.clone()),
            reach: connection.as_ref().and_then(|connection| *connection.reach.read()),
            protection: *self.protection.read(),
            refuses_blinded: *self.refuses_blinded.read(),
            release: self.release.read().clone(),
            is_failing: condition.is_failing,
            outage: condition.outage,
            is_changing: condition.is_changing(),
            channels: connection
                .as_ref()
                .map(|one| Arc::clone(&one.lists.borrow().channels))
                .unwrap_or_default(),
            last_channels: self.last_channels.read().clone(),
            is_chain_stalled: connection
                .as_ref()
                .is_some_and(|one| one.info_at.elapsed() > CHAIN_STALLED_AFTER),
            is_compared: connection.as_ref().is_some_and(|one| one.compared.borrow().is_some()),
            earliest_expiry: *self.earliest_expiry.read(),
            fence: connection.as_ref().map(|connection| connection.fence.read().clone()).unwrap_or_default(),
            journal: connection
                .as_ref()
                .map(|connection| connection.journal.read().clone())
                .unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_proto::lnrpc::Feature;

    #[tokio::test(start_paused = true)]
    async fn only_the_first_of_a_series_of_errors_is_a_change() {
        let connection = CurrentConnection::default();
        let age = || connection.condition.read().since.elapsed();
        for expected in [Duration::ZERO, CHANGING_FOR] {
            tokio::time::advance(CHANGING_FOR).await;
            connection.note_error(&LndError::Deadline { call: "GetState", deadline_ms: 1 });
            assert_eq!(age(), expected);
        }
        connection.note_change();
        assert_eq!(age(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn the_third_outage_in_quick_succession_is_no_change() {
        let connection = CurrentConnection::default();
        for (pause_secs, is_changing) in
            [(0, true), (1, true), (1, true), (10, true), (10, false), (1, false), (30, true)]
        {
            tokio::time::advance(Duration::from_secs(pause_secs)).await;
            connection.note_error(&LndError::Deadline { call: "GetState", deadline_ms: 1 });
            assert_eq!(connection.condition.read().is_changing(), is_changing, "{pause_secs}");
            connection.note_change();
        }
    }

    #[test]
    fn the_latest_features_show_whether_a_node_refuses_blinded_htlcs() {
        let connection = CurrentConnection::default();
        for (bits, refuses) in [(vec![], false), (vec![9], true), (vec![9, 25], false), (vec![24], false)] {
            let features = bits.iter().map(|bit| (*bit, Feature { ..Default::default() })).collect();
            connection.note_info(&GetInfoResponse { features, ..GetInfoResponse::default() });
            connection.lost();
            assert_eq!(*connection.refuses_blinded.read(), refuses, "{bits:?}");
        }
    }
}
