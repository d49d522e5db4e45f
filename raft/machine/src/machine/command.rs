//! The commands that change the state.
//!
//! These enums are the format of the Raft log. Postcard encodes them by position, so never change an existing variant
//! or field. A new operation is a new variant at the end, and new data for an existing one goes into its
//! [`CommandExtension`]. A replica that reads an unknown variant stops, so that it cannot diverge.

mod extension;
mod levels;

pub use super::cluster::{ACCESS_BYTES_MAX, ChainTip};
pub use super::level::COMMAND_FORMAT;
pub use super::model::RequestId;
pub use super::receiving::{
    CancelScope, FINALS_PER_ENTRY_MAX, FinalOutcome, HTLCS_PER_ENTRY_MAX, HtlcFinal, NewInvoice, ProposedHtlc,
};
pub use extension::{CommandExtension, ExtendedCommand};

use super::applications::{ApplicationCommand, DeadLetter, DeliveryCursor};
use super::books::disk_space::DiskSpaceCommand;
use super::cluster::FirewallChange;
use super::cluster::clock::ClockCommand;
use super::cluster::definition::DefinitionCommand;
use super::model::parts::CustomRecords;
use super::model::{FrontNodeAccess, FrontNodePolicy, LogPosition, Settings};
use super::receiving::internal::InternalCommand;
use super::restore::RecoveryCommand;
use super::sending::SendingCommand;
use crate::types::{
    CircuitKey, LogTimeMs, NodePubkey, PaymentHash, Preimage, ReplicaId, SessionId, SetId, StoreId,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A command with its metadata, as stored in the Raft log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The feature level that introduced the command, see [`Command::level`].
    pub format: u16,
    /// The leader's log time when it proposed the entry. `apply` clamps it so that time never goes backwards.
    pub time_ms: LogTimeMs,
    /// The id that deduplicates a client's retries. A second entry with the same id changes nothing and gets the first
    /// entry's reply.
    pub request_id: Option<RequestId>,
    /// The command to execute.
    pub command: Command,
}

