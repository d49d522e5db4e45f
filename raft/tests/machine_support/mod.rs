//! A test harness for the state machine, with shorthands for common commands.

#![allow(dead_code, clippy::unwrap_used, clippy::panic, unreachable_pub)]

pub mod bolt12;

use mux_raft::archive::{Archive, MemoryArchive};
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::command::*;
use mux_raft::machine::model::archive::ArchiveLookup as _;
use mux_raft::machine::model::reply::*;
use mux_raft::machine::model::*;
use mux_raft::machine::{FatalApply, LogPosition, State};
use mux_raft::types::*;
use std::sync::Arc;

pub const NOW: LogTimeMs = 1_700_000_000_000;
pub const HEIGHT: BlockHeight = 800_000;
pub const EXPIRY: BlockHeight = HEIGHT + 160;

pub fn node(number: u8) -> NodePubkey {
    NodePubkey([number; 33])
}

pub fn preimage(number: u8) -> Preimage {
    let mut bytes = [0x5c; 32];
    bytes[0] = number;
    Preimage(bytes)
}

pub fn hash(number: u8) -> PaymentHash {
    preimage(number).payment_hash()
}

pub fn secret(number: u8) -> PaymentSecret {
    PaymentSecret([number; 32])
}

pub fn key(node_number: u8, htlc_id: u64) -> CircuitKey {
    CircuitKey { node: node(node_number), chan_id: 7, htlc_id }
}

pub fn terms(kind: InvoiceKind, amount_msat: u64) -> InvoiceTerms {
    InvoiceTerms {
        kind,
        amount_msat: Msat(amount_msat),
        expires_at_ms: NOW + 3_600_000,
        min_final_cltv: 80,
        key_epoch: 0,
    }
}

/// Returns an HTLC that pays a stateless invoice of 1000 msat in one part.
pub fn whole_htlc(invoice: u8, htlc_id: u64) -> ProposedHtlc {
    part(invoice, htlc_id, 1000, 1000)
}

pub fn part(invoice: u8, htlc_id: u64, amount_msat: u64, total_msat: u64) -> ProposedHtlc {
    ProposedHtlc {
        chan_id: 7,
        htlc_id,
        hash: hash(invoice),
        secret: secret(invoice),
        terms: terms(InvoiceKind::Stateless, 1000),
        total_msat: Msat(total_msat),
        outgoing_amount_msat: Msat(amount_msat),
        incoming_amount_msat: Msat(amount_msat),
        outgoing_expiry: EXPIRY - 80,
        incoming_expiry: EXPIRY,
        auto_fail_height: EXPIRY - 19,
        on_chain: false,
    }
}

pub fn of_kind(kind: InvoiceKind, mut proposed: ProposedHtlc) -> ProposedHtlc {
    proposed.terms.kind = kind;
    proposed
}

pub fn on_chain(mut proposed: ProposedHtlc) -> ProposedHtlc {
    proposed.on_chain = true;
    proposed.auto_fail_height = proposed.incoming_expiry;
    proposed
}

pub fn details(verdict: Verdict) -> DetailsCause {
    match verdict {
        Verdict::Fail(FailReason::IncorrectDetails { cause, .. }) => cause,
        other => panic!("{other:?}"),
    }
}

pub fn temporary(verdict: Verdict) -> TemporaryCause {
    match verdict {
        Verdict::Fail(FailReason::Temporary { cause }) => cause,
        other => panic!("{other:?}"),
    }
}

/// The state machine under test, with its term, its clock and every applied entry.
#[derive(Clone)]
pub struct MachineHarness {
    pub state: State,
    pub term: u64,
    pub time_ms: LogTimeMs,
    pub log: Vec<(LogPosition, Option<Envelope>)>,
    pub alarms: Vec<Alarm>,
    pub archive: Arc<MemoryArchive>,
}

impl MachineHarness {
    /// Creates front nodes 1..=nodes, each with a live session 1 and a tip at [`HEIGHT`]. Auto-settle is off.
    pub fn new(nodes: u8) -> Self {
        let state = State::default();
        let mut world = Self {
            state,
            term: 1,
            time_ms: NOW,
            log: Vec::new(),
            alarms: Vec::new(),
            archive: Arc::default(),
        };
        world.run(Command::Configure(Settings { auto_settle: false, ..Settings::default() }));
        for number in 1..=nodes {
            world.add_node(number);
        }
        world
    }

    pub fn auto(nodes: u8) -> Self {
        let mut world = Self::new(nodes);
        world.run(Command::Configure(Settings::default()));
        world
    }

