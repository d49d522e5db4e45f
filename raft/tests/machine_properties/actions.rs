//! Generates random but plausible histories: front nodes with heights and streams, payers that send parts and retry,
//! replays, link reports, final resolutions, and late or duplicate entries.

#![allow(unreachable_pub, clippy::unwrap_used)]

#[path = "applications.rs"]
mod applications;
#[path = "parameters.rs"]
mod parameters;

use super::state_view::StateView;
use super::support::*;
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::command::*;
use mux_raft::machine::model::*;
use mux_raft::types::*;
use parameters::{invoice_terms, kind_of, settings, spoil};
use proptest::prelude::*;

pub const NODES: u8 = 3;
pub const INVOICES: u8 = 12;

/// One step of a randomly generated test scenario. Steps can be run in any order.
#[derive(Clone, Debug)]
pub enum ScenarioStep {
    /// Time passes without link reports.
    Tick(u64),
    /// Time passes; every link reports the chain's height.
    Report(u64),
    /// Time passes, and every link reports without a height because its chain backend is stalled.
    Blind(u64),
    /// Blocks are mined, and only some nodes see them immediately.
    Blocks(u32, u8),
    /// A node reports a wrong height.
    OddTip(u8, i32, bool),
    /// A node reports its channel inactive.
    Inactive(u8),
    /// LND delivers a new HTLC, which is invalid unless `flaw` is 0.
    Deliver { node: u8, invoice: u8, amount: u64, total: u64, chan: u64, blocks: u32, flaw: u8 },
    /// LND replays an HTLC that it holds.
    Replay { pick: usize, on_chain: bool },
    /// An HTLC from an earlier session is proposed late.
    LateProposal { pick: usize },
    /// LND reports the final resolution of an HTLC.
    End { pick: usize, outcome: FinalOutcome },
    /// An operator resolves an HTLC.
    Resolve { pick: usize, settled: bool },
    /// An application asks to settle an invoice.
    Settle { invoice: u8, keep_intent: bool, right_preimage: bool },
    /// An application cancels an invoice or its HTLC set.
    Cancel { invoice: u8, scope: u8 },
    /// An application adds an invoice.
    Add { invoice: u8 },
    /// A new leader starts a Raft term.
    Term,
    /// A link owner opens a new interceptor stream.
    Reconnect(u8),
    /// A front node's interceptor stream closes.
    Down(u8),
    /// The leader assigns a front node's link to a replica.
    Assign(u8, u64),
    /// A `LinkUp` from a replica that may not be the link owner, for a stream that may be stale.
    OddUp(u8, u64, u8),
    /// An operator changes the cluster's settings.
    Configure(u8),
    /// An operator manages applications, if the feature level allows it.
    Applications(Vec<ApplicationCommand>),
    /// The previous command is repeated.
    Again,
    /// A replica is restored from a snapshot.
    Snapshot,
}

pub fn actions() -> impl Strategy<Value = Vec<ScenarioStep>> {
    prop::collection::vec(action(), 1..150)
}

