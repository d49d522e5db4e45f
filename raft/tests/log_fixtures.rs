//! Checks that logs, snapshots and data directories from earlier versions can be read and produce the same state.
//!
//! Each feature level has a directory in `tests/fixtures`, which was written once by the last version of that level and
//! must never change:
//!
//! * `log.bin`: encoded entries with every kind of command.
//! * `marks.txt`: a replica's hashes after every 25 entries, as `index chain-hash hash-of-replies`.
//! * `snapshot.bin`: the final state.
//! * `replica.bin`, `replica.txt`: a replica's data directory after a graceful shutdown, and its hashes.
//! * `voided.bin`, `voided-events.bin` (from level 3 on): the result of a restore, see `log_fixtures/voided.rs`.
//! * `removal.bin`, `removal.txt` (level 3 only): a log, with its hashes, in which removing a front node fails HTLC
//!   sets.
//!
//! The levels, and what each one added:
//!
//! * `level1`: the last commit before feature levels.
//! * `level2` (0.2.0): archive, retention, store ids, front node access settings, retired replicas, restore.
//! * `level3` (0.3.0): removing a front node fails its HTLC sets. Later levels cover this in `log.bin`.
//! * `level4` (0.4.0): link claims, and stale or unknown block heights.
//! * `level5` (0.5.0): archived unpaid invoices.
//! * `level6` (0.6.0): application data in the Raft log.
//! * `level7` (0.7.0): accepted hold invoices, pinned deadlines, and SETTLED at the decision.
//! * `level8` (0.7.0): verified channels.
//! * `level9` (0.7.0): competing sets, the share of a channel, and firewall rules.
//! * `level10` (0.7.0): a part that goes on chain leaves an incomplete set.
//! * `level11` (0.7.0): outgoing payments and budgets, and the parts of invoices with their custom records.
//! * `level12` (0.8.0): recovery from receipts. `machine_rules/recovery.rs` reads `receipts.bin` and `recovered.bin`.
//! * `level13` (0.9.0): tagged extensions, the definition and the ledger. The last entries of `replica.bin` are only in
//!   `log/ahead`.
//! * `level14` (0.10.0): term ids, the wider margin, and internal payments. `machine_rules/recovery.rs` reads
//!   `receipts.bin`.
//!
//! For a new level, add a command of each new kind to `current_commands` (a test reports the missing ones). When the
//! level is complete, and before it is released, write its fixtures with
//! `MUX_WRITE_FIXTURES=1 cargo test -p mux-raft --test log_fixtures write`,
//! review them, and add the level to `LEVELS`. After the release the files are frozen: a failing test means that the
//! format has changed.

#![allow(clippy::unwrap_used, clippy::panic, clippy::expect_used, dead_code, reason = "these are tests")]

#[path = "machine_properties/actions.rs"]
mod actions;
#[path = "log_fixtures/annotations.rs"]
mod annotations;
#[path = "log_fixtures/applications.rs"]
mod applications;
#[path = "replica/cluster.rs"]
mod cluster;
#[path = "log_fixtures/files.rs"]
mod files;
#[path = "log_fixtures/internal.rs"]
mod internal;
#[path = "log_fixtures/sending.rs"]
mod sending;
#[path = "machine_properties/state_view.rs"]
mod state_view;
#[path = "machine_support/mod.rs"]
mod support;
#[path = "log_fixtures/voided.rs"]
mod voided;
#[path = "log_fixtures/write.rs"]
mod write;

use actions::ScenarioGenerator;
use cluster::{Cluster, eventually};
use files::{Checkpoint, RawEntry, directory, read_log, read_marks, unpack};
use mux_raft::archive::{Archive as _, MemoryArchive};
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::FirewallChange;
use mux_raft::machine::command::{COMMAND_FORMAT, CancelScope, NewInvoice};
use mux_raft::machine::model::archive::NewRecord;
use mux_raft::machine::model::{
    FrontNodeAccess, FrontNodeEndpoint, FrontNodePolicy, InvoiceKind, InvoiceState, InvoiceTerms,
};
use mux_raft::machine::{
    Command, DeadLetter, DeliveryCursor, Envelope, LogPosition, RequestId, State, level,
};
use mux_raft::store::{EngineError, OpenEngine as _, SledEngine, StoreOwner};
use mux_raft::types::{Msat, NodePubkey, PaymentHash, PaymentSecret, Preimage, StoreId};
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The feature levels that have fixtures.
const LEVELS: [u16; 14] = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14];
/// The cluster id in the fixtures' data directories.
const CLUSTER: [u8; 32] = [0xf1; 32];

