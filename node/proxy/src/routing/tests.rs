mod counterparties;
mod decisions;
mod firewall;

use super::*;
use mux_machine::types::{PaymentHash, Preimage};
use muxd_front_node::{ChannelSnapshot, Commitment, NodeKind, guarded_resume};
use sha2::{Digest as _, Sha256};

const OPENER: ClientRole = ClientRole::Interceptor(0);
const FIREWALL: ClientRole = ClientRole::Interceptor(1);
const CHANNEL: u64 = 7;
const LIMIT: Duration = Duration::from_secs(5);
const HEIGHT: u32 = 800_000;
const EXPIRY: u32 = HEIGHT + 100;

/// A router with a required interceptor, followed by an optional one.
struct RouterFixture {
    router: HtlcRouter,
    now: Duration,
    clients: u64,
    /// The `RouterOutput::Served` notifications so far.
    served: Vec<(ClientId, bool)>,
}

impl RouterFixture {
    fn new() -> Self {
        let mut router = HtlcRouter::new(vec![WaitPolicy::Required, WaitPolicy::Optional(LIMIT)], true);
        router.block(HEIGHT);
        Self { router, now: Duration::ZERO, clients: 0, served: Vec::new() }
    }

    /// Creates a fixture in which HTLCs count as new rather than as replays: the first channel list is empty, and the
    /// channel has a later commitment.
    fn up() -> Self {
        let mut rig = Self::new();
        rig.list(&[], &[]);
        rig.router.committed(rig.now, CHANNEL, &Commitment { height: 1, incoming: vec![0] });
        rig
    }

    /// Supplies a channel list, and returns whether the router had requested one.
    fn try_list(&mut self, pending: &[u64], forwarded: &[u64]) -> bool {
        let is_asked = self.router.asks_for_list(self.now);
        let hash = |id: u64| PaymentHash(Sha256::digest(preimage(id)).into());
        let pending = pending.iter().map(|id| (*id, hash(*id))).collect();
        let listing = ChannelSnapshot {
            pending: [(CHANNEL, pending)].into(),
            commitments: [(CHANNEL, Commitment::default())].into(),
            ..ChannelSnapshot::default()
        };
        let forwarded = forwarded.iter().copied().map(key).collect();
        self.router.listed(self.now, Duration::ZERO, (&listing, &forwarded));
        is_asked
    }

    fn list(&mut self, pending: &[u64], forwarded: &[u64]) -> Vec<OutputSummary> {
        assert!(self.try_list(pending, forwarded), "the router did not request a channel list");
        self.sent()
    }

    fn connect(&mut self, role: ClientRole) -> ClientId {
        self.clients += 1;
        self.router.connect(self.now, ClientId(self.clients), role).unwrap();
        ClientId(self.clients)
    }

    fn deliver(&mut self, request: HtlcRequest) -> Vec<OutputSummary> {
        self.router.intercepted(self.now, Arc::new(request));
        self.sent()
    }

    fn answer(&mut self, client: ClientId, answer: Resolution) -> Vec<OutputSummary> {
        self.router.answered(self.now, client, Ok(answer));
        self.sent()
    }

    fn pass(&mut self, time: Duration) -> Vec<OutputSummary> {
        self.now += time;
        self.router.tick(self.now);
        self.sent()
    }

    fn sent(&mut self) -> Vec<OutputSummary> {
        let (mut sent, served) = (Vec::new(), &mut self.served);
        for output in self.router.take_outputs() {
            match output {
                RouterOutput::Served(client, is_served) => served.push((client, is_served)),
                other => sent.push(OutputSummary::from(other)),
            }
        }
        sent
    }
}

/// A `RouterOutput` reduced to what the tests compare.
#[derive(Clone, Debug, PartialEq)]
enum OutputSummary {
    Lnd(u64, ActionKind),
    /// A guarded resume.
    Guard(u64),
    Deliver(ClientId, u64),
    End(ClientId, String),
}

