//! Coverage conditions that a set of runs must reach. A simulation that never hits the difficult cases proves nothing.

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

macro_rules! conditions {
    ($($condition:ident $need:ident $text:literal,)*) => {
        /// A situation that the simulation should reach.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub enum Condition {
            $(#[doc = $text] $condition,)*
        }

        impl Condition {
            /// All conditions.
            pub const ALL: &[Self] = &[$(Self::$condition,)*];

            /// Returns the condition's description.
            #[must_use]
            pub const fn text(self) -> &'static str {
                match self { $(Self::$condition => $text,)* }
            }

            /// Returns the condition's requirement level.
            #[must_use]
            pub const fn need(self) -> CoverageLevel {
                match self { $(Self::$condition => CoverageLevel::$need,)* }
            }
        }
    };
}

/// Determines which batches of seeds must reach a coverage condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CoverageLevel {
    /// Required in every batch of seeds that counts as a full test.
    Required,
    /// Rare, so required only in large batches of seeds.
    InMany,
    /// Required in every batch of `--disaster` seeds that counts as a full test.
    Disaster,
    /// Required in every batch of `--all-at-once` seeds that counts as a full test.
    AllAtOnce,
}

// Extend this list when you add hosts or faults. Each line has a name, a requirement level and a description. The
// descriptions are also the keys of `happened` in the output of `simulate --json`.
conditions! {
    Killed Required "a replica was killed and came back",
    LeaderKilled Required "the leader was killed",
    PowerCut Required "a replica lost its power and came back",
    UnsyncedLost Required "a power cut took something that was written and not synced",
    BatchTorn InMany "a power cut left a part of a batch",
    Partitioned Required "the cluster was cut in two",
    OneWay Required "messages passed in one direction only",
    LeaderCutOff Required "the leader was on the smaller side, and the others elected another",
    Paused Required "a replica stood still for longer than an election",
    LeaderPaused Required "the leader stood still for longer than an election",
    ConnectionsBroken Required "connections broke between replicas that ran on",
    Duplicated Required "a request arrived twice",
    AnswerLost Required "an answer was lost, with its connection, after the request was heard",
    Overtaken Required "a request arrived after one that the same caller sent later, over another connection",
    SlowLink Required "messages between two replicas were slow",
    ClockJumped Required "a replica's wall clock jumped",
    DiskFailed Required "a replica's disk failed and its replica stopped",
    DiskFull Required "a replica's disk was full and its replica stopped",
    DiskSlow Required "a disk took longer than an election",
    SnapshotInstalled Required "a replica caught up by snapshot",
    TermsPassed Required "several elections were won in one run",
    UnknownOutcome Required "a proposal ended with its outcome unknown",
    DiedWithProposals Required "the leader died with proposals under way",
    CommittedByFollower Required "a proposal made at a follower was committed",
    ReadByFollower Required "a linearizable read was answered by a follower",
    CrashedAtPoint Required "a replica died at a named point of its code",
    DiedInInstall Required "a replica died while it took a snapshot",
    WipedRefused Required "a replica that lost its disk was refused under its old id",
    Replaced Required "a replica joined, was promoted, and took the place of one that was removed",
    CameBack Required "a replica that lost its disk came back by its name, and voted in place of its former self",
    LostAgain Required "a replica that came back lost its disk again before it voted",
    FoundedShort Required "an order founded the cluster while a first member was away",
    RemovedAlive Required "a replica was removed while it ran, under load",
    Regrown Required "one that had been removed joined again under another id, and voted",
    TailReplaced Required "a replica died when a tail that only it had was being replaced",
    OwnerLags Required "the owner of a link lagged behind when its stream broke",
    WaitedForLink Required "a complete set waited for a link that was down",
    VersionsMixed Required "replicas of two versions ran under load",
    LevelRose Required "the feature level rose after an upgrade under load",
    AllDown InMany "no replica was running",
    DiedDecided Required "the leader died between a decision and its first answer",
    TakenAtOnce Required "the process of a link's owner died, and its stream was taken at once",
    Left Required "a replica gave its links away, and ended",
    LeftWithLinks Required "a replica that was to end had several links to give away",
    LinkMoved Required "a link moved with HTLCs in flight",
    LinkDegraded InMany "a link was degraded",
    LndDiedHolding Required "an LND node died while it held HTLCs",
    LndFailedOver Required "an LND node died while it held HTLCs, and its standby became the leader",
    LndRestartedHolding Required "an LND node was restarted while it held HTLCs",
    LndStoodStill Required "an LND node stood still while it held HTLCs",
    CutHolding Required "connections to an LND node were reset or stalled while it held HTLCs",
    StormHolding Required "the peers of an LND node flapped while it held HTLCs",
    ClosedWithHtlcs Required "a channel with HTLCs was closed by force",
    Rescued Required "the cluster closed a channel whose peer took preimages and signed nothing",
    Outbid InMany "a peer timed out an HTLC that LND was claiming on chain",
    FinalUnheard Required "an HTLC ended, nobody was told, and the cluster found out",
    Reorganised Required "the chain lost blocks while HTLCs were held",
    BackendStopped Required "the chain backend of an LND node stood still",
    CaughtUp Required "LND nodes caught up with thousands of blocks",
    GhostDelivered Required "LND delivered an HTLC of ours that had ended",
    RevocationWithheld Required "a peer caused a replay of a forward, settled it and withheld its revocation",
    GhostForward InMany "LND delivered an HTLC for somebody else that had ended",
    NeverDelivered InMany "LND had an HTLC and did not deliver it any more",
    OwnerCutOff Required "a replica was cut off from the LND node whose link it had, and from nothing else",
    ToldAgain Required "a webhook's receiver was told again of what it had",
    SetOverNodes Required "a set over several LND nodes was decided",
    SetTimedOut Required "an incomplete set was failed",
    SetDisplaced Required "an incomplete set was failed early because its channel's share was full",
    PartDisplaced InMany "a part of a full set was failed to make room for a larger one",
    CompetingSetLost Required "an incomplete set was failed because a set with another total was complete",
    UnneededPartFailed Required "a part that a complete set did not need or could not settle was failed",
    AcceptedCanceled Required "an accepted set was cancelled",
    AcceptedTimedOut InMany "an accepted set found nobody to decide",
    DeadlineMet Required "a set was failed because blocks ran short",
    UndecidedOnChain InMany "an undecided part went on chain, and was failed",
    DecidedOnChain Required "a decided HTLC went on chain and was settled there",
    Partial InMany "LND lost a part of a decided set",
    SettledAgain Required "a SETTLE was sent again",
    SettleRescued Required "LND had taken a SETTLE and lost it, and was given it again",
    FailRescued Required "LND had taken a FAIL and lost it, and was given it again",
    Replayed Required "an HTLC was replayed and answered",
    CompletedByReplay Required "a set was completed by an HTLC that was replayed",
    FailedAndClaimed InMany "an LND node claimed on chain what the cluster had failed",
    FailedByLnd InMany "LND failed a held HTLC by itself",
    FailedEarly InMany "LND failed a held HTLC a block before it had to",
    Overpaid Required "more than asked for was taken",
    AnyAmountPaid Required "an invoice was paid that named no amount",
    StatelessPaid Required "an invoice was paid that nobody had stored",
    BlindedPaid Required "an invoice was paid over blinded paths",
    BlindedFailed Required "the cluster failed a payment over blinded paths",
    TwoPhasePaid Required "an application settled what had been accepted",
    HeldPaid Required "an application brought the preimage of what was held, and was paid",
    HeldReturned Required "an application cancelled what was held, and it was given back",
    HoldCollectedOnChain Required "a part of a hold invoice was collected on chain from a hostile payer",
    HoldLostDust Required "a hostile payer took back the dust part of a hold invoice, and the other part was collected",
    GivenPaid Required "an invoice with an application's own preimage was paid",
    CanceledInFlight Required "an invoice was cancelled while it was paid, and all was failed",
    PaidAgain Required "who paid a paid invoice again got it back",
    ProbeFailed Required "who did not do what the invoice says got it back",
    ExpiredFailed Required "who paid too late got it back",
    Forwarded Required "an HTLC for somebody else passed",
    ForwardRefused Required "a firewall refused a forward",
    ForwardQueued Required "a firewall queued a forward and released it",
    OldHeight Required "an invoice was decided when its node had not told its height for more than a minute",
    NoHeight Required "an HTLC waited because no height was known yet",
    LateClaim Required "a stream was claimed by a replica that had lost it",
    ForwardedWithoutLeader Required "an HTLC for somebody else passed while nobody led",
    SendSucceeded Required "an outgoing payment succeeded",
    SendPartlySettled Required "the payee of an outgoing payment settled only one of its parts",
    SendThroughProxy Required "an outgoing payment succeeded through a proxy",
    SendTracked Required "an application learned by tracking that its payment had succeeded",
    SendNotFound Required "an application tracked a payment after an error and got NOT_FOUND",
    SendAfterRefund Required "an outgoing payment succeeded after an application had refunded the same hash",
    SendRerouted Required "an outgoing payment succeeded after it had failed at another front node",
    SendForeign Required "an outgoing payment ended with the success of another client of a front node",
    SendTracksReport InMany "an attempt only tracked the payment that a front node had reported",
    SendOverBudget Required "a budget refused an outgoing payment",
    SendFenced Required "the fence ended an attempt whose request LND had not recorded",
    SendExpired Required "LND refused a send request because its macaroon had expired",
    SendCanceled Required "an attempt was cancelled because its caller or its sender had disconnected",
    SendCanceledByCaller InMany "a payment failed after its caller had canceled it",
    SendAbandoned InMany "a payment stayed INITIATED until LND was restarted",
    SenderKilled Required "a replica was killed between the commit of an attempt and its request",
    SenderPaused Required "a replica was paused between the commit of an attempt and its request",
    KeyRaced Required "an idempotency key paid one of several invoices that its calls had fetched",
    KeyRetried Required "an idempotency key paid although one of its calls failed or timed out",
    InternalPaid Required "an internal payment succeeded",
    InternalHoldPaid Required "an internal payment was held, and its payee settled it",
    ReservedRefusedHtlc Required "an outside HTLC arrived while an internal payment had reserved its invoice",
    AllDownHolding AllAtOnce "all replicas were down while a node held HTLCs",
    AllPausedHolding AllAtOnce "all replicas were paused while a node held HTLCs",
    AllIsolatedHolding AllAtOnce "no replica reached another while a node held HTLCs",
    AllDisksBadHolding AllAtOnce "the disks of all replicas were full, failing or slow while a node held HTLCs",
    AllDiedDecided AllAtOnce "all replicas died between a decision and the end of its settlement",
    AllClocksAhead AllAtOnce "the clocks of the leader and all other replicas were hours ahead",
    AllProxiesDied AllAtOnce "all proxies died while a node held HTLCs",
    AllProxiesPaused AllAtOnce "all proxies were paused while a node held HTLCs",
    AllJournalsFull AllAtOnce "the disks of all receipt journals filled up while a node held HTLCs",
    RestoredWithoutGap Disaster "a restore without gaps left the open invoices payable",
    VoidedWithoutGap Disaster "a restore without gaps cancelled the open invoices",
    BackupRestoredTwice Disaster "the same backup was restored after two disasters",
    RestoredClusterRestored Disaster "the backup of a restored cluster was restored",
    RestoredClusterGrew Disaster "a replica joined a restored cluster",
    BaseRestored Disaster "a cluster was restored from the base in a copy of the Raft log, without a backup",
    RestartedWithOneProxy Disaster "after a restart of everything, the cluster served again with one slow proxy",
    RestartedOnFullVolumes Disaster "the cluster served again after its proxies' volumes were nearly full for weeks",
    ReplayCompared Disaster "the state after a replay of the Raft log was compared with the lost cluster's",
    OldMajorityFenced Disaster "the majority of the lost cluster returned, and was fenced",
    MistakenRestoreRefused Disaster "a restore was refused, because the cluster had a quorum",
    RollbackSuspended Disaster "a majority of the volumes was put back, and the cluster stayed suspended across a restart",
    RollbackHarmless Disaster "all replicas restarted with at most a minority of old volumes, and the cluster served",
    RestoredClusterRolledBack Disaster "a restored cluster was suspended after a rollback",
    SettledWithoutReplicas Disaster "a decided HTLC was unfinished while all replicas were down beyond its expiry",
    ProxyWiped Disaster "a proxy lost its directory",
    JournalReadLate Disaster "a journal that turned up after a restore closed its gap",
    PaymentRecovered Disaster "a restore recovered a payment from a journal",
    BlindedRestored Disaster "an invoice that was paid over blinded paths before a restore was in the books after it",
    AnnouncedAgain Disaster "a restore listed payments that it announces again",
    PaymentLostInGap Disaster "the books lacked a payment in a reported gap",
    GapAccepted Disaster "every subscriber got an error for a gap, and the operator accepted it",
    RepeatRefused Disaster "a second payment of an invoice that was paid before a restore failed",
    HoldForceClosed Disaster "the payer of an accepted hold invoice force-closed its channel",
    HoldSettledAfterRestore Disaster "a hold invoice was accepted before a disaster and settled after it",
    InternalAwaitedCopy Disaster "all replicas were lost while an internal payment waited for a proxy's copy of its entry",
    InternalRestored Disaster "a restore without a gap followed the success of an internal payment",
    InternalLostInGap Disaster "the books lacked an internal payment in a reported gap",
    KeyRestored Disaster "a paid idempotency key got an answer before and after a restore",
    KeyLost Disaster "a restored cluster refused a paid idempotency key that it did not know",
    SquatterDisplaced Disaster "a stateless invoice was paid although a hold invoice had its hash",
    SquatterKept Disaster "a hold invoice with the hash of a stateless invoice was settled",
}