/// A state machine that applies encoded entries and computes their hashes.
#[derive(Default)]
struct FixtureReplayer {
    state: State,
    archive: Arc<MemoryArchive>,
    /// Every record that was ever appended to the archive.
    records: Vec<NewRecord>,
    replies: [u8; 32],
    log: Vec<RawEntry>,
    marks: Vec<Checkpoint>,
}

impl FixtureReplayer {
    fn apply(&mut self, raw: &RawEntry) {
        let envelope = raw.1.as_ref().map(|bytes| {
            let (envelope, rest) = postcard::take_from_bytes::<Envelope>(bytes).unwrap();
            assert!(rest.is_empty(), "entry {}: {} bytes too many", raw.0.index, rest.len());
            assert_eq!(postcard::to_vec(&envelope).unwrap(), *bytes, "the entry's encoding has changed");
            envelope
        });
        let applied = self.state.apply(raw.0, envelope.as_ref(), self.archive.as_ref()).unwrap();
        self.records.extend(applied.archived.iter().cloned());
        self.archive.append(applied.archived).unwrap();
        let mut hasher = Sha256::new_with_prefix(self.replies);
        hasher.update(postcard::to_vec(&applied.reply).unwrap());
        self.replies = hasher.finalize().into();
        self.log.push(raw.clone());
    }

    fn mark(&self) -> Checkpoint {
        Checkpoint {
            index: self.state.applied().index,
            chain_hash: hex::encode(self.state.chain_hash()),
            replies: hex::encode(self.replies),
        }
    }

    fn commands(&self) -> impl Iterator<Item = Command> + '_ {
        let envelopes = self.log.iter().filter_map(|(_, bytes)| bytes.as_ref());
        envelopes.map(|bytes| postcard::from_bytes::<Envelope>(bytes).unwrap().command)
    }

    /// Replays the fixture log of a level.
    fn replay(level: u16) -> Self {
        Self::replay_file(level, "log.bin", "marks.txt")
    }

    fn replay_file(level: u16, log: &str, marks: &str) -> Self {
        let dir = directory(level);
        let mut machine = Self::default();
        let mut marks = read_marks(&dir.join(marks)).into_iter();
        let mut next = marks.next();
        for raw in read_log(&dir.join(log)) {
            machine.apply(&raw);
            if next.as_ref().is_some_and(|mark| mark.index == raw.0.index) {
                assert_eq!(Some(machine.mark()), next, "level {level} diverges before entry {}", raw.0.index);
                next = marks.next();
            }
        }
        assert_eq!(next, None, "the log ends too early");
        machine
    }
}

/// A front node that is added, disabled and removed.
const NEWCOMER: NodePubkey = NodePubkey([3; 33]);

/// Returns an invoice whose preimage the caller supplies.
fn with_preimage() -> NewInvoice {
    NewInvoice {
        hash: PaymentHash([0x5f; 32]),
        secret: PaymentSecret([0x5d; 32]),
        terms: InvoiceTerms {
            kind: InvoiceKind::Hold,
            amount_msat: Msat(1_000),
            expires_at_ms: u64::MAX / 2,
            min_final_cltv: 80,
            key_epoch: 1,
        },
        payment_request: "lnbcrt1".into(),
        description: "a caller's preimage".into(),
        description_hash: None,
    }
}

fn letter(sequence: u64) -> DeadLetter {
    let (attempts, time_ms) = (9, 5);
    DeadLetter { sequence, hash: with_preimage().hash, attempts, error: "503".into(), time_ms }
}