impl From<RouterOutput> for OutputSummary {
    fn from(output: RouterOutput) -> Self {
        match output {
            RouterOutput::Answer(answer) => {
                let id = answer.id.htlc_id;
                if answer.action == guarded_resume(&foreign(id)) {
                    Self::Guard(id)
                } else {
                    Self::Lnd(id, kind(&answer))
                }
            }
            RouterOutput::Deliver(client, request) => Self::Deliver(client, request.id.unwrap().htlc_id),
            RouterOutput::End(client, status) => Self::End(client, status.message().to_owned()),
            RouterOutput::Served(..) => unreachable!("`RouterFixture::sent` filters out these notifications"),
        }
    }
}

fn preimage(id: u64) -> [u8; 32] {
    Sha256::digest(id.to_be_bytes()).into()
}

fn key(id: u64) -> HtlcId {
    HtlcId { chan_id: CHANNEL, htlc_id: id }
}

/// Creates an HTLC that is not for the virtual node.
fn foreign(id: u64) -> HtlcRequest {
    HtlcRequest {
        id: Some(key(id)),
        payment_hash: Sha256::digest(preimage(id)).to_vec().into(),
        incoming_amount_msat: 1_001,
        outgoing_amount_msat: 1_000,
        incoming_expiry: EXPIRY,
        auto_fail_height: i32::try_from(EXPIRY - 19).unwrap(),
        outgoing_requested_chan_id: 700_000 << 40,
        ..HtlcRequest::default()
    }
}

/// Creates an HTLC for the virtual node.
fn ours(id: u64) -> HtlcRequest {
    HtlcRequest { outgoing_requested_chan_id: 9_000_000 << 40, ..foreign(id) }
}

fn on_chain(request: HtlcRequest) -> HtlcRequest {
    HtlcRequest { auto_fail_height: i32::try_from(EXPIRY).unwrap(), ..request }
}

fn resume_with(id: u64, changes: HtlcChanges) -> Resolution {
    Resolution::new(key(id), HtlcAction::Resume(changes))
}

fn resume(id: u64) -> Resolution {
    resume_with(id, HtlcChanges::default())
}

fn fail(id: u64) -> Resolution {
    Resolution::new(key(id), HtlcAction::Fail(None))
}

fn settle(id: u64) -> Resolution {
    Resolution::new(key(id), HtlcAction::Settle(Preimage(preimage(id))))
}

/// An [`HtlcAction`] without its data.
#[derive(Clone, Copy, Debug, PartialEq)]
enum ActionKind {
    Settle,
    Fail,
    Resume,
    ResumeModified,
}

use ActionKind::{Fail, Resume, ResumeModified, Settle};
use OutputSummary::{Deliver, End, Guard, Lnd};

fn kind(answer: &Resolution) -> ActionKind {
    match &answer.action {
        HtlcAction::Settle(_) => Settle,
        HtlcAction::Fail(_) => Fail,
        HtlcAction::Resume(changes) if *changes == HtlcChanges::default() => Resume,
        HtlcAction::Resume(_) => ResumeModified,
    }
}

#[test]
fn interceptors_get_an_htlc_in_order_until_one_settles_or_fails_it() {
    let mut rig = RouterFixture::up();
    let (opener, firewall) = (rig.connect(OPENER), rig.connect(FIREWALL));
    assert_eq!(rig.deliver(foreign(1)), [Deliver(opener, 1)]);
    assert_eq!(rig.answer(opener, resume(1)), [Deliver(firewall, 1)]);
    assert_eq!(rig.answer(firewall, resume(1)), [Lnd(1, Resume)]);
    assert_eq!(rig.deliver(foreign(2)), [Deliver(opener, 2)]);
    assert_eq!(rig.answer(opener, settle(2)), [Lnd(2, Settle)]);
    assert_eq!(rig.deliver(foreign(3)), [Deliver(opener, 3)]);
    assert_eq!(rig.answer(opener, resume(3)), [Deliver(firewall, 3)]);
    assert_eq!(rig.answer(firewall, fail(3)), [Lnd(3, Fail)]);
}

