//! Tests of the link core's invariants against the real state machine.

mod answering;
mod discounts;
mod finals;
mod forwards;
mod refusals;
mod rescue;
mod sessions;
mod verification;

use super::rescue::RescueRemedy;
use super::{
    CoreConfig, HtlcId, HtlcResponse, HtlcStatus, LinkCore, LinkOutput, LookupResult, MonotonicMs,
    ResponseAction, ScreenResult, StreamMode,
};
use mux_raft::consensus::{Consensus as _, ProposeError};
use mux_raft::local::LocalConsensus;
use mux_raft::machine::command::{COMMAND_FORMAT, ChainTip, ProposedHtlc};
use mux_raft::machine::model::parts::PayerNotes;
use mux_raft::machine::model::{
    FailReason, FrontNodePolicy, InvoiceKind, InvoiceState, InvoiceTerms, Settings, Verdict,
};
use mux_raft::machine::{Command, RequestId, State};
use mux_raft::types::{CircuitKey, Msat, NodePubkey, PaymentHash, PaymentSecret, Preimage, ReplicaId};
use muxd_front_node::ChannelSnapshot;
use muxd_lightning::htlc::{Failure, FrontNodeCode, HtlcRequest};
use muxd_lightning::screen::{HtlcScreener, RejectCause, ScreenContext, Screened};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const ME: ReplicaId = 1;
const OTHER: ReplicaId = 2;
const NODE: NodePubkey = NodePubkey([2; 33]);
const HEIGHT: u32 = 800_000;
const EXPIRY: u32 = HEIGHT + 200;
const SCID: u64 = 9_000_000 << 40;
const UNANNOUNCED_SCID: u64 = SCID + 1;
const FOREIGN_SCID: u64 = 700_000 << 40;
const AMOUNT: u64 = 50_000;
const CHANNEL: u64 = 1_000;
const TIME: u64 = 1_700_000_000_000;

/// Returns a test payment's preimage. The hash, secret and onion are also derived from the payment number.
fn preimage(payment: u8) -> Preimage {
    Preimage([payment; 32])
}

fn hash(payment: u8) -> PaymentHash {
    preimage(payment).payment_hash()
}

fn htlc(index: u64) -> HtlcId {
    HtlcId { chan_id: CHANNEL, htlc_id: index }
}

fn key(index: u64) -> CircuitKey {
    CircuitKey { node: NODE, chan_id: CHANNEL, htlc_id: index }
}

/// A screener that rejects payment numbers of 200 and above.
struct TestScreener {
    rejects_all: bool,
}

impl HtlcScreener for TestScreener {
    fn may_be_ours(&self, scid: u64) -> bool {
        scid >= SCID
    }

    fn screen(&self, request: &HtlcRequest, _: &ScreenContext) -> Screened {
        let payment = request.onion_blob[0];
        if payment >= 200 || self.rejects_all {
            return Screened::Reject {
                failure: Failure::Message(Box::new([0; 292])),
                cause: RejectCause::Payload,
            };
        }
        let key = request.id.unwrap();
        Screened::Offer(Box::new(ProposedHtlc {
            chan_id: key.chan_id,
            htlc_id: key.htlc_id,
            hash: hash(payment),
            secret: PaymentSecret([payment; 32]),
            terms: InvoiceTerms {
                kind: InvoiceKind::Stateless,
                amount_msat: Msat(AMOUNT),
                expires_at_ms: TIME + 3_600_000,
                min_final_cltv: 18,
                key_epoch: 0,
            },
            total_msat: Msat(AMOUNT),
            outgoing_amount_msat: Msat(request.outgoing_amount_msat),
            incoming_amount_msat: Msat(request.incoming_amount_msat),
            outgoing_expiry: request.outgoing_expiry,
            incoming_expiry: request.incoming_expiry,
            auto_fail_height: u32::try_from(request.auto_fail_height).unwrap(),
            on_chain: false,
        }))
    }

    fn failure(&self, _: &HtlcRequest, _: FailReason) -> Failure {
        Failure::Code(FrontNodeCode::InvalidOnionKey)
    }

    fn preimage(&self, _: &PaymentHash, secret: &PaymentSecret) -> Option<Preimage> {
        Some(Preimage(secret.0))
    }
}

/// Builds an intercepted HTLC for the given payment number, index and amount.
fn request(payment: u8, index: u64, amount_msat: u64) -> HtlcRequest {
    HtlcRequest {
        id: Some(htlc(index)),
        payment_hash: hash(payment).0.to_vec().into(),
        outgoing_amount_msat: amount_msat,
        outgoing_expiry: EXPIRY - 80,
        incoming_amount_msat: amount_msat,
        incoming_expiry: EXPIRY,
        outgoing_requested_chan_id: SCID,
        onion_blob: vec![payment; 1366].into(),
        auto_fail_height: i32::try_from(EXPIRY).unwrap() - 19,
        ..HtlcRequest::default()
    }
}

