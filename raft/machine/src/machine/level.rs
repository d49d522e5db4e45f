//! Feature levels, which let versions with different commands and rules share one Raft log.
//!
//! The cluster's level is part of the replicated state. A command is only proposed once the cluster has reached the
//! level that introduced it, and a rule that changes the effect of an entry checks the level first. The leader raises
//! the level when every member supports it. The level never decreases, and a replica that does not support it stops.
//!
//! | level | since | changes |
//! |---|---|---|
//! | 1 | 0.1.0 | the initial commands and rules |
//! | 2 | 0.2.0 | the archive of finished invoices and events, and the commands listed in [`super::Command::level`] |
//! | 3 | 0.3.0 | removing a front node fails the undecided sets with an HTLC there; [`super::model::EventKind::Voided`] |
//! | 4 | 0.4.0 | a replica that holds an interceptor stream may become the link owner; HTLCs wait for an unknown height instead of failing; replicas configured by name can rejoin with an empty disk; desired members join automatically |
//! | 5 | 0.5.0 | open invoices without a payment attempt are kept in the archive |
//! | 6 | 0.6.0 | caller-supplied preimages, invoice deletion, macaroon root keys, webhooks; a hold invoice is canceled at its block deadline |
//! | 7 | 0.7.0 | only a cancel or the block deadline fails an accepted hold invoice; an accepted set keeps its block deadline; `settle_index` can be assigned at the decision |
//! | 8 | 0.7.0 | a new channel carries hold invoices only after a replica has verified it |
//! | 9 | 0.7.0 | each total has its own set; junk parts give way; incomplete sets get half of a channel's slots; firewall rules |
//! | 10 | 0.7.0 | a part that goes on chain leaves an incomplete set, instead of failing it |
//! | 11 | 0.7.0 | outgoing payments and budgets; the arrival and custom records of each HTLC, and the HTLCs that were failed back |
//! | 12 | 0.8.0 | a restored cluster continues above all earlier numbers, and has rules for earlier invoices; applications; BOLT 12 offers |
//! | 13 | 0.9.0 | a reserve of disk space; refused HTLCs; each application gets a share of what they all use; retention skips the records that it must keep; corrections of the time; a restore fences earlier clusters, refuses earlier invoices while it has gaps, and takes late receipts; tagged extensions; the cluster's definition; the rotation of the credential key; an outgoing payment counts with its settled HTLCs; the ledger's own rows |
//! | 14 | 0.10.0 | a late receipt removes the settle intent of the invoice that it replaces; term ids and heads; an unexplained HTLC affects only its own invoice after a restore; the journals record `--void-open`; the issuers of the replicas' certificates; `margin_blocks` rises to 18; no limit prevents an attempt that only tracks; a failed payment keeps its destination; front nodes that have left the configuration; internal payments; a stateless invoice displaces a hold invoice with its hash |
//! | 15 | 0.11.0 | the caller can cancel an outgoing payment; hold invoices use the nodes that keep a channel's id through a close, instead of verified channels; backups are sealed; a new credential key outdates the recovery file; a command can have a premise; an application with accepted work cannot be removed, and a removed one is not paid; no dead letter is dropped, and events that retention takes from a webhook are recorded; provisional invoices; a payment can wait for a disabled node; spent console tokens |

use super::State;
use super::applications::ApplicationCommand;
use super::apply::ApplyEffects;
use super::command::{COMMAND_FORMAT, Command};
use super::offers::OfferCommand;
use super::sending::SendingCommand;

/// The environment variable that holds the level down, so that an upgrade can be rolled back.
pub const HOLD_VARIABLE: &str = "MUXD_FEATURE_LEVEL_HOLD";

/// The feature level of the previous release. Programs refuse a peer that does not support it, and a cluster below it takes
/// no new invoices or payments.
pub const FLOOR: u16 = 14;

/// The initial feature level of a cluster.
pub const FIRST: u16 = 1;

/// The feature level from which finished invoices and old events move to the archive.
pub const ARCHIVE: u16 = 2;

/// The feature level from which each replica id is bound to a data directory.
pub const STORES: u16 = 2;