fn action() -> impl Strategy<Value = ScenarioStep> {
    let node = 1..=NODES;
    let invoice = prop_oneof![2 => 1..=4_u8, 1 => 1..=INVOICES];
    let outcome = prop_oneof![
        6 => Just(FinalOutcome::Settled),
        2 => Just(FinalOutcome::Failed),
        2 => Just(FinalOutcome::FailedByLnd),
        1 => Just(FinalOutcome::Unconfirmed),
    ];
    let time = prop_oneof![8 => 1..2000_u64, 1 => 2000..12_000_u64, 1 => 50_000..70_000_u64];
    let amount = prop_oneof![4 => Just(500_u64), 3 => Just(1000), 1 => 0..1800_u64];
    let total = prop_oneof![12 => Just(1000_u64), 2 => Just(1001), 1 => 900..2100_u64];
    let blocks = prop_oneof![6 => Just(160_u32), 1 => 30..60_u32];
    let flaw = prop_oneof![20 => Just(0_u8), 1 => 1..5_u8];
    let delivery = (node.clone(), invoice.clone(), amount, total, 1..3_u64, blocks, flaw).prop_map(
        |(node, invoice, amount, total, chan, blocks, flaw)| ScenarioStep::Deliver {
            node,
            invoice,
            amount,
            total,
            chan,
            blocks,
            flaw,
        },
    );
    let pick = any::<usize>();
    let links = prop_oneof![
        2 => Just(ScenarioStep::Term),
        3 => node.clone().prop_map(ScenarioStep::Reconnect),
        2 => node.clone().prop_map(ScenarioStep::Down),
        1 => (node.clone(), 1..3_u64).prop_map(|(node, replica)| ScenarioStep::Assign(node, replica)),
        1 => (node.clone(), 1..3_u64, 0..8_u8).prop_map(|(node, replica, s)| ScenarioStep::OddUp(node, replica, s)),
        1 => (node.clone(), -30..30_i32, any::<bool>()).prop_map(|(node, by, s)| ScenarioStep::OddTip(node, by, s)),
        1 => node.prop_map(ScenarioStep::Inactive),
    ];
    let clients = prop_oneof![
        3 => (invoice.clone(), any::<bool>(), prop::bool::weighted(0.9))
            .prop_map(|(invoice, keep_intent, right_preimage)| ScenarioStep::Settle {
                invoice, keep_intent, right_preimage }),
        2 => (invoice.clone(), 0..4_u8).prop_map(|(invoice, scope)| ScenarioStep::Cancel { invoice, scope }),
        1 => invoice.prop_map(|invoice| ScenarioStep::Add { invoice }),
        1 => (0..4_u8).prop_map(ScenarioStep::Configure),
    ];
    prop_oneof![
        2 => time.clone().prop_map(ScenarioStep::Tick),
        8 => time.prop_map(ScenarioStep::Report),
        2 => prop_oneof![9 => 1..70_000_u64, 1 => 70_000..4_000_000_u64].prop_map(ScenarioStep::Blind),
        2 => (1..40_u32, 0..8_u8).prop_map(|(blocks, lag)| ScenarioStep::Blocks(blocks, lag)),
        14 => delivery,
        4 => (pick, prop::bool::weighted(0.1)).prop_map(|(pick, on_chain)| ScenarioStep::Replay { pick, on_chain }),
        1 => pick.prop_map(|pick| ScenarioStep::LateProposal { pick }),
        7 => (pick, outcome).prop_map(|(pick, outcome)| ScenarioStep::End { pick, outcome }),
        1 => (pick, any::<bool>()).prop_map(|(pick, settled)| ScenarioStep::Resolve { pick, settled }),
        6 => links,
        5 => clients,
        1 => applications::application_commands().prop_map(ScenarioStep::Applications),
        1 => Just(ScenarioStep::Again),
        1 => Just(ScenarioStep::Snapshot),
    ]
}

/// An HTLC as its front node sees it.
struct HeldHtlc {
    node: u8,
    session: SessionId,
    proposed: ProposedHtlc,
    /// Whether the HTLC is resolved, so that LND never replays it.
    dead: bool,
}

/// Returns the entries for an application's request.
fn of_invoice(action: &ScenarioStep) -> Vec<Entry> {
    match *action {
        ScenarioStep::Settle { invoice, keep_intent, right_preimage } => {
            let preimage = (kind_of(invoice) == InvoiceKind::Hold)
                .then(|| preimage(if right_preimage { invoice } else { 99 }));
            let hash = hash(invoice);
            vec![Some(Command::SettleInvoice { hash, set_id: None, preimage, keep_intent })]
        }
        ScenarioStep::Cancel { invoice, scope } => {
            let terms = invoice_terms(invoice);
            let scope = match scope {
                0 => CancelScope::Invoice,
                1 | 2 => CancelScope::Set(None),
                _ => CancelScope::Unseen { terms, secret: secret(invoice) },
            };
            vec![Some(Command::CancelInvoice { hash: hash(invoice), scope })]
        }
        ScenarioStep::Add { invoice } => {
            let new = new_invoice(invoice, kind_of(invoice), 0);
            let new = NewInvoice { terms: invoice_terms(invoice), ..new };
            vec![Some(Command::AddInvoice(Box::new(new)))]
        }
        ref other => unreachable!("not an invoice action: {other:?}"),
    }
}

/// The environment of the state machine, which turns actions into log entries.
pub struct ScenarioGenerator {
    pub term: u64,
    pub time_ms: u64,
    height: u32,
    next_htlc: u64,
    next_stream: u8,
    held: Vec<HeldHtlc>,
    last: Option<Command>,
}

/// A log entry. `None` is a new leader's first entry.
pub type Entry = Option<Command>;

