//! Feature levels, which let versions with different commands and rules share one Raft log.
//!
//! The cluster's level is part of the replicated state. A command is only proposed once the cluster has reached the
//! level that introduced it, and code that changes the effect of an entry checks its rule first. The leader raises
//! the level when every member supports it. The level never decreases, and a replica that does not support it stops.

/// The environment variable that holds the level down, so that an upgrade can be rolled back.
pub const HOLD_VARIABLE: &str = "MUXD_FEATURE_LEVEL_HOLD";

/// The feature level of the previous release. Programs refuse a peer that does not support it, and a cluster below it takes
/// no new invoices or payments.
pub const FLOOR: u16 = 14;

/// The initial feature level of a cluster.
pub const FIRST: u16 = 1;

/// The highest feature level that this version supports. An entry with a higher level stops the replica.
pub const COMMAND_FORMAT: u16 = 15;

macro_rules! rules {
    ($($(#[$doc:meta])* $rule:ident: $since:literal,)*) => {
        /// Whether each rule applies, or in [`SINCE`], the feature level from which it does.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct Rules<T = bool> {
            pub(crate) level: u16,
            $($(#[$doc])* pub $rule: T,)*
        }

        /// The feature level from which each rule applies.
        pub const SINCE: Rules<u16> = Rules { level: COMMAND_FORMAT, $($rule: $since,)* };

        impl Rules {
            pub(crate) fn at(level: u16) -> Self {
                Self { level: level.max(FIRST), $($rule: level >= $since,)* }
            }
        }
    };
}

rules! {
    /// Finished invoices and old events move to the archive.
    archive: 2,
    /// Each replica id is bound to a data directory.
    stores: 2,
    /// An operator can change front nodes and retention, and retire a replica.
    operator_commands: 2,
    /// Removing a front node fails the undecided sets with an HTLC there.
    removal_fails_sets: 3,
    /// An event can report that a restore canceled an invoice.
    voided_events: 3,
    /// A replica may take over a failed owner's stream and claim the link afterwards.
    link_claims: 4,
    /// A stale or unknown block height at a front node no longer fails its HTLCs. The cluster checks them against the other
    /// nodes' heights, or waits for a height.
    waits_for_heights: 4,
    /// An HTLC whose outcome is unknown after a restore delays only its own payment.
    doubt_per_set: 4,
    /// A new replica can take the member slot of a replica that lost its disk.
    member_slots: 4,
    /// The state lists the desired members.
    desired_members: 4,
    /// Open invoices are kept in the archive until their first payment attempt.
    unpaid_archive: 5,
    /// The state holds macaroon root keys, deleted invoices, webhooks, and the preimages that callers supply.
    clients: 6,
    /// An accepted hold invoice is canceled at its block deadline.
    deadline_cancels_hold: 6,
    /// Only a cancel or the block deadline fails an accepted hold invoice.
    commitments: 7,
    /// A new channel must be verified before it carries hold invoices.
    verified_channels: 8,
    /// Each total has its own set, junk parts give way, and incomplete sets get half of a channel's slots.
    competing_sets: 9,
    /// The state holds the rules of the proxies' firewalls.
    firewall: 9,
    /// A part that goes on chain leaves an incomplete set, instead of failing it.
    on_chain_parts: 10,
    /// The state holds outgoing payments and budgets.
    sending: 11,
    /// The state holds the details of each invoice's HTLCs.
    parts: 11,
    /// A restore recovers payments from the journals.
    generations: 12,
    /// An operator can declare that only the cluster pays through a node.
    exclusive_nodes: 12,
    /// Records can have owners.
    applications: 12,
    /// The state holds BOLT 12 offers.
    offers: 12,
    /// The cluster keeps a reserve of disk space.
    disk_space: 13,
    /// The state holds the HTLCs that links gave up without proposing them.
    refusals: 13,
    /// The state records corrections of the time.
    clock: 13,
    /// One application cannot use up what the others need.
    shares: 13,
    /// Retention skips the records that it must keep.
    retention_skips: 13,
    /// A restored cluster has a fence token and takes late receipts, and from which the tags of outgoing payments are signed.
    lineage: 13,
    /// Commands, records and snapshots have tagged fields.
    extensions: 13,
    /// The state holds the cluster's definition.
    definition: 13,
    /// An outgoing payment counts with its settled HTLCs.
    sent_amounts: 13,
    /// The ledger has its own rows, which retention keeps.
    ledger: 13,
    /// A late receipt removes the settle intent of the invoice that it replaces.
    superseded_intents: 14,
    /// No limit prevents an attempt that only tracks, and a failed payment keeps its destination.
    kept_reports: 14,
    /// `margin_blocks` rises from its first default.
    wide_margin: 14,
    /// Each term has a random id.
    heads: 14,
    /// A restored cluster remembers unexplained HTLCs, the journals record that it refuses earlier invoices, and the state has
    /// the issuers of the replicas' certificates.
    restore_records: 14,
    /// The state records that a front node has left the configuration.
    left_nodes: 14,
    /// The cluster can pay its own invoices without a route.
    internal: 14,
    /// A hold invoice gives way to the stateless invoice with its hash.
    squatters: 14,
    /// The caller of an outgoing payment can cancel it.
    canceled_payments: 15,
    /// The state records which front nodes carry hold invoices. The leader raises the level to it only when every enabled front
    /// node runs a supported release.
    hold_nodes: 15,
    /// LND's API has LND's default expiry. An older replica would refuse a retry of such an invoice.
    lnd_expiry: 15,
    /// Every backup is sealed. An older `muxcli` or `muxd` could not read one.
    sealed_backups: 15,
    /// A new credential key outdates the recovery file.
    key_reminder: 15,
    /// A command can depend on what its proposer has read.
    premises: 15,
    /// Removing an application loses none of its work.
    safe_removal: 15,
    /// A webhook loses no event unnoticed.
    kept_dead_letters: 15,
    /// A stranger's invoice leaves no record until it is paid.
    provisional_invoices: 15,
    /// A payment can wait for a disabled node.
    waiting_payments: 15,
    /// The state holds the console's used tickets and ended sessions.
    spent_tokens: 15,
    /// The reason of a rejection and the cause of a failed attempt are stored as enums, instead of sentences.
    coded_reasons: 15,
    /// An invoice or an outgoing payment can have a reference and metadata, and a payment an idempotency key.
    annotations: 15,
    /// A webhook can select its event types.
    event_types: 15,
    /// An application can take over the invoices that it created on a front node.
    takeovers: 15,
    /// Retention moves records only to reach one that it can remove.
    idle_retention: 15,
}

impl Default for Rules {
    fn default() -> Self {
        Self::at(FIRST)
    }
}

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