/// The feature level from which removing a front node fails the undecided sets with an HTLC there.
pub const REMOVAL_FAILS_SETS: u16 = 3;

/// The feature level from which an event can report that a restore canceled an invoice.
pub const VOIDED: u16 = 3;

/// The feature level from which a replica may take over a failed owner's stream and claim the link afterwards.
pub(crate) const CLAIMS: u16 = 4;

/// The feature level from which a stale or unknown block height at a front node no longer fails its HTLCs. The cluster
/// checks them against the other nodes' heights, or waits for a height.
pub(crate) const HEIGHTS: u16 = 4;

/// The feature level from which an HTLC whose outcome is unknown after a restore delays only its own payment.
pub(crate) const DOUBT_OF_SETS: u16 = 4;

/// The feature level from which a new replica can take the member slot of a replica that lost its disk.
pub const SEATS: u16 = 4;

/// The feature level from which the state lists the desired members.
pub const WANTED: u16 = 4;

/// The feature level from which open invoices are kept in the archive until their first payment attempt.
pub const RESTING: u16 = 5;

/// The feature level from which the state holds macaroon root keys, deleted invoices and webhooks.
pub const CLIENTS: u16 = 6;

/// The feature level from which only a cancel or the block deadline fails an accepted hold invoice: see `commitments`.
pub const COMMITMENTS: u16 = 7;

/// The feature level from which a new channel must be verified before it carries hold invoices: see `channels`.
pub const VERIFIED_CHANNELS: u16 = 8;

/// The feature level from which the cluster resists jamming (see `competing_sets`, `junk_parts` and `channel_share`),
/// and stores the firewall rules.
pub const JAMMING: u16 = 9;

/// The feature level from which a part that goes on chain leaves an incomplete set, instead of failing it.
pub const ON_CHAIN_PARTS: u16 = 10;

/// The feature level from which the state holds outgoing payments and budgets: see [`super::sending`].
pub const SENDING: u16 = 11;

/// The feature level from which the state holds the details of each invoice's HTLCs: see [`super::parts`].
pub const PARTS: u16 = 11;

/// The feature level from which a restore recovers payments from the journals: see [`super::recovery`].
pub const RECOVERY: u16 = 12;

/// Adds the paying nodes through which only the cluster pays.
pub const EXCLUSIVE_NODES: u16 = 12;
/// The feature level from which records can have owners: see [`super::applications`].
pub const APPLICATIONS: u16 = 12;

/// The feature level from which the state holds BOLT 12 offers: see [`super::offers`].
pub const OFFERS: u16 = 12;

/// The feature level from which the cluster keeps a reserve of disk space: see [`super::disk_space`].
pub(crate) const DISK_SPACE: u16 = 13;

/// The feature level from which the state holds the HTLCs that links gave up without proposing them: see `refusals`.
pub const REFUSALS: u16 = 13;

/// The feature level from which the state records corrections of the time: see [`super::clock`].
pub(crate) const CLOCK: u16 = 13;

/// The feature level from which one application cannot use up what the others need: see [`super::shares`].
pub const SHARES: u16 = 13;

/// The feature level from which retention skips the records that it must keep: see `pruning`.
pub const RETENTION_SKIPS: u16 = 13;

/// The feature level from which a restored cluster has a fence token and takes late receipts, and from which the tags of
/// outgoing payments are signed: see [`super::recovery`].
pub(crate) const LINEAGE: u16 = 13;

/// The feature level from which commands, records and snapshots have tagged fields: see [`super::extension`].
pub const EXTENSIONS: u16 = 13;

/// The feature level from which the state holds the cluster's definition: see [`super::definition`].
pub const DEFINITION: u16 = 13;

/// The feature level from which an outgoing payment counts with its settled HTLCs: see [`super::sending`].
pub const SENT_AMOUNTS: u16 = 13;

/// The feature level from which the caller of an outgoing payment can cancel it: see [`SendingCommand::Cancel`].
pub const CANCELED_PAYMENTS: u16 = 15;

/// The feature level from which the ledger has its own rows, which retention keeps: see `ledger`.
pub const LEDGER: u16 = 13;

/// The feature level from which a late receipt removes the settle intent of the invoice that it replaces.
pub(crate) const SUPERSEDED_INTENTS: u16 = 14;