/// Returns one command of each kind that was added after level 1, in a meaningful order.
fn current_commands() -> Vec<Command> {
    vec![
        Command::raise_feature_level(),
        Command::SetRetention { keep_finished_ms: Some(86_400_000) },
        Command::AcceptRestoration,
        Command::SetChannelSlots {
            node: NodePubkey([2; 33]),
            slots: vec![(write::SMALL_CHANNEL, 4), (9, 483)],
        },
        Command::ChangeFirewall {
            changes: vec![
                FirewallChange { name: vec![1], value: Some(vec![2, 3]) },
                FirewallChange { name: vec![4], value: None },
            ],
        },
        Command::EnrolStore { replica: 1, store: StoreId([1; 16]) },
        Command::EnrolStore { replica: 1, store: StoreId([2; 16]) },
        Command::NoteLogs { ends: vec![(1, LogPosition { term: 1, index: 9 }), (2, LogPosition::default())] },
        Command::PutFrontNodeAccess {
            node: NEWCOMER,
            alias: "newcomer".into(),
            policy: FrontNodePolicy { scid: 77, fee_base_msat: 1, fee_ppm: 2, cltv_delta: 80 },
            access: FrontNodeAccess {
                endpoints: vec![FrontNodeEndpoint { address: "lnd:10009".into(), tls_cert: "PEM".into() }],
                macaroon: "newcomer.macaroon".into(),
                zone: "a".into(),
            },
        },
        Command::SetFrontNodeDisabled { node: NEWCOMER, disabled: true },
        Command::RemoveFrontNode { node: NEWCOMER, force: false },
        Command::RetireReplica { replica: 7 },
        Command::ClaimLink {
            node: NodePubkey([1; 33]),
            replica: 2,
            stream: RequestId([0xc1; 16]),
            replaces: 0,
        },
        Command::TakeSeat {
            seat: 1,
            former: Some(StoreId([1; 16])),
            replica: 1_001,
            store: StoreId([3; 16]),
        },
        Command::WantReplicas { names: BTreeMap::from([(1, "mux-0".into()), (4, "mux-3".into())]) },
        Command::DiskSpace(mux_raft::machine::books::disk_space::DiskSpaceCommand::Measured(
            Default::default(),
        )),
        Command::Clock(mux_raft::machine::cluster::clock::ClockCommand::Confirm { date_ms: 1 }),
        Command::WidenMargin,
    ]
}

/// Returns one of each command that stores application data. These go at the end of the log, because inserting them
/// earlier would change the generated history. `last_event` is the sequence number of the last event before them.
fn commands_of_clients(last_event: u64) -> Vec<Command> {
    vec![
        // `append` makes some entries repeat an earlier request id. This entry is one of them, so it is not executed.
        Command::Tick,
        Command::PutWebhook {
            id: None,
            url: "https://shop.example/hook".into(),
            description: "shop".into(),
            active: true,
        },
        Command::AddInvoiceWithPreimage(Box::new(with_preimage()), Preimage([0x5e; 32])),
        Command::CancelInvoice { hash: with_preimage().hash, scope: CancelScope::Invoice },
        Command::DeleteInvoice { hash: with_preimage().hash },
        Command::SetRootKey { id: 1, revoked: false },
        Command::SetRootKey { id: 1, revoked: true },
        // The two events since the webhook was added are the invoice's creation and cancellation.
        Command::NoteDeliveries {
            id: 1,
            told: DeliveryCursor { until: last_event + 2, open: BTreeSet::from([last_event + 1]) },
            dead: vec![letter(last_event + 2), letter(1_000_000)],
        },
        Command::RemoveDeadLetter { id: 1, sequence: last_event + 2 },
        Command::PutWebhook {
            id: None,
            url: "https://shop.example/2".into(),
            description: String::new(),
            active: false,
        },
        Command::RemoveWebhook { id: 2 },
    ]
}

/// Returns the variant number with which a command is encoded.
fn kind(command: &Command) -> u8 {
    postcard::to_vec(command).unwrap()[0]
}

/// Returns the number of `Command` variants.
fn kinds() -> u8 {
    // Decode each variant number without fields. Only a number that is not a variant fails with `SerdeDeCustom`.
    let exists = |kind: &u8| {
        !matches!(postcard::from_bytes::<Command>(&[*kind]), Err(postcard::DeserializerError::Custom(_)))
    };
    (0..=127).take_while(exists).count().try_into().unwrap()
}

#[test]
fn old_logs_give_the_same_replies_events_and_states() {
    for level in LEVELS {
        let machine = FixtureReplayer::replay(level);
        assert!(machine.log.len() > 300, "level {level} has {} entries", machine.log.len());
        assert_eq!(machine.state.feature_level(), level);
    }
}

#[test]
fn replaying_the_front_node_removal_fixture_fails_the_same_sets() {
    let machine = FixtureReplayer::replay_file(level::SINCE.removal_fails_sets, "removal.bin", "removal.txt");
    assert!(write::failed_with_a_node(&machine.state, 0) > 0);
}