fn on_chain(mut request: HtlcRequest) -> HtlcRequest {
    request.auto_fail_height = i32::try_from(request.incoming_expiry).unwrap();
    request
}

fn foreign(index: u64) -> HtlcRequest {
    HtlcRequest { outgoing_requested_chan_id: FOREIGN_SCID, ..request(1, index, 1) }
}

/// The result of the discount lookup for an HTLC that lacks the hint's fee.
#[derive(Clone, Copy)]
enum Discount {
    Covers,
    TooSmall,
    Unknown,
}

/// A link core with a real state machine. Outputs are executed immediately, unless a `keep_*` flag holds them back.
struct CoreFixture {
    log: LocalConsensus,
    core: LinkCore,
    screener: Arc<TestScreener>,
    now: MonotonicMs,
    /// The responses sent to LND, oldest first.
    sent: Vec<(HtlcId, &'static str)>,
    /// Whether proposals are held in `kept` instead of being committed.
    keep_proposals: bool,
    kept: Vec<(u64, Command)>,
    keep_barriers: bool,
    barriers: Vec<u64>,
    /// Whether round trips to LND are held in `round_trips` instead of completing.
    keep_round_trips: bool,
    round_trips: Vec<u64>,
    proposed: Vec<Command>,
    /// The custom records in every onion.
    records: PayerNotes,
    discount: Discount,
    /// The lookup result for each HTLC index. HTLCs without an entry are pending.
    looked_up: BTreeMap<u64, HtlcStatus>,
    /// Indexes of additional HTLCs that LND lists as pending.
    others_pending: BTreeSet<u64>,
    /// Whether lookups are held in `kept_look_ups` instead of completing.
    keep_look_ups: bool,
    kept_look_ups: Vec<(u64, Vec<(HtlcId, PaymentHash)>)>,
    look_ups: usize,
    lists: usize,
    undelivered: Vec<u64>,
    alarms: usize,
    remedies: Vec<RescueRemedy>,
    closed_channels: Vec<u64>,
}

impl CoreFixture {
    fn new() -> Self {
        Self::with(LocalConsensus::new(ME, TIME), false)
    }

    fn with(log: LocalConsensus, rejects_all: bool) -> Self {
        Self::at_level(log, rejects_all, COMMAND_FORMAT)
    }

    fn at_level(log: LocalConsensus, rejects_all: bool, level: u16) -> Self {
        let screener = Arc::new(TestScreener { rejects_all });
        let config = CoreConfig {
            me: ME,
            node: NODE,
            report_interval_ms: 1_000,
            rescue_margin: Some(4),
            force_close: true,
        };
        let core = LinkCore::new(config, Arc::clone(&screener) as Arc<dyn HtlcScreener>);
        let policy = FrontNodePolicy { scid: SCID, fee_base_msat: 0, fee_ppm: 0, cltv_delta: 80 };
        log.commit(Command::raise_feature_level_to(level), None);
        log.commit(Command::PutFrontNode { node: NODE, alias: "n".into(), policy }, None);
        log.commit(Command::AssignLink { node: NODE, replica: Some(ME) }, None);
        let mut rig = Self {
            log,
            core,
            screener,
            now: 1_000,
            sent: Vec::new(),
            keep_proposals: false,
            kept: Vec::new(),
            keep_barriers: false,
            barriers: Vec::new(),
            keep_round_trips: false,
            round_trips: Vec::new(),
            proposed: Vec::new(),
            records: PayerNotes::default(),
            discount: Discount::Covers,
            looked_up: BTreeMap::new(),
            others_pending: BTreeSet::new(),
            keep_look_ups: false,
            kept_look_ups: Vec::new(),
            look_ups: 0,
            lists: 0,
            undelivered: Vec::new(),
            alarms: 0,
            remedies: Vec::new(),
            closed_channels: Vec::new(),
        };
        rig.set_quorum(true);
        rig.tell(|core, state, now| core.tip(Some(tip(HEIGHT)), state, now));
        rig.tell(|core, state, now| core.channels(BTreeSet::from([CHANNEL]), state, now));
        rig
    }

    /// Creates a fixture with an open stream and an active session.
    fn up() -> Self {
        let mut rig = Self::new();
        rig.open();
        assert!(rig.core.session().is_some());
        rig
    }

    fn up_without_auto_settle() -> Self {
        let mut rig = Self::up();
        rig.no_auto_settle();
        rig
    }

    /// Creates a fixture in which LND has delivered HTLC 0 of payment 1.
    fn delivered(amount_msat: u64) -> Self {
        let mut rig = Self::up();
        rig.deliver(request(1, 0, amount_msat));
        rig
    }