/// The feature level from which no limit prevents an attempt that only tracks, and a failed payment keeps its destination.
pub(crate) const KEPT_REPORTS: u16 = 14;

/// The feature level from which the leader proposes [`Command::WidenMargin`].
pub const WIDE_MARGIN: u16 = 14;

/// The feature level from which each term has a random id: see [`super::history`].
pub const HEADS: u16 = 14;

/// The feature level from which a restored cluster remembers unexplained HTLCs, the journals record that it refuses earlier
/// invoices, and the state has the issuers of the replicas' certificates: see [`super::recovery`].
pub(crate) const RESTORE_RECORDS: u16 = 14;

/// The feature level from which the state records that a front node has left the configuration.
pub(crate) const LEFT_NODES: u16 = 14;

/// The feature level from which the cluster can pay its own invoices without a route: see [`super::internal`].
pub const INTERNAL: u16 = 14;

/// The feature level from which a hold invoice gives way to the stateless invoice with its hash: see `squatters`.
pub const SQUATTERS: u16 = 14;

/// The feature level from which the state records which front nodes carry hold invoices: see `channels`. The leader raises
/// the level to it only when every enabled front node runs a supported release.
pub const HOLD_NODES: u16 = 15;

/// The feature level from which LND's API has LND's default expiry. An older replica would refuse a retry of such an invoice.
pub const LND_EXPIRY: u16 = 15;

/// The feature level from which every backup is sealed. An older `muxcli` or `muxd` could not read one.
pub const SEALED_BACKUPS: u16 = 15;

/// The feature level from which a new credential key outdates the recovery file.
pub(crate) const KEY_REMINDER: u16 = 15;

/// The feature level from which a command can depend on what its proposer has read: see `premise`.
pub(crate) const PREMISES: u16 = 15;

/// The feature level from which removing an application loses none of its work: see `removal`.
pub(crate) const SAFE_REMOVAL: u16 = 15;

/// The feature level from which a webhook loses no event unnoticed: see `missed_events`.
pub const KEPT_DEAD_LETTERS: u16 = 15;

/// The feature level from which a stranger's invoice leaves no record until it is paid: see `provisional`.
pub const PROVISIONAL_INVOICES: u16 = 15;

/// The feature level from which a payment can wait for a disabled node: see [`super::sending::AttemptRequest::waiting`].
pub const WAITING_PAYMENTS: u16 = 15;

/// The feature level from which the state holds the console's used tickets and ended sessions: see [`super::spent_tokens`].
pub const SPENT_TOKENS: u16 = 15;

/// Returns the first version of `muxd` that supports a feature level. Older versions print it in their error message.
#[must_use]
pub fn version_of(level: u16) -> &'static str {
    match level {
        0 | FIRST => "0.1.0",
        2 => "0.2.0",
        3 => "0.3.0",
        4 => "0.4.0",
        5 => "0.5.0",
        6 => "0.6.0",
        7..=11 => "0.7.0",
        12 => "0.8.0",
        13 => "0.9.0",
        14 => "0.10.0",
        15 => "0.11.0",
        _ => "a later version",
    }
}

/// A peer is older than the previous release.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0} is older than version {floor}, which version {own} needs: upgrade it", floor = version_of(FLOOR), own = version_of(COMMAND_FORMAT))]
pub struct OutdatedProgram(String);

/// Checks that this version works with a program that supports feature levels up to `level`.
///
/// # Errors
/// The program is older than the previous release.
pub fn check_peer(program: &str, level: u16) -> Result<(), OutdatedProgram> {
    if level >= FLOOR { Ok(()) } else { Err(OutdatedProgram(program.to_owned())) }
}

impl State {
    /// Returns whether the cluster has reached [`FLOOR`]. Until then, it only finishes the work that it has accepted.
    #[must_use]
    pub fn takes_new_work(&self) -> bool {
        self.feature_level() >= FLOOR
    }

    /// Raises a restored state to [`FLOOR`], so that its cluster serves from its first entry.
    pub fn raise_to_floor(&mut self) {
        self.raise_feature_level(&mut ApplyEffects::default(), FLOOR.max(self.feature_level()));
    }
}