#[test]
fn the_fixtures_contain_webhook_state_a_deleted_invoice_and_a_revoked_root_key() {
    let state = FixtureReplayer::replay(level::SINCE.clients).state;
    let webhook = state.applications.webhook(1).unwrap();
    assert_eq!((webhook.told.open.len(), webhook.dead.len(), webhook.dead_total), (1, 1, 2), "{webhook:?}");
    assert!(webhook.told.without_gap() < webhook.told.until);
    assert!(state.receiving.is_deleted(&with_preimage().hash) && state.applications.root_keys()[&1].revoked);
}

#[test]
fn the_fixtures_contain_a_committed_hold_invoice_and_an_invoice_settled_early() {
    let state = FixtureReplayer::replay(level::SINCE.commitments).state;
    let [settled, held] = write::HOLDS.map(|number| state.receiving.invoice(&support::hash(number)).unwrap());
    assert!(state.receiving.settled_early_at_ms(settled).is_some() && state.sets().is_committed(&held.hash));
    let parts: Vec<_> =
        held.set.iter().flat_map(|set| &set.parts).map(|key| state.receiving.htlc(key).unwrap()).collect();
    assert!(parts[0].on_chain && parts[1].final_state.is_final());
    assert!(
        state.sets().htlc_deadline(parts[0])
            > parts[0].settle_deadline(state.cluster.settings().margin_blocks)
    );
}

#[test]
fn verified_channels_are_in_the_fixtures() {
    let state = FixtureReplayer::replay(level::SINCE.verified_channels).state;
    let is_verified = |chan_id| state.cluster.admits_holds(&support::node(2), chan_id);
    assert!(is_verified(write::NEW_CHANNEL) && !is_verified(write::NEW_CHANNEL + 1));
}

#[test]
fn the_defenses_against_jamming_are_in_the_fixtures() {
    let state = FixtureReplayer::replay(level::SINCE.competing_sets).state;
    assert_eq!(state.receiving.sets_of(&support::hash(205)).count(), 2);
    assert_eq!(state.sets().channels_under_pressure(&support::node(2)), 1);
    assert!(state.cluster.firewall_rules().eq([[2, 3]]));
}

#[test]
fn a_set_that_lost_an_on_chain_part_is_in_the_fixtures() {
    let state = FixtureReplayer::replay(level::SINCE.on_chain_parts).state;
    let set = state.receiving.sets_of(&support::hash(206)).next().unwrap();
    assert_eq!((set.parts.len(), set.sum_msat), (1, Msat(600)));
}

#[test]
fn every_kind_of_command_is_in_the_fixtures() {
    let of_level = |level| {
        FixtureReplayer::replay(level).commands().map(|command| kind(&command)).collect::<BTreeSet<_>>()
    };
    // Level 1 is frozen and never gains commands.
    assert_eq!(of_level(1), (0..13).collect());
    let latest: BTreeSet<_> = write::history().commands().map(|command| kind(&command)).collect();
    let missing: Vec<_> = (0..kinds()).filter(|kind| !latest.contains(kind)).collect();
    assert!(
        missing.is_empty(),
        "`current_commands` lacks commands {missing:?} (0 is the first); see this file's first lines"
    );
}

#[test]
fn old_snapshots_decode_to_the_replayed_state_and_encode_to_the_same_bytes() {
    for level in LEVELS {
        let machine = FixtureReplayer::replay(level);
        let bytes = std::fs::read(directory(level).join("snapshot.bin")).unwrap();
        assert!(State::decode_snapshot(&bytes).unwrap() == machine.state, "level {level}: the state differs");
        assert!(machine.state.encode_snapshot() == bytes, "level {level}: an old version would not read it");
    }
}

#[test]
fn states_from_an_old_log_and_an_old_snapshot_stay_equal_at_the_next_level() {
    for old in LEVELS.into_iter().filter(|level| *level < COMMAND_FORMAT) {
        goes_on_alike(old);
    }
}

