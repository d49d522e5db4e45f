//! Deliberate bugs, by which it is shown that the tests would find such.
//!
//! With the feature `mutants` all of them are built in, and none is in force but the one that the environment variable
//! [`VARIABLE`] names when the process first asks. Without the feature [`planted`] is constantly false and nothing of them
//! is left in the program: only `chaos` turns it on, for its program `mutants`, and nothing in production ever does.
//!
//! What stands at the places where they are planted is the wrong behaviour, and nothing else. What some of them need to know
//! for it is kept here, beside the list.

#[cfg(feature = "mutants")]
mod apply;
#[cfg(feature = "mutants")]
mod early_answer;

#[cfg(feature = "mutants")]
pub(crate) use apply::WrongApply;
#[cfg(feature = "mutants")]
pub(crate) use early_answer::EarlyAnswer;

/// Names the bug that is in force.
pub const VARIABLE: &str = "MUX_MUTANT";

macro_rules! mutants {
    ($($mutant:ident $name:literal $what:literal,)*) => {
        /// A deliberate bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Mutant {
            $(#[doc = $what] $mutant,)*
        }

        impl Mutant {
            /// All there are.
            pub const ALL: &[Self] = &[$(Self::$mutant,)*];

            /// What [`VARIABLE`] calls it.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$mutant => $name,)* }
            }

            /// What is wrong.
            #[must_use]
            pub const fn what(self) -> &'static str {
                match self { $(Self::$mutant => $what,)* }
            }
        }
    };
}

mutants! {
    AckBeforeSync "ack-before-fsync" "Entries and votes are acknowledged when they are written, before they are synced.",
    VoteNotPersisted "vote-not-persisted" "A vote is acknowledged and never written.",
    TruncateNotPersisted "truncate-not-persisted" "Entries that the leader's replace are cut off in memory and stay on disk.",
    CutAtOnce "cut-off-before-snapshot" "What a snapshot's installation cuts off leaves the disk before the snapshot is there.",
    OpenUnsynced "open-without-sync" "What a killed process wrote and did not sync is acknowledged by the next one, which does not sync it either.",
    PurgeTooFar "purge-one-too-far" "A purge deletes one entry more than the snapshot has.",
    SkipEntry "apply-skips-an-entry" "The last of several entries that are applied together is not.",
    SnapshotLacksLast "snapshot-drops-last" "A snapshot names its last entry and holds the state before it.",
    ArchiveNotSynced "archive-not-synced" "A snapshot gets its name before the archive that it names is durable.",
    ForgetDedupe "forget-dedupe" "A repeated request is executed again.",
    DedupeNotInSnapshot "dedupe-not-in-snapshot" "Snapshots lack the requests that were answered.",
    LocalClock "local-clock-in-apply" "Entries are applied at the time of the replica's own clock.",
    StaleRead "stale-read" "A linearizable read is answered from the applied state as it is.",
    AnswerBeforeCommit "answer-before-commit" "The leader answers what the entry will do when it is committed, before it is.",
    AnswerBeforeApply "answer-before-apply" "A proposer is answered before the entry is applied at its replica.",
    WipedReplicaVotes "wiped-replica-votes" "A replica that lost its disk goes on under its old id as if it founded the cluster, and no message is refused for the disk it comes from.",
    LevelTooEarly "level-raised-too-early" "The feature level rises before every member knows it.",
    CancelAfterDecision "cancel-after-decision" "An invoice is cancelled although it was decided to settle its set.",
    DeadLinkSettles "dead-link-completes-set" "A set is settled although the link of one of its HTLCs is down.",
    SettleUndecided "settle-before-decision" "A link settles an HTLC that the log knows before its set is decided.",
    DeadlineAtExpiry "deadline-at-expiry" "Sets are decided, and kept waiting, until their HTLCs expire, as if LND did not fail them before.",
    WaitsPastDeadline "waits-past-deadline" "A set that was not decided before its deadline is not failed then.",
    TimeOfOne "time-of-one-clock" "The leader sets log time by its own wall clock, whatever those of the others show.",
    MppTimeoutEarly "mpp-timeout-early" "A set that is incomplete is failed after half of the time that its payer has.",
    RefusesInTime "refuses-with-blocks-left" "HTLCs with all the blocks that their invoice asks for are refused as if they had too few.",
    UnderpaidSettles "underpaid-settles" "A set is complete when half of what its payer announced is there.",
    FailsWithoutQuorum "fails-without-quorum" "A link without a quorum fails what it cannot propose, and does not hold it.",
    ForwardsWait "forwards-wait-for-log" "HTLCs for others pass only over a stream that the log knows already.",
    PartOfSetSettles "settle-part-of-set" "The decision settles all HTLCs of the set but the first.",
    SettledUnconfirmed "settled-without-lnd" "An invoice is called settled when it is decided, before LND confirmed anything.",
    TrustsOnChainRecord "trusts-on-chain-record" "An HTLC counts as received because LND records it as settled on chain, although the peer timed it out.",
    GhostsCount "ghosts-count" "HTLCs that LND offers count though they ended long ago.",
    CountsUnlisted "counts-unlisted" "HTLCs that may have ended long ago count while LND does not say whether they are there.",
    BadWords "refuses-in-bad-words" "What is refused for a trouble of the cluster's is failed as if the virtual node were broken.",
    InfoIsLife "get-info-is-life" "An LND node that does not tell its tip is taken for dead.",
    WaitsForLog "waits-for-assignment" "The stream of an owner that has died is taken only by whom the log names.",
    ElectsAlone "elects-alone" "Whoever loses its connection to the leader calls an election, whatever the others see.",
    LateClaimTakes "late-claim-takes" "A claim of a link takes it from whoever had the stream after the claimant looked.",
    OldTipIsPresent "old-tip-is-present" "A set is decided by an old height as if no block had been found since.",
    FailsByGuess "fails-by-guess" "Sets fail for their deadline by blocks that may have been found, not by those that were.",
    RefusesWithoutHeight "refuses-without-height" "HTLCs are refused while no height is known to judge them by.",
    ReplayUnbarred "replay-without-barrier" "A link answers HTLCs from the state that it has, however far it lags behind.",
    RefusesAtOnce "refuses-at-once" "What is refused for a trouble of the cluster's is given back at once, to payers who try again at once.",
    BuriesAtOnce "buries-at-once" "HTLCs that ended long ago are answered while others wait in their channels.",
    AllClose "all-close-channels" "Every replica closes the channel of an endangered HTLC, not the owner of its link alone.",
    LinksPileUp "links-pile-up" "Links are given to replicas however many these have.",
    GivesAllAtOnce "gives-all-at-once" "A replica that stops gives all its links away at the same time.",
    RestingUnknown "resting-is-unknown" "An open invoice that rests in the archive is taken for unknown when somebody pays it.",
    RestsForEver "rests-for-ever" "An open invoice that rests in the archive never expires.",
    ForgetsUndelivered "forgets-undelivered" "What a webhook's receiver has not taken when the leader dies is not delivered by the next one.",
    WakesTwice "wakes-twice" "An invoice that came back from its rest comes back once more when its time is over.",
    ProxyShowsOurs "proxy-shows-ours" "A proxy offers the cluster's HTLCs to other interceptors first.",
    ProxyKeepsStreams "proxy-keeps-streams" "A proxy keeps its clients' streams when LND has ended its own.",
    ProxyPassesLate "proxy-passes-late" "A proxy passes refusals on that LND hears too late.",
    ProxyHearsReplaced "proxy-hears-replaced" "A proxy takes refusals from a replica in whose place another one is served.",
    ProxyFailsAgain "proxy-fails-again" "A proxy lets an interceptor fail what LND has sent on before.",
    ProxyForgetsShown "proxy-forgets-shown" "A proxy gives back what replicas have seen, too, and soon, while none is there.",
    ProxyServesFirst "proxy-serves-first" "A proxy goes on with the replica that came first, whatever the others claim.",
    ProxyAsksNoMore "proxy-asks-no-more" "A proxy asks nobody else about an HTLC that comes again once an interceptor has refused it.",
    ProxyAnswersGhosts "proxy-answers-ghosts" "A proxy answers HTLCs that LND offers again though they ended long ago.",
    PassesProxyOver "passes-proxy-over" "While a proxy is away replicas call LND itself, whoever else intercepts there.",
    HoldFailsOnChain "hold-fails-on-chain" "An accepted hold invoice is failed when one of its parts goes on chain.",
    HoldWaitsForChannels "hold-waits-for-channels" "The preimage of an accepted hold invoice is not decided until its links and channels are up.",
    HoldDropsLostPart "hold-drops-lost-part" "An accepted hold invoice returns to OPEN when one of its parts is lost.",
    ClosesTooLate "closes-too-late" "The protective force-close happens after LND has started to fail replays by itself.",
    PreimageNotStored "preimage-not-stored" "LND is not given the preimage before a protective force-close.",
    MarginAdvancesDeadline "margin-advances-deadline" "A larger margin_blocks advances the deadline of sets that are already accepted.",
    ReportsRealExpiry "reports-real-expiry" "LND's API reports an expiry height from which applications compute a deadline that is too late.",
    LinkResumesReplay "link-resumes-replay" "A link resumes a replayed forward without the guard against a second outgoing HTLC.",
    ProxyResumesReplay "proxy-resumes-replay" "A proxy resumes a replayed forward without the guard against a second outgoing HTLC.",
}