    pub fn add_node(&mut self, number: u8) {
        let policy =
            FrontNodePolicy { scid: u64::from(number), fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
        self.run(Command::PutFrontNode { node: node(number), alias: format!("n{number}"), policy });
        self.assign(number, 1);
        self.up(number, 1, number);
        self.report(number, HEIGHT);
    }

    pub fn try_apply(&mut self, entry: Option<Envelope>) -> Result<ApplyOutcome, FatalApply> {
        let index = self.state.applied().index + 1;
        let at = LogPosition { term: self.term, index };
        let applied = self.state.apply(at, entry.as_ref(), self.archive.as_ref())?;
        self.archive.append(applied.archived.clone()).unwrap();
        self.log.push((at, entry));
        self.alarms.extend(&applied.alarms);
        Ok(applied)
    }

    pub fn run_as(&mut self, request_id: Option<RequestId>, command: Command) -> Reply {
        let envelope = Envelope { format: COMMAND_FORMAT, time_ms: self.time_ms, request_id, command };
        self.try_apply(Some(envelope)).unwrap().reply.unwrap()
    }

    pub fn run(&mut self, command: Command) -> Reply {
        self.run_as(None, command)
    }

    /// Advances time second by second, with ticks but without link reports.
    pub fn silence(&mut self, ms: LogTimeMs) {
        let end_ms = self.time_ms + ms;
        while self.time_ms < end_ms {
            self.time_ms = end_ms.min(self.time_ms + 1000);
            self.run(Command::Tick);
        }
    }

    /// Advances time in steps shorter than `GAP_MS`, while all link owners keep reporting their last heights.
    pub fn pass(&mut self, ms: LogTimeMs) {
        let end_ms = self.time_ms + ms;
        let step_ms = if ms > 100_000 { GAP_MS } else { 1000 };
        while self.time_ms < end_ms {
            self.time_ms = end_ms.min(self.time_ms + step_ms);
            self.report_all();
            self.run(Command::Tick);
        }
    }

    pub fn report_all(&mut self) {
        let fronts: Vec<_> = self.state.cluster.front_nodes().cloned().collect();
        for front in fronts {
            let Some(session) = front.session else { continue };
            let tip =
                front.tip.map(|tip| ChainTip { height: tip.height, hash: tip.hash, synced: tip.synced });
            let inactive_channels = session.inactive_channels.into_iter().collect();
            self.run(Command::LinkReport { node: front.node, session: session.id, tip, inactive_channels });
        }
    }

    pub fn next_term(&mut self) {
        self.term += 1;
        self.try_apply(None).unwrap();
    }

    pub fn assign(&mut self, number: u8, replica: ReplicaId) {
        assert_eq!(self.run(Command::AssignLink { node: node(number), replica: Some(replica) }), Reply::Done);
    }

    pub fn up(&mut self, number: u8, replica: ReplicaId, stream: u8) -> Reply {
        self.run(Command::LinkUp { node: node(number), replica, stream: RequestId([stream; 16]) })
    }

    pub fn down(&mut self, number: u8) {
        let session = self.session(number);
        assert_eq!(self.run(Command::LinkDown { node: node(number), session }), Reply::Done);
    }

    pub fn session(&self, number: u8) -> SessionId {
        self.state.cluster.front_node(&node(number)).unwrap().last_session
    }

    pub fn report(&mut self, number: u8, height: BlockHeight) -> Reply {
        self.report_with(number, Some(height), true, &[])
    }

    pub fn report_with(
        &mut self,
        number: u8,
        height: Option<BlockHeight>,
        synced: bool,
        inactive: &[u64],
    ) -> Reply {
        let tip = height.map(|height| ChainTip { height, hash: [0; 32], synced });
        let (node, session) = (node(number), self.session(number));
        self.run(Command::LinkReport { node, session, tip, inactive_channels: inactive.to_vec() })
    }

    pub fn blocks(&mut self, height: BlockHeight) {
        for front in self.state.cluster.front_nodes().map(|front| front.node.0[0]).collect::<Vec<_>>() {
            self.report(front, height);
        }
    }

    pub fn propose_in(&mut self, number: u8, session: SessionId, htlcs: Vec<ProposedHtlc>) -> Vec<HtlcReply> {
        match self.run(Command::OfferHtlcs { node: node(number), session, offers: htlcs }) {
            Reply::Offers(replies) => replies,
            other => panic!("{other:?}"),
        }
    }

    pub fn propose(&mut self, number: u8, proposed: ProposedHtlc) -> HtlcReply {
        let session = self.session(number);
        self.propose_in(number, session, vec![proposed])[0]
    }

    /// Proposes an HTLC and returns its decision. Panics if the HTLC is not decided immediately.
    pub fn judge(&mut self, number: u8, proposed: ProposedHtlc) -> Verdict {
        match self.propose(number, proposed) {
            HtlcReply::Decided(verdict) => verdict,
            other => panic!("{other:?}"),
        }
    }

    pub fn hold(&mut self, number: u8, proposed: ProposedHtlc) {
        assert_eq!(self.propose(number, proposed), HtlcReply::Held);
    }

    pub fn add(&mut self, invoice: u8, kind: InvoiceKind, amount_msat: u64) -> Reply {
        self.run(Command::AddInvoice(Box::new(new_invoice(invoice, kind, amount_msat))))
    }

    /// Adds an invoice with a caller-supplied preimage. Its payment waits up to a day for the application.
    pub fn add_waiting(&mut self, invoice: u8) {
        self.run(Command::Configure(Settings {
            auto_settle: false,
            accept_timeout_ms: 86_400_000,
            ..Settings::default()
        }));
        let invoice = Box::new(new_invoice(invoice, InvoiceKind::Hold, 1000));
        self.run(Command::AddInvoiceWithPreimage(invoice, Preimage([9; 32])));
    }

    pub fn settle(&mut self, invoice: u8) -> Reply {
        self.settle_with(invoice, None, None, false)
    }

    pub fn settle_with(
        &mut self,
        invoice: u8,
        set_id: Option<SetId>,
        preimage: Option<Preimage>,
        keep_intent: bool,
    ) -> Reply {
        self.run(Command::SettleInvoice { hash: hash(invoice), set_id, preimage, keep_intent })
    }

    pub fn cancel(&mut self, invoice: u8, scope: CancelScope) -> Reply {
        self.run(Command::CancelInvoice { hash: hash(invoice), scope })
    }

    pub fn end(&mut self, number: u8, htlc_id: u64, outcome: FinalOutcome) -> Reply {
        let finals = vec![HtlcFinal { chan_id: 7, htlc_id, outcome }];
        self.run(Command::HtlcFinals { node: node(number), finals })
    }

    pub fn invoice(&self, invoice: u8) -> &Invoice {
        self.state.receiving.invoice(&hash(invoice)).unwrap()
    }

    /// Returns an invoice from memory or from the archive.
    pub fn find(&self, invoice: u8) -> Invoice {
        let archived =
            || self.archive.invoice(self.state.books.archive_tip(), &hash(invoice)).unwrap().unwrap().invoice;
        self.state.receiving.invoice(&hash(invoice)).cloned().unwrap_or_else(archived)
    }

    pub fn state_of(&self, invoice: u8) -> InvoiceState {
        self.find(invoice).state
    }

    /// Cancels all open invoices, as a restore optionally does.
    pub fn void_open(&mut self) -> u64 {
        let voided = self.state.books.resting_count() + self.state.void_open();
        loop {
            let records = self.state.void_resting(self.archive.as_ref()).unwrap();
            if records.is_empty() {
                return voided;
            }
            self.archive.append(records).unwrap();
        }
    }

    pub fn verdict(&self, number: u8, htlc_id: u64) -> Option<Verdict> {
        self.state.receiving.verdict(&key(number, htlc_id))
    }

    pub fn fail_of(&self, number: u8, htlc_id: u64) -> DetailsCause {
        details(self.verdict(number, htlc_id).unwrap())
    }

    pub fn last_events(&self, count: u64) -> Vec<EventKind> {
        let from = self.state.receiving.event_sequence() - count;
        self.state.receiving.events_after(from).map(|event| event.kind.clone()).collect()
    }
}

pub fn new_invoice(invoice: u8, kind: InvoiceKind, amount_msat: u64) -> NewInvoice {
    NewInvoice {
        hash: hash(invoice),
        secret: secret(invoice),
        terms: terms(kind, amount_msat),
        payment_request: "lnbc1".into(),
        description: String::new(),
        description_hash: None,
    }
}

pub fn decided(decision_index: u64) -> Reply {
    Reply::Settle(SettleReply::Decided { decision_index })
}

pub const GATE_CLOSED: Reply = Reply::Settle(SettleReply::GateClosed);

pub fn rejected(rejection: Rejection) -> Reply {
    Reply::Rejected(rejection)
}

pub fn app(number: u8) -> ApplicationId {
    ApplicationId::new(number.into()).unwrap()
}

pub fn scope_of(number: u8) -> Scope {
    Scope::Application(app(number))
}

pub fn add_application(number: u8) -> ApplicationCommand {
    ApplicationCommand::Add { id: app(number), name: format!("app{number}"), settings: Default::default() }
}

fn set_owner(owner: u8, terms: &mut InvoiceTerms, secret: &mut PaymentSecret) {
    terms.key_epoch |= InvoiceTerms::OWNED;
    secret.0[InvoiceTerms::OWNER_BYTES].copy_from_slice(&app(owner).get().to_be_bytes());
}

pub fn owned_htlc(owner: u8, mut proposed: ProposedHtlc) -> ProposedHtlc {
    set_owner(owner, &mut proposed.terms, &mut proposed.secret);
    proposed
}

pub fn owned_invoice(owner: u8, invoice: u8, kind: InvoiceKind) -> NewInvoice {
    let mut new = new_invoice(invoice, kind, 1000);
    set_owner(owner, &mut new.terms, &mut new.secret);
    new
}