/// The number of times each condition was reached. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    counts: Arc<Mutex<CoverageCounts>>,
}

/// The number of times each condition was reached. Conditions that were never reached are absent.
pub type CoverageCounts = BTreeMap<Condition, u64>;

impl Coverage {
    /// Records that a condition was reached.
    pub fn met(&self, condition: Condition) {
        self.met_times(condition, 1);
    }

    /// Records a condition if it was `reached`.
    pub fn met_if(&self, condition: Condition, reached: bool) {
        self.met_times(condition, u64::from(reached));
    }

    /// Records that a condition was reached `times` times.
    pub fn met_times(&self, condition: Condition, times: u64) {
        if times > 0 {
            *self.counts.lock().entry(condition).or_default() += times;
        }
    }

    /// Returns the counts so far.
    #[must_use]
    pub fn counts(&self) -> CoverageCounts {
        self.counts.lock().clone()
    }

    /// Adds the counts of another run.
    pub fn add(&self, counts: &CoverageCounts) {
        for (condition, times) in counts {
            self.met_times(*condition, *times);
        }
    }

    /// Returns the conditions at this requirement level that were never reached.
    #[must_use]
    pub fn missing(&self, need: CoverageLevel) -> Vec<Condition> {
        let counts = self.counts.lock();
        let never = |condition: &&Condition| condition.need() == need && !counts.contains_key(condition);
        Condition::ALL.iter().filter(never).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coverage_is_complete_when_all_required_conditions_are_met() {
        let (all, part) = (Coverage::default(), Coverage::default());
        for condition in Condition::ALL.iter().filter(|condition| condition.need() == CoverageLevel::Required)
        {
            if *condition == Condition::Paused { part.met(*condition) } else { all.met(*condition) }
        }
        assert_eq!(all.missing(CoverageLevel::Required), [Condition::Paused]);
        all.add(&part.counts());
        assert_eq!(all.missing(CoverageLevel::Required), []);
        let rare = all.missing(CoverageLevel::InMany);
        assert!(rare.contains(&Condition::BatchTorn), "never met: {rare:?}");
    }
}
