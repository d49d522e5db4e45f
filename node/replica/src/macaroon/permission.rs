//! Macaroon permissions, with LND's entities and actions.

use std::fmt;
use std::str::FromStr;

/// The entity of a permission for a single RPC. The action is then the RPC's path.
pub const URI: &str = "uri";

/// A permission for an action on an entity, or for a single RPC.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Permission {
    /// An entity such as `invoices`, `info` or `offchain`, or `uri` for a single RPC.
    pub entity: String,
    /// `read`, `write` or `generate`. For the entity `uri`, an RPC path such as `/lnrpc.Lightning/AddInvoice`.
    pub action: String,
}

impl Permission {
    /// Returns the permissions of a budget's spending macaroon.
    #[must_use]
    pub fn of_spending() -> Vec<Self> {
        let writes = ["offchain", "invoices", "message"].map(|entity| Self::of(entity, "write"));
        [Standard::ReadOnly.permissions(), writes.into()].concat()
    }

    /// Returns the permissions of an application's main macaroon: those of LND's `admin.macaroon`. The application's
    /// privileges restrict them at every call, so changing those needs no new macaroon.
    #[must_use]
    pub fn of_application() -> Vec<Self> {
        Standard::Admin.permissions()
    }

    pub(crate) fn of(entity: &str, action: &str) -> Self {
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

    /// Parses the syntax of `lncli bakemacaroon`. The cluster checks later whether the permission exists.
    fn from_str(text: &str) -> Result<Self, String> {
        match text.split(':').collect::<Vec<_>>().as_slice() {
            [entity, action] if !entity.is_empty() && !action.is_empty() => Ok(Self::of(entity, action)),
            _ => {
                Err("expected entity:action, such as invoices:read, or uri:/lnrpc.Lightning/AddInvoice"
                    .into())
            }
        }
    }
}

/// The standard macaroons that LND writes at its first start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standard {
    /// Grants all permissions.
    Admin,
    /// Grants the permissions to create and read invoices, for example for a shop.
    Invoice,
    /// Grants all read permissions.
    ReadOnly,
}

impl Standard {
    /// All standard macaroons.
    pub const ALL: [Self; 3] = [Self::Admin, Self::Invoice, Self::ReadOnly];

    /// Returns the file name that `muxd init` uses. The names are LND's, except for `lnd-admin.macaroon`, because
    /// `admin.macaroon` holds the cluster's admin token.
    #[must_use]
    pub fn file_name(self) -> &'static str {
        match self {
            Self::Admin => "lnd-admin.macaroon",
            Self::Invoice => "invoice.macaroon",
            Self::ReadOnly => "readonly.macaroon",
        }
    }

    /// Returns the root key ID. Each standard macaroon has its own, so that it can be revoked separately (LND uses key
    /// 0, which cannot be revoked). The IDs are large to avoid those that users choose.
    #[must_use]
    pub fn root_key_id(self) -> u64 {
        match self {
            Self::Admin => 1_000_001,
            Self::Invoice => 1_000_002,
            Self::ReadOnly => 1_000_003,
        }
    }

    /// Returns the permissions, which are the same as in LND.
    #[must_use]
    pub fn permissions(self) -> Vec<Permission> {
        let on = |entities: &[&str], action: &str| -> Vec<Permission> {
            entities.iter().map(|entity| Permission::of(entity, action)).collect()
        };
        let common = ["onchain", "offchain", "address", "message", "peers", "info", "invoices"];
        let read = [on(&common, "read"), on(&["signer", "macaroon"], "read")].concat();
        let read_write = |entity| [on(&[entity], "read"), on(&[entity], "write")].concat();
        match self {
            Self::Admin => {
                let generate = on(&["signer", "macaroon"], "generate");
                [read, on(&common, "write"), generate, on(&["macaroon"], "write")].concat()
            }
            Self::Invoice => {
                [read_write("invoices"), read_write("address"), on(&["onchain"], "read")].concat()
            }
            Self::ReadOnly => read,
        }
    }
}
