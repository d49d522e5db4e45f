//! Writes the fixtures of the current feature level.

use crate::actions::ScenarioStep;
use crate::annotations::commands_of_annotations;
use crate::applications::commands_of_applications;
use crate::cluster::Cluster;
use crate::files::{Checkpoint, RawEntry, directory, pack, write_log, write_marks};
use crate::internal::commands_of_internal_payments;
use crate::sending::commands_of_sending;
use crate::state_view::StateView;
use crate::{
    CLUSTER, FixtureReplayer, ScenarioGenerator, actions, commands_of_clients, current_commands, support,
};
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::command::CommandExtension;
use mux_raft::machine::command::{COMMAND_FORMAT, FinalOutcome, HtlcFinal, ProposedHtlc};
use mux_raft::machine::model::parts::CustomRecords;
use mux_raft::machine::model::{Event, EventKind, FailReason, InvoiceKind, Settings, TemporaryCause};
use mux_raft::machine::restore::history::TermId;
use mux_raft::machine::restore::{PendingHtlc, RecoveryCommand, TlsIssuers};
use mux_raft::machine::{Command, Envelope, LogPosition, RequestId, State};
use mux_raft::replica::SnapshotConfig;
use mux_raft::types::NodePubkey;
use proptest::strategy::{Strategy as _, ValueTree as _};
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use std::sync::Arc;

/// The number of actions in the log. Chosen to keep a level's fixtures below 300 KB.
const ACTIONS: usize = 240;
/// The number of entries between two lines of `marks.txt`.
const MARK_EVERY: u64 = 25;
/// The number of commands committed to the fixture's data directory. Enough for the replica to take snapshots.
const COMMANDS: usize = 150;

/// Without `MUX_WRITE_FIXTURES`, the files go to a temporary directory, which keeps this code working until a release.
#[tokio::test(flavor = "multi_thread")]
async fn write_the_fixtures_of_the_current_level() {
    let (temporary, is_kept) =
        (tempfile::tempdir().unwrap(), std::env::var_os("MUX_WRITE_FIXTURES").is_some());
    assert!(
        !is_kept || !crate::LEVELS.contains(&COMMAND_FORMAT),
        "the fixtures of a level in `LEVELS` are frozen"
    );
    let dir = if is_kept { directory(COMMAND_FORMAT) } else { temporary.path().to_owned() };
    std::fs::create_dir_all(&dir).unwrap();
    let machine = history();
    write_log(&dir.join("log.bin"), &machine.log);
    write_marks(&dir.join("marks.txt"), &machine.marks);
    std::fs::write(dir.join("snapshot.bin"), machine.state.encode_snapshot()).unwrap();
    // A running replica refuses to confirm a time that its clock does not show.
    let commands = machine.commands().filter(|command| !matches!(command, Command::Clock(_)));
    data_directory(&dir, commands.take(COMMANDS).collect()).await;
    crate::voided::write(&dir, machine);
}

/// Generates a history from a fixed seed, with the current level's commands in the middle. The history changes only if
/// the action generator does.
pub(crate) fn history() -> FixtureReplayer {
    let mut machine = FixtureReplayer::default();
    let (mut outside, first) = ScenarioGenerator::new();
    let mut runner = TestRunner::new_with_rng(
        Config::default(),
        TestRng::from_seed(RngAlgorithm::ChaCha, b"the fixtures of a feature level."),
    );
    let several = proptest::collection::vec(actions::actions(), ACTIONS / 60);
    let actions = several.new_tree(&mut runner).unwrap().current().concat();
    for entry in first {
        append(&mut machine, &outside, entry);
    }
    for (number, action) in actions.iter().enumerate() {
        if number == ACTIONS / 3 {
            for command in current_commands() {
                append(&mut machine, &outside, Some(command));
            }
        }
        act(&mut machine, &mut outside, action);
    }
    remove_under_sets(&mut machine, &mut outside);
    let last_event = machine.state.receiving.event_sequence();
    for command in commands_of_clients(last_event) {
        append(&mut machine, &outside, Some(command));
    }
    let later = [
        commands_of_holds(&machine.state),
        commands_of_jamming(&machine.state),
        commands_of_sending(&machine.state),
        commands_of_recovery(),
        commands_of_applications(&machine.state),
        commands_of_definition(),
        commands_of_internal_payments(&machine.state),
        vec![tick_with_term_id(), report_of_hold_support(&machine.state)],
        commands_of_annotations(&machine.state),
    ];
    for command in later.concat() {
        // Append the command twice, because `append` gives some entries an earlier request id, and those are not
        // executed.
        append(&mut machine, &outside, Some(command.clone()));
        append(&mut machine, &outside, Some(command));
    }
    let end = machine.mark();
    machine.marks.push(end);
    machine
}