#[test]
fn htlc_modifications_accumulate_and_the_next_interceptor_sees_them() {
    let mut rig = RouterFixture::up();
    let (opener, firewall) = (rig.connect(OPENER), rig.connect(FIREWALL));
    rig.deliver(foreign(1));
    let changed = |out_amount_msat, record: u8| {
        let out_wire_custom_records = [(65_536 + u64::from(record), vec![record].into())].into();
        Ok(resume_with(1, HtlcChanges { in_amount_msat: 0, out_amount_msat, out_wire_custom_records }))
    };
    rig.router.answered(rig.now, opener, changed(900, 1));
    let outputs = rig.router.take_outputs();
    let [RouterOutput::Deliver(client, seen)] = &outputs[..] else { panic!("{outputs:?}") };
    assert_eq!((*client, seen.outgoing_amount_msat, seen.incoming_amount_msat), (firewall, 900, 1_001));
    rig.router.answered(rig.now, firewall, changed(0, 2));
    let outputs = rig.router.take_outputs();
    let [RouterOutput::Answer(Resolution { action: HtlcAction::Resume(answer), .. })] = &outputs[..] else {
        panic!("{outputs:?}")
    };
    assert_eq!((answer.out_amount_msat, answer.in_amount_msat), (900, 0));
    assert_eq!(answer.out_wire_custom_records.len(), 2);
}

#[test]
fn htlcs_wait_for_a_required_interceptor_and_skip_an_unavailable_optional_one() {
    let mut rig = RouterFixture::up();
    assert_eq!(rig.deliver(foreign(1)), []);
    assert_eq!(rig.pass(LIMIT * 100), []);
    let opener = rig.connect(OPENER);
    assert_eq!(rig.sent(), [Deliver(opener, 1)]);
    assert_eq!(rig.answer(opener, resume(1)), [Lnd(1, Resume)], "the optional interceptor is disconnected");
    let firewall = rig.connect(FIREWALL);
    rig.deliver(foreign(2));
    assert_eq!(rig.answer(opener, resume(2)), [Deliver(firewall, 2)]);
    assert_eq!(rig.pass(LIMIT / 2), []);
    assert_eq!(rig.pass(LIMIT / 2), [Lnd(2, Resume)], "the optional interceptor timed out");
    assert_eq!(rig.answer(firewall, fail(2)), [], "a late response is ignored without an error");
    // HTLCs wait for a required interceptor that disconnects, and skip an optional one.
    rig.deliver(foreign(3));
    rig.router.disconnect(rig.now, opener);
    assert_eq!(rig.sent(), []);
    let again = rig.connect(OPENER);
    assert_eq!(rig.sent(), [Deliver(again, 3)]);
    assert_eq!(rig.answer(again, resume(3)), [Deliver(firewall, 3)]);
    rig.router.disconnect(rig.now, firewall);
    assert_eq!(rig.sent(), [Lnd(3, Resume)]);
}

#[test]
fn htlcs_for_the_virtual_node_are_delivered_only_to_a_replica() {
    let mut rig = RouterFixture::new();
    let opener = rig.connect(OPENER);
    assert_eq!(rig.deliver(ours(1)), [], "no interceptor gets the cluster's HTLC");
    let replica = rig.connect(ClientRole::Replica { claim: 5 });
    assert_eq!(rig.sent(), [Deliver(replica, 1)]);
    let unknown = "forward does not exist: (Chan ID=0:0:7, HTLC ID=1)".to_owned();
    assert_eq!(rig.answer(opener, settle(1)), [End(opener, unknown)]);
    assert_eq!(rig.answer(replica, fail(1)), [Lnd(1, Fail)]);
}

#[test]
fn the_replica_with_the_latest_claim_gets_the_htlcs_and_a_replaced_one_may_only_settle() {
    let mut rig = RouterFixture::up();
    let first = rig.connect(ClientRole::Replica { claim: 5 });
    for id in 1..=4 {
        rig.deliver(ours(id));
    }
    let standby = rig.connect(ClientRole::Replica { claim: 3 });
    assert_eq!(rig.sent(), [], "a former link owner gets no HTLCs");
    let second = rig.connect(ClientRole::Replica { claim: 9 });
    assert_eq!(rig.sent(), [1, 2, 3, 4].map(|id| Deliver(second, id)));
    assert_eq!(rig.answer(first, fail(1)), []);
    assert_eq!(rig.answer(first, resume(1)), []);
    assert_eq!(rig.answer(first, settle(2)), [Lnd(2, Settle)]);
    assert_eq!(rig.answer(second, settle(2)), [], "a duplicate SETTLE is not an error");
    assert_eq!(rig.answer(second, settle(1)), [Lnd(1, Settle)]);
    assert_eq!(rig.answer(first, settle(1)), [], "LND already received the preimage");
    rig.router.disconnect(rig.now, second);
    assert_eq!(rig.sent(), [3, 4].map(|id| Deliver(first, id)), "the next replica takes over immediately");
    rig.router.disconnect(rig.now, first);
    assert_eq!(rig.sent(), [3, 4].map(|id| Deliver(standby, id)));
}