impl ScenarioGenerator {
    pub fn new() -> (Self, Vec<Entry>) {
        let mut outside = Self {
            term: 1,
            time_ms: NOW,
            height: HEIGHT,
            next_htlc: 0,
            next_stream: 100,
            held: vec![],
            last: None,
        };
        let mut entries = outside.entries(&ScenarioStep::Configure(0), &StateView::default());
        for number in 1..=NODES {
            let policy =
                FrontNodePolicy { scid: u64::from(number), fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
            let (node, replica, stream) = (node(number), 1, RequestId([number; 16]));
            entries.push(Some(Command::PutFrontNode { node, alias: String::new(), policy }));
            entries.push(Some(Command::AssignLink { node, replica: Some(replica) }));
            entries.push(Some(Command::LinkUp { node, replica, stream }));
            entries.push(Some(outside.tip(number, 1, 0, true, vec![])));
        }
        // Try to add half of the invoices at the start. Later actions may add the others.
        for invoice in 1..=INVOICES / 2 {
            entries.extend(outside.entries(&ScenarioStep::Add { invoice }, &StateView::default()));
        }
        (outside, entries)
    }

    fn tip(&self, number: u8, session: u64, by: i32, synced: bool, inactive_channels: Vec<u64>) -> Command {
        let height = self.height.saturating_add_signed(by);
        let tip = Some(ChainTip { height, hash: [0; 32], synced });
        Command::LinkReport { node: node(number), session, tip, inactive_channels }
    }

    fn reports(&self, state: &StateView, except: u8) -> Vec<Entry> {
        let up = state
            .cluster
            .front_nodes()
            .filter_map(|front| Some((front.node.0[0], front.session.as_ref()?.id)));
        let reporting = up.filter(|(number, _)| except & (1 << number) == 0);
        reporting.map(|(number, session)| Some(self.tip(number, session, 0, true, vec![]))).collect()
    }

    pub fn entries(&mut self, action: &ScenarioStep, state: &StateView) -> Vec<Entry> {
        let entries = self.interpret(action, state);
        if let Some(Some(command)) = entries.last() {
            self.last = Some(command.clone());
        }
        entries
    }

    fn interpret(&mut self, action: &ScenarioStep, state: &StateView) -> Vec<Entry> {
        match *action {
            ScenarioStep::Tick(ms) => {
                self.time_ms += ms;
                vec![Some(Command::Tick)]
            }
            ScenarioStep::Report(ms) => {
                self.time_ms += ms;
                let mut entries = self.reports(state, 0);
                entries.push(Some(Command::Tick));
                entries
            }
            ScenarioStep::Blind(ms) => {
                self.time_ms += ms;
                let mut entries = self.reports(state, 0);
                for entry in entries.iter_mut().flatten() {
                    if let Command::LinkReport { tip, .. } = entry {
                        *tip = None;
                    }
                }
                entries.push(Some(Command::Tick));
                entries
            }
            ScenarioStep::Blocks(count, lag) => {
                self.height += count;
                self.reports(state, lag << 1)
            }
            ScenarioStep::Term => {
                self.term += 1;
                vec![None]
            }
            ScenarioStep::Configure(kind) => vec![Some(Command::Configure(settings(kind)))],
            ScenarioStep::Applications(_) if !state.rules.applications => vec![],
            ScenarioStep::Applications(ref commands) => {
                let commands = commands.iter().map(|command| Command::from(command.clone()));
                commands.filter(|command| command.level() <= state.feature_level()).map(Some).collect()
            }
            ScenarioStep::Again => self.last.clone().into_iter().map(Some).collect(),
            ScenarioStep::Snapshot => vec![],
            ScenarioStep::OddTip(..)
            | ScenarioStep::Inactive(_)
            | ScenarioStep::Reconnect(_)
            | ScenarioStep::Down(_)
            | ScenarioStep::Assign(..)
            | ScenarioStep::OddUp(..) => self.of_link(action, state),
            ScenarioStep::Deliver { .. }
            | ScenarioStep::Replay { .. }
            | ScenarioStep::LateProposal { .. }
            | ScenarioStep::End { .. }
            | ScenarioStep::Resolve { .. } => self.of_htlc(action, state),
            ScenarioStep::Settle { .. } | ScenarioStep::Cancel { .. } | ScenarioStep::Add { .. } => {
                of_invoice(action)
            }
        }
    }

    fn of_link(&mut self, action: &ScenarioStep, state: &StateView) -> Vec<Entry> {
        let session =
            |number: u8| state.cluster.front_node(&node(number)).map_or(0, |front| front.last_session);
        let owner = |number: u8| state.cluster.front_node(&node(number)).and_then(|front| front.assigned);
        match *action {
            ScenarioStep::OddTip(number, by, synced) => {
                vec![Some(self.tip(number, session(number), by, synced, vec![]))]
            }
            ScenarioStep::Inactive(number) => vec![Some(self.tip(number, session(number), 0, true, vec![1]))],
            ScenarioStep::Reconnect(number) => {
                self.next_stream = self.next_stream.wrapping_add(1).max(100);
                let stream = RequestId([self.next_stream; 16]);
                let Some(replica) = owner(number) else { return vec![] };
                let next = session(number) + 1;
                let up = Command::LinkUp { node: node(number), replica, stream };
                vec![Some(up), Some(self.tip(number, next, 0, true, vec![]))]
            }
            ScenarioStep::Down(number) => {
                vec![Some(Command::LinkDown { node: node(number), session: session(number) })]
            }
            ScenarioStep::Assign(number, replica) => {
                vec![Some(Command::AssignLink { node: node(number), replica: Some(replica) })]
            }
            ScenarioStep::OddUp(number, replica, stream) => {
                let stream = RequestId([if stream < 4 { number } else { self.next_stream }; 16]);
                vec![Some(Command::LinkUp { node: node(number), replica, stream })]
            }
            ref other => unreachable!("not a link action: {other:?}"),
        }
    }

    fn of_htlc(&mut self, action: &ScenarioStep, state: &StateView) -> Vec<Entry> {
        match *action {
            ScenarioStep::Deliver { node: number, invoice, amount, total, chan, blocks, flaw } => {
                let mut proposed = self.new_htlc((invoice, amount, total), chan, blocks);
                spoil(&mut proposed, flaw);
                self.held.push(HeldHtlc {
                    node: number,
                    session: 0,
                    proposed: proposed.clone(),
                    dead: false,
                });
                vec![self.propose_htlc(state, self.held.len() - 1, proposed)]
            }
            ScenarioStep::Replay { pick, on_chain: from_chain } => {
                let live: Vec<_> = (0..self.held.len()).filter(|at| !self.held[*at].dead).collect();
                if live.is_empty() {
                    return vec![];
                }
                let at = live[pick % live.len()];
                let proposed = self.held[at].proposed.clone();
                let proposed = if from_chain { on_chain(proposed) } else { proposed };
                vec![self.propose_htlc(state, at, proposed)]
            }
            ScenarioStep::LateProposal { pick } => self.picked(pick, |held| {
                let (node, session, htlcs) = (node(held.node), held.session, vec![held.proposed.clone()]);
                Command::OfferHtlcs { node, session, offers: htlcs }
            }),
            ScenarioStep::End { pick, outcome } => self.end(pick, outcome, state),
            ScenarioStep::Resolve { pick, settled } => self.picked(pick, |held| {
                let (chan_id, htlc_id) = (held.proposed.chan_id, held.proposed.htlc_id);
                Command::ResolveHtlc { key: CircuitKey { node: node(held.node), chan_id, htlc_id }, settled }
            }),
            ref other => unreachable!("not an HTLC action: {other:?}"),
        }
    }

    fn new_htlc(&mut self, what: (u8, u64, u64), chan_id: u64, blocks: u32) -> ProposedHtlc {
        let (invoice, amount, total) = what;
        self.next_htlc += 1;
        let incoming_expiry = self.height + blocks;
        ProposedHtlc {
            chan_id,
            terms: invoice_terms(invoice),
            incoming_expiry,
            outgoing_expiry: self.height + 80,
            auto_fail_height: incoming_expiry - 19,
            ..part(invoice, self.next_htlc, amount, total)
        }
    }

    fn propose_htlc(&mut self, state: &StateView, at: usize, proposed: ProposedHtlc) -> Entry {
        let held = &mut self.held[at];
        let session = state.cluster.front_node(&node(held.node)).map_or(0, |front| front.last_session);
        held.session = session;
        Some(Command::OfferHtlcs { node: node(held.node), session, offers: vec![proposed] })
    }

    fn picked(&self, pick: usize, command: impl FnOnce(&HeldHtlc) -> Command) -> Vec<Entry> {
        match self.held.len() {
            0 => vec![],
            len => vec![Some(command(&self.held[pick % len]))],
        }
    }

    /// Resolves an HTLC. LND usually settles only HTLCs that the cluster decided to settle, and never replays a
    /// resolved one.
    fn end(&mut self, pick: usize, outcome: FinalOutcome, state: &StateView) -> Vec<Entry> {
        if self.held.is_empty() {
            return vec![];
        }
        let at = pick % self.held.len();
        let held = &mut self.held[at];
        let (chan_id, htlc_id) = (held.proposed.chan_id, held.proposed.htlc_id);
        let node = node(held.node);
        let verdict = state.verdict(&CircuitKey { node, chan_id, htlc_id });
        // In rare cases, LND settles an HTLC without a decision.
        let outcome = match (verdict, outcome) {
            (Some(Verdict::Settle), _) => outcome,
            (_, FinalOutcome::Settled) if !pick.is_multiple_of(16) => FinalOutcome::Failed,
            _ => outcome,
        };
        held.dead = true;
        let finals = vec![HtlcFinal { chan_id, htlc_id, outcome }];
        vec![Some(Command::HtlcFinals { node, finals })]
    }
}