fn tick_with_term_id() -> Command {
    let mut extension = CommandExtension::default();
    extension.term_id = Some(TermId(14));
    Command::Tick.with_extension(extension)
}

fn report_of_hold_support(state: &mux_raft::machine::State) -> Command {
    let (front, mut extension) = (state.cluster.front_nodes().next().unwrap(), CommandExtension::default());
    extension.carries_holds = Some(true);
    let (node, session) = (front.node, front.last_session);
    Command::LinkReport { node, session, tip: None, inactive_channels: Vec::new() }.with_extension(extension)
}

fn commands_of_recovery() -> Vec<Command> {
    let node = support::node(2);
    let htlcs = vec![PendingHtlc { chan_id: 1, htlc_id: 2, hash: support::hash(3), expiry: 4 }];
    let commands = [
        RecoveryCommand::NotePending { node, htlcs: htlcs.clone() },
        RecoveryCommand::NoteUnexplained { node, htlcs },
        RecoveryCommand::NoteIssuers(TlsIssuers([[6; 8], [7; 8]])),
        RecoveryCommand::NoteRecoveryFile(vec![TlsIssuers([[6; 8], [7; 8]])]),
        RecoveryCommand::NoteClosing { node },
        RecoveryCommand::FinishCheck { node, cursor: Some(vec![5]) },
        RecoveryCommand::AcceptGaps,
    ];
    commands.map(Command::Recovery).into()
}

fn commands_of_definition() -> Vec<Command> {
    use mux_raft::machine::cluster::credential_key::KeyPhase;
    use mux_raft::machine::cluster::definition::{DefinitionCommand, Join, JoinTerms, PayingTerms, Signed};
    use mux_raft::machine::model::{FrontNodeAccess, FrontNodeEndpoint, FrontNodePolicy};
    let node = support::node(77);
    let terms = |is_on, mac| {
        let paying = Some(PayingTerms { macaroon: Some("joined:2".into()), is_on });
        Signed {
            value: JoinTerms { access: "a".into(), replaced_certificates: Some("b".into()), paying },
            mac,
        }
    };
    let endpoints = vec![FrontNodeEndpoint { address: "proxy:10019".into(), tls_cert: "PEM".into() }];
    let join = Join {
        node,
        alias: "joined".into(),
        policy: FrontNodePolicy { scid: 7_777, fee_base_msat: 1, fee_ppm: 2, cltv_delta: 80 },
        access: FrontNodeAccess { endpoints, macaroon: "joined:1".into(), zone: "a".into() },
        terms: terms(true, [1; 32]),
        replaces: None,
        file: Some("c".into()),
        is_initial: true,
    };
    let networks = Signed { value: vec!["10.0.0.0/8".into()], mac: [3; 32] };
    let commands = [
        DefinitionCommand::SetDomain("pay.example".into()),
        DefinitionCommand::SetZone { seat: 1, zone: "a".into(), is_initial: true },
        DefinitionCommand::SetWebhookNetworks { networks, replaces: None },
        DefinitionCommand::Join(Box::new(join)),
        DefinitionCommand::SetTerms { node, terms: terms(false, [2; 32]), replaces: [1; 32] },
        DefinitionCommand::SetCredentialKey(KeyPhase { number: 1, fingerprint: [4; 16], overlaps: true }),
        DefinitionCommand::SetLeft { node: support::node(1), has_left: true },
    ];
    commands.map(Command::from).into()
}

/// The hold invoices of [`commands_of_holds`].
pub(crate) const HOLDS: [u8; 2] = [201, 202];

/// A channel that confirmed after the history began.
pub(crate) const NEW_CHANNEL: u64 = 900_000 << 40;