    fn tell(&mut self, what: impl FnOnce(&mut LinkCore, &State, MonotonicMs)) {
        let (core, now) = (&mut self.core, self.now);
        self.log.state().read(|state| what(core, state, now));
        self.run();
    }

    fn set_quorum(&mut self, has_quorum: bool) {
        self.tell(|core, state, now| core.quorum(has_quorum, state, now));
    }

    fn reopen(&mut self) {
        self.close();
        self.open();
    }

    /// Passes the core a channel list in which the HTLCs with these indexes are pending.
    fn list(&mut self, alive: BTreeSet<u64>) {
        let pending = self.pending(alive);
        self.tell(|core, state, now| core.listed(&pending, state, now));
    }

    fn open(&mut self) {
        self.open_as(StreamMode::Assigned);
    }

    fn open_as(&mut self, how: StreamMode) {
        let id = RequestId((u128::from(self.now) << 64).to_be_bytes());
        self.tell(|core, state, now| core.stream_opened(id, how, state, now));
    }

    fn close(&mut self) {
        self.tell(LinkCore::stream_closed);
    }

    fn deliver(&mut self, request: HtlcRequest) {
        self.tell(|core, state, now| core.intercepted(Arc::new(request), state, now));
    }

    fn pass(&mut self, by_ms: MonotonicMs) {
        self.now += by_ms;
        self.tell(LinkCore::tick);
    }

    fn run(&mut self) {
        while let Some(output) = self.core.next_output() {
            match output {
                LinkOutput::Send(answer) => self.sent.push((answer.htlc, name(&answer))),
                LinkOutput::Propose { id, command, .. } => {
                    self.proposed.push(command.clone());
                    self.kept.push((id, command));
                    if !self.keep_proposals {
                        self.commit_kept();
                    }
                }
                LinkOutput::Barrier { stream } => {
                    self.barriers.push(stream);
                    if !self.keep_barriers {
                        self.pass_barriers();
                    }
                }
                LinkOutput::Hear { number } => {
                    self.round_trips.push(number);
                    if !self.keep_round_trips {
                        self.hear();
                    }
                }
                LinkOutput::LookUp { number, with_list, htlcs } => {
                    self.lists += usize::from(with_list);
                    self.look_ups += htlcs.len();
                    self.kept_look_ups.push((number, htlcs));
                    if !self.keep_look_ups {
                        self.look_up();
                    }
                }
                LinkOutput::NotDelivered { key, .. } => self.undelivered.push(key.htlc_id),
                LinkOutput::Screen { number, htlc, request, context, .. } => {
                    let key = CircuitKey { node: NODE, chan_id: htlc.chan_id, htlc_id: htlc.htlc_id };
                    let cell = self.log.state();
                    let tip = cell.read(|state| *state.books.archive_tip());
                    let result = match cell.archive().invoice_of(&tip, &key).unwrap() {
                        Some(archived) => ScreenResult::Archived(Box::new(archived)),
                        None => self.screen(&request, &context),
                    };
                    self.tell(|core, state, now| core.screened(vec![(number, htlc, result)], state, now));
                }
                LinkOutput::Alarm { remedy, .. } => {
                    self.alarms += 1;
                    self.remedies.push(remedy);
                }
                LinkOutput::ForceClose { chan_id, .. } => self.closed_channels.push(chan_id),
            }
        }
    }

    /// Validates an HTLC. No test HTLC pays a fee, so it needs a discount if the policy has one.
    fn screen(&self, request: &HtlcRequest, context: &ScreenContext) -> ScreenResult {
        let records = self.records.clone();
        match self.screener.screen(request, context) {
            Screened::Offer(proposal) if context.policy.fee_base_msat > 0 => match self.discount {
                Discount::Covers => ScreenResult::Discounted(proposal, records),
                Discount::TooSmall => {
                    let (failure, cause) =
                        (Failure::Message(Box::new([0; 292])), RejectCause::IncomingAmount);
                    ScreenResult::Screened(Screened::Reject { failure, cause }, records)
                }
                Discount::Unknown => ScreenResult::DiscountUnknown,
            },
            screened => ScreenResult::Screened(screened, records),
        }
    }

    /// Commits the held proposals and reports the results to the core.
    fn commit_kept(&mut self) {
        for (id, command) in std::mem::take(&mut self.kept) {
            let committed = self.log.commit(command, None);
            self.tell(|core, state, now| core.proposed(id, Ok(committed), state, now));
        }
        self.tell(LinkCore::state_changed);
    }

    /// Commits the held proposals, and stops holding new ones.
    fn resume_commits(&mut self) {
        self.keep_proposals = false;
        self.commit_kept();
    }