#[test]
fn a_fenced_replica_may_only_settle_the_htlcs_that_it_was_given() {
    let mut rig = RouterFixture::up();
    let old = rig.connect(ClientRole::Replica { claim: 500 });
    for id in 1..=2 {
        rig.deliver(ours(id));
    }
    rig.router.set_fenced(old, true);
    assert_eq!(rig.deliver(ours(3)), []);
    for answer in [fail(1), resume(1), settle(3)] {
        assert_eq!(rig.answer(old, answer), []);
    }
    assert_eq!(rig.answer(old, settle(1)), [Lnd(1, Settle)]);
    let hashes = rig.router.withdraw_from_fenced(&BTreeSet::new());
    assert_eq!(hashes, [ours(2).payment_hash]);
    assert!(rig.router.withdraw_from_fenced(&hashes.into_iter().collect()).is_empty());
    assert_eq!(rig.answer(old, settle(2)), []);
    let restored = rig.connect(ClientRole::Replica { claim: 5 });
    assert_eq!(rig.sent(), [2, 3].map(|id| Deliver(restored, id)));
    assert_eq!(rig.answer(restored, fail(2)), [Lnd(2, Fail)]);
    assert_eq!(rig.pass(Duration::ZERO), [End(old, "the proxy's fence has changed".into())]);
}

#[test]
fn a_replica_without_a_claim_is_served_only_while_no_replica_has_a_claim() {
    let mut rig = RouterFixture::up();
    let standby = ClientRole::Replica { claim: 0 };
    let [first, second, third] = [(); 3].map(|()| rig.connect(standby));
    rig.deliver(ours(1));
    assert_eq!(std::mem::take(&mut rig.served), [(first, true)], "the first replica stays active");
    rig.router.claimed(third, 7);
    assert_eq!(rig.sent(), [Deliver(third, 1)]);
    assert_eq!(std::mem::take(&mut rig.served), [(first, false), (third, true)]);
    rig.router.claimed(third, 0);
    assert_eq!(rig.sent(), [Deliver(first, 1)]);
    rig.router.disconnect(rig.now, first);
    assert_eq!(rig.sent(), [Deliver(second, 1)]);
    assert_eq!(rig.served, [(third, false), (first, true), (second, true)]);
}

#[test]
fn a_second_client_for_an_occupied_interceptor_or_exclusive_role_is_refused() {
    let mut rig = RouterFixture::up();
    rig.connect(OPENER);
    let standby = rig.connect(ClientRole::Replica { claim: 0 });
    let alone = rig.connect(ClientRole::Exclusive);
    rig.deliver(ours(1));
    assert_eq!(rig.sent(), [], "the HTLC is delivered only once");
    assert_eq!(rig.served, [(standby, true), (standby, false)], "the exclusive client takes over");
    let refused = |rig: &mut RouterFixture, role| {
        let refusal = rig.router.connect(rig.now, ClientId(99), role).unwrap_err();
        assert_eq!(refusal.message(), "interceptor already exists");
    };
    refused(&mut rig, OPENER);
    refused(&mut rig, ClientRole::Exclusive);
    rig.router.disconnect(rig.now, alone);
    rig.router.claimed(standby, 5);
    refused(&mut rig, ClientRole::Exclusive);
    rig.connect(FIREWALL);
}