/// Returns commands that accept two hold invoices, each with one HTLC on chain and one lost, then increase
/// `margin_blocks` and settle the first invoice. A third invoice is paid through new channels.
fn commands_of_holds(state: &State) -> Vec<Command> {
    let node = support::node(2);
    let (session, height) =
        (state.cluster.front_node(&node).unwrap().last_session, state.nodes().height_for(&node).unwrap());
    let mut commands = vec![Command::Configure(Settings::default())];
    for number in HOLDS {
        let mut invoice = support::new_invoice(number, InvoiceKind::Hold, 1_000);
        invoice.terms.expires_at_ms = state.time_ms() + 3_600_000;
        let chan_id = number.into();
        let [first, second] = [0, 1].map(|htlc_id| ProposedHtlc {
            chan_id,
            terms: invoice.terms,
            outgoing_expiry: height + 80,
            incoming_expiry: height + 160,
            auto_fail_height: height + 141,
            ..support::part(number, htlc_id, 500, 1_000)
        });
        commands.extend([
            Command::AddInvoice(Box::new(invoice)),
            Command::OfferHtlcs {
                node,
                session,
                offers: vec![first.clone(), second, support::on_chain(first)],
            },
            Command::HtlcFinals {
                node,
                finals: vec![HtlcFinal { chan_id, htlc_id: 1, outcome: FinalOutcome::Failed }],
            },
        ]);
    }
    let (hash, preimage) = (support::hash(HOLDS[0]), Some(support::preimage(HOLDS[0])));
    commands.extend([
        Command::Configure(Settings { margin_blocks: 40, ..Settings::default() }),
        Command::SettleInvoice { hash, set_id: None, preimage, keep_intent: true },
        Command::SetSettledAtDecision { enabled: true },
        Command::VerifyChannels { node, chan_ids: vec![NEW_CHANNEL] },
    ]);
    // The first part is refused, because its channel is not verified.
    let mut invoice = support::new_invoice(203, InvoiceKind::Hold, 1_000);
    invoice.terms.expires_at_ms = state.time_ms() + 3_600_000;
    let htlcs = [NEW_CHANNEL + 1, NEW_CHANNEL].map(|chan_id| ProposedHtlc {
        chan_id,
        terms: invoice.terms,
        outgoing_expiry: height + 80,
        incoming_expiry: height + 160,
        auto_fail_height: height + 141,
        ..support::part(203, 0, 500, 1_000)
    });
    commands.push(Command::AddInvoice(Box::new(invoice)));
    commands.push(Command::OfferHtlcs { node, session, offers: htlcs.into() });
    commands
}

/// A channel with four HTLC slots.
pub(crate) const SMALL_CHANNEL: u64 = 204;

/// Returns commands that fill the share of [`SMALL_CHANNEL`] with junk, displace it, and leave competing sets. On the
/// next channel, a junk part goes on chain.
fn commands_of_jamming(state: &State) -> Vec<Command> {
    let node = support::node(2);
    let (session, height) =
        (state.cluster.front_node(&node).unwrap().last_session, state.nodes().height_for(&node).unwrap());
    let parts = [(204, 1, 1_001), (204, 1, 1_000), (204, 500, 1_000), (204, 500, 1_000)];
    let parts = parts.into_iter().chain([(205, 2, 1_001), (205, 2, 1_002), (205, 1, 1_003)]);
    let parts = parts.chain([(206, 600, 1_000), (206, 1, 1_000)]);
    let htlcs = parts.zip(0..).map(|((invoice, amount_msat, total_msat), htlc_id)| {
        let mut proposed = support::part(invoice, htlc_id, amount_msat, total_msat);
        proposed.terms.expires_at_ms = state.time_ms() + 3_600_000;
        ProposedHtlc {
            chan_id: SMALL_CHANNEL + u64::from(invoice == 206),
            outgoing_expiry: height + 80,
            incoming_expiry: height + 160,
            auto_fail_height: height + 141,
            ..proposed
        }
    });
    let htlcs: Vec<_> = htlcs.collect();
    let on_chain = support::on_chain(htlcs.last().unwrap().clone());
    let with_records =
        ProposedHtlc { chan_id: SMALL_CHANNEL + 2, hash: support::hash(207), ..htlcs[2].clone() };
    let records = vec![CustomRecords(vec![(65_537, vec![1, 2, 3])])];
    vec![
        Command::OfferHtlcsWithRecords { node, session, offers: vec![with_records], records },
        Command::SetChannelSlots { node, slots: vec![(SMALL_CHANNEL, 4)] },
        Command::OfferHtlcs { node, session, offers: htlcs },
        Command::OfferHtlcs { node, session, offers: vec![on_chain] },
    ]
}

