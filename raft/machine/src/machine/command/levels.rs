//! The feature level that each command needs.

use super::Command;
use super::extension::{CommandExtension, ExtendedCommand};
use crate::machine::applications::ApplicationCommand;
use crate::machine::level::{COMMAND_FORMAT, FIRST, SINCE, version_of};
use crate::machine::sending::SendingCommand;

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
            | Self::RetireReplica { .. } => SINCE.operator_commands,
            Self::ClaimLink { .. } => SINCE.link_claims,
            Self::TakeSeat { .. } => SINCE.member_slots,
            Self::WantReplicas { .. } => SINCE.desired_members,
            Self::AddInvoiceWithPreimage(..)
            | Self::DeleteInvoice { .. }
            | Self::SetRootKey { .. }
            | Self::PutWebhook { .. }
            | Self::RemoveWebhook { .. }
            | Self::NoteDeliveries { .. }
            | Self::RemoveDeadLetter { .. } => SINCE.clients,
            Self::SetSettledAtDecision { .. } => SINCE.commitments,
            Self::VerifyChannels { .. } => SINCE.verified_channels,
            Self::SetChannelSlots { .. } => SINCE.competing_sets,
            Self::ChangeFirewall { .. } => SINCE.firewall,
            Self::Sending(command) => command.level(),
            Self::OfferHtlcsWithRecords { .. } => SINCE.parts,
            Self::Recovery(command) => command.level(),
            Self::Application(command) => match **command {
                ApplicationCommand::DiscardDeadLetters { .. } => SINCE.kept_dead_letters,
                ApplicationCommand::SpendToken(_) => SINCE.spent_tokens,
                ApplicationCommand::Takeover(..) => SINCE.takeovers,
                _ => SINCE.applications,
            },
            Self::DiskSpace(_) => SINCE.disk_space,
            Self::Clock(_) => SINCE.clock,
            Self::Extended(command) => command.level(),
            Self::Definition(command) => command.level(),
            Self::WidenMargin => SINCE.wide_margin,
            Self::Internal(_) => SINCE.internal,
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
        match self.base() {
            Self::SetRootKey { revoked, .. } => *revoked,
            Self::Application(command) => matches!(
                **command,
                ApplicationCommand::Configure { .. }
                    | ApplicationCommand::Remove { .. }
                    | ApplicationCommand::SetBudget { .. }
                    | ApplicationCommand::PutRootKey(_)
                    | ApplicationCommand::SetOfferDisabled { .. }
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

impl ExtendedCommand {
    /// Returns the highest feature level that the base command or a field of the extension needs.
    pub(crate) fn level(&self) -> u16 {
        // Every field is named, so that a new one does not compile until it has a level.
        let CommandExtension {
            offer_payments: _,
            sent_msat: _,
            settled_at_ms: _,
            refusals: _,
            term_id,
            caller,
            carries_holds,
            premise,
            is_provisional,
            annotation,
            pay_details,
            event_types,
        } = &self.extension;
        let levels = [
            term_id.map(|_| SINCE.heads),
            caller.map(|_| SINCE.squatters),
            carries_holds.map(|_| SINCE.hold_nodes),
            premise.map(|_| SINCE.premises),
            is_provisional.then_some(SINCE.provisional_invoices),
            (annotation.is_some() || *pay_details != Default::default()).then_some(SINCE.annotations),
            event_types.as_ref().map(|_| SINCE.event_types),
            Some(SINCE.extensions),
        ];
        levels.into_iter().flatten().fold(self.base.level(), u16::max)
    }
}
