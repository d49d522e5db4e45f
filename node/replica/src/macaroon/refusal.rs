//! Why a macaroon does not open a call, in the words of both APIs.

use super::format::Malformed;
use super::identifier::Unreadable;
use super::methods::Dialect;
use tonic::Status;

/// Why a call is refused. The text is LND's, which its clients look at.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// None, or several.
    #[error("expected 1 macaroon, got {0}")]
    Count(usize),
    /// Not sent in hexadecimal.
    #[error("encoding/hex: {0}")]
    NotHex(String),
    /// No macaroon.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// A macaroon, but not of LND's kind.
    #[error("{0}")]
    Unreadable(&'static str),
    /// A root key that no macaroon of a cluster has.
    #[error("cannot retrieve macaroon: cannot get macaroon: root key with id {0} doesn't exist")]
    UnknownKey(String),
    /// Its root key was revoked.
    #[error("cannot retrieve macaroon: cannot get macaroon: root key with id {0} doesn't exist")]
    Revoked(u64),
    /// Another cluster's, or changed.
    #[error("verification failed: signature mismatch after caveat verification")]
    Foreign,
    /// Its time is over.
    #[error("{0}")]
    Expired(String),
    /// Another condition does not hold.
    #[error("{0}")]
    Caveat(String),
    /// It does not permit this: what is missing.
    #[error("permission denied")]
    Insufficient(String),
}

impl From<Unreadable> for Refusal {
    fn from(unreadable: Unreadable) -> Self {
        Self::Unreadable(unreadable.text())
    }
}

impl Refusal {
    /// All values of [`Refusal::reason`].
    pub const REASONS: &'static [&'static str] =
        &["missing", "malformed", "foreign", "revoked", "expired", "caveat", "insufficient"];

    /// For the metric.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Count(0) => "missing",
            Self::Count(_) | Self::NotHex(_) | Self::Malformed(_) | Self::Unreadable(_) => "malformed",
            Self::UnknownKey(_) | Self::Foreign => "foreign",
            Self::Revoked(_) => "revoked",
            Self::Expired(_) => "expired",
            Self::Caveat(_) => "caveat",
            Self::Insufficient(_) => "insufficient",
        }
    }

    /// What the caller is told.
    pub(super) fn status(&self, dialect: Dialect) -> Status {
        match (dialect, self) {
            // A plain error of Go is nothing better to gRPC.
            (Dialect::Lnd, refusal) => Status::unknown(refusal.to_string()),
            (Dialect::Own, Self::Count(_)) => {
                Status::unauthenticated("send metadata `macaroon`: admin.macaroon in hexadecimal")
            }
            (Dialect::Own, Self::Revoked(id)) => {
                Status::unauthenticated(format!("this macaroon is revoked, with all of root key {id}"))
            }
            (Dialect::Own, Self::Expired(why) | Self::Caveat(why)) => {
                Status::unauthenticated(format!("this macaroon does not hold: {why}"))
            }
            (Dialect::Own, Self::Insufficient(missing)) => {
                Status::permission_denied(format!("this macaroon does not permit {missing}"))
            }
            (
                Dialect::Own,
                Self::NotHex(_)
                | Self::Malformed(_)
                | Self::Unreadable(_)
                | Self::UnknownKey(_)
                | Self::Foreign,
            ) => Status::unauthenticated("this macaroon is not the cluster's"),
        }
    }
}