impl Command {
    /// Returns the feature level that introduced this command.
    #[must_use]
    pub fn level(&self) -> u16 {
        match self {
            Self::Tick
            | Self::Configure(_)
            | Self::PutFrontNode { .. }
            | Self::AssignLink { .. }
            | Self::LinkUp { .. }
            | Self::LinkReport { .. }
            | Self::LinkDown { .. }
            | Self::OfferHtlcs { .. }
            | Self::HtlcFinals { .. }
            | Self::ResolveHtlc { .. }
            | Self::AddInvoice(_)
            | Self::SettleInvoice { .. }
            | Self::CancelInvoice { .. } => FIRST,
            Self::RaiseFeatureLevel { .. }
            | Self::SetRetention { .. }
            | Self::AcceptRestoration
            | Self::EnrolStore { .. }
            | Self::NoteLogs { .. }
            | Self::PutFrontNodeAccess { .. }
            | Self::SetFrontNodeDisabled { .. }
            | Self::RemoveFrontNode { .. }
            | Self::RetireReplica { .. } => 2,
            Self::ClaimLink { .. } => CLAIMS,
            Self::TakeSeat { .. } => SEATS,
            Self::WantReplicas { .. } => WANTED,
            Self::AddInvoiceWithPreimage(..)
            | Self::DeleteInvoice { .. }
            | Self::SetRootKey { .. }
            | Self::PutWebhook { .. }
            | Self::RemoveWebhook { .. }
            | Self::NoteDeliveries { .. }
            | Self::RemoveDeadLetter { .. } => CLIENTS,
            Self::SetSettledAtDecision { .. } => COMMITMENTS,
            Self::VerifyChannels { .. } => VERIFIED_CHANNELS,
            Self::SetChannelSlots { .. } | Self::ChangeFirewall { .. } => JAMMING,
            Self::Sending(command) => command.level(),
            Self::OfferHtlcsWithRecords { .. } => PARTS,
            Self::Recovery(command) => command.level(),
            Self::Application(command) => match **command {
                ApplicationCommand::DiscardDeadLetters { .. } => KEPT_DEAD_LETTERS,
                ApplicationCommand::SpendToken(_) => SPENT_TOKENS,
                _ => APPLICATIONS,
            },
            Self::DiskSpace(_) => DISK_SPACE,
            Self::Clock(_) => CLOCK,
            Self::Extended(command) => command.level(),
            Self::Definition(command) => command.level(),
            Self::WidenMargin => WIDE_MARGIN,
            Self::Internal(_) => INTERNAL,
        }
    }

    /// Returns the feature level that the cluster needs before this command can be proposed. The command that raises
    /// the level is allowed at any level.
    #[must_use]
    pub fn needs_level(&self) -> u16 {
        match self {
            Self::RaiseFeatureLevel { .. } => FIRST,
            other => other.level(),
        }
    }

    /// Returns whether this command takes a permission away, so that its caller waits for a proxy's copy of the Raft log.
    #[must_use]
    pub fn is_revocation(&self) -> bool {
        if let Some(command) = self.to_offer_command() {
            return matches!(command, OfferCommand::SetDisabled { .. });
        }
        match self.base() {
            Self::SetRootKey { revoked, .. } => *revoked,
            Self::Application(command) => matches!(
                **command,
                ApplicationCommand::Configure { .. }
                    | ApplicationCommand::Remove { .. }
                    | ApplicationCommand::SetBudget { .. }
                    | ApplicationCommand::PutRootKey(_)
            ),
            Self::Sending(command) => matches!(**command, SendingCommand::SetBudget { .. }),
            Self::Definition(command) => command.is_revocation(),
            _ => false,
        }
    }

    /// Returns the command that raises the cluster to the highest feature level that this version supports.
    #[must_use]
    pub fn raise_feature_level() -> Self {
        Self::raise_feature_level_to(COMMAND_FORMAT)
    }

    /// Returns the command that raises the cluster to `level`. Every member must support that level.
    #[must_use]
    pub fn raise_feature_level_to(level: u16) -> Self {
        Self::RaiseFeatureLevel { level, version: version_of(level).into() }
    }
}