#[test]
fn a_forward_that_may_be_a_replay_gets_a_guarded_resume_instead_of_a_failure() {
    let mut rig = RouterFixture::new();
    let (opener, firewall) = (rig.connect(OPENER), rig.connect(FIREWALL));
    for id in 1..=2 {
        assert_eq!(rig.deliver(foreign(id)), [], "a forward waits for the first channel list");
    }
    assert_eq!(
        rig.list(&[1, 2], &[1]),
        [Guard(1), Deliver(opener, 2)],
        "forwarded HTLC 1 skips the interceptors"
    );
    assert_eq!(rig.answer(opener, fail(2)), [Deliver(firewall, 2)], "a possible replay is not failed");
    assert_eq!(rig.answer(firewall, fail(2)), [Guard(2)]);
    rig.router.committed(rig.now, CHANNEL, &Commitment { height: 1, incoming: vec![1, 2, 3] });
    assert_eq!(rig.deliver(foreign(3)), [Deliver(opener, 3)], "a new HTLC needs no channel list");
    assert_eq!(rig.answer(opener, resume(3)), [Deliver(firewall, 3)]);
    assert_eq!(rig.answer(firewall, resume(3)), [Lnd(3, Resume)]);
    // The channel reconnects, and LND replays the HTLC.
    assert_eq!(rig.deliver(foreign(3)), []);
    rig.pass(Duration::from_secs(1));
    assert_eq!(rig.list(&[1, 2, 3], &[3]), [Guard(3)]);
}

#[test]
fn for_a_possible_replay_a_later_interceptors_settle_overrides_an_earlier_ones_fail() {
    let mut rig = RouterFixture::new();
    let (first, second) = (rig.connect(OPENER), rig.connect(FIREWALL));
    rig.deliver(foreign(1));
    assert_eq!(rig.list(&[1], &[]), [Deliver(first, 1)]);
    assert_eq!(rig.answer(first, fail(1)), [Deliver(second, 1)], "the second may have the preimage");
    assert_eq!(rig.answer(second, settle(1)), [Lnd(1, Settle)]);
    // No interceptor can have paid for a new HTLC yet, so the first interceptor's FAIL goes straight to LND.
    rig.router.committed(rig.now, CHANNEL, &Commitment { height: 1, incoming: vec![2] });
    assert_eq!(rig.deliver(foreign(2)), [Deliver(first, 2)]);
    assert_eq!(rig.answer(first, fail(2)), [Lnd(2, Fail)]);
}

#[test]
fn a_replayed_htlc_that_is_no_longer_pending_is_neither_resumed_nor_failed() {
    let mut rig = RouterFixture::new();
    let opener = rig.connect(OPENER);
    // LND replays three HTLCs. One is resolved, and one is already forwarded.
    for id in 1..=3 {
        rig.deliver(foreign(id));
    }
    assert_eq!(rig.list(&[2, 3], &[3]), [Deliver(opener, 2), Guard(3)]);
    assert_eq!(rig.pass(UNVERIFIED_TIMEOUT * 3), []);
    assert_eq!(rig.router.htlcs.keys().copied().collect::<Vec<_>>(), [key(2)]);
    // An HTLC with a listed index but a different payment hash is not pending.
    let mut other = foreign(2);
    other.payment_hash = Sha256::digest([9]).to_vec().into();
    rig.deliver(other);
    rig.pass(Duration::from_secs(1));
    assert_eq!(rig.list(&[2], &[]), []);
    assert!(rig.router.htlcs.is_empty());
}

#[test]
fn forwards_proceed_after_a_timeout_if_lnd_returns_no_channel_list() {
    let mut rig = RouterFixture::new();
    let opener = rig.connect(OPENER);
    assert!(rig.router.asks_for_list(rig.now));
    rig.deliver(foreign(1));
    assert_eq!(rig.pass(UNVERIFIED_TIMEOUT - Duration::from_secs(1)), []);
    assert_eq!(rig.pass(Duration::from_secs(1)), [Deliver(opener, 1)]);
    assert!(!rig.router.asks_for_list(rig.now), "a channel list query is already in flight");
    assert_eq!(rig.answer(opener, resume(1)), [Guard(1)]);
}

