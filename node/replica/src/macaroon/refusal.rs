//! Macaroon errors, and their gRPC statuses in LND's API and in our own.

use super::format::Malformed;
use super::identifier::IdentifierError;
use tonic::Status;

const ADMIN_TOKEN_DISABLED: &str = "the admin token (admin.macaroon) is disabled by security.admin_token: send a \
                                    macaroon instead, such as lnd-admin.macaroon or invoice.macaroon";

const UNKNOWN_APPLICATION: &str = "this cluster does not know the macaroon's application or root key: after a \
                                   restore, add the application again with its id, or rotate its macaroon";

const FOREIGN_OR_ROTATED: &str = "this macaroon was not issued by this cluster, or is from before a rotation of its \
                                  credential key: get a new one";

/// The style of the status codes and messages with which a call is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorStyle {
    /// LND's errors, which LND's clients expect.
    Lnd,
    /// The multiplexer's own errors.
    Own,
}

/// The reason why a call's macaroon is refused. The messages mirror LND's, because LND's clients match on them.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The client sent this many macaroons instead of one.
    #[error("expected 1 macaroon, got {0}")]
    Count(usize),
    /// The macaroon is not valid hexadecimal.
    #[error("encoding/hex: {0}")]
    NotHex(String),
    /// The bytes cannot be parsed as a macaroon.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// The macaroon's identifier is not in LND's format.
    #[error("{0}")]
    Unreadable(&'static str),
    /// The root key ID is not a number, so no cluster baked the macaroon.
    #[error("cannot retrieve macaroon: cannot get macaroon: root key with id {0} doesn't exist")]
    UnknownKey(String),
    /// The macaroon's root key has been revoked.
    #[error("cannot retrieve macaroon: cannot get macaroon: root key with id {0} doesn't exist")]
    Revoked(u64),
    /// The signature is wrong: the macaroon belongs to another cluster or was modified.
    #[error("verification failed: signature mismatch after caveat verification")]
    Foreign,
    /// The macaroon has expired.
    #[error("{0}")]
    Expired(String),
    /// A caveat other than the expiry time is not satisfied.
    #[error("{0}")]
    Caveat(String),
    /// The macaroon lacks the listed permissions.
    #[error("permission denied")]
    Insufficient(String),
}

impl From<IdentifierError> for Refusal {
    fn from(unreadable: IdentifierError) -> Self {
        Self::Unreadable(unreadable.text())
    }
}

impl Refusal {
    /// The refusal of a disabled admin token. It has no variant of its own, because callers match on this enum.
    pub(super) const ADMIN_TOKEN: Self = Self::Unreadable(ADMIN_TOKEN_DISABLED);

    /// The refusal of an application's macaroon that a restore has lost.
    pub const LOST_APPLICATION: Self = Self::Unreadable(UNKNOWN_APPLICATION);

    /// The refusal of an open call whose credential key has been retired.
    pub fn retired(style: ErrorStyle) -> Self {
        Self::Foreign.after_rotation(style)
    }

    /// Returns the refusal in a cluster that has rotated its credential key. It cannot recognize a retired credential.
    pub fn after_rotation(self, style: ErrorStyle) -> Self {
        match (style, self.reason()) {
            (ErrorStyle::Own, "foreign" | "malformed") => Self::Unreadable(FOREIGN_OR_ROTATED),
            _ => self,
        }
    }

    /// All values of [`Refusal::reason`].
    pub const REASONS: &'static [&'static str] =
        &["missing", "malformed", "foreign", "revoked", "expired", "caveat", "insufficient"];

    /// Returns the `reason` label for `mux_api_refused_macaroons_total`.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Count(0) => "missing",
            Self::Unreadable(ADMIN_TOKEN_DISABLED | UNKNOWN_APPLICATION) => "revoked",
            Self::Unreadable(FOREIGN_OR_ROTATED) => "foreign",
            Self::Count(_) | Self::NotHex(_) | Self::Malformed(_) | Self::Unreadable(_) => "malformed",
            Self::UnknownKey(_) | Self::Foreign => "foreign",
            Self::Revoked(_) => "revoked",
            Self::Expired(_) => "expired",
            Self::Caveat(_) => "caveat",
            Self::Insufficient(_) => "insufficient",
        }
    }

    pub fn status(&self, style: ErrorStyle) -> Status {
        match (style, self) {
            // LND returns plain Go errors, which gRPC reports as UNKNOWN.
            (ErrorStyle::Lnd, refusal) => Status::unknown(refusal.to_string()),
            (ErrorStyle::Own, Self::Count(_)) => Status::unauthenticated(
                "missing macaroon: send a macaroon in hexadecimal as metadata `macaroon`",
            ),
            (
                ErrorStyle::Own,
                Self::Unreadable(ADMIN_TOKEN_DISABLED | UNKNOWN_APPLICATION | FOREIGN_OR_ROTATED),
            ) => Status::unauthenticated(self.to_string()),
            (ErrorStyle::Own, Self::Revoked(id)) => Status::unauthenticated(format!(
                "this macaroon is revoked because its root key {id} was deleted"
            )),
            (ErrorStyle::Own, Self::Expired(why) | Self::Caveat(why)) => {
                Status::unauthenticated(format!("this macaroon is not valid for this call: {why}"))
            }
            (ErrorStyle::Own, Self::Insufficient(missing)) => {
                Status::permission_denied(format!("this macaroon does not permit {missing}"))
            }
            (
                ErrorStyle::Own,
                Self::NotHex(_)
                | Self::Malformed(_)
                | Self::Unreadable(_)
                | Self::UnknownKey(_)
                | Self::Foreign,
            ) => Status::unauthenticated("this macaroon is malformed or was not issued by this cluster"),
        }
    }
}