impl Mutant {
    /// By its name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|mutant| mutant.name() == name)
    }
}

/// Whether this bug is in force.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
#[must_use]
pub const fn planted(_mutant: Mutant) -> bool {
    false
}

/// Whether this bug is in force.
///
/// # Panics
/// [`VARIABLE`] names none.
#[cfg(feature = "mutants")]
#[must_use]
pub fn planted(mutant: Mutant) -> bool {
    static PLANTED: std::sync::OnceLock<Option<Mutant>> = std::sync::OnceLock::new();
    let named = || {
        let name = std::env::var(VARIABLE).ok()?;
        Some(Mutant::named(&name).expect("the variable names a mutant: whoever set it knows them"))
    };
    *PLANTED.get_or_init(named) == Some(mutant)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[cfg(not(feature = "mutants"))]
    #[test]
    fn without_the_feature_none_can_be_planted() {
        // A constant, so that the compiler removes what stands behind it.
        const { assert!(!planted(Mutant::AckBeforeSync) && !planted(Mutant::ReplayUnbarred)) };
        assert!(Mutant::ALL.iter().all(|mutant| !planted(*mutant)));
    }

    #[test]
    fn each_has_a_name_of_its_own() {
        let names: BTreeSet<&str> = Mutant::ALL.iter().map(|mutant| mutant.name()).collect();
        assert_eq!(names.len(), Mutant::ALL.len());
        assert!(Mutant::ALL.iter().all(|mutant| Mutant::named(mutant.name()) == Some(*mutant)));
        assert_eq!(Mutant::named("none"), None);
    }
}