/// An operation on the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Advances log time. The leader proposes a tick once per second.
    Tick,
    /// Replaces the cluster's settings.
    Configure(Settings),
    /// Adds a front node, or changes its alias or policy. A new policy needs a new virtual scid, and the previous scid
    /// remains valid.
    PutFrontNode {
        /// The LND node's identity key.
        node: NodePubkey,
        /// A name for display and for metric labels.
        alias: String,
        /// The virtual scid and the fees of the hop.
        policy: FrontNodePolicy,
    },
    /// Records which replica should hold a front node's interceptor stream. Safety never depends on this assignment.
    AssignLink {
        /// The front node.
        node: NodePubkey,
        /// The replica that should hold the interceptor stream, or `None` to unassign the link.
        replica: Option<ReplicaId>,
    },
    /// Reports that the assigned owner opened the interceptor stream. The reply is a new session number.
    LinkUp {
        /// The front node.
        node: NodePubkey,
        /// The link owner.
        replica: ReplicaId,
        /// A unique id of the stream, so that a repeated proposal gets the same session.
        stream: RequestId,
    },
    /// The link owner's heartbeat: confirms the session in the entry's term and reports the front node's status.
    /// Proposed once per second for each link, and immediately after a leader change or a new block.
    LinkReport {
        /// The front node.
        node: NodePubkey,
        /// The session to confirm.
        session: SessionId,
        /// The node's chain tip.
        tip: Option<ChainTip>,
        /// The channels that have held HTLCs and are currently inactive.
        inactive_channels: Vec<u64>,
    },
    /// Reports that the interceptor stream of a session has closed.
    LinkDown {
        /// The front node.
        node: NodePubkey,
        /// The session that ended.
        session: SessionId,
    },
    /// Submits intercepted HTLCs that passed the stateless checks.
    OfferHtlcs {
        /// The front node.
        node: NodePubkey,
        /// The session in which LND delivered the HTLCs.
        session: SessionId,
        /// The HTLCs, at most [`HTLCS_PER_ENTRY_MAX`].
        offers: Vec<ProposedHtlc>,
    },
    /// Records final HTLC resolutions reported by LND.
    HtlcFinals {
        /// The front node.
        node: NodePubkey,
        /// The resolutions, at most [`FINALS_PER_ENTRY_MAX`].
        finals: Vec<HtlcFinal>,
    },
    /// Records an operator's resolution of an HTLC whose outcome LND can no longer report. The emitted event is the
    /// audit trail.
    ResolveHtlc {
        /// The HTLC.
        key: CircuitKey,
        /// Whether the funds were received.
        settled: bool,
    },
    /// Stores an invoice.
    AddInvoice(Box<NewInvoice>),
    /// Settles the accepted HTLC set of an invoice.
    SettleInvoice {
        /// The invoice's payment hash.
        hash: PaymentHash,
        /// If present, the only set that may be settled.
        set_id: Option<SetId>,
        /// The preimage of a hold invoice. It must match the hash, and is only stored while the invoice is ACCEPTED.
        preimage: Option<Preimage>,
        /// Whether to remember a request that cannot be settled yet, and settle once the preconditions are met.
        keep_intent: bool,
    },
    /// Cancels an invoice, or only its accepted or incomplete HTLC set.
    CancelInvoice {
        /// The invoice's payment hash.
        hash: PaymentHash,
        /// Whether to cancel the invoice or only its HTLC set.
        scope: CancelScope,
    },
    /// Activates a feature level that every member supports, enabling its commands and rules. Requires feature level 2.
    RaiseFeatureLevel {
        /// The new feature level. A level below the current one is rejected.
        level: u16,
        /// The first version of `muxd` that supports the level. Older versions print it in their error message.
        version: String,
    },
    /// Sets how long finished invoices are kept. Requires feature level 2.
    SetRetention {
        /// The retention period, counted from the invoice's final state. `None` keeps invoices forever.
        keep_finished_ms: Option<LogTimeMs>,
    },
    /// Stops waiting for LND to report the HTLC outcomes that are still unknown after a restore. Requested by an
    /// operator. Requires feature level 2.
    AcceptRestoration,
    /// Permanently binds a replica id to a data directory. Proposed by the leader. Requires feature level 2.
    EnrolStore {
        /// The replica's id.
        replica: ReplicaId,
        /// The id of the replica's data directory.
        store: StoreId,
    },
    /// Records the committed entries that replicas have acknowledged, to detect a replica that restarts with an older
    /// disk. Proposed by the leader every few seconds. Requires feature level 2.
    NoteLogs {
        /// The acknowledged position of each replica. Replicas without progress are omitted.
        ends: Vec<(ReplicaId, LogPosition)>,
    },
    /// Adds a front node, or changes its connection settings, alias or policy (see [`Command::PutFrontNode`]). Also
    /// reactivates a removed node. Requires feature level 2.
    PutFrontNodeAccess {
        /// The LND node's identity key.
        node: NodePubkey,
        /// A name for display and for metric labels.
        alias: String,
        /// The virtual scid and the fees of the hop.
        policy: FrontNodePolicy,
        /// The connection settings, at most [`ACCESS_BYTES_MAX`] bytes in total.
        access: FrontNodeAccess,
    },
    /// Includes a front node in the route hints of new invoices, or excludes it. Requires feature level 2.
    SetFrontNodeDisabled {
        /// The front node.
        node: NodePubkey,
        /// Whether new invoices omit the node. Its link stays up in either case.
        disabled: bool,
    },
    /// Removes a front node and closes its link. Requires feature level 2.
    RemoveFrontNode {
        /// The front node.
        node: NodePubkey,
        /// Whether to remove the node even if it has unresolved HTLCs.
        force: bool,
    },
    /// Marks a replica that is about to be removed, so that its id is never reused. Requires feature level 2.
    RetireReplica {
        /// The replica's id.
        replica: ReplicaId,
    },
    /// Makes a replica the link owner after it took over the interceptor stream of a failed owner without an
    /// assignment. The reply is a new session number, as for [`Command::LinkUp`]. Requires feature level 4.
    ClaimLink {
        /// The front node.
        node: NodePubkey,
        /// The replica that holds the stream.
        replica: ReplicaId,
        /// A unique id of the stream, so that a repeated proposal gets the same session.
        stream: RequestId,
        /// The last session that the claiming replica has seen, or 0. The state machine rejects the claim if a newer
        /// session exists, so a delayed claim cannot displace the current owner.
        replaces: SessionId,
    },
    /// Gives the member slot of a replica that lost its disk to a new replica with an empty disk, and retires the old
    /// id. Proposed by the leader. Requires feature level 4.
    TakeSeat {
        /// The member slot, identified by the id of the first replica that held it.
        seat: ReplicaId,
        /// The lost data directory, or `None` if it was never enrolled. If another data directory has taken the slot in
        /// the meantime, nothing changes.
        former: Option<StoreId>,
        /// The new replica's id, which must never have been used.
        replica: ReplicaId,
        /// The new replica's data directory.
        store: StoreId,
    },
    /// Replaces the list of desired members. Listed replicas that are not yet members join automatically. Requires
    /// feature level 4.
    WantReplicas {
        /// The replica names by member slot (the first id used under each name), at most
        /// [`NAMES_MAX`](super::NAMES_MAX).
        names: BTreeMap<ReplicaId, String>,
    },
    /// Stores an invoice of kind [`Hold`](super::model::InvoiceKind::Hold) together with a caller-supplied preimage, so
    /// that it settles like a regular invoice. The preimage is encrypted with the cluster's seed, which the state
    /// machine does not have. Requires feature level 6.
    AddInvoiceWithPreimage(Box<NewInvoice>, Preimage),
    /// Hides a canceled or expired invoice. Requires feature level 6.
    DeleteInvoice {
        /// The invoice's payment hash.
        hash: PaymentHash,
    },
    /// Registers or revokes a macaroon root key. Requires feature level 6.
    SetRootKey {
        /// The root key's id.
        id: u64,
        /// Whether to revoke the key permanently.
        revoked: bool,
    },
    /// Adds or updates a webhook. The reply is the webhook's id. Requires feature level 6.
    PutWebhook {
        /// The webhook to update, or `None` to add one.
        id: Option<u64>,
        /// The receiver's URL, at most [`WEBHOOK_URL_BYTES_MAX`](super::WEBHOOK_URL_BYTES_MAX) bytes.
        url: String,
        /// A description for display, at most [`WEBHOOK_TEXT_BYTES_MAX`](super::WEBHOOK_TEXT_BYTES_MAX) bytes.
        description: String,
        /// Whether the leader delivers events to the webhook.
        active: bool,
    },
    /// Removes a webhook and stops its deliveries. Requires feature level 6.
    RemoveWebhook {
        /// The webhook's id.
        id: u64,
    },
    /// Records a webhook's delivery progress. Proposed by the leader. Requires feature level 6.
    NoteDeliveries {
        /// The webhook's id.
        id: u64,
        /// The events that need no further delivery attempts.
        told: DeliveryCursor,
        /// The events that were dead-lettered, at most
        /// [`DEAD_LETTERS_PER_ENTRY_MAX`](super::DEAD_LETTERS_PER_ENTRY_MAX).
        dead: Vec<DeadLetter>,
    },
    /// Removes a dead letter after it was successfully redelivered. Requires feature level 6.
    RemoveDeadLetter {
        /// The webhook's id.
        id: u64,
        /// The event's sequence number.
        sequence: u64,
    },
    /// Chooses when LND's API reports an invoice as SETTLED. Requires feature level 7.
    SetSettledAtDecision {
        /// `true` to report it at the settle decision, `false` to report it at the final resolution.
        enabled: bool,
    },
    /// Lets new channels carry hold invoices, because a replica saw that they were not pending when LND last started.
    /// Requires feature level 8.
    VerifyChannels {
        /// The front node.
        node: NodePubkey,
        /// The channels, at most [`CHANNELS_PER_ENTRY_MAX`](super::CHANNELS_PER_ENTRY_MAX).
        chan_ids: Vec<u64>,
    },
    /// Records how many incoming HTLCs a front node's channels can hold. Requires feature level 9.
    SetChannelSlots {
        /// The front node.
        node: NodePubkey,
        /// The id and slot count of at most [`SLOTS_PER_ENTRY_MAX`](super::SLOTS_PER_ENTRY_MAX) channels. A count of
        /// [`CHANNEL_SLOTS_MAX`](super::CHANNEL_SLOTS_MAX) removes the channel's record.
        slots: Vec<(u64, u16)>,
    },
    /// Sets or removes firewall rules, all or none. Requires feature level 9.
    ChangeFirewall {
        /// The changes, at most [`FIREWALL_BYTES_PER_ENTRY_MAX`](super::FIREWALL_BYTES_PER_ENTRY_MAX) bytes in total.
        changes: Vec<FirewallChange>,
    },
    /// Changes an outgoing payment or a budget. Requires feature level 11.
    Sending(Box<SendingCommand>),
    /// Submits HTLCs like [`Command::OfferHtlcs`], together with their payers' custom records. Requires feature level 11.
    OfferHtlcsWithRecords {
        /// The front node.
        node: NodePubkey,
        /// The session in which LND delivered the HTLCs.
        session: SessionId,
        /// The HTLCs, at most [`HTLCS_PER_ENTRY_MAX`].
        offers: Vec<ProposedHtlc>,
        /// The records of each HTLC, at most [`RECORD_BYTES_PER_ENTRY_MAX`](super::model::parts::RECORD_BYTES_PER_ENTRY_MAX)
        /// bytes in total.
        records: Vec<CustomRecords>,
    },
    /// Completes a restore. Requires feature level 12.
    Recovery(RecoveryCommand),
    /// Changes an application or something that can belong to one. Requires feature level 12.
    Application(Box<ApplicationCommand>),
    /// Records the disk space of the replicas. Requires feature level 13.
    DiskSpace(DiskSpaceCommand),
    /// Confirms or corrects the cluster's time. Requires feature level 13.
    Clock(ClockCommand),
    /// Another command with an extension: see [`Command::base`]. Requires feature level 13.
    Extended(Box<ExtendedCommand>),
    /// Changes the cluster's definition. Requires feature level 13.
    Definition(Box<DefinitionCommand>),
    /// Raises `margin_blocks` from its first default, once, if every invoice stays payable. Requires feature level 14.
    WidenMargin,
    /// Changes an internal payment, or their setting. Requires feature level 14.
    Internal(Box<InternalCommand>),
}