fn goes_on_alike(old: u16) {
    let mut replayed = FixtureReplayer::replay(old);
    let bytes = std::fs::read(directory(old).join("snapshot.bin")).unwrap();
    let state = State::decode_snapshot(&bytes).unwrap();
    // A replica with this snapshot also has the archive records of the old log.
    let archive = Arc::new(MemoryArchive::default());
    archive.append(replayed.records.clone()).unwrap();
    let mut restored =
        FixtureReplayer { state, archive, replies: replayed.replies, ..FixtureReplayer::default() };
    let start = replayed.state.applied();
    let raise = Envelope {
        format: Command::raise_feature_level().level(),
        time_ms: replayed.state.time_ms(),
        request_id: None,
        command: Command::raise_feature_level(),
    };
    let raised =
        (LogPosition { term: start.term, index: start.index + 1 }, Some(postcard::to_vec(&raise).unwrap()));
    let rest = write::history().log.into_iter().map(|(at, bytes)| {
        let (term, index) = (at.term + start.term, at.index + start.index + 1);
        (LogPosition { term, index }, bytes)
    });
    let before = restored.state.clone();
    replayed.apply(&raised);
    restored.apply(&raised);
    assert_keeps_promises(&before, &restored.state, old);
    for raw in rest {
        replayed.apply(&raw);
        restored.apply(&raw);
        assert_eq!(replayed.mark(), restored.mark(), "from level {old}");
    }
    assert!(replayed.state == restored.state);
    assert_eq!(replayed.state.feature_level(), COMMAND_FORMAT);
    assert!(replayed.state.books.archive_tip().next > 0, "finished invoices leave memory at the new level");
}

/// Shows that the next test reads the write-ahead file.
#[test]
fn the_raft_log_of_level_13_is_incomplete_without_its_write_ahead_file() {
    let dir = tempfile::tempdir().unwrap();
    unpack(&directory(13).join("replica.bin"), dir.path());
    let (log, owner) = (dir.path().join("log"), StoreOwner { cluster_id: CLUSTER, replica: 1 });
    let length = std::fs::read(log.join("ahead")).unwrap().len();
    std::fs::write(log.join("ahead"), vec![0; length]).unwrap();
    assert!(matches!(SledEngine::opener().open(&log, owner), Err(EngineError::Damaged(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_of_an_old_version_starts_and_reaches_the_current_feature_level() {
    // Each level mostly waits for elections, so they run concurrently.
    let levels = LEVELS.map(async |level| {
        let dir = directory(level);
        let mut cluster = Cluster::prepare(1);
        let config = cluster.configs.get_mut(&1).unwrap();
        config.cluster_id = CLUSTER;
        // The history binds replica 1 to a different store. A leader whose address differs from the one in the Raft log
        // verifies its identity at that address, and would stop.
        config.initial_members.clear();
        unpack(&dir.join("replica.bin"), &cluster.configs[&1].data_dir);
        let mark = read_marks(&dir.join("replica.txt")).remove(0);
        cluster.start_one(1).await;
        let found = cluster.replica(1).state().hash_after(mark.index).map(hex::encode);
        assert_eq!(found, Some(mark.chain_hash), "level {level}");
        cluster.leader().await;
        eventually("the level rises", || cluster.status(1).feature_level == COMMAND_FORMAT).await;
        let committed = cluster.commit(1).await;
        cluster.stop(1).await;
        cluster.start_one(1).await;
        cluster.leader().await;
        cluster.replica(1).read_barrier().await.unwrap();
        assert!(cluster.replica(1).state().read(|state| state.applied()) >= committed.at);
    });
    futures::future::join_all(levels).await;
}

/// Checks that an upgrade has kept every decided settle, accepted hold invoice and payment in flight.
fn assert_keeps_promises(before: &State, after: &State, level: u16) {
    let settling = before.receiving.decided_from(1).filter(|invoice| invoice.state == InvoiceState::Settling);
    let held = write::HOLDS.iter().filter_map(|number| before.receiving.invoice(&support::hash(*number)));
    let promised: Vec<_> =
        settling.chain(held.filter(|invoice| before.sets().is_committed(&invoice.hash))).collect();
    assert!(!promised.is_empty(), "level {level}");
    for old in promised {
        let new = after.receiving.invoice(&old.hash).unwrap();
        assert_eq!(
            (new.state, &new.set, &new.preimage),
            (old.state, &old.set, &old.preimage),
            "level {level}"
        );
    }
    let in_flight =
        |state: &State| state.sending.payments_in_flight().map(|one| one.hash).collect::<Vec<_>>();
    assert_eq!(in_flight(after), in_flight(before), "level {level}");
}
