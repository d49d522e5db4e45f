//! The keys of the valid credentials, and the state of their rotation.

use super::context::Context;
use super::error::ApiError;
use muxd_replica::credentials::{KEY_REMEDY, ValidKeys};
use muxd_replica::macaroon::Bakery;
use std::time::Duration;

/// The number of old credentials that a replica names.
const NAMED_MAX: usize = 20;

impl Context {
    /// Returns the keys of the valid credentials.
    pub(crate) fn valid_keys(&self) -> Result<ValidKeys, ApiError> {
        let valid = self.read_cluster(|state| self.keyring.at(state));
        valid.map_err(|missing| ApiError::Unavailable(missing.to_string()))
    }

    /// Returns the bakery for new macaroons. Only an RPC that is declared as `issuing` may use it.
    pub(crate) fn bakery(&self) -> Result<Bakery, ApiError> {
        Ok(Bakery::new(&self.valid_keys()?.current.keys))
    }

    pub(crate) fn old_credentials(&self) -> Vec<String> {
        let describe = |(root_key, idle): (Option<u64>, Duration)| {
            let idle = idle.as_secs();
            let Some(id) = root_key else { return format!("the admin token ({idle} s ago)") };
            match self
                .read_cluster(|state| state.applications.root_key_note(id).and_then(|note| note.application))
            {
                None => format!("root key {id} ({idle} s ago)"),
                owner => {
                    format!("root key {id} of application {} ({idle} s ago)", self.application_name(owner))
                }
            }
        };
        self.revocations.old_credentials().into_iter().take(NAMED_MAX).map(describe).collect()
    }

    /// Returns the summary and the remedy for a rotation that an operator has yet to finish.
    pub(super) fn unfinished_rotation(&self) -> Option<(String, &'static str)> {
        let (valid, logged) =
            (self.valid_keys().ok()?, self.read_cluster(|state| state.cluster.credential_key()));
        if valid.newest_number() > logged.number {
            let summary =
                "A rotation of the credential key is incomplete, so the earlier credentials may be valid.";
            return Some((summary.into(), KEY_REMEDY));
        }
        valid.other.as_ref()?;
        let mut summary =
            "The credentials from before the rotation of the credential key are still valid.".to_owned();
        let (used, replica) = (self.old_credentials(), self.consensus.status().borrow().id);
        if !used.is_empty() {
            summary += &format!(" Replica {replica} has accepted {}.", used.join(", "));
        }
        Some((
            summary,
            "Give every client a new macaroon and every webhook receiver its new secret. Then run `muxcli keys finish`.",
        ))
    }

    /// Updates the gauge of a missing credential key, and returns whether it is missing.
    pub fn record_missing_key(&self) -> bool {
        let is_missing = self.valid_keys().is_err();
        metrics::gauge!("mux_credential_key_missing").set(f64::from(u8::from(is_missing)));
        is_missing
    }
}