#[test]
fn a_waiting_possible_replay_gets_a_guarded_resume_before_lnd_auto_fails_it() {
    let mut rig = RouterFixture::new();
    rig.deliver(foreign(1));
    rig.deliver(foreign(2));
    assert_eq!(rig.list(&[1, 2], &[2]), [Guard(2)], "HTLC 1 waits for the required interceptor");
    rig.router.block(EXPIRY - 22);
    assert_eq!(rig.sent(), []);
    rig.router.block(EXPIRY - 21);
    assert_eq!(rig.sent(), [Guard(1)]);
}

#[test]
fn a_fail_response_that_closed_lnds_stream_twice_is_not_sent_again() {
    let mut rig = RouterFixture::new();
    for expected in [vec![Lnd(1, Fail)], vec![Lnd(1, Fail)], vec![]] {
        let replica = rig.connect(ClientRole::Replica { claim: 1 });
        rig.deliver(ours(1));
        assert_eq!(rig.answer(replica, fail(1)), expected);
        rig.router.stream_ended(rig.now, &Status::unknown("unable to find channel"));
        rig.sent();
    }
    let replica = rig.connect(ClientRole::Replica { claim: 1 });
    rig.deliver(ours(1));
    let message = Resolution::new(key(1), HtlcAction::Fail(Some(Failure::Message(Box::new([0; 292])))));
    assert_eq!(rig.answer(replica, message), [Lnd(1, Fail)], "an encrypted failure is always sent");
}

#[test]
fn without_a_cluster_htlcs_with_virtual_scids_go_to_the_interceptors() {
    let mut rig = RouterFixture::up();
    rig.router.has_cluster = false;
    let opener = rig.connect(OPENER);
    assert_eq!(rig.deliver(ours(1)), [Deliver(opener, 1)]);
}

#[test]
fn the_loss_of_lnds_stream_disconnects_all_clients_and_discards_their_responses() {
    let mut rig = RouterFixture::up();
    let (opener, replica) = (rig.connect(OPENER), rig.connect(ClientRole::Replica { claim: 1 }));
    rig.deliver(foreign(1));
    rig.deliver(ours(2));
    rig.answer(opener, resume(1));
    rig.router.stream_ended(rig.now, &Status::unavailable("LND is gone"));
    let gone = |client| End(client, "LND is gone".into());
    assert_eq!(rig.sent(), [gone(opener), gone(replica)]);
    assert_eq!(rig.answer(replica, settle(2)), [], "a response for the previous stream is dropped");
    rig.connect(OPENER);
    assert_eq!(rig.deliver(foreign(1)), []);
    assert_eq!(rig.list(&[1], &[1]), [Guard(1)]);
    assert_eq!(rig.router.clients_as(OPENER), 1);
}

#[test]
fn close_to_the_auto_fail_height_only_a_settle_is_sent_to_lnd() {
    let mut rig = RouterFixture::up();
    let (opener, replica) = (rig.connect(OPENER), rig.connect(ClientRole::Replica { claim: 1 }));
    for id in [1, 2] {
        rig.deliver(foreign(id));
    }
    for id in [11, 12] {
        rig.deliver(ours(id));
    }
    rig.router.block(EXPIRY - 21);
    assert_eq!(rig.answer(opener, fail(1)), []);
    assert_eq!(rig.answer(opener, resume(2)), []);
    assert_eq!(rig.answer(replica, fail(11)), []);
    assert_eq!(rig.answer(replica, settle(11)), [Lnd(11, Settle)]);
    rig.router.block(EXPIRY - 19);
    assert_eq!(rig.answer(replica, fail(12)), [], "a response to an auto-failed HTLC is ignored");
    assert!(rig.router.htlcs.is_empty());
}

#[test]
fn any_client_may_settle_an_on_chain_htlc_and_none_may_resume_or_fail_it() {
    let mut rig = RouterFixture::up();
    let (opener, firewall) = (rig.connect(OPENER), rig.connect(FIREWALL));
    let replica = rig.connect(ClientRole::Replica { claim: 1 });
    rig.deliver(foreign(1));
    assert_eq!(rig.deliver(on_chain(foreign(1))), [Deliver(opener, 1), Deliver(firewall, 1)]);
    assert_eq!(rig.answer(opener, resume(1)), [], "the off-chain response was in flight");
    let refusal = "cannot resume held htlc in the on-chain flow".to_owned();
    assert_eq!(rig.answer(opener, resume(1)), [End(opener, refusal)]);
    assert_eq!(rig.answer(firewall, settle(1)), [Lnd(1, Settle)]);
    rig.deliver(ours(2));
    assert_eq!(rig.deliver(on_chain(ours(2))), [Deliver(firewall, 2), Deliver(replica, 2)]);
    rig.router.block(EXPIRY - 1);
    assert_eq!(rig.answer(replica, fail(2)), [], "the off-chain response was in flight");
    assert_eq!(rig.answer(replica, settle(2)), [Lnd(2, Settle)]);
}