fn act(machine: &mut FixtureReplayer, outside: &mut ScenarioGenerator, action: &ScenarioStep) {
    let seen = StateView { state: machine.state.clone(), archive: Arc::clone(&machine.archive) };
    for entry in outside.entries(action, &seen) {
        append(machine, outside, entry);
    }
}

/// Creates undecided sets with parts at one front node, at another, and at both, and then removes one of the nodes.
fn remove_under_sets(machine: &mut FixtureReplayer, outside: &mut ScenarioGenerator) {
    let (removed, stays) = (1, 2);
    act(machine, outside, &ScenarioStep::Configure(0));
    for node in [removed, stays] {
        act(machine, outside, &ScenarioStep::Assign(node, 1));
        act(machine, outside, &ScenarioStep::Reconnect(node));
    }
    act(machine, outside, &ScenarioStep::Report(1));
    // Stateless invoices that the random history does not use.
    for (invoice, nodes) in [(102, vec![removed]), (103, vec![stays]), (108, vec![removed, stays])] {
        // Each twice, because `append` gives some entries an earlier request id.
        for node in nodes.repeat(2) {
            let (amount, total, chan, blocks, flaw) = (200, 1_000, 1, 160, 0);
            act(
                machine,
                outside,
                &ScenarioStep::Deliver { node, invoice, amount, total, chan, blocks, flaw },
            );
        }
    }
    let undecided = machine.state.receiving.undecided_sets().count();
    let (node, before) = (NodePubkey([removed; 33]), machine.state.receiving.event_sequence());
    append(machine, outside, Some(Command::RemoveFrontNode { node, force: true }));
    let failed = failed_with_a_node(&machine.state, before);
    assert!((1..undecided).contains(&failed), "{failed} of {undecided} undecided sets fail with the node");
    append(machine, outside, Some(Command::Tick));
}

/// Counts the sets that failed after the event `after` because their front node was removed.
pub(crate) fn failed_with_a_node(state: &State, after: u64) -> usize {
    let removed = FailReason::Temporary { cause: TemporaryCause::FrontNodeRemoved };
    let failed =
        |event: &&Event| matches!(&event.kind, EventKind::SetFailed { reason, .. } if *reason == removed);
    state.receiving.events_after(after).filter(failed).count()
}

fn append(machine: &mut FixtureReplayer, outside: &ScenarioGenerator, command: Option<Command>) {
    let index = machine.state.applied().index + 1;
    let at = LogPosition { term: outside.term, index };
    // Some entries repeat an earlier request id.
    let request_id =
        index.is_multiple_of(7).then(|| RequestId([u8::try_from(index / 14 % 250).unwrap(); 16]));
    let raw: RawEntry = (
        at,
        command.map(|command| {
            let (format, time_ms) = (command.level(), outside.time_ms);
            postcard::to_vec(&Envelope { format, time_ms, request_id, command }).unwrap()
        }),
    );
    machine.apply(&raw);
    if index.is_multiple_of(MARK_EVERY) {
        let mark: Checkpoint = machine.mark();
        machine.marks.push(mark);
    }
}

/// Writes the data directory of a single replica that took snapshots and shut down gracefully.
async fn data_directory(dir: &std::path::Path, commands: Vec<Command>) {
    let mut cluster = Cluster::prepare(1);
    let config = cluster.configs.get_mut(&1).unwrap();
    config.cluster_id = CLUSTER;
    config.snapshot = SnapshotConfig { logs_since_last: 60, keep_logs: 20, purge_batch: 5 };
    cluster.start_one(1).await;
    cluster.leader().await;
    for command in commands {
        cluster.replica(1).propose(command, None).await.unwrap();
    }
    let status = cluster.status(1);
    assert!(status.snapshot > 0, "it has made a snapshot");
    let replica = cluster.running.remove(&1).unwrap();
    replica.shutdown().await;
    let state = replica.state().read(Clone::clone);
    let mark = Checkpoint {
        index: state.applied().index,
        chain_hash: hex::encode(state.chain_hash()),
        replies: "-".into(),
    };
    drop(replica);
    pack(&cluster.configs[&1].data_dir, &dir.join("replica.bin"));
    write_marks(&dir.join("replica.txt"), &[mark]);
}
