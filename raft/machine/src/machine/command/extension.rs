//! The data that was added to commands after their release. `stored` gives each field its tag.

use super::Command;
use crate::machine::model::parts::PayerNotes;
use crate::machine::model::{Annotation, OfferPayment, PayDetails};
use crate::machine::receiving::ProposedHtlc;
use crate::machine::receiving::refusals::RefusedHtlc;
use crate::machine::restore::history::TermId;
use crate::types::{ApplicationId, Msat, NodePubkey, SessionId};
use std::collections::BTreeSet;

/// The data of a command that its frozen variant has no field for.
#[non_exhaustive]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandExtension {
    /// For each of the command's HTLCs, in order: what its payer asked of a BOLT 12 offer.
    pub offer_payments: Vec<Option<OfferPayment>>,
    /// For the successful end of an outgoing payment: what the payee received, unless that is the payment's amount.
    pub sent_msat: Option<Msat>,
    /// For such an end before the reconciliation: the Unix time at which the front node settled the last HTLC.
    pub settled_at_ms: Option<u64>,
    /// For a link report: the HTLCs that the link is about to give up without proposing them.
    pub refusals: Vec<RefusedHtlc>,
    /// For the first commands of a term: the id that its leader chose.
    pub term_id: Option<TermId>,
    /// For an application's command about an existing invoice: that application. A hash can change its owner.
    pub caller: Option<ApplicationId>,
    /// For a link report: whether the node's release carries hold invoices, if the state says otherwise.
    pub carries_holds: Option<bool>,
    /// A hash of what the proposer has read: see [`crate::machine::State::unless_changed`].
    pub premise: Option<[u8; 32]>,
    /// For a new invoice: whether it leaves no record until its first HTLC.
    pub is_provisional: bool,
    /// For a new invoice: the application's own data.
    pub annotation: Option<Box<Annotation>>,
    /// For the start of an outgoing payment: what a call of `Pay` adds.
    pub pay_details: PayDetails,
    /// For a new or changed webhook: the types of events that it receives from now on. An empty set selects all.
    pub event_types: Option<BTreeSet<String>>,
}

/// A command with an extension, which [`Command::with_extension`] creates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtendedCommand {
    pub(crate) base: Command,
    pub(crate) extension: CommandExtension,
}

impl Command {
    /// Sets the command's extension. An empty one leaves the base command, with its feature level and encoding.
    #[must_use]
    pub fn with_extension(self, extension: CommandExtension) -> Self {
        let base = match self {
            Self::Extended(extended) => extended.base,
            base => base,
        };
        if extension == CommandExtension::default() {
            return base;
        }
        Self::Extended(Box::new(ExtendedCommand { base, extension }))
    }

    /// Returns the command without its extension. Match on this to learn what a command does.
    #[must_use]
    pub fn base(&self) -> &Self {
        match self {
            Self::Extended(extended) => &extended.base,
            base => base,
        }
    }

    /// Returns the command's extension, if it has one.
    #[must_use]
    pub fn extension(&self) -> Option<&CommandExtension> {
        match self {
            Self::Extended(extended) => Some(&extended.extension),
            _ => None,
        }
    }

    /// Adds the id of the leader's term, and keeps the rest of the extension.
    #[must_use]
    pub fn with_term_id(self, id: TermId) -> Self {
        self.extended(|extension| extension.term_id = Some(id))
    }

    /// Changes some fields of the extension, and keeps the others.
    #[must_use]
    pub fn extended(self, change: impl FnOnce(&mut CommandExtension)) -> Self {
        let mut extension = self.extension().cloned().unwrap_or_default();
        change(&mut extension);
        self.with_extension(extension)
    }

    /// Returns the command that proposes these HTLCs, each with what its onion had besides the payment data.
    #[must_use]
    pub fn for_htlcs(
        node: NodePubkey,
        session: SessionId,
        htlcs: Vec<ProposedHtlc>,
        notes: Vec<PayerNotes>,
    ) -> Self {
        let (records, mut offer_payments): (Vec<_>, Vec<_>) =
            notes.into_iter().map(|one| (one.records, one.offer_payment)).unzip();
        if offer_payments.iter().all(Option::is_none) {
            offer_payments.clear();
        }
        let base = if records.iter().all(|one| one.0.is_empty()) {
            Self::OfferHtlcs { node, session, offers: htlcs }
        } else {
            Self::OfferHtlcsWithRecords { node, session, offers: htlcs, records }
        };
        base.with_extension(CommandExtension { offer_payments, ..CommandExtension::default() })
    }
}
