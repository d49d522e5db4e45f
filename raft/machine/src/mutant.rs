//! Deliberate bugs (mutants) for mutation testing: they show that the tests would detect such bugs.
//!
//! The `mutants` feature compiles all of them in. Only the one named by the environment variable [`VARIABLE`], which is
//! read on first use, is active. Without the feature, [`planted`] is a constant `false` and the compiler removes the
//! mutants. Only the `mutants` program in `chaos` enables the feature; production builds never do.
//!
//! The code at each mutation site contains only the wrong behaviour.

/// The environment variable that selects the active mutant.
pub const VARIABLE: &str = "MUX_MUTANT";

macro_rules! mutants {
    ($($mutant:ident $name:literal $what:literal,)*) => {
        /// A deliberate bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Mutant {
            $(#[doc = $what] $mutant,)*
        }

        impl Mutant {
            /// All mutants.
            pub const ALL: &[Self] = &[$(Self::$mutant,)*];

            /// Returns the name that selects this mutant in [`VARIABLE`].
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$mutant => $name,)* }
            }

            /// Returns a description of the bug.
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
    TruncateNotPersisted "truncate-not-persisted" "Entries that conflict with the leader's are truncated in memory but stay on disk.",
    CutAtOnce "cut-off-before-snapshot" "Entries truncated for a snapshot installation are deleted from disk before the snapshot is durable.",
    OpenUnsynced "open-without-sync" "A restarted replica acknowledges the unsynced writes of its killed predecessor without syncing them.",
    PurgeTooFar "purge-one-too-far" "A purge deletes one entry more than the snapshot covers.",
    SkipEntry "apply-skips-an-entry" "The last entry of an apply batch is skipped.",
    SnapshotLacksLast "snapshot-drops-last" "A snapshot contains the state from before the last entry that it claims to cover.",
    ArchiveNotSynced "archive-not-synced" "A snapshot is finalized before the archive records that it references are durable.",
    ForgetDedupe "forget-dedupe" "A repeated request is executed again.",
    DedupeNotInSnapshot "dedupe-not-in-snapshot" "Snapshots omit the table that deduplicates requests.",
    LocalClock "local-clock-in-apply" "Entries are applied with the replica's local wall-clock time instead of log time.",
    StaleRead "stale-read" "A linearizable read is served from the local state without a read barrier.",
    AnswerBeforeCommit "answer-before-commit" "The leader returns an entry's predicted reply before the entry is committed.",
    AnswerBeforeApply "answer-before-apply" "A proposal returns before its entry is applied on the proposing replica.",
    WipedReplicaVotes "wiped-replica-votes" "A replica that lost its disk votes under its old id as if the cluster were new, and store ids in messages are not checked.",
    LevelTooEarly "level-raised-too-early" "The feature level is raised before every member supports it.",
    CancelAfterDecision "cancel-after-decision" "An invoice is cancelled after the decision to settle its HTLC set.",
    DeadLinkSettles "dead-link-completes-set" "A set is settled although the link of one of its HTLCs is down.",
    SettleUndecided "settle-before-decision" "A link settles a recorded HTLC before the decision to settle its set.",
    DeadlineAtExpiry "deadline-at-expiry" "Sets are held and can be settled until their HTLCs expire, ignoring LND's earlier auto-fail height.",
    WaitsPastDeadline "waits-past-deadline" "An undecided set is not failed at its deadline.",
    TimeOfOne "time-of-one-clock" "The leader sets log time by its own wall clock, ignoring the clocks of the other replicas.",
    MppTimeoutEarly "mpp-timeout-early" "An incomplete set is failed after half of the MPP timeout.",
    RefusesInTime "refuses-with-blocks-left" "HTLCs that meet the invoice's final CLTV delta are rejected as expiring too soon.",
    UnderpaidSettles "underpaid-settles" "A set counts as complete when half of the announced total amount has arrived.",
    FailsWithoutQuorum "fails-without-quorum" "A link without a quorum fails the HTLCs that it cannot propose instead of holding them.",
    ForwardsWait "forwards-wait-for-log" "Forwarded HTLCs are resumed only after the stream is recorded in the Raft log.",
    PartOfSetSettles "settle-part-of-set" "The decision settles all HTLCs of the set but the first.",
    SettledUnconfirmed "settled-without-lnd" "An invoice is reported as settled at the settle decision, before LND has confirmed it.",
    TrustsOnChainRecord "trusts-on-chain-record" "An HTLC counts as received because LND records it as settled on chain, although the peer timed it out.",
    GhostsCount "ghosts-count" "HTLCs that LND replays count towards a set although they were resolved long ago.",
    CountsUnlisted "counts-unlisted" "Possibly stale HTLCs count towards a set before LND has confirmed that they are pending.",
    BadWords "refuses-in-bad-words" "HTLCs rejected because of a cluster problem get a failure code that blames the virtual node.",
    InfoIsLife "get-info-is-life" "An LND node that does not report its chain tip is treated as down.",
    WaitsForLog "waits-for-assignment" "When a link owner dies, standbys wait for an assignment in the Raft log before taking its stream.",
    ElectsAlone "elects-alone" "A replica that loses its connection to the leader starts an election without confirmation from a majority.",
    LateClaimTakes "late-claim-takes" "A stale link claim takes the link from a replica that acquired the stream in the meantime.",
    OldTipIsPresent "old-tip-is-present" "A set is decided with a stale block height, as if no block had been found since.",
    FailsByGuess "fails-by-guess" "Sets are failed for their deadline based on the estimated block height instead of the confirmed one.",
    RefusesWithoutHeight "refuses-without-height" "HTLCs are rejected while no block height is known to validate them against.",
    ReplayUnbarred "replay-without-barrier" "A link resolves HTLCs from its local state without a read barrier, however far behind it is.",
    RefusesAtOnce "refuses-at-once" "HTLCs rejected because of a cluster problem are failed back without delay, so payers retry immediately.",
    BuriesAtOnce "buries-at-once" "A link responds to stale HTLC replays while other HTLCs are still pending on the same channel.",
    AllClose "all-close-channels" "Every replica force-closes the channel of an at-risk HTLC, instead of only the link owner.",
    LinksPileUp "links-pile-up" "Links are assigned without regard to how many each replica already owns.",
    GivesAllAtOnce "gives-all-at-once" "A replica that shuts down hands over all its links at the same time.",
    RestingUnknown "resting-is-unknown" "An archived unpaid invoice is treated as unknown when a payment for it arrives.",
    RestsForEver "rests-for-ever" "An archived unpaid invoice never expires.",
    ForgetsUndelivered "forgets-undelivered" "A new leader does not deliver the webhook events that were still undelivered when the old leader died.",
    WakesTwice "wakes-twice" "An unpaid invoice that was already loaded from the archive is loaded again when it expires.",
    ProxyShowsOurs "proxy-shows-ours" "A proxy delivers the cluster's HTLCs to other interceptors first.",
    ProxyKeepsStreams "proxy-keeps-streams" "A proxy keeps its clients' streams open after LND has closed the upstream one.",
    ProxyPassesLate "proxy-passes-late" "A proxy forwards fail responses that reach LND too late.",
    ProxyHearsReplaced "proxy-hears-replaced" "A proxy accepts fail responses from a replica that another one has replaced.",
    ProxyFailsAgain "proxy-fails-again" "A proxy lets an interceptor fail an HTLC that LND has already forwarded.",
    ProxyForgetsShown "proxy-forgets-shown" "While no replica is attached, a proxy quickly fails back even the HTLCs that a replica has already seen.",
    ProxyServesFirst "proxy-serves-first" "A proxy keeps serving the replica that attached first, ignoring the claims of the others.",
    ProxyAsksNoMore "proxy-asks-no-more" "A proxy does not pass a replayed HTLC to further interceptors once one interceptor has rejected it.",
    ProxyAnswersGhosts "proxy-answers-ghosts" "A proxy responds to HTLCs that LND replays although they were resolved long ago.",
    PassesProxyOver "passes-proxy-over" "While a proxy is down, replicas connect to LND directly, even if other interceptors use that node.",
    HoldFailsOnChain "hold-fails-on-chain" "An accepted hold invoice is failed when one of its parts goes on chain.",
    HoldWaitsForChannels "hold-waits-for-channels" "The preimage of an accepted hold invoice is not decided until its links and channels are up.",
    HoldDropsLostPart "hold-drops-lost-part" "An accepted hold invoice returns to OPEN when one of its parts is lost.",
    ClosesTooLate "closes-too-late" "The protective force-close happens after LND has started to fail replays by itself.",
    PreimageNotStored "preimage-not-stored" "LND is not given the preimage before a protective force-close.",
    MarginAdvancesDeadline "margin-advances-deadline" "A larger margin_blocks advances the deadline of sets that are already accepted.",
    ReportsRealExpiry "reports-real-expiry" "LND's API reports an expiry height from which applications compute a deadline that is too late.",
    LinkResumesReplay "link-resumes-replay" "A link resumes a replayed forward without the guard against a second outgoing HTLC.",
    ProxyResumesReplay "proxy-resumes-replay" "A proxy resumes a replayed forward without the guard against a second outgoing HTLC.",
    SendSkipsFence "send-skips-fence" "An attempt fails as soon as LND has no record of it, although its request may still arrive.",
    SendBelievesOldFailure "send-believes-old-failure" "The FAILED record of an earlier attempt ends the open attempt.",
    SendRepeats "send-repeats" "A replica that finds no record of another replica's attempt sends its request again.",
    SendNeverExpires "send-never-expires" "A payment is sent with a macaroon that does not expire.",
    SendNotCancelable "send-not-cancelable" "A payment is sent without `cancelable`, so LND pays even after the request's deadline.",
    SendIgnoresKey "send-ignores-key" "A payment starts although its idempotency key has already started one.",
    SendStartsAgain "send-starts-again" "A repeated proposal starts a payment again after it has failed.",
    SendTracksStale "send-tracks-stale" "A payment is reported as failed or unknown without a read barrier.",
    SendIgnoresReserved "send-ignores-reserved" "A budget does not count its payments in flight.",
    SendCountsFailedParts "send-counts-failed-parts" "A payment counts with its whole amount although the payee failed one of its parts.",
    RestoreSkipsUnconfirmed "restore-skips-unconfirmed" "A restore ignores a payment whose final resolution reached no journal.",
    RestoreVoidsNothing "restore-voids-nothing" "A restored cluster accepts stateless invoices that may have been paid in a gap.",
    RestoreForgetsHolds "restore-forgets-holds" "A restore ignores that a hold invoice was accepted after the backup.",
    RestoreReusesNumbers "restore-reuses-numbers" "A restored cluster continues with the backup's settle index.",
    RestoreTrustsGaps "restore-trusts-gaps" "A restored cluster accepts earlier invoices while a journal is missing.",
    RestoreSkipsLog "restore-skips-log" "A restore ends its replay before the last entry of the copied Raft log.",
    RestoreIgnoresLateJournal "restore-ignores-late-journal" "A journal that turns up after the restore closes its gap, but its receipts are not read.",
    SendDropsReport "send-drops-report" "Another node pays although a node has reported another client's payment of the hash.",
    InternalSharesInvoice "internal-shares-invoice" "An outside payer can pay an invoice that an internal payment has reserved.",
    InternalYieldsToCancel "internal-yields-to-cancel" "An invoice can be canceled although an internal payment is certain to settle it.",
    InternalSkipsJournal "internal-skips-journal" "An internal payment is reported before a proxy has its log entry.",
    InternalIgnoresGap "internal-ignores-gap" "A restore reports no gap although it may lack internal payments.",
    DisplacesAccepted "displaces-accepted" "The payment of a stateless invoice cancels an accepted hold invoice with its hash.",
    ProxyKeepsNoDecision "proxy-keeps-no-decision" "A proxy leaves the replay of a decided HTLC to the replicas.",
    ProxyForgetsFailure "proxy-forgets-failure" "A proxy shows the replay of an HTLC that it has failed back as a new one.",
    FenceAdmitsOlder "fence-admits-older" "A proxy serves a cluster that a restore has replaced.",
    FenceIgnoresQuorum "fence-ignores-quorum" "A proxy lets a restore take over from a cluster that has a quorum.",
    RestoreTrustsUnexplained "restore-trusts-unexplained" "A restored cluster lets a second HTLC pay an invoice whose pending HTLC no record explains.",
    RestoreTrustsBranch "restore-trusts-branch" "A restore reports no gap for a backup of a rolled-back cluster.",
    HeadIgnoresTermIds "head-ignores-term-ids" "A head counts as reached as soon as the cluster has reached its index and log time.",
    HeadNotCompared "head-not-compared" "A cluster ignores a proxy's head that its history lacks.",
    HeadNotAwaited "head-not-awaited" "A cluster serves after a restart of all replicas, although no proxy has answered.",
    HeadWithoutBarrier "head-without-barrier" "A replica that only lags behind a proxy's head suspends the cluster.",
    SuspensionNotStored "suspension-not-stored" "A replica forgets at its next start that the cluster is suspended.",
    FollowsOlderLeader "follows-older-leader" "A replica takes entries from a leader that lacks some of its committed entries.",
    FenceYieldsToOlder "fence-yields-to-older" "A proxy that has lost its fence prefers a replaced cluster with a quorum to the restored one.",
}

