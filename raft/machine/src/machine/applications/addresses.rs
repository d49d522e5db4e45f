//! The Lightning addresses that were added at run time. The domain comes from each replica's configuration.

use super::{ApplicationHandler, Applications, check_name};
use crate::machine::model::reply::{Reason, Rejection, Reply};
use crate::types::{ApplicationId, LogIndex};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of Lightning addresses.
pub const ADDRESSES_MAX: usize = 1_000;
/// The maximum number of names, including those of removed addresses.
pub const ADDRESS_NAMES_MAX: usize = 10_000;
/// The maximum total length of an address's texts. Keeps an entry below the log store's 7 KB limit.
pub const ADDRESS_BYTES_MAX: usize = 4_000;

/// A Lightning address. The proposing replica has validated it like a configured one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LightningAddress {
    /// The name before the `@`, in lower case.
    pub name: String,
    /// The application that owns the address's invoices.
    pub owner: Option<ApplicationId>,
    /// The description that payers see.
    pub description: String,
    /// The minimum amount, in satoshis.
    pub min_sat: u64,
    /// The maximum amount, in satoshis.
    pub max_sat: u64,
    /// The maximum length of a payer's comment, in characters.
    pub comment_max: u32,
    /// The message that the payer's wallet shows after the payment.
    pub success_message: String,
    /// The URL that the payer's wallet offers to open after the payment.
    pub success_url: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AddressBook {
    served: BTreeMap<String, LightningAddress>,
    /// Every name that was ever served. An invoice has only a label of its address, which is matched against these.
    names: BTreeSet<String>,
    revision: LogIndex,
}

impl ApplicationHandler<'_> {
    pub(crate) fn put_address(&mut self, address: &LightningAddress) -> Result<Reply, Rejection> {
        let LightningAddress { name, owner, description, success_message, success_url, .. } = address;
        check_name(name)?;
        let bytes: usize = [description, success_message, success_url].into_iter().map(String::len).sum();
        if bytes > ADDRESS_BYTES_MAX {
            return Err(Rejection::Invalid(Reason::AddressTooLong(ADDRESS_BYTES_MAX)));
        }
        if let Some(owner) = owner {
            self.applications.active(*owner)?;
        }
        let book = &mut self.applications.addresses;
        let former = book.served.get(name);
        if former.is_some_and(|former| former.owner != *owner) {
            return Err(Rejection::InUse(Reason::AddressTaken(name.to_owned())));
        }
        if (former.is_none() && book.served.len() >= ADDRESSES_MAX)
            || (!book.names.contains(name) && book.names.len() >= ADDRESS_NAMES_MAX)
        {
            return Err(Rejection::LimitReached(Reason::TooManyAddresses(ADDRESSES_MAX, ADDRESS_NAMES_MAX)));
        }
        book.names.insert(name.clone());
        book.served.insert(name.clone(), address.clone());
        book.revision = self.now.applied.index;
        Ok(Reply::Done)
    }

    pub(crate) fn remove_address(&mut self, name: &str) -> Result<Reply, Rejection> {
        let book = &mut self.applications.addresses;
        if !book.names.contains(name) {
            return Err(Rejection::UnknownAddress(name.to_owned()));
        }
        book.served.remove(name);
        book.revision = self.now.applied.index;
        Ok(Reply::Done)
    }

    pub(super) fn remove_addresses_of(&mut self, id: ApplicationId) {
        let book = &mut self.applications.addresses;
        book.served.retain(|_, address| address.owner != Some(id));
        book.revision = self.now.applied.index;
    }
}

impl Applications {
    /// Returns the Lightning addresses that were added at run time and not removed, by name.
    #[must_use]
    pub fn addresses(&self) -> &BTreeMap<String, LightningAddress> {
        &self.addresses.served
    }

    /// Returns the names of all addresses that were added at run time, including removed ones.
    #[must_use]
    pub fn address_names(&self) -> &BTreeSet<String> {
        &self.addresses.names
    }

    /// Returns a number that rises with every change of the addresses.
    #[must_use]
    pub fn address_revision(&self) -> u64 {
        self.addresses.revision
    }
}
