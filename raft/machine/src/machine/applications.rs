//! The applications that share a cluster, and what they own apart from invoices and payments.
//!
//! Invoices and payments name their owners themselves, so an application that a restore lost gets its data back when
//! it is added again with its id.
//!
//! * `command`: the commands. `registry`: the applications and their settings.
//! * `root_keys`: macaroon root keys, and the notes that assign them to applications. [`spent_tokens`]: ended console logins.
//! * `addresses`: the Lightning addresses that were added at run time. [`offers`]: BOLT 12 offers.
//! * `webhooks`, `webhook_owners`, `delivery_cursor`, `missed_events`: webhooks and their delivery progress.
//! * `ownership`: the indexes and totals of each owner's records. [`shares`]: how much of a shared resource one may use.
//! * `requests`: the replies that deduplicate retries.
//! * [`takeovers`]: the invoices that an application created on a front node.

mod addresses;
mod command;
mod delivery_cursor;
mod missed_events;
pub mod offers;
pub(crate) mod ownership;
mod registry;
pub(crate) mod requests;
mod root_keys;
pub mod shares;
pub mod spent_tokens;
pub mod takeovers;
mod webhook_owners;
mod webhooks;

pub use addresses::{ADDRESS_BYTES_MAX, ADDRESS_NAMES_MAX, ADDRESSES_MAX, LightningAddress};
pub use command::{ApplicationCommand, RAISED_INDEX_MAX};
pub use delivery_cursor::{DeliveryCursor, OPEN_EVENTS_MAX};
pub use missed_events::MissedEvents;
pub use registry::{APPLICATIONS_MAX, Application, ApplicationSettings, Privilege};
pub use root_keys::{
    KEYS_PER_APPLICATION_MAX, NewRootKey, PERMISSION_BYTES_MAX, ROOT_KEYS_MAX, RootKey, RootKeyNote,
};
pub use webhook_owners::{NewWebhook, PaymentDeliveries, WEBHOOKS_PER_APPLICATION_MAX};
pub use webhooks::{
    DEAD_LETTERS_KEPT, DEAD_LETTERS_PER_ENTRY_MAX, DeadLetter, WEBHOOK_TEXT_BYTES_MAX, WEBHOOK_URL_BYTES_MAX,
    WEBHOOKS_MAX, Webhook,
};

use super::model::Now;
use super::model::reply::{Reason, Rejection};
use crate::machine::level::Rules;
use crate::types::ApplicationId;
use addresses::AddressBook;
use offers::OfferBook;
use ownership::Ownership;
use requests::Requests;
use shares::Shares;
use spent_tokens::SpentTokens;
use std::collections::{BTreeMap, BTreeSet};
use takeovers::Takeovers;
use webhooks::WebhookRegistry;

/// The maximum length of the name of an application, a root key or a Lightning address.
pub const NAME_BYTES_MAX: usize = 64;

/// The data of this topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Applications {
    pub(crate) all: BTreeMap<ApplicationId, Application>,
    pub(crate) root_keys: BTreeMap<u64, RootKey>,
    pub(crate) key_notes: BTreeMap<u64, RootKeyNote>,
    pub(crate) spent_tokens: SpentTokens,
    pub(crate) addresses: AddressBook,
    pub(crate) offers: OfferBook,
    pub(crate) webhooks: WebhookRegistry,
    pub(crate) webhook_owners: BTreeMap<u64, ApplicationId>,
    pub(crate) payment_deliveries: BTreeMap<u64, PaymentDeliveries>,
    /// The types of events that a webhook receives, unless it receives all.
    pub(crate) event_types: BTreeMap<u64, BTreeSet<String>>,
    /// By webhook, and by whether the events are those of outgoing payments.
    pub(crate) missed_events: BTreeMap<(u64, bool), MissedEvents>,
    pub(crate) ownership: Ownership,
    pub(crate) shares: Shares,
    pub(crate) requests: Requests,
    /// The takeovers of front nodes' invoices.
    pub takeovers: Takeovers,
}

impl Applications {
    /// Returns whether the cluster has another application than this one.
    pub(crate) fn has_others(&self, id: ApplicationId) -> bool {
        self.all.values().any(|one| one.id != id && !one.is_removed)
    }

    pub(crate) fn is_removed(&self, id: ApplicationId) -> bool {
        self.all.get(&id).is_some_and(|one| one.is_removed)
    }

    /// Returns an application that has not been removed.
    pub(crate) fn active(&self, id: ApplicationId) -> Result<&Application, Rejection> {
        self.all.get(&id).filter(|one| !one.is_removed).ok_or(Rejection::UnknownApplication(id))
    }
}

/// Applies the commands that change only this topic.
pub(crate) struct ApplicationHandler<'a> {
    pub(crate) rules: &'a Rules,
    pub(crate) now: Now,
    pub(crate) last_event: u64,
    pub(crate) payment_sequence: u64,
    pub(crate) applications: &'a mut Applications,
}

/// Checks the name of an application or a Lightning address.
fn check_name(name: &str) -> Result<(), Rejection> {
    let is_plain = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-_.".contains(&byte);
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_plain) {
        return Ok(());
    }
    Err(Rejection::Invalid(Reason::InvalidName(NAME_BYTES_MAX)))
}