impl Mutant {
    /// Looks up a mutant by its name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|mutant| mutant.name() == name)
    }
}

/// Returns whether this mutant is active, which is never the case without the `mutants` feature.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
#[must_use]
pub const fn planted(_mutant: Mutant) -> bool {
    false
}

/// Returns whether this mutant is active.
///
/// # Panics
/// If [`VARIABLE`] is set to an unknown name.
#[cfg(feature = "mutants")]
#[must_use]
pub fn planted(mutant: Mutant) -> bool {
    static PLANTED: std::sync::OnceLock<Option<Mutant>> = std::sync::OnceLock::new();
    let named = || {
        let name = std::env::var(VARIABLE).ok()?;
        Some(Mutant::named(&name).expect("MUX_MUTANT must be the name of a mutant"))
    };
    *PLANTED.get_or_init(named) == Some(mutant)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[cfg(not(feature = "mutants"))]
    #[test]
    fn no_mutant_is_active_without_the_mutants_feature() {
        // `planted` must be a constant, so that the compiler removes the code that it guards.
        const { assert!(!planted(Mutant::AckBeforeSync) && !planted(Mutant::ReplayUnbarred)) };
        assert!(Mutant::ALL.iter().all(|mutant| !planted(*mutant)));
    }

    #[test]
    fn every_mutant_has_a_unique_name() {
        let names: BTreeSet<&str> = Mutant::ALL.iter().map(|mutant| mutant.name()).collect();
        assert_eq!(names.len(), Mutant::ALL.len());
        assert!(Mutant::ALL.iter().all(|mutant| Mutant::named(mutant.name()) == Some(*mutant)));
        assert_eq!(Mutant::named("none"), None);
    }
}