#[test]
fn a_new_htlc_that_no_replica_has_received_is_failed_back_after_two_minutes() {
    let mut rig = RouterFixture::new();
    rig.deliver(ours(1));
    rig.list(&[1], &[]);
    rig.router.committed(rig.now, CHANNEL, &Commitment { height: 1, incoming: vec![1, 2] });
    let replica = rig.connect(ClientRole::Replica { claim: 1 });
    rig.deliver(ours(2));
    rig.router.disconnect(rig.now, replica);
    rig.deliver(ours(3));
    rig.deliver(ours(4));
    rig.deliver(ours(1));
    rig.sent();
    assert_eq!(rig.pass(FAIL_BACK_AFTER - Duration::from_secs(1)), []);
    assert_eq!(rig.pass(Duration::from_secs(1)), [Lnd(3, Fail), Lnd(4, Fail)]);
    assert_eq!(rig.pass(FAIL_BACK_AFTER * 100), [], "a replica may have settled the others");
}

#[test]
fn the_replay_of_an_htlc_that_the_proxy_failed_back_is_failed_again_and_reaches_no_replica() {
    let mut rig = RouterFixture::up();
    rig.deliver(ours(1));
    assert_eq!(rig.pass(FAIL_BACK_AFTER), [Lnd(1, Fail)]);
    rig.connect(ClientRole::Replica { claim: 1 });
    assert_eq!(rig.deliver(ours(1)), [Lnd(1, Fail)]);
    rig.router.block(EXPIRY);
    assert!(rig.router.failed_back.is_empty());
}

#[test]
fn an_invalid_response_closes_only_that_clients_stream_with_lnds_error_text() {
    let wrong = |answer: Result<Resolution, Status>| {
        let mut rig = RouterFixture::up();
        let (opener, firewall) = (rig.connect(OPENER), rig.connect(FIREWALL));
        rig.deliver(foreign(1));
        rig.router.answered(rig.now, opener, answer);
        let sent = rig.sent();
        let [End(client, why)] = &sent[..] else { panic!("{sent:?}") };
        assert_eq!(*client, opener);
        let again = rig.connect(OPENER);
        assert_eq!(rig.sent(), [Deliver(again, 1)], "the HTLC is delivered again");
        assert_eq!(rig.answer(again, resume(1)), [Deliver(firewall, 1)]);
        why.clone()
    };
    assert_eq!(wrong(Err(Status::unknown("missing preimage"))), "missing preimage");
    assert_eq!(wrong(Ok(resume(2))), "forward does not exist: (Chan ID=0:0:7, HTLC ID=2)");
    assert_eq!(wrong(Ok(Resolution { id: key(1), ..settle(2) })), "preimage does not match hash");
}

#[test]
fn on_cln_a_shuffled_burst_is_failed_back_without_replicas_unless_it_predates_the_stream() {
    let mut rig = RouterFixture::new();
    rig.router.set_backend(NodeKind::Cln.properties());
    rig.list(&[1], &[]);
    for id in [4, 1, 2, 3] {
        rig.deliver(ours(id));
    }
    rig.pass(FAIL_BACK_AFTER / 2);
    rig.list(&[1, 2, 3, 4], &[]);
    assert_eq!(rig.pass(FAIL_BACK_AFTER / 2), [2, 3, 4].map(|id| Lnd(id, ActionKind::Fail)));
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "cannot be in the stage")]
fn waiting_for_a_disconnected_interceptor_breaks_an_invariant() {
    let mut rig = RouterFixture::up();
    let opener = rig.connect(OPENER);
    rig.deliver(foreign(1));
    rig.router.clients.remove(&opener);
    rig.sent();
}
