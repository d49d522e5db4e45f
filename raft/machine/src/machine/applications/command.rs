//! The commands for applications.

use super::addresses::LightningAddress;
use super::delivery_cursor::DeliveryCursor;
use super::offers::OfferRecord;
use super::registry::ApplicationSettings;
use super::root_keys::NewRootKey;
use super::spent_tokens::SpentToken;
use super::takeovers::TakeoverCommand;
use super::webhook_owners::NewWebhook;
use super::webhooks::DeadLetter;
use crate::machine::model::payment::BudgetLimits;
use crate::types::{ApplicationId, OfferId};
use serde::{Deserialize, Serialize};

/// An operation on applications. Each is idempotent, except for [`Self::AddWebhook`] and [`Self::SpendToken`]. This is a
/// stored format: only append new variants.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApplicationCommand {
    /// Adds an application without root keys. An id that was removed, or lost in a restore, gets its data back.
    Add {
        /// The application's id.
        id: ApplicationId,
        /// A name that no other current application has.
        name: String,
        /// The limits and privileges.
        settings: ApplicationSettings,
    },
    /// Replaces an application's limits and privileges.
    Configure {
        /// The application's id.
        id: ApplicationId,
        /// The new limits and privileges.
        settings: ApplicationSettings,
    },
    /// Revokes an application's root keys, and removes its budget, webhooks and Lightning addresses. Its offers are
    /// disabled, and its invoices and payments stay. From feature level 15 on, it is refused while the application has accepted work.
    Remove {
        /// The application's id.
        id: ApplicationId,
    },
    /// Sets or removes the budget under an application's [budget key](ApplicationId::budget_key).
    SetBudget {
        /// The application's id.
        id: ApplicationId,
        /// The limits, or `None` to remove the budget together with its charges.
        limits: Option<BudgetLimits>,
    },
    /// Registers a root key with a note, or adds to its note.
    PutRootKey(NewRootKey),
    /// Adds a Lightning address, or changes one that has the same owner.
    PutAddress(LightningAddress),
    /// Stops serving a Lightning address.
    RemoveAddress {
        /// The name before the `@`.
        name: String,
    },
    /// Adds a webhook. The reply is the webhook's id.
    AddWebhook(NewWebhook),
    /// Chooses whether a webhook receives the events of outgoing payments from now on.
    SetWebhookPayments {
        /// The webhook's id.
        id: u64,
        /// `false` also drops the undelivered payment events and their dead letters.
        enabled: bool,
    },
    /// Records a webhook's progress with the events of outgoing payments. Proposed by the leader.
    NotePaymentDeliveries {
        /// The webhook's id.
        id: u64,
        /// The payment events that need no further delivery attempts.
        told: DeliveryCursor,
        /// The payment events that were dead-lettered.
        dead: Vec<DeadLetter>,
    },
    /// Removes the dead letter of a payment event after it was redelivered.
    RemovePaymentDeadLetter {
        /// The webhook's id.
        id: u64,
        /// The payment event's sequence number.
        sequence: u64,
    },
    /// Makes all later indexes greater than those of the node that an application moves from. A value that the cluster
    /// has reached changes nothing, and any other must not exceed [`RAISED_INDEX_MAX`].
    RaiseIndexes {
        /// The node's last `add_index`.
        add_index: u64,
        /// The node's last `settle_index`.
        settle_index: u64,
        /// The node's last `payment_index`.
        payment_index: u64,
    },
    /// Adds an offer. Changes nothing if its owner has an offer with the same nonce.
    PutOffer(OfferRecord),
    /// Stops or resumes answering the requests for an offer.
    SetOfferDisabled {
        /// The offer's id.
        id: OfferId,
        /// Whether requests are refused.
        disabled: bool,
    },
    /// Removes all dead letters of a webhook, and the record of its missed events. Requires feature level 15.
    DiscardDeadLetters {
        /// The webhook's id.
        id: u64,
    },
    /// Ends a ticket or a session of the console. Rejected if it has ended already. Requires feature level 15.
    SpendToken(SpentToken),
    /// Changes an application's takeover of a front node's invoices. Requires feature level 15.
    Takeover(ApplicationId, TakeoverCommand),
}

/// The highest value to which an index can be raised. It is far below the numbers that a restore derives from the time,
/// so a restore continues above it even if its backup is older than the raise.
pub const RAISED_INDEX_MAX: u64 = 1_000_000_000_000;
