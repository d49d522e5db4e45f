//! Permissions in LND's words.

use std::fmt;
use std::str::FromStr;

/// The entity that stands for single calls; the action is the call's path then.
pub(super) const URI: &str = "uri";

/// Something that may be done: an action on an entity, or a single call.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Permission {
    /// `invoices`, `info`, `offchain` …, or `uri`.
    pub entity: String,
    /// `read`, `write` or `generate`; with `uri`, the call: `/lnrpc.Lightning/AddInvoice`.
    pub action: String,
}

impl Permission {
    pub(super) fn of((entity, action): (&str, &str)) -> Self {
        Self { entity: entity.to_owned(), action: action.to_owned() }
    }

    pub(super) fn is(&self, (entity, action): (&str, &str)) -> bool {
        self.entity == entity && self.action == action
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.entity, self.action)
    }
}

impl FromStr for Permission {
    type Err = String;

    /// As typed for `lncli bakemacaroon`. Whether there is such a permission the cluster says.
    fn from_str(text: &str) -> Result<Self, String> {
        match text.split(':').collect::<Vec<_>>().as_slice() {
            [entity, action] if !entity.is_empty() && !action.is_empty() => Ok(Self::of((entity, action))),
            _ => Err("write entity:action, such as invoices:read, or uri:/lnrpc.Lightning/AddInvoice".into()),
        }
    }
}

/// The macaroons that LND writes at its first start, and what they permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standard {
    /// Everything.
    Admin,
    /// Invoices, for a shop.
    Invoice,
    /// Looking at everything.
    ReadOnly,
}

impl Standard {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Admin, Self::Invoice, Self::ReadOnly];

    /// What `muxd init` calls its file. LND's names, but for the first: `admin.macaroon` is the token of the cluster's own API.
    #[must_use]
    pub fn file_name(self) -> &'static str {
        match self {
            Self::Admin => "lnd-admin.macaroon",
            Self::Invoice => "invoice.macaroon",
            Self::ReadOnly => "readonly.macaroon",
        }
    }

    /// The root key of that file, so that each can be revoked alone: LND's key 0 cannot be revoked. Far from the small numbers
    /// that people choose.
    #[must_use]
    pub fn root_key_id(self) -> u64 {
        match self {
            Self::Admin => 1_000_001,
            Self::Invoice => 1_000_002,
            Self::ReadOnly => 1_000_003,
        }
    }

    /// As LND's.
    #[must_use]
    pub fn permissions(self) -> Vec<Permission> {
        let all: &[&[(&str, &str)]] = match self {
            Self::Admin => &[READ, WRITE],
            Self::Invoice => &[INVOICE],
            Self::ReadOnly => &[READ],
        };
        all.iter().copied().flatten().copied().map(Permission::of).collect()
    }
}

const READ: &[(&str, &str)] = &[
    ("onchain", "read"),
    ("offchain", "read"),
    ("address", "read"),
    ("message", "read"),
    ("peers", "read"),
    ("info", "read"),
    ("invoices", "read"),
    ("signer", "read"),
    ("macaroon", "read"),
];

const WRITE: &[(&str, &str)] = &[
    ("onchain", "write"),
    ("offchain", "write"),
    ("address", "write"),
    ("message", "write"),
    ("peers", "write"),
    ("info", "write"),
    ("invoices", "write"),
    ("signer", "generate"),
    ("macaroon", "generate"),
    ("macaroon", "write"),
];

const INVOICE: &[(&str, &str)] = &[
    ("invoices", "read"),
    ("invoices", "write"),
    ("address", "read"),
    ("address", "write"),
    ("onchain", "read"),
];
