//! The applications that share a cluster, from feature level 12 on.
//!
//! Invoices and payments name their owners themselves, so an application that a restore lost gets its data back when
//! it is added again with its id.
//!
//! * `command`: the commands. `registry`: the applications and their settings.
//! * `root_keys`: the notes about root keys, which also assign keys to applications.
//! * `addresses`: the Lightning addresses that were added at run time.
//! * `webhooks`: the owners of webhooks, and the delivery of outgoing payments.

mod addresses;
mod command;
mod registry;
mod root_keys;
mod webhooks;

pub use super::raised_indexes::RAISED_INDEX_MAX;
pub use addresses::{ADDRESS_BYTES_MAX, ADDRESS_NAMES_MAX, ADDRESSES_MAX, LightningAddress};
pub use command::ApplicationCommand;
pub use registry::{APPLICATIONS_MAX, Application, ApplicationSettings, Privilege};
pub use root_keys::{KEYS_PER_APPLICATION_MAX, NewRootKey, PERMISSION_BYTES_MAX, RootKeyNote};
pub use webhooks::{NewWebhook, PaymentDeliveries, WEBHOOKS_PER_APPLICATION_MAX};

use super::application_data::ApplicationData;
use super::missed_events::MissedEvents;
use super::offers::OfferBook;
use super::raised_indexes::RaisedIndexes;
use super::reply::{Rejection, Reply};
use super::sending::Sending;
use super::spent_tokens::SpentTokens;
use super::state::StateSinceLevel1;
use crate::types::ApplicationId;
use addresses::AddressBook;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum length of the name of an application, a root key or a Lightning address.
pub const NAME_BYTES_MAX: usize = 64;

/// The snapshot section of applications.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Applications {
    all: BTreeMap<ApplicationId, Application>,
    key_notes: BTreeMap<u64, RootKeyNote>,
    addresses: AddressBook,
    webhook_owners: BTreeMap<u64, ApplicationId>,
    payment_deliveries: BTreeMap<u64, PaymentDeliveries>,
    /// By webhook, and by whether the events are those of outgoing payments. Snapshots store this and the following field
    /// in their extension.
    #[serde(skip)]
    pub(super) missed_events: BTreeMap<(u64, bool), MissedEvents>,
    #[serde(skip)]
    pub(super) spent_tokens: SpentTokens,
}

impl Applications {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether the cluster has another application than this one.
    pub(super) fn has_others(&self, id: ApplicationId) -> bool {
        self.all.values().any(|one| one.id != id && !one.is_removed)
    }

    pub(super) fn is_removed(&self, id: ApplicationId) -> bool {
        self.all.get(&id).is_some_and(|one| one.is_removed)
    }

    /// Returns an application that has not been removed.
    pub(super) fn active(&self, id: ApplicationId) -> Result<&Application, Rejection> {
        self.all.get(&id).filter(|one| !one.is_removed).ok_or(Rejection::UnknownApplication(id))
    }
}

/// Applies an [`ApplicationCommand`].
pub(super) struct ApplicationHandler<'a> {
    pub(super) level: u16,
    pub(super) payment_sequence: u64,
    pub(super) core: &'a mut StateSinceLevel1,
    pub(super) applications: &'a mut Applications,
    pub(super) application_data: &'a mut ApplicationData,
    pub(super) sending: &'a mut Sending,
    pub(super) raised: &'a mut RaisedIndexes,
    pub(super) offers: &'a mut OfferBook,
}

impl ApplicationHandler<'_> {
    pub(super) fn execute(&mut self, command: &ApplicationCommand) -> Reply {
        let result = match command {
            ApplicationCommand::Add { id, name, settings } => self.add(*id, name, settings),
            ApplicationCommand::Configure { id, settings } => self.configure(*id, settings),
            ApplicationCommand::Remove { id } => self.remove(*id),
            ApplicationCommand::SetBudget { id, limits } => self.set_budget(*id, *limits),
            ApplicationCommand::PutRootKey(key) => self.put_root_key(key),
            ApplicationCommand::PutAddress(address) => self.put_address(address),
            ApplicationCommand::RemoveAddress { name } => self.remove_address(name),
            ApplicationCommand::AddWebhook(webhook) => self.add_webhook(webhook),
            ApplicationCommand::SetWebhookPayments { id, enabled } => {
                self.set_webhook_payments(*id, *enabled)
            }
            ApplicationCommand::NotePaymentDeliveries { id, told, dead } => {
                self.note_payment_deliveries(*id, told, dead)
            }
            ApplicationCommand::RemovePaymentDeadLetter { id, sequence } => {
                self.remove_payment_dead_letter(*id, *sequence)
            }
            ApplicationCommand::RaiseIndexes { add_index, settle_index, payment_index } => {
                let indexes = [*add_index, *settle_index, *payment_index];
                self.raised.raise(self.core, self.payment_sequence, indexes)
            }
            ApplicationCommand::DiscardDeadLetters { id } => self.discard_dead_letters(*id),
            ApplicationCommand::SpendToken(token) => {
                self.applications.spent_tokens.spend(token, self.core.time_ms)
            }
            ApplicationCommand::PutOffer(_) | ApplicationCommand::SetOfferDisabled { .. } => {
                Err(Rejection::Invalid("this is a command for offers".into()))
            }
        };
        result.unwrap_or_else(Reply::Rejected)
    }
}

/// Checks the name of an application or a Lightning address.
fn check_name(name: &str) -> Result<(), Rejection> {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain) {
        return Ok(());
    }
    Err(Rejection::Invalid(format!(
        "the name is invalid: use 1 to {NAME_BYTES_MAX} characters from a to z, digits, '-', '_' and '.'"
    )))
}