impl Command {
    /// Returns the hash of the invoice that a client's command adds or changes.
    #[must_use]
    pub fn invoice_hash(&self) -> Option<PaymentHash> {
        match self.base() {
            Self::AddInvoice(new) | Self::AddInvoiceWithPreimage(new, _) => Some(new.hash),
            Self::SettleInvoice { hash, .. }
            | Self::CancelInvoice { hash, .. }
            | Self::DeleteInvoice { hash } => Some(*hash),
            _ => None,
        }
    }

    /// Returns the HTLCs that the command proposes.
    #[must_use]
    pub fn htlcs(&self) -> &[ProposedHtlc] {
        match self.base() {
            Self::OfferHtlcs { offers: htlcs, .. } | Self::OfferHtlcsWithRecords { offers: htlcs, .. } => {
                htlcs.as_slice()
            }
            _ => &[],
        }
    }

    /// Returns the operation on applications that this command is, if any.
    #[must_use]
    pub fn of_application(&self) -> Option<&ApplicationCommand> {
        if let Self::Application(command) = self.base() { Some(command) } else { None }
    }
}

impl From<DefinitionCommand> for Command {
    fn from(command: DefinitionCommand) -> Self {
        Self::Definition(Box::new(command))
    }
}

impl From<InternalCommand> for Command {
    fn from(command: InternalCommand) -> Self {
        Self::Internal(Box::new(command))
    }
}

impl From<ApplicationCommand> for Command {
    fn from(command: ApplicationCommand) -> Self {
        Self::Application(Box::new(command))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::model::{InvoiceKind, InvoiceTerms};
    use crate::types::{Msat, PaymentSecret};

    #[test]
    fn a_payment_request_does_not_print() {
        let terms = InvoiceTerms {
            kind: InvoiceKind::Stored,
            amount_msat: Msat(1),
            expires_at_ms: 1,
            min_final_cltv: 80,
            key_epoch: 1,
        };
        let new = NewInvoice {
            hash: PaymentHash([1; 32]),
            secret: PaymentSecret([2; 32]),
            terms,
            payment_request: "lnbc1secret".into(),
            description: String::new(),
            description_hash: None,
        };
        let text = format!("{:?}", Command::AddInvoice(Box::new(new)));
        assert!(text.contains("NewInvoice") && !text.contains("lnbc1"), "{text}");
    }
}
