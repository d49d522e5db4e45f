//! The applications and their settings.

use super::{ApplicationHandler, Applications, check_name};
use crate::machine::model::reply::{Reason, Rejection, Reply};
use crate::types::{ApplicationId, LogTimeMs};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of applications, including removed ones.
pub const APPLICATIONS_MAX: usize = 1_000;

/// A client of the cluster that sees only its own records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Application {
    /// The id that its invoices, payments and macaroons carry.
    pub id: ApplicationId,
    /// The name, which is unique among the applications that are not removed.
    pub name: String,
    /// Log time of creation.
    pub created_at_ms: LogTimeMs,
    /// The limits and privileges.
    pub settings: ApplicationSettings,
    /// Whether an operator has removed the application.
    pub is_removed: bool,
}

/// What an operator allows an application. The default has neither limits nor privileges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplicationSettings {
    /// The limit for calls per second, which each replica's API enforces.
    pub calls_per_second_max: Option<u32>,
    /// The limit for OPEN invoices. Stateless invoices do not count.
    pub open_invoices_max: Option<u64>,
    /// The groups of calls that an operator has granted.
    pub privileges: BTreeSet<Privilege>,
}

/// A group of calls that is closed to an application unless it is granted. Only append new variants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Privilege {
    /// Baking and revoking its own macaroons.
    Baking,
    /// Signing messages as the virtual node, which all applications share.
    SignMessage,
    /// Managing its own webhooks.
    Webhooks,
    /// Operating the cluster.
    Administration,
}

impl ApplicationHandler<'_> {
    pub(crate) fn add(
        &mut self,
        id: ApplicationId,
        name: &str,
        settings: &ApplicationSettings,
    ) -> Result<Reply, Rejection> {
        check_name(name)?;
        let all = &mut self.applications.all;
        if let Some(other) = all.values().find(|one| !one.is_removed && (one.id == id || one.name == name)) {
            if other.id == id && other.name == name {
                return Ok(Reply::Done);
            }
            return Err(Rejection::InUse(Reason::ApplicationExists(other.name.to_owned(), other.id)));
        }
        if self.applications.root_keys.contains_key(&id.budget_key()) {
            return Err(Rejection::InUse(Reason::IdIsRootKey(id)));
        }
        if !all.contains_key(&id) && all.len() >= APPLICATIONS_MAX {
            let why = Reason::TooManyApplications(APPLICATIONS_MAX);
            return Err(Rejection::LimitReached(why));
        }
        let created_at_ms = all.get(&id).map_or(self.now.time_ms, |removed| removed.created_at_ms);
        let (name, settings) = (name.to_owned(), settings.clone());
        all.insert(id, Application { id, name, created_at_ms, settings, is_removed: false });
        Ok(Reply::Done)
    }

    pub(crate) fn configure(
        &mut self,
        id: ApplicationId,
        settings: &ApplicationSettings,
    ) -> Result<Reply, Rejection> {
        let application = self.applications.all.get_mut(&id).filter(|one| !one.is_removed);
        application.ok_or(Rejection::UnknownApplication(id))?.settings.clone_from(settings);
        Ok(Reply::Done)
    }

    pub(crate) fn remove(&mut self, id: ApplicationId) -> Result<Reply, Rejection> {
        self.applications.all.get_mut(&id).ok_or(Rejection::UnknownApplication(id))?.is_removed = true;
        self.revoke_keys_of(id);
        self.remove_webhooks_of(id);
        self.remove_addresses_of(id);
        self.applications.offers.disable_all_of(id);
        Ok(Reply::Done)
    }
}

impl Applications {
    /// Returns all applications by id, including removed ones.
    #[must_use]
    pub fn all_applications(&self) -> &BTreeMap<ApplicationId, Application> {
        &self.all
    }

    /// Returns the applications that were not removed, ordered by id.
    pub fn applications(&self) -> impl Iterator<Item = &Application> {
        self.all.values().filter(|one| !one.is_removed)
    }

    /// Returns an application, unless it was removed.
    #[must_use]
    pub fn application(&self, id: ApplicationId) -> Option<&Application> {
        self.active(id).ok()
    }

    /// Returns the application with this name, unless it was removed.
    #[must_use]
    pub fn application_named(&self, name: &str) -> Option<&Application> {
        self.applications().find(|one| one.name == name)
    }
}