    /// Fails the held proposals with this error, without committing them.
    fn fail_kept(&mut self, error: &ProposeError) {
        for (id, _) in std::mem::take(&mut self.kept) {
            self.tell(|core, state, now| core.proposed(id, Err(error.clone()), state, now));
        }
    }

    fn pass_barriers(&mut self) {
        for stream in std::mem::take(&mut self.barriers) {
            self.tell(|core, state, now| core.barrier(stream, true, state, now));
        }
    }

    /// Completes the held lookups.
    fn look_up(&mut self) {
        for (number, htlcs) in std::mem::take(&mut self.kept_look_ups) {
            let said =
                |htlc: &HtlcId| self.looked_up.get(&htlc.htlc_id).copied().unwrap_or(HtlcStatus::Alive);
            let found: Vec<_> = htlcs.iter().map(|(htlc, _)| (*htlc, said(htlc))).collect();
            let alive =
                found.iter().filter(|(_, said)| *said == HtlcStatus::Alive).map(|(htlc, _)| htlc.htlc_id);
            let pending = Some(self.pending(alive.collect()));
            self.tell(|core, state, now| core.looked_up(number, lookup_result(pending, found), state, now));
        }
    }

    fn pending(&self, alive: BTreeSet<u64>) -> ChannelSnapshot {
        let there = alive.iter().chain(&self.others_pending).map(|index| (*index, hash(1)));
        let pending = BTreeMap::from([(CHANNEL, there.collect())]);
        let active = BTreeSet::from([CHANNEL]);
        ChannelSnapshot { pending, active, ..ChannelSnapshot::default() }
    }

    fn hear(&mut self) {
        for number in std::mem::take(&mut self.round_trips) {
            self.tell(|core, state, now| core.heard(number, state, now));
        }
    }

    /// Applies a command as if another replica had proposed it.
    fn apply(&mut self, command: Command) {
        self.log.commit(command, None);
        self.tell(LinkCore::state_changed);
    }

    fn give_session_to_other(&mut self) {
        self.apply(Command::AssignLink { node: NODE, replica: Some(OTHER) });
        self.apply(Command::LinkUp { node: NODE, replica: OTHER, stream: RequestId([90; 16]) });
    }

    fn invoice_state(&self, payment: u8) -> Option<InvoiceState> {
        self.log.state().find_invoice(&hash(payment)).unwrap().map(|found| found.invoice.state)
    }

    fn verdict(&self, index: u64) -> Option<Verdict> {
        self.log.state().read(|state| state.receiving.verdict(&key(index)))
    }

    fn htlc_proposals(&self) -> usize {
        self.proposed.iter().filter(|command| matches!(command, Command::OfferHtlcs { .. })).count()
    }

    fn no_auto_settle(&mut self) {
        self.apply(Command::Configure(Settings { auto_settle: false, ..Settings::default() }));
    }

    fn settle(&mut self, payment: u8) {
        self.apply(settle_command(payment));
    }
}

fn settle_command(payment: u8) -> Command {
    Command::SettleInvoice { hash: hash(payment), set_id: None, preimage: None, keep_intent: false }
}

/// Builds a complete (not partial) lookup result.
fn lookup_result(pending: Option<ChannelSnapshot>, found: Vec<(HtlcId, HtlcStatus)>) -> LookupResult {
    LookupResult { pending, is_partial: false, found }
}

fn tip(height: u32) -> ChainTip {
    ChainTip { height, hash: [7; 32], synced: true }
}

fn name(answer: &HtlcResponse) -> &'static str {
    match &answer.action {
        ResponseAction::Resume => "resume",
        ResponseAction::GuardedResume => "guard",
        ResponseAction::Settle { .. } => "settle",
        ResponseAction::Fail(_) => "fail",
        ResponseAction::Reject { .. } => "reject",
        ResponseAction::FailStale => "bury",
    }
}

fn unknown() -> ProposeError {
    ProposeError::Unknown("test".into())
}

fn unavailable() -> ProposeError {
    ProposeError::Unavailable("test".into())
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "cannot be Proposed")]
fn losing_a_proposal_breaks_an_invariant() {
    let mut rig = CoreFixture::up();
    rig.keep_proposals = true;
    rig.deliver(request(1, 0, 1_000));
    rig.core.proposals.clear();
    rig.run();
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "must not get the response")]
fn failing_a_proposed_htlc_without_a_decision_breaks_a_precondition() {
    let mut rig = CoreFixture::up();
    rig.keep_proposals = true;
    rig.deliver(request(1, 0, 1_000));
    let fail = ResponseAction::Fail(mux_raft::machine::model::FailReason::MppTimeout);
    rig.tell(|core, state, now| core.answer(HtlcId { chan_id: CHANNEL, htlc_id: 0 }, fail, state, now));
}
